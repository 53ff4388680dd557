// Starts the system's Chromium, or the one in CHROMIUM.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium } from "playwright-core";
import { CLEAN_ENV, QUEUE_BIN } from "./cluster.js";

const FLAGS = [
  "--disable-gpu",
  "--disable-quic",
  "--no-first-run",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
];

export function findProgram(name) {
  const path = process.env.PATH.split(delimiter)
    .map((folder) => join(folder, name))
    .find(existsSync);
  return path ?? assert.fail(`${name} isn't installed`);
}

/** With an access token, the pages of `openPage` are signed in. */
export async function launchChromium(token) {
  // Chromium's sandbox doesn't work for root.
  const browser = await chromium.launch({
    executablePath: process.env.CHROMIUM ?? findProgram("chromium"),
    args: FLAGS,
    chromiumSandbox: process.getuid() !== 0,
  });
  return Object.assign(browser, { token });
}

/** Opens a page until the end of the test. An exception in the page, an `alert` or a violation of its policy fails the test. */
export async function openPage(test, browser, url, { sendsBadInput, ...options } = {}) {
  const page = await browser.newPage({ viewport: { width: 1280, height: 900 }, ignoreHTTPSErrors: true, ...options });
  if (browser.token) await page.addInitScript((token) => sessionStorage.setItem("token /", token), browser.token);
  const problems = [];
  page.on("pageerror", (error) => problems.push(error.message));
  page.on("dialog", (dialog) => {
    problems.push(`alert: ${dialog.message()}`);
    // An open alert would block the page, and the test with it.
    dialog.dismiss().catch(() => {});
  });
  page.on("console", (message) => {
    // Some tests provoke failed calls. A malformed one is a bug, unless the test has typed it.
    const isMalformed = message.text().includes("status of 400") && !sendsBadInput;
    const isFailedCall = message.text().startsWith("Failed to load resource") && !isMalformed;
    if (message.type() === "error" && !isFailedCall) problems.push(`${message.text()} ${message.location().url}`);
  });
  test.after(async () => {
    await page.close();
    assert.deepEqual(problems, []);
  });
  if (url) await page.goto(url);
  return page;
}

export const button = (scope, name) => scope.getByRole("button", { name, exact: typeof name === "string" });

/** The page drops a click at the place of the last one for this long. */
const DOUBLE_CLICK_MS = 520;
let lastPress = { at: 0, x: 0, y: 0 };

/** Returns the centre of a button, once a click there no longer counts as the second of a double click. */
async function aimAt(target) {
  await target.scrollIntoViewIfNeeded().catch(() => {});
  const { x, y, width, height } = (await target.boundingBox()) ?? lastPress;
  const centre = { x: x + width / 2, y: y + height / 2 };
  if (Math.hypot(centre.x - lastPress.x, centre.y - lastPress.y) < 40)
    await sleep(Math.max(0, lastPress.at + DOUBLE_CLICK_MS - Date.now()));
  return centre;
}

export async function press(scope, name) {
  const centre = await aimAt(button(scope, name));
  await button(scope, name).click();
  lastPress = { ...centre, at: Date.now() };
}

/** Clicks twice at one place, 200 ms apart, whatever is there by then. */
export async function doubleClick(scope, name) {
  const target = button(scope, name);
  const { x, y } = await aimAt(target);
  const page = target.page();
  await page.evaluate(() => addEventListener("click", (event) => (window.clickedAt = event.timeStamp), { capture: true, once: true }));
  await target.click();
  await sleep(200);

  // On a stalled machine the second click would come too late for the page's own timer, so it then has the system's click count.
  // Only the page knows when the first click came, because `click()` may return much later.
  const elapsedMs = await page.evaluate(() => performance.now() - window.clickedAt);
  const clickCount = elapsedMs < 300 ? 1 : 2;
  await page.mouse.down({ clickCount });
  await page.mouse.up({ clickCount });
  lastPress = { x, y, at: Date.now() };
}

/** Lets the page's next change reach the server, but drops its response. */
export async function loseNextResponse(page) {
  let isLost = false;
  await page.route("**/*", async (route) => {
    const request = route.request();
    if (isLost || request.method() === "GET" || request.postDataJSON().dry_run) return route.fallback();
    isLost = true;
    await route.fetch();
    await route.abort();
  });
}

export const see = (scope, text) => scope.getByText(text).first().waitFor();

/** Fills the open dialog's fields, by their labels. */
export async function fill(page, values) {
  for (const [label, value] of Object.entries(values))
    await page
      .getByRole("dialog")
      .getByLabel(new RegExp(`^${label}`))
      .fill(value);
}

/** Changes a node's real answer, for states that are hard to reach on purpose. */
export function changeAnswer(page, path, change) {
  return page.route(`**${path}?*`, async (route) => {
    const answer = await (await route.fetch()).json();
    await route.fulfill({ json: { ...answer, ...change(answer) } });
  });
}

/** Runs the command that the open dialog shows. */
export async function runShownCommand(page, cluster) {
  const command = await page.locator("dialog .command code").innerText();
  const env = { ...CLEAN_ENV, QUEUE_ADDR: cluster.nodes[0].url, QUEUE_ACCESS_TOKEN: cluster.token };
  execFileSync("sh", ["-c", `queue() { "$0" "$@"; }; ${command}`, QUEUE_BIN], { env, stdio: "pipe" });
}
