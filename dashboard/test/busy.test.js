// On three busy servers with a second operator, an action does no more than the page said, and the page says what is true.
import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { after, before, test } from "node:test";
import { button, fill, launchChromium, loseNextResponse, openPage, press, see } from "./support/browser.js";
import { addFailedJobs, addJobs, finishJobs, startCluster, until } from "./support/cluster.js";
import { addAndClaim, addFailedWorkflow, claim } from "./support/jobs.js";
import { startTraffic } from "./support/traffic.js";

let cluster, browser, traffic;
before(async () => {
  cluster = await startCluster({ size: 3 });
  browser = await launchChromium(cluster.token);
});
after(async () => {
  await traffic?.stop();
  await Promise.all([browser?.close(), cluster?.stop()]);
});

const open = (t, place, options) => openPage(t, browser, `${cluster.page}#/${place}`, options);
const counts = async (queue) => (await cluster.get(`/queues/${queue}`)).by_status;
const dialogOf = (page) => page.getByRole("dialog");

test("the Overview shows the largest error groups, and one error is one group", async (t) => {
  const frames = ["charge", "pay", "connect"].map((name) => `  File "/srv/app/${"lib/".repeat(30)}shop.py", line 7, in ${name}\n    go()`);
  const trace = (index) => `ConnectionError: no route for order ${index + 1}\n${frames.join("\n")}`;
  await addFailedJobs(cluster, "orders", 200, trace);
  await addFailedJobs(cluster, "letters", 25, (index) => `${["paper", "ink", "stamp", "glue", "pen"][index % 5]} is out`);
  const page = await open(t, "overview");
  const first = page.locator(".errors li").first();
  await see(first, "ConnectionError: no route for order #");
  await see(first, "in connect");

  await press(first, "Retry 200…");
  await press(page, "Retry 200 jobs");
  await see(page, "200 jobs retried");
  assert.deepEqual(await counts("orders"), { pending: 200 });
});

test("with 100 jobs arriving, becoming due and failing each second, no bulk action changes more than its button said", async (t) => {
  await cluster.put("/queues/moved", {});
  traffic = startTraffic(cluster, 100);
  const pending = "queue=arriving&state=pending";
  const actions = [
    { verb: "Cancel", filter: pending, changed: async () => (await counts("arriving")).cancelled ?? 0 },
    { verb: "Move", filter: pending, changed: async () => (await counts("moved")).pending ?? 0 },
    {
      verb: "Discard",
      filter: "queue=failing&state=failed",
      changed: async () => traffic.failures - ((await counts("failing")).failed ?? 0),
    },
  ];
  await until("jobs fail", () => traffic.failures > 0);
  const page = await open(t, "jobs");

  for (let round = 0; round < 20; round++) {
    const { verb, filter, changed } = actions[round % actions.length];
    const before = await traffic.between(changed);
    await page.goto(`${cluster.page}#/jobs?${filter}`);
    await press(page, `${verb}…`);
    if (verb === "Move") await fill(page, { "New queue": "moved" });
    const label = await button(dialogOf(page), new RegExp(`^${verb} [\\d,]+ jobs?$`)).innerText();

    const seen = traffic.failures;
    await until("more jobs match", () => traffic.failures >= seen + 40);
    await press(dialogOf(page), label);
    await dialogOf(page).waitFor({ state: "detached" });
    assert.equal((await traffic.between(changed)) - before, Number(label.replace(/\D/g, "")), label);
  }
  await traffic.stop();
  traffic = startTraffic(cluster, 10);
});

test("a purge says that it includes newer jobs", async (t) => {
  await addJobs(cluster, "purged", 2);
  const page = await open(t, "queues/purged");
  await press(page, "Cancel all jobs…");
  await see(dialogOf(page), "2 unfinished jobs, and those that arrive until you confirm");
  await cluster.post("/work/add", { queue: "purged" });
  await press(page, "Cancel all jobs");
  await see(page, "3 jobs of purged cancelled");
  assert.deepEqual(await counts("purged"), { cancelled: 3 });
});

test("a job that has completed while its dialog was open doesn't run again", async (t) => {
  for (const [id, values] of Object.entries({ edited: { Priority: "70" }, unedited: {} })) {
    await addFailedWorkflow(cluster, id);
    const page = await open(t, `jobs/${id}`);
    await press(page, "Edit and retry…");
    await fill(page, values);
    await cluster.post("/work/retry", { work_id: id });
    const call = await claim(cluster, id);
    await call("complete");

    await press(page, "Save and retry");
    await see(page.getByRole("alert"), "has changed since you read it, and is now completed");
    const { state, priority } = await cluster.get(`/work/get/${id}`);
    assert.deepEqual([state, priority], ["completed", 50]);
  }
});

