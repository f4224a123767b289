// @ts-check
// Workloads, and what scales and protects them.

import { code, each, joined, labels, liveCard, newestFirst, ownedBy, reference, seconds, selector, table, tree, when, yesNo } from "./describe.js";
import { podCards, podsCard, servicesOf } from "./describe-pod.js";
import { age } from "./format.js";
import { jobHealth, workloadHealth } from "./health.js";
import { AUTOSCALER, JOB, REPLICA_SET } from "./kinds.js";
import { badge, card, shortName } from "./parts.js";
import { podSelectorOf } from "./selector.js";

/** @param {ui.Item} object */
const revisionOf = ({ metadata }) => metadata.annotations?.["deployment.kubernetes.io/revision"];
/** @param {Record<string, number>} numbers */
const counts = (numbers) => Object.entries(numbers).map(([word, number]) => `${number ?? 0} ${word}`).join(", ");

/** @param {{type?: string, rollingUpdate?: ui.RollingUpdateDeployment & ui.RollingUpdateStatefulSetStrategy}} strategy */
function strategy({ type, rollingUpdate: { maxSurge, maxUnavailable, partition } = {} } = {}) {
  /** @type {(name: string, value: string | number) => ui.View} */
  const limit = (name, value) => value !== undefined && `${name} ${value}`;
  return joined([type, limit("max surge", maxSurge), limit("max unavailable", maxUnavailable), limit("partition", partition)]);
}

/**
 * The current and the target value of each metric of an autoscaler.
 * @param {ui.Unreported<ui.HorizontalPodAutoscaler>} autoscaler
 */
function metricsOf({ spec, status }) {
  /** @param {ui.MetricValueStatus} value */
  const amount = (value = {}) => (value.averageUtilization === undefined ? value.averageValue ?? value.value : `${value.averageUtilization} %`);
  return (spec.metrics || []).map(({ type, ...sources }, at) => {
    const field = /** @type {keyof typeof sources} */ (type[0].toLowerCase() + type.slice(1));
    /** @type {Partial<ui.ContainerResourceMetricSource & ui.PodsMetricSource>} */
    const { name, metric, container, target } = sources[field];
    const current = amount(status?.currentMetrics?.[at]?.[field]?.current) ?? "unknown";
    return `${name || metric?.name}${container ? ` of ${container}` : ""} ${current}, target ${amount(target)}`;
  });
}

/** @type {(object: ui.Item, cx: ui.Context) => ui.View} */
function autoscalerOf({ kind, metadata }, cx) {
  const found = cx.list(AUTOSCALER).all.find(({ spec: { scaleTargetRef: target } }) => target.kind === kind && target.name === metadata.name);
  const label = found && `${found.spec.minReplicas} to ${found.spec.maxReplicas} replicas`;
  return found && [cx.link(AUTOSCALER.kind, found.metadata.name, { label }), each(metricsOf(found))];
}

/**
 * What all controllers of pods have, around the `facts` and `cards` of one kind.
 * @type {(object: ui.Item, cx: ui.Context, facts: ui.Fact[], cards?: ui.View) => ui.Description}
 */
function controller(object, cx, facts, cards) {
  const { template } = object.spec;
  return {
    facts: [
      ...facts,
      ["Minimum ready", object.spec.minReadySeconds > 0 && seconds(object.spec.minReadySeconds)],
      ["Images", each(template.spec.containers, (one) => one.image)],
      ["Selector", selector(object.kind === "ReplicationController" ? { matchLabels: object.spec.selector } : object.spec.selector)],
      ["Pod labels", labels(template.metadata?.labels)],
      ["Services", servicesOf(template.metadata?.labels, cx)],
    ],
    cards: [podsCard(podSelectorOf(object), cx), cards, podCards(template.spec, null, cx)],
  };
}

/** @type {ui.Describer<ui.Deployment>} */
function deployment(object, cx) {
  const { spec, status = {} } = object;
  /** @param {ui.ReplicaSet} set */
  const row = (set) => [
    revisionOf(set), cx.link("ReplicaSet", set.metadata.name, { label: shortName(set.metadata.name) }), badge(workloadHealth(set)),
    each(set.spec.template.spec.containers, (one) => one.image), age(set.metadata.creationTimestamp),
  ];
  const sets = cx.list(REPLICA_SET, { labelSelector: podSelectorOf(object) });
  /** @param {ui.ReplicaSet[]} all */
  const revisions = (all) => all.filter(ownedBy(object)).sort((a, b) => Number(revisionOf(b)) - Number(revisionOf(a)));

  return controller(object, cx, [
    ["Replicas", counts({ desired: spec.replicas, updated: status.updatedReplicas, total: status.replicas, available: status.availableReplicas })],
    ["Autoscaler", autoscalerOf(object, cx)],
    ["Revision", revisionOf(object)],
    ["Strategy", strategy(spec.strategy)],
    ["Paused", spec.paused && "Yes"],
  ], liveCard("Replica sets", sets, (all) => table(["Revision", "Name", "Ready", "Images", "Age"], revisions(all), row)));
}

/** @type {ui.Describer<ui.Unreported<ui.StatefulSet>>} */
function statefulSet(object, cx) {
  const { spec, status = {} } = object;
  /** @param {ui.PersistentVolumeClaim} template */
  const claim = ({ metadata, spec: wanted }) =>
    [metadata.name, cx.link("StorageClass", wanted.storageClassName) || "default", wanted.resources?.requests?.storage, wanted.accessModes?.join(", ")];

  return controller(object, cx, [
    ["Replicas", counts({ desired: spec.replicas, updated: status.updatedReplicas, total: status.replicas, ready: status.readyReplicas })],
    ["Autoscaler", autoscalerOf(object, cx)],
    ["Strategy", strategy(spec.updateStrategy)],
    ["Pod management", spec.podManagementPolicy],
    ["Governing service", cx.link("Service", spec.serviceName)],
  ], spec.volumeClaimTemplates && card("Volume claim templates", table(["Name", "Class", "Size", "Access"], spec.volumeClaimTemplates, claim)));
}

