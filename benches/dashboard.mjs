// Measures the dashboard's first meaningful paint with an empty cache, and scrolling through a list of pods.
//
//   SKIFF_BINARY=… [PODS=5000] [RUNS=7] tools/lab/isolate node benches/dashboard.mjs FOLDER_WITH_NODE_MODULES
//
// Needs chromium on PATH and playwright-core.

import { pods, withDashboard } from "../tests/api/clients/browser.mjs";

const PODS = Number(process.env.PODS || 5000);
const RUNS = Number(process.env.RUNS || 7);
const quantile = (values, share) => [...values].sort((a, b) => a - b)[Math.floor((values.length - 1) * share)];
const row = (name, ms) => console.log(`| ${name.padEnd(56)} | ${ms.toFixed(1).padStart(8)} ms |`);

/** In the page: notes the time of the frame after the overview first shows a count from the API. */
function observePaint() {
  window.painted = new Promise((done) => {
    const observer = new MutationObserver(() => {
      if (!/\d/.test(document.querySelector(".tiles")?.textContent)) return;
      observer.disconnect();
      requestAnimationFrame(() => done(performance.now()));
    });
    observer.observe(document, { subtree: true, childList: true, characterData: true });
  });
}

/** In the page: opens the list, and scrolls 100 pixels a frame in its middle. */
async function scroll(count) {
  const frame = () => new Promise(requestAnimationFrame);
  const started = performance.now();
  location.hash = "#/r/core/v1/pods";
  const timeUntil = async (test) => {
    while (!test()) await frame();
    return performance.now() - started;
  };
  const first = await timeUntil(() => document.querySelector("td.name"));
  const all = await timeUntil(() => document.querySelector("h1 small").textContent === String(count));
  const table = document.querySelector(".table");
  table.scrollTop = table.scrollHeight / 3;
  const times = [];
  for (; times.length <= 300; table.scrollTop += 100) times.push(await frame());
  return { first, all, frames: times.slice(1).map((time, at) => time - times[at]) };
}

await withDashboard(async ({ kubectl, newPage, url }) => {
  // A new window keeps the browser busy for a moment.
  for (const [where, pauseMs] of [["a new window", 0], ["an open window", 1_500]]) {
    const paints = [];
    for (let run = 0; run < RUNS; run += 1) {
      const page = await newPage();
      await page.addInitScript(observePaint);
      await page.waitForTimeout(pauseMs);
      await page.goto(url);
      paints.push(await page.evaluate(() => window.painted));
      await page.close();
    }
    row(`first meaningful paint in ${where}, median of ${RUNS}`, quantile(paints, 0.5));
  }

  kubectl(["create", "-f", "-"], pods(PODS));
  const page = await newPage();
  await page.goto(url);
  await page.waitForSelector(`.tile:has-text('0/${PODS}')`, { timeout: 120_000 });
  const { first, all, frames } = await page.evaluate(scroll, PODS);
  row(`list of ${PODS} pods: first rows`, first);
  row(`list of ${PODS} pods: complete`, all);
  for (const percent of [50, 95, 100]) row(`scrolling: frame time, p${percent} (60 Hz is 16.7)`, quantile(frames, percent / 100));
});