test("a retry after a lost response does nothing, although the page shows the next failure", async (t) => {
  await addFailedWorkflow(cluster, "twice");
  const page = await open(t, "jobs/twice");
  await loseNextResponse(page);
  await press(page, "Retry");
  await see(page, "may or may not");
  const call = await claim(cluster, "twice");
  await call("fail", { retry: false, error: "the second failure" });
  await see(page, "the second failure");

  await press(page, "Retry");
  await see(page, "twice retried");
  assert.deepEqual(await counts("twice"), { failed: 1 });
});

test("a job that is changed between its edit and its retry isn't retried", async (t) => {
  await addFailedWorkflow(cluster, "contested");
  const page = await open(t, "jobs/contested");
  await page.route("**/work/change", async (route) => {
    const response = await route.fetch();
    await cluster.post("/work/change", { work_id: "contested", payload: "theirs" });
    await route.fulfill({ response });
  });
  await press(page, "Edit and retry…");
  await fill(page, { Payload: '"mine"' });
  await press(page, "Save and retry");
  await see(dialogOf(page), "has changed since you read it");
  assert.deepEqual(await counts("contested"), { failed: 1 });
});

test("a trial doesn't repeat a job that another operator has tried", async (t) => {
  await addFailedJobs(cluster, "tried", 3, () => "refused");
  const pages = [await open(t, "queues/tried"), await open(t, "queues/tried")];
  for (const page of pages) await press(page, "Retry 3…");
  await press(pages[0], "Try one first");
  await finishJobs(cluster, "tried", 1);
  await press(pages[1], "Try one first");
  await see(pages[1], "it is already completed");

  await press(pages[1], "Retry the other 2");
  await see(pages[1], "2 jobs retried");
  assert.deepEqual(await counts("tried"), { pending: 2, completed: 1 });
});

test("after a full queue has stopped a bulk action, another press continues it", async (t) => {
  await addFailedJobs(cluster, "narrow", 3, () => "refused");
  await cluster.put("/queues/narrow", { max_jobs: 2 });
  const page = await open(t, "jobs?queue=narrow&state=failed");
  await press(page, "Retry…");
  await press(page, "Retry 3 jobs");
  await see(dialogOf(page), "2 jobs retried, then it stopped");

  await cluster.put("/queues/narrow", { max_jobs: 10 });
  await press(page, "Retry 3 jobs");
  await see(page, "3 jobs retried");
  assert.deepEqual(await counts("narrow"), { pending: 3 });
});

test("an outdated form neither reverts nor recreates a schedule or a queue", async (t) => {
  const put = (cron) => cluster.put("/schedules/nightly", { cron, job: { queue: "reports" } });
  await put("0 3 1 1 *");
  const page = await open(t, "schedules/nightly");
  await press(page, "Edit…");
  await fill(page, { Type: "pdf" });
  await put("0 4 1 1 *");
  await press(page, "Save");
  await see(dialogOf(page), "Schedule nightly has changed since you read it");
  assert.equal((await cluster.get("/schedules/nightly")).schedule.cron, "0 4 1 1 *");

  await cluster.send("DELETE", "/schedules/nightly");
  await press(page, "Save");
  await see(dialogOf(page), "There is no schedule nightly");
  await assert.rejects(cluster.get("/schedules/nightly"), /not_found/);

  await cluster.put("/queues/gone", {});
  await page.goto(`${cluster.page}#/queues/gone`);
  await press(page, "Edit limits…");
  await fill(page, { Concurrency$: "5" });
  await cluster.send("DELETE", "/queues/gone");
  await press(page, "Save");
  await see(dialogOf(page), "There is no queue gone");
  await assert.rejects(cluster.get("/queues/gone"), /not_found/);
});

test("an error in a form names the field by its label", async (t) => {
  await cluster.put("/queues/limited", {});
  const page = await open(t, "queues/limited", { sendsBadInput: true });
  await press(page, "Edit limits…");
  await fill(page, { Concurrency$: "0" });
  await press(page, "Save");
  await see(dialogOf(page), "“Concurrency” must be");
});

