// The promises of a task that need a server: prefetching, time limits, chains, schedules.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, before, describe, test } from "node:test";

import { App, Client, Unreachable } from "quorate";

import { startProgram } from "./program.js";
import { listen, startClosedServer, until as untilWithin, withEnvironment } from "./server.js";

let [server, client] = [];

/** Several processes start at once, which takes long on a busy machine. */
const until = (what, check) => untilWithin(what, check, 120_000);

before(async () => {
  server = await startClosedServer();
  client = new Client({ patienceMs: 20_000 });
});

after(async () => {
  await client.close();
  await server.stop();
});

/** Runs a worker in a process of its own. Its function can `say` a line, and `block` holds the event loop. */
function start(context, queue, work, options = {}) {
  const program = `import { App } from "quorate"; import { readSync, writeSync } from "node:fs";
    const app = new App({ patienceMs: 20_000 }), say = (text) => writeSync(1, text + "\\n");
    const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
    app.task("default", ${work}, { queue: "${queue}" });
    await app.worker(${JSON.stringify(options)}).run();`;
  const child = spawn(process.execPath, ["--input-type=module", "-e", program], { cwd: import.meta.dirname });
  const running = { child, stdout: "", stderr: "", ended: once(child, "close") };
  for (const name of ["stdout", "stderr"]) child[name].on("data", (part) => { running[name] += part; });
  context.after(() => child.kill("SIGKILL"));
  return running;
}

const numbers = (count) => Array.from({ length: count }, (_, n) => n);
const jobsOf = async (queue) => (await client.call("GET", `/work/list?queue=${queue}&limit=1000`)).items;
const isUntouched = ({ state, attempt }) => state === "pending" && attempt === 0;

/** Runs an app's worker during a test. */
function work(context, app, options) {
  const warnings = [];
  const worker = app.worker({ ...options, onWarning: (told) => warnings.push(told) });
  const running = worker.run();
  context.after(async () => { worker.stop(); await running; await app.client.close(); });
  return warnings;
}

