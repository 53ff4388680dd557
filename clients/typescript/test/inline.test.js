// `App.inline` behaves like production.

import assert from "node:assert/strict";
import { setTimeout as pause } from "node:timers/promises";
import { test } from "node:test";

import { App } from "quorate";

import { startClosedServer } from "./server.js";

const app = new App();

test("inline refuses the same options as a server", async (context) => {
  context.after((await startClosedServer()).stop);
  const texts = ["", "a:b", "a@b/ü", "a\n", 7, null, ...[64, 65, 128, 129, 4096, 4097].map((length) => "x".repeat(length))];
  const numbers = [-1, 0, 1, 1.5, 99, 100, 101, 1000, 1001, 43_200_001, 4e12, "5", "30s", null];
  const many = (length) => Object.fromEntries(Array.from({ length }, (_, n) => [n, "v"]));
  const objects = [{ a: 7 }, { a: -1 }, { a: null }, { "": "" }, { a: "ü".repeat(128) }, { a: "ü".repeat(129) }, many(16), many(17), ["a"]];
  const each = (names, values) => names.flatMap((name) => values.map((value) => ({ [name]: value })));
  const jobs = [
    ...each(["id", "queue", "type", "group", "share", "unique"], texts),
    ...each(["priority", "delayMs", "leaseMs", "maxAttempts", "expiresInMs", "runMaxMs", "runAt", "cost"], numbers),
    ...each(["backoff"], each(["initialMs", "maxMs", "factor", "jitter", "delay"], [-1, 0, 1.5, 1001])),
    ...each(["tags", "needs"], objects),
    ...each(["onDuplicate", "onDependencyFailure", "private", "dependsMin"], ["skip", "run", true, 1]),
    ...[{ tags: many(15) }, { tags: many(16) }, { tags: { unique: "b" } }, { tags: { unique: "a" } }].map((more) => ({ unique: "a", ...more })),
    { cost: 2, tags: many(15) }, { cost: 2, tags: many(16) },
    { delayMs: 1, runAt: new Date() }, { runAt: new Date(8e15) }, { dependsOn: ["unknown"] }, { id: "own", dependsOn: ["own"] },
    ...[1999, 2000, 2001, "2s", "3s"].map((expiresInMs) => ({ delayMs: 2000, expiresInMs })),
    ...[60_000, 7_200_000].map((expiresInMs) => ({ runAt: new Date(Date.now() + 3_600_000), expiresInMs })),
    { payload: "x".repeat(1 << 20) },
  ];
  const codeOf = (job) => app.client.addBatch([job]).then(() => "added", (error) => error.code);
  const differences = [];
  for (const job of jobs) {
    const [real, inline] = [await codeOf(job), await app.inline(() => codeOf(job), { run: false })];
    if (real !== inline) differences.push(`${JSON.stringify(job).slice(0, 80)}: ${real}, but inline ${inline}`);
  }
  for (const [n, change] of [{}, { payload: 2 }, { priority: 1 }, { priority: 50 }, { delayMs: 5 }, { tags: { a: "b" } }, { tags: {} }].entries()) {
    const repeat = () => codeOf({ id: `repeat${n}` }).then(() => codeOf({ id: `repeat${n}`, ...change }));
    assert.equal(await app.inline(repeat, { run: false }), await repeat(), JSON.stringify(change));
  }
  assert.deepEqual(differences, []);
});

test("a snoozed job runs again at once, uncounted", async () => {
  let runs = 0;
  const snooze = app.task("snooze", (_, job) => (++runs < 5 ? job.release(60_000) : job.attempt), { maxAttempts: 1 });
  assert.equal(await app.inline(async () => (await snooze.add()).result()), 1);
});

