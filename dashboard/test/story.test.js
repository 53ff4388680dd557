// At 3 a.m., 200 jobs have failed with three errors. The page says what, since when and why, and fixes the right ones.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { changeAnswer, launchChromium, openPage, press, see } from "./support/browser.js";
import { addFailedJobs, finishJobs, startCluster } from "./support/cluster.js";

let cluster, browser;
before(async () => {
  cluster = await startCluster();
  browser = await launchChromium(cluster.token);
  await addFailedJobs(cluster, "invoices", 17, (index) => `customer ${index} has no VAT id`);
  // Two groups share a queue, so a button that retried the whole queue would be noticed.
  await addFailedJobs(cluster, "webhooks", 183, (index) =>
    index < 41
      ? `410 Gone: endpoint ${index} was removed`
      : `connect ECONNREFUSED 10.4.2.${index % 9}:443\n    at deliver (deliver.js:48:11)`,
  );
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const failed = async (error) => (await cluster.get(`/work/count?state=failed&error=${error}`)).count;

test("three clicks retry one error group and no other", async (t) => {
  const page = await openPage(t, browser, cluster.page);
  await page.getByRole("heading", { level: 1, name: /200 jobs of 2 queues have failed/ }).waitFor();
  assert.match(
    await page.locator(".errors li").first().innerText(),
    /^142\s+connect ECONNREFUSED.*\s+at deliver.*\s+webhooks · since .*\d\d:\d\d/,
  );
  await press(page, "Retry 142…");
  await see(page, /queue retry --state failed --error-group \w+ --unchanged-since \S+ --limit 142/);
  await press(page, "Try one first");
  await finishJobs(cluster, "webhooks", 1);
  await see(page.getByRole("dialog"), /webhooks-\d+ completed/);
  assert.equal(await failed("ECONNREFUSED"), 141);
  await press(page, "Retry the other 141");
  await see(page, "141 jobs retried");
  assert.deepEqual((await cluster.get("/queues/webhooks")).by_status, { pending: 141, completed: 1, failed: 41 });
  assert.deepEqual([await failed("Gone"), await failed("VAT")], [41, 17]);
  await page.locator(".errors li", { hasText: "ECONNREFUSED" }).waitFor({ state: "detached" });
});

test("a trial that fails again says why", async (t) => {
  const page = await openPage(t, browser, cluster.page);
  await press(page, "Retry 17…");
  await press(page, "Try one first");
  await finishJobs(cluster, "invoices", 1, () => "still no VAT id");
  await see(page, "failed again: still no VAT id");
  assert.equal(await failed("VAT"), 17);
});

test("a filter limits a bulk action, and is in the link", async (t) => {
  const page = await openPage(t, browser, `${cluster.page}#/jobs?state=failed`);
  await page.getByRole("combobox", { name: "Filter jobs" }).fill("error:gone");
  await page.keyboard.press("Enter");
  await see(page, "41 matching");
  await page.reload();
  await see(page, "41 matching");
  await page
    .getByRole("checkbox", { name: /^Select webhooks/ })
    .first()
    .check();
  await press(page, "Discard…");
  await press(page, "Discard 1 job");
  await see(page, "40 matching");
  await press(page, "Retry…");
  await press(page, "Retry 40 jobs");
  await see(page, "40 jobs retried");
  assert.deepEqual([await failed("Gone"), await failed("VAT")], [0, 17]);
});

test("the headline's error is listed, even among larger groups", async (t) => {
  const errors = ["timeout", "refused", "too large", "not found", "forbidden"];
  await addFailedJobs(cluster, "noisy", 15, (index) => errors[index % 5]);
  await addFailedJobs(cluster, "payments", 1, () => "card declined");
  const page = await openPage(t, browser);
  // Which of several troubles is the worst is the server's decision.
  await changeAnswer(page, "/status", ({ troubles }) => ({ troubles: troubles.filter(({ subject }) => subject === "payments") }));
  await page.goto(cluster.page);
  await see(page.locator(".errors li").last(), "card declined");
  await page.unrouteAll({ behavior: "wait" });
});
