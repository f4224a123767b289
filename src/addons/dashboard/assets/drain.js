// @ts-check
// Drains a node. No pod is lost, and no temporary volume erased, that the user has not seen by name.

import { h } from "./dom.js";
import { pathOf, request } from "./api.js";
import { ask, named } from "./dialog.js";
import { NODE, POD, VOLUME } from "./kinds.js";

const EVICT_AGAIN_MS = 5_000;
const DRAIN_MAX_MS = 10 * 60_000;
const NAMES_MAX = 5;

/** @typedef {(pod: ui.Pod) => boolean} PodTest */

/** @type {(pod: ui.Pod) => string} */
const nameOf = ({ metadata }) => `${metadata.namespace}/${metadata.name}`;
/** @type {(pod: ui.Pod) => ui.OwnerReference | undefined} */
const controllerOf = ({ metadata }) => metadata.ownerReferences?.find((owner) => owner.controller);
/** @type {PodTest} */
const isUnmanaged = (pod) => !controllerOf(pod);
/** @type {PodTest} */
const hasTemporaryData = ({ spec }) => Boolean(spec.volumes?.some((volume) => volume.emptyDir || volume.ephemeral));
/** @type {PodTest} */
const needsConsent = (pod) => isUnmanaged(pod) || hasTemporaryData(pod);
/** @type {PodTest} */
const isStaying = (pod) => !pod.metadata.deletionTimestamp;
/** @type {PodTest} */
const isOfDaemonSet = (pod) => controllerOf(pod)?.kind === "DaemonSet" && controllerOf(pod).apiVersion === "apps/v1";
/** @type {PodTest} */
const isMirror = ({ metadata }) => metadata.annotations?.["kubernetes.io/config.mirror"] !== undefined;
/** @type {PodTest} */
const isLeftAlone = (pod) => isMirror(pod) || isOfDaemonSet(pod) || ["Succeeded", "Failed"].includes(pod.status.phase);

/** @type {(pods: ui.Pod[]) => string} */
function namesOf(pods) {
  const shown = pods.slice(0, NAMES_MAX).map(nameOf).join(", ");
  return pods.length > NAMES_MAX ? `${shown} and ${pods.length - NAMES_MAX} more` : shown;
}

/** @type {(node: string, signal?: AbortSignal) => Promise<ui.Pod[]>} */
async function podsToEvict(node, signal) {
  /** @type {{items: ui.Pod[]}} */
  const { items } = await request(`${pathOf(POD)}?fieldSelector=spec.nodeName%3D${encodeURIComponent(node)}`, { signal });
  return items.filter((pod) => !isLeftAlone(pod));
}

/** @type {(volume: ui.PersistentVolume) => boolean} */
const isLocal = ({ spec }) => Boolean(spec.local || spec.hostPath || spec.nodeAffinity?.required?.nodeSelectorTerms.some((term) =>
  term.matchFields?.length || term.matchExpressions?.some(({ key }) => /\/(hostname|node|nodename)$/.test(key))));

/** @type {(pods: ui.Pod[]) => Promise<ui.View>} */
async function localVolumesNotice(pods) {
  /** @type {ui.PersistentVolume[]} */
  let volumes;
  try {
    volumes = (await request(pathOf(VOLUME))).items;
  } catch (error) {
    return h("p", { className: "notice" }, `Pods with local volumes could not be checked: ${error.message}`);
  }

  const claims = new Set(volumes.filter(isLocal).map(({ spec }) => `${spec.claimRef?.namespace}/${spec.claimRef?.name}`));
  const bound = pods.filter(({ metadata, spec }) =>
    spec.volumes?.some((volume) => volume.persistentVolumeClaim && claims.has(`${metadata.namespace}/${volume.persistentVolumeClaim.claimName}`)));
  return named("These have a volume on this node. Its data stays here, so they cannot use it elsewhere until it is moved:", bound.map(nameOf));
}

