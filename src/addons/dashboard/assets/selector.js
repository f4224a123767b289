// @ts-check
// Label and field selectors, as text for people and for the API.

/**
 * @param {ui.LabelSelector} selector
 * @returns {string[]} the requirements, which must all hold
 */
export function requirementsOf({ matchLabels = {}, matchExpressions = [] }) {
  /** @param {ui.LabelSelectorRequirement} requirement */
  const expression = ({ key, operator, values }) => {
    if (operator === "Exists") return key;
    if (operator === "DoesNotExist") return `!${key}`;
    return `${key} ${operator.toLowerCase()} (${values})`;
  };
  return [...Object.entries(matchLabels).map((pair) => pair.join("=")), ...matchExpressions.map(expression)];
}

/**
 * @param {Record<string, string>} fields
 * @returns {string}
 */
export const fieldSelector = (fields) =>
  Object.entries(fields).map(([field, value]) => `${field}=${value.replace(/[\\,=]/g, "\\$&")}`).join(",");

/**
 * Whether the selector of a Service matches labels. An empty one matches none.
 * @type {(selector: ui.Strings, labels?: ui.Strings) => boolean}
 */
export const selects = (selector, labels = {}) =>
  Object.keys(selector || {}).length > 0 && Object.entries(selector).every(([key, value]) => labels[key] === value);

const WITH_LABEL_SELECTOR = ["apps/Deployment", "apps/StatefulSet", "apps/DaemonSet", "apps/ReplicaSet", "batch/Job", "policy/PodDisruptionBudget"];

/**
 * The selector for the pods of an object, as a query. It is empty for all pods of the namespace, and `null` for none.
 * @param {ui.Item} object
 * @returns {string | null}
 */
export function podSelectorOf({ apiVersion, kind, spec }) {
  const type = `${apiVersion.split("/")[0]}/${kind}`;
  /** @param {ui.LabelSelector} selector */
  const query = (selector) => requirementsOf(selector).join(",");

  if (type === "v1/Service" || type === "v1/ReplicationController") return query({ matchLabels: spec.selector }) || null;
  if (type === "networking.k8s.io/NetworkPolicy") return query(spec.podSelector || {});
  return WITH_LABEL_SELECTOR.includes(type) && spec.selector ? query(spec.selector) : null;
}