/** @type {ui.Describer<ui.Unreported<ui.DaemonSet>>} */
function daemonSet(object, cx) {
  const { spec, status = {} } = object;
  const nodes = {
    desired: status.desiredNumberScheduled, scheduled: status.currentNumberScheduled, updated: status.updatedNumberScheduled,
    available: status.numberAvailable, misscheduled: status.numberMisscheduled,
  };
  return controller(object, cx, [["Nodes", counts(nodes)], ["Strategy", strategy(spec.updateStrategy)]]);
}

/** @type {ui.Describer<ui.ReplicaSet>} */
const replicaSet = (object, cx) => controller(object, cx, [
  ["Replicas", counts({ desired: object.spec.replicas, total: object.status?.replicas, ready: object.status?.readyReplicas })],
  ["Revision", revisionOf(object)],
]);

/** @type {(spec: ui.JobSpec) => ui.Fact[]} */
const jobSettings = (spec) => [
  ["Parallelism", spec.parallelism],
  ["Completions", joined([spec.completions?.toString(), spec.completionMode === "Indexed" && "indexed"])],
  ["Backoff limit", spec.backoffLimit],
  ["Deadline", seconds(spec.activeDeadlineSeconds)],
  ["Kept when finished", seconds(spec.ttlSecondsAfterFinished)],
];

/** @param {ui.Job} job */
function durationOf({ status = {} }) {
  const end = status.completionTime || status.conditions?.find((one) => one.type === "Failed" && one.status === "True")?.lastTransitionTime;
  return age(status.startTime, end ? Date.parse(end) : Date.now());
}

/** @type {ui.Describer<ui.Job>} */
function job(object, cx) {
  const { spec, status = {} } = object;
  return controller(object, cx, [
    ["Pods", counts({ active: status.active, ready: status.ready, succeeded: status.succeeded, failed: status.failed })],
    ["Started", when(status.startTime)],
    ["Completed", when(status.completionTime)],
    ["Duration", durationOf(object)],
    ["Completed indexes", status.completedIndexes],
    ["Suspended", spec.suspend && "Yes"],
    ...jobSettings(spec),
  ]);
}

/** @type {ui.Describer<ui.CronJob>} */
function cronJob(object, cx) {
  const { spec, status = {} } = object;
  /** @param {ui.Job} one */
  const row = (one) => [
    cx.link("Job", one.metadata.name, { label: shortName(one.metadata.name) }), badge(jobHealth(one)),
    durationOf(one), age(one.metadata.creationTimestamp),
  ];
  /** @param {ui.Job[]} all */
  const jobs = (all) => table(["Name", "Status", "Duration", "Age"], all.filter(ownedBy(object)).sort(newestFirst), row);

  return {
    facts: [
      ["Schedule", joined([code(spec.schedule), spec.timeZone], " ")],
      ["Suspended", yesNo(spec.suspend)],
      ["Last scheduled", when(status.lastScheduleTime) || "Never"],
      ["Last success", when(status.lastSuccessfulTime) || "Never"],
      ["Active jobs", each(status.active, (one) => cx.link("Job", one.name))],
      ["Concurrency", spec.concurrencyPolicy],
      ["Starting deadline", seconds(spec.startingDeadlineSeconds)],
      ["Jobs kept", counts({ successful: spec.successfulJobsHistoryLimit, failed: spec.failedJobsHistoryLimit })],
      ...jobSettings(spec.jobTemplate.spec),
    ],
    cards: [liveCard("Jobs", cx.list(JOB), jobs), podCards(spec.jobTemplate.spec.template.spec, null, cx)],
  };
}

/** @type {ui.Describer<ui.Unreported<ui.HorizontalPodAutoscaler>>} */
function autoscaler(object, cx) {
  const { spec, status = {} } = object;
  return { facts: [
    ["Target", reference(spec.scaleTargetRef, cx)],
    ["Range", `${spec.minReplicas} to ${spec.maxReplicas} replicas`],
    ["Replicas", counts({ current: status.currentReplicas, desired: status.desiredReplicas })],
    ["Metrics", each(metricsOf(object))],
    ["Last scaled", when(status.lastScaleTime)],
    ["Behavior", tree(spec.behavior, cx)],
  ] };
}

/** @type {ui.Describer<ui.Unreported<ui.PodDisruptionBudget>>} */
function disruptionBudget(object, cx) {
  const { spec, status = {} } = object;
  return {
    facts: [
      ["Minimum available", spec.minAvailable],
      ["Maximum unavailable", spec.maxUnavailable],
      ["Allowed disruptions", status.disruptionsAllowed],
      ["Pods", counts({ healthy: status.currentHealthy, needed: status.desiredHealthy, total: status.expectedPods })],
      ["Selector", selector(spec.selector, "all pods")],
    ],
    cards: spec.selector && podsCard(podSelectorOf(object), cx),
  };
}

/** @type {Record<string, ui.Describer>} */
export const WORKLOADS = {
  "deployments.apps": deployment,
  "statefulsets.apps": statefulSet,
  "daemonsets.apps": daemonSet,
  "replicasets.apps": replicaSet,
  "replicationcontrollers": replicaSet,
  "jobs.batch": job,
  "cronjobs.batch": cronJob,
  "horizontalpodautoscalers.autoscaling": autoscaler,
  "poddisruptionbudgets.policy": disruptionBudget,
};
