// A worker's start and end, and what it reports about itself.

import assert from "node:assert/strict";
import { existsSync, rmSync, statSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { after, before, test } from "node:test";

import { ApiError, App, Client, Worker } from "quorate";

import { startProgram } from "./program.js";
import { freePort, listen, startClosedServer, until } from "./server.js";

let [server, client] = [];

before(async () => {
  server = await startClosedServer();
  client = new Client({ patienceMs: 20_000 });
});

after(() => server.stop());

function start(context, worker) {
  const running = worker.run();
  const stop = () => { worker.stop(); return running; };
  context.after(stop);
  return stop;
}

/** A client of a mock. `respond` returns a response, or `undefined` to stay silent. */
async function mocked(context, respond, options) {
  const mock = createServer(async (request, response) => {
    const body = respond(request.url, await json(request).catch(() => ({})));
    if (body) response.end(JSON.stringify(body));
  });
  const own = new Client({ addresses: `127.0.0.1:${await listen(mock)}`, accessToken: "mock", ...options });
  context.after(async () => { await own.close(); mock.close().closeAllConnections(); });
  return own;
}

test("a worker logs its settings, and warns of a mistyped queue", async (context) => {
  const lines = [];
  const app = new App({ nodeId: "w", onInfo: (line) => lines.push(line), onWarning: (line) => lines.push(line) });
  app.task("send", () => 1, { queue: "mail" });
  await client.setQueue("reports");
  start(context, app.worker({ queues: ["reports", "mial"] }));
  await until("it warns", () => lines.length > 1);
  assert.deepEqual(lines, [
    `worker w started; servers: https://127.0.0.1:${server.port}; queues: reports, mial; tasks: send; concurrency: 1`,
    `queue "mial" doesn't exist yet; did you mean "mail"?`,
  ]);
});

test("an idle worker keeps a long poll open, and announces its start and its stop", async (context) => {
  const calls = { "/work/announce": [], "/work/heartbeat": [] };
  const own = await mocked(context, (path, body) => {
    calls[path]?.push(body);
    return body.wait_ms ? undefined : { items: [] };
  }, { nodeId: "w" });
  const stop = start(context, new Worker("a", () => 1, { client: own, concurrency: 8 }));
  await until("both have arrived", () => Object.values(calls).every(({ length }) => length > 0));
  // After another round trip, the client has read the announcement's response.
  await own.count();
  await stop();
  assert.deepEqual(Object.values(calls), [
    [{ node_id: "w", concurrency: 8 }, { node_id: "w", stopped: true }], [{ node_id: "w", items: [], wait_ms: 20_000 }],
  ]);
});

test("the server lists a worker's concurrency and its clean stop", async (context) => {
  const stop = start(context, new Worker("listed", () => 1, { client: new Client({ nodeId: "listed" }), concurrency: 3 }));
  const listed = () => client.call("GET", "/workers/listed").catch(() => ({}));
  await until("it is announced", async () => (await listed()).concurrency === 3);
  await (await client.add(1, { queue: "listed" })).result();
  await stop();
  await until("it has stopped", async () => (await listed()).stopped);
});

test("an idle worker's job is running before the long poll ends", async (context) => {
  const isRunning = async (job) => until("it runs", async () => (await client.get(job.id)).state === "running", 10_000);
  start(context, new Worker("state", isRunning));
  assert.ok(await (await client.add(1, { queue: "state", delayMs: 1000, leaseMs: 600_000, maxAttempts: 1 })).result());
});

test("a worker that is stopped as it starts doesn't wait for its heartbeat thread", { timeout: 9000 }, async (context) => {
  const worker = new Worker("a", () => 1);
  await Promise.all([start(context, worker)(), worker.client.close()]);
});

test("a worker that dies in its first job's first line loses the job long before the lease ends", async (context) => {
  for (const [death, isLogged] of [[`process.kill(process.pid, "SIGKILL")`, false], ["process.exit(1)", true]]) {
    const job = await client.add(1, { queue: "dies", leaseMs: 600_000, maxAttempts: 1 });
    const program = startProgram(context, `new (require("quorate").Worker)("dies", () => ${death}).run();`);
    await program.ended;
    assert.equal((await job.wait({ timeoutMs: 30_000 })).state, "failed");
    assert.equal(program.output.includes(`job ${job.id} (default) failed permanently`), isLogged, program.output);
  }
});

test("a burst runs follow-up jobs, but doesn't wait for delayed ones", { timeout: 60_000 }, async () => {
  const [app, seen] = [new App(), []];
  const task = app.task("burst", async (n, job) => { if (seen.push(n) < 3) await task.add(n + 1, { dependsOn: [job] }); }, { queue: "burst" });
  await Promise.all([task.add(1), task.add(9, { retryForMs: 60_000, delayMs: 600_000 })]);
  await app.run({ burst: true, concurrency: 2 });
  assert.deepEqual(seen, [1, 2, 3]);
});

test("jobs without a task warn once, wait longer as they age, and starve no others", { timeout: 60_000 }, async (context) => {
  const warnings = [];
  const app = new App({ onWarning: (line) => warnings.push(line) });
  const tasks = Array.from({ length: 101 }, (_, n) => app.task(`t${n}`, () => worker.stop(), { queue: "renamed" }));
  const [first] = await client.addAll(Array(50).fill(1), { queue: "renamed", type: "gone" });
  await tasks[100].add();
  const later = Date.now() + 3_600_000;
  context.mock.method(Date, "now", () => later);
  const { mock } = context.mock.method(app.client, "call");
  const worker = app.worker();
  await worker.run();
  assert.deepEqual(mock.calls.flatMap((call) => call.arguments[2]?.delay_ms ?? []), [60_000]);
  assert.match((await client.get(first.id)).attempts[0].reason, /has no task/);
  assert.deepEqual(warnings.map((line) => line.includes('no task "gone"')), [true]);
});

test("the liveness file is touched in an outage, but not while the worker is stuck", async (context) => {
  const [alive, stuck] = ["alive", "stuck"].map((name) => join(server.folder, name));
  const offline = new Client({ addresses: `127.0.0.1:${await freePort()}`, patienceMs: 0, onWarning() {} });
  start(context, new Worker("a", () => 1, { client: offline, livenessFile: alive }));
  await client.add(1, { queue: "stuck" });
  const hang = (job) => client.cancel(job.id).then(() => new Promise(() => {}));
  start(context, new Worker("stuck", hang, { livenessFile: stuck, drainMs: 0, onWarning() {} }));
  await until("only one file ages", () => [alive, stuck].every(existsSync) && statSync(alive).mtimeMs - statSync(stuck).mtimeMs > 1500);
  rmSync(stuck);
  const touchedAt = statSync(alive).mtimeMs;
  await until("the other is touched again", () => statSync(alive).mtimeMs > touchedAt);
  assert.ok(!existsSync(stuck));
});

test("a server's errors and hints name options as the caller wrote them", async () => {
  await assert.rejects(client.add(1, { id: 5 }), { message: /^`id` must be/, details: { field: "work_id" } });
  await assert.rejects(client.setQueue("a", { maxLeased: "x" }), /`maxLeased`/);
  const warnings = [];
  const own = new Client({ onWarning: (line) => warnings.push(line) });
  for (const n of [1, 2]) await own.add(n, { runAt: new Date(1_800_000_000) });
  assert.deepEqual(warnings.map((line) => /`runAt` looks like seconds/.test(line)), [true]);
});

test("adds behind unanswered requests don't wait for several timeouts", async (context) => {
  const own = await mocked(context, () => undefined, { timeoutMs: 200 });
  const outcomes = await Promise.allSettled(Array.from({ length: 1000 }, () => own.add(1)));
  assert.match(String(outcomes.at(-1).reason), /^OutcomeUnknown: timed out behind an earlier request/);
});

test("a burst waits for a rate limit, but not for jobs without a task", { timeout: 60_000 }, async () => {
  const app = new App({ onWarning() {} });
  for (let n = 0; n <= 100; n++) app.task(`t${n}`, () => 1, { queue: "rated" });
  await client.setQueue("rated", { ratePerSecond: 10 });
  for (const [type, count] of [["gone", 300], ["t0", 12]]) await client.addAll(Array(count).fill(1), { queue: "rated", type });
  await app.run({ burst: true });
  assert.equal(await client.count({ queue: "rated", state: "completed" }), 12);
});

test("a long outage ends a burst, and a bad livenessFile any worker", { timeout: 30_000 }, async (context) => {
  const now = performance.now.bind(performance);
  const onWarning = () => context.mock.method(performance, "now", () => now() + 30_000);
  const offline = new Client({ addresses: `127.0.0.1:${await freePort()}`, patienceMs: 0, onWarning });
  await assert.rejects(new Worker("a", () => 1, { client: offline, burst: true }).run(), /can't connect/);
  await assert.rejects(new Worker("a", () => 1, { livenessFile: "missing/alive" }).run(), /existing, writable folder/);
});

test("a timeout into an unreadable queue reaches onError, and a stuck onError warns", async (context) => {
  const warnings = [];
  const own = new Client({ onWarning: (line) => warnings.push(line), onError: () => new Promise(() => {}) });
  const call = own.call.bind(own);
  own.call = (method, ...rest) => (method === "GET" ? Promise.reject(new ApiError({ code: "not_found" })) : call(method, ...rest));
  await client.setQueue("moved", { deadLettersTo: "dead", deadLettersAfter: 1 });
  await client.add(1, { queue: "moved", runMaxMs: 1000 });
  start(context, new Worker("moved", ({ signal }) => new Promise((resolve) => { signal.onabort = () => resolve(); }), { client: own }));
  await until("it warns", () => warnings.some((line) => line.includes("`onError` is still running")));
});

test("queues take turns when a claim gets several jobs", { timeout: 60_000 }, async () => {
  const [app, seen] = [new App(), []];
  for (const queue of ["turn-a", "turn-b"]) {
    app.task(queue, () => { if (seen.push(queue) === 3) worker.stop(); }, { queue });
    await client.addAll([1, 2, 3], { queue, type: queue });
  }
  const worker = app.worker({ concurrency: 2 });
  await worker.run();
  assert.deepEqual(seen.slice(0, 3), ["turn-a", "turn-a", "turn-b"]);
});

test("one queue's claim leaves half of the prefetch buffer to the next queue", { timeout: 60_000 }, async (context) => {
  const app = new App();
  let left = 2000;
  for (const queue of ["half-a", "half-b"]) {
    app.task(queue, () => { if ((left -= 1) === 0) worker.stop(); }, { queue });
    await client.addAll(Array(1000).fill(1), { queue, type: queue });
  }
  const { mock } = context.mock.method(app.client, "claim");
  const worker = app.worker({ concurrency: 50 });
  await worker.run();
  const largest = Math.max(...mock.calls.map((call) => call.arguments[0].max));
  assert.ok(largest <= 50 + 256 / 2, `${largest} jobs`);
});

test("a worker for too many queues says how to choose some", () => {
  const app = new App();
  for (let n = 0; n <= 100; n += 1) app.task(`t${n}`, () => 1, { queue: `q${n}` });
  assert.throws(() => app.worker(), /at most 100 queues, not 101; choose some with `queues`/);
});
