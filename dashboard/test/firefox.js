// The essentials in the system's Firefox, or the one in FIREFOX. Playwright needs its own build, so Puppeteer drives it.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import puppeteer from "puppeteer-core";
import { findProgram } from "./support/browser.js";
import { addFailedJobs, addJobs, finishJobs, startCluster, until } from "./support/cluster.js";
import { addHostileData, PLACES } from "./support/hostile.js";

const OFFLINE_PREFERENCES = {
  "app.normandy.enabled": false,
  "app.update.auto": false,
  "app.update.disabledForTesting": true,
  "browser.region.network.url": "",
  "datareporting.healthreport.uploadEnabled": false,
  "datareporting.policy.dataSubmissionEnabled": false,
  "dom.push.connection.enabled": false,
  "extensions.update.enabled": false,
  "media.gmp-manager.updateEnabled": false,
  "network.captive-portal-service.enabled": false,
  "network.connectivity-service.enabled": false,
  "toolkit.telemetry.enabled": false,
};

const problems = [];
let cluster, browser, page;
before(async () => {
  cluster = await startCluster();
  await addHostileData(cluster);
  const executablePath = process.env.FIREFOX ?? findProgram("firefox-esr");
  browser = await puppeteer.launch({
    browser: "firefox",
    executablePath,
    acceptInsecureCerts: true,
    extraPrefsFirefox: OFFLINE_PREFERENCES,
    defaultViewport: { width: 1280, height: 900 },
    timeout: 60_000,
  });
  page = await browser.newPage();
  page.on("pageerror", (error) => problems.push(error.message));
  await page.goto(cluster.page);
  await (await page.waitForSelector("input[name=token]")).type(`${cluster.token}\n`);
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const go = (place) => page.evaluate((hash) => (location.hash = hash), `#/${place}`);
const see = (text) => until(`the page shows "${text}"`, () => page.evaluate((text) => document.body.innerText.includes(text), text));

/** Finds a button that nothing covers, and clicks it in the same step: an answer that arrives in between may move it. */
function press(label) {
  const click = (label) => {
    const button = [...document.querySelectorAll("button")].find(({ innerText }) => innerText === label);
    if (!button) return false;
    button.scrollIntoView({ block: "center" });
    const { x, y, width, height } = button.getBoundingClientRect();
    if (!button.contains(document.elementFromPoint(x + width / 2, y + height / 2))) return false;
    button.click();
    return true;
  };
  return until(`the page has the button "${label}"`, () => page.evaluate(click, label));
}

test("Firefox shows every page", async () => {
  for (const [place, text] of Object.entries(PLACES)) {
    await go(place);
    await see(text);
  }
  assert.deepEqual(problems, []);
});

test("Firefox retries an error group, one job first", async () => {
  await addFailedJobs(cluster, "hooks", 5, () => "connection refused");
  await go("overview");
  await press("Retry 5…");
  await press("Try one first");
  await finishJobs(cluster, "hooks", 1);
  await press("Retry the other 4");
  await see("4 jobs retried");
  assert.deepEqual((await cluster.get("/queues/hooks")).by_status, { pending: 4, completed: 1 });
});

test("Firefox follows the event stream", async () => {
  await go("events?show=jobs");
  await see("Listening");
  await addJobs(cluster, "live", 1);
  await see("live-1 was added");
});
