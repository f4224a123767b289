// @ts-check
// Pods, the templates of pods, and lists of pods.

import { h } from "./dom.js";
import { code, each, joined, labels, liveCard, longText, pairs, quiet, seconds, selector, table, tree, when } from "./describe.js";
import { age, bytes, cores } from "./format.js";
import { levelOf, podHealth } from "./health.js";
import { POD, SERVICE } from "./kinds.js";
import { usageKey } from "./metrics.js";
import { badge, card, facts, linkTo, shortName } from "./parts.js";
import { selects } from "./selector.js";

/** @param {ui.Probe} spec */
function probe(spec) {
  if (!spec) return null;
  const { exec, httpGet, tcpSocket, grpc } = spec;
  const action = (exec && `exec ${exec.command?.join(" ")}`)
    || (httpGet && `GET ${httpGet.scheme?.toLowerCase() || "http"}://${httpGet.host || ""}:${httpGet.port}${httpGet.path || ""}`)
    || (tcpSocket && `TCP ${tcpSocket.host || ""}:${tcpSocket.port}`)
    || (grpc && `gRPC :${grpc.port} ${grpc.service || ""}`);
  const timing = `delay ${spec.initialDelaySeconds || 0}s, timeout ${spec.timeoutSeconds}s, every ${spec.periodSeconds}s, `
    + `successes ${spec.successThreshold}, failures ${spec.failureThreshold}`;
  return [code(action), " ", quiet(timing)];
}

/** @type {(variable: ui.EnvVar, cx: ui.Context) => ui.View} */
function variable({ name, value = "", valueFrom }, cx) {
  if (!valueFrom) return [code(name), " = ", longText(value)];
  const { configMapKeyRef, secretKeyRef, fieldRef, resourceFieldRef } = valueFrom;
  /** @type {(kind: string, ref: ui.SecretKeySelector) => ui.View} */
  const key = (kind, ref) => ref && [`key ${ref.key} of ${kind} `, cx.link(kind, ref.name), ref.optional && " (optional)"];
  const source = key("ConfigMap", configMapKeyRef) || key("Secret", secretKeyRef) || fieldRef?.fieldPath || resourceFieldRef?.resource;
  return [code(name), quiet(" from "), source || tree(valueFrom, cx)];
}

/** @type {(source: ui.EnvFromSource, cx: ui.Context) => ui.View} */
function variables({ prefix, configMapRef, secretRef }, cx) {
  const [kind, ref] = secretRef ? ["Secret", secretRef] : ["ConfigMap", configMapRef];
  return [`all keys of ${kind} `, cx.link(kind, ref?.name), prefix && ` with the prefix ${prefix}`, ref?.optional && " (optional)"];
}

/** @param {ui.ContainerState} state */
function stateOf({ running, terminated, waiting } = {}) {
  if (running) return ["Running, started ", when(running.startedAt)];
  if (waiting) return joined([waiting.reason || "Waiting", waiting.message], ": ");
  if (!terminated) return null;
  const { reason, exitCode, startedAt, finishedAt, message } = terminated;
  const duration = startedAt && finishedAt && `after ${age(startedAt, Date.parse(finishedAt))}`;
  return [joined([reason, `exit code ${exitCode}`, when(finishedAt), duration]), message && h("div", null, longText(message))];
}

/**
 * `status` is missing in a template.
 * @type {(spec: ui.Container, role: string, status: Partial<ui.ContainerStatus>, cx: ui.Context) => ui.View}
 */
