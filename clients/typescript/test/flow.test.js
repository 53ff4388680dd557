// Unique jobs, pauses of a share or a queue, releases and dead letters.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { test } from "node:test";

import { App, Claimed, Client, Retry, Worker } from "quorate";

import { listen, stopWorkers, until } from "./server.js";
import { client, server, shareServer } from "./shared.js";

const HOUR = 3_600_000;

shareServer();

const keyOf = async ({ id }) => (await client.get(id)).tags.unique;
const reasonsOf = async ({ id }) => (await client.get(id)).attempts.map(({ reason }) => reason);
const limitRate = (queue, rate) => client.call("PUT", `/queues/${queue}`, { share_rate: rate, share_rate_period_ms: HOUR });
const claimAll = (queue) => client.claim({ queues: [queue], max: 10 });
const isPaused = async ({ id }) => (await client.why(id)).some((reason) => reason.includes("is paused for another"));

/** Runs the manual's program that defines the function `name`, and returns that function. */
function fromManual(name, app) {
  const programs = readFileSync(new URL("../README.md", import.meta.url), "utf8").matchAll(/```js\n([^]*?)```/g);
  const [, program] = Array.from(programs).find(([, text]) => text.includes(`const ${name} =`));
  return new Function("app", "Retry", `${program}; return ${name};`)(app, Retry);
}

/** A client whose claims bring five jobs, so that a worker prefetches however slow the machine is. */
function greedyClient(settings) {
  const greedy = new Client(settings);
  const claim = greedy.claim.bind(greedy);
  greedy.claim = (options) => claim({ ...options, max: 5 });
  return greedy;
}

/** Runs a worker until the end of the test. */
function run(context, worker) {
  const working = worker.run();
  context.after(() => { worker.stop(); return working; });
}

/** Starts a server that responds with `[status, body]`, or never if `answer` returns nothing. Returns its address. */
async function play(context, answer) {
  const played = createServer(async (request, response) => {
    let text = "";
    for await (const part of request) text += part;
    const [status, body] = answer(request.url, JSON.parse(text || "{}"), request.headers) ?? [];
    if (status !== undefined) response.writeHead(status).end(JSON.stringify(body));
  });
  context.after(() => played.close().closeAllConnections());
  return `127.0.0.1:${await listen(played)}`;
}

test("a merged add returns the other job, as each mode says", async () => {
  for (const [onDuplicate, payload, isMergedLater] of [[undefined, 1, true], ["follow", 1, false], ["replace", 2, false]]) {
    const options = { queue: onDuplicate ?? "skip", unique: "k", onDuplicate, leaseMs: HOUR };
    const [first, second] = await client.addAll([1, 2], options);
    assert.deepEqual([first.isDuplicate, second.isDuplicate, second.id], [false, true, first.id]);
    const [job] = await client.claim({ queues: [options.queue] });
    const third = await client.add(3, { ...options, id: `third-${options.queue}` });
    assert.deepEqual([job.payload, third.isDuplicate, third.id], [payload, isMergedLater, isMergedLater ? first.id : `third-${options.queue}`]);
    await job.complete("done");
    assert.equal(await second.result(), "done");
  }
  await assert.rejects(client.add(1, { onDuplicate: "replace" }), { code: "invalid_argument", details: { field: "on_duplicate" } });
});

// The keys are those of `json.dumps(payload, sort_keys=True, separators=(",", ":"), ensure_ascii=False)`.
test("`unique: true` makes the same keys as Python", async () => {
  const keys = [
    [{ b: { c: null, left: undefined }, a: [1, "é"] }, "01c3d8c167a1d353c21737cbd02a86a3"],
    [{ "😀": 1, "\uff21": 2, "😁": 3, ["__proto__"]: 4 }, "28ef6dba9189a84f6e4a5ea7e5747e22"],
    [undefined, "74234e98afe7498fb5daf1f36ac2d78a"],
    ...JSON.parse(readFileSync(new URL("../../conformance/vectors.json", import.meta.url))).unique_keys.map(({ payload, key }) => [JSON.parse(payload), key]),
  ];
  const task = new App().task("keys", (input) => input, { queue: "keys", unique: true });
  for (const [input, key] of keys) assert.equal(await keyOf(await task.add(input)), key);
});

