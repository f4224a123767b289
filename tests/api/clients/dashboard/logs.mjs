// @ts-check
// The log of a container. The server has no node, so the test answers for the kubelet and writes the pod's status.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { until } from "../browser.mjs";
import { pod } from "./common.mjs";

const START = Date.parse("2026-01-01T00:00:00Z");
/** @param {number} seconds */
const timeAt = (seconds) => new Date(START + seconds * 1000).toISOString();

/**
 * What a kubelet answers when a log holds these lines.
 * @type {(lines: {time: string, text: string}[], query: URLSearchParams) => string}
 */
function answer(lines, query) {
  const since = lines.filter(({ time }) => !query.has("sinceTime") || Date.parse(time) >= Date.parse(query.get("sinceTime")));
  const tail = query.has("tailLines") ? since.slice(-query.get("tailLines")) : since;
  return tail.map(({ time, text }) => `${query.get("timestamps") === "true" ? `${time} ` : ""}${text}\n`).join("");
}

/** @param {browser.Tools} tools */
export async function logs({ check, own, create, page, at, signIn }) {
  /** @type {{time: string, text: string}[]} */
  let lines = [];
  await page.route(/\/pods\/\w+\/log\?/, (route) => route.fulfill({ body: answer(lines, new URL(route.request().url()).searchParams) }));

  const shown = () => page.locator(".logs .screen > div").allTextContents();
  /** @type {(name: string, fields: Partial<ui.ContainerStatus>) => void} */
  const report = (name, fields) => {
    const containerStatuses = [{ name: "main", image: "app:1", imageID: "", ready: true, restartCount: 0, ...fields }];
    own(["patch", "pod", name, "--subresource=status", "--type=merge", "-p", JSON.stringify({ status: { phase: "Running", containerStatuses } })]);
  };

  create(pod("crashing"), pod("talkative"));
  await signIn();

  await check("a log goes on after a broken connection, without repeating a line", async () => {
    report("crashing", { state: { running: { startedAt: timeAt(0) } } });
    lines = [{ time: timeAt(1.1), text: "one" }];
    await at("#/o/core/v1/pods/logs/crashing/logs");
    await page.waitForSelector(".screen >> text=one");

    lines.push({ time: timeAt(1.2), text: "two" });
    await page.waitForSelector(".screen >> text=two");
    assert.deepEqual(await shown(), ["one", "two"]);
  });

  await check("a log goes on when its container restarts, and marks the place", async () => {
    const lastState = { terminated: { exitCode: 3, reason: "Error", startedAt: timeAt(0), finishedAt: timeAt(2) } };
    report("crashing", { state: { waiting: { reason: "CrashLoopBackOff" } }, lastState });
    await page.waitForSelector("[role=status]:has-text('Waiting for the container: CrashLoopBackOff')");

    lines = [{ time: timeAt(11), text: "again" }];
    report("crashing", { restartCount: 1, state: { running: { startedAt: timeAt(10) } }, lastState });
    await until("the next run", async () => (await shown()).length >= 4);
    assert.deepEqual(await shown(), ["one", "two", "Restart 1 after exit code 3 (Error)", "again"]);
  });

  await check("a long log says that its end is shown, and Download saves every line", async () => {
    lines = Array.from({ length: 2_500 }, (_, index) => ({ time: timeAt(index), text: `line ${index}` }));
    report("talkative", { state: { running: { startedAt: timeAt(0) } } });
    await at("#/o/core/v1/pods/logs/talkative/logs");
    await page.waitForSelector("[role=status]:has-text('the last 1,000 lines shown')");

    const [download] = await Promise.all([page.waitForEvent("download"), page.click("button:text-is('Download')")]);
    assert.equal(download.suggestedFilename(), "talkative-main.log");
    assert.equal(readFileSync(await download.path(), "utf8"), lines.map(({ text }) => `${text}\n`).join(""));
  });
}
