// All objects of a resource, in the columns that kubectl prints; live. Only the rows near the viewport are in the document.

import { h } from "./dom.js";
import { table } from "./live.js";
import { age } from "./format.js";
import { levelOf } from "./health.js";
import { badge, linkTo, message, namesOf } from "./parts.js";
import { settings } from "./settings.js";

/** As in the style sheet. */
const ROW_PX = 38;
/** Rows are replaced in steps of this size, with one step to spare on each side. */
const STEP_ROWS = 10;
/** Of the columns that kubectl prints only with `-o wide`. */
const WIDE = new Set(["Node", "IP", "Images", "Internal-IP"]);
const { compare } = new Intl.Collator(undefined, { numeric: true });

function cell(value, column, created) {
  if (column.name === "Age") return age(created);
  const text = String(value ?? "");
  if (text === "<none>") return h("span", { className: "quiet" }, "–");
  const isState = /^(status|phase|reason|ready|type|state|available|synced|established)$/i.test(column.name);
  const parts = /^(\d+)\/(\d+)$/.exec(text);
  if (parts) return badge({ level: parts[1] === parts[2] ? (parts[2] === "0" ? "done" : "good") : "busy", word: text });
  return isState && levelOf(text) ? badge({ level: levelOf(text), word: text }) : text;
}

const textOf = ({ cells, object: { metadata } }) =>
  `${metadata.namespace || ""} ${cells.join(" ")} ${Object.entries(metadata.labels || {}).map((pair) => pair.join("=")).join(" ")}`.toLowerCase();

/** The rows that match the filter, in order. */
function select(rows, { filter, sort, isDown }) {
  const words = filter.toLowerCase().split(/\s+/).filter(Boolean);
  const at = rows.columns.findIndex((column) => column.name === sort);
  const key = ({ cells, object: { metadata } }) => {
    if (sort === "Age" || sort === "Last Seen") return -Date.parse(metadata.creationTimestamp);
    return at < 0 ? `${metadata.namespace || ""}/${metadata.name}` : cells[at] ?? "";
  };
  const keyed = rows.all.filter((row) => words.every((word) => textOf(row).includes(word))).map((row) => [key(row), row]);
  keyed.sort(([a], [b]) => (typeof a === "number" && typeof b === "number" ? a - b : compare(a, b)) * (isDown ? -1 : 1));
  return keyed.map(([, row]) => row);
}

export function list(resource, update) {
  const rows = table(resource, resource.namespaced ? settings.namespace : "");
  const hasNamespaces = resource.namespaced && !settings.namespace;
  const state = { filter: "", sort: resource.kind === "Event" ? "Last Seen" : "Namespace", isDown: false, first: 0, found: null };
  const change = (changes) => { Object.assign(state, changes, { found: null }); update(); };
  const end = rows.subscribe(change);
  const clock = setInterval(update, 10_000); // ages

  const onscroll = ({ target }) => {
    const first = Math.max(0, Math.floor(target.scrollTop / ROW_PX / STEP_ROWS) - 1) * STEP_ROWS;
    if (first === state.first) return;
    // Columns must not shrink when their longest value leaves the document.
    const widths = [...target.querySelectorAll("th")].map((th) => [th, Math.floor(th.getBoundingClientRect().width)]);
    for (const [th, width] of widths) th.style.minWidth = `${width}px`;
    state.first = first;
    update();
  };
  const heading = (name) => h("th", { key: name, "data-name": name, "aria-sort": state.sort === name ? (state.isDown ? "descending" : "ascending") : "none" },
    h("button", { type: "button", onclick: () => change({ sort: name, isDown: state.sort === name && !state.isDown }) }, name));
  const line = (columns) => ({ cells, object: { metadata: { namespace, name, uid, creationTimestamp } } }) => h("tr", { key: uid || `${namespace}/${name}` },
    h("td", { className: "name" }, h("a", { href: linkTo(resource, namespace, name) }, name), hasNamespaces && h("small", { className: "quiet" }, namespace)),
    hasNamespaces && h("td", { className: "quiet", "data-name": "Namespace" }, namespace),
    columns.map((column) => h("td", { title: cells[column.at]?.length > 40 && cells[column.at] }, cell(cells[column.at], column, creationTimestamp))));
  const spacer = (key, count) => count > 0 && h("tr", { key, "aria-hidden": "true", style: { height: `${count * ROW_PX}px` } });

  return {
    title: namesOf(resource),
    stop: () => { end(); clearInterval(clock); },
    render: () => {
      const found = (state.found ||= select(rows, state));
      const columns = rows.columns.map((column, at) => ({ ...column, at })).filter(({ name, priority }) => (priority === 0 || WIDE.has(name)) && name !== "Name");
      const count = Math.ceil(innerHeight / ROW_PX) + 3 * STEP_ROWS;
      const first = Math.max(0, Math.min(state.first, found.length - count));
      return [
        h("div", { className: "title", key: "title" }, h("h1", null, namesOf(resource), " ", h("small", null, rows.isLoaded ? found.length : "")),
          h("input", { type: "search", placeholder: "Filter by name, label or value", "aria-label": "Filter", value: state.filter, oninput: (event) => change({ filter: event.target.value }) })),
        message(rows.error),
        h("div", { className: "table", key: "table", tabindex: 0, onscroll }, h("table", { "aria-rowcount": found.length + 1 },
          h("thead", null, h("tr", null, heading("Name"), hasNamespaces && heading("Namespace"), columns.map((column) => heading(column.name)))),
          h("tbody", null, spacer("above", first), found.slice(first, first + count).map(line(columns)), spacer("below", found.length - first - count))),
        rows.isLoaded && !found.length && h("p", { className: "quiet empty" }, state.filter ? "Nothing matches the filter." : "There are none."),
        !rows.isLoaded && !rows.error && h("p", { className: "quiet empty" }, "Loading …")),
      ];
    },
  };
}
