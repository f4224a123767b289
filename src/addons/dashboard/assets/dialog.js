// Questions in front of the page.

import { h, render } from "./dom.js";
import { button, message } from "./parts.js";

/** A sentence and the names that it is about, or nothing if there are none. */
export const named = (text, names) => names.length > 0 && [h("p", null, text), h("ul", { className: "named" }, names.map((name) => h("li", null, name)))];

/**
 * Asks before an action: `run` gets the values of the form's fields, and may be slow or fail. `fields` is what to show
 * above the buttons. `run` also gets a function that shows its progress, and a signal that closing the dialog aborts.
 */
export function ask({ title, text, action, danger = false, fields, run }) {
  const dialog = document.createElement("dialog");
  let state = { busy: false, error: null, progress: "" };
  const closed = new AbortController();
  const close = () => dialog.close();
  const submit = async (event) => {
    event.preventDefault();
    const values = Object.fromEntries(new FormData(event.target));
    show({ busy: true, error: null });
    try {
      await run(values, (progress) => show({ progress }), closed.signal);
      close();
    } catch (error) {
      show({ busy: false, error, progress: "" });
    }
  };
  const show = (changes) => {
    state = { ...state, ...changes };
    render(dialog, h("form", { onsubmit: submit },
      h("h2", null, title),
      text && h("p", null, text),
      fields,
      state.progress && h("p", { className: "quiet", role: "status" }, state.progress),
      message(state.error),
      h("footer", null,
        button("Cancel", close),
        h("button", { type: "submit", className: danger ? "danger" : "primary", disabled: state.busy }, state.busy ? "Working …" : action))));
  };
  show({});
  dialog.addEventListener("close", () => {
    closed.abort();
    dialog.remove();
  });
  document.body.append(dialog);
  dialog.showModal();
}
