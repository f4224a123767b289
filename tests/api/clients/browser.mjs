// A server without a node and a headless Chromium, for the dashboard's tests and benchmark.

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";

export async function until(what, test) {
  for (let tries = 0; tries < 300; tries += 1) {
    try {
      if (await test()) return;
    } catch { /* not yet */ }
    await new Promise((next) => setTimeout(next, 200));
  }
  throw new Error(`timed out waiting for ${what}`);
}

async function freePort() {
  const probe = createServer().listen(0, "127.0.0.1");
  await once(probe, "listening");
  const { port } = probe.address();
  await once(probe.close(), "close");
  return port;
}

/** Starts both, calls `use`, and stops them. `url` signs in as the administrator. */
export async function withDashboard(use) {
  if (!process.env.LAB_ISOLATED) throw new Error("this starts a server: run it under tools/lab/isolate");
  const { chromium } = createRequire(join(resolve(process.argv[2]), "package.json"))("playwright-core");
  const binary = resolve(process.env.SKIFF_BINARY);
  const folder = mkdtempSync(join(tmpdir(), "skiff-dashboard-"));
  const kubeconfig = join(folder, "kubeconfig");
  const skiff = (command, args, input) => execFileSync(binary, [command, "--kubeconfig", kubeconfig, ...args], { input, encoding: "utf8", stdio: "pipe" }).trim();
  const kubectl = (args, input) => skiff("kubectl", args, input);
  const server = spawn(binary, ["server", "--disable-agent", "--data-dir", join(folder, "data"), "--https-listen-port", await freePort(),
    "--bind-address", "127.0.0.1", "--advertise-address", "127.0.0.1", "--write-kubeconfig", kubeconfig], { stdio: ["ignore", "ignore", "inherit"] });
  const exited = once(server, "exit");
  let browser;
  try {
    await until("the server", () => existsSync(kubeconfig) && kubectl(["get", "serviceaccount", "default"]));
    const executablePath = process.env.PATH.split(":").map((place) => join(place, "chromium")).find(existsSync);
    browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"] });
    const newPage = () => browser.newPage({ ignoreHTTPSErrors: true, viewport: { width: 1280, height: 900 } });
    await use({ kubectl, newPage, url: skiff("ui", ["--print-url"]) });
  } finally {
    await browser?.close();
    server.kill();
    await exited;
    rmSync(folder, { recursive: true, force: true });
  }
}

/** A list of pods from `pod-1` on that no scheduler touches. */
export const pods = (length) => JSON.stringify({ apiVersion: "v1", kind: "List", items: Array.from({ length }, (_, at) => ({
  apiVersion: "v1", kind: "Pod", metadata: { name: `pod-${at + 1}` }, spec: { schedulerName: "none", containers: [{ name: "main", image: "none" }] },
})) });
