// How traffic gets from ingresses over services and workloads to nodes, live: health by colour, traffic by width.

import { h } from "./dom.js";
import { objects } from "./live.js";
import { CRON_JOB, DAEMON_SET, DEPLOYMENT, HTTP_ROUTE, INGRESS, JOB, NODE, POD, REPLICA_SET, SERVICE, STATEFUL_SET } from "./kinds.js";
import { BAD, BUSY, DONE, GOOD, nodeHealth, podHealth } from "./health.js";
import { CHOOSE_NAMESPACE, dot, linkTo, message } from "./parts.js";
import { rate } from "./format.js";
import { selects } from "./selector.js";
import { settings } from "./settings.js";
import * as usage from "./usage.js";

const DOTS_MAX = 24;
const OWNERS = [DEPLOYMENT, STATEFUL_SET, DAEMON_SET, REPLICA_SET, JOB, CRON_JOB];
const worst = (levels) => [BAD, BUSY, GOOD, DONE].find((level) => levels.includes(level)) || "";

/** The services that an ingress leads to. */
const backends = ({ spec = {} }) => new Set([spec.defaultBackend, ...(spec.rules || []).flatMap((rule) => (rule.http?.paths || []).map((path) => path.backend))]
  .map((backend) => backend?.service?.name).filter(Boolean));

/** What to draw: columns of boxes, and the lines between them. Pure. */
export function graph({ ingresses, routes, services, pods, nodes, owners, traffic }) {
  const columns = { ingress: [], service: [], workload: new Map(), node: new Map() };
  const lines = new Map();
  const join = (from, to, bytes = 0) => lines.set(`${from} ${to}`, { from, to, bytes: (lines.get(`${from} ${to}`)?.bytes || 0) + bytes });
  const ownerOf = (pod) => {
    let at = { kind: "Pod", name: pod.metadata.name };
    for (let ref = pod.metadata.ownerReferences?.find((one) => one.controller); ref;) {
      at = { kind: ref.kind, name: ref.name };
      ref = owners.get(`${ref.kind}/${pod.metadata.namespace}/${ref.name}`)?.metadata.ownerReferences?.find((one) => one.controller);
    }
    return at;
  };
  for (const node of nodes) columns.node.set(node.metadata.name, { id: `node/${node.metadata.name}`, kind: "Node", name: node.metadata.name, ...nodeHealth(node) });
  const workloadOf = new Map();
  for (const pod of pods) {
    const { namespace, name } = pod.metadata;
    const owner = ownerOf(pod);
    const id = `${owner.kind}/${namespace}/${owner.name}`;
    const bytes = traffic.get(`${namespace}/${name}`);
    workloadOf.set(pod, id);
    if (!columns.workload.has(id)) columns.workload.set(id, { id, ...owner, namespace, pods: [], bytes: 0 });
    const workload = columns.workload.get(id);
    workload.pods.push({ name, ...podHealth(pod) });
    workload.bytes += bytes ? bytes.received + bytes.sent : 0;
    if (columns.node.has(pod.spec.nodeName)) join(id, `node/${pod.spec.nodeName}`);
  }
  for (const service of services) {
    const { namespace, name } = service.metadata;
    const behind = pods.filter((pod) => pod.metadata.namespace === namespace && selects(service.spec.selector, pod.metadata.labels));
    const id = `service/${namespace}/${name}`;
    const level = behind.length ? worst(behind.map((pod) => podHealth(pod).level)) : service.spec.selector ? BAD : "";
    columns.service.push({ id, kind: "Service", namespace, name, level, why: behind.length ? "" : "No pod matches its selector" });
    for (const workload of new Set(behind.map((pod) => workloadOf.get(pod)))) join(id, workload, columns.workload.get(workload).bytes);
  }
  const known = new Set(columns.service.map((one) => one.id));
  const entries = [
    ...ingresses.map((one) => ({ kind: "Ingress", ...one.metadata, hosts: (one.spec.rules || []).map((rule) => rule.host), refs: [...backends(one)].map((name) => ({ name })) })),
    ...routes.map(({ metadata, spec }) => ({ kind: "HTTPRoute", ...metadata, hosts: spec.hostnames || [], refs: (spec.rules || []).flatMap((rule) => rule.backendRefs || []) })),
  ];
  for (const { kind, namespace, name, hosts, refs } of entries) {
    const id = `${kind}/${namespace}/${name}`;
    const targets = refs.filter((ref) => (ref.kind ?? "Service") === "Service").map((ref) => `service/${ref.namespace || namespace}/${ref.name}`);
    const missing = targets.filter((target) => !known.has(target));
    columns.ingress.push({ id, kind, namespace, name, detail: hosts.filter(Boolean).join(", "), level: missing.length ? BAD : GOOD, why: missing.length ? `Missing: ${missing.join(", ")}` : "" });
    for (const target of targets) if (known.has(target)) join(id, target);
  }
  for (const workload of columns.workload.values()) workload.level = worst(workload.pods.map((pod) => pod.level));
  // Boxes follow the order of what leads to them, so that few lines cross.
  const ranks = new Map();
  const sorted = (boxes) => {
    const rank = (box) => ranks.get(box.id) ?? Number.MAX_SAFE_INTEGER;
    const column = [...boxes].sort((a, b) => rank(a) - rank(b) || `${a.namespace}/${a.name}`.localeCompare(`${b.namespace}/${b.name}`));
    const places = new Map(column.map((box, at) => [box.id, at]));
    for (const { from, to } of lines.values()) if (places.has(from)) ranks.set(to, Math.min(places.get(from), ranks.get(to) ?? Infinity));
    return column;
  };
  return {
    columns: [["Routes", sorted(columns.ingress)], ["Services", sorted(columns.service)], ["Workloads", sorted(columns.workload.values())], ["Nodes", sorted(columns.node.values())]],
    lines: [...lines.values()],
  };
}

