// The default attempts, lost attempts, and what a waiter sees of them.

import assert from "node:assert/strict";
import { test } from "node:test";

import { App, Client, Retry, Worker } from "quorate";

import { startProgram } from "./program.js";
import { until } from "./server.js";
import { client, shareServer } from "./shared.js";

shareServer();

const HOUR = 3_600_000;

test("a job that kills its process fails none of the jobs beside it", { timeout: 180_000 }, async (context) => {
  const options = { queue: "crashes", maxAttempts: 3, leaseMs: 3000, backoff: { initialMs: 10 } };
  const [poison, ...others] = await client.addAll(["poison", "a", "b", "c"], options);
  // The other jobs never end in a process that also has the poison.
  const program = `let isDoomed = false;
    new (require("quorate").Worker)("crashes", async ({ payload }) => {
      isDoomed ||= payload === "poison";
      await new Promise((resolve) => setTimeout(resolve, 500));
      if (isDoomed) process.kill(process.pid, "SIGKILL");
    }, { concurrency: 4 }).run()`;
  const jobs = () => Promise.all([poison, ...others].map(({ id }) => client.get(id)));

  let worker = startProgram(context, program);
  await until("all jobs have ended", async () => {
    if (worker.child.signalCode !== null) worker = startProgram(context, program);
    return (await jobs()).every(({ state }) => state === "failed" || state === "completed");
  }, 150_000);

  const ended = await jobs();
  assert.deepEqual(ended.map(({ state }) => state), ["failed", "completed", "completed", "completed"]);
  assert.match(ended[0].error, /probably crashes its worker/);
});

test("a job gets its backoff when its loop is left twice in a row", async () => {
  const { id } = await client.add(1, { queue: "left", backoff: { initialMs: HOUR, maxMs: HOUR } });
  for (const state of ["pending", "scheduled"]) {
    for await (const job of client.jobs("left")) if (job.id === id) break;
    assert.equal((await client.get(id)).state, state);
  }
});

for (const workflow of [false, true]) {
  test(`a drain timeout fails a ${workflow ? "workflow" : "job"} with one attempt`, async () => {
    const [queue, errors] = [`once-${workflow}`, []];
    const { id } = await client.add(1, { queue, maxAttempts: 1 });
    const hang = () => new Promise(() => { worker.stop(); });
    const options = { workflow, drainMs: 0, onError: (_, error) => errors.push(error.message) };
    const worker = new Worker(queue, (job) => (workflow ? job.step("hang", hang) : hang()), options);
    await worker.run();

    const { state, error } = await client.get(id);
    assert.deepEqual([state, errors], ["failed", [error]]);
    assert.match(error, /the worker stopped while the job was running/);
  });
}

test("a waiter warns once of each failed attempt, and its timeout names the last", async () => {
  const warnings = [];
  const waiter = new Client({ onWarning: (message) => warnings.push(message) });
  const added = await waiter.add(1, { queue: "waited" });
  const result = added.result({ timeoutMs: 60_000 });
  for (const [index, retryInMs] of [0, HOUR].entries()) {
    const [job] = await client.claim({ queues: ["waited"], waitMs: 30_000 });
    await job.fail(`down ${job.attempt}\nat line 1`, { retryInMs });
    await until("the waiter warns", () => warnings.length > index);
  }
  await assert.rejects(client.wait(added.id, { timeoutMs: 1 }), /is still scheduled after 0.001 s; attempt 2 failed: down 2; see/);
  // The waiter's response can arrive before that of the cancel.
  await Promise.all([assert.rejects(result, /was cancelled/), client.cancel(added.id)]);

  assert.equal(warnings.length, 2);
  assert.equal(warnings[0], `job ${added.id}: attempt 1 of 25 failed: down 1; the next attempt is due now`);
  assert.match(warnings[1], /attempt 2 of 25 failed: down 2; the next attempt is due in 3\d{3} s$/);
});

test("a waiter warns of a step's failed attempt", async (context) => {
  const warnings = [];
  const app = new App({ onWarning: (message) => warnings.push(message), onInfo() {} });
  const charge = () => { throw new Retry("busy\nsecond line", HOUR); };
  const added = await app.task("order", (_, job) => job.step("charge", charge), { queue: "steps", workflow: true }).add();
  const worker = app.worker({ onWarning() {} });
  const working = worker.run();
  context.after(() => { worker.stop(); return working; });
  await until("the step backs off", async () => (await client.get(added.id)).state === "scheduled");

  warnings.length = 0;
  await assert.rejects(added.wait({ timeoutMs: 1500 }), /still scheduled after 1.5 s; step charge failed: Retry: busy; see/);
  assert.equal(warnings.length, 1);
  assert.match(warnings[0], /: step charge failed: Retry: busy; the next attempt is due in 3\d{3} s$/);
});

test("inline, jobs and steps have 25 attempts without a backoff", { timeout: 30_000 }, async () => {
  const [app, runs] = [new App({ onWarning() {} }), { job: 0, step: 0 }];
  const fail = (name) => { throw new Error(`${name} ${runs[name] += 1}`); };
  const tasks = { job: app.task("job", () => fail("job")), step: app.task("step", (_, job) => job.step("a", () => fail("step")), { workflow: true }) };
  for (const [name, task] of Object.entries(tasks)) await assert.rejects(app.inline(() => task.add()), new RegExp(`${name} 25$`));
});
