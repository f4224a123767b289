// A shell in a container.

import { h } from "./dom.js";
import { pathOf, socket } from "./api.js";
import { POD } from "./kinds.js";
import { keyboard, sequenceOf } from "./keyboard.js";
import { button, containerChoice, defaultContainer } from "./parts.js";
import { Screen } from "./vt.js";

const PROTOCOL = "v5.channel.k8s.io";
const [STDIN, STDOUT, STDERR, ERROR, RESIZE] = [0, 1, 2, 3, 4];
const SHELL = ["sh", "-c", "TERM=xterm-256color; export TERM; if command -v bash >/dev/null 2>&1; then exec bash; else exec sh; fi"];

/** Keys that the keyboards of phones lack. */
const EXTRA_KEYS = [
  ["Esc", { key: "Escape" }], ["Tab", { key: "Tab" }], ["^C", { key: "c", ctrlKey: true }], ["^D", { key: "d", ctrlKey: true }],
  ["←", { key: "ArrowLeft" }], ["↓", { key: "ArrowDown" }], ["↑", { key: "ArrowUp" }], ["→", { key: "ArrowRight" }],
];

/**
 * @param {object} first the pod; `observe` takes its later versions
 * @param {() => void} update
 */
export function terminal(first, update) {
  let pod = first;
  const { namespace, name } = pod.metadata;
  const state = { container: defaultContainer(pod), told: "" };
  let connection, screen, element, observer, isDue = false;

  const keys = keyboard({
    modes: () => screen,
    send: (text) => {
      element.scrollTop = element.scrollHeight;
      send(STDIN, text);
    },
  });

  const send = (channel, text) => {
    if (connection?.readyState !== WebSocket.OPEN) return;
    const bytes = new TextEncoder().encode(text);
    const frame = new Uint8Array(bytes.length + 1);
    frame[0] = channel;
    frame.set(bytes, 1);
    connection.send(frame);
  };

  function open() {
    connection?.close();
    const query = new URLSearchParams({ container: state.container, stdin: true, stdout: true, tty: true });
    for (const word of SHELL) query.append("command", word);
    const current = (connection = socket(`${pathOf(POD, namespace, name, "exec")}?${query}`, PROTOCOL));
    const decoder = new TextDecoder();
    screen = new Screen(80, 24, (text) => send(STDIN, text));
    tell("Connecting …");
    current.onopen = () => { tell(""); fit(); keys.focus(); };
    current.onmessage = ({ data }) => {
      const bytes = new Uint8Array(data);
      if (bytes[0] === STDOUT || bytes[0] === STDERR) screen.write(decoder.decode(bytes.subarray(1), { stream: true }));
      else if (bytes[0] === ERROR) tell(outcome(new TextDecoder().decode(bytes.subarray(1))));
      paint();
    };
    current.onclose = ({ reason }) => { if (current === connection && !state.told) tell(reason || "The connection has ended."); };
    current.onerror = () => tell("Cannot open a shell. Is it there, and may you use it?");
  }

  const outcome = (text) => {
    try {
      const status = JSON.parse(text);
      return status.status === "Success" ? "The shell has ended." : status.message;
    } catch {
      return text;
    }
  };
  const tell = (told) => { state.told = told; update(); };

  function fit() {
    if (!element) return;
    const probe = Object.assign(document.createElement("div"), { className: "probe" });
    probe.textContent = "M".repeat(10);
    element.append(probe);
    const { width, height } = probe.getBoundingClientRect();
    probe.remove();
    if (!width) return;
    const columns = Math.max(20, Math.floor((element.clientWidth - 24) / (width / 10)));
    const rows = Math.max(5, Math.floor((element.clientHeight - 16) / height));
    screen.resize(columns, rows);
    send(RESIZE, JSON.stringify({ Width: columns, Height: rows }));
    paint();
  }

  function paint() {
    if (isDue) return;
    isDue = true;
    requestAnimationFrame(() => {
      isDue = false;
      if (!element) return;
      const isAtEnd = element.scrollTop + element.clientHeight > element.scrollHeight - 24;
      const cursorAt = screen.hasCursor ? screen.y : -1;
      const old = screen.main ? [] : screen.history.slice(-500);
      element.replaceChildren(...old.map((line) => row(line, -1)), ...screen.lines.map((line, y) => row(line, y === cursorAt ? screen.x : -1)));
      if (isAtEnd) element.scrollTop = element.scrollHeight;

      // An input method opens its window at the text area.
      const top = element.children[old.length + screen.y].offsetTop - element.scrollTop;
      element.parentElement.style.setProperty("--column", screen.x);
      element.parentElement.style.setProperty("--top", `${Math.min(top, element.clientHeight - 24)}px`);
    });
  }

  const mount = (made) => {
    element = made;
    observer = new ResizeObserver(() => { fit(); if (document.activeElement.matches("body, a")) keys.focus(); });
    observer.observe(made);
    return () => { observer.disconnect(); element = null; };
  };
  const extraKey = ([label, key]) => h("button", {
    type: "button",
    // Taking the focus would close the phone's keyboard.
    onmousedown: (event) => event.preventDefault(),
    onclick: () => keys.press(sequenceOf(key, screen.sendsKeypad)),
  }, label);

  open();
  return {
    stop: () => connection?.close(),
    observe: (next) => { pod = next; },
    render: () => h("div", null,
      h("div", { className: "toolbar" },
        containerChoice(pod, state.container, (container) => { state.container = container; open(); }),
        h("span", { className: "quiet", role: "status" }, state.told), state.told && state.told !== "Connecting …" && button("Connect again", open)),
      h("div", { className: "extra-keys" }, EXTRA_KEYS.map(extraKey)),
      h("div", { className: "console", ...keys.handlers }, h("pre", { className: "screen terminal", tabindex: -1, mount }), keys.render())),
  };
}

/** A row of the screen: one element for each run of characters that look the same. */
function row(line, cursor) {
  const div = document.createElement("div");
  for (let at = 0; at < line.length;) {
    const { style } = line[at];
    let to = at + 1;
    // A wide character stands alone: fonts do not make it exactly two cells wide.
    const isWide = (index) => line[index + 1]?.char === "";
    if (isWide(at)) to += 1;
    else while (to < line.length && line[to].style === style && to !== cursor && at !== cursor && !isWide(to)) to += 1;
    const span = document.createElement("span");
    span.textContent = line.slice(at, to).map((cell) => cell.char).join("");
    const [fg, bg] = style.inverse ? [style.bg ?? "back", style.fg ?? "front"] : [style.fg, style.bg];
    paintWith(span, "color", fg, "fg");
    paintWith(span, "background-color", bg, "bg");
    if (isWide(at)) span.classList.add("wide");
    if (style.bold) span.classList.add("bold");
    if (style.underline) span.classList.add("underline");
    if (at === cursor) span.classList.add("cursor");
    div.append(span);
    at = to;
  }
  return div;
}

function paintWith(span, property, colour, prefix) {
  if (typeof colour === "number" || colour === "back" || colour === "front") span.classList.add(`${prefix}${colour}`);
  else if (colour) span.style.setProperty(property, colour);
}
