// One object: what it is, its events, its YAML, and for pods their logs and a terminal.

import { h } from "./dom.js";
import { pathOf, request, watch, ApiError } from "./api.js";
import { objects } from "./live.js";
import { AUTOSCALER, DAEMON_SET, DEPLOYMENT, EVENT, JOB, NODE, POD, RBAC, REPLICA_SET, SERVICE, STATEFUL_SET, keyOf, resourceOf } from "./kinds.js";
import { levelOf, nodeHealth, podHealth, workloadHealth } from "./health.js";
import { age, bytes, cores, count, quantity } from "./format.js";
import { badge, button, card, chips, facts, linkTo, linkToAll, linkToLogs, message, meter, namesOf } from "./parts.js";
import { ACTIONS } from "./actions.js";
import { editor } from "./editor.js";
import { followHistory, usageCards } from "./history.js";
import { logs } from "./logs.js";
import { terminal } from "./terminal.js";
import { selects } from "./topology.js";
import * as usage from "./usage.js";

const PAUSE_MS = 3_000;
const HEALTH = { Pod: podHealth, Node: nodeHealth, Deployment: workloadHealth, StatefulSet: workloadHealth, DaemonSet: workloadHealth, ReplicaSet: workloadHealth };

export function detail(resource, namespace, name, tab = "summary", update) {
  const path = pathOf(resource, namespace, name);
  const state = { object: null, error: null, isGone: false, owners: new Map() };
  const stop = new AbortController();
  const isPod = resource.plural === "pods" && !resource.group;
  const ends = [];
  const related = relatedTo(resource, namespace, name);
  if (tab === "summary") {
    related.live.forEach((one) => ends.push(one.subscribe(update)));
    if (isPod || related.hasPods) ends.push(usage.subscribe(update));
  }
  follow();

  async function follow() {
    const onEvent = ({ type, object }) => {
      if (type === "ERROR") throw new ApiError(object.code, object.message);
      if (type === "DELETED") state.isGone = true;
      if (type !== "BOOKMARK") show(object);
    };
    while (!stop.signal.aborted && !state.isGone) {
      try {
        const object = await request(path, { signal: stop.signal });
        show(object);
        // Without a version the watch begins with the object as it is, however old its last change.
        const query = new URLSearchParams({ watch: 1, fieldSelector: `metadata.name=${name}`, timeoutSeconds: 290 });
        if (resource.verbs.includes("watch")) await watch(`${pathOf(resource, namespace)}?${query}`, { signal: stop.signal, onEvent });
      } catch (error) {
        if (stop.signal.aborted) return;
        if (error.code === 404) state.isGone = true;
        state.error = error.code === 404 ? new Error(`${resource.kind} ${name} does not exist.`) : error;
        update();
      }
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
    }
  }

  function show(object) {
    state.object = object;
    state.error = null;
    for (const owner of object.metadata.ownerReferences || []) {
      if (!state.owners.has(owner.uid)) resourceOf(owner.apiVersion, owner.kind).then((found) => { state.owners.set(owner.uid, found); update(); }, () => {});
    }
    update();
  }

  const act = (action) => async () => {
    try {
      await action.run(resource, state.object);
    } catch (error) {
      state.error = error;
      update();
    }
  };

  // Parts with a life of their own are made once and last as long as the view.
  const made = {};
  const once = (what, make) => (made[what] ||= make());
  const labelSelector = () => state.object && related.hasPods && selectorOf(resource, state.object);
  const graphs = () => {
    const isMeasured = isPod || (resource.kind === "Node" && !resource.group);
    if (!isMeasured && !labelSelector()) return null;
    const { samples } = once("history", () => (isMeasured ? followHistory(resource, { namespace, name }, update) : followHistory(POD, { namespace, labelSelector: labelSelector() }, update)));
    return samples.length > 0 && h("div", { className: "graphs", key: "graphs" }, usageCards(samples, (field) => quantity(state.object?.status?.allocatable?.[field])));
  };
  const tabs = {
    summary: () => [graphs(), summary(state, resource, related)],
    yaml: () => once("yaml", () => editor(path, update))(),
    ...(isPod && {
      logs: () => state.object && once("logs", () => logs(state.object, update)).render(),
      terminal: () => state.object && once("terminal", () => terminal(state.object, update)).render(),
    }),
  };
  const chosen = tabs[tab] ? tab : "summary";

  return {
    title: name,
    stop: () => { stop.abort(); ends.forEach((end) => end()); Object.values(made).forEach((one) => one.stop?.()); },
    render: () => {
      const { object } = state;
      const health = object && HEALTH[object.kind]?.(object);
      return [
        h("nav", { className: "crumbs", key: "crumbs" }, h("a", { href: linkToAll(resource) }, namesOf(resource)), namespace && [" / ", namespace]),
        h("div", { className: "title", key: "title" }, h("h1", null, name, " ", state.isGone ? badge({ level: "bad", word: "Deleted" }) : health && badge(health)),
          object && !state.isGone && h("div", { className: "actions" }, ACTIONS.filter((one) => one.when(resource, object)).map((one) => button(one.label, act(one), one.danger ? "danger" : "")))),
        h("div", { key: "error" }, message(state.error)),
        h("div", { className: "tabs", role: "tablist", key: "tabs" }, Object.keys(tabs).map((one) =>
          h("a", { key: one, role: "tab", "aria-selected": one === chosen ? "true" : "false", href: linkTo(resource, namespace, name, one === "summary" ? "" : one) }, one === "yaml" ? "YAML" : one[0].toUpperCase() + one.slice(1))),
        labelSelector() && h("a", { href: linkToLogs({ namespace, labelSelector: labelSelector() }) }, "Logs")),
        h("div", { key: chosen }, tabs[chosen]()),
      ];
    },
  };
}

