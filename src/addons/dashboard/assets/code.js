// @ts-check
// A field for YAML with colours and line numbers.
//
// It is a text area with invisible text, so typing, undo, input methods and screen readers are the browser's.
// The lines in view are drawn behind it.

import { h, render } from "./dom.js";
import { highlight } from "./highlight.js";

/** As in the style sheet. */
const LINE_PX = 20;
const INDENT = "  ";

/**
 * Replaces the selection. Only the deprecated command keeps the undo history.
 * @type {(area: HTMLTextAreaElement, text: string) => void}
 */
function insert(area, text) {
  if (document.execCommand("insertText", false, text)) return;
  area.setRangeText(text, area.selectionStart, area.selectionEnd, "end");
  area.dispatchEvent(new Event("input"));
}

/**
 * Tab indents, and Enter keeps the indentation. Shift+Tab leaves the field, unless several lines are selected.
 * @param {KeyboardEvent & {target: HTMLTextAreaElement}} event
 */
function onkeydown(event) {
  if (event.isComposing || event.ctrlKey || event.metaKey || event.altKey || event.target.readOnly) return;
  const area = event.target;
  const { value, selectionStart, selectionEnd } = area;
  const lineStart = value.slice(0, selectionStart).lastIndexOf("\n") + 1;

  if (event.key === "Tab" && value.slice(selectionStart, selectionEnd).includes("\n")) {
    const lines = value.slice(lineStart, selectionEnd);
    const moved = event.shiftKey ? lines.replace(/^ {1,2}/gm, "") : lines.replace(/^(?=.)/gm, INDENT);
    area.setSelectionRange(lineStart, selectionEnd);
    insert(area, moved);
    area.setSelectionRange(lineStart, lineStart + moved.length);
  } else if (event.key === "Tab" && !event.shiftKey) {
    insert(area, INDENT);
  } else if (event.key === "Enter") {
    insert(area, `\n${/^ */.exec(value.slice(lineStart, selectionStart))[0]}`);
  } else {
    return;
  }
  event.preventDefault();
}

/**
 * The field keeps its text, selection and scroll position while it is out of the document.
 * @param {{text?: string, onChange: (text: string) => void, props?: object}} options `props` are the text area's
 * @returns {{render: () => object, set: (text: string) => void, setReadOnly: (isReadOnly: boolean) => void}}
 */
export function codeField({ text = "", onChange, props }) {
  const frame = document.createElement("div");
  /** @type {string[]} */
  let lines = [];
  let scrollTop = 0;

  const oninput = () => {
    read();
    onChange(area.value);
  };
  const behaviour = { spellcheck: "false", autocapitalize: "none", autocorrect: "off", wrap: "off" };
  render(frame, h("div", { className: "code" },
    h("div", { className: "backdrop", "aria-hidden": "true" }),
    h("textarea", { "aria-label": "YAML", ...behaviour, ...props, onkeydown, oninput, onscroll: draw })));
  const root = frame.querySelector("div");
  const backdrop = root.firstElementChild;
  const area = root.querySelector("textarea");

  function read() {
    lines = area.value.split("\n");
    root.style.setProperty("--digits", String(Math.max(2, String(lines.length).length)));
    draw();
  }

  function draw() {
    if (area.clientHeight) ({ scrollTop } = area);
    const first = Math.max(0, Math.floor(scrollTop / LINE_PX) - 1);
    const shown = highlight(lines, first, first + Math.ceil(area.clientHeight / LINE_PX) + 2);
    const top = `${first * LINE_PX - scrollTop}px`;
    /** @param {import("./highlight.js").Token} one */
    const token = (one) => h("span", { className: one.kind }, one.text);

    render(backdrop, h("div", { style: { translate: `0 ${top}` } },
      h("div", { className: "gutter" }, shown.map((_, at) => h("div", null, first + at + 1))),
      h("div", { className: "text" }, h("div", { style: { translate: `${-area.scrollLeft}px` } },
        shown.map((tokens) => h("div", null, tokens.map(token)))))));
  }

  /** @param {string} next */
  function set(next) {
    if (next !== area.value) area.value = next;
    read();
  }

  /** @param {HTMLElement} place */
  function mount(place) {
    place.append(root);
    // Also called when the field appears, which has reset its scroll position.
    const observer = new ResizeObserver(() => {
      area.scrollTop = scrollTop;
      draw();
    });
    observer.observe(area);
    return () => observer.disconnect();
  }

  set(text);
  return {
    render: () => h("div", { key: "code", mount }),
    set,
    setReadOnly: (isReadOnly) => { area.readOnly = isReadOnly; },
  };
}
