// Shares, moved dead letters, and retries without dependencies.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { button, changeAnswer, launchChromium, openPage, press, runShownCommand, see } from "./support/browser.js";
import { addFailedJobs, addJobs, startCluster } from "./support/cluster.js";

const SHARE = `-https://example.org/<img src=x onerror=alert(1)>?a=1&b='+%20,#`.padEnd(4096, "w");

let cluster, browser;
before(async () => {
  cluster = await startCluster();
  browser = await launchChromium(cluster.token);
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const open = (t, place, options) => openPage(t, browser, `${cluster.page}#/${place}`, options);
const counts = async (queue) => (await cluster.get(`/queues/${queue}`)).by_status;
const claim = async (queue, max) =>
  (await cluster.post("/work/claim_batch", { node_id: "w1", queues: [queue], max, lease_ms: 600_000 })).items;
const assertFits = async (page) => assert.ok(await page.evaluate("document.documentElement.scrollWidth <= innerWidth"));

async function addDeadLetters(queue, count, target) {
  await cluster.put(`/queues/${target}`, { private: true });
  await cluster.put(`/queues/${queue}`, { dead_letters_to: target });
  await addJobs(cluster, queue, count, { max_attempts: 1 });
  for (const { work_id, token } of await claim(queue, count)) await cluster.post("/work/fail", { work_id, token, error: "HTTP 500" });
}

test("a paused share links to its jobs, and is resumed alone", async (t) => {
  await cluster.put("/queues/mail", { share_max_leased: 1, share_rate: 1, share_rate_period_ms: 3_600_000 });
  await addJobs(cluster, "mail", 3, { share: SHARE });
  await addJobs(cluster, "other", 2, { queue: "mail", share: "ann@example.org" });
  await cluster.post("/queues/mail/pause", { share: SHARE, for_ms: 3_600_000 });
  await claim("mail", 1);
  const page = await open(t, "queues/mail", { viewport: { width: 390, height: 800 } });
  await see(page, /Rate limit resets in .*, at its concurrency limit of 1/);
  await assertFits(page);
  assert.match(await page.locator(".callout").innerText(), /^.{0,400}is paused.{0,600}$/s);
  const row = page.locator(".shares li", { hasText: "Paused for another" });
  await row.getByRole("link").click();
  await page.getByRole("link", { name: /^Pending|^Waiting/ }).click();
  await press(page, "Cancel…");
  await press(page, "Cancel 3 jobs");
  await see(page, "3 jobs cancelled");
  await assertFits(page);
  assert.deepEqual(await counts("mail"), { cancelled: 3, claimed: 1, pending: 1 });
  await page.goto(`${cluster.page}#/queues/mail`);
  await press(row, "Resume…");
  await press(page, "Resume the share");
  await row.waitFor({ state: "detached" });
  assert.deepEqual(
    (await cluster.get("/queues/mail/shares")).shares.map(({ share }) => share),
    ["ann@example.org"],
  );
});

test("a typed share filter is part of the command", async (t) => {
  await addFailedJobs(cluster, "typed", 2, () => "down", { share: SHARE });
  await addFailedJobs(cluster, "untyped", 1, () => "down", { share: "-a b" });
  const page = await open(t, "jobs?state=failed");
  await page.getByLabel("Filter jobs").fill("share:-a b");
  await page.keyboard.press("Enter");
  await see(page, "1 matching");
  await press(page, "Retry…");
  await runShownCommand(page, cluster);
  assert.deepEqual([await counts("typed"), await counts("untyped")], [{ failed: 2 }, { pending: 1 }]);
});

test("dead letters move back, unless their source is gone", async (t) => {
  await addDeadLetters("hooks", 4, "dead");
  await addDeadLetters("gone", 1, "dead");
  await cluster.send("DELETE", "/queues/gone");
  const page = await open(t, "jobs/hooks-1");
  await see(page, /Dead letter of\s*hooks/);
  await press(page, "Move back");
  await see(page, "hooks-1 moved back to hooks");
  await page.goto(`${cluster.page}#/jobs?queue=dead`);
  await page.getByLabel("Select hooks-2").check();
  await press(page, "Move back…");
  await runShownCommand(page, cluster);
  await press(page, "Close");
  await page.goto(`${cluster.page}#/queues/dead`);
  await see(page, "Edit limits…");
  await press(page, "Move back…");
  await press(page, "Move back");
  await see(page, "2 jobs moved back, 1 skipped");
  assert.deepEqual([await counts("hooks"), await counts("dead")], [{ pending: 4 }, { pending: 1 }]);
});

test("the command of a dead-letter queue moves its jobs back", async (t) => {
  await addDeadLetters("source", 2, "target");
  const page = await open(t, "queues/target");
  await press(page, "Move back…");
  await runShownCommand(page, cluster);
  assert.deepEqual(await counts("source"), { pending: 2 });
});

test("an attempt shows why it was released, and links to no unknown worker", async (t) => {
  await addJobs(cluster, "snoozed", 1, { share: SHARE, group: SHARE, unique: SHARE });
  const [{ work_id, token }] = await claim("snoozed", 1);
  await cluster.post("/work/release", { work_id, token, reason: "<b>HTTP 429</b>" });
  const page = await openPage(t, browser);
  await changeAnswer(page, `/work/get/${work_id}`, ({ attempts }) => ({ node_id: "-", attempts: [{ ...attempts[0], node_id: "-" }] }));
  await page.goto(`${cluster.page}#/jobs/${work_id}`);
  await see(page, "released by the worker: <b>HTTP 429</b>");
  await assertFits(page);
  assert.equal(await page.locator('a[href="#/workers/-"]').or(button(page, "Move back")).count(), 0);
  await page.unrouteAll({ behavior: "wait" });
});

test("a refused retry offers to ignore the dependencies", async (t) => {
  await addFailedJobs(cluster, "orphan", 2, () => "a dependency expired");
  const page = await open(t, "jobs/orphan-1");
  // A real dependency takes an hour to leave the state. The real status, 400, would fail any test.
  const json = { error: "Its dependency is gone.", code: "invalid_argument", details: { field: "ignore_dependencies" } };
  await page.route("**/work/retry", (route) =>
    route.request().postDataJSON().ignore_dependencies ? route.continue() : route.fulfill({ status: 422, json }),
  );
  await press(page, "Retry");
  await runShownCommand(page, cluster);
  await press(page, "Close");
  await page.goto(`${cluster.page}#/jobs/orphan-2`);
  await see(page, "queue get orphan-2");
  await press(page, "Edit and retry…");
  await press(page, "Save and retry");
  await press(page, "Ignore dependencies and retry");
  await see(page, "orphan-2 retried");
  assert.deepEqual(await counts("orphan"), { pending: 2 });
});

test("a misconfigured queue is a problem with a link", async (t) => {
  await cluster.put("/queues/public", { private: true });
  await cluster.put("/queues/leaky", { dead_letters_to: "public" });
  await cluster.put("/queues/public", { private: false });
  const page = await open(t, "overview");
  await page.locator(".remedy", { hasText: "public" }).getByRole("link", { name: "Open the queue" }).click();
  await see(page, "Edit limits…");
});
