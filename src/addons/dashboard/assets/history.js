// The last hour of CPU and memory usage, from the server's metrics API.

import { h } from "./dom.js";
import { pathOf, request } from "./api.js";
import { BYTES, CORES, chart } from "./chart.js";
import { percent } from "./format.js";
import { card } from "./parts.js";

const STEP_SECONDS = 15;

/** Adds histories of `[seconds, millicores, KiB]` that were sampled at different moments. */
function sum(histories) {
  const times = histories.flatMap((points) => (points.length ? [points[0][0], points.at(-1)[0]] : []));
  const sums = [];
  for (let time = Math.max(...times), first = Math.min(...times); time >= first; time -= STEP_SECONDS) {
    const points = histories.map((all) => all.findLast(([at]) => at <= time && at > time - 3 * STEP_SECONDS)).filter(Boolean);
    const total = (column) => points.reduce((all, point) => all + point[column], 0);
    if (points.length) sums.unshift({ time: time * 1000, cpu: total(1) / 1000, memory: total(2) * 1024 });
  }
  return sums;
}

/** Follows the total of the selected nodes or pods. `samples` stays empty if the server has no history. */
export function followHistory(resource, { namespace, name, labelSelector = "" }, update) {
  const path = `${pathOf({ ...resource, group: "metrics.k8s.io", version: "v1beta1" }, namespace, name)}?${new URLSearchParams({ history: true, labelSelector })}`;
  const read = async () => {
    const histories = await request(path).catch((error) => error);
    followed.isDenied = histories?.code === 403;
    // Another metrics server ignores the parameter.
    followed.samples = Array.isArray(histories) ? sum(histories) : [];
    update();
  };
  const timer = setInterval(() => document.hidden || read(), STEP_SECONDS * 1000);
  const followed = { samples: [], isDenied: false, stop: () => clearInterval(timer) };
  read();
  return followed;
}

export const valuesOf = (samples, field) => samples.map((one) => ({ time: one.time, value: one[field] }));

/** Cards for CPU and memory. `capacity(field)` is 0 if there is none. */
export function usageCards(samples, capacity = () => 0) {
  return [["CPU", "cpu", CORES, "Used"], ["Memory", "memory", BYTES, "Working set"]].map(([title, field, unit, name]) => {
    const now = samples.at(-1)?.[field];
    const total = capacity(field);
    const share = now !== undefined && total > 0 && h("span", { className: "quiet" },
      h("b", null, percent(now, total)), ` of ${unit.format(total)}${unit === CORES ? " cores" : ""}`);
    return card([title, share], chart({ series: [{ name, values: valuesOf(samples, field) }], unit }));
  });
}