/**
 * Tells whether a disruption budget holds the pod.
 * @type {(pod: ui.Pod, signal: AbortSignal) => Promise<boolean>}
 */
async function evict(pod, signal) {
  const { namespace, name, uid } = pod.metadata;
  const body = { apiVersion: "policy/v1", kind: "Eviction", metadata: { namespace, name }, deleteOptions: { preconditions: { uid } } };
  try {
    await request(pathOf(POD, namespace, name, "eviction"), { method: "POST", body, signal });
    return false;
  } catch (error) {
    const causes = (error.causes || []).map((/** @type {ui.StatusCause} */ cause) => cause.reason);
    // The pod is gone, was replaced, or has to wait: the next round sees which.
    if ([404, 409, 429].includes(error.code) || causes.includes("NamespaceTerminating")) return causes.includes("DisruptionBudget");
    throw new Error(`${nameOf(pod)} could not be evicted: ${error.message}`, { cause: error });
  }
}

/** @type {(node: string, agreed: Set<string>, progress: (text: string) => void, signal: AbortSignal) => Promise<void>} */
async function evictAll(node, agreed, progress, signal) {
  const until = Date.now() + DRAIN_MAX_MS;
  let present = await podsToEvict(node, signal);

  const unseen = present.filter((pod) => isStaying(pod) && needsConsent(pod) && !agreed.has(pod.metadata.uid));
  if (unseen.length) throw new Error(`New pods without a controller or with temporary data: ${namesOf(unseen)}. Cancel and drain again to review them.`);

  // As with kubectl, only these are evicted. A replacement that tolerates the cordon would come back each time.
  const chosen = new Set(present.map((pod) => pod.metadata.uid));
  for (;;) {
    const left = present.filter((pod) => chosen.has(pod.metadata.uid));
    if (!left.length) break;
    if (Date.now() > until) throw new Error(`Still on the node: ${namesOf(left)}.`);

    const staying = left.filter(isStaying);
    const isHeld = await Promise.all(staying.map((pod) => evict(pod, signal)));
    const held = staying.filter((_, at) => isHeld[at]);
    progress(held.length ? `Waiting for the disruption budgets of ${namesOf(held)}.` : `Waiting for ${namesOf(left)} to end.`);
    await new Promise((resolve) => setTimeout(resolve, EVICT_AGAIN_MS));

    const { spec } = await request(pathOf(NODE, "", node), { signal });
    if (!spec.unschedulable) throw new Error("The drain has stopped because the node was uncordoned.");
    present = await podsToEvict(node, signal);
  }
  if (present.length) throw new Error(`The pods were evicted, but these came in spite of the cordon: ${namesOf(present)}.`);
}

/** @type {(resource: ui.Resource, node: ui.Node) => Promise<void>} */
export async function drain(resource, { metadata: { name } }) {
  const pods = (await podsToEvict(name)).filter(isStaying);
  const agreed = new Set(pods.filter(needsConsent).map((pod) => pod.metadata.uid));

  ask({
    title: `Drain ${name}?`, action: "Drain", danger: true,
    text: "The node is cordoned and its pods are evicted, as disruption budgets allow. Static pods and those of DaemonSets stay. After Cancel, no more are evicted and the node stays cordoned.",
    fields: [
      named("These have no controller, so they will not come back:", pods.filter(isUnmanaged).map(nameOf)),
      named("These lose the data in their emptyDir and ephemeral volumes:", pods.filter(hasTemporaryData).map(nameOf)),
      await localVolumesNotice(pods),
      agreed.size > 0 && h("label", { className: "consent" }, h("input", { type: "checkbox", required: true }), "Evict them anyway"),
    ],
    run: async (/** @type {object} */ _, /** @type {(text: string) => void} */ progress, /** @type {AbortSignal} */ signal) => {
      await request(pathOf(resource, "", name), { method: "PATCH", type: "application/merge-patch+json", body: { spec: { unschedulable: true } }, signal });
      await evictAll(name, agreed, progress, signal);
    },
  });
}
