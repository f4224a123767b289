// One object: what it is, its YAML, and for pods their logs and a terminal. The tabs keep their state while the page is open.

import { h } from "./dom.js";
import { ANYTHING, rightsIn } from "./access.js";
import { pathOf, request, watch, ApiError } from "./api.js";
import { objects } from "./live.js";
import { NAMESPACE, NODE, POD, keyOf } from "./kinds.js";
import { healthOf } from "./health.js";
import { quantity } from "./format.js";
import { badge, button, linkTo, linkToAll, linkToLogs, message, namesOf } from "./parts.js";
import { actionsFor } from "./actions.js";
import { followDiagnosis, problemList } from "./diagnosis.js";
import { drafts } from "./drafts.js";
import { editor } from "./editor.js";
import { followHistory, usageCards } from "./history.js";
import { logs } from "./logs.js";
import { followMetrics } from "./metrics.js";
import { fieldSelector, podSelectorOf } from "./selector.js";
import { summary } from "./summary.js";
import { terminal } from "./terminal.js";
import * as usage from "./usage.js";

const PAUSE_MS = 3_000;
const AGES_MS = 10_000;
const TITLES = { summary: "Summary", yaml: "YAML", logs: "Logs", terminal: "Terminal" };

/** Reports each version of an object, also of a later one with the same name, until `signal` ends it. */
async function follow({ resource, namespace, name, signal }, report) {
  const query = new URLSearchParams({ watch: 1, fieldSelector: fieldSelector({ "metadata.name": name }), timeoutSeconds: 290 });
  const onEvent = ({ type, object }) => {
    if (type === "ERROR") throw new ApiError(object.code, object.message);
    if (type !== "BOOKMARK") report({ object, isGone: type === "DELETED", error: null });
  };

  while (!signal.aborted) {
    try {
      report({ object: await request(pathOf(resource, namespace, name), { signal }), isGone: false, error: null });
      // Without a version the watch begins with the object as it is, however old its last change.
      const watching = resource.verbs.includes("watch") && watch(`${pathOf(resource, namespace)}?${query}`, { signal, onEvent });
      // A user who may only get the object has it read again instead.
      await Promise.resolve(watching).catch((error) => { if (error.code !== 403) throw error; });
    } catch (error) {
      if (signal.aborted) return;
      report(error.code === 404 ? { isGone: true, error: new Error(`${resource.kind} ${name} does not exist.`) } : { error });
    }
    await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
  }
}

/** A link to an object, or its plain name if the server has no such kind. Without a group, the kind is a built-in one. */
const linker = (resources, home) => (kind, name, { group, namespace = home, label = name } = {}) => {
  if (!name) return null;
  const isInGroup = (one) => (group === undefined ? !one.group.includes(".") || one.group.endsWith(".k8s.io") : one.group === group);
  const found = [...resources.values()].find((one) => one.kind === kind && isInGroup(one));
  return found && (namespace || !found.namespaced) ? h("a", { href: linkTo(found, namespace, name) }, label) : label;
};

/**
 * @param {{resources: Map<string, object>, resource: object, namespace: string, name: string, tab?: string}} target
 * @param {() => void} update
 */
