// @ts-check
// The status page, with the server's own report, and with reports of troubles that a single test server does not have.

import assert from "node:assert/strict";

const version = "v1.36.2+skiff0.2.0";
/** @type {ui.Report} */
const BARE = {
  version, time: "2026-01-01T12:00:00Z", healthy: true,
  machine: { name: "n1", role: "server", dataDir: "/var/lib/skiff", running: true },
  api: { url: "https://192.0.2.1:6443", reachable: true },
  datastore: null, servers: [], nodes: null, snapshots: null, certificates: [], disk: null, problems: [],
};
/** @type {ui.Report} */
const TROUBLED = {
  ...BARE, healthy: false, datastore: "embedded",
  servers: [{ name: "n1", address: "192.0.2.1:6443", version, role: "leader", state: "up" }],
  nodes: { total: 1, ready: 0, items: [{ name: "n2", ready: false, cordoned: false, version, address: "192.0.2.2" }] },
  snapshots: { directory: "/snapshots", count: 1, last: { name: "one.gz", time: "2026-01-01T09:00:00Z", bytes: 2048 }, next: null },
  certificates: [{ name: "server-ca", expires: "2026-01-11T12:00:00Z", status: "Expiring" }, { name: "broken", expires: null, status: "Unreadable" }],
  disk: { path: "/var/lib/skiff", capacityBytes: 2 ** 32, availableBytes: 2 ** 30, usedPercent: 75 },
  problems: [{ severity: "error", reason: "NodeNotReady", subject: "node/n2", message: "node n2 is <b>not</b> Ready", remedy: "Run `skiff status` on n2." }],
};

/** @param {browser.Tools} tools */
export async function status({ check, page, signIn }) {
  /** @param {(route: browser.Route) => unknown} answer */
  async function show(answer) {
    await page.route("**/v1-skiff/status", answer);
    await signIn();
    await page.click("nav a:text-is('Status')");
  }

  await check("the status shows the report of the server", async () => {
    // Other groups leave nodes that never become Ready, so the verdict depends on which of them have run.
    const response = page.waitForResponse("**/v1-skiff/status");
    await show((route) => route.continue());
    const { healthy } = await (await response).json();
    assert.equal(typeof healthy, "boolean");
    await page.waitForSelector(`h1 .badge:text-is('${healthy ? "Healthy" : "Unhealthy"}')`);

    const text = await page.locator("main").innerText();
    for (const part of ["leader", "server-ca", "free of"]) {
      assert.ok(text.includes(part), `${part} is missing`);
    }
  });

  await check("the status shows each problem with its remedy, and the state of the cluster", async () => {
    await show((route) => route.fulfill({ json: TROUBLED }));
    await page.waitForSelector("h1 .badge:text-is('Unhealthy')");
    await page.waitForSelector("li:has-text('is <b>not</b> Ready'):has(a[href$='nodes/-/n2']) code:text-is('skiff status')");

    const text = await page.locator("main").innerText();
    for (const part of [version, "leader", "0 of 1 ready", "3h ago, 2 KiB", "in 10d", "Unreadable", "1 GiB free of 4 GiB"]) {
      assert.ok(text.includes(part), `${part} is missing`);
    }
  });

  await check("the status leaves out what the server does not know", async () => {
    await show((route) => route.fulfill({ json: BARE }));
    await page.waitForSelector("h1 .badge:text-is('Healthy')");
    assert.deepEqual(await page.locator("main h2").allTextContents(), ["Problems", "Server n1"]);
  });

  await check("a server that stops answering is no longer called healthy", async () => {
    await page.route("**/v1-skiff/status", (route) => route.abort());
    await page.waitForSelector("[role=alert]:has-text('cannot be reached')");
    assert.equal(await page.locator("h1 .badge").count(), 0);
  });
}
