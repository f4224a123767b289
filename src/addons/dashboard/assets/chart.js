// A small chart of values over time, with ticks at round values and times.

import { h } from "./dom.js";
import { bytes, clock, cores, rate } from "./format.js";

const WIDTH = 300;
const HEIGHT = 84;
const INTERVALS_MAX = 4;
const TIME_STEPS_MS = [1, 2, 5, 10, 15, 30, 60].map((minutes) => minutes * 60_000);

/** @typedef {{format: (value: number) => string, smallest: number, base: number, steps: number[]}} Unit */

export const CORES = { format: cores, smallest: 0.001, base: 10, steps: [1, 2, 5] };
export const BYTES = { format: bytes, smallest: 1, base: 2, steps: [1] };
export const RATE = { format: rate, smallest: 1, base: 10, steps: [1, 2, 5] };

/**
 * Round values from 0 to at least `highest`.
 * @param {number} highest
 * @param {Unit} unit
 * @returns {number[]}
 */
function valueTicks(highest, { smallest, base, steps }) {
  for (let magnitude = smallest; ; magnitude *= base) {
    const step = steps.map((one) => one * magnitude).find((one) => one * INTERVALS_MAX >= highest);
    if (step) return Array.from({ length: Math.max(1, Math.ceil(highest / step)) + 1 }, (_, at) => at * step);
  }
}

function timeTicks(from, to) {
  const step = TIME_STEPS_MS.find((one) => one * INTERVALS_MAX >= to - from) || to - from;
  const ticks = [];
  for (let time = Math.ceil(from / step) * step; time <= to; time += step) ticks.push(time);
  return ticks;
}

/**
 * @param {{series: {name: string, values: {time: number, value: number}[]}[], unit: Unit}} data all series have the same times
 */
export function chart({ series, unit }) {
  const times = series[0].values.map((one) => one.time);
  if (times.length < 2) return h("div", { className: "chart empty" }, "Collecting data …");

  const to = times.at(-1);
  // At least a minute, so that there is a tick.
  const from = Math.min(times[0], to - TIME_STEPS_MS[0]);
  const ticks = valueTicks(Math.max(...series.flatMap(({ values }) => values.map((one) => one.value || 0))), unit);
  const x = (time) => Number((((time - from) / (to - from)) * WIDTH).toFixed(1));
  const y = (value) => (HEIGHT - (value / ticks.at(-1)) * HEIGHT).toFixed(1);

  const line = (values) => values.map((one, at) => `${at ? "L" : "M"}${x(one.time)} ${y(one.value)}`).join("");
  const describe = (at) => series.map((one) => `${one.name} ${unit.format(one.values.at(at).value)}`).join(" · ");
  const slot = (x(to) - x(times[0])) / (times.length - 1);
  const hairline = { "vector-effect": "non-scaling-stroke" };

  return h("figure", { className: "chart" },
    h("div", { className: "axis" }, ticks.toReversed().map((value) => h("span", null, value ? unit.format(value) : "0"))),
    h("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": describe(-1) },
      h("path", { className: "grid", d: ticks.map((value) => `M0 ${y(value)}H${WIDTH}`).join(""), ...hairline }),
      series.map((one, at) => [
        h("path", { className: `area s${at}`, d: `${line(one.values)}L${x(to)} ${HEIGHT}L${x(times[0])} ${HEIGHT}Z` }),
        h("path", { className: `line s${at}`, d: line(one.values), ...hairline }),
      ]),
      times.map((time, at) => h("rect", { x: x(time) - slot / 2, width: slot, height: HEIGHT },
        h("title", null, `${clock(time)} ${describe(at)}`)))),
    h("div", { className: "times" }, timeTicks(from, to).map((time) =>
      h("span", { style: { "--at": `${(100 * x(time)) / WIDTH}%` } }, clock(time)))),
    h("figcaption", null, series.map((one, at) =>
      h("span", null, h("i", { className: `swatch s${at}` }), one.name, " ", h("b", null, unit.format(one.values.at(-1).value))))));
}