/** The pod selector of a workload or Service, as a query. */
function selectorOf(resource, { spec: { selector = {} } }) {
  const { matchLabels = {}, matchExpressions = [] } = resource.kind === "Service" ? { matchLabels: selector } : selector;
  const expression = ({ key, operator, values }) => ({ Exists: key, DoesNotExist: `!${key}` }[operator] || `${key} ${operator.toLowerCase()} (${values})`);
  return [...Object.entries(matchLabels).map((pair) => pair.join("=")), ...matchExpressions.map(expression)].join(",");
}

/** The pods and events that belong to an object. */
function relatedTo(resource, namespace, name) {
  const events = objects(EVENT, resource.namespaced ? namespace : "");
  const hasPods = [DEPLOYMENT, STATEFUL_SET, DAEMON_SET, REPLICA_SET, JOB, SERVICE, NODE].some((one) => one.kind === resource.kind && one.group === resource.group);
  const pods = hasPods ? objects(POD, resource.namespaced ? namespace : "") : null;
  const autoscalers = resource.subresources.includes("scale") ? objects(AUTOSCALER, namespace) : null;
  const belongs = (object) => (pod) => {
    if (resource.kind === "Node") return pod.spec.nodeName === name;
    const selector = resource.kind === "Service" ? object.spec.selector : object.spec.selector?.matchLabels;
    return selects(selector, pod.metadata.labels);
  };
  return {
    live: [events, pods, autoscalers].filter(Boolean),
    autoscaler: () => autoscalers?.all.find(({ spec: { scaleTargetRef: target } }) => target.kind === resource.kind && target.name === name),
    pods: (object) => pods?.all.filter(belongs(object)) || [],
    events: () => events.all.filter((one) => one.involvedObject.kind === resource.kind && one.involvedObject.name === name)
      .sort((a, b) => String(b.lastTimestamp || b.eventTime).localeCompare(String(a.lastTimestamp || a.eventTime))),
    hasPods,
  };
}

