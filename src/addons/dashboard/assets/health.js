// What an object's state means: good, busy, bad or done. Colours follow from it.

export const GOOD = "good", BUSY = "busy", BAD = "bad", DONE = "done";

// Other programs add conditions for which True is the healthy state.
const NODE_FAULTS = ["NetworkUnavailable", "DiskPressure", "MemoryPressure", "PIDPressure", "HostProblem"];

const condition = (object, type) => object.status?.conditions?.find((one) => one.type === type);

/** `{level, word, why}` of a pod. The word is the one that kubectl shows. */
export function podHealth(pod) {
  const { status = {}, metadata } = pod;
  const containers = [...(status.initContainerStatuses || []), ...(status.containerStatuses || [])];
  const waiting = containers.map((one) => one.state?.waiting).find((one) => one && !/^(PodInitializing|ContainerCreating)$/.test(one.reason));
  const failed = containers.map((one) => one.state?.terminated).find((one) => one && one.exitCode !== 0);
  if (metadata.deletionTimestamp) return { level: BUSY, word: "Terminating" };
  if (status.phase === "Succeeded") return { level: DONE, word: "Completed" };
  if (status.phase === "Failed") return { level: BAD, word: status.reason || failed?.reason || "Failed", why: status.message || failed?.message };
  if (waiting) return { level: BAD, word: waiting.reason, why: waiting.message };
  if (status.phase === "Pending") {
    const scheduled = condition(pod, "PodScheduled");
    if (scheduled?.reason === "SchedulingGated") return { level: BUSY, word: scheduled.reason, why: scheduled.message };
    const isUnschedulable = scheduled?.status === "False";
    return { level: isUnschedulable ? BAD : BUSY, word: isUnschedulable ? "Unschedulable" : "Pending", why: scheduled?.message };
  }
  if (condition(pod, "Ready")?.status !== "True") {
    return { level: failed ? BAD : BUSY, word: failed?.reason || "Not ready", why: condition(pod, "Ready")?.message };
  }
  return { level: GOOD, word: "Running" };
}

export function nodeHealth(node) {
  const ready = condition(node, "Ready");
  if (ready?.status !== "True") return { level: BAD, word: "Not ready", why: ready?.message };
  const pressure = node.status.conditions.find((one) => NODE_FAULTS.includes(one.type) && one.status === "True");
  if (pressure) return { level: BAD, word: pressure.type, why: pressure.message };
  return node.spec?.unschedulable ? { level: BUSY, word: "Cordoned" } : { level: GOOD, word: "Ready" };
}

/** Of a Deployment, StatefulSet, DaemonSet or ReplicaSet. */
export function workloadHealth(workload) {
  const { spec = {}, status = {} } = workload;
  const wanted = workload.kind === "DaemonSet" || "desiredNumberScheduled" in status ? status.desiredNumberScheduled || 0 : spec.replicas ?? 1;
  const ready = status.readyReplicas ?? status.numberReady ?? 0;
  const word = `${ready}/${wanted}`;
  if (ready >= wanted) return { level: wanted ? GOOD : DONE, word };
  const stuck = status.conditions?.find((one) => (one.type === "Progressing" && one.status === "False") || (one.type === "ReplicaFailure" && one.status === "True"));
  return { level: stuck ? BAD : BUSY, word, why: stuck?.message || `${wanted - ready} of ${wanted} replicas are not ready` };
}

export function jobHealth(job) {
  const holds = (type) => condition(job, type)?.status === "True";
  if (holds("Failed")) return { level: BAD, word: "Failed", why: condition(job, "Failed").message };
  if (holds("Complete")) return { level: DONE, word: "Complete" };
  return { level: BUSY, word: job.spec.suspend ? "Suspended" : "Running" };
}

const phaseHealth = ({ status }) => status?.phase && { level: levelOf(status.phase), word: status.phase };

const JUDGES = new Map(Object.entries({
  "/Pod": podHealth, "/Node": nodeHealth, "/Namespace": phaseHealth, "/PersistentVolume": phaseHealth, "/PersistentVolumeClaim": phaseHealth,
  "apps/Deployment": workloadHealth, "apps/StatefulSet": workloadHealth, "apps/DaemonSet": workloadHealth, "apps/ReplicaSet": workloadHealth,
  "batch/Job": jobHealth,
}));

/** The health of any object, if its kind has one. */
export const healthOf = ({ group, kind }, object) => JUDGES.get(`${group}/${kind}`)?.(object);

/** @type {[string, RegExp][]} */
const WORDS = [
  [BAD, /error|fail(?!over)|backoff|crash|notready|lost|evicted|unknown|invalid|oomkilled|unschedulable|warning|false/i],
  [BUSY, /pending|terminating|creating|initializing|init:|progressing|waiting|released|disabled|unbound|gated/i],
  [DONE, /^(completed|succeeded|complete)$/i],
  [GOOD, /^(running|ready|active|bound|available|true|normal|healthy|established)$/i],
];

/** The level that a word in a table stands for, if any. A sentence has none: it may quote any name. */
export const levelOf = (word) => (word.includes(" ") ? undefined : WORDS.find(([, pattern]) => pattern.test(word))?.[0]);
