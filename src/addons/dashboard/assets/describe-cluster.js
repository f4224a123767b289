// @ts-check
// Nodes, namespaces with their quotas, events, and who may do what.

import { each, joined, liveCard, longText, reference, table, when } from "./describe.js";
import { podLink, usageCells } from "./describe-pod.js";
import { age, bytes, cores, quantity } from "./format.js";
import { podHealth } from "./health.js";
import { CLUSTER_ROLE_BINDING, LIMIT_RANGE, POD, QUOTA, RBAC, ROLE_BINDING, keyOf } from "./kinds.js";
import { usageKey } from "./metrics.js";
import { badge, card, meter } from "./parts.js";
import { fieldSelector } from "./selector.js";

const ROLE_LABEL = "node-role.kubernetes.io/";

/**
 * What the scheduler counts for a pod. `bound` is `requests` or `limits`.
 * @type {(pod: ui.Pod, bound: "requests" | "limits", name: string) => number}
 */
function demandOf({ spec }, bound, name) {
  /** @param {ui.Container | ui.PodSpec} one */
  const amount = (one) => quantity(one.resources?.[bound]?.[name]);
  // Init containers run one at a time, beside the sidecars that have started before them.
  let sidecars = 0;
  let peak = 0;
  for (const one of spec.initContainers || []) {
    peak = Math.max(peak, sidecars + amount(one));
    if (one.restartPolicy === "Always") sidecars += amount(one);
  }

  const running = spec.containers.reduce((sum, one) => sum + amount(one), sidecars);
  const total = amount(spec) || Math.max(peak, running);
  return total || bound === "requests" ? total + quantity(spec.overhead?.[name]) : 0;
}

/** @type {(status: ui.NodeStatus, pods: ui.Pod[]) => ui.View} */
function allocation({ capacity = {}, allocatable = {} }, pods) {
  /** @param {string} name */
  const row = (name) => {
    const format = name === "cpu" ? cores : /memory|storage|hugepages/.test(name) ? bytes : String;
    const available = quantity(allocatable[name]);
    /** @param {number} used */
    const share = (used) => meter(format(used), used, available);
    /** @param {"requests" | "limits"} bound */
    const sum = (bound) => pods.reduce((all, pod) => all + demandOf(pod, bound, name), 0);
    const isCount = name === "pods";
    return [name, format(quantity(capacity[name])), format(available), share(isCount ? pods.length : sum("requests")), !isCount && share(sum("limits"))];
  };
  const names = Object.keys(capacity).filter((name) => quantity(capacity[name]) > 0);
  return table(["Resource", "Capacity", "Allocatable", "Requests", "Limits"], names, row, ["Capacity", "Allocatable"]);
}

/** @type {ui.Describer<ui.Node>} */
function node({ metadata, spec = {}, status = {} }, cx) {
  /** @type {Partial<ui.NodeSystemInfo>} */
  const info = status.nodeInfo || {};
  const pods = cx.list(POD, { fieldSelector: fieldSelector({ "spec.nodeName": metadata.name }) });
  const active = pods.all.filter((pod) => !["Succeeded", "Failed"].includes(pod.status.phase));
  const used = cx.usageOnNodes();
  /** @param {ui.Pod} pod */
  const row = (pod) => {
    /** @type {(name: string, format: (value: number) => string) => string} */
    const bounds = (name, format) => [demandOf(pod, "requests", name), demandOf(pod, "limits", name)].map((one) => (one ? format(one) : "–")).join(" / ");
    return [
      podLink(pod, cx), pod.metadata.namespace, badge(podHealth(pod)), ...usageCells(used.get(usageKey(pod.metadata))),
      bounds("cpu", cores), bounds("memory", bytes), age(pod.metadata.creationTimestamp),
    ];
  };
  const numeric = ["CPU", "Memory", "CPU request / limit", "Memory request / limit"];

  return {
    facts: [
      ["Roles", Object.keys(metadata.labels || {}).filter((key) => key.startsWith(ROLE_LABEL)).map((key) => key.slice(ROLE_LABEL.length)).join(", ")],
      ["Addresses", each(status.addresses, (one) => `${one.address} (${one.type})`)],
      ["Pod CIDRs", spec.podCIDRs?.join(", ")],
      ["Taints", each(spec.taints, ({ key, value, effect }) => `${key}${value ? `=${value}` : ""}:${effect}`)],
      ["Kubelet", info.kubeletVersion],
      ["Runtime", info.containerRuntimeVersion],
      ["System", joined([info.osImage, info.operatingSystem && `${info.operatingSystem}/${info.architecture}`])],
      ["Kernel", info.kernelVersion],
      ["Machine ID", info.machineID],
      ["System UUID", info.systemUUID],
      ["Boot ID", info.bootID],
      ["Provider ID", spec.providerID],
      ["Lease", cx.link("Lease", metadata.name, { namespace: "kube-node-lease" })],
    ],
    cards: [
      liveCard("Allocated resources", pods, () => allocation(status, active)),
      liveCard("Pods", pods, () => table(["Name", "Namespace", "Status", ...numeric, "Age"], active, row, numeric)),
    ],
  };
}

