// Functions whose calls are jobs.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import { App, Client, currentJob, JobEnded, Refuse, Worker } from "quorate";

import { startClosedServer, stopWorkers, until } from "./server.js";

let [server, worker, working] = [];
const app = new App();
const seen = [];

const send = app.task("send", ({ to }, job) => `${to}, attempt ${job.attempt}`, { queue: "mail", maxAttempts: 5, tags: { kind: "mail" } });
const convert = app.task("convert", async ({ image }, job) => {
  if (image === "broken") throw new Refuse("no image");
  await job.complete(currentJob()?.id, [send.job({ to: image }, { id: `sent-${image}` })]);
});
app.task("report", () => "reported", { cron: "0 3 * * *", timeZone: "Europe/Berlin", queue: "reports" });
let trace = "00-a";
app.tags(() => ({ traceparent: trace }));
app.around(async (job, next) => {
  seen.push(`${job.job.type} in ${job.job.tags.traceparent}`);
  try { await next(); } catch (error) { seen.push(error.message); throw error; }
});

before(async () => {
  server = await startClosedServer();
  worker = app.worker({ concurrency: 2 });
  working = worker.run();
});

after(async () => {
  worker.stop();
  await working;
  await server.stop();
});

test("a call is a job, done by the one worker of the app", async () => {
  const job = await send.add({ to: "a@example.org" }, { delayMs: 10, priority: 90 });
  assert.equal(await job.result(), "a@example.org, attempt 1");
  const { type, queue, tags, raw } = await job.wait();
  assert.deepEqual([type, queue, tags, raw.max_attempts, raw.priority], ["send", "mail", { kind: "mail", traceparent: "00-a" }, 5, 90]);
  const converted = await convert.add({ image: "i.png" });
  assert.equal(await converted.result(), converted.id);
  assert.equal((await app.client.wait("sent-i.png")).result, "i.png, attempt 1");
});

test("hooks run around each job, and hear what it throws", async () => {
  trace = "00-b";
  await assert.rejects((await convert.add({ image: "broken" })).result(), JobEnded);
  assert.deepEqual(seen.slice(-2), ["convert in 00-b", "no image"]);
});

test("a task with `cron` has a schedule", async () => {
  const running = app.run({ queues: ["none"] });
  const schedule = await until("it has a schedule", () => app.client.schedule("report"));
  assert.deepEqual([schedule.cron, schedule.timeZone, schedule.job.queue, schedule.job.type], ["0 3 * * *", "Europe/Berlin", "reports", "report"]);
  stopWorkers();
  await running;
});

test("a plain call calls the function", async () => {
  assert.equal(await send({ to: "b" }), "b, attempt 1");
});

test("inline, tasks run where they are added", async () => {
  await app.inline(async () => {
    const job = await convert.add({ image: "j.png" }, { id: "here" });
    assert.equal(await job.result(), "here");
    assert.equal((await app.client.get("sent-j.png")).result, "j.png, attempt 1");
    await assert.rejects(convert.add({ image: "broken" }), /no image/);
    assert.equal(await app.client.get("nobody"), undefined);
    assert.ok((await convert.add({ image: "j.png" }, { id: "here" })).isDuplicate);
  });
  assert.equal(await app.client.get("here"), undefined);
  const flaky = new App();
  let tries = 0;
  const attempts = flaky.task("flaky", async () => { if ((tries += 1) < 3) throw new Error("busy"); return tries; });
  await flaky.inline(async () => { assert.equal(await (await attempts.add()).result(), 3); });
});

test("what can't work is said at once", async () => {
  const empty = new App();
  assert.throws(() => empty.worker(), /no tasks: import the modules/);
  assert.throws(() => app.task("send", () => 1), /two tasks of the type send/);
  assert.throws(() => empty.task("nightly", ({ kind }) => kind, { cron: "@daily" }), /set the option payload/);
  const lazy = new App();
  lazy.around(() => undefined);
  const call = lazy.task("call", () => 1, { maxAttempts: 1 });
  await lazy.inline(() => assert.rejects(call.add(), /must call `next`/));
});