test("a task's key holds for its calls and follow-up jobs", async () => {
  const task = new App().task("index", (input) => input, { queue: "index", unique: true, onDuplicate: "follow" });
  const first = await task.add({ a: 1, b: 2 });
  assert.equal((await task.add({ b: 2, a: 1 })).id, first.id);
  assert.equal(await keyOf(await task.add({ a: 1, b: 2 }, { unique: "own" })), "own");
  assert.equal(await keyOf(await task.add({ a: 1, b: 2 }, { unique: false, dependsOn: [first] })), undefined);
  // The key takes the last tag, which would otherwise mark the missing input.
  await task.add(undefined, { tags: Object.fromEntries(Array.from({ length: 15 }, (_, n) => [`t${n}`, "x"])) });
  await client.add(1, { queue: "before" });
  const [job] = await client.claim({ queues: ["before"] });
  await job.complete(null, [task.job({ a: 1, b: 2 }), task.job("new"), task.job("new")]);
  assert.equal(await client.count({ queue: "index" }), 5);
});

test("a task with a key can have a schedule, and inline ignores the key", async () => {
  const app = new App();
  let runs = 0;
  const task = app.task("backup", () => (runs += 1), { queue: "backup", cron: "0 3 1 1 *", unique: "one", onDuplicate: "skip" });
  const running = app.run();
  await Promise.race([running, until("the schedule is set", () => client.schedule("backup"))]);
  stopWorkers();
  await running;
  await app.client.close();
  await app.inline(() => Promise.all([task.add(), task.add()]));
  assert.equal(runs, 2);
});

test("the manual's debounce keeps one job, with the last input", async () => {
  const onUpload = fromManual("onUpload", new App());
  const [first, other, last] = [await onUpload(7, 1), await onUpload(8, 1), await onUpload(7, 2)];
  const { state, payload } = await client.get(first.id);
  assert.deepEqual([last.id, other.isDuplicate, state, payload], [first.id, false, "scheduled", { album: 7, photos: 2 }]);
});

test("the manual's 429 pauses one host, and uses no attempt", async (context) => {
  const address = await play(context, () => [429, {}]);
  const app = new App();
  const publish = fromManual("publish", app);
  const [first, second] = [await publish(`http://${address}/`, "1"), await publish(`http://${address}/`, "2")];
  run(context, app.worker());
  context.after(() => app.client.close());
  await until("the share is paused", () => isPaused(second));
  const { state, attempt } = await client.get(first.id);
  assert.deepEqual([state, attempt], ["scheduled", 0]);
});

test("`Retry` pauses its share, and other shares go on", async (context) => {
  const [first, second] = await client.addAll(["busy", "busy"], { queue: "retry", share: "a" });
  const other = await client.add("idle", { queue: "retry", share: "b" });
  run(context, new Worker("retry", ({ payload }) => {
    if (payload === "busy") throw new Retry("429", HOUR, { pauseShareMs: HOUR - 0.5 });
  }));
  await other.result();
  await until("the share is paused", () => isPaused(second));
  const [failed, waiting] = [await client.get(first.id), await client.get(second.id)];
  assert.deepEqual([failed.attempt, failed.error, waiting.attempt], [1, "429", 0]);
});

const PAUSES = {
  retry: () => { throw new Retry("429", HOUR, { pauseShareMs: HOUR }); },
  release: (job) => job.release(HOUR, { pauseShareMs: HOUR }),
  fail: (job) => job.fail("429", { retryInMs: HOUR, pauseShareMs: HOUR }),
};
for (const [name, pause] of Object.entries(PAUSES)) {
  test(`after a pause by ${name}, jobs of the share that were prefetched are requeued`, async (context) => {
    const queue = `ahead-${name}`;
    const [, ...others] = await client.addAll([1, 2, 3, 4], { queue, share: "a" });
    const free = await client.add(5, { queue, share: "b" });
    const greedy = greedyClient();
    const begun = [];
    run(context, new Worker(queue, (job) => (begun.push(job.payload) && job.payload < 5 ? pause(job) : "done"), { client: greedy }));
    context.after(() => greedy.close());
    await free.result();
    await until("all have gone back", async () => begun.length > 2 || (await Promise.all(others.map(isPaused))).every(Boolean));
    assert.deepEqual(begun.toSorted(), [1, 5]);
    assert.ok(!(await reasonsOf(free)).includes("a share was paused"));
  });
}

