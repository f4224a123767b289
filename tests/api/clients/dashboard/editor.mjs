// @ts-check
// The editor keeps the user's work, and shows YAML with colours and line numbers.

import assert from "node:assert/strict";
import { until } from "../browser.mjs";
import { DESKTOP, PHONE, object } from "./common.mjs";

/** @param {browser.Tools} tools */
export async function editor({ check, own, create, page, at, signIn }) {
  const field = page.locator(".editor textarea");
  /** @param {string} text */
  const holds = (text) => until(`${text} in the editor`, async () => (await field.inputValue()).includes(text));
  /** @type {(from: string | RegExp, to: string) => Promise<void>} */
  const edit = async (from, to) => field.fill((await field.inputValue()).replace(from, to));
  /** @param {string} label */
  const press = (label) => page.click(`button:text-is('${label}')`);
  /** @type {(name: string) => ui.Strings} */
  const stored = (name) => JSON.parse(own(["get", "configmap", name, "-o", "json"])).data;
  /** @type {(name: string, data: ui.Strings) => string} */
  const changeElsewhere = (name, data) => own(["patch", "configmap", name, "-p", JSON.stringify({ data })]);

  /** @type {(name: string, data?: ui.Strings) => Promise<void>} */
  async function open(name, data = { first: "a", second: "b" }) {
    create(object("v1", "ConfigMap", name, { data }));
    await at(`#/o/core/v1/configmaps/editor/${name}/yaml`);
    await holds(`name: ${name}`);
  }

  await signIn();

  await check("an edit is carried over to what somebody else has changed", async () => {
    await open("conflict");
    await edit("first: a", "first: mine");
    changeElsewhere("conflict", { second: "theirs" });
    await press("Review change");
    await page.waitForSelector("[role=status]:has-text('carried over')");
    await press("Apply");
    await page.waitForSelector("text=Applied.");
    assert.deepEqual(stored("conflict"), { first: "mine", second: "theirs" });
  });

  await check("a change to the same line after the review is shown before it is overwritten", async () => {
    await open("overlap");
    await edit("first: a", "first: mine");
    await press("Review change");
    await page.waitForSelector(".diff");
    changeElsewhere("overlap", { first: "theirs" });
    await press("Apply");
    await page.waitForSelector("[role=status]:has-text('also in lines that you edited')");
    await page.waitForSelector(".diff .removed:has-text('first: theirs')");
    assert.equal(stored("overlap").first, "theirs");

    await press("Apply");
    await page.waitForSelector("text=Applied.");
    assert.equal(stored("overlap").first, "mine");
  });

  await check("an edit outlasts another tab and another page, until it is discarded", async () => {
    await open("draft");
    await edit("first: a", "first: mine");
    await page.click("[role=tab]:text-is('Summary')");
    await page.waitForSelector("h2:text-is('Data')");
    await page.click("[role=tab]:has(.draft)");
    await holds("first: mine");

    await page.click("nav a:text-is('Secrets')");
    await page.waitForSelector("h1:has-text('Secrets')");
    await page.goBack();
    await holds("first: mine");

    await press("Discard");
    await page.click("dialog [type=submit]");
    await holds("first: a");
  });

  await check("without an edit, the tab shows the current version", async () => {
    await page.click("[role=tab]:text-is('Summary')");
    changeElsewhere("draft", { second: "newer" });
    await page.waitForSelector("pre:text-is('newer')");
    await page.click("[role=tab]:text-is('YAML')");
    await holds("second: newer");
  });

  await check("an edit outlasts the end of the session", async () => {
    const token = await page.evaluate(() => sessionStorage.getItem("skiff.token"));
    await edit("first: a", "first: mine");
    await page.evaluate(() => sessionStorage.setItem("skiff.token", "expired"));
    await press("Review change");
    await page.fill("textarea[name=token]", token);
    await press("Sign in");
    await holds("first: mine");
  });

  await check("YAML has colours, and line numbers that follow the text", async () => {
    await open("long", Object.fromEntries(Array.from({ length: 300 }, (_, index) => [`key-${index + 100}`, "value"])));
    await page.waitForSelector(".code .key:text-is('apiVersion')");
    await page.waitForSelector(".code .gutter div:text-is('1')");

    const last = (await field.inputValue()).split("\n").length;
    await field.evaluate((area) => { area.scrollTop = area.scrollHeight; });
    await page.waitForSelector(`.code .gutter div:text-is('${last}')`);
  });

  await check("Review and Apply stay in sight with a long object, also on a phone", async () => {
    /** @param {string} label */
    async function assertInSight(label) {
      await page.waitForSelector(`button:text-is('${label}'):enabled`);
      for (const top of [0, 1e6]) {
        const isOnTop = await page.locator(`button:text-is('${label}')`).evaluate((button, y) => {
          scrollTo(0, y);
          const box = button.getBoundingClientRect();
          return document.elementFromPoint(box.x + box.width / 2, box.y + box.height / 2) === button;
        }, top);
        assert.ok(isOnTop, `${label} is out of sight`);
      }
    }

    await edit(/: value/g, ": other");
    for (const screen of [PHONE, DESKTOP]) {
      await page.setViewportSize(screen);
      await assertInSight("Review change");
      await press("Review change");
      await assertInSight("Apply");
      await press("Edit");
    }
  });
}
