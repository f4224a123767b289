// A small chart of values over time.

import { h } from "./dom.js";
import { clock } from "./format.js";

const WIDTH = 300, HEIGHT = 84;

/** `series`: `[{name, values: [{time, value}]}]`. `limit` is drawn as the upper end where it is known. */
export function chart({ series, format, limit = 0 }) {
  const all = series.flatMap((one) => one.values);
  if (series[0].values.length < 2) return h("div", { className: "chart empty" }, "Collecting data …");
  const [from, to] = [all[0].time, all[series[0].values.length - 1].time];
  const top = Math.max(limit, ...all.map((one) => one.value)) * 1.2 || 1;
  const x = (time) => (((time - from) / (to - from || 1)) * WIDTH).toFixed(1);
  const y = (value) => (HEIGHT - (value / top) * HEIGHT).toFixed(1);
  const line = (values) => values.map((one, at) => `${at ? "L" : "M"}${x(one.time)} ${y(one.value)}`).join("");
  const describe = (at) => series.map((one) => `${one.name ? `${one.name} ` : ""}${format(one.values.at(at).value)}`).join(" · ");
  return h("figure", { className: "chart" },
    h("div", { className: "axis" }, h("span", null, format(top)), h("span", null, format(top / 2)), h("span", null, "0")),
    h("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": describe(-1) },
      h("path", { className: "grid", d: [0, 0.5, 1].map((share) => `M0 ${HEIGHT * share}H${WIDTH}`).join(""), "vector-effect": "non-scaling-stroke" }),
      series.map((one, at) => [
        h("path", { className: `area s${at}`, d: `${line(one.values)}L${x(to)} ${HEIGHT}L${x(from)} ${HEIGHT}Z` }),
        h("path", { className: `line s${at}`, d: line(one.values), "vector-effect": "non-scaling-stroke" }),
      ]),
      series[0].values.map(({ time }, at, { length }) => h("rect", { x: x(time) - WIDTH / length / 2, width: WIDTH / length, height: HEIGHT }, h("title", null, `${clock(time)} ${describe(at)}`)))),
    h("figcaption", null, h("span", null, clock(from)), h("span", null, clock(to))));
}