/** @type {(all: ui.ResourceQuota[], cx: ui.Context) => ui.View} */
function quotas(all, cx) {
  const rows = all.flatMap(({ metadata, spec, status }) => Object.entries(status?.hard || spec.hard || {}).map(([name, hard]) => {
    const used = status?.used?.[name] ?? "0";
    const link = cx.link("ResourceQuota", metadata.name, { namespace: metadata.namespace });
    return [link, name, meter(`${used} of ${hard}`, quantity(used), quantity(hard))];
  }));
  return table(["Quota", "Resource", "Used"], rows, (row) => row);
}

/** @param {ui.LimitRange[]} all */
function limitRanges(all) {
  /** @type {Exclude<keyof ui.LimitRangeItem, "type">[]} */
  const fields = ["min", "max", "defaultRequest", "default", "maxLimitRequestRatio"];
  const rows = all.flatMap(({ spec }) => spec.limits || []).flatMap((limit) => {
    const names = new Set(fields.flatMap((field) => Object.keys(limit[field] || {})));
    return [...names].map((name) => [limit.type, name, ...fields.map((field) => limit[field]?.[name] ?? "–")]);
  });
  return table(["Type", "Resource", "Minimum", "Maximum", "Default request", "Default limit", "Maximum ratio"], rows, (row) => row);
}

/** @type {ui.Describer<ui.Namespace>} */
const namespace = ({ metadata: { name } }, cx) => ({
  cards: [
    liveCard("Quotas", cx.list(QUOTA, {}, name), (all) => quotas(all, cx)),
    liveCard("Limits", cx.list(LIMIT_RANGE, {}, name), limitRanges),
  ],
});

/** @type {ui.Describer<ui.Event>} */
const event = (object, cx) => ({ facts: [
  ["Object", reference(object.involvedObject, cx)],
  ["Type", object.type],
  ["Reason", object.reason],
  ["Message", longText(object.message || "")],
  ["Count", object.series?.count ?? object.count],
  ["First seen", when(object.firstTimestamp || object.eventTime)],
  ["Last seen", when(object.series?.lastObservedTime || object.lastTimestamp)],
  ["Source", joined([object.source?.component || object.reportingComponent, object.source?.host])],
] });

/**
 * The bindings that the user may see and that `matches` accepts.
 * @type {(cx: ui.Context, matches: (binding: ui.RoleBinding) => boolean) => ui.View}
 */
function bindings(cx, matches) {
  /** @type {(kind: string) => (binding: ui.RoleBinding) => ui.View} */
  const link = (kind) => ({ metadata }) => reference({ kind, group: RBAC, namespace: metadata.namespace, name: metadata.name }, cx);
  return each([ROLE_BINDING, CLUSTER_ROLE_BINDING].flatMap((resource) => cx.list(resource).all.filter(matches).map(link(resource.kind))));
}

/** @type {ui.Describer<ui.Role>} */
function role({ kind, metadata, rules }, cx) {
  /** @param {ui.PolicyRule} rule */
  const row = ({ verbs, apiGroups = [], resources = [], resourceNames, nonResourceURLs }) => [
    (nonResourceURLs || apiGroups.flatMap((group) => resources.map((plural) => keyOf({ group, plural })))).join(", ")
      + (resourceNames?.length ? ` named ${resourceNames.join(", ")}` : ""),
    verbs.join(", "),
  ];
  return {
    facts: [["Granted by", bindings(cx, ({ roleRef }) => roleRef.kind === kind && roleRef.name === metadata.name)]],
    cards: card("Permissions", table(["Resources", "Verbs"], rules, row)),
  };
}

/** @type {ui.Describer<ui.RoleBinding>} */
const binding = ({ roleRef, subjects }, cx) => ({
  facts: [["Role", reference(roleRef, cx)], ["Subjects", each(subjects, (one) => reference(one, cx)) || "None"]],
});

/** @type {ui.Describer<ui.ServiceAccount>} */
function serviceAccount({ metadata, secrets, imagePullSecrets, automountServiceAccountToken }, cx) {
  /** @param {ui.RoleBinding} one */
  const names = (one) => one.subjects?.some(({ kind, name, namespace: where = one.metadata.namespace }) =>
    kind === "ServiceAccount" && name === metadata.name && where === metadata.namespace);
  return { facts: [
    ["Token mounted", automountServiceAccountToken === false ? "Only if a pod asks for it" : "By default"],
    ["Secrets", each(secrets, (one) => cx.link("Secret", one.name))],
    ["Pull secrets", each(imagePullSecrets, (one) => cx.link("Secret", one.name))],
    ["Bindings", bindings(cx, names)],
  ] };
}

/** @type {Record<string, ui.Describer>} */
export const CLUSTER = {
  nodes: node,
  namespaces: namespace,
  events: event,
  resourcequotas: (quota, cx) => ({ facts: [["Scopes", quota.spec.scopes?.join(", ")]], cards: card("Usage", quotas([quota], cx)) }),
  limitranges: (range) => ({ cards: card("Limits", limitRanges([range])) }),
  serviceaccounts: serviceAccount,
  [`roles.${RBAC}`]: role,
  [`clusterroles.${RBAC}`]: role,
  [`rolebindings.${RBAC}`]: binding,
  [`clusterrolebindings.${RBAC}`]: binding,
};
