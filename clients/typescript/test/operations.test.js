// Schedules, changes and what is done to many jobs, against a real server.

import assert from "node:assert/strict";
import { createServer } from "node:http";
import { test } from "node:test";

import { ApiError, Client, Worker } from "quorate";

import { client, server, shareServer } from "./shared.js";

shareServer(() => ({ addresses: server.url, patienceMs: 20_000 }));

/** Adds a job for each error, and fails it with that. */
async function failed(queue, errors) {
  const jobs = await client.addAll(errors, { queue });
  const claimed = await client.claim({ queues: [queue], max: errors.length });
  await Promise.all(claimed.map((job) => job.fail(job.payload, { retry: false })));
  return jobs;
}

const refuses = (field) => (error) => error instanceof ApiError && error.details.field === field;

test("a schedule is set, read, run and deleted", async () => {
  const job = { payload: { report: 1 }, queue: "reports", leaseMs: 90_000, backoff: { initialMs: 500 } };
  const made = await client.setSchedule("nightly", { cron: "0 3 * * *", timeZone: "Europe/Berlin", job, overlap: "skip" });
  assert.deepEqual([made.name, made.timeZone, made.missed, made.overlap], ["nightly", "Europe/Berlin", "last", "skip"]);
  assert.deepEqual({ ...made.job, backoff: { initialMs: made.job.backoff.initialMs } }, job);
  const { times } = await client.schedule("nightly", { times: 3 });
  assert.equal(times.length, 3);
  assert.ok(times[0] > new Date() && times[1] > times[0]);

  const run = await client.runSchedule("nightly");
  assert.deepEqual((await client.get(run.id)).payload, { report: 1 });
  assert.notEqual((await client.runSchedule("nightly")).id, run.id);

  await client.deleteSchedule("nightly");
  assert.equal(await client.schedule("nightly"), undefined);
  await assert.rejects(client.deleteSchedule("nightly"), (error) => error.code === "not_found");
});

test("a schedule pauses and goes on", async () => {
  await client.setSchedule("hourly", { everyMs: 3_600_000, missed: "all", missedMax: 5 });
  await client.pauseSchedule("hourly");
  const [paused] = await client.schedules();
  assert.deepEqual([paused.name, paused.everyMs, paused.missedMax, paused.paused], ["hourly", 3_600_000, 5, true]);
  await client.resumeSchedule("hourly");
  assert.equal((await client.schedule("hourly")).paused, false);
  // What was read can be set again.
  const again = await client.setSchedule("hourly", { ...paused, missed: "none" });
  assert.deepEqual([again.everyMs, again.missed, again.paused], [3_600_000, "none", true]);
});

test("a schedule adds its jobs", async () => {
  await client.setSchedule("often", { everyMs: 1000, job: { payload: "tick", queue: "ticks" } });
  const [job] = await client.claim({ queues: ["ticks"], waitMs: 20_000 });
  assert.equal(job.payload, "tick");
  await job.complete();
  await client.deleteSchedule("often");
});

test("a bad schedule is refused", async () => {
  await assert.rejects(client.setSchedule("bad", {}), refuses("cron"));
  await assert.rejects(client.setSchedule("bad", { cron: "at night" }), refuses("cron"));
  await assert.rejects(client.setSchedule("bad", { cron: "@daily", timeZone: "Mars" }), refuses("time_zone"));
  await assert.rejects(client.setSchedule("bad", { cron: "@daily", job: { id: "one" } }), refuses("job.work_id"));
  await assert.rejects(client.setSchedule("bad/name", { cron: "@daily" }), refuses("schedule"));
  await assert.rejects(client.setSchedule("bad", { corn: "@daily" }), /"corn" for a schedule; use cron/);
  await assert.rejects(client.setSchedule("bad", { cron: "@daily", job: { priorty: 1 } }), /"priorty" for a job; use priority/);
  for (const name of ["", "..", "."]) await assert.rejects(client.schedule(name), /invalid schedule name/);
  assert.equal(await client.schedule("bad"), undefined);
});

