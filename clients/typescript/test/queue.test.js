// The client against a real server.

import assert from "node:assert/strict";
import { test } from "node:test";

import { ApiError, Client, JobEnded, Refuse, Retry, Worker } from "quorate";

import { startHeartbeater, until } from "./server.js";
import { client, server, shareServer } from "./shared.js";

shareServer(() => ({ addresses: server.url, patienceMs: 20_000 }));

/** A list that no server reads: 128 levels are too many. */
const nested = (depth) => (depth === 0 ? [] : [nested(depth - 1)]);

/** Runs a worker until the test is over. */
async function working(queue, work, options, body) {
  const worker = new Worker(queue, work, { client, onWarning() {}, ...options });
  const running = worker.run();
  try {
    await body();
  } finally {
    worker.stop();
    await running;
  }
}

test("a job is added, done and answered", async () => {
  await working("mail", (job) => ({ to: job.payload.to, attempt: job.attempt }), {}, async () => {
    const job = await client.add({ to: "ä@example.org 🦀" }, { queue: "mail", id: "first" });
    assert.deepEqual(await job.result({ timeoutMs: 20_000 }), { to: "ä@example.org 🦀", attempt: 1 });
  });
  assert.ok((await client.add({ to: "ä@example.org 🦀" }, { queue: "mail", id: "first" })).isDuplicate);
  await assert.rejects(client.add("another", { queue: "mail", id: "first" }), (error) => error.code === "id_conflict");
});

// Situation: a worker whose jobs are short gets a long one, and has prefetched others. Claim: another worker does those.
test("a long job keeps no short ones waiting", async () => {
  let endLongJob;
  const long = new Promise((resolve) => { endLongJob = resolve; });
  const work = ({ payload }) => (payload === "long" ? long : new Promise((done) => setTimeout(done, 0)));
  await working("ahead", work, {}, async () => {
    await client.waitAll(await client.addAll(Array(50).fill(0), { queue: "ahead" }));
    await client.addAll(["long", ...Array(20).fill(0)], { queue: "ahead" });
    while ((await client.count({ queue: "ahead", state: ["claimed", "running"] })) === 0);
    await working("ahead", work, { client: new Client({ addresses: server.url }) }, async () => {
      const areDone = async () => (await client.count({ queue: "ahead", state: "completed" })) === 70;
      await until("the short jobs are done", areDone, 20_000).finally(endLongJob);
    });
  });
});

test("a job goes to a worker that has what it needs", async () => {
  const job = await client.add(1, { queue: "gpu", needs: { vram_gb: 24, gpu: "a100" }, share: "alice", private: true });
  assert.match((await client.why(job.id))[0], /no worker/);
  assert.deepEqual(await client.claim({ queues: ["gpu"], capacity: { vram_gb: 16, gpu: "a100" } }), []);
  const [claimed] = await client.claim({ queues: ["gpu"], capacity: { vram_gb: 80, gpu: ["l4", "a100"] }, rank: 9 });
  assert.equal(claimed.id, job.id);
  await claimed.complete();
});

test("options are what they say", async () => {
  const runAt = new Date(Date.now() + 3_600_000);
  const parent = await client.add(null, { id: "parent", queue: "options", runAt });
  const backoff = { initialMs: 500, maxMs: 60_000 };
  await client.add([1], { id: "child", queue: "options", leaseMs: 90_000, dependsOn: [parent], backoff, tags: { a: "b" } });
  assert.equal((await client.get("parent")).raw.run_at_ms, runAt.getTime());
  const child = await client.get("child");
  assert.deepEqual([child.state, child.raw.lease_ms, child.tags, child.payload], ["blocked", 90_000, { a: "b" }, [1]]);
  assert.equal(await client.get("nobody"), undefined);
  await assert.rejects(client.add(1, { priorty: 2 }), /priorty/);
});

test("what a function throws decides", async () => {
  const work = (job) => {
    if (job.payload === "refuse") throw new Refuse("no such address");
    if (job.attempt === 1) throw new Retry("busy", 10);
    return job.attempt;
  };
  await working("throws", work, {}, async () => {
    assert.equal(await (await client.add("retry", { queue: "throws" })).result(), 2);
    const refused = await client.add("refuse", { queue: "throws" });
    await assert.rejects(refused.result(), (error) => error instanceof JobEnded && error.job.attempt === 1);
  });
});

