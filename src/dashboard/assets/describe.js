// What the descriptions of all kinds are made of. They show what `kubectl describe` shows, and link what it names.

import { h } from "./dom.js";
import { age } from "./format.js";
import { card, chips, facts, grid, unavailable } from "./parts.js";
import { requirementsOf } from "./selector.js";

const ROWS_MAX = 100;
const TEXT_MAX = 160;

/**
 * @typedef {object} Context what a description may ask of its page
 * @property {(kind: string, name?: string, options?: {group?: string, namespace?: string, label?: unknown}) => unknown} link
 * @property {(resource: object, selectors?: object, namespace?: string) => object} list live objects, by default of this namespace
 * @property {(labelSelector: string) => Map<string, {cpu: number, memory: number}>} usage of pods in this namespace
 * @property {() => Map<string, {cpu: number, memory: number}>} usageOnNodes of pods in all namespaces
 * @property {(key: string) => {isOn: boolean, flip: () => void}} toggle
 *
 * @typedef {{facts?: [string, unknown][], cards?: unknown}} Description
 * @typedef {(object: object, cx: Context) => Description} Describer
 */

export const quiet = (text) => h("span", { className: "quiet" }, text);
export const when = (time) => time && h("time", { datetime: time, title: new Date(time).toLocaleString() }, `${age(time)} ago`);
export const yesNo = (flag) => (flag ? "Yes" : "No");
export const seconds = (value) => value !== undefined && `${value}s`;
export const code = (text) => text && h("code", null, text);

/** One line for each item. */
export const each = (items, draw = (item) => item) => items?.map((item, at) => h("div", null, draw(item, at)));

/** The parts that are there, with a separator between them. */
export const joined = (parts, separator = ", ") => parts.filter(Boolean).flatMap((part, at) => (at ? [separator, part] : [part]));

export const pairs = (map) => Object.entries(map || {}).map((pair) => pair.join(" ")).join(", ");
export const labels = (map) => chips(Object.entries(map || {}).map(([key, value]) => (value === "" ? key : `${key}=${value}`)));

/** A label selector. An empty one selects `everything`. */
export const selector = (value, everything = "everything") => value && (chips(requirementsOf(value)) || everything);

/** Text that may be a whole file. */
export function longText(text) {
  if (text.length <= TEXT_MAX && !text.includes("\n")) return text;
  return h("details", { className: "long" }, h("summary", { className: "clip" }, text.slice(0, TEXT_MAX)), h("pre", null, text));
}

export const groupOf = (apiVersion) => (apiVersion?.includes("/") ? apiVersion.split("/")[0] : apiVersion && "");

/** A reference to an object, in any of the forms that the API has for one. */
export function reference(target, cx) {
  if (!target) return null;
  const { kind, name, namespace, apiVersion, apiGroup, group } = target;
  const label = `${kind} ${namespace ? `${namespace}/` : ""}${name}`;
  return cx.link(kind, name, { group: group ?? apiGroup ?? groupOf(apiVersion), namespace, label });
}

export function table(headings, items, row, numeric) {
  if (!items?.length) return h("p", { className: "quiet" }, "None");
  return [
    grid(headings, items.slice(0, ROWS_MAX).map(row), numeric),
    items.length > ROWS_MAX && h("p", { className: "quiet" }, `and ${items.length - ROWS_MAX} more`),
  ];
}

/** A card for live objects. `draw` is only called once they are known. */
export const liveCard = (title, collection, draw) => card(title, unavailable(collection) || draw(collection.all));

export const ownedBy = ({ metadata }) => (one) => one.metadata.ownerReferences?.some((owner) => owner.uid === metadata.uid);
export const newestFirst = (a, b) => b.metadata.creationTimestamp.localeCompare(a.metadata.creationTimestamp);

const headingOf = (field) => field.replace(/([a-z\d])([A-Z])/g, "$1 $2").replace(/^./, (first) => first.toUpperCase());

/** Any value, field by field. This describes custom resources, and whatever has no description of its own. */
export function tree(value, cx) {
  if (value === undefined || value === null) return null;
  if (typeof value !== "object") return longText(String(value));
  if (Array.isArray(value)) return value.map((item) => h("div", { className: "item" }, tree(item, cx)));

  const entries = Object.entries(value);
  if (!entries.length) return quiet("empty");
  const isReference = typeof value.kind === "string" && typeof value.name === "string";
  const draw = (field, inner) => {
    if (isReference && field === "name") return cx.link(value.kind, inner, { group: value.group ?? value.apiGroup ?? groupOf(value.apiVersion), namespace: value.namespace });
    if (field === "secretName" && typeof inner === "string") return cx.link("Secret", inner);
    return tree(inner, cx);
  };
  // Names with dots or slashes are the user's, such as those of labels.
  return h("div", { className: "tree" }, facts(entries.map(([field, inner]) => [/^[a-z]\w*$/i.test(field) ? headingOf(field) : field, draw(field, inner)])));
}
