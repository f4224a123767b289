// @ts-check
// What the user may do, so that the page offers nothing else. The server decides: in doubt, everything is offered.

import { request } from "./api.js";

/** @typedef {(verb: string, resource: {group: string, plural: string}, subresource?: string) => boolean} May */

/** @type {May} */
export const ANYTHING = () => true;

/** @type {(kind: string, spec: object) => Promise<{allowed?: boolean, incomplete?: boolean, resourceRules?: ui.PolicyRule[]} | null>} */
async function review(kind, spec) {
  const body = { apiVersion: "authorization.k8s.io/v1", kind, spec };
  try {
    const { status } = await request(`/apis/authorization.k8s.io/v1/${kind.toLowerCase()}s`, { method: "POST", body });
    return status;
  } catch {
    return null;
  }
}

/**
 * The rights in a namespace, including those that hold everywhere.
 * @param {string} namespace
 * @returns {Promise<May>}
 */
export async function rightsIn(namespace) {
  const status = await review("SelfSubjectRulesReview", { namespace: namespace || "default" });
  // A webhook authorizer cannot list its rules.
  if (!status || status.incomplete) return ANYTHING;

  return (verb, { group, plural }, subresource) => {
    const names = subresource ? [`${plural}/${subresource}`, `*/${subresource}`] : [plural];
    /** @type {(allowed: string[], wanted: string[]) => boolean} */
    const covers = (allowed, wanted) => allowed?.some((one) => one === "*" || wanted.includes(one));
    /** @param {ui.PolicyRule} rule */
    const allows = (rule) => covers(rule.verbs, [verb]) && covers(rule.apiGroups, [group]) && covers(rule.resources, names);
    return (status.resourceRules || []).some(allows);
  };
}

/**
 * Where a user starts: in the namespace that was chosen last, in all, or in that of their service account,
 * whichever is the first with pods that they may list.
 * @param {string} username
 * @param {string} chosen
 * @returns {Promise<string>}
 */
export async function homeOf(username, chosen) {
  const own = /^system:serviceaccount:([^:]+):/.exec(username)?.[1];
  const candidates = [...new Set([chosen, "", own ?? ""])];
  if (candidates.length === 1) return chosen;

  for (const namespace of candidates) {
    const resourceAttributes = { verb: "list", resource: "pods", namespace };
    const status = await review("SelfSubjectAccessReview", { resourceAttributes });
    if (status?.allowed) return namespace;
  }
  return chosen;
}
