// @ts-check
// Where pods get their data from: ConfigMaps, Secrets and volumes.

import { h } from "./dom.js";
import { each, quiet, reference, selector, tree, when } from "./describe.js";
import { podLink } from "./describe-pod.js";
import { bytes } from "./format.js";
import { POD, VOLUME_BACKUP } from "./kinds.js";
import { button, card, message } from "./parts.js";

const USERS_MAX = 20;

/** @param {string} base64 */
const decode = (base64) => Uint8Array.from(atob(base64 ?? ""), (char) => char.charCodeAt(0));

/** @param {Uint8Array} data */
function textOf(data) {
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(data);
  } catch {
    return null;
  }
}

/**
 * The objects that a pod takes data from, as `kind/name`.
 * @param {ui.Pod} pod
 */
function sourcesOf({ metadata, spec }) {
  const containers = [...(spec.initContainers || []), ...spec.containers];
  const volumes = (spec.volumes || []).flatMap(/** @returns {any[]} */ (volume) => volume.projected?.sources || [volume]);
  const variables = containers.flatMap(({ env = [], envFrom = [] }) => [...envFrom, ...env.map((one) => one.valueFrom || {})]);

  return [...volumes, ...variables, ...(spec.imagePullSecrets || []).map((secret) => ({ secret }))].map((source) => {
    const configMap = source.configMap || source.configMapRef || source.configMapKeyRef;
    const secret = source.secret || source.secretRef || source.secretKeyRef;
    const claim = source.ephemeral ? `${metadata.name}-${source.name}` : source.persistentVolumeClaim?.claimName;
    if (configMap) return `ConfigMap/${configMap.name}`;
    return secret ? `Secret/${secret.secretName || secret.name}` : claim && `PersistentVolumeClaim/${claim}`;
  });
}

/** @type {(object: ui.Item, cx: ui.Context) => ui.View} */
function usedBy({ kind, metadata }, cx) {
  const pods = cx.list(POD);
  if (!pods.isLoaded) return message(pods.error);
  const users = pods.all.filter((pod) => sourcesOf(pod).includes(`${kind}/${metadata.name}`));
  if (!users.length) return "No pod";
  return [each(users.slice(0, USERS_MAX), (pod) => podLink(pod, cx)), users.length > USERS_MAX && `and ${users.length - USERS_MAX} more`];
}

/**
 * `entries` are keys with their bytes. The values of a Secret are not in the page until the user asks for them.
 * @type {(entries: [string, Uint8Array][], cx: ui.Context, isSecret: boolean) => ui.View}
 */
function dataCard(entries, cx, isSecret) {
  /** @param {[string, Uint8Array]} entry */
  const entry = ([key, data]) => {
    const text = textOf(data);
    const shown = cx.toggle(`data ${key}`);
    return h("div", { className: "entry", key },
      h("h3", null, h("code", null, key), quiet(`${bytes(data.length)}${text === null ? ", binary" : ""}`),
        isSecret && Boolean(text) && button(shown.isOn ? "Hide" : "Show", shown.flip)),
      Boolean(text) && (shown.isOn || !isSecret) && h("pre", null, text));
  };
  return card("Data", entries.length ? entries.map(entry) : h("p", { className: "quiet" }, "None"));
}

/** @type {(map: ui.Strings) => [string, Uint8Array][]} */
const decoded = (map) => Object.entries(map || {}).map(([key, value]) => [key, decode(value)]);

/** @type {ui.Describer<ui.ConfigMap>} */
function configMap(object, cx) {
  /** @type {[string, Uint8Array][]} */
  const texts = Object.entries(object.data || {}).map(([key, value]) => [key, new TextEncoder().encode(value)]);
  return {
    facts: [["Immutable", object.immutable && "Yes"], ["Used by", usedBy(object, cx)]],
    cards: dataCard([...texts, ...decoded(object.binaryData)], cx, false),
  };
}

/** @type {ui.Describer<ui.Secret>} */
const secret = (object, cx) => ({
  facts: [["Type", object.type], ["Immutable", object.immutable && "Yes"], ["Used by", usedBy(object, cx)]],
  cards: dataCard(decoded(object.data), cx, true),
});

/**
 * From the backups of its namespace, since a tenant may not read the volume. Nothing for a claim that has none.
 * @type {(object: ui.Item, cx: ui.Context) => ui.View}
 */
function lastBackup({ metadata }, cx) {
  const isOwn = (/** @type {any} */ { status }) => status?.phase === "Completed" && status.repository?.endsWith(`_${metadata.uid}`);
  const backups = cx.list(VOLUME_BACKUP).all.filter((backup) => isOwn(backup) && !backup.metadata.labels?.["volume.skiff.io/foreign"]);
  const rank = (/** @type {any} */ { status }) => status.provenance?.sequence ?? Date.parse(status.startTime) / 1000;
  const last = backups.sort((a, b) => rank(b) - rank(a))[0];
  return last && [when(last.status.startTime), " ", cx.link("VolumeBackup", last.metadata.name, { group: VOLUME_BACKUP.group })];
}

/** @type {ui.Describer<ui.PersistentVolumeClaim>} */
function claim(object, cx) {
  const { spec, status = {} } = object;
  return { facts: [
    ["Volume", cx.link("PersistentVolume", spec.volumeName)],
    ["Class", cx.link("StorageClass", spec.storageClassName)],
    ["Requested", spec.resources?.requests?.storage],
    ["Capacity", status.capacity?.storage],
    ["Access modes", spec.accessModes?.join(", ")],
    ["Volume mode", spec.volumeMode],
    ["Selector", selector(spec.selector)],
    ["Data source", reference(spec.dataSourceRef || spec.dataSource, cx)],
    ["Last backup", lastBackup(object, cx)],
    ["Used by", usedBy(object, cx)],
  ] };
}

/** @type {ui.Describer<ui.PersistentVolume>} */
function volume({ spec, status = {} }, cx) {
  const { claimRef, storageClassName, capacity, accessModes, volumeMode, persistentVolumeReclaimPolicy, mountOptions, nodeAffinity, ...source } = spec;
  /** @param {ui.NodeSelectorTerm} term */
  const term = ({ matchExpressions = [], matchFields = [] }) => selector({ matchExpressions: [...matchExpressions, ...matchFields] });
  return { facts: [
    ["Claim", claimRef && reference({ ...claimRef, kind: "PersistentVolumeClaim" }, cx)],
    ["Class", cx.link("StorageClass", storageClassName)],
    ["Capacity", capacity?.storage],
    ["Access modes", accessModes?.join(", ")],
    ["Volume mode", volumeMode],
    ["Reclaim policy", persistentVolumeReclaimPolicy],
    ["Mount options", mountOptions?.join(", ")],
    ["Nodes", each(nodeAffinity?.required?.nodeSelectorTerms, term)],
    ["Source", tree(source, cx)],
    ["Message", status.message],
  ] };
}

/** @type {Record<string, ui.Describer>} */
export const DATA = { configmaps: configMap, secrets: secret, persistentvolumeclaims: claim, persistentvolumes: volume };