// Most of their time is waiting.
describe("workers as processes", { concurrency: 4, timeout: 400_000 }, () => {
  // Situation: short jobs are prefetched, also by a claim that is under way. The leases are longer than the test.
  for (const [name, deed] of [["blocks the worker", "block(Infinity)"], ["ends the process", "process.exit(1)"]]) {
    test(`jobs that haven't begun are requeued when one ${name}`, async (context) => {
      const queue = name.split(" ")[0];
      await client.addAll(numbers(30), { queue, leaseMs: 600_000 });
      const running = start(context, queue, `(n) => { say(n); if (n === 20) { say("here"); ${deed}; } }`, { concurrency: 2 });
      await until("the job has begun", () => running.stdout.includes("here"));
      // On a slow machine jobs are requeued earlier, too, and then begin in another order.
      const hasBegun = ({ payload }) => running.stdout.split("\n").includes(String(payload));
      await until("the other jobs are back", async () => (await jobsOf(queue)).every((job) => hasBegun(job) || isUntouched(job)));
      assert.equal((await jobsOf(queue)).find(({ payload }) => payload === 20).attempt, 1);
    });
  }

  test("a job is requeued that a blocked worker's waiting claim gets", async (context) => {
    await client.add(0, { queue: "unread", leaseMs: 600_000 });
    const running = start(context, "unread", `async (n) => {
      say(n);
      if (n === 0) await new Promise((resolve) => process.once("SIGUSR2", resolve) && say("listens"));
      if (n === 0) say("blocks"), readSync(0, Buffer.alloc(1));
    }`, { concurrency: 2 });
    await until("the job listens", () => running.stdout.includes("listens"));
    await until("a claim waits", async () => (await client.call("GET", "/workers")).workers.some(({ queues }) => queues?.includes("unread")));
    running.child.kill("SIGUSR2");
    await until("the job blocks", () => running.stdout.includes("blocks"));
    const job = await client.add(1, { queue: "unread", leaseMs: 600_000, maxAttempts: 1 });
    await until("the job is back", async () => (await client.get(job.id)).raw.attempts[0]?.end === "released");
    running.child.stdin.write("x");
    assert.equal((await job.wait()).state, "completed");
    await until("the worker has said so", () => running.stdout.endsWith("1\n"));
    assert.equal(running.stdout, "0\nlistens\nblocks\n1\n");
  });

  test("a worker prefetches no job that is on its last attempt", async (context) => {
    await client.addAll(numbers(10), { queue: "last", priority: 60 });
    await client.addAll(numbers(10).map((n) => n + 10), { queue: "last", maxAttempts: 1 });
    const running = start(context, "last", `(n) => {
      say(n);
      if (n >= 10 && (globalThis.count = (globalThis.count ?? 0) + 1) === 5) process.kill(process.pid, "SIGKILL");
    }`);
    await running.ended;
    const begun = running.stdout.trim().split("\n").map(Number);
    const waiting = (await jobsOf("last")).filter(({ payload }) => payload >= 10 && !begun.includes(payload));
    assert.equal(new Set(begun).size, begun.length);
    assert.deepEqual([waiting.length, waiting.filter(isUntouched).length], [5, 5]);
  });

  test("a function that blocks beyond its time limit ends the process", async (context) => {
    const [, job] = await Promise.all([{}, { runMaxMs: 2000, maxAttempts: 100 }].map((more, n) => client.add(n, { queue: "loops", ...more })));
    const running = start(context, "loops", `async (n) => { await (n ? 0 : new Promise(() => {})); block(Infinity); }`, { concurrency: 2 });
    assert.deepEqual(await running.ended, [null, "SIGKILL"]);
    assert.match(running.stderr, new RegExp(`job ${job.id} still blocks the event loop`));
    await until("the attempt has counted", async () => (await client.get(job.id)).raw.attempts_lost > 0);
  });

  test("a function may block while another job reaches its time limit", async (context) => {
    const running = start(context, "innocent", `async (n) => { say(n); await (n ? new Promise(() => {}) : 0); block(5500); }`, { concurrency: 2 });
    const hung = await client.add(1, { queue: "innocent", runMaxMs: 2000, maxAttempts: 1 });
    await until("the first job has begun", () => running.stdout);
    const job = await client.add(0, { queue: "innocent", maxAttempts: 1 });
    assert.deepEqual([(await hung.wait()).state, (await job.wait()).state], ["failed", "completed"], running.stderr);
  });

  /** Runs a worker whose server has one job with these fields, and extends no lease. */
  async function startUnheard(context, fields, work) {
    const items = [{ work_id: "late", work_type: "default", payload: 1, token: 1, attempt: 1, lease_ms: 300, lease_expires_in_ms: 300, ...fields }];
    const answers = { "/work/claim_batch": { items } };
    const statusOf = (url) => (url in answers ? 200 : 503);
    const deaf = createServer(({ url }, response) => response.writeHead(statusOf(url)).end(JSON.stringify(answers[url])));
    context.after(() => deaf.close().closeAllConnections());
    const env = { QUEUE_ADDR: `127.0.0.1:${await listen(deaf)}`, QUEUE_ACCESS_TOKEN: "" };
    return withEnvironment(env, () => start(context, "late", work));
  }

  test("a time limit holds when no heartbeat gets through", async (context) => {
    const running = await startUnheard(context, { run_max_ms: 300 }, "() => block(Infinity)");
    assert.deepEqual(await running.ended, [null, "SIGKILL"]);
    assert.match(running.stderr, /job late still blocks/);
  });

  test("a job that loses its lease has reached no time limit by that", async (context) => {
    const running = await startUnheard(context, {}, "() => new Promise(() => {})");
    await until("the worker warns", () => running.stderr.includes("still running"));
    assert.match(running.stderr, /job late .*: lease expired/);
  });

  test("a promise that hangs loses its slot at the time limit", async (context) => {
    const app = new App();
    const call = app.task("call", (hangs) => (hangs ? new Promise(() => undefined) : "done"), { queue: "hangs", maxAttempts: 1 });
    const warnings = work(context, app);
    await (await call.add(false)).result();
    const [hung, next] = [await call.add(true, { runMaxMs: 2000 }), await call.add(false)];
    assert.equal(await next.result(), "done");
    assert.match((await hung.wait()).error, /time limit/);
    assert.match(warnings.join(), /time limit reached/);
  });
});

test("a job doesn't see the context of an earlier one", async (context) => {
  const [app, user] = [new App(), new AsyncLocalStorage()];
  const whose = app.task("whose", (name) => { const before = user.getStore(); user.enterWith(name); return before ?? "nobody"; }, { queue: "users" });
  const jobs = await Promise.all(numbers(20).map((n) => whose.add(n)));
  work(context, app, { concurrency: 4 });
  assert.deepEqual(await Promise.all(jobs.map((job) => job.result())), Array(20).fill("nobody"));
});

test("a task gets the results that don't fit into its claim", async (context) => {
  const app = new App({ onWarning() {} });
  const make = app.task("make", () => "b".repeat(250_000), { queue: "chains" });
  const sum = app.task("sum", (_, job) => job.dependencies.reduce((all, { result }) => all + (result?.length ?? 0), 0), { queue: "chains" });
  work(context, app, { dependencies: true, concurrency: 2 });
  // One claim has 1 MiB of results. A job that didn't complete has none.
  const [never, ...large] = await Promise.all([make.add(0, { delayMs: 600_000 }), ...numbers(5).map(() => make.add(0))]);
  await client.cancel(never.id);
  assert.equal(await (await sum.add(0, { dependsOn: [never, ...large], onDependencyFailure: "run" })).result(), 1_250_000);
});