test("adds that replace one key are sent in their order", async (context) => {
  const arrived = [];
  let isBusy = true;
  const addresses = await play(context, (_, { items }) => {
    // The first request has to be repeated, so that later ones could overtake it.
    if (isBusy) return (isBusy = false) || [503, { error: "No leader.", code: "no_leader", retryable: true, details: { retry_after_ms: 100 } }];
    return arrived.push(...items.map(({ payload }) => payload)) && [200, { items }];
  });
  const payloads = Array.from({ length: 400 }, (_, n) => n);
  await new Client({ addresses, accessToken: "t" }).addAll(payloads, { unique: "k", onDuplicate: "replace" });
  assert.deepEqual(arrived, payloads);
});

const QUEUE_PAUSES = {
  retry: () => { throw new Retry("429", 0, { pauseQueueMs: HOUR }); },
  release: (job) => job.release(0, { pauseQueueMs: HOUR }),
  fail: (job) => job.fail("429", { pauseQueueMs: HOUR }),
  step: (job) => job.step("call", QUEUE_PAUSES.retry),
};
for (const [name, pause] of Object.entries(QUEUE_PAUSES)) {
  test(`after a queue's pause by ${name}, no prefetched job begins`, async (context) => {
    const queue = `whole-${name}`;
    await client.addBatch([..."abcde"].map((share) => ({ queue, share })));
    const greedy = greedyClient();
    let begun = 0;
    run(context, new Worker(queue, (job) => ++begun && pause(job), { client: greedy, workflow: name === "step" }));
    context.after(() => greedy.close());
    await until("all are requeued", async () => (await client.queue(queue)).pausedUntil && !(await client.count({ queue, state: ["claimed", "running"] })));
    assert.deepEqual([begun, await claimAll(queue)], [1, []]);
  });
}

test("the first job after a queue's pause isn't requeued", async (context) => {
  let runs = 0;
  run(context, new Worker("probe", (job) => (++runs === 1 ? job.release(0, { pauseQueueMs: 300 }) : "done"), { concurrency: 2 }));
  const added = await client.add(1, { queue: "probe", share: "a" });
  await added.result();
  assert.doesNotMatch(String(await reasonsOf(added)), /paused/);
});

test("costs count towards a rate with a period, and a queue is paused for a time", async () => {
  const { rate, ratePeriodMs } = await client.setQueue("costly", { rate: 10, ratePeriodMs: HOUR });
  assert.deepEqual([rate, ratePeriodMs], [10, HOUR]);
  await assert.rejects(client.add(1, { queue: "costly", cost: 11 }), { code: "invalid_argument" });
  await client.addAll([1, 2, 3], { queue: "costly", cost: 4, leaseMs: HOUR });
  await client.pauseQueue("costly", { forMs: HOUR });
  assert.deepEqual(await claimAll("costly"), []);
  await client.resumeQueue("costly");
  assert.equal((await claimAll("costly")).length, 2);
});

test("a tenant's completed jobs are found and erased", async () => {
  await client.addBatch(["erased", "kept"].map((share) => ({ queue: "erase", share })));
  await Promise.all((await claimAll("erase")).map((job) => job.complete("secret")));
  assert.equal(await client.discardAll({ share: "erased", state: "completed" }), 1);
  assert.deepEqual((await Array.fromAsync(client.list({ queue: "erase", archived: true }))).map(({ share }) => share), ["kept"]);
});