test("a dialog names the dependents and the children that change too", async (t) => {
  await addJobs(cluster, "parts", 3);
  await cluster.post("/work/add", { work_id: "assembly", queue: "later", depends_on: ["parts-1", "parts-2"] });
  await cluster.post("/work/children", { work_id: "album", queue: "parts", total: 2, items: Array(2).fill({ queue: "photos" }) });
  const page = await open(t, "jobs/parts-1");
  await press(page, "Cancel…");
  await see(dialogOf(page), "assembly");

  await page.goto(`${cluster.page}#/jobs?queue=parts&state=pending,scheduled`);
  await press(page, "Cancel…");
  for (const text of ["Their children (2) are cancelled too", "Jobs that depend on them (1) fail too", "assembly"])
    await see(dialogOf(page), text);
  await press(page, "Cancel 4 jobs");
  await see(page, "4 jobs cancelled");
  assert.deepEqual([await counts("photos"), await counts("later")], [{ cancelled: 2 }, { failed: 1 }]);
});

test("a completed job runs again only after an explicit choice", async (t) => {
  const call = await addAndClaim(cluster, "done");
  await call("complete");
  const page = await open(t, "jobs?queue=done");
  await page.getByLabel("Select done").check();
  await press(page, "Retry…");
  await see(dialogOf(page), "Completed workflows are skipped, because they would repeat every step");
  assert.ok(await button(page, "Retry 1 job").isDisabled());

  await page.goto(`${cluster.page}#/jobs/done`);
  await press(page, "Retry…");
  assert.ok(await button(page, "Retry the job").isDisabled());
  await page.getByLabel("may be done twice").check();
  await press(page, "Retry the job");
  await see(page, "done retried");
  assert.deepEqual(await counts("done"), { pending: 1 });
});

test("a message with another value is sent after a lost response", async (t) => {
  const call = await addAndClaim(cluster, "cart");
  await call("wait", { name: "next", workflow: true, topics: ["item"] });
  const page = await open(t, "jobs/cart");
  await press(page, "Send message…");
  await loseNextResponse(page);
  await fill(page, { Value: "1" });
  await press(page, "Send the message");
  await see(page, "may or may not");
  await fill(page, { Value: "2" });
  await press(page, "Send the message");
  await see(page, "Message sent");
  assert.equal((await cluster.get("/work/get/cart")).saved.unread_messages.length, 2);
});

test("a browser that would round a number doesn't save a payload", async (t) => {
  await addJobs(cluster, "rounded", 1);
  const page = await open(t, "jobs/rounded-1");
  await page.evaluate(() => delete JSON.rawJSON);
  await press(page, "Edit…");
  await fill(page, { Payload: '{"account": 9007199254740993}' });
  await press(page, "Save");
  await see(dialogOf(page), "This browser could alter numbers in the payload");
  assert.equal((await cluster.get("/work/get/rounded-1")).payload?.account, undefined);
});

test("Back and another sign-in close a dialog", async (t) => {
  await addFailedJobs(cluster, "back", 2, () => "refused");
  const token = cluster.createToken("second", "admin");
  const page = await openPage(t, Object.assign(Object.create(browser), { token, newPage: (it) => browser.newPage(it) }), cluster.page);
  await page.goto(`${cluster.page}#/jobs?queue=back&state=failed`);
  await press(page, "Discard…");
  await dialogOf(page).waitFor();
  await page.goBack();
  await dialogOf(page).waitFor({ state: "detached" });

  await page.goForward();
  await press(page.getByRole("group", { name: "Bulk actions" }), "Discard…");
  await dialogOf(page).waitFor();
  await cluster.send("DELETE", "/tokens/second");
  await page.getByLabel("Access token").fill(cluster.token);
  await press(page, "Sign in");
  await see(page, "2 matching");
  assert.equal(await dialogOf(page).count(), 0);
  assert.deepEqual(await counts("back"), { failed: 2 });
});

test("a discarded job's page says so, and has no buttons", async (t) => {
  await addFailedJobs(cluster, "dropped", 1, () => "refused");
  await cluster.post("/work/discard", { work_id: "dropped-1" });
  const page = await open(t, "jobs/dropped-1");
  await see(page, "This job is no longer in its queue");
  assert.equal(await page.locator(".head .button").count(), 0);
});

test("a schedule shows its days, and its runs in its own zone", async (t) => {
  await cluster.put("/schedules/daily", { cron: "0 9 * * 0-7", time_zone: "Asia/Tokyo", job: { queue: "reports" } });
  const page = await open(t, "schedules/daily", { timezoneId: "UTC" });
  await see(page, "Every day at 09:00 (Asia/Tokyo)");
  await see(page.getByRole("region", { name: "Next runs" }), /^Sun,? \d+ \w+( \d+)?, 09:00 GMT\+9$/);
  await press(page, "Delete…");
  await press(page, "Delete the schedule");
  await page.getByRole("heading", { name: "Schedules" }).waitFor();
});

