// A worker ends a job and claims the next one in the same request.

import assert from "node:assert/strict";
import { createServer } from "node:http";
import { mock, test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";

import { Client, Worker } from "quorate";

/** Jobs that last this long, ms, are not prefetched. */
const LONG = 25;
const IS_BUSY = { error: "busy", code: "overloaded", retryable: true, applied: "no" };

/**
 * Runs a worker on a server that has this many jobs, until `isOver` or all have ended. `answers` may respond to a call first: with
 * an error, or with `null` to close the connection. Returns the calls, without heartbeats.
 */
async function run({ count, work = () => pause(LONG), answers = () => undefined, isOver, options, client: settings }) {
  const calls = [];
  let [added, ended] = [0, 0];
  const take = () => added < count && { work_id: `job${++added}`, token: added, attempt: 1, lease_expires_in_ms: 60_000 };
  const server = createServer(async (request, response) => {
    let text = "";
    for await (const part of request) text += part;
    // Health checks, lookups and announcements.
    if (request.method === "GET" || request.url === "/work/announce") return response.end("{}");
    const [path, body] = [request.url.replace("/work/", ""), JSON.parse(text)];
    // The heartbeater's long poll.
    if (path === "heartbeat") return;
    // After a stall, the heartbeater repeats the worker's claim without waiting. If it gets no job, it requeues none.
    const isOfHeartbeater = path === "claim_batch" && body.wait_ms === undefined && stop.mock.callCount() === 0;
    if (isOfHeartbeater) return response.end(JSON.stringify({ items: [] }));
    const call = { path, body, at: Date.now() };
    calls.push(call);
    const first = await answers(call, calls);
    if (first === null) return request.socket.destroy();
    const answer = { items: [] };
    if (first === undefined) {
      if (path === "claim_batch") for (let job; answer.items.length < body.max && (job = take());) answer.items.push(job);
      // A claim that waits hears nothing more.
      if (path === "claim_batch" && answer.items.length === 0 && body.wait_ms > 0) return;
      if (path === "complete_batch") answer.items = body.items.map(() => ({ status: "completed" }));
      if (path !== "claim_batch" && path !== "release") ended += body.items?.length ?? 1;
      if (body.next) answer.next = take() || null;
    }
    response.writeHead(first === undefined ? 200 : first.retryable ? 503 : 400).end(JSON.stringify(first ?? answer));
  });
  await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
  const warnings = [];
  const onWarning = (told) => warnings.push(told);
  const client = new Client({ addresses: `127.0.0.1:${server.address().port}`, onWarning, ...settings });
  const worker = new Worker("mail", (job) => work(job, worker, calls), { client, onWarning, ...options });
  const stop = mock.method(worker, "stop");
  const working = worker.run();
  const until = Date.now() + 30_000;
  try {
    while (!(isOver?.(calls) ?? (ended === count && calls.slice(-2).some(({ path }) => path === "claim_batch")))) {
      assert.ok(Date.now() < until, `it goes on: ${pathsOf(calls)}`);
      await pause(5);
    }
    return { calls: [...calls], warnings };
  } finally {
    worker.stop();
    await working;
    await client.close();
    server.closeAllConnections();
    server.close();
  }
}

/** The calls by name, with a plus where a job is claimed as well. */
const pathsOf = (calls) => calls.map(({ path, body }) => path + (body.next ? "+" : "")).join(" ");

/** How many jobs each separate claim is for. */
const claimsOf = (calls) => calls.flatMap(({ body }) => body.max ?? []);

test("a job costs one request", async () => {
  const options = { types: ["a"], leaseMs: 60_000, capacity: { cores: 2 }, rank: 3, dependencies: true };
  const { calls } = await run({ count: 10, options });
  assert.equal(pathsOf(calls), `claim_batch${" complete+".repeat(10)} claim_batch`);
  // The claim is the worker's own, for one job, and never waits.
  const { max, wait_ms: waitMs, request_id: _, ...claim } = calls[0].body;
  assert.equal(max, 1);
  assert.ok(waitMs > 0 && calls.at(-1).body.wait_ms > 0);
  for (const { body } of calls.slice(1, -1)) {
    const { request_id: id, ...next } = body.next;
    assert.equal(id.length, 26);
    assert.deepEqual(next, claim);
  }
});

test("a failed attempt claims the next job as well", async () => {
  const work = async () => { await pause(LONG); throw new Error("no"); };
  const { calls } = await run({ count: 2, work });
  assert.equal(pathsOf(calls), "claim_batch fail+ fail+ claim_batch");
  assert.match(calls[1].body.error, /^Error: no/);
});

test("a repeated call has the same identity, and the next call another one", async () => {
  let heard = 0;
  const { calls } = await run({ count: 3, answers: ({ path }) => (path === "complete" && ++heard % 2 === 1 ? null : undefined) });
  const ids = calls.flatMap(({ body }) => body.next?.request_id ?? []);
  assert.equal(ids.length, 6);
  assert.ok(ids.every((id, place) => id === ids[place - (place % 2)]));
  assert.equal(new Set(ids).size, 3);
});

// Situation: the queue can't take the end of a job for a while. Claim: the worker does other jobs meanwhile.
test("after an error, the worker claims while it goes on reporting", async () => {
  const hasBegun = new Set();
  const answers = ({ path, body }) => {
    const [id] = body.items ? [body.items[0].work_id] : [body.work_id];
    return path.startsWith("complete") && id === "job1" && !hasBegun.has("job2") ? IS_BUSY : undefined;
  };
  const work = async ({ id }) => { hasBegun.add(id); await pause(LONG); };
  const { calls } = await run({ count: 2, work, answers, client: { timeoutMs: 3000 } });
  const reports = calls.filter(({ path, body }) => path === "complete_batch" && body.items[0].work_id === "job1");
  assert.ok(reports.length > 0);
});

test("a worker that no longer holds its job claims the next one by itself", async () => {
  const stale = { error: "another worker has it", code: "stale_token", applied: "no" };
  const answers = ({ path, body }) => (path.startsWith("complete") && (body.items?.[0] ?? body).work_id === "job1" ? stale : undefined);
  const isOver = (calls) => calls.some(({ body }) => body.work_id === "job2");
  const { calls, warnings } = await run({ count: 2, answers, isOver });
  const before = calls.slice(0, calls.findIndex(({ body }) => body.work_id === "job2"));
  assert.equal(claimsOf(before).length, 2);
  assert.match(warnings.join(), /job job1 .*: lease lost/);
});

test("a worker that is stopped claims no next job", async () => {
  const work = async (_, worker) => { await pause(LONG); worker.stop(); };
  const { calls } = await run({ count: 2, work, isOver: (calls) => calls.length === 2 });
  assert.equal(pathsOf(calls), "claim_batch complete_batch");
});

test("a job that arrives while the worker stops is given back", async () => {
  let stop;
  const begun = [];
  const work = async ({ id }, worker) => { begun.push(id); stop = () => worker.stop(); await pause(LONG); };
  const answers = ({ path }) => { if (path === "complete") stop(); };
  const { calls } = await run({ count: 2, work, answers, isOver: (calls) => calls.length === 3 });
  assert.equal(pathsOf(calls), "claim_batch complete+ release");
  assert.deepEqual([calls[2].body.work_id, begun], ["job2", ["job1"]]);
});

test("a worker whose claim is under way makes no other", async (context) => {
  let now = 0;
  context.mock.method(performance, "now", () => now);
  // After the first job the worker prefetches one job, and after the second one none.
  const work = async ({ id }, _, calls) => {
    now += id === "job1" ? 18 : 200;
    while (id === "job2" && claimsOf(calls).length < 3) await pause(5);
  };
  const { calls } = await run({ count: 2, work, isOver: (calls) => calls.length === 5 });
  assert.deepEqual(claimsOf(calls), [1, 2, 1]);
  assert.ok(!pathsOf(calls).includes("+"));
});

test("a worker that would claim several jobs claims them by a call of its own", async () => {
  const { calls } = await run({ count: 20, work: () => undefined, options: { concurrency: 20 } });
  assert.ok(!pathsOf(calls).includes("+"));
  assert.ok(claimsOf(calls)[1] > 1);
});