test("a job that waits is changed", async () => {
  const { id } = await client.add("old", { queue: "changes", tags: { a: "1", b: "2" } });
  const runAt = new Date(Date.now() + 3_600_000);
  await client.change(id, { payload: "new", priority: 80, runAt, tags: { a: null, c: "3" }, by: "anna" });
  const job = await client.get(id);
  assert.deepEqual([job.state, job.payload, job.priority, job.tags], ["scheduled", "new", 80, { b: "2", c: "3" }]);
  assert.deepEqual([job.raw.run_at_ms, job.raw.changes[0].by], [runAt.getTime(), "anna"]);
  await client.change(id, { delayMs: 0 });
  assert.equal((await client.get(id)).state, "pending");

  await assert.rejects(client.change(id, {}), refuses("priority"));
  await assert.rejects(client.change(id, { type: "other" }), /unknown option "type" for a change/);
  await assert.rejects(client.change(id, { runAt: new Date("soon") }), /runAt is an invalid date/);
  await assert.rejects(client.change("nobody", { priority: 1 }), (error) => error.code === "not_found");
});

test("jobs are retried by their ids", async () => {
  const [first, , third] = await failed("chosen", ["no", "no", "no"]);
  assert.deepEqual((await client.errors({ queue: "chosen" })).map(({ queues }) => queues), [{ chosen: 3 }]);
  assert.equal(await client.retryAll({ ids: [first.id, third.id] }), 2);
  assert.equal(await client.count({ queue: "chosen", state: "failed" }), 1);
  await assert.rejects(client.cancelAll({ ids: [] }), /ids is empty/);
  await assert.rejects(client.count({ ids: [first.id] }), /only for calls that change jobs/);
});

test("errors are grouped, and a group is retried", async () => {
  const [first] = await failed("errors", ["timeout after 3 s", "timeout after 14 s", "no such address"]);
  const groups = await client.errors({ queue: "errors" });
  assert.deepEqual(groups.map(({ error, count }) => [error, count]), [["timeout after # s", 2], ["no such address", 1]]);
  assert.ok(groups[0].firstAt instanceof Date && groups[0].lastAt >= groups[0].firstAt);
  assert.match((await client.get(groups[0].jobId)).error, /^timeout/);

  const filter = { queue: "errors", errorGroup: groups[0].id };
  assert.equal(await client.retryAll(filter, { dryRun: true }), 2);
  assert.equal(await client.retryAll(filter), 2);
  assert.equal((await client.get(first.id)).state, "pending");
  assert.equal(await client.discardAll({ queue: "errors" }), 1);
  assert.deepEqual(await client.errors({ queue: "errors" }), []);
});

test("each condition counts", async () => {
  const begun = new Date((await client.get((await client.add(0, { queue: "before" })).id)).raw.added_at_ms);
  await failed("filters", ["Bounced: a&b=c, 100 %"]);
  await client.add("ä + 🦀", { queue: "filters", type: "send", tags: { customer: "a:b, c", region: "eu" } });
  const later = new Date(Date.now() + 3_600_000);
  const found = [
    {}, { state: "failed" }, { state: ["failed", "pending"] }, { type: "send" }, { tags: { customer: "a:b, c", region: "eu" } },
    { nodeId: client.nodeId }, { error: "bounced: A&b=c, 100 %" }, { text: "ä + 🦀" }, { addedSince: begun },
    { addedBefore: begun }, { addedBefore: later }, { endedSince: begun }, { endedSince: later }, { endedBefore: later },
  ];
  const counts = await Promise.all(found.map((filter) => client.count({ queue: "filters", ...filter })));
  assert.deepEqual(counts, [2, 1, 2, 1, 1, 1, 1, 1, 2, 0, 2, 1, 0, 1]);
  assert.ok((await client.count()) >= 3);
});

// Situation: there are more jobs than one request takes. Claim: all are done, and counted once.
test("what is done to many jobs is done to all", async () => {
  await client.addAll(Array.from({ length: 2100 }, (_, n) => n), { queue: "bulk" });
  assert.equal(await client.cancelAll({ queue: "bulk" }, { dryRun: true }), 2100);
  assert.equal(await client.changeAll({ queue: "bulk" }, { queue: "moved", priority: 80, by: "anna" }), 2100);
  assert.equal(await client.count({ queue: "bulk" }), 0);
  assert.equal(await client.cancelAll({ queue: "moved" }), 2100);
  assert.equal(await client.cancelAll({ queue: "moved" }), 0);
  assert.equal(await client.retryAll({ queue: "moved", state: "cancelled" }), 2100);
  assert.equal(await client.count({ queue: "moved", state: "pending" }), 2100);
});