test("a discard goes to the end, and names the archives that weren't searched", async (context) => {
  const pages = [{ count: 2, next: "c1-2" }, { count: 0, next: "a1-1", unsearched: ["n3"] }, { count: 1, next: null }];
  const addresses = await play(context, (path) => [200, path === "/work/bulk" ? pages.shift() : {}]);
  const discarding = new Client({ addresses, accessToken: "t" }).discardAll({ share: "acme", state: "completed" });
  await assert.rejects(discarding, { code: "not_ready", details: { count: 3, unsearched: ["n3"] } });
});

test("a discard reports results that are still needed", async (context) => {
  const addresses = await play(context, () => [200, { count: 2, skipped: 1, next: null }]);
  const client = new Client({ addresses, accessToken: "t" });
  assert.equal(await client.discardAll({ share: "acme" }), 2);
  await assert.rejects(client.discardAll({ share: "acme", state: "completed" }), { details: { count: 2, skipped: 1 } });
});

test("a pause of 0 is none, and a wrong one throws before any call", async () => {
  const added = await client.add(1, { queue: "range", share: "a", leaseMs: HOUR });
  const [job] = await client.claim({ queues: ["range"] });
  for (const pauseShareMs of [-1, NaN, "1m", 24 * HOUR + 1]) {
    assert.throws(() => new Retry("429", 1, { pauseShareMs }), /^TypeError: pauseShareMs must be/);
    await assert.rejects(job.release(0, { pauseShareMs }), /^TypeError: pauseShareMs must be/);
  }
  await job.release(0, { pauseShareMs: 0 });
  assert.equal(await isPaused(added), false);
});

test("a refusal of a pause isn't repeated", async (context) => {
  let calls = 0;
  const addresses = await play(context, () => ++calls && [409, { error: "No.", code: "stale_token" }]);
  const job = new Claimed(new Client({ addresses, accessToken: "t" }), { work_id: "a", token: 1 });
  await assert.rejects(job.release(1, { pauseShareMs: 1 }), { code: "stale_token" });
  assert.equal(calls, 1);
});

test("only an unstarted release refunds the rate", async () => {
  await limitRate("refund", 1);
  const added = await client.add(1, { queue: "refund", share: "a" });
  await (await claimAll("refund"))[0].release(0, { reason: "no connection", unstarted: true });
  await (await claimAll("refund"))[0].release(0, { reason: `429 for ${server.token}` });
  assert.deepEqual(await claimAll("refund"), []);
  assert.deepEqual(await reasonsOf(added), ["no connection", client.masked(`429 for ${server.token}`)]);
});

for (const cause of ["stopping", "busy"]) {
  test(`a ${cause} worker uses the rate only for the job that began`, async () => {
    await limitRate(cause, 5);
    const jobs = await client.addAll([1, 2, 3, 4, 5], { queue: cause, share: "a" });
    const greedy = greedyClient();
    const worker = new Worker(cause, async () => {
      if (cause === "busy") await until("the others are back", async () => (await reasonsOf(jobs[4])).includes("the worker was busy"));
      worker.stop();
      await new Promise(() => undefined);
    }, { client: greedy, drainMs: 0 });
    await worker.run();
    await until("all are back", async () => (await client.count({ queue: cause, state: "pending" })) === 5);
    await greedy.close();
    assert.equal((await reasonsOf(jobs[0])).at(-1), "the worker was stopping");
    assert.equal((await claimAll(cause)).length, 4);
  });
}

test("both threads send a User-Agent with their releases", async (context) => {
  const [released, agents] = [[], new Set()];
  const addresses = await play(context, (path, body, headers) => {
    agents.add(headers["user-agent"]);
    if (path === "/work/release") return released.push(body) && [200, {}];
    return path === "/work/claim_batch" ? [200, { items: [{ work_id: "b", token: 2, lease_expires_in_ms: HOUR }] }] : undefined;
  });
  const own = new Client({ addresses, accessToken: "t" });
  context.after(() => own.close());
  await new Claimed(own, { work_id: "a", token: 1 }).release(1, { pauseShareMs: 2, reason: "429", unstarted: true });
  await own.claim({ mustBegin: true });
  await until("the heartbeater has released the job", () => released.length === 2);
  assert.deepEqual(released, [
    { work_id: "a", token: 1, delay_ms: 1, pause_share_ms: 2, reason: "429", unstarted: true },
    { work_id: "b", token: 2, reason: "the worker was busy", unstarted: true },
  ]);
  const { version } = JSON.parse(readFileSync(new URL("../package.json", import.meta.url), "utf8"));
  assert.deepEqual([...agents], [`quorate-typescript/${version}`]);
});