const RESOURCES = Object.fromEntries([INGRESS, HTTP_ROUTE, SERVICE, POD, NODE, ...OWNERS].map((resource) => [resource.kind, resource]));

export function topology(update) {
  const { namespace } = settings;
  const live = Object.fromEntries([INGRESS, HTTP_ROUTE, SERVICE, POD, NODE, ...OWNERS].map((resource) => [resource.kind, objects(resource, resource.namespaced ? namespace : "")]));
  const ends = Object.values(live).map((one) => one.subscribe(update));
  ends.push(usage.subscribe(update));
  let active = "";

  const box = (lit) => (one) => {
    const resource = RESOURCES[one.kind];
    return h("a", {
      key: one.id, "data-id": one.id, className: `box ${one.level || ""} ${lit && !lit.has(one.id) ? "off" : ""}`, title: one.why || "",
      href: resource ? linkTo(resource, one.namespace, one.name) : null,
      onmouseenter: () => { active = one.id; update(); }, onmouseleave: () => { active = ""; update(); },
    },
    h("small", null, `${one.kind}${one.namespace && !namespace ? ` · ${one.namespace}` : ""}`), h("strong", null, one.name),
    one.detail && h("small", { className: "clip" }, one.detail),
    one.pods && h("span", { className: "dots" }, one.pods.slice(0, DOTS_MAX).map((pod) => h("i", { key: pod.name, className: `dot ${pod.level}`, title: `${pod.name}: ${pod.word}` })),
      one.pods.length > DOTS_MAX && h("small", null, `+${one.pods.length - DOTS_MAX}`)),
    one.bytes > 0 && h("small", null, rate(one.bytes)));
  };

  /** Everything that is connected with the box under the pointer. */
  const reached = (lines) => {
    if (!active) return null;
    const found = new Set([active]);
    for (const [near, far] of [["from", "to"], ["to", "from"]]) {
      const queue = [active];
      for (const at of queue) for (const line of lines) if (line[near] === at && !queue.includes(line[far])) queue.push(line[far]);
      queue.forEach((one) => found.add(one));
    }
    return found;
  };

  /** Lines lead from box to box wherever the browser has put them. */
  const draw = (lines) => (svg) => {
    const frame = svg.getBoundingClientRect();
    const places = new Map([...svg.parentElement.querySelectorAll(".box")].map((element) => [element.dataset.id, element.getBoundingClientRect()]));
    const shown = reached(lines);
    const paths = lines.filter((line) => places.has(line.from) && places.has(line.to)).map((line) => {
      const [from, to] = [places.get(line.from), places.get(line.to)];
      const [x1, y1, x2, y2] = [from.right - frame.left, from.top + from.height / 2 - frame.top, to.left - frame.left, to.top + to.height / 2 - frame.top];
      const path = document.createElementNS("http://www.w3.org/2000/svg", "path");
      const middle = (x1 + x2) / 2;
      path.setAttribute("d", `M${x1} ${y1}C${middle} ${y1} ${middle} ${y2} ${x2} ${y2}`);
      path.setAttribute("stroke-width", Math.min(6, 1.5 + Math.log10(1 + line.bytes / 1000)).toFixed(1));
      path.setAttribute("class", !shown ? (line.bytes > 0 ? "traffic" : "") : shown.has(line.from) && shown.has(line.to) ? "on" : "off");
      return path;
    });
    svg.replaceChildren(...paths);
  };

  return {
    title: "Topology",
    stop: () => ends.forEach((end) => end()),
    render: () => {
      const owners = new Map(OWNERS.flatMap(({ kind }) => live[kind].all.map((one) => [`${kind}/${one.metadata.namespace}/${one.metadata.name}`, one])));
      const { columns, lines } = graph({
        ingresses: live.Ingress.all, routes: live.HTTPRoute.all, services: live.Service.all, nodes: live.Node.all, owners, traffic: usage.pods,
        pods: live.Pod.all.filter((pod) => podHealth(pod).level !== DONE),
      });
      const lit = reached(lines);
      return [
        h("div", { className: "title", key: "title" }, h("h1", null, "Topology"),
          h("p", { className: "legend" }, dot(GOOD), "healthy", dot(BUSY), "changing", dot(BAD), "failing")),
        message(Object.values(live).find((one) => one.error && ![403, 404].includes(one.error.code))?.error || live.Pod.error, CHOOSE_NAMESPACE),
        h("div", { className: "topology", key: "map" },
          h("svg", { "aria-hidden": "true", mount: (svg) => { requestAnimationFrame(() => draw(lines)(svg)); }, updated: (svg) => queueMicrotask(() => draw(lines)(svg)) }),
          columns.map(([heading, boxes]) => h("div", { className: "column", key: heading }, h("h3", null, heading), boxes.map(box(lit)),
            !boxes.length && h("p", { className: "quiet" }, "none")))),
      ];
    },
  };
}
