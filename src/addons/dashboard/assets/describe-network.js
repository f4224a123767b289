// @ts-check
// Services, Ingresses and NetworkPolicies.

import { h } from "./dom.js";
import { each, joined, labels, liveCard, quiet, reference, selector, table } from "./describe.js";
import { podsCard } from "./describe-pod.js";
import { ENDPOINT_SLICE, INGRESS } from "./kinds.js";
import { badge, card, facts, shortName } from "./parts.js";
import { podSelectorOf } from "./selector.js";

/** @param {ui.Service | ui.Ingress} object */
const addressesOf = ({ status }) => (status?.loadBalancer?.ingress || []).map((one) => one.ip || one.hostname).join(", ");
/** @param {ui.Ingress} ingress */
const pathsOf = ({ spec }) => (spec.rules || []).flatMap(({ host, http }) => (http?.paths || []).map((path) => ({ host, ...path })));

/** @type {(slices: ui.EndpointSlice[], cx: ui.Context) => ui.View} */
function endpoints(slices, cx) {
  const all = slices.flatMap((slice) => (slice.endpoints || []).map((endpoint) => ({ ...endpoint, ports: slice.ports || [] })));
  /** @param {typeof all[0]} endpoint */
  const row = ({ addresses, ports, conditions, targetRef, nodeName }) => [
    addresses.join(", "), ports.map((one) => one.port).join(", "),
    badge(conditions?.ready === false ? { level: "busy", word: "Not ready" } : { level: "good", word: "Ready" }),
    targetRef && cx.link(targetRef.kind, targetRef.name, { namespace: targetRef.namespace, label: shortName(targetRef.name) }),
    cx.link("Node", nodeName),
  ];
  return table(["Address", "Ports", "Status", "Target", "Node"], all, row);
}

/** @type {ui.Describer<ui.Service>} */
function service(object, cx) {
  const { metadata, spec } = object;
  /** @param {ui.Ingress} ingress */
  const backendsOf = (ingress) => [ingress.spec.defaultBackend, ...pathsOf(ingress).map((path) => path.backend)];
  const ingresses = cx.list(INGRESS).all.filter((one) => backendsOf(one).some((backend) => backend?.service?.name === metadata.name));
  /** @param {ui.ServicePort} one */
  const port = (one) => [`${one.port}/${one.protocol} → ${one.targetPort}`, one.nodePort && `, node port ${one.nodePort}`, one.name && quiet(` ${one.name}`)];
  const slices = cx.list(ENDPOINT_SLICE, { labelSelector: `kubernetes.io/service-name=${metadata.name}` });
  const pods = podSelectorOf(object);

  return {
    facts: [
      ["Type", spec.type],
      ["Cluster IPs", spec.clusterIPs?.join(", ")],
      ["IP families", joined([spec.ipFamilies?.join(", "), spec.ipFamilyPolicy], " · ")],
      ["External name", spec.externalName],
      ["External IPs", spec.externalIPs?.join(", ")],
      ["Load balancer", spec.type === "LoadBalancer" && (addressesOf(object) || "Pending")],
      ["Requested IP", spec.loadBalancerIP],
      ["Source ranges", spec.loadBalancerSourceRanges?.join(", ")],
      ["Ports", each(spec.ports, port)],
      ["Session affinity", spec.sessionAffinity],
      ["Internal traffic", spec.internalTrafficPolicy],
      ["External traffic", spec.externalTrafficPolicy],
      ["Health check port", spec.healthCheckNodePort],
      ["Distribution", spec.trafficDistribution],
      ["Selector", labels(spec.selector)],
      ["Ingresses", joined(ingresses.map((one) => cx.link("Ingress", one.metadata.name)))],
    ],
    cards: spec.type !== "ExternalName" && [liveCard("Endpoints", slices, (all) => endpoints(all, cx)), pods !== null && podsCard(pods, cx)],
  };
}

/** @type {ui.Describer<ui.Ingress>} */
function ingress(object, cx) {
  const { spec } = object;
  /** @param {ui.IngressBackend} backend */
  const backend = ({ service: target, resource }) => (target
    ? cx.link("Service", target.name, { label: `${target.name}:${target.port?.name || target.port?.number}` })
    : reference(resource, cx));
  /** @param {ui.IngressTLS} tls */
  const certificate = ({ hosts, secretName }) => [hosts?.join(", ") || "all hosts", secretName && [quiet(" from "), cx.link("Secret", secretName)]];
  /** @param {ui.HTTPIngressPath & {host: string}} path */
  const rule = (path) => [path.host || "*", path.path, path.pathType, backend(path.backend)];

  return {
    facts: [
      ["Class", cx.link("IngressClass", spec.ingressClassName)],
      ["Addresses", addressesOf(object) || "None"],
      ["Default backend", spec.defaultBackend && backend(spec.defaultBackend)],
      ["TLS", each(spec.tls, certificate)],
    ],
    cards: card("Rules", table(["Host", "Path", "Type", "Backend"], pathsOf(object), rule)),
  };
}

/** @type {ui.Describer<ui.NetworkPolicy>} */
function networkPolicy(object, cx) {
  const { spec } = object;
  /** @param {ui.NetworkPolicyPeer} peer */
  const peer = ({ ipBlock, namespaceSelector, podSelector }) => (ipBlock
    ? [ipBlock.cidr, ipBlock.except && ` except ${ipBlock.except.join(", ")}`]
    : [selector(podSelector || {}, "all pods"), quiet(" in "), namespaceSelector ? selector(namespaceSelector, "all namespaces") : "this namespace"]);
  /** @param {ui.NetworkPolicyPort} one */
  const port = (one) => `${one.port ?? "all"}${one.endPort ? `–${one.endPort}` : ""}/${one.protocol}`;
  /** @type {(type: string, rules: (ui.NetworkPolicyIngressRule & ui.NetworkPolicyEgressRule)[], heading: string) => ui.View} */
  const direction = (type, rules, heading) => {
    if (!spec.policyTypes?.includes(type)) return "Not restricted by this policy";
    if (!rules?.length) return "Nothing is allowed";
    return rules.map(({ from, to, ports }) => h("div", { className: "item" }, facts([
      [heading, (from || to)?.length ? each(from || to, peer) : "anywhere"],
      ["Ports", ports?.map(port).join(", ") || "all"],
    ])));
  };

  return {
    facts: [
      ["Applies to", selector(spec.podSelector || {}, "all pods in this namespace")],
      ["Ingress", direction("Ingress", spec.ingress, "From")],
      ["Egress", direction("Egress", spec.egress, "To")],
    ],
    cards: podsCard(podSelectorOf(object), cx),
  };
}

/** @type {Record<string, ui.Describer>} */
export const NETWORK = {
  "services": service,
  "ingresses.networking.k8s.io": ingress,
  "networkpolicies.networking.k8s.io": networkPolicy,
  "endpointslices.discovery.k8s.io": (slice, cx) => ({
    facts: [["Address type", slice.addressType]],
    cards: card("Endpoints", endpoints([slice], cx)),
  }),
};
