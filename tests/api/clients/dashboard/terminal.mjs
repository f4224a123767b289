// @ts-check
// Typing into a terminal. The server has no node, so the test is the other end of the WebSocket.

import assert from "node:assert/strict";
import { until } from "../browser.mjs";
import { PHONE, pod } from "./common.mjs";

const STDIN = 0;
const STDOUT = 1;

/** @param {browser.Tools} tools */
export async function terminal({ check, create, page, at, signIn }) {
  /** @type {browser.WebSocketRoute[]} */
  const shells = [];
  let received = "";
  await page.routeWebSocket(/\/exec\?/, (shell) => {
    shells.push(shell);
    shell.onMessage((frame) => { if (frame[0] === STDIN) received += Buffer.from(frame).subarray(1).toString(); });
  });
  /** @param {string} text */
  const write = (text) => shells.at(-1).send(Buffer.concat([Buffer.of(STDOUT), Buffer.from(text)]));

  const browser = await page.context().newCDPSession(page);
  /** @param {string} text */
  const compose = (text) => browser.send("Input.imeSetComposition", { text, selectionStart: text.length, selectionEnd: text.length });
  /**
   * A key that an input method takes for itself. Phones report every key like this.
   * @param {string} key
   */
  const swallowedKey = (key) => browser.send("Input.dispatchKeyEvent", { type: "rawKeyDown", key, windowsVirtualKeyCode: 229 });

  /**
   * What the shell gets from `type`.
   * @param {() => Promise<void>} type
   */
  async function sentBy(type) {
    received = "";
    await type();
    await page.keyboard.press("Escape");
    await until("the last key", () => received.endsWith("\x1b"));
    return received.slice(0, -1);
  }

  create(pod("shell"));
  await signIn();
  await at("#/o/core/v1/pods/terminal/shell/terminal");
  await page.waitForSelector(".console textarea:focus");
  await until("the connection", () => shells.length > 0);
  write("$ ");
  await page.waitForSelector(".terminal:has-text('$')");

  await check("a terminal sends each key once", async () => {
    const sent = await sentBy(async () => {
      await page.keyboard.type("ls /");
      for (const key of ["Backspace", "Tab", "ArrowUp", "Control+c", "Enter"]) await page.keyboard.press(key);
    });
    assert.equal(sent, "ls /\x7f\t\x1b[A\x03\r");
  });

  await check("a terminal sends what an input method commits, and not its drafts", async () => {
    const sent = await sentBy(async () => {
      for (const draft of ["n", "に", "にほん"]) await compose(draft);
      await page.waitForSelector(".typing span:text-is('にほん')");
      await swallowedKey("Enter");
      await page.keyboard.insertText("日本");
      await compose("´");
      await page.keyboard.insertText("é");
    });
    assert.equal(sent, "日本é");
  });

  await check("a terminal takes text and deletions from the keyboard of a phone", async () => {
    const erase = () => page.evaluate(() => document.execCommand("delete"));
    const sent = await sentBy(async () => {
      // The first deletion is of a character that was typed earlier.
      for (const edit of [erase, () => page.keyboard.insertText("cd"), erase, () => page.keyboard.insertText("p")]) {
        await swallowedKey("Unidentified");
        await edit();
      }
    });
    assert.equal(sent, "\x7fcd\x7fp");
  });

  await check("a terminal gives wide characters two cells and accents none", async () => {
    received = "";
    write("\r日本e\u0301\x1b[6n");
    await until("the position of the cursor", () => received);
    assert.equal(received, "\x1b[1;6R");
  });

  await check("a narrower window cuts no output off", async () => {
    const line = `${"output ".repeat(12)}end`;
    write(`\r\n${line}\r\n$ `);
    await page.waitForSelector(`.terminal:has-text('${line}')`);
    await page.setViewportSize(PHONE);
    await until("the new size", async () => (await page.locator(".terminal div").last().textContent()).length < line.length);
    assert.ok((await page.locator(".terminal").textContent()).includes(line));
  });

  await check("a shell outlasts a look at another tab", async () => {
    await page.click("[role=tab]:text-is('Summary')");
    await page.waitForSelector("h2:text-is('Containers')");
    await page.click("[role=tab]:text-is('Terminal')");
    await page.waitForSelector(".terminal:has-text('日本')");
    assert.equal(shells.length, 1);
  });
}