function summary({ object, owners }, resource, related) {
  if (!object) return h("p", { className: "quiet" }, "Loading …");
  const { metadata, spec = {}, status = {} } = object;
  const owner = (one) => {
    const found = owners.get(one.uid);
    return found ? h("a", { key: one.uid, href: linkTo(found, metadata.namespace, one.name) }, `${one.kind} ${one.name}`) : `${one.kind} ${one.name}`;
  };
  const used = resource.kind === "Node" ? usage.nodes.get(metadata.name) : resource.kind === "Pod" && usage.pods.get(`${metadata.namespace}/${metadata.name}`);
  const node = resource.kind === "Pod" && spec.nodeName;
  return h("div", { className: "columns" },
    card("Details", facts([
      ["Created", `${age(metadata.creationTimestamp)} ago`],
      ["Owner", metadata.ownerReferences?.map(owner)],
      ["Node", node && h("a", { href: linkTo(NODE, "", node) }, node)],
      ["Addresses", [status.podIP, spec.clusterIP, ...(status.loadBalancer?.ingress || []).map((one) => one.ip || one.hostname), ...(status.addresses || []).map((one) => one.address)].filter(Boolean).join(", ")],
      ["Ports", spec.ports?.map((port) => `${port.port}${port.nodePort ? `:${port.nodePort}` : ""}/${port.protocol}`).join(", ")],
      ["Usage", used && `${cores(used.cpu)} CPU · ${bytes(used.memory)}`],
      ["Images", spec.template?.spec?.containers?.map((one) => one.image).join(", ")],
      ["Revision", metadata.annotations?.["deployment.kubernetes.io/revision"]],
      ["Autoscaler", autoscaler(resource.kind === AUTOSCALER.kind ? object : related.autoscaler())],
      ["Rules", resource.kind === "Ingress" && rules(object)],
      ["Storage", spec.accessModes && [status.phase, (status.capacity || spec.capacity)?.storage, spec.storageClassName, spec.accessModes].filter(Boolean).join(" · ")],
      ["Taints", spec.taints?.map((one) => `${one.key}:${one.effect}`).join(", ")],
      ["Version", status.nodeInfo && `${status.nodeInfo.kubeletVersion} · ${status.nodeInfo.osImage} · ${status.nodeInfo.kernelVersion}`],
      ["Labels", metadata.labels && chips(metadata.labels)],
      ["Selector", (spec.selector?.matchLabels || (resource.kind === "Service" && spec.selector)) && chips(spec.selector.matchLabels || spec.selector)],
    ])),
    resource.kind === "Node" && status.allocatable && card("Requested by containers", requested(status.allocatable, related.pods(object))),
    status.conditions?.length > 0 && card("Conditions", h("ul", { className: "rows" }, status.conditions.map((one) => h("li", { key: one.type },
      badge({ level: conditionLevel(one), word: one.status === "True" ? one.type : `${one.type}: ${one.status}` }), h("span", { className: "quiet" }, [one.reason, one.message].filter(Boolean).join(": ")))))),
    spec.containers && card("Containers", [...(spec.initContainers || []), ...spec.containers].map((one) => container(one, status))),
    object.data && card("Data", h("ul", { className: "rows" }, Object.entries(object.data).map(([key, value]) => h("li", { key }, h("code", null, key),
      h("span", { className: "quiet" }, resource.kind === "Secret" ? bytes(atob(value).length) : bytes(new Blob([value]).size)))))),
    resource.group === RBAC && card("Permissions", permissions(object)),
    related.hasPods && card("Pods", pods(related.pods(object))),
    card("Events", events(related.events())));
}

function requested(allocatable, pods) {
  const active = pods.filter((pod) => !["Succeeded", "Failed"].includes(pod.status.phase));
  const sum = (name) => active.flatMap((pod) => pod.spec.containers).reduce((all, one) => all + quantity(one.resources?.requests?.[name]), 0);
  return facts([["CPU", "cpu", sum("cpu"), cores], ["Memory", "memory", sum("memory"), bytes], ["Pods", "pods", active.length, String]].map(([label, name, used, format]) =>
    [label, meter(`${format(used)} of ${format(quantity(allocatable[name]))}`, used, quantity(allocatable[name]))]));
}

