// Each button changes what it says, and nothing else.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { button, fill, launchChromium, openPage, press, runShownCommand, see } from "./support/browser.js";
import { addFailedJobs, addJobs, finishJobs, startCluster, until } from "./support/cluster.js";
import { DURATIONS, NOT_DURATIONS } from "./support/durations.js";

let cluster, browser;
before(async () => {
  cluster = await startCluster();
  browser = await launchChromium(cluster.token);
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const open = (t, place) => openPage(t, browser, `${cluster.page}#/${place}`);
const counts = async (queue) => (await cluster.get(`/queues/${queue}`)).by_status;

test("a job is added by the form and by its command", async (t) => {
  const page = await open(t, "jobs");
  await press(page, "Add a job…");
  await fill(page, { Queue: "added", Type: "mail", Priority: "70", Delay: "1h", Payload: "{oops" });
  await press(page, "Add the job");
  await see(page.getByRole("alert"), "isn't valid JSON");
  await fill(page, { Payload: `{"to": "O'Hara $HOME"}` });
  await runShownCommand(page, cluster);
  await press(page, "Add the job");
  await see(page, "added to added");
  const jobs = (await cluster.get("/work/list?queue=added")).items.map((job) => [job.state, job.work_type, job.priority, job.payload]);
  assert.deepEqual(jobs, Array(2).fill(["scheduled", "mail", 70, { to: "O'Hara $HOME" }]));
});

test("editing a payload before a retry keeps its numbers exact", async (t) => {
  await cluster.post("/work/add", '{"work_id": "exact", "queue": "edit", "payload": {"id": 9007199254740993, "rate": 1.0, "vat": null}}');
  const { work } = await cluster.post("/work/claim", { node_id: "worker-1", queues: ["edit"] });
  await cluster.post("/work/fail", { work_id: "exact", token: work.token, retry: false, error: "no VAT id" });
  const page = await open(t, "jobs/exact");
  await see(page, "9007199254740993");
  await press(page, "Edit and retry…");
  await fill(page, { Payload: (await page.getByLabel("Payload (JSON)").inputValue()).replace("null", '"DE1"') });
  await press(page, "Save and retry");
  await see(page, "exact changed and retried");
  const job = await cluster.send("GET", "/work/get/exact");
  assert.match(job, /"payload":\{"id":9007199254740993,"rate":1\.0,"vat":"DE1"\}/);
  assert.match(job, /"state":"pending"/);
});

test("selected jobs move, and then all that match", async (t) => {
  // More jobs than one call handles.
  await addJobs(cluster, "old", 350, { tags: { shop: "a:b" } });
  await cluster.post("/work/add", { queue: "old" });
  const page = await open(t, "jobs?queue=old&state=pending&tag=shop:a:b");
  for (const id of ["old-350", "old-348"]) await page.getByLabel(`Select ${id}`).check();
  await press(page, "Move…");
  await fill(page, { "New queue": "picked" });
  await press(page, "Move 2 jobs");
  await see(page, "348 matching");
  assert.deepEqual(
    (await cluster.get("/work/list?queue=picked")).items.map(({ work_id }) => work_id),
    ["old-348", "old-350"],
  );
  await press(page, "Move…");
  await fill(page, { "New queue": "new" });
  await press(page, "Move 348 jobs");
  await see(page, "348 jobs moved to new");
  assert.deepEqual([await counts("old"), await counts("new")], [{ pending: 1 }, { pending: 348 }]);
});

test("the command of a filter affects the same jobs", async (t) => {
  await addFailedJobs(cluster, "shell", 5, (index) => (index < 3 ? "it's $broken" : "other"), { tags: { shop: "acme" } });
  const query = new URLSearchParams({
    state: "failed",
    queue: "shell",
    error: "it's $",
    tag: "shop:acme",
    added_since_ms: Date.now() - 60_000,
  });
  const page = await open(t, `jobs?${query}`);
  await see(page, "3 matching");
  await press(page, "Retry…");
  await runShownCommand(page, cluster);
  assert.deepEqual(await counts("shell"), { pending: 3, failed: 2 });
});

test("a schedule is created, edited, run, paused and deleted", async (t) => {
  const page = await open(t, "schedules");
  const schedule = async () => (await cluster.get("/schedules/nightly")).schedule;
  await press(page, "New schedule…");
  await fill(page, { Name: "nightly", Cron: "0 3 * * mon-fri", "Time zone": "Europe/Berlin", Queue: "reports" });
  await press(page, "Save");
  await see(page, "On weekdays at 03:00 (Europe/Berlin)");
  await press(page, "New schedule…");
  await fill(page, { Name: "nightly", Cron: "1h 30m", "Time zone": "Asia/Tokyo" });
  await press(page, "Save");
  await see(page, "An interval has no time zone");
  await fill(page, { "Time zone": "" });
  await press(page, "Save");
  await see(page, "nightly already exists");
  await page.keyboard.press("Escape");

  await cluster.put("/schedules/nightly", { cron: "0 3 * * *", job: { queue: "reports", priority: 7 } });
  await page.getByRole("link", { name: "nightly" }).click();
  await press(page, "Edit…");
  await fill(page, { Cron: "1000d", Payload: '{"full": true}' });
  await press(page, "Save");
  await see(page, "Every 1000 d");
  assert.deepEqual((await schedule()).job, { queue: "reports", priority: 7, payload: { full: true } });
  await press(page, "Run now");
  await until("the job is added", async () => (await counts("reports")).pending === 1);
  await press(page, "Pause");
  await until("it is paused", async () => (await schedule()).paused);
  await press(page, "Delete…");
  await press(page, "Delete the schedule");
  await see(page, "nightly deleted");
  assert.equal((await cluster.get("/schedules")).count, 0);
});

test("a queue is paused, resumed by Undo, limited and purged", async (t) => {
  await addJobs(cluster, "mail", 3);
  await cluster.put("/queues/mail", { max_jobs: 100, rate_per_second: 9 });
  const page = await open(t, "queues/mail");
  const queue = () => cluster.get("/queues/mail");
  await press(page, "Pause");
  await until("it is paused", async () => (await queue()).paused);
  await press(page, "Undo");
  await until("it is resumed", async () => !(await queue()).paused);
  await press(page, "Edit limits…");
  await page.getByLabel("Concurrency", { exact: true }).pressSequentially("5k");
  await press(page, "Save");
  await see(page.getByRole("alert"), "Concurrency must be a whole number");
  await fill(page, { Concurrency$: "5", Unfinished: "" });
  await press(page, "Save");
  await see(page, "Limits of mail saved");
  const { max_leased, max_jobs, rate_per_second } = await queue();
  assert.deepEqual([max_leased, max_jobs, rate_per_second], [5, null, 9]);
  await press(page, "Cancel all jobs…");
  await press(page, "Cancel all jobs");
  await see(page, "3 jobs of mail cancelled");
  assert.deepEqual(await counts("mail"), { cancelled: 3 });
});

test("a queue gets a maximum age and a queue for dead letters", async (t) => {
  await addJobs(cluster, "ageing", 1);
  const page = await open(t, "queues/ageing");
  await press(page, "Edit limits…");
  await fill(page, { "Give up at the age of": "4d", "Dead letters move to": "ageing-dead", "Attempts before they move": "5" });
  await runShownCommand(page, cluster);
  const { max_age_ms, dead_letters_to, dead_letters_after } = await cluster.get("/queues/ageing");
  assert.deepEqual([max_age_ms, dead_letters_to, dead_letters_after], [345_600_000, "ageing-dead", 5]);
  await press(page, "Close");
  await see(page, "ageing-dead");
  await press(page, "Edit limits…");
  await fill(page, { "Give up at the age of": "36h" });
  await press(page, "Save");
  await see(page, "Limits of ageing saved");
  assert.equal((await cluster.get("/queues/ageing")).max_age_ms, 129_600_000);
  await cluster.post("/work/add", { queue: "ageing", work_id: "ages" });
  await page.goto(`${cluster.page}#/jobs/ages`);
  await see(page, "no limit");
});

test("the limits of shares are edited, and a job says why its share waits", async (t) => {
  await addJobs(cluster, "hosts", 2, { share: "example.org", lease_ms: "1h" });
  const limits = async () => {
    const { share_max_leased, share_rate, share_rate_period_ms } = await cluster.get("/queues/hosts");
    return [share_max_leased, share_rate, share_rate_period_ms];
  };
  const page = await open(t, "queues/hosts");
  await press(page, "Edit limits…");
  await fill(page, { "Concurrency per share": "1", "Rate per share": "100/month" });
  await press(page, "Save");
  await see(page.getByRole("alert"), "Rate per share must be a number of jobs and a period");
  await fill(page, { "Rate per share": "100/1h 30m" });
  await runShownCommand(page, cluster);
  assert.deepEqual(await limits(), [1, 100, 5_400_000]);
  await press(page, "Close");
  await see(page, "100 per");
  await press(page, "Edit limits…");
  await fill(page, { "Rate per share": "7/2h" });
  await press(page, "Save");
  await see(page, "7 per 2h");
  assert.deepEqual(await limits(), [1, 7, 7_200_000]);

  const { work } = await cluster.post("/work/claim", { node_id: "worker-1", queues: ["hosts"] });
  await page.goto(`${cluster.page}#/jobs/hosts-2`);
  await see(page, "Share example.org already runs as many jobs as the limit share_max_leased allows: 1.");
  await cluster.post("/queues/hosts/pause", { share: "example.org", for_ms: "1h" });
  await see(page.locator(".callout"), "queue resume hosts --share example.org");
  await page.goto(`${cluster.page}#/queues`);
  await see(page, "Each share: at most 1 at a time, 7 per 2h");
  await page.getByRole("link", { name: "hosts", exact: true }).click();

  await press(page, "Edit limits…");
  assert.equal(await page.getByLabel("Rate per share").inputValue(), "7/2h");
  await fill(page, { "Rate per share": "" });
  await press(page, "Save");
  await page.getByText("7 per 2h").waitFor({ state: "detached" });
  assert.deepEqual(await limits(), [1, undefined, undefined]);
  // A later test drains this worker.
  await cluster.post("/work/complete", { work_id: work.work_id, token: work.token });
});

test("a job is run now, cancelled and retried", async (t) => {
  await addJobs(cluster, "single", 1, { delay_ms: "1h" });
  const page = await open(t, "jobs/single-1");
  await press(page, "Run now");
  await see(page, "Pending, added");
  await press(page, "Cancel…");
  await press(page, "Cancel the job");
  await press(page, "Retry");
  await see(page, "single-1 retried");
  assert.deepEqual(await counts("single"), { pending: 1 });
});

test("a worker is drained and resumed", async (t) => {
  await addJobs(cluster, "drain", 1);
  await finishJobs(cluster, "drain", 1);
  const page = await open(t, "workers/worker-1");
  await press(page, "Drain");
  await see(page, "Drained, safe to stop");
  await press(page, "Resume");
  await button(page, "Drain").waitFor();
  assert.equal((await cluster.get("/workers/worker-1")).draining, false);
});

test("keys navigate and act, until they are turned off", async (t) => {
  await addJobs(cluster, "keys", 1);
  const page = await open(t, "overview");
  await page.getByRole("heading", { level: 1 }).waitFor();
  await page.keyboard.type("gj");
  await page.getByRole("link", { name: "keys-1" }).waitFor();
  await page.keyboard.type("j\n");
  await page.getByRole("heading", { name: /keys-1/ }).waitFor();
  await page.keyboard.type("/");
  await page.getByRole("combobox").fill("pause keys");
  await page.getByRole("option", { name: /^Pause keys action/ }).waitFor();
  await page.keyboard.press("Enter");
  await see(page, "keys paused");

  await page.keyboard.type("?");
  await page.getByLabel("Use single-key shortcuts").uncheck();
  await page.reload();
  await page.getByRole("heading", { name: /keys-1/ }).waitFor();
  await page.keyboard.type("gq?");
  await page.keyboard.press("Control+k");
  await page.getByRole("dialog", { name: "Search" }).waitFor();
  assert.match(page.url(), /jobs\/keys-1$/);
});

test("Discard and Cancel leave out jobs that arrive while their dialog is open", async (t) => {
  await addFailedJobs(cluster, "late", 3, () => "refused");
  const page = await open(t, "jobs?queue=late&state=failed");
  await see(page, "3 matching");
  await press(page, "Discard…");
  await cluster.post("/work/add", { work_id: "late-failure", queue: "late" });
  const { work } = await cluster.post("/work/claim", { node_id: "worker-1", queues: ["late"] });
  await cluster.post("/work/fail", { work_id: work.work_id, token: work.token, retry: false, error: "refused" });
  await press(page, "Discard 3 jobs");
  await see(page, "3 jobs discarded");
  assert.equal((await counts("late")).failed, 1);

  for (const work_id of ["early-1", "early-2"]) await cluster.post("/work/add", { work_id, queue: "late" });
  await page.goto(`${cluster.page}#/jobs?queue=late&state=pending`);
  await see(page, "2 matching");
  await press(page, "Cancel…");
  await cluster.post("/work/add", { queue: "late" });
  await press(page, "Cancel 2 jobs");
  await see(page, "2 jobs cancelled");
  assert.equal((await counts("late")).pending, 1);
});

test("no action is offered while a part of the filter isn't applied", async (t) => {
  await addFailedJobs(cluster, "unclear", 2, () => "refused");
  const page = await open(t, "jobs?state=failed&queue=other&queue=unclear");
  await see(page.getByRole("alert"), "“queue” is there twice");
  assert.equal(await button(page, "Discard…").count(), 0);
  await press(page, "Remove queue other");
  await button(page, "Discard…").waitFor();
  const field = page.getByLabel("Filter jobs");
  await field.fill("older:1month");
  await button(page, "Discard…").waitFor({ state: "detached" });
  await field.press("Enter");
  await see(page.getByRole("alert"), "needs a duration");
  assert.equal(await button(page, "Discard…").count(), 0);
  await field.fill("newer:1h 30m error:refused");
  await field.press("Enter");
  await button(page, "Remove error refused").waitFor();
  await press(page, "Discard…");
  await runShownCommand(page, cluster);
  assert.equal((await cluster.get("/work/list?queue=unclear&state=failed")).items.length, 0);
});

test("the server reads the durations of the page's table alike", async () => {
  const add = (delay_ms) => cluster.post("/work/add", { queue: "durations", delay_ms });
  for (const text of NOT_DURATIONS) await assert.rejects(add(text), /delay_ms/, text);
  for (const [text, ms] of Object.entries(DURATIONS)) {
    // The hour keeps a short delay from ending before it is read.
    const { work_id } = await add(ms < 3_600_000 ? `1h ${text}` : text);
    const { run_at_ms, added_at_ms } = await cluster.get(`/work/get/${work_id}`);
    assert.equal(run_at_ms - added_at_ms, ms < 3_600_000 ? 3_600_000 + ms : ms, text);
  }
});
