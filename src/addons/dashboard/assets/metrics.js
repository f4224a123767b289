// @ts-check
// What pods or nodes use now, from the metrics API. Unlike the kubelets, it also answers users of a single namespace.

import { pathOf, request } from "./api.js";
import { quantity } from "./format.js";

const EVERY_MS = 15_000;

/** @type {(parts: {usage?: ui.Strings}[]) => ui.Usage} */
function total(parts) {
  /** @param {string} name */
  const sum = (name) => parts.reduce((all, { usage }) => all + quantity(usage?.[name]), 0);
  return { cpu: sum("cpu"), memory: sum("memory") };
}

/**
 * The key of an object in `used`.
 * @param {ui.ObjectMeta} metadata
 */
export const usageKey = ({ namespace = "", name }) => `${namespace}/${name}`;

/**
 * Reads until it is stopped. `used` is empty while the API does not answer: old figures would look current.
 * @param {ui.Resource} resource pods or nodes
 * @param {{namespace?: string, labelSelector?: string}} selection
 * @param {() => void} update
 * @returns {{used: Map<string, ui.Usage>, stop: () => void}}
 */
export function followMetrics(resource, { namespace, labelSelector = "" }, update) {
  const path = pathOf({ ...resource, group: "metrics.k8s.io", version: "v1beta1" }, namespace);
  const read = async () => {
    /** @type {{items?: {metadata: ui.ObjectMeta, usage?: ui.Strings, containers?: {usage: ui.Strings}[]}[]}} */
    const list = await request(`${path}?${new URLSearchParams({ labelSelector })}`).catch(() => ({}));
    followed.used = new Map(list.items?.map((one) => [usageKey(one.metadata), total(one.containers || [one])]));
    update();
  };

  const timer = setInterval(() => document.hidden || read(), EVERY_MS);
  const followed = { used: new Map(), stop: () => clearInterval(timer) };
  read();
  return followed;
}
