// Results that can't be stored: their jobs complete, and no reader gets a substitute.

import assert from "node:assert/strict";
import { test } from "node:test";

import { ApiError, App, Client, ResultLost } from "quorate";

import { until } from "./server.js";
import { client, shareServer } from "./shared.js";

shareServer();

const SOON = { timeoutMs: 30_000 };
const RESULTS = {
  large: ["x".repeat(300_000), /is omitted: it has 300002 bytes, and the limit is 262144/],
  date: [{ at: new Date(0) }, /is omitted: result\.at is a Date/],
  map: [new Map(), /is omitted: result is a Map/],
};

let queues = 0;
/** An app with the task `make`. `inBothModes` runs a check inline, and then with a worker. */
function setUp(context) {
  const [queue, warnings] = [`results-${queues++}`, []];
  const app = new App({ onWarning: (message) => warnings.push(message), onError() {}, onInfo() {} });
  const task = (type, work, options) => app.task(type, work, { queue, ...options });
  const make = task("make", (kind) => RESULTS[kind][0]);
  const inBothModes = async (check) => {
    await app.inline(check);
    const worker = app.worker({ dependencies: true, concurrency: 2 });
    const working = worker.run();
    context.after(() => { worker.stop(); return working.then(() => app.client.close()); });
    await check();
  };
  return { app, task, make, warnings, inBothModes };
}

test("`result` throws for an omitted result, `wait` has the reason, and the worker warns once", async (context) => {
  const { make, warnings, inBothModes } = setUp(context);
  await inBothModes(async () => {
    for (const [kind, [, reason]] of Object.entries(RESULTS)) {
      const added = await make.add(kind);
      await assert.rejects(added.result(SOON), (error) => error instanceof ResultLost && reason.test(error.message));

      const job = await added.wait(SOON);
      const { state, resultOmitted } = structuredClone(job);
      assert.equal(state, "completed");
      assert.throws(() => job.result, ResultLost);
      assert.match(`is omitted: ${resultOmitted}`, reason);
      await until("the worker warns", () => warnings.length > 0);
      assert.deepEqual(warnings.splice(0), [`the result of job ${added.id} is omitted: ${resultOmitted}`]);
    }
  });
});

test("a job that reads an omitted result fails at once", async (context) => {
  const { app, task, make, inBothModes } = setUp(context);
  const readers = [
    task("dependent", (_, job) => job.dependencies[0].result),
    task("waiter", async (kind) => (await make.add(kind)).result()),
    task("stepper", (kind, job) => job.step("read", async () => (await make.add(kind)).result()), { workflow: true }),
    task("caller", (kind, job) => job.call("child", make, kind), { workflow: true }),
    task("gatherer", async (kind, job) => (await job.gather("children", [make.job(kind)])).results().next(), { workflow: true }),
  ];
  let count = 0;
  await inBothModes(async () => {
    for (const [kind, [, reason]] of Object.entries(RESULTS)) {
      const first = await make.add(kind);
      for (const reader of readers) {
        const id = `reader-${count++}`;
        await assert.rejects(async () => (await reader.add(kind, { id, dependsOn: [first] })).result(SOON), reason);
        const { state, attempt } = await app.client.get(id);
        assert.deepEqual([state, attempt], ["failed", 1], reader.type);
      }
    }
  });
});

test("a job that doesn't read an omitted result is unaffected", async (context) => {
  const { task, make, inBothModes } = setUp(context);
  const dependent = task("dependent", (_, { dependencies: [{ state, omitted }] }) => [state, omitted]);
  const parent = task("parent", async (_, job) => (await (await job.gather("children", [make.job("large")])).counts()).completed, { workflow: true });
  await inBothModes(async () => {
    assert.deepEqual(await (await dependent.add(0, { dependsOn: [await make.add("large")] })).result(SOON), ["completed", true]);
    assert.equal(await (await parent.add()).result(SOON), 1);
  });
});

test("a result that the server rejects is omitted, and its follow-up job is added", async (context) => {
  const warnings = [];
  const own = new Client({ onWarning: (message) => warnings.push(message) });
  context.after(() => own.close());
  const added = await own.add(1, { queue: "rejected" });
  const [job] = await own.claim({ queues: ["rejected"] });
  const rejection = new ApiError({ error: "too large", code: "payload_too_large" });
  context.mock.method(own, "settle").mock.mockImplementationOnce(() => Promise.reject(rejection));
  await job.complete("fine", [{ id: "follower", queue: "followers" }]);

  await assert.rejects(added.result(SOON), /is omitted: the server rejected it \(payload_too_large\)/);
  assert.equal((await own.get("follower")).state, "pending");
  assert.equal(warnings.length, 1);
});

test("an invalid follow-up job doesn't cost the result", async () => {
  const added = await client.add(1, { queue: "followed" });
  const [job] = await client.claim({ queues: ["followed"] });
  await assert.rejects(job.complete("fine", [{ priority: 101 }]), /priority/);
  await job.complete("fine");
  assert.equal(await added.result(SOON), "fine");
});

test("a dead letter that has completed with an omitted result has succeeded", async () => {
  await client.call("PUT", "/queues/source", { dead_letters_to: "dead" });
  const added = await client.add(1, { queue: "source", maxAttempts: 1 });
  await (await client.claim({ queues: ["source"] }))[0].fail("down");
  await (await client.claim({ queues: ["dead"], waitMs: 30_000 }))[0].complete(1n);
  await assert.rejects(added.result(SOON), ResultLost);
});

test("a text that an older worker has truncated isn't a result", async () => {
  const added = await client.add(1, { queue: "older" });
  await (await client.claim({ queues: ["older"] }))[0].complete(`${"x".repeat(209_000)}… (cut: 300000 characters)`);
  await assert.rejects(added.result(SOON), ResultLost);
  const job = await added.wait(SOON);
  assert.throws(() => job.result, ResultLost);
});
