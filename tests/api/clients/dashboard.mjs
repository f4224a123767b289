// Uses the dashboard in headless Chromium, as somebody with a kubeconfig does.
//
//   SKIFF_BINARY=… [ONLY=editor,logs] node tests/api/clients/dashboard.mjs FOLDER_WITH_NODE_MODULES
//
// Needs chromium on PATH and playwright-core. Prints how many checks passed and failed.
// The checks are grouped in the files of dashboard/. Each group has a page and a namespace of its own; `ONLY` names those to run.
// `TIMEOUT_MS` is how long a check waits for the page.

import assert from "node:assert/strict";
import { until, withDashboard } from "./browser.mjs";
import { access } from "./dashboard/access.mjs";
import { actions } from "./dashboard/actions.mjs";
import { details } from "./dashboard/details.mjs";
import { diagnosis } from "./dashboard/diagnosis.mjs";
import { editor } from "./dashboard/editor.mjs";
import { logs } from "./dashboard/logs.mjs";
import { status } from "./dashboard/status.mjs";
import { terminal } from "./dashboard/terminal.mjs";
import { tour } from "./dashboard/tour.mjs";
import { usage } from "./dashboard/usage.mjs";

const GROUPS = [tour, access, details, editor, logs, status, terminal, usage, actions, diagnosis];
const only = process.env.ONLY?.split(",");
let passed = 0;
let failed = 0;

async function check(name, test) {
  try {
    await test();
    passed += 1;
    console.log(`ok ${name}`);
  } catch (error) {
    failed += 1;
    console.log(`FAILED ${name}: ${error.message}`);
  }
}

async function run(group, { kubectl, newPage, url }) {
  const namespace = group.name;
  kubectl(["create", "namespace", namespace]);
  await until("the service account", () => kubectl(["get", "serviceaccount", "default", "-n", namespace]));

  const page = await newPage();
  const errors = [];
  page.setDefaultTimeout(Number(process.env.TIMEOUT_MS || 60_000));
  page.on("pageerror", (error) => errors.push(error.stack));

  const own = (args, input) => kubectl([...args, "-n", namespace], input);
  await group({
    check, kubectl, own, page, url,
    at: (hash) => page.goto(url.split("#")[0] + hash),
    create: (...items) => own(["create", "-f", "-"], JSON.stringify({ apiVersion: "v1", kind: "List", items })),
    signIn: async (token) => {
      await page.goto("about:blank");
      await page.goto(token ? `${url.split("#")[0]}#token=${token}` : url);
      await page.waitForSelector("h1:has-text('Overview')");
    },
  });

  await check(`no script failed in ${group.name}`, () => assert.deepEqual(errors, []));
  await page.close();
}

await withDashboard(async (dashboard) => {
  for (const group of GROUPS.filter(({ name }) => !only || only.includes(name))) {
    await run(group, dashboard).catch((error) => check(`the setup of ${group.name}`, () => { throw error; }));
  }
}).catch((error) => check("the setup", () => { throw error; }));
console.log(`${passed} passed, ${failed} failed, 0 skipped`);
process.exitCode = failed || !passed ? 1 : 0;