function autoscaler(found) {
  if (!found) return null;
  const { metadata, spec, status } = found;
  const utilization = ({ resource }, at) => resource?.target.averageUtilization
    && ` · ${resource.name} ${status?.currentMetrics?.[at]?.resource?.current.averageUtilization ?? "–"} %, target ${resource.target.averageUtilization} %`;
  return [h("a", { href: linkTo(AUTOSCALER, metadata.namespace, metadata.name) }, `${spec.minReplicas} to ${spec.maxReplicas} replicas`), spec.metrics?.map(utilization)];
}

const rules = ({ metadata, spec }) => spec.rules?.map(({ host = "*", http }) => http?.paths.map(({ path = "", backend: { service } }) =>
  h("div", null, `${host}${path} → `, service && h("a", { href: linkTo(SERVICE, metadata.namespace, service.name) }, `${service.name}:${service.port.name || service.port.number}`))));

/** What a role allows, or to whom a binding grants which role. */
function permissions({ rules: allowed, roleRef, subjects }) {
  if (roleRef) return facts([roleRef, ...(subjects || [])].map(({ kind, namespace, name }) => [kind, namespace ? `${namespace}/${name}` : name]));
  return h("ul", { className: "rows" }, allowed?.map(({ verbs, apiGroups, resources, resourceNames, nonResourceURLs }) => h("li", null,
    h("strong", null, verbs.join(", ")),
    (nonResourceURLs || apiGroups.flatMap((group) => resources.map((plural) => keyOf({ group, plural })))).join(", "),
    resourceNames && ` named ${resourceNames.join(", ")}`)));
}

function podUsage({ metadata }) {
  const used = usage.pods.get(`${metadata.namespace}/${metadata.name}`);
  return h("span", { className: "quiet clip number" }, used && `${cores(used.cpu)} · ${bytes(used.memory)}`);
}

/** Most conditions are good when true; those that name a trouble are not. */
function conditionLevel({ type, status }) {
  const isTrouble = /pressure|failure|failed|unavailable|suspended|disruption/i.test(type);
  if (status === "Unknown") return "busy";
  return (status === "True") !== isTrouble ? "good" : isTrouble ? "bad" : "busy";
}

function container({ name, image, resources = {} }, status) {
  const state = [...(status.initContainerStatuses || []), ...(status.containerStatuses || [])].find((one) => one.name === name);
  const [word, about] = Object.entries(state?.state || {})[0] || ["waiting", {}];
  const text = about.reason || word[0].toUpperCase() + word.slice(1);
  const list = (map) => Object.entries(map || {}).map(([key, value]) => `${key} ${value}`).join(", ");
  return h("div", { className: "container", key: name }, h("h3", null, name, " ", badge({ level: state?.ready ? "good" : levelOf(text) || "busy", word: text, why: about.message })),
    facts([["Image", image], ["Restarts", state?.restartCount || undefined], ["Requests", list(resources.requests)], ["Limits", list(resources.limits)], ["Message", about.message],
      ["Last exit", state?.lastState?.terminated && `${state.lastState.terminated.reason}, code ${state.lastState.terminated.exitCode}, ${age(state.lastState.terminated.finishedAt)} ago`]]));
}

const pods = (all) => (all.length ? h("ul", { className: "rows" }, all.slice(0, 100).map((pod) => h("li", { key: pod.metadata.uid }, badge(podHealth(pod)),
  h("a", { href: linkTo(POD, pod.metadata.namespace, pod.metadata.name) }, pod.metadata.name), podUsage(pod),
  h("a", { className: "quiet", href: linkTo(POD, pod.metadata.namespace, pod.metadata.name, "logs") }, "logs"))), all.length > 100 && h("li", null, `and ${all.length - 100} more`))
  : h("p", { className: "quiet" }, "none"));

const events = (all) => (all.length ? h("ul", { className: "rows" }, all.slice(0, 30).map((event) => h("li", { key: event.metadata.uid },
  h("time", { className: "quiet" }, age(event.lastTimestamp || event.eventTime)), badge({ level: event.type === "Warning" ? "bad" : "", word: event.reason }),
  h("span", null, event.message), event.count > 1 && h("small", { className: "quiet" }, count(event.count, "time")))))
  : h("p", { className: "quiet" }, "none"));
