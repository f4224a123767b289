// @ts-check
// What `skiff status` shows: the servers, nodes, snapshots, certificates and disk, and each problem with its remedy.

import { h } from "./dom.js";
import { request } from "./api.js";
import { age, bytes, count } from "./format.js";
import { BAD, BUSY, GOOD } from "./health.js";
import { NODE } from "./kinds.js";
import { badge, card, dot, facts, grid, linkTo, linkToAll, message, meter, shortName, withCommands } from "./parts.js";

const PATH = "/v1-skiff/status";
const EVERY_MS = 10_000;
/** @type {ui.Strings} */
const LEVELS = { up: GOOD, down: BAD, Valid: GOOD, Expired: BAD, NotYetValid: BAD, Unreadable: BAD };

/** @param {string} word */
const stateBadge = (word) => badge({ level: LEVELS[word] || BUSY, word });
/** @param {string} name */
const nodeLink = (name) => h("a", { href: linkTo(NODE, "", name) }, shortName(name));

/**
 * Measured by the server's clock: the browser's may differ.
 * @type {(time: string, now: string) => ui.View}
 */
function relative(time, now) {
  const text = Date.parse(time) > Date.parse(now) ? `in ${age(now, Date.parse(time))}` : `${age(time, Date.parse(now))} ago`;
  return h("time", { datetime: time, title: new Date(time).toLocaleString() }, text);
}

/** @param {ui.Report["problems"][0]} found */
function problem({ severity, subject, message: text, remedy }) {
  const node = /^node\/(.+)/.exec(subject)?.[1];
  return h("li", null,
    badge(severity === "error" ? { level: BAD, word: "Error" } : { level: BUSY, word: "Warning" }),
    h("div", { className: "grow" }, withCommands(text), remedy && h("div", { className: "quiet" }, withCommands(remedy))),
    node && nodeLink(node));
}

/** @param {ui.Report["nodes"]} nodes */
function nodesCard({ total, ready, items }) {
  /** @param {typeof items[0]} one */
  const health = (one) => (!one.ready ? { level: BAD, word: "Not ready" } : one.cordoned ? { level: BUSY, word: "Cordoned" } : { level: GOOD, word: "Ready" });
  const rows = items.map((one) => [nodeLink(one.name), badge(health(one)), one.address, one.version]);
  return card(["Nodes ", h("small", { className: "quiet" }, `${ready} of ${total} ready`)],
    total ? grid(["Name", "Status", "Address", "Version"], rows) : h("p", { className: "quiet" }, "None"),
    total > items.length && h("p", null, h("a", { href: linkToAll(NODE) }, `All ${count(total, "node")}`)));
}

/** @param {ui.Report} found */
function report({ version, time, machine, api, datastore, servers, nodes, snapshots, certificates, disk, problems }) {
  /** @param {typeof servers[0]} one */
  const server = (one) => [shortName(one.name), stateBadge(one.state), one.role, one.address, one.version];
  /** @param {typeof certificates[0]} one */
  const certificate = (one) => [shortName(one.name), stateBadge(one.status), one.expires && relative(one.expires, time)];

  return h("div", { className: "stack", key: "report" },
    card("Problems", problems.length ? h("ul", { className: "rows" }, problems.map(problem)) : h("p", { className: "all-well" }, dot(GOOD), "None of the servers and nodes. The overview has those of workloads.")),
    h("div", { className: "columns" },
      h("div", { className: "stack" },
        servers.length > 0 && card("Servers", grid(["Name", "State", "Role", "Address", "Version"], servers.map(server))),
        nodes && nodesCard(nodes),
        snapshots && card(`Snapshots on ${machine.name}`, facts([
          ["Last", snapshots.last ? [relative(snapshots.last.time, time), `, ${bytes(snapshots.last.bytes)}`] : "None yet"],
          ["File", snapshots.last?.name],
          ["Next", snapshots.next ? relative(snapshots.next, time) : "Not scheduled"],
          ["Kept", `${snapshots.count} in ${snapshots.directory}`],
        ]))),
      h("div", { className: "stack" },
        card(`Server ${machine.name}`, facts([
          ["Version", version],
          ["API", api.url],
          ["Datastore", datastore],
          ["Data directory", machine.dataDir],
          ["Disk", disk && meter(`${bytes(disk.availableBytes)} free of ${bytes(disk.capacityBytes)}`, disk.usedPercent, 100)],
        ])),
        certificates.length > 0 && card(`Certificates on ${machine.name}`, grid(["Name", "Status", "Expires"], certificates.map(certificate))))));
}

/** @param {() => void} update */
export function status(update) {
  /** @type {{found?: ui.Report, error?: import("./api.js").ApiError}} */
  let state = { found: null, error: null };

  async function read() {
    // An earlier report is dropped: it would call a cluster healthy that no longer answers.
    state = await request(PATH).then((found) => ({ found }), (error) => ({ error }));
    update();
  }

  const failure = () => (state.error?.code === 403
    ? h("p", { className: "notice", role: "alert" }, `You may not see the status. It needs the verb get on the non-resource URL ${PATH}.`)
    : message(state.error));
  /** @param {ui.Report} found */
  const verdict = ({ healthy }) => badge(healthy ? { level: GOOD, word: "Healthy" } : { level: BAD, word: "Unhealthy" });

  const timer = setInterval(() => document.hidden || read(), EVERY_MS);
  read();
  return {
    title: "Status",
    stop: () => clearInterval(timer),
    render: () => [
      h("div", { className: "title", key: "title" }, h("h1", null, "Status ", state.found && verdict(state.found))),
      state.found ? report(state.found) : failure() || h("p", { className: "quiet" }, "Loading …"),
    ],
  };
}
