// The cluster at a glance: what runs, what it uses, and what needs attention.

import { h } from "./dom.js";
import { objects } from "./live.js";
import { DAEMON_SET, DEPLOYMENT, EVENT, NODE, POD, STATEFUL_SET, resourceIn } from "./kinds.js";
import { BAD, BUSY, GOOD, DONE, nodeHealth, podHealth, workloadHealth } from "./health.js";
import { age, bytes, cores, quantity, rate, timeOfEvent } from "./format.js";
import { CHOOSE_NAMESPACE, card, dot, grid, linkTo, linkToAll, message, meter, namesOf, shortName, unavailable } from "./parts.js";
import { RATE, chart } from "./chart.js";
import { followDiagnosis, problemList } from "./diagnosis.js";
import { followHistory, usageCards, valuesOf } from "./history.js";
import { followMetrics } from "./metrics.js";
import { settings } from "./settings.js";
import * as usage from "./usage.js";

const EVENTS_MAX = 8;
const ROWS_MAX = 6;
const PROBLEMS_MAX = 20;
const WATCHED = [NODE, DEPLOYMENT, STATEFUL_SET, DAEMON_SET, POD, EVENT];

/** A failed pod stays after its controller has replaced it. If the workload itself fails, the diagnosis says so. */
const isRemnant = ({ metadata, status }) => status?.phase === "Failed" && metadata.ownerReferences?.some((owner) => owner.controller);

/** What to say of a diagnosis without problems. */
function calm({ starting }, unseen) {
  if (starting) return [dot(BUSY), "Some pods are not ready yet."];
  return [dot(GOOD), unseen.length ? "No problems in what you may see." : "Nothing is failing."];
}