export function detail({ resources, resource, namespace, name, tab: firstTab }, update) {
  const path = pathOf(resource, namespace, name);
  const address = linkTo(resource, namespace, name);
  const isPod = keyOf(resource) === keyOf(POD);
  const state = { object: null, error: null, actionError: null, isGone: false, may: ANYTHING };
  const abort = new AbortController();

  // Parts with a life of their own are made on first use, and last as long as the view.
  const parts = new Map();
  const once = (key, make) => parts.get(key) || parts.set(key, make()).get(key);

  function change(changes) {
    Object.assign(state, changes);
    if (changes.object) for (const part of parts.values()) part.observe?.(changes.object);
    update();
  }

  /** @type {ui.Context} */
  const cx = {
    link: linker(resources, namespace),
    list: (kind, selectors = {}, where = namespace) => {
      const found = objects(kind, where, selectors);
      once(found.key, () => ({ stop: found.subscribe(update) }));
      return found;
    },
    usage: (labelSelector) => once(`usage ${labelSelector}`, () => followMetrics(POD, { namespace, labelSelector }, update)).used,
    usageOnNodes: () => once("kubelets", () => ({ stop: usage.subscribe(update) })) && usage.pods,
    toggle: (key) => {
      const toggle = once(`toggle ${key}`, () => ({ isOn: false, flip: () => { toggle.isOn = !toggle.isOn; update(); } }));
      return toggle;
    },
  };

  function graphs(labelSelector) {
    const isMeasured = isPod || keyOf(resource) === keyOf(NODE);
    const isNamespace = keyOf(resource) === keyOf(NAMESPACE);
    // A policy selects pods, but uses nothing.
    const hasPods = labelSelector && !["NetworkPolicy", "PodDisruptionBudget"].includes(resource.kind);
    if (!isMeasured && !isNamespace && !hasPods) return null;

    const selection = isMeasured ? { namespace, name } : isNamespace ? { namespace: name } : { namespace, labelSelector };
    const history = once(`history ${labelSelector}`, () => followHistory(isMeasured ? resource : POD, selection, update));
    const capacity = (field) => quantity(state.object.status?.allocatable?.[field]);
    return history.samples.length > 1 && h("div", { className: "graphs", key: "graphs" }, usageCards(history.samples, capacity));
  }

  function cause() {
    if (state.isGone) return null;
    const { found } = once("diagnosis", () => followDiagnosis({ namespace: namespace || "", kind: keyOf(resource), name }, update));
    return found?.problems.length > 0 && h("section", { className: "card cause", key: "cause" }, problemList(resources, found.problems));
  }

  const tabs = {
    summary: (object) => [cause(), graphs(podSelectorOf(object)), summary(resource, object, cx)],
    yaml: () => once("yaml", () => editor(path, update)).render(state.may("update", resource)),
    ...(isPod && {
      logs: (pod) => once("logs", () => logs(pod, update)).render(),
      terminal: (pod) => once("terminal", () => terminal(pod, update)).render(),
    }),
  };
  const tabIn = (hash) => (hash === address ? "summary" : Object.keys(tabs).find((tab) => hash === `${address}/${tab}`));
  const isOffered = (tab) => (tab === "logs" ? state.may("get", POD, "log") : tab !== "terminal" || state.may("create", POD, "exec"));
  const tabLink = (chosen) => (tab) => h("a", {
    key: tab, role: "tab", "aria-selected": String(tab === chosen), href: tab === "summary" ? address : `${address}/${tab}`,
  }, TITLES[tab], tab === "yaml" && drafts.has(path) && h("i", { className: "dot draft", title: "Not applied" }));

  const actionButton = (action) => button(action.label, async () => {
    change({ actionError: null });
    await Promise.resolve(action.run(resource, state.object)).catch((error) => change({ actionError: error }));
  }, action.danger ? "danger" : "");

  let chosen = Object.hasOwn(tabs, firstTab) ? firstTab : "summary";
  follow({ resource, namespace, name, signal: abort.signal }, change);
  rightsIn(namespace).then((may) => change({ may }));
  const ages = setInterval(update, AGES_MS);

  return {
    title: name,
    goTo: (hash) => Boolean(tabIn(hash) && (chosen = tabIn(hash))),
    stop: () => {
      abort.abort();
      clearInterval(ages);
      for (const part of parts.values()) part.stop?.();
    },
    render: () => {
      const { object, isGone } = state;
      const health = isGone ? object && { level: "bad", word: "Deleted" } : object && healthOf(resource, object);
      const labelSelector = object && podSelectorOf(object);
      // A draft stays within reach when its object is gone.
      const hasContent = object || (chosen === "yaml" && drafts.has(path));

      return [
        h("nav", { className: "crumbs", key: "crumbs" },
          h("a", { href: linkToAll(resource) }, namesOf(resource)), namespace && [" / ", cx.link(NAMESPACE.kind, namespace)]),
        h("div", { className: "title", key: "title" }, h("h1", null, name, " ", health && badge(health)),
          object && !isGone && h("div", { className: "actions" }, actionsFor(resource, object, state.may).map(actionButton))),
        h("div", { key: "error" }, message(state.actionError || state.error)),
        h("div", { className: "tabs", role: "tablist", key: "tabs" },
          Object.keys(tabs).filter((tab) => tab === chosen || isOffered(tab)).map(tabLink(chosen)),
          labelSelector && isOffered("logs") && h("a", { href: linkToLogs({ namespace, labelSelector }) }, "Logs")),
        h("div", { key: chosen }, hasContent ? tabs[chosen](object) : !state.error && h("p", { className: "quiet" }, "Loading …")),
      ];
    },
  };
}
