// @ts-check
// What the descriptions of all kinds are made of. They show what `kubectl describe` shows, and link what it names.

import { h } from "./dom.js";
import { age } from "./format.js";
import { card, chips, facts, grid, unavailable } from "./parts.js";
import { requirementsOf } from "./selector.js";

const ROWS_MAX = 100;
const TEXT_MAX = 160;

/** @param {ui.View} text */
export const quiet = (text) => h("span", { className: "quiet" }, text);
/** @param {string} time */
export const when = (time) => time && h("time", { datetime: time, title: new Date(time).toLocaleString() }, `${age(time)} ago`);
/** @param {boolean} flag */
export const yesNo = (flag) => (flag ? "Yes" : "No");
/** @param {number} value */
export const seconds = (value) => value !== undefined && `${value}s`;
/** @param {ui.View} text */
export const code = (text) => text && h("code", null, text);

/**
 * One line for each item.
 * @type {<T>(items: T[], draw?: (item: T, at: number) => unknown) => ui.View[]}
 */
export const each = (items, draw = (item) => item) => items?.map((item, at) => h("div", null, draw(item, at)));

/**
 * The parts that are there, with a separator between them.
 * @param {ui.View[]} parts
 */
export const joined = (parts, separator = ", ") => parts.filter(Boolean).flatMap((part, at) => (at ? [separator, part] : [part]));

/** @param {ui.Strings} map */
export const pairs = (map) => Object.entries(map || {}).map((pair) => pair.join(" ")).join(", ");
/** @param {ui.Strings} map */
export const labels = (map) => chips(Object.entries(map || {}).map(([key, value]) => (value === "" ? key : `${key}=${value}`)));

/**
 * A label selector. An empty one selects `everything`.
 * @param {ui.LabelSelector} value
 */
export const selector = (value, everything = "everything") => value && (chips(requirementsOf(value)) || everything);

/**
 * Text that may be a whole file.
 * @param {string} text
 */
export function longText(text) {
  if (text.length <= TEXT_MAX && !text.includes("\n")) return text;
  return h("details", { className: "long" }, h("summary", { className: "clip" }, text.slice(0, TEXT_MAX)), h("pre", null, text));
}

/** @param {string} apiVersion */
export const groupOf = (apiVersion) => (apiVersion?.includes("/") ? apiVersion.split("/")[0] : apiVersion && "");

/**
 * A reference to an object, in any of the forms that the API has for one.
 * @type {(target: ui.ObjectReference & {apiGroup?: string, group?: string}, cx: ui.Context) => ui.View}
 */
export function reference(target, cx) {
  if (!target) return null;
  const { kind, name, namespace, apiVersion, apiGroup, group } = target;
  const label = `${kind} ${namespace ? `${namespace}/` : ""}${name}`;
  return cx.link(kind, name, { group: group ?? apiGroup ?? groupOf(apiVersion), namespace, label });
}

/** @type {<T>(headings: string[], items: T[], row: (item: T) => ui.View[], numeric?: string[]) => ui.View} */
export function table(headings, items, row, numeric) {
  if (!items?.length) return h("p", { className: "quiet" }, "None");
  return [
    grid(headings, items.slice(0, ROWS_MAX).map(row), numeric),
    items.length > ROWS_MAX && h("p", { className: "quiet" }, `and ${items.length - ROWS_MAX} more`),
  ];
}

/**
 * A card for live objects. `draw` is only called once they are known.
 * @type {<T>(title: string, collection: ui.Live<T>, draw: (all: T[]) => ui.View) => object}
 */
export const liveCard = (title, collection, draw) => card(title, unavailable(collection) || draw(collection.all));

/** @type {(owner: ui.Item) => (one: ui.Item) => boolean} */
export const ownedBy = ({ metadata }) => (one) => one.metadata.ownerReferences?.some((owner) => owner.uid === metadata.uid);
/** @type {(a: ui.Item, b: ui.Item) => number} */
export const newestFirst = (a, b) => b.metadata.creationTimestamp.localeCompare(a.metadata.creationTimestamp);

/** @param {string} field */
const headingOf = (field) => field.replace(/([a-z\d])([A-Z])/g, "$1 $2").replace(/^./, (first) => first.toUpperCase());

/**
 * Any value, field by field. This describes custom resources, and whatever has no description of its own.
 * @type {(value: any, cx: ui.Context) => ui.View}
 */
export function tree(value, cx) {
  if (value === undefined || value === null) return null;
  if (typeof value !== "object") return longText(String(value));
  if (Array.isArray(value)) return value.map((item) => h("div", { className: "item" }, tree(item, cx)));

  const entries = Object.entries(value);
  if (!entries.length) return quiet("empty");
  const isReference = typeof value.kind === "string" && typeof value.name === "string";
  /** @type {(field: string, inner: any) => ui.View} */
  const draw = (field, inner) => {
    if (isReference && field === "name") return cx.link(value.kind, inner, { group: value.group ?? value.apiGroup ?? groupOf(value.apiVersion), namespace: value.namespace });
    if (field === "secretName" && typeof inner === "string") return cx.link("Secret", inner);
    return tree(inner, cx);
  };
  // Names with dots or slashes are the user's, such as those of labels.
  return h("div", { className: "tree" }, facts(entries.map(([field, inner]) => [/^[a-z]\w*$/i.test(field) ? headingOf(field) : field, draw(field, inner)])));
}
