// The page with access tokens and without, behind a proxy, and behind `queue dashboard`.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, before, test } from "node:test";
import { button, launchChromium, openPage, press, see } from "./support/browser.js";
import { addFailedJobs, addJobs, CLEAN_ENV, freePort, run, startCluster, until } from "./support/cluster.js";
import { startProxy } from "./support/proxy.js";

const tokens = {};
let cluster, browser;
before(async () => {
  browser = await launchChromium();
  cluster = await startCluster();
  for (const [name, scope] of Object.entries({ viewer: "read", program: "work", ann: "admin" })) {
    tokens[name] = cluster.createToken(name, scope);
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

/** Presses a button, and returns the name and the text of the file that it saves. */
async function save(page, name) {
  const [download] = await Promise.all([page.waitForEvent("download"), press(page, name)]);
  return `${download.suggestedFilename()}: ${readFileSync(await download.path(), "utf8")}`;
}

async function saveApiAndMetrics(page) {
  await page.getByRole("link", { name: "Cluster" }).click();
  assert.match(await save(page, "API"), /^openapi\.json: \{.*"openapi":/s);
  assert.match(await save(page, "Metrics"), /^metrics\.txt: # /);
}

test("a wrong token is refused, and signing out forgets the right one", async (t) => {
  const page = await openPage(t, browser, cluster.page);
  await signIn(page, "a-token-that-nobody-made");
  await see(page.getByRole("alert"), /token/);
  await signIn(page, tokens.ann);
  await press(page, "Sign out");
  await page.getByLabel("Access token").waitFor();
  assert.equal(await page.evaluate(() => sessionStorage["token /"]), "");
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
    assert.deepEqual(await page.locator("main button.button").allInnerTexts(), [], place);
    // The only checkbox changes the search.
    const ofArchive = await page.getByRole("checkbox", { name: "Include the archive" }).count();
    assert.equal(await page.locator("main input[type=checkbox]").count(), ofArchive, place);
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
  assert.match(await save(page, "Download CSV"), /^usage-by-share-[\d-]+-to-[\d-]+\.csv: .*acme,3,3,/s);
});

test("behind a proxy that drops the port from Host, the page says what to set", async (t) => {
  const isFromDisk = Boolean(process.env.DASHBOARD_FROM_DISK);
  const proxy = await startProxy(await freePort(), cluster.nodes[0], { dropsPort: true, isFromDisk });
  t.after(proxy.close);
  const page = await openPage(t, browser, proxy.url);
  await see(page, "--host-names");
  await see(page, "proxy_set_header Host $http_host;");
  await page.goto(cluster.page);
  assert.equal(await page.getByText("--host-names").count(), 0);
});

test("the page works below a path prefix", async (t) => {
  const isFromDisk = Boolean(process.env.DASHBOARD_FROM_DISK);
  const proxy = await startProxy(await freePort(), cluster.nodes[0], { prefix: "/tools/queue", isFromDisk });
  t.after(proxy.close);
  const page = await openPage(t, browser, proxy.url);
  await see(page, "end the path with a slash");
  await page.goto(`${proxy.url}/#/events?show=jobs`);
  await signIn(page, tokens.ann);
  await see(page, "Listening");
  await addJobs(cluster, "prefix", 1);
  await see(page, "prefix-1 was added");
  await saveApiAndMetrics(page);
  assert.equal(await page.getByText("end the path").count(), 0);
  // Another cluster at the same host doesn't get this token.
  assert.deepEqual(await page.evaluate(() => Object.keys(sessionStorage)), ["token /tools/queue/"]);
});

// Situation: the page was loaded from an open cluster, which is then closed. Claim: it says so, and doesn't expose a token.
test("an open cluster needs no token, and gets no `q1_` token unencrypted", async (t) => {
  const open = await startCluster({ isOpen: true });
  t.after(open.stop);
  await addFailedJobs(open, "mail", 2, () => "mailbox is full");
  const page = await openPage(t, browser, open.page);
  await press(page, "Retry 2…");
  await press(page, "Retry 2 jobs");
  await see(page, "2 jobs retried");
  const sent = [];
  page.on("request", (request) => sent.push(request.headers().authorization));
  await page.route("**/status?*", async (route) => {
    const response = await fetch(`http://${cluster.nodes[0].address}/status`);
    await route.fulfill({ status: response.status, json: await response.json() });
  });
  await see(page.getByRole("alert"), "This cluster is closed");
  await signIn(page, tokens.ann);
  await see(page.getByRole("alert"), "Open the page with https://");
  await page.waitForRequest("**/status?*");
  assert.deepEqual(sent.filter(Boolean), []);
  await page.unrouteAll({ behavior: "wait" });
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
  await saveApiAndMetrics(page);
  assert.deepEqual(await page.context().cookies(), []);
});
