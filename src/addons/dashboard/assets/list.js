// All objects of a resource, in the columns that kubectl prints; live. Only the rows near the viewport are in the document.

import { h } from "./dom.js";
import { objects, table } from "./live.js";
import { age, bytes, cores, quantity } from "./format.js";
import { levelOf } from "./health.js";
import { NODE, POD, keyOf } from "./kinds.js";
import { followMetrics, usageKey } from "./metrics.js";
import { CHOOSE_NAMESPACE, badge, linkTo, message, meter, namesOf, shortName } from "./parts.js";
import { openRowMenu } from "./rowmenu.js";
import { settings } from "./settings.js";

/** As in the style sheet. */
const ROW_PX = 38;
/** Rows are replaced in steps of this size, with one step to spare on each side. */
const STEP_ROWS = 10;
/** Of the columns that kubectl prints only with `-o wide`. */
const WIDE = new Set(["Node", "IP", "Images", "Internal-IP"]);
/** Longer lists have no usage columns: the metrics API answers with all objects at once. */
const MEASURED_MAX = 5_000;
const USAGE = [{ name: "CPU", field: "cpu", format: cores }, { name: "Memory", field: "memory", format: bytes }];
const { compare } = new Intl.Collator(undefined, { numeric: true });

const SECONDS = { s: 1, m: 60, h: 3_600, d: 86_400, y: 31_536_000 };
const lastSeenTimes = new WeakMap();

/** When an event last happened. Its row has only an age such as "5m30s", as of the moment when it was sent. */
function lastSeen(row, at) {
  if (!lastSeenTimes.has(row)) {
    const parts = [...String(row.cells[at]).matchAll(/(\d+)([smhdy])/g)];
    const seconds = parts.reduce((sum, [, number, unit]) => sum + number * SECONDS[unit], 0);
    lastSeenTimes.set(row, parts.length ? Date.now() - seconds * 1000 : Date.parse(row.object.metadata.creationTimestamp));
  }
  return lastSeenTimes.get(row);
}

function cell(row, column) {
  if (column.name === "Age") return age(row.object.metadata.creationTimestamp);
  if (column.isLastSeen) return age(new Date(lastSeen(row, column.at)).toISOString());
  const text = String(row.cells[column.at] ?? "");
  if (text === "<none>") return h("span", { className: "quiet" }, "–");
  const isState = /^(status|phase|reason|ready|type|state|available|synced|established)$/i.test(column.name);
  const parts = /^(\d+)\/(\d+)$/.exec(text);
  if (parts && row.cells.includes("Completed")) return badge({ level: "done", word: text });
  if (parts) return badge({ level: parts[1] === parts[2] ? (parts[2] === "0" ? "done" : "good") : "busy", word: text });
  return isState && levelOf(text) ? badge({ level: levelOf(text), word: text }) : text;
}

const textOf = ({ cells, object: { metadata } }) =>
  `${metadata.namespace || ""} ${cells.join(" ")} ${Object.entries(metadata.labels || {}).map((pair) => pair.join("=")).join(" ")}`.toLowerCase();

/** The rows that match the filter, in order. */
function select(rows, { filter, sort, isDown, isEvents }, used) {
  const words = filter.toLowerCase().split(/\s+/).filter(Boolean);
  const at = rows.columns.findIndex((column) => column.name === sort);
  const measure = at < 0 && USAGE.find((one) => one.name === sort);
  const key = (row) => {
    const { cells, object: { metadata } } = row;
    if (measure) return used?.get(usageKey(metadata))?.[measure.field] ?? -1;
    if (isEvents && sort === "Last Seen") return -lastSeen(row, at);
    if (sort === "Age") return -Date.parse(metadata.creationTimestamp);
    return at < 0 ? `${metadata.namespace || ""}/${metadata.name}` : cells[at] ?? "";
  };
  const keyed = rows.all.filter((row) => words.every((word) => textOf(row).includes(word))).map((row) => [key(row), row]);
  keyed.sort(([a], [b]) => (typeof a === "number" && typeof b === "number" ? a - b : compare(a, b)) * (isDown ? -1 : 1));
  return keyed.map(([, row]) => row);
}

