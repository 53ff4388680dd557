// The page with access tokens, and behind `queue dashboard`.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, before, test } from "node:test";
import { button, launchChromium, openPage, press, see } from "./support/browser.js";
import { addFailedJobs, CLEAN_ENV, freePort, run, startCluster, until } from "./support/cluster.js";

const tokens = {};
let cluster, browser;
before(async () => {
  browser = await launchChromium();
  cluster = await startCluster({ adminToken: "token-of-the-access-file" });
  for (const [name, scope] of Object.entries({ viewer: "read", program: "work", ann: "admin" })) {
    tokens[name] = (await cluster.post("/tokens", { name, scopes: [scope] })).secret;
  }
  await addFailedJobs(cluster, "mail", 3, () => "mailbox is full", { share: "acme" });
  await cluster.put("/schedules/nightly", { cron: "0 3 1 1 *" });
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

async function signIn(page, token) {
  await page.getByLabel("Access token").fill(token);
  await page.keyboard.press("Enter");
}

async function openAs(t, name, place) {
  const page = await openPage(t, browser, `${cluster.page}#/${place}`);
  await signIn(page, tokens[name]);
  return page;
}

test("a wrong token is refused, and signing out forgets the right one", async (t) => {
  const page = await openPage(t, browser, cluster.page);
  await signIn(page, "a-token-that-nobody-made");
  await see(page.getByRole("alert"), /token/);
  await signIn(page, tokens.ann);
  await press(page, "Sign out");
  await page.getByLabel("Access token").waitFor();
  assert.equal(await page.evaluate(() => sessionStorage.token), "");
});

test("a read-only token gets no buttons", async (t) => {
  const page = await openAs(t, "viewer", "overview");
  await see(page, "read-only");
  const places = {
    overview: "mailbox is full",
    queues: "Longest wait",
    "queues/mail": "Concurrency",
    "jobs?state=failed": "mail-1",
    "jobs/mail-1": "other jobs",
    workers: "worker-1",
    schedules: "nightly",
    "schedules/nightly": "Next runs",
  };
  for (const [place, text] of Object.entries(places)) {
    await page.goto(`${cluster.page}#/${place}`);
    await see(page, text);
    assert.deepEqual(await page.locator("main button.button, main input[type=checkbox]").allInnerTexts(), [], place);
  }
  await page.goto(`${cluster.page}#/events`);
  await see(page, "Listening");
  assert.equal(await button(page, "Audit").count(), 0);
});

test("a token for work gets only the buttons for one job", async (t) => {
  const page = await openAs(t, "program", "jobs/mail-1");
  await see(page, "other jobs");
  assert.deepEqual(await page.locator("main button.button").allInnerTexts(), ["Retry", "Edit and retry…", "Discard…"]);
});

test("an admin sees who paused a queue", async (t) => {
  const page = await openAs(t, "ann", "events");
  await see(page, "Listening");
  await cluster.post("/queues/mail/pause", {}, tokens.ann);
  await see(page, "ann paused queue mail");
  await press(page, "Audit");
  await see(page, "created a token");
  await see(page, "ann paused queue mail");
});

test("usage is shown by share, and downloads with a token", async (t) => {
  const page = await openAs(t, "viewer", "usage");
  await press(page, "Share");
  await page.getByRole("row", { name: /^acme 3 3 / }).waitFor();
  const [download] = await Promise.all([page.waitForEvent("download"), press(page, "Download CSV")]);
  assert.equal(download.suggestedFilename(), "usage-by-share.csv");
  assert.match(readFileSync(await download.path(), "utf8"), /acme,3,3,/);
});

test("behind `queue dashboard`, buttons work without a token", async (t) => {
  const env = { ...CLEAN_ENV, QUEUE_ADDR: cluster.nodes[0].url, QUEUE_ACCESS_TOKEN: tokens.ann };
  const proxy = run(["dashboard", "--port", String(await freePort())], { env, stdio: ["ignore", "pipe", "ignore"] });
  t.after(proxy.kill);
  let output = "";
  proxy.child.stdout.on("data", (chunk) => (output += chunk));
  const [url] = await until("it prints its address", () => output.match(/http:\S+(?=\s)/));
  const page = await openPage(t, browser, new URL(url).origin);
  await see(page, "Open the address that");
  await page.goto(url);
  await page.waitForURL((shown) => !shown.search);
  await page.reload();
  await press(page, "Retry 3…");
  await press(page, "Retry 3 jobs");
  await see(page, "3 jobs retried");
  assert.equal((await cluster.get("/queues/mail")).by_status.pending, 3);
  assert.deepEqual(await page.context().cookies(), []);
});