test("the CSV of usage has the table's rows, and its dates in its name", async (t) => {
  for (const share of ["ann", "bob"]) await addFailedJobs(cluster, `of-${share}`, 1, () => "refused", { share });
  const page = await open(t, "usage?by=share&span=month");
  await page.getByRole("link", { name: "ann" }).click();
  await see(page, "Finished jobs of ann");
  const [download] = await Promise.all([page.waitForEvent("download"), press(page, "Download CSV")]);
  assert.match(download.suggestedFilename(), /^usage-by-share-\d{4}-\d\d-01-to-\d{4}-\d\d-\d\d\.csv$/);
  assert.match(await readFile(await download.path(), "utf8"), /bob/);
  await press(page, "Last month");
  await see(page, "No job has ended in this time");
});

test("output keeps loading while it is scrolled up", async (t) => {
  const call = await addAndClaim(cluster, "chatty");
  const { token } = await cluster.get("/work/get/chatty");
  const isStored = async (item) => (await cluster.post("/work/logs", { items: [item] })).items[0].status === "stored";
  const write = (offset, text) => until("a piece is stored", () => isStored({ work_id: "chatty", token, offset, text }));
  const lines = "line\n".repeat(200);
  await write(0, lines);
  const page = await open(t, "jobs/chatty");
  await see(page.locator("pre.log"), "line");
  await page.locator("pre.log").evaluate((log) => new Promise((resolve) => ((log.onscroll = resolve), log.scrollTo(0, 0))));

  await write(lines.length, "the end\n");
  await call("complete");
  await see(page.locator("pre.log"), "the end");
  assert.equal(await page.locator("pre.log").evaluate((log) => log.scrollTop), 0);
});

test("a queue's page offers to resume a drained worker", async (t) => {
  await addJobs(cluster, "idle", 2);
  await cluster
    .post("/work/claim", { node_id: "only", queues: ["idle"] })
    .then(({ work: { work_id, token } }) => cluster.post("/work/complete", { work_id, token }));
  await cluster.post("/workers/only/drain");
  const page = await open(t, "queues/idle");
  const workers = page.getByRole("region", { name: "Workers" });
  await see(workers, "These workers are drained");
  await press(workers, "Resume");
  await see(page, "only gets jobs again");
  assert.equal((await cluster.get("/workers/only")).draining, false);
});

test("a search finds a job by its id, a field, or a value as the list shows it", async (t) => {
  await cluster.post("/work/add", { work_id: "invoice-7", queue: "found", work_type: "bill", payload: { order: 3005, note: 'a "b"\nc' } });
  const page = await open(t, "jobs?queue=found");
  const filter = page.getByLabel("Filter jobs");
  await filter.fill(String.raw`note="a \"b\"\nc"`);
  await filter.press("Enter");
  await page.waitForURL(/text=/);
  await see(page, "1 matching");

  await filter.fill("invoice-7");
  await filter.press("Enter");
  await page.waitForURL(/jobs\/invoice-7$/);

  await page.keyboard.press("Control+k");
  await page.getByRole("combobox", { name: "Search" }).fill("order=3005");
  await page.keyboard.press("Enter");
  await see(page, "1 matching");
});

test("every page shows that the cluster has no leader", async (t) => {
  await traffic.stop();
  await until("n1 leads", async () => (await cluster.post("/election/transfer", { to: "n1" })).leader_id === "n1");
  const page = await open(t, "overview");
  const others = cluster.nodes.slice(1);
  await Promise.all(others.map((node) => node.kill()));
  t.after(() => others.forEach((node) => node.start()));

  const places = ["overview", "queues", "queues/arriving", "jobs", "jobs/invoice-7", "workers", "schedules", "usage", "events", "cluster"];
  for (const place of places) {
    await page.goto(`${cluster.page}#/${place}`);
    await see(page.locator("main"), "There is no leader");
    await see(page.getByRole("navigation", { name: "Pages" }), "n1, no leader");
    assert.doesNotMatch(await page.locator("main").innerText(), /Start one/, place);
  }
  const lastTerm = page.locator(".tracks > div", { hasText: "n1" }).locator("i").first();
  await until("n1's term has ended", async () => parseFloat(await lastTerm.evaluate((bar) => bar.style.right)) > 0);
});