export function list(resource, update) {
  const scope = resource.namespaced ? settings.namespace : "";
  const rows = table(resource, scope);
  const hasNamespaces = resource.namespaced && !settings.namespace;
  const isEvents = resource.kind === "Event";
  // The name of an event says nothing, and would leave no room for its message.
  const lead = isEvents ? "Object" : "Name";
  const state = { isEvents, filter: "", sort: isEvents ? "Last Seen" : "Namespace", isDown: false, first: 0, found: null };
  const change = (changes) => { Object.assign(state, changes, { found: null }); update(); };
  const nodes = keyOf(resource) === keyOf(NODE) && objects(NODE);
  const ends = [rows.subscribe(change), nodes && nodes.subscribe(update)];
  let metrics = null;

  function measure() {
    const isMeasured = (nodes || keyOf(resource) === keyOf(POD)) && rows.isLoaded && rows.items.size <= MEASURED_MAX;
    if (!isMeasured) metrics?.stop();
    metrics = isMeasured ? metrics || followMetrics(resource, { namespace: scope }, change) : null;
  }

  const usageCell = (metadata, { field, format }) => {
    const value = metrics.used.get(usageKey(metadata))?.[field];
    const allocatable = nodes && quantity(nodes.items.get(usageKey(metadata))?.status?.allocatable?.[field]);
    const content = value === undefined ? h("span", { className: "quiet" }, "–") : allocatable ? meter(format(value), value, allocatable) : format(value);
    return h("td", { className: !nodes && "number" }, content);
  };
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
  // The first click on a usage column shows the busiest.
  const sortBy = ({ name, field }) => change({ sort: name, isDown: state.sort === name ? !state.isDown : Boolean(field) });
  const heading = (column) => h("th", {
    key: column.name, "data-name": column.name, className: column.field && !nodes && "number",
    "aria-sort": state.sort === column.name ? (state.isDown ? "descending" : "ascending") : "none",
  }, h("button", { type: "button", onclick: () => sortBy(column) }, column.name));
  const line = (columns) => (row) => {
    const { cells, object: { metadata } } = row;
    const { namespace, name, uid } = metadata;
    const label = (isEvents && cells[rows.columns.findIndex((column) => column.name === lead)]) || name;
    const plainCell = (column) => h("td", { title: cells[column.at]?.length > 40 && cells[column.at] }, cell(row, column));
    const onclick = (event) => openRowMenu(event.currentTarget, resource, metadata);
    return h("tr", { key: uid || `${namespace}/${name}` },
      h("td", { className: "name" }, h("a", { href: linkTo(resource, namespace, name) }, shortName(label)), hasNamespaces && h("small", { className: "quiet" }, namespace)),
      hasNamespaces && h("td", { className: "quiet", "data-name": "Namespace" }, namespace),
      columns.map((column) => (column.field ? usageCell(metadata, column) : plainCell(column))),
      h("td", { className: "row-menu" }, h("button", { type: "button", "aria-haspopup": "menu", "aria-label": `Actions for ${name}`, onclick }, "⋯")));
  };
  const spacer = (key, count) => count > 0 && h("tr", { key, "aria-hidden": "true", style: { height: `${count * ROW_PX}px` } });

  return {
    title: namesOf(resource),
    stop: () => { ends.forEach((end) => end && end()); metrics?.stop(); clearInterval(clock); },
    render: () => {
      measure();
      const found = (state.found ||= select(rows, state, metrics?.used));
      const columns = rows.columns.map((column, at) => ({ ...column, at, isLastSeen: isEvents && column.name === "Last Seen" }))
        .filter(({ name, priority }) => (priority === 0 || WIDE.has(name)) && name !== lead);
      // Usage follows the columns that tell the state.
      const split = columns.findIndex(({ name }) => name === "Age");
      const shown = metrics?.used.size ? columns.toSpliced(split, 0, ...USAGE) : columns;
      const count = Math.ceil(innerHeight / ROW_PX) + 3 * STEP_ROWS;
      const first = Math.max(0, Math.min(state.first, found.length - count));
      return [
        h("div", { className: "title", key: "title" }, h("h1", null, namesOf(resource), " ", h("small", null, rows.isLoaded ? found.length : "")),
          h("input", { type: "search", placeholder: "Filter by name, label or value", "aria-label": "Filter", value: state.filter, oninput: (event) => change({ filter: event.target.value }) })),
        message(rows.error, resource.namespaced ? CHOOSE_NAMESPACE : ""),
        (rows.columns.length > 0 || !rows.error) && h("div", { className: "table", key: "table", tabindex: 0, onscroll }, h("table", { "aria-rowcount": found.length + 1 },
          h("thead", null, h("tr", null, heading({ name: lead }), hasNamespaces && heading({ name: "Namespace" }), shown.map(heading),
            h("th", { key: "menu", className: "row-menu", "aria-label": "Actions" }))),
          h("tbody", null, spacer("above", first), found.slice(first, first + count).map(line(shown)), spacer("below", found.length - first - count))),
        rows.isLoaded && !found.length && h("p", { className: "quiet empty" }, state.filter ? "Nothing matches the filter." : "There are none."),
        !rows.isLoaded && !rows.error && h("p", { className: "quiet empty" }, "Loading …")),
      ];
    },
  };
}