function container(spec, role, status, cx) {
  const { state = {}, ready } = status || {};
  const word = (state.waiting || state.terminated)?.reason || (!state.running ? "Waiting" : ready ? "Running" : "Not ready");
  const level = state.running ? (ready ? "good" : "busy") : levelOf(word) || "busy";
  /** @param {string[]} list */
  const words = (list) => list && code(list.map((one) => (/^[^\s"']+$/.test(one) ? one : JSON.stringify(one))).join(" "));
  /** @param {ui.ContainerPort} one */
  const port = (one) => `${one.containerPort}/${one.protocol}${one.name ? ` (${one.name})` : ""}${one.hostPort ? ` on host port ${one.hostPort}` : ""}`;
  /** @param {ui.VolumeMount} one */
  const mount = (one) => [code(one.mountPath), quiet(" from "), one.name, one.subPath && `/${one.subPath}`, one.readOnly && quiet(", read-only")];

  return h("div", { className: "container", key: spec.name },
    h("h3", null, spec.name, " ", role && [quiet(role), " "], status && badge({ level, word })),
    facts([
      ["Image", spec.image],
      ["State", stateOf(status?.state)],
      ["Last state", stateOf(status?.lastState)],
      ["Restarts", status?.restartCount],
      ["Command", words(spec.command)],
      ["Arguments", words(spec.args)],
      ["Directory", spec.workingDir],
      ["Ports", spec.ports?.map(port).join(", ")],
      ["Requests", pairs(spec.resources?.requests)],
      ["Limits", pairs(spec.resources?.limits)],
      ["Startup", probe(spec.startupProbe)],
      ["Readiness", probe(spec.readinessProbe)],
      ["Liveness", probe(spec.livenessProbe)],
      ["Environment", [each(spec.envFrom, (one) => variables(one, cx)), each(spec.env, (one) => variable(one, cx))]],
      ["Mounts", each(spec.volumeMounts, mount)],
      ["Devices", each(spec.volumeDevices, (one) => [code(one.devicePath), quiet(" from "), one.name])],
      ["Security", tree(spec.securityContext, cx)],
      ["Image ID", status?.imageID && code(shortName(status.imageID))],
      ["Container ID", status?.containerID && code(shortName(status.containerID))],
    ]));
}

/** @type {(type: string, source: any, cx: ui.Context) => ui.View} */
function volumeSource(type, source, cx) {
  if (type === "persistentVolumeClaim") return [cx.link("PersistentVolumeClaim", source.claimName), source.readOnly && quiet(", read-only")];
  if (type === "configMap") return cx.link("ConfigMap", source.name);
  if (type === "secret") return cx.link("Secret", source.secretName || source.name);
  if (type === "hostPath") return joined([code(source.path), source.type]);
  if (type === "emptyDir") return joined([source.medium, source.sizeLimit && `at most ${source.sizeLimit}`]);
  if (type === "serviceAccountToken") return `for ${source.expirationSeconds}s`;
  if (type === "downwardAPI") return source.items?.map((/** @type {ui.DownwardAPIVolumeFile} */ one) => one.path).join(", ");
  if (type === "projected") {
    return each((source.sources || []).flatMap(Object.entries), ([inner, value]) => [quiet(`${inner} `), volumeSource(inner, value, cx)]);
  }
  return tree(source, cx);
}

/** @param {ui.Toleration} toleration */
function toleration({ key, value, effect, operator, tolerationSeconds }) {
  const what = `${key || "every taint"}${operator !== "Exists" && value ? `=${value}` : ""}${effect ? `:${effect}` : ""}`;
  return [what, tolerationSeconds !== undefined && quiet(` for ${tolerationSeconds}s`)];
}

/**
 * The cards for the spec of a pod or of a template.
 * @type {(spec: ui.PodSpec, status: ui.PodStatus | null, cx: ui.Context) => ui.View}
 */
export function podCards(spec, status, cx) {
  const statuses = status && [status.initContainerStatuses, status.containerStatuses, status.ephemeralContainerStatuses].flat();
  /** @type {(role: string) => (one: ui.Container) => ui.View} */
  const describe = (role) => (one) => {
    const own = statuses && (statuses.find((found) => found?.name === one.name) || {});
    return container(one, role === "init" && one.restartPolicy === "Always" ? "sidecar" : role, own, cx);
  };
  /** @param {ui.Volume} volume */
  const volume = ({ name, ...sources }) => {
    const [type = "emptyDir", source = {}] = Object.entries(sources)[0] || [];
    return [name, type, volumeSource(type, source, cx)];
  };
  /** @param {ui.TopologySpreadConstraint} one */
  const spread = (one) => [`${one.topologyKey}, skew at most ${one.maxSkew}, else ${one.whenUnsatisfiable} `, selector(one.labelSelector)];

  return [
    card(status ? "Containers" : "Containers of the template", h("div", { className: "containers" },
      spec.initContainers?.map(describe("init")), spec.containers.map(describe("")), spec.ephemeralContainers?.map(describe("ephemeral")))),
    h("div", { className: "columns" },
      card(status ? "Pod settings" : "Pod settings of the template", facts([
        ["Service account", cx.link("ServiceAccount", spec.serviceAccountName || "default")],
        ["Pull secrets", joined((spec.imagePullSecrets || []).map((one) => cx.link("Secret", one.name)))],
        ["Restart policy", spec.restartPolicy],
        ["Grace period", seconds(spec.terminationGracePeriodSeconds)],
        ["Host network", spec.hostNetwork && "Yes"],
        ["Priority", joined([cx.link("PriorityClass", spec.priorityClassName), spec.priority?.toString()])],
        ["Runtime class", cx.link("RuntimeClass", spec.runtimeClassName)],
        ["Requests", pairs(spec.resources?.requests)],
        ["Limits", pairs(spec.resources?.limits)],
        ["Node selector", labels(spec.nodeSelector)],
        ["Affinity", tree(spec.affinity, cx)],
        ["Spread", each(spec.topologySpreadConstraints, spread)],
        ["Tolerations", each(spec.tolerations, toleration)],
        ["Scheduling gates", each(spec.schedulingGates, (one) => one.name)],
        ["Readiness gates", each(spec.readinessGates, (one) => one.conditionType)],
        ["Security", Object.keys(spec.securityContext || {}).length > 0 && tree(spec.securityContext, cx)],
      ])),
      spec.volumes?.length > 0 && card("Volumes", table(["Name", "Type", "Source"], spec.volumes, volume))),
  ];
}

/** @type {(pod: ui.Pod, cx: ui.Context) => ui.View} */
export const podLink = ({ metadata }, cx) => cx.link("Pod", metadata.name, { namespace: metadata.namespace, label: shortName(metadata.name) });
/** @param {ui.Usage} used */
export const usageCells = (used) => [used && cores(used.cpu), used && bytes(used.memory)];

/**
 * The pods of this namespace that a selector matches.
 * @type {(labelSelector: string, cx: ui.Context) => ui.View}
 */
export function podsCard(labelSelector, cx) {
  const used = cx.usage(labelSelector);
  /** @param {ui.Pod} pod */
  const row = (pod) => {
    const { metadata, spec, status } = pod;
    const restarts = (status.containerStatuses || []).reduce((sum, one) => sum + one.restartCount, 0);
    return [
      podLink(pod, cx), badge(podHealth(pod)), restarts, ...usageCells(used.get(usageKey(metadata))), cx.link("Node", spec.nodeName),
      age(metadata.creationTimestamp), h("a", { href: linkTo(POD, metadata.namespace, metadata.name, "logs") }, "Logs"),
    ];
  };
  const headings = ["Name", "Status", "Restarts", "CPU", "Memory", "Node", "Age", ""];
  return liveCard("Pods", cx.list(POD, { labelSelector }), (all) => table(headings, all, row, ["Restarts", "CPU", "Memory"]));
}

/**
 * The Services whose selector matches pods with these labels.
 * @type {(podLabels: ui.Strings, cx: ui.Context) => ui.View}
 */
export const servicesOf = (podLabels, cx) =>
  joined(cx.list(SERVICE).all.filter((one) => selects(one.spec.selector, podLabels)).map((one) => cx.link("Service", one.metadata.name)));

/** @type {Record<string, ui.Describer<ui.Pod>>} */
export const PODS = {
  pods: ({ metadata, spec, status }, cx) => ({
    facts: [
      ["Phase", joined([status.phase, status.reason, status.message], ": ")],
      ["Started", when(status.startTime)],
      ["Node", joined([cx.link("Node", spec.nodeName), status.hostIP])],
      ["Nominated node", cx.link("Node", status.nominatedNodeName)],
      ["Addresses", status.podIPs?.map((one) => one.ip).join(", ")],
      ["Services", servicesOf(metadata.labels, cx)],
      ["QoS class", status.qosClass],
    ],
    cards: podCards(spec, status, cx),
  }),
};
