// @ts-check
// The menu of a row in a list: the tabs and actions of its object.

import { h, render } from "./dom.js";
import { rightsIn } from "./access.js";
import { actionsFor } from "./actions.js";
import { pathOf, request } from "./api.js";
import { POD, keyOf } from "./kinds.js";
import { linkTo, message } from "./parts.js";

const MARGIN_PX = 8;

/**
 * @param {Element} anchor the menu opens beside it
 * @param {ui.Resource} resource
 * @param {{namespace?: string, name: string}} metadata
 */
export async function openRowMenu(anchor, resource, { namespace, name }) {
  const dialog = Object.assign(document.createElement("dialog"), { className: "menu", ariaLabel: name });
  const place = anchor.getBoundingClientRect();

  /** @param {ui.View[]} content */
  function show(...content) {
    render(dialog, h("div", { role: "menu" }, content));
    dialog.style.right = `${Math.max(MARGIN_PX, document.documentElement.clientWidth - place.right)}px`;
    dialog.style.top = `${Math.max(MARGIN_PX, Math.min(place.bottom, innerHeight - dialog.offsetHeight - MARGIN_PX))}px`;
    dialog.querySelector("button")?.focus();
  }

  /** @param {KeyboardEvent} event */
  function onkeydown(event) {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (!step) return;
    event.preventDefault();
    const items = [...dialog.querySelectorAll("button")];
    items.at((items.findIndex((one) => one === document.activeElement) + step) % items.length)?.focus();
  }

  /** @type {(label: string, run: () => unknown, danger?: boolean) => ui.View} */
  const item = (label, run, danger) => h("button", { type: "button", role: "menuitem", className: danger && "danger", onclick: async () => {
    try {
      await run();
      dialog.close();
    } catch (error) {
      show(message(error));
    }
  } }, label);
  /** @type {(label: string, id: string) => ui.View} */
  const tab = (label, id) => item(label, () => { location.hash = linkTo(resource, namespace, name, id); });

  dialog.addEventListener("keydown", onkeydown);
  dialog.addEventListener("click", (event) => event.target === dialog && dialog.close());
  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
  show(h("p", { className: "quiet" }, "Loading …"));

  // A row has only the object's metadata, and the actions depend on its state.
  try {
    const [object, may] = await Promise.all([request(pathOf(resource, namespace, name)), rightsIn(namespace)]);
    const isPod = keyOf(resource) === keyOf(POD);
    show(
      isPod && may("get", POD, "log") && tab("Logs", "logs"),
      isPod && may("create", POD, "exec") && tab("Terminal", "terminal"),
      tab(may("update", resource) ? "Edit YAML" : "View YAML", "yaml"),
      actionsFor(resource, object, may).map((action) => item(action.label, () => action.run(resource, object), action.danger)));
  } catch (error) {
    show(message(error));
  }
}