// Situation: a function holds the event loop for longer than its lease lasts. Claim: it keeps the job.
test("a lease is kept while a function computes", async () => {
  const compute = (job) => {
    // The whole heartbeat is refused for it.
    job.progress(nested(200));
    const endsAt = performance.now() + 4500;
    while (performance.now() < endsAt);
    return job.attempt;
  };
  await startHeartbeater(client);
  await working("computes", compute, {}, async () => {
    assert.equal(await (await client.add(1, { queue: "computes", leaseMs: 3000 })).result(), 1);
  });
});

// Situation: a progress is due when the heartbeater begins a long poll. Claim: it doesn't wait with that call.
test("a progress isn't held up by the call that waits", async (context) => {
  const web = await import("../dist/index.js");
  const beats = [];
  context.mock.method(globalThis, "fetch", (url, { body }) => {
    if (url.endsWith("claim_batch")) return Promise.resolve(Response.json({ items: [{ work_id: "a", token: 1, lease_expires_in_ms: 600_000 }] }));
    beats.push(JSON.parse(body));
    return new Promise(() => undefined);
  });
  // The client for browsers keeps its leases on this thread.
  const own = new web.Client({ addresses: server.url });
  context.after(() => own.close());
  const [job] = await own.claim();
  for (const endsAt = performance.now() + 150; performance.now() < endsAt;);
  job.progress("half");
  await until("the progress is sent", () => beats.some(({ items }) => items[0].progress === "half"), 10_000);
});

test("a cancelled job tells its function", async () => {
  let [heard, signal] = [];
  const wait = (job) =>
    new Promise((resolve) => {
      ({ signal } = job);
      signal.addEventListener("abort", () => resolve((heard = job.lost)));
      void client.cancel(job.id);
    });
  await working("cancels", wait, {}, async () => {
    assert.equal((await (await client.add(1, { queue: "cancels", leaseMs: 600_000 })).wait({ timeoutMs: 15_000 })).state, "cancelled");
  });
  assert.equal(heard, "cancel_requested");
  await assert.rejects(fetch(server.url, { signal }), (error) => error instanceof Error && error.name === "AbortError");
});

test("a plain loop completes what it leaves", async () => {
  await client.add("a", { queue: "loop" });
  await client.add("b", { queue: "loop" });
  const seen = [];
  for await (const job of client.jobs("loop")) {
    seen.push(job.id);
    if (job.payload === "b") break;
  }
  const states = await Promise.all(seen.map(async (id) => (await client.get(id)).state));
  assert.deepEqual(states, ["completed", "pending"]);
});

// Situation: one of the jobs that go out together cannot be read by any server. Claim: its caller alone gets an error.
test("a bad job spoils no other", async () => {
  const payloads = [1, nested(200), 2, 3, 4];
  const outcomes = await Promise.allSettled(payloads.map((payload) => client.add(payload, { queue: "spoilt" })));
  assert.deepEqual(outcomes.map(({ reason }) => reason?.code), [undefined, "invalid_json", undefined, undefined, undefined]);
});

test("calls at the same time share requests", async () => {
  const jobs = await client.addAll(Array.from({ length: 300 }, (_, n) => n), { queue: "many" });
  const claimed = await client.claim({ queues: ["many"], max: 300, waitMs: 5000 });
  await Promise.all(claimed.map((job) => job.complete(job.payload * 2)));
  assert.deepEqual((await client.waitAll(jobs)).map((job) => job.result), jobs.map((_, n) => n * 2));
  await assert.rejects(claimed[0].fail("late"), (error) => error instanceof ApiError && error.code === "stale_token");
});

test("a job ends and the next one is claimed in one request", async () => {
  await client.addAll(["a", "b", "c"], { queue: "next", maxAttempts: 1 });
  const next = { queues: ["next"], dependencies: true };
  const [first] = await client.claim(next);
  const [second] = await first.endAndClaim({ result: 1 }, next);
  assert.deepEqual([second.payload, second.dependencies, second.attempt], ["b", [], 1]);
  // An error comes without a job.
  await assert.rejects(first.endAndClaim({ error: "late" }, next), (error) => error.code === "stale_token");
  const [third] = await second.endAndClaim({ error: "no" }, next);
  assert.deepEqual([third.payload, await third.endAndClaim({ result: undefined }, next)], ["c", []]);
  const jobs = await Promise.all([first, second, third].map(({ id }) => client.get(id)));
  assert.deepEqual(jobs.map(({ state, attempt }) => [state, attempt]), [["completed", 1], ["failed", 1], ["completed", 1]]);
});