test("a failing child doesn't retry its parent, and the outermost add throws", async () => {
  const runs = [];
  const child = app.task("child", () => { runs.push("child"); throw new RangeError("no"); }, { maxAttempts: 2 });
  const ways = [() => child.add(), () => void child.add(), (job) => job.complete(1, [child.job()])];
  const parent = app.task("parent", async (way, job) => { runs.push("parent"); await ways[way](job); });
  for (const way of ways.keys()) {
    await app.inline(async (added) => {
      await assert.rejects(parent.add(way), RangeError);
      assert.deepEqual([runs.splice(0), (await app.client.get(added[0].id)).state], [["parent", "child", "child"], "completed"]);
    });
  }
});

test("an endless chain ends with an error that names the task", async () => {
  const ways = [
    () => poll.add(0, { delayMs: 60_000 }), (job) => job.release(60_000), (job) => job.complete(1, [poll.job(2)]),
    async () => { await poll.add(3); await poll.add(3); }, (job) => poll.add(4, { dependsOn: [job] }),
  ];
  const poll = app.task("poll", async (way, job) => { await ways[way](job); });
  for (const way of ways.keys()) await assert.rejects(app.inline(() => poll.add(way)), /poll is in an endless chain/);
});

test("a batch runs in the order of its dependencies, until one fails", async () => {
  const runs = [];
  const step = app.task("step", (n) => { runs.push(n); assert.notEqual(n, 2); }, { maxAttempts: 1 });
  const jobs = [3, 2, 1].map((n) => step.job(n, { id: `s${n}`, dependsOn: n > 1 ? [`s${n - 1}`] : [] }));
  await assert.rejects(app.inline(() => app.client.addBatch(jobs)), assert.AssertionError);
  assert.deepEqual(runs, [1, 2]);
});

test("with `run: false`, jobs are only recorded", async () => {
  const send = app.task("send", () => assert.fail(), { queue: "mail" });
  await app.inline(async (added) => {
    const job = await send.add({ to: "ann" }, { delayMs: 5 });
    assert.deepEqual(added.map(({ type, queue, payload, raw }) => [type, queue, payload, raw.delay_ms]), [["send", "mail", { to: "ann" }, 5]]);
    await assert.rejects(job.result(), /only records/);
  }, { run: false });
});

test("a job waits for dependencies that still run, also for its parent", async () => {
  const runs = [];
  const note = app.task("note", (name) => { runs.push(name); });
  const slow = app.task("slow", async (fails, job) => {
    await note.add("child", { dependsOn: [job] });
    await pause(5);
    runs.push("slow");
    assert.ok(!fails);
  }, { maxAttempts: 1 });
  for (const [fails, expected] of [[false, ["anyway", "child", "other"]], [true, ["anyway"]]]) {
    await app.inline(() => Promise.allSettled([
      slow.add(fails, { id: "a" }), note.add("other", { dependsOn: ["a"] }), note.add("anyway", { dependsOn: ["a"], onDependencyFailure: "run" }),
    ]));
    assert.deepEqual([runs.shift(), runs.splice(0).sort()], ["slow", expected]);
  }
});

test("a repeated id is a duplicate after its job has run, also from another trace", async () => {
  const once = app.task("once", (n) => n);
  await app.inline(async () => {
    await once.add(1, { id: "a" });
    assert.ok((await once.add(1, { id: "a", tags: { traceparent: "p" } })).isDuplicate);
  });
});

test("children inherit the share and tags, but not the cost", async () => {
  const child = app.task("heir", (_, { job }) => [job.share, job.tags]);
  const parent = app.task("testator", async (_, job) => [
    await job.call("plain", child.job(1)), await job.call("own", child.job(1, { share: "own", cost: 2, tags: { plan: "paid" } })),
  ], { workflow: true, share: "acme", cost: 9, tags: { plan: "free", region: "eu" } });
  assert.deepEqual(await app.inline(async () => (await parent.add(1, { id: "p" })).result()), [
    ["acme", { plan: "free", region: "eu", "quorate.parent": "p" }],
    ["own", { plan: "paid", region: "eu", "quorate.parent": "p", "quorate.cost": "2" }],
  ]);
});
