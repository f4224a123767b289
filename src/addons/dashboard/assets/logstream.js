// @ts-check
// Follows the log of a container across its restarts and across broken connections, without repeating a line.

import { lines, pathOf, request } from "./api.js";
import { POD } from "./kinds.js";

export const FIRST_LINES = 1_000;
const LINES_MAX = 10_000;
const PAUSE_MS = 1_000;
const PAUSE_MAX_MS = 15_000;
const STAMPED = /^(\d{4}-\d\d-\d\dT\S+) (.*)$/s;

/** @typedef {{id: number, time: string, text: string, isNote?: boolean, opensResponse?: boolean}} Line */

/** @param {number} ms */
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/**
 * A time as text that sorts in order. A Date would drop the nanoseconds, which tell lines apart.
 * @param {string} time
 */
function sortable(time) {
  const [, whole, fraction = "", zone] = /^(.{19})(?:\.(\d+))?(.*)$/.exec(time);
  return `${new Date(whole + zone).toISOString().slice(0, 19)}.${fraction.padEnd(9, "0")}Z`;
}

/**
 * Which run of a container the pod reports.
 * @param {ui.Pod} pod
 * @param {string} container
 */
function runOf({ metadata, status = {} }, container) {
  const all = [status.containerStatuses, status.initContainerStatuses, status.ephemeralContainerStatuses].flat();
  const { restartCount = 0, state = {}, lastState = {} } = all.find((one) => one?.name === container) || {};
  const startedAt = (state.running || state.terminated || lastState.terminated)?.startedAt;
  return { uid: metadata.uid, restartCount, startedAt, state, lastExit: lastState.terminated };
}

export class LogStream {
  /**
   * @param {{pod: ui.Pod, container: string, isPrevious: boolean}} source
   * @param {() => void} update
   */
  constructor({ pod, container, isPrevious }, update) {
    this.container = container;
    this.isPrevious = isPrevious;
    this.update = update;
    this.path = pathOf(POD, pod.metadata.namespace, pod.metadata.name, "log");
    this.run = runOf(pod, container);
    /** @type {Line[]} */
    this.lines = [];
    this.count = 0;
    this.newest = "";
    this.error = null;
    this.isReading = true;
    this.abort = new AbortController();
    this.follow();
  }

  stop() { this.abort.abort(); }

  /**
   * All that the API has of the run: the node serves only the file that it has not rotated yet.
   * @param {{hasTimes: boolean}} options
   */
  async whole({ hasTimes }) {
    const response = await this.get({ timestamps: hasTimes });
    return response.blob();
  }

  /**
   * Takes each new version of the pod, and marks where a new run begins.
   * @param {ui.Pod} pod
   */
  observe(pod) {
    const before = this.run;
    const run = (this.run = runOf(pod, this.container));
    if (this.isPrevious || (run.uid === before.uid && run.restartCount <= before.restartCount)) return;

    const exit = run.lastExit ? ` after exit code ${run.lastExit.exitCode} (${run.lastExit.reason})` : "";
    const text = run.uid === before.uid ? `Restart ${run.restartCount}${exit}` : "The pod was replaced";
    // The node serves the new run before the pod reports it, so its first lines may be here already.
    const seam = this.lines.findLastIndex((line) => line.opensResponse);
    const isAhead = seam > 0 && !this.lines[seam - 1].isNote && run.startedAt && this.lines[seam].time >= sortable(run.startedAt);
    this.lines.splice(isAhead ? seam : this.lines.length, 0, { id: (this.count += 1), time: "", text, isNote: true });
  }

  /**
   * @param {object} parameters
   * @returns {Promise<Response>}
   */
  get(parameters) {
    const query = new URLSearchParams({ container: this.container, timestamps: "true", previous: String(this.isPrevious), ...parameters });
    return request(`${this.path}?${query}`, { accept: "*/*", signal: this.abort.signal, raw: true });
  }

  async follow() {
    const { signal } = this.abort;
    const phase = () => `${this.run.uid} ${this.run.restartCount} ${Object.keys(this.run.state)}`;
    let pause = PAUSE_MS;

    while (!signal.aborted) {
      const before = { phase: phase(), count: this.count };
      const failure = await this.read().catch((error) => error);
      if (signal.aborted) return;

      // A browser reports a connection that breaks as a TypeError. The next attempt tells whether the server is gone.
      this.error = failure instanceof TypeError ? null : failure;
      this.isReading = false;
      this.update();
      if (this.isPrevious || failure?.code === 401 || failure?.code === 403) return;

      // A container that does not run writes nothing: the pod tells when that changes.
      const isSettled = !failure || failure.code === 400 || failure.code === 404;
      pause = this.count > before.count ? PAUSE_MS : Math.min(pause * 2, PAUSE_MAX_MS);
      for (let waited = 0; !signal.aborted && phase() === before.phase; waited += PAUSE_MS) {
        if (waited >= pause && (this.run.state.running || !isSettled)) break;
        await sleep(PAUSE_MS);
      }
    }
  }

  async read() {
    const known = this.newest;
    // The API takes whole seconds, so the lines of the last second come again.
    const start = known ? { sinceTime: `${known.slice(0, 19)}Z`, tailLines: LINES_MAX } : { tailLines: FIRST_LINES };
    const response = await this.get({ follow: !this.isPrevious, ...start });
    Object.assign(this, { error: null, isReading: true });
    this.update();

    let opensResponse = true;
    for await (const line of lines(response.body)) {
      // The node's own complaints have no time.
      const [, stamp, text = line] = STAMPED.exec(line) || [];
      const time = stamp ? sortable(stamp) : "";
      if (stamp ? time <= known : text === this.lines.at(-1)?.text) continue;

      this.lines.push({ id: (this.count += 1), time, text, opensResponse });
      opensResponse = false;
      if (time > this.newest) this.newest = time;
      if (this.lines.length > LINES_MAX) this.lines.shift();
      this.update();
    }
  }
}
