// What can be done with an object besides editing it.

import { h } from "./dom.js";
import { pathOf, request } from "./api.js";
import { CRON_JOB, DAEMON_SET, DEPLOYMENT, JOB, NODE, REPLICA_SET, REVISION, STATEFUL_SET } from "./kinds.js";
import { ask } from "./dialog.js";
import { drain } from "./drain.js";
import { erasureOf } from "./erasure.js";
import { age } from "./format.js";
import { linkTo, linkToAll } from "./parts.js";

const MERGE = "application/merge-patch+json";
const STRATEGIC = "application/strategic-merge-patch+json";

const patch = (resource, { namespace, name }, body, type = MERGE) =>
  request(pathOf(resource, namespace, name), { method: "PATCH", type, body });
const is = (...kinds) => (resource) => kinds.some((one) => one.kind === resource.kind && one.group === resource.group);

/** `{label, when(resource, object), run(resource, object)}`. Without `isAllowed(may, resource)`, an action patches the object. */
const ACTIONS = [
  { label: "Scale", when: (resource) => resource.subresources.includes("scale"), run: scale, isAllowed: (may, resource) => may("patch", resource, "scale") },
  { label: "Restart", when: is(DEPLOYMENT, STATEFUL_SET, DAEMON_SET), run: restart },
  { label: "Roll back", when: is(DEPLOYMENT, STATEFUL_SET, DAEMON_SET), run: rollBack },
  { label: "Pause", when: (resource, object) => is(DEPLOYMENT)(resource) && !object.spec.paused, run: set("paused", true) },
  { label: "Resume", when: (resource, object) => is(DEPLOYMENT)(resource) && object.spec.paused, run: set("paused", false) },
  { label: "Run now", when: is(CRON_JOB), run: runNow, isAllowed: (may) => may("create", JOB) },
  { label: "Suspend", when: (resource, object) => is(CRON_JOB, JOB)(resource) && !object.spec.suspend, run: set("suspend", true) },
  { label: "Resume", when: (resource, object) => is(CRON_JOB, JOB)(resource) && object.spec.suspend, run: set("suspend", false) },
  { label: "Cordon", when: (resource, object) => is(NODE)(resource) && !object.spec.unschedulable, run: set("unschedulable", true) },
  { label: "Uncordon", when: (resource, object) => is(NODE)(resource) && object.spec.unschedulable, run: set("unschedulable", null) },
  { label: "Drain", when: is(NODE), run: drain },
  { label: "Delete", when: (resource) => resource.verbs.includes("delete"), run: remove, danger: true, isAllowed: (may, resource) => may("delete", resource) },
];

/** The actions that fit the object and that the user may take. */
export const actionsFor = (resource, object, may) =>
  ACTIONS.filter(({ when, isAllowed }) => when(resource, object) && (isAllowed ? isAllowed(may, resource) : may("patch", resource)));

function set(field, value) {
  return (resource, object) => patch(resource, object.metadata, { spec: { [field]: value } });
}

async function scale(resource, object) {
  const { metadata } = object;
  const path = pathOf(resource, metadata.namespace, metadata.name, "scale");
  const { spec } = await request(path);
  ask({
    title: `Scale ${metadata.name}`, action: "Scale",
    text: object.spec?.persistentVolumeClaimRetentionPolicy?.whenScaled === "Delete" && "Scaling down deletes the claims of the pods that go. With the reclaim policy Delete, their data is erased.",
    fields: h("label", null, "Replicas", h("input", { name: "replicas", type: "number", min: 0, max: 10000, required: true, value: spec.replicas ?? 0, autofocus: true })),
    run: ({ replicas }) => request(path, { method: "PATCH", type: MERGE, body: { spec: { replicas: Number(replicas) } } }),
  });
}

function restart(resource, { metadata }) {
  ask({
    title: `Restart ${metadata.name}?`, text: "Its pods are replaced one after another, as its update strategy says.", action: "Restart",
    run: () => patch(resource, metadata, { spec: { template: { metadata: { annotations: { "kubectl.kubernetes.io/restartedAt": new Date().toISOString().replace(/\.\d+Z$/, "Z") } } } } }),
  });
}

/** Earlier pod templates of a workload, newest first: `{revision, created, patch}`. */
async function revisionsOf(resource, { metadata }) {
  const isDeployment = is(DEPLOYMENT)(resource);
  const { items } = await request(pathOf(isDeployment ? REPLICA_SET : REVISION, metadata.namespace));
  const owned = items.filter((one) => one.metadata.ownerReferences?.some((owner) => owner.uid === metadata.uid));
  const read = (one) => {
    if (!isDeployment) return { revision: one.revision, patch: one.data, type: STRATEGIC };
    const template = structuredClone(one.spec.template);
    delete template.metadata.labels["pod-template-hash"];
    return { revision: Number(one.metadata.annotations?.["deployment.kubernetes.io/revision"] || 0), patch: [{ op: "replace", path: "/spec/template", value: template }], type: "application/json-patch+json", images: template.spec.containers.map((container) => container.image) };
  };
  return owned.map((one) => ({ ...read(one), created: one.metadata.creationTimestamp, cause: one.metadata.annotations?.["kubernetes.io/change-cause"] })).sort((a, b) => b.revision - a.revision);
}

async function rollBack(resource, object) {
  const [current, ...earlier] = await revisionsOf(resource, object);
  if (!earlier.length) {
    return ask({ title: "Nothing to roll back to", text: "There is no earlier revision.", action: "OK", run: () => {} });
  }
  const describe = (one) => [`Revision ${one.revision}`, `${age(one.created)} ago`, one.images?.join(", "), one.cause].filter(Boolean).join(" · ");
  return ask({
    title: `Roll back ${object.metadata.name}`, text: `Revision ${current.revision} is running.`, action: "Roll back",
    fields: h("label", null, "To", h("select", { name: "revision" }, earlier.map((one) => h("option", { key: one.revision, value: one.revision }, describe(one))))),
    run: ({ revision }) => {
      const chosen = earlier.find((one) => one.revision === Number(revision));
      return patch(resource, object.metadata, chosen.patch, chosen.type);
    },
  });
}

async function runNow(resource, { metadata, spec }) {
  const name = `${metadata.name.slice(0, 45)}-manual-${Math.random().toString(36).slice(2, 7)}`;
  const template = spec.jobTemplate;
  await request(pathOf(JOB, metadata.namespace), { method: "POST", body: {
    apiVersion: "batch/v1", kind: "Job",
    metadata: {
      name, labels: template.metadata?.labels, annotations: { ...template.metadata?.annotations, "cronjob.kubernetes.io/instantiate": "manual" },
      ownerReferences: [{ apiVersion: "batch/v1", kind: "CronJob", name: metadata.name, uid: metadata.uid, controller: true }],
    },
    spec: template.spec,
  } });
  location.hash = linkTo(JOB, metadata.namespace, name);
}

async function remove(resource, object) {
  const { metadata } = object;
  ask({
    title: `Delete ${resource.kind} ${metadata.namespace ? `${metadata.namespace}/` : ""}${metadata.name}?`, action: "Delete", danger: true,
    fields: await erasureOf(resource, object),
    run: async () => {
      await request(pathOf(resource, metadata.namespace, metadata.name), { method: "DELETE", body: { apiVersion: "v1", kind: "DeleteOptions", propagationPolicy: "Background", preconditions: { uid: metadata.uid } } });
      if (`${location.hash}/`.startsWith(`${linkTo(resource, metadata.namespace, metadata.name)}/`)) location.hash = linkToAll(resource);
    },
  });
}
