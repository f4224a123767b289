// Finds objects of the usual kinds, and kinds themselves, by parts of their names.

import { h, render } from "./dom.js";
import { pathOf, request } from "./api.js";
import { MENU, NAMESPACE, keyOf } from "./kinds.js";
import { objects } from "./live.js";
import { settings } from "./settings.js";
import { linkTo, linkToAll, namesOf } from "./parts.js";

const RESULTS_MAX = 40;
const NAMES = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io,application/json";
const SKIPPED = new Set(["events", "secrets"]);

/** How well `text` matches all words: smaller is better, none is no match. */
export function score(text, words) {
  const places = words.map((word) => text.indexOf(word));
  return places.includes(-1) ? null : places.reduce((sum, place) => sum + place, text.length / 100);
}

export function openSearch(resources) {
  const dialog = document.createElement("dialog");
  dialog.className = "search";
  const stop = new AbortController();
  const entries = [...resources.values()].map((one) => ({ label: namesOf(one), kind: one.group || "Resource", href: linkToAll(one) }));
  const state = { text: "", at: 0, pending: 0 };

  const found = () => {
    const words = state.text.toLowerCase().split(/\s+/).filter(Boolean);
    if (!words.length) return entries.slice(0, 0);
    const scored = entries.map((one) => ({ ...one, score: score(`${one.label} ${one.kind}`.toLowerCase(), words) })).filter((one) => one.score !== null);
    return scored.sort((a, b) => a.score - b.score).slice(0, RESULTS_MAX);
  };
  const go = (href) => { dialog.close(); location.hash = href; };
  const onkeydown = (event) => {
    const results = found();
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step) state.at = (state.at + step + results.length) % (results.length || 1);
    else if (event.key === "Enter" && results[state.at]) go(results[state.at].href);
    else return;
    event.preventDefault();
    show();
  };
  const show = () => {
    const results = found();
    render(dialog, h("div", null,
      h("input", { type: "search", placeholder: "Search pods, services, nodes, …", "aria-label": "Search", value: state.text, autofocus: true, onkeydown, oninput: (event) => { Object.assign(state, { text: event.target.value, at: 0 }); show(); } }),
      h("ul", { role: "listbox" }, results.map((one, at) => h("li", { key: one.href, role: "option", "aria-selected": at === state.at ? "true" : "false", onclick: () => go(one.href) },
        h("span", null, one.label), h("small", { className: "quiet" }, one.kind)))),
      state.text && !results.length && h("p", { className: "quiet" }, state.pending ? "Searching …" : "Nothing found.")));
  };

  const namespace = objects(NAMESPACE).error?.code === 403 ? settings.namespace : "";
  for (const resource of MENU.flatMap(([, all]) => all)) {
    if (!resources.has(keyOf(resource)) || SKIPPED.has(resource.plural)) continue;
    state.pending += 1;
    request(`${pathOf(resource, namespace)}?resourceVersion=0`, { accept: NAMES, signal: stop.signal })
      .then(({ items }) => entries.push(...items.map(({ metadata: { namespace, name } }) => ({
        label: name, kind: `${resource.kind}${namespace ? ` in ${namespace}` : ""}`, href: linkTo(resource, namespace, name),
      }))), () => {})
      .finally(() => { state.pending -= 1; if (dialog.open) show(); });
  }
  dialog.addEventListener("close", () => { stop.abort(); dialog.remove(); });
  dialog.addEventListener("click", (event) => event.target === dialog && dialog.close());
  show();
  document.body.append(dialog);
  dialog.showModal();
}
