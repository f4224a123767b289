// Pieces that several views are made of.

import { h } from "./dom.js";
import { keyOf } from "./kinds.js";

export const linkTo = ({ group, version, plural, namespaced }, namespace, name, tab = "") =>
  `#/o/${group || "core"}/${version}/${plural}/${namespaced ? encodeURIComponent(namespace) : "-"}/${encodeURIComponent(name)}${tab && `/${tab}`}`;
export const linkToAll = (resource) => `#/r/${resource.group || "core"}/${resource.version}/${resource.plural}`;
export const linkToLogs = (filters) => `#/logs?${new URLSearchParams(filters)}`;

export const badge = ({ level, word, why }) => h("span", { className: `badge ${level || ""}`, title: why || "" }, word);
export const dot = (level) => h("i", { className: `dot ${level || ""}` });

export function message(error) {
  if (!error) return null;
  return h("p", { className: "notice bad", role: "alert" }, error.message || String(error));
}

export const button = (label, onclick, className = "") => h("button", { type: "button", className, onclick }, label);

export const card = (title, ...content) => h("section", { className: "card" }, title && h("h2", null, title), content);

/** Facts as names and values; those without a value are left out. */
export const facts = (pairs) => h("dl", { className: "facts" },
  pairs.filter(([, value]) => value || value === 0).map(([name, value]) => [h("dt", null, name), h("dd", null, value)]));

export const chips = (map) => h("span", { className: "chips" },
  Object.entries(map || {}).map(([key, value]) => h("code", { key, title: `${key}=${value}` }, value === "" ? key : `${key}=${value}`)));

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
