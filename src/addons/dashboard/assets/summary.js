// @ts-check
// The first tab of an object: its metadata, conditions and events around the description of its kind.

import { h } from "./dom.js";
import { each, labels, liveCard, longText, quiet, reference, table, tree, when } from "./describe.js";
import { CLUSTER } from "./describe-cluster.js";
import { DATA } from "./describe-data.js";
import { NETWORK } from "./describe-network.js";
import { PODS } from "./describe-pod.js";
import { WORKLOADS } from "./describe-workloads.js";
import { age, timeOfEvent } from "./format.js";
import { EVENT, keyOf } from "./kinds.js";
import { badge, card, facts } from "./parts.js";
import { fieldSelector } from "./selector.js";

/** @type {Map<string, ui.Describer>} */
const DESCRIBERS = new Map(Object.entries({ ...PODS, ...WORKLOADS, ...NETWORK, ...DATA, ...CLUSTER }));
/** It repeats the object, and so the values of a Secret. */
const LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration";

/** @type {(object: object, ...fields: string[]) => Record<string, any>} */
const without = (object, ...fields) => Object.fromEntries(Object.entries(object).filter(([field]) => !fields.includes(field)));

/**
 * The status of a custom resource may have any shape.
 * @type {(object: ui.Item) => ui.Condition[] | null}
 */
function conditionsOf({ status }) {
  const all = status?.conditions;
  return Array.isArray(all) && all.every((one) => typeof one?.type === "string" && typeof one.status === "string") ? all : null;
}

/** @type {ui.Describer} */
function anything(object, cx) {
  const rest = without(object, "apiVersion", "kind", "metadata", "spec", "status");
  const status = conditionsOf(object) ? without(object.status, "conditions") : object.status;
  /** @type {(title: string, value: unknown) => ui.View} */
  const part = (title, value) => value !== undefined && JSON.stringify(value) !== "{}" && card(title, tree(value, cx));
  return { facts: [["API version", object.apiVersion]], cards: [part("Fields", rest), part("Spec", object.spec), part("Status", status)] };
}

/**
 * Only its name tells whether a condition should be true. One whose name does not tell has no colour.
 * @param {ui.Condition} condition
 */
function conditionLevel({ type, status }) {
  if (status === "Unknown") return "busy";
  if (/^Not?[A-Z]/.test(type)) return "";
  if (/pressure|failure|failed|problem|unavailable|unhealthy|degraded|stalled|conflicted|denied/i.test(type)) return status === "True" ? "bad" : "good";
  if (/ready|available|healthy|initialized|scheduled|progressing|complete|established|accepted|approved|programmed|resolved|synced/i.test(type)) {
    return status === "True" ? "good" : "busy";
  }
  return "";
}

/** @param {ui.Condition} one */
const condition = (one) => h("li", { key: one.type },
  badge({ level: conditionLevel(one), word: one.status === "True" ? one.type : `${one.type}: ${one.status}` }),
  h("small", { className: "quiet" }, when(one.lastTransitionTime)),
  h("span", { className: "quiet below" }, [one.reason, one.message].filter(Boolean).join(": ")));

/** @type {(object: ui.Item, cx: ui.Context) => object} */
function events({ kind, metadata }, cx) {
  const all = cx.list(EVENT, { fieldSelector: fieldSelector({ "involvedObject.kind": kind, "involvedObject.name": metadata.name }) });
  // Not those of an earlier object of this name. Kubelets give the name of their node as its UID.
  /** @param {ui.Event} event */
  const isOwn = ({ involvedObject: { uid } }) => !uid || uid === metadata.uid || uid === metadata.name;
  /** @param {ui.Event} event */
  const row = (event) => [
    badge({ level: event.type === "Warning" ? "bad" : "", word: event.reason }), event.message, age(timeOfEvent(event)),
    event.series?.count ?? event.count ?? 1, quiet(event.source?.component || event.reportingComponent),
  ];
  /** @param {ui.Event[]} found */
  const sorted = (found) => found.filter(isOwn).sort((a, b) => timeOfEvent(b).localeCompare(timeOfEvent(a)));
  return liveCard("Events", all, (found) => table(["Reason", "Message", "Age", "Count", "From"], sorted(found), row, ["Age", "Count"]));
}

/**
 * @param {ui.Resource} resource
 * @param {ui.Item} object
 * @param {ui.Context} cx
 */
export function summary(resource, object, cx) {
  const { metadata } = object;
  const description = (DESCRIBERS.get(keyOf(resource)) || anything)(object, cx);
  const annotations = Object.entries(without(metadata.annotations || {}, LAST_APPLIED));
  /** @param {[string, string]} entry */
  const annotation = ([key, value]) => h("div", { className: "annotation" }, quiet(`${key}: `), longText(value));
  const conditions = conditionsOf(object);
  const tags = [["Labels", labels(metadata.labels)], ["Annotations", annotations.map(annotation)], ["Finalizers", each(metadata.finalizers)]];
  const hasTags = metadata.labels || annotations.length > 0 || metadata.finalizers;

  return h("div", { className: "stack", key: "summary" },
    h("div", { className: "columns" },
      card("Details", facts([
        ["Created", when(metadata.creationTimestamp)],
        ["Deletion", metadata.deletionTimestamp && `due at ${new Date(metadata.deletionTimestamp).toLocaleString()}`],
        ["Owner", each(metadata.ownerReferences, (owner) => reference(owner, cx))],
        ...(description.facts || []),
      ])),
      (conditions?.length > 0 || hasTags) && h("div", { className: "stack" },
        conditions?.length > 0 && card("Conditions", h("ul", { className: "rows" }, conditions.map(condition))),
        hasTags && card("Metadata", facts(tags)))),
    description.cards,
    object.kind !== EVENT.kind && { ...events(object, cx), key: "events" });
}
