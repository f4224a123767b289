// @ts-check
// Says which data a deletion erases: that of a claim, a PersistentVolume, a namespace, or the claims that an object owns.

import { h } from "./dom.js";
import { pathOf, request } from "./api.js";
import { named } from "./dialog.js";
import { CLAIM, NAMESPACE, VOLUME, keyOf } from "./kinds.js";

const BACKUPS = "Volume backups that were already made stay in their repository.";

/** @type {(claims: ui.PersistentVolumeClaim[]) => Promise<ui.View[]>} */
async function ofClaims(claims) {
  const bound = claims.filter(({ spec }) => spec.volumeName);
  if (!bound.length) return [h("p", null, "No volume is bound.")];

  const labels = bound.map(({ metadata, spec, status }) => `${metadata.name} (${[status?.capacity?.storage, `volume ${spec.volumeName}`].filter(Boolean).join(", ")})`);
  // Users of one namespace may not read volumes. The class's policy is no substitute: a volume's can be changed.
  const policies = await Promise.all(bound.map(({ spec }) =>
    request(pathOf(VOLUME, "", spec.volumeName)).then((volume) => volume.spec.persistentVolumeReclaimPolicy, () => "unknown")));
  /** @param {string[]} wanted */
  const having = (...wanted) => labels.filter((_, at) => wanted.includes(policies[at]));

  return [
    named("This data is erased for good (reclaim policy Delete):", having("Delete")),
    named("This data is erased for good, unless its reclaim policy is Retain. The policy could not be read:", having("unknown")),
    named("This data is kept in its volumes:", having("Retain", "Recycle")),
    h("p", null, BACKUPS),
  ];
}

/** @type {(volume: ui.PersistentVolume) => ui.View[]} */
function ofVolume({ spec: { claimRef, persistentVolumeReclaimPolicy: policy }, status }) {
  // A reclaim policy applies only to a volume that a claim has released.
  if (!claimRef) return [h("p", null, "It has no claim, so its data stays on the storage.")];

  const fate = policy === "Delete" ? "Its data is erased for good" : "Its data stays on the storage";
  return [
    h("p", null, `${fate} (reclaim policy ${policy}).`),
    status?.phase === "Bound" && h("p", null, `It stays Terminating, with its data, until the claim ${claimRef.namespace}/${claimRef.name} is deleted.`),
    h("p", null, BACKUPS),
  ];
}

/** @type {(name: string) => Promise<ui.View[]>} */
async function ofNamespace(name) {
  const claims = await request(pathOf(CLAIM, name)).then(({ items }) => ofClaims(items), (error) => [
    h("p", { className: "notice" }, `Its claims could not be listed: ${error.message}`),
    h("p", null, `The data of those with the reclaim policy Delete is erased. ${BACKUPS}`),
  ]);
  return [h("p", null, "Every object in it is deleted, also its Secrets and claims. Its volume snapshots with the policy Delete are erased."), ...claims];
}

/**
 * StatefulSets, operators of databases and pods with ephemeral volumes may own claims.
 * @type {(object: ui.Item) => Promise<ui.View[]>}
 */
async function ofOwner({ metadata: { namespace, uid } }) {
  /** @type {ui.PersistentVolumeClaim[]} */
  let claims;
  try {
    claims = namespace ? (await request(pathOf(CLAIM, namespace))).items : [];
  } catch {
    return [h("p", null, "What it owns is deleted too, also claims with their data.")];
  }

  const owned = claims.filter(({ metadata }) => metadata.ownerReferences?.some((owner) => owner.uid === uid));
  return [h("p", null, "What it owns is deleted too."), owned.length > 0 && await ofClaims(owned)];
}

/**
 * What to show before `object` is deleted.
 * @type {(resource: ui.Resource, object: any) => Promise<ui.View[]>}
 */
export async function erasureOf(resource, object) {
  switch (keyOf(resource)) {
    case keyOf(CLAIM): return ofClaims([object]);
    case keyOf(VOLUME): return ofVolume(object);
    case keyOf(NAMESPACE): return ofNamespace(object.metadata.name);
    default: return ofOwner(object);
  }
}
