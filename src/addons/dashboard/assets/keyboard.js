// @ts-check
// Turns what the user types into what a terminal sends.
//
// Input methods, dead keys and the keyboards of phones report no keys, only text in a field. So all text is taken from a
// hidden text area, and only keys without text from their events.

import { h } from "./dom.js";

/** @type {ui.Strings} */
const KEYS = {
  Enter: "\r", Backspace: "\x7f", Tab: "\t", Escape: "\x1b", Delete: "\x1b[3~", Insert: "\x1b[2~", PageUp: "\x1b[5~", PageDown: "\x1b[6~",
  F1: "\x1bOP", F2: "\x1bOQ", F3: "\x1bOR", F4: "\x1bOS", F5: "\x1b[15~", F6: "\x1b[17~", F7: "\x1b[18~", F8: "\x1b[19~", F9: "\x1b[20~", F10: "\x1b[21~",
};
/** @type {ui.Strings} */
const ARROWS = { ArrowUp: "A", ArrowDown: "B", ArrowRight: "C", ArrowLeft: "D", Home: "H", End: "F" };
/** The key code of every key that an input method handles. */
const INPUT_METHOD = 229;
/** Phones report Backspace only if there is something to delete. */
const FILLER = " ";
/** There, Option types characters such as @ and |. */
const IS_APPLE = /Mac|iPhone|iPad/.test(navigator.platform);

/**
 * What a key sends; `null` for one that types text or is the browser's.
 * @param {{key: string, ctrlKey?: boolean, altKey?: boolean, metaKey?: boolean, shiftKey?: boolean}} event
 * @param {boolean} sendsKeypad
 * @returns {string | null}
 */
export function sequenceOf({ key, ctrlKey, altKey, metaKey, shiftKey }, sendsKeypad) {
  const isPaste = (ctrlKey && key.toLowerCase() === "v") || (shiftKey && key === "Insert");
  if (metaKey || isPaste) return null;
  if (ARROWS[key]) return `\x1b${ctrlKey ? "[1;5" : sendsKeypad ? "O" : "["}${ARROWS[key]}`;
  if (KEYS[key]) return KEYS[key];

  // Windows reports AltGr as Ctrl and Alt.
  if ([...key].length !== 1 || (ctrlKey && altKey)) return null;
  if (ctrlKey) {
    const code = key.toUpperCase().charCodeAt(0);
    return key === " " ? "\0" : code >= 64 && code < 96 ? String.fromCharCode(code - 64) : null;
  }
  return altKey && !IS_APPLE ? `\x1b${key}` : null;
}

/**
 * What turns one text into another at the end of a line. Phones correct words that they have already delivered.
 * @type {(before: string, after: string) => string}
 */
function keystrokes(before, after) {
  const old = [...before];
  const now = [...after];
  let same = 0;
  while (same < old.length && old[same] === now[same]) same += 1;
  return KEYS.Backspace.repeat(old.length - same) + now.slice(same).join("").replaceAll("\n", "\r");
}

/**
 * `handlers` belong on an element around `render()`, so that keys also work while text on the screen is selected.
 * @param {{send: (text: string) => void, modes: () => {sendsKeypad: boolean, bracketsPaste: boolean}}} terminal
 */
export function keyboard({ send, modes }) {
  /** @type {HTMLTextAreaElement} */
  let area;
  /** @type {Element} */
  let preview;
  let sent = FILLER;

  const focus = () => area?.focus({ preventScroll: true });

  function reset() {
    area.value = sent = FILLER;
    preview.textContent = "";
  }

  function flush() {
    const text = keystrokes(sent, area.value);
    sent = area.value;
    preview.textContent = "";
    if (text) send(text);
    // Not after each character: changing the field would end the composition of the next.
    if (!sent.startsWith(FILLER) || sent.includes("\n")) reset();
  }

  /**
   * Sends a key that is not text. The cursor may move, so the field no longer mirrors the line.
   * @param {string} sequence
   */
  function press(sequence) {
    flush();
    reset();
    send(sequence);
  }

  /** @param {KeyboardEvent} event */
  function onkeydown(event) {
    if (event.isComposing || event.keyCode === INPUT_METHOD) return;
    const isCopy = (event.ctrlKey || event.metaKey) && event.key.toLowerCase() === "c" && String(getSelection());
    if (isCopy || /^(Control|Meta|Shift|Alt)$/.test(event.key)) return;

    focus();
    const sequence = sequenceOf(event, modes().sendsKeypad);
    if (sequence === null) return;
    event.preventDefault();
    press(sequence);
  }

  /** @param {ClipboardEvent} event */
  function onpaste(event) {
    event.preventDefault();
    const text = event.clipboardData.getData("text").replace(/\r?\n/g, "\r");
    // An escape character could close the brackets early, and the shell would run the rest.
    press(modes().bracketsPaste ? `\x1b[200~${text.replaceAll("\x1b", "")}\x1b[201~` : text);
  }

  /** @param {{children: [Element, HTMLTextAreaElement]}} element */
  function mount(element) {
    [preview, area] = element.children;
    // These events have no `on…` properties.
    area.addEventListener("compositionupdate", ({ data }) => { preview.textContent = data; });
    area.addEventListener("compositionend", flush);
    reset();
  }

  return {
    focus,
    press,
    handlers: { onkeydown, onpaste, onclick: () => String(getSelection()) || focus() },
    render: () => h("div", { className: "typing", mount },
      h("span"),
      h("textarea", {
        "aria-label": "Terminal", autocapitalize: "none", autocomplete: "off", autocorrect: "off", spellcheck: "false", wrap: "off",
        oninput: (/** @type {InputEvent} */ event) => event.isComposing || flush(),
      })),
  };
}
