// Signing in with a bearer token or a kubeconfig that has one.

import { h } from "./dom.js";
import { message } from "./parts.js";

/** The token in what was pasted: a token, or a kubeconfig. */
export function tokenIn(text) {
  const inConfig = /^\s*(?:-\s+)?token:\s*["']?([^\s"']+)/m.exec(text);
  return inConfig ? inConfig[1] : text.trim();
}

export function signIn({ error, onToken }) {
  const submit = async (event) => {
    event.preventDefault();
    const form = event.target;
    const told = form.querySelector("output");
    const token = tokenIn(form.token.value);
    told.textContent = "";
    if (!/^[\w.~+/=-]+$/.test(token)) {
      told.textContent = "This is neither a token nor a kubeconfig with one.";
      return;
    }
    try {
      await onToken(token);
    } catch (failure) {
      told.textContent = failure.code === 401 ? "The server does not accept this token." : failure.message;
    }
  };
  return h("div", { className: "sign-in" }, h("form", { onsubmit: submit },
    h("img", { src: "icon.svg", alt: "", width: 56, height: 56 }),
    h("h1", null, "Sign in to skiff"),
    message(error),
    h("label", null, "Bearer token or kubeconfig", h("textarea", { name: "token", rows: 4, required: true, autocomplete: "off", spellcheck: "false", autofocus: true })),
    h("output", { className: "bad-text" }),
    h("button", { type: "submit", className: "primary" }, "Sign in"),
    h("details", null, h("summary", null, "Where do I get one?"),
      h("p", null, "On a machine with the cluster's kubeconfig, ", h("code", null, "skiff ui"), " opens this page signed in. Or create a token for a service account:"),
      h("pre", null, "kubectl create token NAME --namespace NAMESPACE"))));
}
