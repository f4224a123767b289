// CPU, memory and network use of nodes and pods, read from the kubelets every 15 seconds.

import { request } from "./api.js";
import { objects } from "./live.js";
import { NODE } from "./kinds.js";

const EVERY_MS = 15_000;
const FIRST_MS = 2_000; // rates need two readings, and a line two rates
const SAMPLES_MAX = 240; // an hour
const NODES_MAX = 50; // more would keep the browser busy

/** Sums over the cluster, oldest first: `{time, cpu, memory, received, sent}`. */
export const history = [];
/** What each pod uses, by `namespace/name`: `{cpu, memory, received, sent}` in cores, bytes and bytes a second. */
export let pods = new Map();
/** The same by node. */
export let nodes = new Map();
export let error = null;

const listeners = new Set();
const counters = new Map();
let timer, unsubscribe;

/** Reads while anybody listens. */
export function subscribe(listener) {
  listeners.add(listener);
  if (!timer) {
    unsubscribe = objects(NODE).subscribe(() => {
      if (timer.count === 0) read();
    });
    timer = { id: setInterval(read, EVERY_MS), isBusy: false, count: 0 };
    read();
  }
  return () => {
    listeners.delete(listener);
    if (listeners.size) return;
    clearInterval(timer.id);
    unsubscribe();
    timer = undefined;
  };
}

async function read() {
  const names = objects(NODE).all.slice(0, NODES_MAX).map((node) => node.metadata.name);
  if (!names.length || !timer || timer.isBusy || document.hidden) return;
  timer.isBusy = true;
  timer.count += 1;
  const results = await Promise.allSettled(names.map((name) => request(`/api/v1/nodes/${encodeURIComponent(name)}/proxy/stats/summary`)));
  if (timer) timer.isBusy = false;
  if (timer?.count < 3) setTimeout(read, FIRST_MS);
  const pages = results.filter((one) => one.status === "fulfilled").map((one) => one.value);
  error = pages.length ? null : results[0].reason;
  if (pages.length) take(pages);
  listeners.forEach((listener) => listener());
}

function take(pages) {
  const hasRates = counters.size > 0;
  pods = new Map();
  nodes = new Map();
  const sum = { time: Date.now(), cpu: 0, memory: 0, received: 0, sent: 0 };
  for (const { node, pods: all } of pages) {
    const used = measure(`node ${node.nodeName}`, node);
    nodes.set(node.nodeName, used);
    for (const field of ["cpu", "memory", "received", "sent"]) sum[field] += used[field];
    for (const pod of all || []) {
      const key = `${pod.podRef.namespace}/${pod.podRef.name}`;
      pods.set(key, measure(`pod ${key}`, pod));
    }
  }
  for (const key of counters.keys()) if (key.startsWith("pod ") && !pods.has(key.slice("pod ".length))) counters.delete(key);
  if (hasRates) history.push(sum);
  if (history.length > SAMPLES_MAX) history.shift();
}

function measure(key, { cpu, memory, network, fs }) {
  const now = { time: performance.now(), received: network?.rxBytes || 0, sent: network?.txBytes || 0 };
  const before = counters.get(key);
  counters.set(key, now);
  const seconds = before ? (now.time - before.time) / 1000 : 0;
  const perSecond = (field) => (seconds > 0 && now[field] >= before[field] ? (now[field] - before[field]) / seconds : 0);
  return {
    cpu: (cpu?.usageNanoCores || 0) / 1e9, memory: memory?.workingSetBytes || 0,
    fs, received: perSecond("received"), sent: perSecond("sent"),
  };
}
