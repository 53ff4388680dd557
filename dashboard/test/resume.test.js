// Jobs that resume: steps, checkpoints, waits and messages.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { button, fill, launchChromium, openPage, press, see } from "./support/browser.js";
import { startCluster } from "./support/cluster.js";
import { MARKUP } from "./support/hostile.js";

const HOSTILE = "-<img/src=x/onerror=alert(1)>".padEnd(256, "w");

let cluster, browser;
before(async () => {
  cluster = await startCluster();
  browser = await launchChromium(cluster.token);
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const open = (t, place, options) => openPage(t, browser, `${cluster.page}#/${place}`, options);
const saved = (id) => cluster.get(`/work/saved/${id}`);
const assertFits = async (page) => assert.ok(await page.evaluate("document.documentElement.scrollWidth <= innerWidth"));

/** Adds and claims a job. Returns a function that makes a call with its token. */
async function hold(work_id, fields) {
  await cluster.post("/work/add", { work_id, queue: work_id, payload: {}, ...fields });
  return claim(work_id);
}

async function claim(work_id) {
  const [{ token }] = (await cluster.post("/work/claim_batch", { node_id: "w1", queues: [work_id], max: 1 })).items;
  return (verb, body) => cluster.post(`/work/${verb}`, { work_id, token, ...body });
}

test("a waiting job shows what it has saved, and takes its message", async (t) => {
  const call = await hold("order");
  for (let n = 0; n < 12; n++) await call("save", { step: `part ${n}`, value: n });
  await call("save", { number: 1, value: { epoch: 41 } });
  await call("wait", { name: "approval" });
  const page = await open(t, "jobs?state=scheduled");
  await see(page, "no deadline");
  await page.getByRole("link", { name: "order", exact: true }).click();
  await see(page, "Waiting for a message with the topic “approval”.");
  await see(page.getByRole("region", { name: "Last checkpoint" }), "epoch");
  await press(page, "Show all 12");
  await see(page, "part 0");
  assert.doesNotMatch(await page.locator("main").innerText(), /\d,\d{3} d|Run now|Start over/);
  await press(page, "Send message…");
  await fill(page, { Value: "yes" });
  await press(page, "Send the message");
  await see(page, "The value isn't valid JSON");
  await fill(page, { Value: '{"by": "ann"}' });
  assert.equal(await page.locator("dialog .command code").innerText(), `queue send order approval --value '{"by":"ann"}'`);
  await press(page, "Send the message");
  await see(page, "Message sent to");
  const resumed = await claim("order");
  assert.deepEqual((await resumed("wait", { name: "approval" })).value, { by: "ann" });
  await see(page, "message received");
});

test("any name fits a phone, a message needs no value, and a sleep can be ended", async (t) => {
  await (
    await hold("phone")
  )("wait", { name: HOSTILE, timeout_ms: 12_600_000 });
  await (
    await hold("nap")
  )("wait", { name: "embargo", timeout_ms: 12_600_000, sleep: true });
  const page = await open(t, "jobs/phone", { viewport: { width: 390, height: 800 } });
  await see(page, "It times out in 3 h.");
  await page.locator(".callout").waitFor();
  await assertFits(page);
  await press(page, "Send message…");
  await press(page, "Send the message");
  await see(page, "Message sent to");
  const resumed = await claim("phone");
  const { status, value = null } = await resumed("wait", { name: HOSTILE });
  assert.deepEqual([status, value], ["signalled", null]);
  await page.goto(`${cluster.page}#/jobs/nap`);
  await press(page, "Wake now");
  await see(page, "woken early");
  assert.equal((await cluster.get("/work/get/nap")).state, "pending");
});

test("Retry keeps the steps, and Start over forgets them", async (t) => {
  const call = await hold("train");
  await call("save", { step: "download", value: 1 });
  await call("wait", { name: "approval" });
  await cluster.post("/work/cancel", { work_id: "train" });
  const page = await open(t, "jobs/train");
  await see(page, "interrupted");
  assert.equal(await button(page, "Send message…").count(), 0);
  await press(page, "Retry");
  await see(page, "Pending, added");
  assert.deepEqual((await saved("train")).steps, { download: 1 });
  await cluster.post("/work/cancel", { work_id: "train" });
  await press(page, "Start over…");
  await press(page, "Forget and retry");
  await see(page, "train starts over");
  assert.deepEqual((await saved("train")).steps, {});
});

const failStep = (call, step, error) =>
  call("save", { step, workflow: true, error: { type: "CarrierError", message: "no such address", attempt: 3, final: true, ...error } });

test("a workflow shows its failed steps, unread messages and restarts", async (t) => {
  const first = await hold("cart");
  await first("restart", { value: { items: 2 } });
  let call = await claim("cart");
  await failStep(call, "ship");
  await failStep(call, HOSTILE, { type: HOSTILE, message: HOSTILE, attempt: 1, final: false, retry_in_ms: 12_600_000 });
  for (const topic of ["chekout", "chekout"]) await cluster.post("/work/send", { work_id: "cart", topic });
  await call("wait", { name: "update", workflow: true, topics: ["checkout", HOSTILE] });
  const page = await open(t, "jobs/cart", { viewport: { width: 390, height: 800 } });
  await see(page, "Waiting for a message with the topic “checkout” or");
  for (const text of ["CarrierError: no such address", "attempt 3", `${HOSTILE}: ${HOSTILE}`, "The next attempt is in 3"]) {
    await see(page.getByRole("region", { name: "Failed steps" }), text);
  }
  await see(page, "1 restart");
  assert.equal(await page.getByRole("region", { name: "Unread messages" }).getByText("chekout").count(), 2);
  assert.equal(await page.locator("main img").count(), 0);
  await assertFits(page);
  await press(page, "Send message…");
  await fill(page, { Value: "7" });
  assert.equal(await page.locator("dialog .command code").innerText(), "queue send cart checkout --value 7");
  await press(page, "Send the message");
  await see(page, "Message sent to cart");
  call = await claim("cart");
  await call("complete");
  await see(page, "The job dropped 3 unread messages.");
  assert.equal(await button(page, "Start over…").count(), 0);
  await press(page, "Retry…");
  await see(page.getByRole("dialog"), "A workflow repeats every step");
});

test("a failed workflow shows which steps a retry runs again, and forces a retry only after consent", async (t) => {
  const call = await hold("saga");
  for (const step of ["ship", "refund"]) await failStep(call, step);
  await call("fail", { error: "step refund failed", retry: false, forget: ["refund"] });
  const page = await open(t, "jobs/saga");
  const rows = page.getByRole("region", { name: "Failed steps" }).getByRole("listitem");
  await see(rows.filter({ hasText: "ship" }), "replays this error");
  await see(rows.filter({ hasText: "refund" }), "runs this step again");
  await press(rows.filter({ hasText: "ship" }), "Retry this step…");
  await press(page, "Retry the step");
  await see(page.getByRole("dialog").getByRole("listitem"), "refund");
  assert.ok(await button(page, "Force the retry").isDisabled());
  assert.equal(await page.locator("dialog .command code").innerText(), "queue retry saga --only=ship --force");
  await press(page, "Close");

  await press(page, "Start over…");
  await press(page, "Forget and retry");
  await see(page.getByRole("dialog"), "saga has already acted on this outcome");
  await press(page, "Close");
  assert.equal((await cluster.get("/work/get/saga")).state, "failed");

  await press(rows.filter({ hasText: "ship" }), "Retry this step…");
  await press(page, "Retry the step");
  await page.getByRole("checkbox", { name: "I have checked these steps" }).check();
  await press(page, "Force the retry");
  await see(page, "saga retried");
  assert.deepEqual(Object.keys((await saved("saga?workflow=true")).errors), ["refund"]);
});

test("a stopped workflow shows its reason and its started step, is a problem, and can be retried", async (t) => {
  let call = await hold("deployed");
  await call("proceed", { step: HOSTILE, called: [] });
  await call("release");
  const stop = async () => {
    call = await claim("deployed");
    assert.equal((await call("proceed", { step: "ship", called: [] })).status, "stopped");
  };
  // Each stop doubles the delay, so that the job stays scheduled during the test.
  for (let stops = 0; stops < 8; stops++) {
    await stop();
    await cluster.post("/work/retry", { work_id: "deployed" });
  }
  await stop();
  const page = await open(t, "overview", { viewport: { width: 390, height: 800 } });
  await see(page.locator("main"), "1 workflow is stopped");
  await page.getByRole("link", { name: "Show scheduled jobs" }).click();
  await page.getByRole("link", { name: "deployed", exact: true }).click();
  await see(page.getByRole("region", { name: "Stopped" }), /Roll the code back.*changed/s);
  await see(page.getByRole("region", { name: "Started steps" }), "interrupted");
  assert.deepEqual([await button(page, "Run now").count(), await page.locator("main img").count()], [0, 0]);
  await assertFits(page);
  await press(page, "Retry now");
  await see(page, "deployed retried");

  call = await claim("deployed");
  await call("proceed", { step: HOSTILE, called: [] });
  await call("proceed", { step: "ship", called: [["step", HOSTILE]], save: { step: HOSTILE, value: 1 } });
  await see(page.getByRole("region", { name: "Started steps" }), "no outcome yet");
  await page.getByRole("region", { name: "Stopped" }).waitFor({ state: "detached" });
});

test("a job shows its task, arguments and steps, and their markup stays text", async (t) => {
  const payload = { django_task: "shop.tasks.buy", args: [3], kwargs: { note: MARKUP, rest: "x".repeat(9_000) } };
  const call = await hold("buy", { work_type: "shop.tasks.buy", payload });
  await call("save", { step: HOSTILE, workflow: true, value: { [MARKUP]: MARKUP } });
  await failStep(call, "ship", { message: MARKUP });
  await call("wait", { name: "packing", sleep: true, timeout_ms: "1h" });
  // Without the policy, which would hide a mistake of the page.
  const page = await open(t, "jobs?queue=buy", { bypassCSP: true });
  const seeAsText = async (scope, text) => {
    await see(scope, text);
    assert.equal(await page.locator("body script, img").count(), 0);
  };
  const title = `shop.tasks.buy(3, note="${MARKUP}", rest="xx`;
  await seeAsText(page, title);
  await page.getByRole("link", { name: "shop.tasks.buy" }).click();
  await seeAsText(page.locator("h1"), title);
  await see(page.getByRole("region", { name: "Payload" }), "[3]");
  const timeline = page.getByRole("list", { name: "Timeline" });
  await see(timeline, /packing\s*sleep/);
  for (const [step, name] of [
    [/^-<img/, /^Value of/],
    ["ship", /^Error of/],
  ]) {
    await press(timeline, step);
    await seeAsText(page.getByRole("region", { name }), MARKUP);
  }
});

test("a sleep is no attempt, and an earlier error is no outcome", async (t) => {
  let call = await hold("late");
  await call("fail", { error: "builtins.OSError: busy\ntraceback", retry_in_ms: 0 });
  call = await claim("late");
  await call("wait", { name: "nap", sleep: true, timeout_ms: "1h" });
  const page = await open(t, "jobs?queue=late");
  await see(page.getByRole("cell"), "waiting at “nap”");
  await cluster.post("/work/wake", { work_id: "late", name: "nap" });
  call = await claim("late");
  await call("complete");
  await page.goto(`${cluster.page}#/jobs/late`);
  await see(page, "after 2 attempts");
  await see(page.getByRole("list", { name: "Timeline" }), "nap");
  assert.equal(await page.locator(".error-text").count(), 0);
  await page.getByText("OSError: busy", { exact: true }).click();
  await see(page, "traceback");
});

test("retries, failed tasks, stopped workers and earlier events are listed", async (t) => {
  for (const [id, body] of [
    ["again", { retry_in_ms: "1h" }],
    ["over", { retry: false }],
  ]) {
    const call = await hold(id, { work_type: "charge" });
    await call("fail", { error: "declined", ...body });
  }
  await cluster.post("/work/add", { work_id: "later", work_type: "charge", delay_ms: "1h" });
  await cluster.post("/work/announce", { node_id: "w1", concurrency: 8 });
  await cluster.post("/work/announce", { node_id: "old", stopped: true });
  const page = await open(t, "workers");
  await see(page, "concurrency 8");
  await see(page.getByRole("region", { name: "Stopped" }), "old");
  for (const [place, text] of [
    ["overview", "charge declined"],
    ["events", "charge again failed and will be retried"],
    ["jobs?work_type=charge", "3 matching"],
  ]) {
    await page.goto(`${cluster.page}#/${place}`);
    await see(page, text);
  }
  await page.getByRole("link", { name: "Retrying 1" }).click();
  await press(page, "Cancel…");
  await press(page, "Cancel 1 job");
  await see(page, "No matching job awaits a retry");
  assert.equal((await cluster.get("/work/get/later")).state, "scheduled");
});
