// Searches the logs of all containers, including deleted ones.

import { h } from "./dom.js";
import { pathOf, request } from "./api.js";
import { POD } from "./kinds.js";
import { CHOOSE_NAMESPACE, button, download, message, shortName } from "./parts.js";
import { spans } from "./ansi.js";
import { count } from "./format.js";
import { settings } from "./settings.js";

const PAGE_LINES = 200;
const LINES_MAX = 5_000;
const REFRESH_MS = 3_000;
const PERIODS = [["", "Any time"], ["900", "Last 15 minutes"], ["3600", "Last hour"], ["86400", "Last 24 hours"]];
const TIME = new Intl.DateTimeFormat([], { month: "short", day: "numeric", hour: "2-digit", minute: "2-digit", second: "2-digit", fractionalSecondDigits: 3, hourCycle: "h23" });

/** Words and "quoted phrases". */
const termsOf = (text) => [...text.matchAll(/"([^"]+)"|\S+/g)].map((match) => match[1] ?? match[0]);

function highlighted(text, terms) {
  if (!terms.length) return text;
  const pattern = new RegExp(`(${terms.map((term) => term.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")).join("|")})`, "i");
  return text.split(pattern).map((part, at) => (at % 2 ? h("mark", null, part) : part));
}

/** The filters are in the address, so that a search can be bookmarked. */
export function logSearch(update) {
  const filters = Object.fromEntries(new URLSearchParams(location.hash.split("?")[1]));
  const form = { ...filters };
  const namespace = filters.namespace || settings.namespace;
  const state = { lines: [], older: null, failures: {}, error: null, isBusy: false, isLive: false };
  let running;

  async function load(older) {
    running?.abort();
    const { signal } = (running = new AbortController());
    const { text = "", labelSelector = "", pod = "", sinceSeconds = "", until } = filters;
    const untilTime = until ? new Date(until).toJSON() : "";
    const query = new URLSearchParams({ labelSelector, pod, sinceSeconds, untilTime, limit: PAGE_LINES, continue: older || "" });
    for (const term of termsOf(text)) query.append("text", term);
    state.isBusy = true;
    update();
    try {
      const page = await request(`${pathOf(POD, namespace, "-", "log")}?${query}`, { signal });
      const lines = [...(older ? state.lines : []), ...page.lines.reverse()].slice(-LINES_MAX);
      Object.assign(state, { lines, older: page.continue, failures: { ...(older && state.failures), ...page.failures }, error: null });
    } catch (error) {
      if (signal.aborted) return;
      Object.assign(state, { error }, !older && { lines: [], older: null });
    }
    state.isBusy = false;
    update();
  }

  function search(changes) {
    Object.assign(filters, Object.assign(form, changes));
    history.replaceState(null, "", `#/logs?${new URLSearchParams(Object.entries(filters).filter(([, value]) => value))}`);
    load();
  }

  const field = (name, label, props) => h("label", null, label,
    h("input", { name, type: "search", value: form[name] || "", oninput: (event) => { form[name] = event.target.value; }, ...props }));
  const source = (line) => `${namespace ? "" : `${line.namespace}/`}${line.pod}`;
  const row = (terms) => (line) => h("div", { key: line.position, className: line.stream === "stderr" ? "stderr" : "" },
    h("time", { title: line.time }, TIME.format(new Date(line.time))),
    h("button", { type: "button", title: `${source(line)}, container ${line.container}, restart ${line.restart}, node ${line.node}`, onclick: () => search({ pod: line.pod }) }, shortName(source(line))),
    h("span", null, spans(line.text).map(({ text, className }) => h("span", { className }, highlighted(text, terms)))));
  const save = () => download("logs.txt", state.lines.map((line) => `${line.time} ${line.namespace}/${line.pod}/${line.container} ${line.text}\n`).reverse());

  const timer = setInterval(() => state.isLive && !state.isBusy && !document.hidden && load(), REFRESH_MS);
  load();
  return {
    title: "Logs",
    stop: () => { running.abort(); clearInterval(timer); },
    render: () => [
      h("div", { className: "title", key: "title" }, h("h1", null, "Logs ", h("small", null, `${namespace || "all namespaces"}, newest first`)),
        h("div", { className: "actions" }, h("label", { className: "check" }, h("input", { type: "checkbox", checked: state.isLive, onchange: (event) => { state.isLive = event.target.checked; } }), "Live"), button(`Download ${count(state.lines.length, "line")}`, save))),
      h("form", { className: "filters", key: "filters", onsubmit: (event) => { event.preventDefault(); search(); } },
        field("text", "Text", { placeholder: "error \"timed out\"" }), field("labelSelector", "Labels", { placeholder: "app=web" }), field("pod", "Pod name starts with"),
        h("label", null, "Period", h("select", { value: form.sinceSeconds || "", onchange: (event) => search({ sinceSeconds: event.target.value }) }, PERIODS.map(([value, label]) => h("option", { value }, label)))),
        field("until", "Until", { type: "datetime-local" }), h("button", { type: "submit", className: "primary" }, "Search")),
      message(state.error, CHOOSE_NAMESPACE),
      Object.entries(state.failures).map(([node, why]) => h("p", { className: "notice busy", role: "status" }, `Lines of node ${node} are missing: ${why}`)),
      !state.lines.length ? !state.error && h("p", { className: "quiet empty" }, state.isBusy ? "Searching …" : "No lines found.")
        : h("div", { className: "screen lines", key: "lines" }, state.lines.map(row(termsOf(filters.text || "")))),
      state.older && h("p", { className: "empty", key: "older" }, button("Load older lines", () => { state.isLive = false; load(state.older); })),
    ],
  };
}