test("a full queue stops a retry, which says so", async () => {
  await client.addAll([1, 2, 3], { queue: "full" });
  await client.cancelAll({ queue: "full" });
  await client.call("PUT", "/queues/full", { max_jobs: 2 });
  await assert.rejects(client.retryAll({ queue: "full", state: "cancelled" }), (error) => {
    assert.deepEqual([error.code, error.details.count, error.applied], ["queue_full", 2, "unknown"]);
    return true;
  });
});

// Situation: a condition comes from a variable that is empty. Claim: it does not mean every job.
test("a filter that says nothing by mistake is refused", async () => {
  const { id } = await client.add(1, { queue: "kept" });
  const empty = [
    { queue: undefined }, { queue: null }, { queue: "" }, { state: [] }, { text: "" }, { tags: { customer: undefined } },
    { queue: "kept", addedBefore: new Date("yesterday") },
  ];
  for (const filter of empty) await assert.rejects(client.cancelAll(filter), /is empty|is an invalid date/);
  for (const filter of [undefined, null, "kept", [], [id], new Set()]) {
    await assert.rejects(client.cancelAll(filter), /a filter must be an object/);
  }
  await assert.rejects(client.cancelAll({ queu: "kept" }), /"queu" for a filter; use queue/);
  await assert.rejects(client.cancelAll({ queue: "kept" }, { dryrun: true }), /"dryrun" for cancelAll; use dryRun/);
  await assert.rejects(client.cancelAll({ state: "done" }), refuses("where.state"));
  await assert.rejects(client.count({ errorGroup: "none" }), refuses("error_group"));
  await assert.rejects(client.count({ tags: { "a:b": "c" } }), /the tag a:b has a colon/);
  await assert.rejects(client.changeAll({ queue: "kept" }, {}), refuses("change"));
  assert.equal((await client.get(id)).state, "pending");
});

test("a worker that asks has what a job depends on", async () => {
  const parts = await client.addAll([2, 3], { queue: "parts" });
  const sum = await client.add(null, { queue: "sums", dependsOn: parts });
  const add = (job) => job.dependencies.reduce((total, { result }) => total + result, 0);
  const work = (job) => (job.payload === null ? add(job) : job.payload * 10);
  const worker = new Worker(["parts", "sums"], work, { client, dependencies: true });
  const running = worker.run();
  try {
    assert.equal(await sum.result({ timeoutMs: 20_000 }), 50);
  } finally {
    worker.stop();
    await running;
  }
});

test("dependencies are there when they are asked for", async () => {
  const first = await client.add(1, { queue: "needed" });
  await client.add(2, { queue: "needs", dependsOn: [first] });
  const [needed] = await client.claim({ queues: ["needed"], dependencies: true });
  assert.deepEqual(needed.dependencies, []);
  await needed.complete({ rows: 7 });
  const [unasked] = await client.claim({ queues: ["needs"] });
  assert.throws(() => unasked.dependencies, /claimed without `dependencies: true`/);
  await unasked.release();
  const [asked] = await client.claim({ queues: ["needs"], dependencies: true, waitMs: 5000 });
  assert.deepEqual(asked.dependencies, [{ id: first.id, state: "completed", result: { rows: 7 } }]);
  await asked.complete();
});

// Situation: the response to a call is lost. Claim: the call that is made again has the same identity, and the next one another.
test("a repeated call has the identity of the first", async () => {
  const heard = [];
  const deaf = createServer(async (request, response) => {
    let body = "";
    for await (const part of request) body += part;
    heard.push(JSON.parse(body).request_id);
    if (heard.length % 2 === 1) return request.socket.destroy();
    const schedule = { schedule: "s", job: {}, times_ms: [] };
    return response.end(JSON.stringify({ count: 1, next: heard.length === 2 ? "more" : null, work_id: "s:1", schedule }));
  });
  await new Promise((resolve) => deaf.listen(0, "127.0.0.1", resolve));
  const caller = new Client({ addresses: `127.0.0.1:${deaf.address().port}`, accessToken: "of-an-open-cluster" });
  try {
    assert.equal(await caller.retryAll({}), 2);
    await caller.change("one", { priority: 1 });
    await caller.setSchedule("s", { cron: "@daily" });
    for (const call of ["pause", "resume", "run", "delete"]) await caller[`${call}Schedule`]("s");
  } finally {
    deaf.closeAllConnections();
    deaf.close();
  }
  assert.equal(heard.length, 16);
  assert.ok(heard.every((id, place) => id?.length === 26 && id === heard[place - (place % 2)]));
  assert.equal(new Set(heard).size, 8);
});
