// The log of a container, as it is written.

import { h } from "./dom.js";
import { lines, pathOf, request } from "./api.js";
import { POD } from "./kinds.js";
import { button, download, linkToLogs, message } from "./parts.js";
import { spans } from "./ansi.js";

const LINES_MAX = 10_000;
const FIRST = 1_000;

export function logs(pod, update) {
  const { namespace, name } = pod.metadata;
  const containers = [...pod.spec.containers, ...(pod.spec.initContainers || []), ...(pod.spec.ephemeralContainers || [])].map((one) => one.name);
  const state = { container: pod.metadata.annotations?.["kubectl.kubernetes.io/default-container"] || containers[0], isPrevious: false, hasTimes: false, isWrapped: true, filter: "", lines: [], first: 0, error: null, isAtEnd: true };
  let stop;

  async function open() {
    stop?.abort();
    stop = new AbortController();
    const { signal } = stop;
    Object.assign(state, { lines: [], first: 0, error: null });
    update();
    const query = new URLSearchParams({ container: state.container, tailLines: FIRST, timestamps: true });
    if (state.isPrevious) query.set("previous", true);
    else query.set("follow", true);
    try {
      const response = await request(`${pathOf(POD, namespace, name, "log")}?${query}`, { accept: "*/*", signal, raw: true });
      for await (const line of lines(response.body)) {
        const space = line.indexOf(" ");
        state.lines.push({ time: line.slice(0, space), text: line.slice(space + 1) });
        if (state.lines.length > LINES_MAX) state.first += state.lines.splice(0, state.lines.length - LINES_MAX).length;
        update();
      }
    } catch (error) {
      if (signal.aborted) return;
      state.error = error;
    }
    update();
  }

  const toggle = (field, label, isReload) => h("label", { className: "check" }, h("input", { type: "checkbox", checked: state[field], onchange: (event) => {
    state[field] = event.target.checked;
    isReload ? open() : update();
  } }), label);

  const save = () => download(`${name}-${state.container}.log`, state.lines.map((line) => `${line.time} ${line.text}\n`));

  const keepAtEnd = (element) => { if (state.isAtEnd) element.scrollTop = element.scrollHeight; };

  open();
  return {
    stop: () => stop?.abort(),
    render: () => {
      const wanted = state.filter.toLowerCase();
      const shown = state.lines.map((line, at) => ({ ...line, number: state.first + at })).filter((line) => !wanted || line.text.toLowerCase().includes(wanted));
      return h("div", { className: "logs" },
        h("div", { className: "toolbar" },
          h("select", { "aria-label": "Container", value: state.container, onchange: (event) => { state.container = event.target.value; open(); } }, containers.map((one) => h("option", { key: one, value: one, selected: one === state.container }, one))),
          h("input", { type: "search", placeholder: "Filter lines", "aria-label": "Filter lines", value: state.filter, oninput: (event) => { state.filter = event.target.value; update(); } }),
          toggle("hasTimes", "Times"), toggle("isWrapped", "Wrap"), toggle("isPrevious", "Previous run", true), button("Download", save),
          h("a", { href: linkToLogs({ namespace, pod: name }) }, "Search all runs")),
        message(state.error),
        h("pre", {
          className: `screen ${state.isWrapped ? "wrapped" : ""}`, tabindex: 0, mount: keepAtEnd, updated: keepAtEnd,
          onscroll: (event) => { const { scrollTop, clientHeight, scrollHeight } = event.target; state.isAtEnd = scrollTop + clientHeight > scrollHeight - 24; },
        }, shown.slice(-2000).map((line) => h("div", { key: line.number }, state.hasTimes && h("time", null, line.time.slice(0, 23).replace("T", " "), " "),
          spans(line.text).map(({ text, className }) => (className ? h("span", { className }, text) : text)))),
        !shown.length && !state.error && h("span", { className: "quiet" }, state.lines.length ? "No line matches." : "Nothing was written yet.")));
    },
  };
}