test("a task fails whose input from another language would be changed", async (context) => {
  const [app, seen] = [new App(), []];
  const echo = app.task("echo", (input, job) => seen.push([input, ...job.dependencies.map(({ result }) => result)]), { queue: "foreign" });
  // `JSON.stringify` can't write such an integer.
  const stringify = JSON.stringify;
  const writer = context.mock.method(JSON, "stringify", (...given) => stringify(...given)?.replace('"LARGE"', "1234567890123456789"));
  const large = await client.add({ ids: ["LARGE"] }, { type: "echo", queue: "foreign" });
  const first = await client.add(1, { queue: "python" });
  await (await client.claim({ queues: ["python"], leaseMs: 600_000 }))[0].complete({ id: "LARGE" });
  writer.mock.restore();
  const [reference, dependsOn] = [{ $result: first.id }, [first]];
  const failing = [[large, /input has the integer 1234567890123456789/], [await echo.add(1, { dependsOn }), /result of job \w+ has the integer/]];
  for (const x of [reference, [1, reference]]) failing.push([await echo.add({ x }, { dependsOn }), /only Python workers resolve/]);
  const equal = { reference, numbers: [2 ** 60, -1e20, 1e300, 0.1 + 0.2], text: '":1234567890123456789' };
  const good = await echo.add(equal);
  work(context, app, { dependencies: true, concurrency: 5 });
  for (const [job, error] of failing) await assert.rejects(job.result(), error);
  await good.result();
  assert.deepEqual(seen, [[equal]]);
});

test("a job is requeued uncounted if its dependencies can't be read", async (context) => {
  const app = new App({ onWarning() {} });
  const attempt = app.task("attempt", (_, job) => job.attempt, { queue: "unreadable" });
  const large = app.task("large", () => "b".repeat(250_000), { queue: "unreadable" });
  // Only the fifth result doesn't fit into the claim.
  const job = await attempt.add(0, { dependsOn: await Promise.all(numbers(5).map(() => large.add())) });
  const get = context.mock.method(app.client, "get");
  get.mock.mockImplementationOnce(() => Promise.reject(new Unreachable("no server answers")));
  work(context, app, { dependencies: true });
  assert.deepEqual([await job.result(), get.mock.callCount()], [1, 2]);
});

/** Runs an app until its schedules are set and it has done the job that `define` returns. Returns its warnings. */
async function runOnce(define, settings) {
  const warnings = [];
  const app = new App({ ...settings, onWarning: (told) => warnings.push(told) });
  const added = await client.addBatch([define(app).job()]);
  try {
    await app.run({ burst: true });
  } finally {
    await app.client.close();
  }
  assert.equal((await client.get(added[0].id)).state, "completed");
  return warnings;
}

const periodic = (type, options) => (app) => app.task(type, () => 1, { queue: type, cron: "0 4 1 1 *", ...options });
const tokenFor = (name, scope, ...more) => server.queue("token", "create", name, "--scope", scope, ...more, "-o", "plain");

test("a worker names the schedules that it leaves behind", async () => {
  const set = (name, queue, type = name) => client.setSchedule(name, { cron: "0 3 1 1 *", job: { queue, type } });
  await Promise.all([set("own", "blog"), set("plain", "blog"), set("deleted", "blog"), set("foreign", "shop"), set("manual", "blog", "plain")]);
  const warnings = await runOnce((app) => {
    periodic("own", { queue: "blog" })(app);
    return app.task("plain", () => 1, { queue: "blog" });
  });
  assert.deepEqual(warnings.map((told) => /the schedule (\w+ \w+)/.exec(told)[1]), ["deleted remains", "plain remains"]);
});

test("a token for `work` sets a task's schedule, also if it is restricted to the task's queue", async () => {
  for (const [type, ...more] of [["nightly"], ["weekly", "--queue", "weekly"]]) {
    assert.deepEqual(await runOnce(periodic(type), { accessToken: await tokenFor(type, "work", ...more) }), []);
    assert.equal((await client.schedule(type)).job.queue, type);
  }
});

test("a worker exits with 1 if its task's schedule belongs to another queue", async (context) => {
  await client.setSchedule("cleanup", { cron: "0 3 1 1 *", job: { queue: "shop", type: "cleanup" } });
  const program = startProgram(context, `const app = new (require("quorate").App)();
    app.task("cleanup", () => 1, { queue: "forum", cron: "@yearly" });
    app.run();`);
  assert.deepEqual(await program.ended, [1, null]);
  assert.match(program.output, /can't set the schedule of the task cleanup: .*delete/i);
  assert.equal((await client.schedule("cleanup")).job.queue, "shop");
});

test("a worker that may not set a schedule runs only if the same schedule exists", async () => {
  const settings = { accessToken: await tokenFor("reader", "claim,read") };
  const refusal = { code: "forbidden", message: /^can't set the schedule of the task preset: / };
  await assert.rejects(runOnce(periodic("preset"), settings), refusal);

  for (const times of [{ cron: "0 4 1 1 *" }, { cron: "@yearly", timeZone: "Europe/Berlin" }, { cron: undefined, everyMs: 8_640_000_000 }]) {
    await client.setSchedule("preset", { ...times, job: { queue: "preset", type: "preset" } });
    assert.deepEqual(await runOnce(periodic("preset", times), settings), []);
    await assert.rejects(runOnce(periodic("preset", { ...times, queue: "elsewhere" }), settings), refusal);
    await assert.rejects(runOnce(periodic("preset", { cron: "0 5 1 1 *" }), settings), refusal);
  }
});
