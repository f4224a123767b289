// @ts-check
// Usage in lists and charts. The server has no node, so the test answers for the metrics API.

import assert from "node:assert/strict";
import { pod } from "./common.mjs";

const USED = { calm: { cpu: "3m", memory: "900Mi" }, eager: { cpu: "1500000000n", memory: "20Mi" } };
const END_SECONDS = Date.parse("2026-01-01T12:07:00Z") / 1000;
/** An hour that peaks at 730 millicores and 357 MiB. */
const HISTORY = Array.from({ length: 240 }, (_, at) => [END_SECONDS - (239 - at) * 15, 491 + at, (118 + at) * 1024]);

/** @param {browser.Tools} tools */
export async function usage({ check, create, page, at, signIn }) {
  const items = Object.entries(USED).map(([name, used]) => ({ metadata: { namespace: "usage", name }, containers: [{ usage: used }] }));
  await page.route(/\/apis\/metrics\.k8s\.io\//, (route) => route.fulfill({ json: route.request().url().includes("history") ? [HISTORY] : { items } }));

  create(pod("calm"), pod("eager"), pod("new"));
  await signIn();

  await check("a chart has a header, a legend, and ticks at round values and times", async () => {
    /** @type {(title: string, part: string) => Promise<string[]>} */
    const texts = (title, part) => page.locator(`.card:has(> h2:has-text('${title}')) ${part}`).allTextContents();
    await page.waitForSelector(".chart svg");
    assert.deepEqual(await texts("CPU", ".axis span"), ["800m", "600m", "400m", "200m", "0"]);
    assert.deepEqual(await texts("Memory", ".axis span"), ["384 MiB", "256 MiB", "128 MiB", "0"]);
    assert.deepEqual(await texts("Memory", "figcaption"), ["Working set 357 MiB"]);
    assert.match((await texts("CPU", ".times span")).join(" "), /^(\d\d.(00|15|30|45) ?){4}$/);
  });

  await check("a list of pods shows their usage, and sorts by it", async () => {
    await page.selectOption("select.namespace", "usage");
    await at("#/r/core/v1/pods");
    await page.waitForSelector("tr:has-text('calm'):has(td:text-is('3m')):has(td:text-is('900 MiB'))");

    for (const [column, order] of [["CPU", ["eager", "calm", "new"]], ["Memory", ["calm", "eager", "new"]]]) {
      await page.click(`th button:text-is('${column}')`);
      await page.waitForSelector(`th[aria-sort=descending]:has-text('${column}')`);
      assert.deepEqual(await page.locator("td.name").allTextContents(), order);
    }
  });
}
