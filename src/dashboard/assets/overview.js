// The cluster at a glance: what runs, what it uses, and what needs attention.

import { h } from "./dom.js";
import { objects } from "./live.js";
import { CLAIM, DAEMON_SET, DEPLOYMENT, EVENT, NODE, POD, STATEFUL_SET, resourceIn } from "./kinds.js";
import { BAD, GOOD, DONE, nodeHealth, podHealth, workloadHealth } from "./health.js";
import { age, bytes, cores, quantity, rate } from "./format.js";
import { badge, card, dot, linkTo, linkToAll, message, meter } from "./parts.js";
import { chart } from "./chart.js";
import { followHistory, usageCards, valuesOf } from "./history.js";
import { settings } from "./settings.js";
import * as usage from "./usage.js";

const EVENTS_MAX = 8;
const ROWS_MAX = 6;
const PROBLEMS_MAX = 20;
const CHECKED = [[NODE, nodeHealth], [DEPLOYMENT, workloadHealth], [STATEFUL_SET, workloadHealth], [DAEMON_SET, workloadHealth], [POD, podHealth]];

export function overview(resources, update) {
  const { namespace } = settings;
  const live = new Map([...CHECKED.map(([resource]) => resource), CLAIM, EVENT].map((resource) =>
    [resource, objects(resource, resource.namespaced ? namespace : "")]));
  const ends = [...live.values()].map((one) => one.subscribe(update));
  const history = followHistory(namespace ? POD : NODE, { namespace }, update);
  ends.push(usage.subscribe(update), history.stop);
  const isForbidden = (resource) => live.get(resource).error?.code === 403;

  const tile = (resource, judge, label) => {
    const found = live.get(resource);
    const levels = found.all.map((one) => judge(one).level);
    const well = levels.filter((level) => level === GOOD || level === DONE).length;
    const bad = levels.filter((level) => level === BAD).length;
    const level = bad ? BAD : well === levels.length ? GOOD : "busy";
    return !isForbidden(resource) && h("a", { key: label, style: { "--share": `${(100 * well) / levels.length || 0}%` }, className: `tile ${levels.length ? level : ""}`, href: linkToAll(resource) },
      h("strong", null, found.isLoaded ? `${well}/${levels.length}` : "–"), h("span", null, label));
  };

  const problems = () => {
    const found = CHECKED.flatMap(([resource, judge]) => live.get(resource).all.map((object) => ({ resource, object, ...judge(object) })));
    const claims = live.get(CLAIM).all.filter((one) => one.status?.phase === "Lost" || (one.status?.phase === "Pending" && Date.now() - Date.parse(one.metadata.creationTimestamp) > 60_000));
    return [...found.filter((one) => one.level === BAD), ...claims.map((object) => ({ resource: CLAIM, object, level: BAD, word: object.status.phase, why: "The claim has no volume." }))];
  };

  const attention = () => {
    const all = problems();
    if (!all.length && !live.get(POD).isLoaded) return h("p", { className: "quiet" }, "No data yet.");
    if (!all.length) return h("p", { className: "all-well" }, dot(GOOD), "Nothing is failing.");
    return [h("ul", { className: "rows" }, all.slice(0, PROBLEMS_MAX).map(({ resource, object, ...health }) => {
      const { namespace: where, name } = object.metadata;
      return h("li", { key: `${resource.kind}/${where}/${name}` }, badge(health),
        h("a", { href: linkTo(resource, where, name) }, `${resource.kind} ${where ? `${where}/` : ""}${name}`),
        h("span", { className: "quiet clip" }, health.why));
    })), all.length > PROBLEMS_MAX && h("p", { className: "quiet" }, `and ${all.length - PROBLEMS_MAX} more`)];
  };

  const reference = (target) => {
    const resource = resourceIn(resources, target);
    return h("a", { href: resource && linkTo(resource, target.namespace, target.name) }, `${target.kind} ${target.name}`);
  };

  const events = () => {
    const time = (event) => event.series?.lastObservedTime || event.lastTimestamp || event.eventTime || event.metadata.creationTimestamp;
    const warnings = live.get(EVENT).all.filter((one) => one.type === "Warning").sort((a, b) => time(b).localeCompare(time(a)));
    if (!warnings.length) return h("p", { className: "quiet" }, "No warnings in the last hour.");
    return h("ul", { className: "rows" }, warnings.slice(0, EVENTS_MAX).map((event) => h("li", { key: event.metadata.uid },
      h("time", { className: "quiet" }, age(time(event))), h("strong", null, event.reason),
      reference(event.involvedObject), h("span", { className: "clip", title: event.message }, event.message))));
  };

  const capacity = (name) => live.get(NODE).all.reduce((sum, node) => sum + quantity(node.status?.allocatable?.[name]), 0);
  const graphs = () => {
    const now = usage.history.at(-1);
    const samples = history.samples.length > 1 || namespace ? history.samples : usage.history;
    const series = [{ name: "↓", values: valuesOf(usage.history, "received") }, { name: "↑", values: valuesOf(usage.history, "sent") }];
    return h("div", { className: "graphs" }, usageCards(samples, capacity),
      !isForbidden(NODE) && card(["Node network", now && h("span", { className: "quiet" }, `↓ ${rate(now.received)}  ↑ ${rate(now.sent)}`)], message(usage.error) || chart({ series, format: rate })));
  };

  const nodes = () => h("ul", { className: "rows meters" }, live.get(NODE).all.slice(0, ROWS_MAX).map((node) => {
    const [{ name }, { allocatable = {} } = {}] = [node.metadata, node.status];
    const { cpu, memory, fs } = usage.nodes.get(name) || {};
    return h("li", { key: name }, dot(nodeHealth(node).level), h("a", { href: linkTo(NODE, "", name) }, name),
      meter("CPU", cpu, quantity(allocatable.cpu)), meter("Memory", memory, quantity(allocatable.memory)), meter("Disk", fs?.usedBytes, fs?.usedBytes + fs?.availableBytes));
  }));

  const busiest = () => {
    const all = [...usage.pods].filter(([key]) => !namespace || key.startsWith(`${namespace}/`)).sort(([, a], [, b]) => b.cpu - a.cpu || b.memory - a.memory);
    return all.length > 0 && card("Busiest pods", h("ul", { className: "rows meters" }, all.slice(0, ROWS_MAX).map(([key, used]) => h("li", { key },
      h("a", { href: linkTo(POD, ...key.split("/")) }, key), [cores(used.cpu), bytes(used.memory), rate(used.received + used.sent)].map((text) => h("span", { className: "number" }, text))))));
  };

  return {
    title: "Overview",
    stop: () => ends.forEach((end) => end()),
    render: () => [
      h("h1", { key: "title" }, "Overview"),
      message(live.get(POD).error || [...live.values()].find((one) => one.error && one.error.code !== 403)?.error),
      h("div", { className: "tiles", key: "tiles" }, tile(NODE, nodeHealth, "Nodes"), tile(POD, podHealth, "Pods"),
        tile(DEPLOYMENT, workloadHealth, "Deployments"), tile(STATEFUL_SET, workloadHealth, "Stateful sets"), tile(DAEMON_SET, workloadHealth, "Daemon sets")),
      h("div", { key: "graphs" }, graphs()),
      h("div", { className: "columns", key: "lists" },
        h("div", { className: "stack" }, card("Needs attention", attention()), card("Recent warnings", events())),
        h("div", { className: "stack" }, live.get(NODE).items.size > 0 && card("Nodes", nodes()), busiest())),
    ],
  };
}
