// The log of a container, as it is written.

import { h } from "./dom.js";
import { button, containerChoice, defaultContainer, download, linkToLogs, message } from "./parts.js";
import { spans } from "./ansi.js";
import { count } from "./format.js";
import { FIRST_LINES, LogStream } from "./logstream.js";

const SHOWN_MAX = 2_000;

/**
 * @param {object} first the pod; `observe` takes its later versions
 * @param {() => void} update
 */
export function logs(first, update) {
  let pod = first;
  let stream;
  const { namespace, name } = pod.metadata;
  const state = { container: defaultContainer(pod), isPrevious: false, hasTimes: false, isWrapped: true, filter: "", isAtEnd: true, error: null };
  const change = (changes) => { Object.assign(state, changes); update(); };

  function open(changes) {
    change({ ...changes, isAtEnd: true, error: null });
    stream?.stop();
    stream = new LogStream({ pod, container: state.container, isPrevious: state.isPrevious }, update);
  }

  async function save() {
    const file = `${name}-${state.container}${state.isPrevious ? "-previous" : ""}.log`;
    try {
      download(file, [await stream.whole(state)]);
      change({ error: null });
    } catch (error) {
      if (error.name !== "AbortError") change({ error });
    }
  }

  /** Says whether more is to come, and what is left out. */
  function status(matches) {
    const { running, terminated, waiting } = stream.run.state;
    const parts = [];
    if (state.isPrevious) parts.push("The previous run");
    else if (stream.isReading) parts.push("Following");
    else if (running) parts.push("Reconnecting …");
    else if (terminated) parts.push(`The container has ended with exit code ${terminated.exitCode}`);
    else parts.push(`Waiting for the container${waiting?.reason ? `: ${waiting.reason}` : ""}`);

    const held = stream.lines.filter((line) => !line.isNote).length;
    if (state.filter) parts.push(`${matches.length} of ${count(held, "line")} match`);
    if (held >= FIRST_LINES) parts.push(`the last ${count(Math.min(matches.length, SHOWN_MAX), "line")} shown, Download saves all since the log was last rotated`);
    return parts.join(" · ");
  }

  const toggle = (field, label, apply) => h("label", { className: "check" },
    h("input", { type: "checkbox", checked: state[field], onchange: (event) => apply({ [field]: event.target.checked }) }), label);
  const row = (line) => h("div", { key: line.id, className: line.isNote && "note" },
    state.hasTimes && line.time && h("time", null, line.time.slice(0, 23).replace("T", " "), " "),
    spans(line.text).map(({ text, className }) => (className ? h("span", { className }, text) : text)));
  const keepAtEnd = (element) => { if (state.isAtEnd) element.scrollTop = element.scrollHeight; };
  const onscroll = ({ target }) => { state.isAtEnd = target.scrollTop + target.clientHeight > target.scrollHeight - 24; };

  open();
  return {
    stop: () => stream.stop(),
    observe: (next) => stream.observe((pod = next)),
    render: () => {
      const wanted = state.filter.toLowerCase();
      const matches = stream.lines.filter((line) => !wanted || (!line.isNote && line.text.toLowerCase().includes(wanted)));
      const oninput = (event) => change({ filter: event.target.value });
      const error = state.error || stream.error;

      return h("div", { className: "logs" },
        h("div", { className: "toolbar", key: "toolbar" },
          containerChoice(pod, state.container, (container) => open({ container })),
          h("input", { type: "search", placeholder: "Filter lines", "aria-label": "Filter lines", value: state.filter, oninput }),
          toggle("hasTimes", "Times", change), toggle("isWrapped", "Wrap", change), toggle("isPrevious", "Previous run", open),
          button("Download", save), h("a", { href: linkToLogs({ namespace, pod: name }) }, "Search all runs")),
        message(error),
        h("pre", { key: "screen", className: `screen ${state.isWrapped ? "wrapped" : ""}`, tabindex: 0, mount: (element) => queueMicrotask(() => keepAtEnd(element)), updated: keepAtEnd, onscroll },
          matches.slice(-SHOWN_MAX).map(row),
          !matches.length && !error && h("span", { className: "quiet" }, stream.lines.length ? "No line matches." : "Nothing was written yet.")),
        h("p", { key: "status", className: "quiet", role: "status" }, status(matches)));
    },
  };
}
