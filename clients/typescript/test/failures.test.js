// Final failures reach the log, and stored errors keep their origin.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { setTimeout as pause } from "node:timers/promises";
import { after, before, test } from "node:test";
import { inspect } from "node:util";

import { Client, Refuse, Retry, Worker } from "quorate";

import { startClosedServer, until } from "./server.js";

let [server, client] = [];

before(async () => {
  server = await startClosedServer();
  client = new Client({ patienceMs: 20_000 });
});

after(() => server.stop());

let queues = 0;

/** Runs one job until its failure is logged. Returns the job and the log records. */
async function fail(work, options, settings = {}, onError = () => undefined) {
  const [queue, records] = [`fails${queues += 1}`, []];
  await client.setQueue(queue, settings);
  const { id } = await client.add(1, { queue, type: "send", maxAttempts: 2, backoff: { initialMs: 1 }, ...options });
  const worker = new Worker(queue, work, { onWarning() {}, onError: (...record) => { records.push(record); return onError(); } });
  const running = worker.run();
  await until("the failure is logged", () => records.length).finally(() => { worker.stop(); return running; });
  return { job: await client.get(id), records, queue };
}

for (const [thrown, jobAttempt] of [[new RangeError("no"), 2], [new Retry("busy", 1), 2], [new Refuse("never"), 1]]) {
  test(`a final ${thrown.constructor.name} is logged once, also with a dead-letter queue`, async () => {
    for (const settings of [{}, { deadLettersTo: "dead" }]) {
      const { job, records, queue } = await fail(() => { throw thrown; }, {}, settings);
      assert.deepEqual(records.map((record) => record.slice(1)), [[thrown, { jobId: job.id, jobType: "send", jobAttempt, jobQueue: queue }]]);
    }
  });
}

test("a failure that the queue's settings make final is logged once", async () => {
  for (const settings of [{ deadLettersTo: "dead", deadLettersAfter: 1 }, { maxAgeMs: 60_000 }]) {
    for (const work of [() => { throw new Retry("busy", 120_000); }, (job) => job.fail("busy", { retryInMs: 120_000 })]) {
      const { records } = await fail(work, { maxAttempts: undefined }, settings);
      assert.deepEqual(records.map(([, error, { jobAttempt }]) => [error.message, jobAttempt]), [["busy", 1]]);
    }
  }
});

test("a time limit that moves a job to a dead-letter queue is logged", async () => {
  const { records } = await fail(({ signal }) => pause(60_000, 0, { signal }), { runMaxMs: 2000 }, { deadLettersTo: "dead", deadLettersAfter: 1 });
  assert.deepEqual(records.map(([, , { jobAttempt }]) => jobAttempt), [1]);
});

test("if `onWarning` fails, the console gets the warning and the job completes", async (context) => {
  const { mock } = context.mock.method(console, "warn", () => undefined);
  for (const onWarning of [() => { throw new Error("no logger"); }, () => Promise.reject(new Error("no logger"))]) {
    const { id } = await client.add(1, { queue: "warned" });
    const worker = new Worker("warned", () => { worker.stop(); return NaN; }, { onWarning });
    await worker.run();
    assert.equal((await client.get(id)).state, "completed");
  }
  assert.equal(mock.callCount(), 2);
});

test("an idle worker warns of an outage long before its claim times out", async (context) => {
  let warning;
  const mock = createServer((request, response) => (warning ? response.end('{"items":[]}') : request.socket.destroy())).listen(0, "127.0.0.1");
  context.after(() => { mock.close().closeAllConnections(); });
  await once(mock, "listening");
  const own = new Client({ addresses: `http://127.0.0.1:${mock.address().port}`, accessToken: "mock", patienceMs: 200 });
  const worker = new Worker("idle", () => 1, { client: own, onWarning(message) { warning = message; worker.stop(); } });
  await worker.run();
  await own.close();
  assert.match(warning, /^can't claim jobs, retrying: can't connect to .*Is `queue dev` running/);
});

test("a function that fails its job itself is logged", async () => {
  assert.deepEqual((await fail((job) => job.fail("by hand"))).records.map(([, error]) => error.message), ["by hand"]);
});

test("a last time limit is logged, whether or not the function ends", async () => {
  await Promise.all([() => new Promise(() => {}), ({ signal }) => pause(60_000, 0, { signal })].map(async (work) => {
    const { records } = await fail(work, { runMaxMs: 2000, maxAttempts: 1 });
    assert.deepEqual(records.map(([, error]) => /time limit/.test(error.message)), [true]);
  }));
});

test("a heartbeat that overtakes a job's own end neither aborts its function nor keeps its time limit", async (context) => {
  const ends = { complete: ["settle", (job) => job.complete()], fail: ["call", (job) => job.fail("no")], release: ["call", (job) => job.release(60_000)] };
  await Promise.all(Object.entries(ends).map(async ([queue, [method, end]]) => {
    const own = new Client();
    await client.add(1, { queue, runMaxMs: 2000, backoff: { initialMs: 60_000 } });
    let seen;
    const worker = new Worker(queue, async (job) => {
      worker.stop();
      const [send, { mock }] = [own[method].bind(own), context.mock.method(job, "lose")];
      context.mock.method(own, method, async (...request) => {
        const response = await send(...request);
        job.progress(1);
        await until("the heartbeat reports the loss", () => mock.callCount());
        return response;
      });
      await end(job);
      // The time limit must pass without effect, so there is no condition to wait for.
      await pause(2500);
      seen = [job.signal.aborted, job.isOverdue];
    }, { client: own, onError() {} });
    await worker.run();
    assert.deepEqual(seen, [false, false], queue);
  }));
});

test("if `onError` fails, the console gets the error without the token", async (context) => {
  const { mock } = context.mock.method(console, "error", () => undefined);
  await fail(() => { throw new Refuse(`bad ${server.token}`); }, {}, {}, () => Promise.reject(new Error("no logger")));
  const printed = inspect(mock.calls.map((call) => call.arguments));
  assert.match(printed, /Refuse: bad[^]*no logger/);
  assert.ok(!printed.includes(server.token));
});

test("a stored error keeps its innermost frame and its root cause", async () => {
  let error = Object.assign(new Error("root"), { stack: `Error: root\n    at raise (node_modules/a.js:1:1)${"\n    at own (b.js:1:1)".repeat(30)}` });
  for (let level = 0; level < 6; level += 1) error = new Error("wrapped ".repeat(200), { cause: error });
  assert.match((await fail(() => { throw error; })).job.error, /^Error: wrapped[^]*Error: root[^]*at raise.*\n.*11 more frames$/);
});