for (const how of ["add", "then"]) {
  test(`merges by ${how} that drop options warn once`, async (context) => {
    const [queue, warnings] = [`hint-${how}`, []];
    const own = new Client({ onWarning: (message) => warnings.push(message) });
    context.after(() => own.close());
    await own.addAll([1, 2], { queue, unique: "k", share: "a", delayMs: HOUR });
    await own.addAll([1, 2, 3], { queue });
    assert.deepEqual(warnings, []);
    const other = { queue, unique: "k", share: "b" };
    for (const job of await own.claim({ queues: [queue], max: 3 })) await (how === "add" ? own.add(1, other) : job.complete(1, [other]));
    assert.deepEqual(warnings.map((message) => message.includes("share")), [true]);
  });
}

for (const [onDuplicate, expected] of [["skip", [true]], ["follow", []]]) {
  test(`a job that adds its next run with ${onDuplicate} gets ${expected.length} warnings`, async (context) => {
    const warnings = [];
    const app = new App({ onWarning: (message) => warnings.push(message) });
    const poll = app.task(onDuplicate, async () => { await poll.add(2, { delayMs: HOUR }); }, { queue: "poll", unique: "feed", onDuplicate });
    run(context, app.worker());
    context.after(() => app.client.close());
    await (await poll.add(1)).result();
    assert.deepEqual(warnings.map((message) => message.includes('onDuplicate: "follow"')), expected);
  });
}

test("a superseded job says so", async () => {
  const options = { queue: "superseded", unique: "k", onDuplicate: "replace" };
  const [old, [job]] = [await client.add(1, options), await claimAll("superseded")];
  await client.add(2, options);
  await job.fail("down");
  await assert.rejects(old.result(), /JobEnded: .* was cancelled: superseded by a newer job/);
});

test("a deleted dead letter has failed", async () => {
  await client.call("PUT", "/queues/dead", { private: true });
  await client.call("PUT", "/queues/source", { dead_letters_to: "dead" });
  const options = { queue: "source", maxAttempts: 1 };
  const [repaired, ...deleted] = [...(await client.addAll([0, null], options)), await new App().task("dies", () => 1, options).add()];
  for (const job of await claimAll("source")) await job.fail("down");
  for (const job of await claimAll("dead")) await job.complete(job.payload ?? undefined);
  assert.deepEqual([await repaired.result(), (await repaired.wait()).deadLetterOf], [0, "source"]);
  for (const job of deleted) await assert.rejects(job.result(), /JobEnded: .* failed in queue source, and its dead letter was deleted/);
});

test("keys are any text", async () => {
  const key = `ann@example.org/a b+c&d=%20,#?${"é".repeat(2033)}`;
  await client.add(1, { queue: "texts", unique: key, group: key, share: key });
  const [job] = await claimAll("texts");
  const { share, raw, tags } = await client.get(job.id);
  assert.deepEqual([job.share, share, raw.group, tags.unique], [key, key, key, key]);
  assert.deepEqual([await client.count({ share: key }), await client.cancelAll({ share: key })], [1, 1]);
});

test("a retry can ignore dependencies", async () => {
  const parent = await client.add(1, { queue: "ignore", maxAttempts: 1 });
  const [one, other] = await client.addAll([1, 2], { queue: "ignore", dependsOn: [parent] });
  await (await claimAll("ignore"))[0].fail("down");
  await client.waitAll([one, other]);
  await client.retry(one.id, { ignoreDependencies: true });
  assert.equal(await client.retryAll({ ids: [other.id] }, { ignoreDependencies: true }), 1);
  assert.equal(await client.count({ queue: "ignore", state: "pending" }), 2);
});