export function overview(resources, update) {
  const { namespace } = settings;
  const live = new Map(WATCHED.map((resource) =>
    [resource, objects(resource, resource.namespaced ? namespace : "")]));
  const ends = [...live.values()].map((one) => one.subscribe(update));
  const history = followHistory(namespace ? POD : NODE, { namespace }, update);
  // The kubelets tell about all namespaces, and only those who may reach them.
  const metrics = namespace && followMetrics(POD, { namespace }, update);
  const diagnosis = followDiagnosis({ namespace }, update);
  ends.push(diagnosis.stop, usage.subscribe(update), history.stop, () => metrics && metrics.stop());
  const isForbidden = (resource) => live.get(resource).error?.code === 403;

  const tile = (resource, judge, label) => {
    const found = live.get(resource);
    const levels = found.all.filter((one) => !isRemnant(one)).map((one) => judge(one).level);
    const well = levels.filter((level) => level === GOOD || level === DONE).length;
    const bad = levels.filter((level) => level === BAD).length;
    const level = bad ? BAD : well === levels.length ? GOOD : "busy";
    return !isForbidden(resource) && h("a", { key: label, style: { "--share": `${(100 * well) / levels.length || 0}%` }, className: `tile ${levels.length ? level : ""}`, href: linkToAll(resource) },
      h("strong", null, found.isLoaded ? `${well}/${levels.length}` : "–"), h("span", null, label));
  };

  const attention = () => {
    const { found, error } = diagnosis;
    if (!found) return h("p", { className: "quiet" }, error ? `Not checked: ${error.message}` : "Loading …");

    // The user of a namespace does not expect to see webhook configurations, but its pods fail with their node.
    const matters = (resource) => !namespace || resource.namespaced || resource.plural === NODE.plural;
    const unseen = found.notChecked.map((plural) => [...resources.values()].find((one) => one.plural === plural)).filter((one) => one && matters(one));
    const more = found.more + Math.max(0, found.problems.length - PROBLEMS_MAX);
    const isWell = !found.problems.length && !found.incomplete && !found.notChecked.includes(POD.plural);

    return [
      isWell && h("p", { className: "all-well" }, calm(found, unseen)),
      found.problems.length > 0 && problemList(resources, found.problems.slice(0, PROBLEMS_MAX)),
      more > 0 && h("p", { className: "quiet" }, `and ${more} more`),
      found.incomplete && h("p", { className: "quiet" }, `There are too many objects to examine all. ${CHOOSE_NAMESPACE}`),
      unseen.length > 0 && h("p", { className: "quiet" }, `Not checked: ${unseen.map(namesOf).join(", ").toLowerCase()}.`),
    ];
  };

  const reference = (target) => {
    const resource = resourceIn(resources, target);
    return h("a", { href: resource && linkTo(resource, target.namespace, target.name) }, shortName(`${target.kind} ${target.name}`));
  };

  const events = () => {
    const warnings = live.get(EVENT).all.filter((one) => one.type === "Warning").sort((a, b) => timeOfEvent(b).localeCompare(timeOfEvent(a)));
    if (!warnings.length) return h("p", { className: "quiet" }, "No warnings in the last hour.");
    return h("ul", { className: "rows" }, warnings.slice(0, EVENTS_MAX).map((event) => h("li", { key: event.metadata.uid },
      h("time", { className: "quiet" }, age(timeOfEvent(event))), h("strong", null, event.reason),
      reference(event.involvedObject), h("span", { className: "clip", title: event.message }, event.message))));
  };

  const capacity = (name) => live.get(NODE).all.reduce((sum, node) => sum + quantity(node.status?.allocatable?.[name]), 0);
  const graphs = () => {
    const samples = history.samples.length > 1 || namespace ? history.samples : usage.history;
    const series = [{ name: "Received", values: valuesOf(usage.history, "received") }, { name: "Sent", values: valuesOf(usage.history, "sent") }];
    return h("div", { className: "graphs" },
      (samples.length > 0 || !history.isDenied) && usageCards(samples, capacity),
      !isForbidden(NODE) && card("Network of the nodes", message(usage.error) || chart({ series, unit: RATE })));
  };

  const nodes = () => grid(["Name", "CPU", "Memory", "Disk"], live.get(NODE).all.slice(0, ROWS_MAX).map((node) => {
    const { name } = node.metadata;
    const { allocatable = {} } = node.status || {};
    const { cpu, memory, fs } = usage.nodes.get(name) || {};
    const share = (used, total, format) => meter(used === undefined ? "" : format(used), used, total);
    return [
      h("a", { href: linkTo(NODE, "", name), className: "with-dot" }, dot(nodeHealth(node).level), shortName(name)),
      share(cpu, quantity(allocatable.cpu), cores), share(memory, quantity(allocatable.memory), bytes),
      share(fs?.usedBytes, fs?.usedBytes + fs?.availableBytes, bytes),
    ];
  }));

  const busiest = () => {
    const all = [...(metrics ? metrics.used : usage.pods)].sort(([, a], [, b]) => b.cpu - a.cpu || b.memory - a.memory);
    const numeric = ["CPU", "Memory", ...(usage.pods.size ? ["Network"] : [])];
    const row = ([key, { cpu, memory }]) => {
      const [where, name] = key.split("/");
      const traffic = usage.pods.get(key);
      const cells = [cores(cpu), bytes(memory), traffic && rate(traffic.received + traffic.sent)];
      return [h("a", { href: linkTo(POD, where, name) }, shortName(namespace ? name : key)), ...cells.slice(0, numeric.length)];
    };
    return all.length > 0 && card("Busiest pods", grid(["Name", ...numeric], all.slice(0, ROWS_MAX).map(row), numeric));
  };

  return {
    title: "Overview",
    stop: () => ends.forEach((end) => end()),
    render: () => [
      h("h1", { key: "title" }, "Overview ", h("small", null, namespace)),
      message(live.get(POD).error || [...live.values()].find((one) => one.error && one.error.code !== 403)?.error, CHOOSE_NAMESPACE),
      h("div", { className: "tiles", key: "tiles" }, tile(NODE, nodeHealth, "Nodes"), tile(POD, podHealth, "Pods"),
        tile(DEPLOYMENT, workloadHealth, "Deployments"), tile(STATEFUL_SET, workloadHealth, "Stateful sets"), tile(DAEMON_SET, workloadHealth, "Daemon sets")),
      h("div", { key: "graphs" }, graphs()),
      h("div", { className: "columns", key: "lists" },
        h("div", { className: "stack" }, card("Needs attention", attention()), card("Recent warnings", unavailable(live.get(EVENT)) || events())),
        h("div", { className: "stack" }, live.get(NODE).items.size > 0 && card("Nodes", nodes()), busiest())),
    ],
  };
}
