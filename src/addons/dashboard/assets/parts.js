// Pieces that several views are made of.

import { h } from "./dom.js";
import { keyOf } from "./kinds.js";

export const linkTo = ({ group, version, plural, namespaced }, namespace, name, tab = "") =>
  `#/o/${group || "core"}/${version}/${plural}/${namespaced ? encodeURIComponent(namespace) : "-"}/${encodeURIComponent(name)}${tab && `/${tab}`}`;
export const linkToAll = (resource) => `#/r/${resource.group || "core"}/${resource.version}/${resource.plural}`;
export const linkToLogs = (filters) => `#/logs?${new URLSearchParams(filters)}`;

/** @param {{level?: string, word: string, why?: string}} health */
export const badge = ({ level, word, why }) => h("span", { className: `badge ${level || ""}`, title: why || "" }, word);
export const dot = (level) => h("i", { className: `dot ${level || ""}` });

const DENIED = /cannot (\w+) resource "([^"]+)" in API group "[^"]*" (?:in the namespace "([^"]+)"|at the cluster scope)/;

/** A denial by RBAC in plain words. Other refusals, such as those of quotas, explain themselves. */
function denial({ code, message: text }) {
  const [, verb, resource, namespace] = (code === 403 && DENIED.exec(text)) || [];
  return verb && `You may not ${verb} ${resource} ${namespace ? `in the namespace ${namespace}` : "across the cluster"}.`;
}

/** `hint` follows a denial. */
export function message(error, hint = "") {
  if (!error) return null;
  const denied = denial(error);
  if (denied) return h("p", { className: "notice", role: "alert", title: error.message }, `${denied} ${hint}`.trim());
  return h("p", { className: "notice bad", role: "alert" }, error.message || String(error));
}

/** What helps a user who may not see the chosen namespace, or all of them. */
export const CHOOSE_NAMESPACE = "Choose your namespace at the top.";

/** Stands in for a live collection that cannot be shown, so that it is not taken for an empty one. */
export const unavailable = ({ error, isLoaded }) => message(error) || (!isLoaded && h("p", { className: "quiet" }, "Loading …"));

/** Names differ at their ends, so one that does not fit loses its middle. */
export function shortName(name) {
  const END = 8;
  if (name.length <= 2 * END) return name;
  return h("span", { className: "short-name", title: name }, h("span", null, name.slice(0, -END)), h("span", null, name.slice(-END)));
}

/** A small table with a header. A row is a list of cells; `numeric` names the columns that are aligned right. */
export function grid(headings, rows, numeric = []) {
  const props = (at) => ({ className: numeric.includes(headings[at]) && "number", "data-name": headings[at] });
  return h("div", { className: "small-table" }, h("table", null,
    h("thead", null, h("tr", null, headings.map((heading, at) => h("th", props(at), heading)))),
    h("tbody", null, rows.map((cells) => h("tr", null, cells.map((cell, at) => h("td", props(at), cell)))))));
}

export const defaultContainer = ({ metadata, spec }) =>
  spec.containers.find((one) => one.name === metadata.annotations?.["kubectl.kubernetes.io/default-container"])?.name || spec.containers[0].name;

export function containerChoice({ spec }, chosen, choose) {
  const names = [...spec.containers, ...(spec.initContainers || []), ...(spec.ephemeralContainers || [])].map((one) => one.name);
  return h("select", { "aria-label": "Container", value: chosen, onchange: (event) => choose(event.target.value) },
    names.map((name) => h("option", { key: name, value: name }, name)));
}

export const button = (label, onclick, className = "") => h("button", { type: "button", className, onclick }, label);

export const card = (title, ...content) => h("section", { className: "card" }, title && h("h2", null, title), content);

/** Facts as names and values; those without a value are left out. */
export const facts = (pairs) => h("dl", { className: "facts" },
  pairs.filter(([, value]) => (Array.isArray(value) ? value.flat(Infinity).some(Boolean) : value || value === 0)).map(([name, value]) => [h("dt", null, name), h("dd", null, value)]));

/** The server puts commands in backticks. */
export const withCommands = (text) => text.split("`").map((part, at) => (at % 2 ? h("code", null, part) : part));

export const chips = (texts) => texts.length > 0 && h("span", { className: "chips" }, texts.map((text) => h("code", null, text)));

/** A bar for a share of a capacity. */
export function meter(label, used, total) {
  const share = used / total || 0;
  return h("span", { className: `meter ${share > 0.9 ? "bad" : share > 0.75 ? "busy" : ""}`, style: { "--share": `${Math.min(100, share * 100)}%` } },
    h("small", { className: "quiet" }, label), h("small", null, used === undefined ? "–" : `${Math.round(share * 100)} %`));
}

export function download(name, lines) {
  const link = Object.assign(document.createElement("a"), { download: name, href: URL.createObjectURL(new Blob(lines, { type: "text/plain" })) });
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 1_000);
}

export const titleOf = (resource) => resource.title || resource.kind.replace(/([a-z])([A-Z])/g, "$1 $2");
export const namesOf = (resource) => titleOf(resource).replace(/(?:([^aeiou])y|(s|x|ch|sh))$/, (_, y, s) => (y ? `${y}ie` : `${s}e`)) + "s";

export { keyOf };
