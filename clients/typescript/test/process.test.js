// Workers as programs: signals, promises that nobody looks after, and loops that are left.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";

import { Client } from "quorate";

import { until } from "./server.js";
import { client, server, shareServer } from "./shared.js";

shareServer(() => ({ addresses: server.url, patienceMs: 20_000 }));

/** Starts a program, which has `pause`, and waits until it has said `ready`. */
async function start(text) {
  const program = `import { Client, Worker } from "quorate"; import { setTimeout as pause } from "node:timers/promises"; ${text}`;
  const words = ["--input-type=module", "-e", program];
  const env = { ...process.env, QUEUE_ADDR: server.url };
  const running = spawn(process.execPath, words, { cwd: import.meta.dirname, env, stdio: ["ignore", "pipe", "pipe"] });
  const late = setTimeout(() => running.kill("SIGKILL"), 40_000);
  const told = { stderr: "" };
  running.stderr.on("data", (part) => { told.stderr += part; });
  const ended = new Promise((resolve) => {
    running.once("close", (code, signal) => { clearTimeout(late); resolve({ code, signal, ...told }); });
  });
  await Promise.race([new Promise((resolve) => running.stdout.once("data", resolve)), ended]);
  return { running, ended, told };
}

const state = async ({ id }) => { const { state, attempt } = await client.get(id); return [state, attempt]; };

test("the first signal lets a job end", async () => {
  const job = await client.add(1, { queue: "first" });
  const { running, ended } = await start(`await new Worker("first", async () => {
    // By this clock the signals come 50 ms apart, however long a process stalls between them.
    let now = performance.now();
    performance.now = () => now;
    for (const word of ["ready", "again"]) {
      await new Promise((resolve) => { process.once("SIGINT", resolve); console.log(word); });
      now += 50;
    }
    delete performance.now;
    await pause(100);
  }).run();`);
  running.kill("SIGINT");
  await Promise.race([once(running.stdout, "data"), ended]);
  // `npm start` passes on what the terminal has sent already.
  running.kill("SIGINT");
  const { code, signal, stderr } = await ended;
  assert.deepEqual([code, signal, await state(job)], [0, null, ["completed", 1]]);
  assert.match(stderr, /A second SIGINT requeues them/);
});

test("a second signal requeues the job and ends the program", async () => {
  const job = await client.add(1, { queue: "second" });
  const { running, ended, told } = await start(`await new Worker("second", async () => { console.log("ready"); await pause(60_000); }).run();`);
  running.kill("SIGINT");
  await until("the first signal is handled", () => told.stderr.includes("A second SIGINT"));
  // Two within 300 ms count as one.
  await pause(400);
  running.kill("SIGINT");
  const { signal } = await ended;
  assert.deepEqual([signal, await state(job)], ["SIGINT", ["pending", 0]]);
});

test("the end of the drain gives the jobs of all workers back", async () => {
  const jobs = await client.addAll([1, 2], { queue: "drains" });
  const { running, ended } = await start(`
    let count = 0;
    const work = async (job) => { if (++count === 2) console.log("ready"); await pause(60_000); };
    await Promise.all([300, 60_000].map((drainMs) => new Worker("drains", work, { drainMs }).run()));`);
  running.kill("SIGTERM");
  const { signal } = await ended;
  assert.deepEqual([signal, ...(await Promise.all(jobs.map(state)))], ["SIGTERM", ["pending", 0], ["pending", 0]]);
});

test("a worker that its program stops requeues its job after the drain", async () => {
  const job = await client.add(1, { queue: "stops" });
  const { ended } = await start(`
    const worker = new Worker("stops", async (job) => {
      worker.stop();
      await new Promise((resolve) => job.signal.addEventListener("abort", resolve));
      console.log(job.lost);
    }, { drainMs: 100 });
    await worker.run();`);
  assert.deepEqual([(await ended).code, await state(job)], [0, ["pending", 0]]);
});

test("a promise that a job leaves behind ends neither the worker nor the job", async () => {
  const job = await client.add(1, { queue: "leaves" });
  const { running, ended } = await start(`await new Worker("leaves", async () => {
    void Promise.reject(new RangeError("left behind"));
    await pause(50);
    console.log("ready");
  }).run();`);
  assert.equal((await job.wait()).state, "completed");
  running.kill("SIGTERM");
  const { code, stderr } = await ended;
  assert.equal(code, 0, stderr);
  assert.match(stderr, /caused an unhandled promise rejection: RangeError: left behind/);
});

test("any other rejected promise ends the program, as everywhere", async () => {
  const { ended } = await start(`setTimeout(() => Promise.reject(new Error("elsewhere")), 100); await new Worker("none", () => 1).run();`);
  const { code, stderr } = await ended;
  assert.ok(code !== 0 && stderr.includes("Error: elsewhere"));
});

// Situation: the body of a loop throws, each time. Claim: the attempts count, and the job does not come for ever.
test("a job of a loop that is left has failed once", async () => {
  const job = await client.add(1, { queue: "left", maxAttempts: 2 });
  const work = `for await (const job of new Client().jobs("left")) { console.log("ready"); throw new Error("in the loop"); }`;
  for (const after of [["pending", 1], ["failed", 2]]) {
    const { stderr } = await (await start(work)).ended;
    assert.match(stderr, /in the loop/);
    assert.deepEqual(await state(job), after);
  }
});

test("a loop ends its jobs by functions", async () => {
  const [good, bad] = await client.addAll(["good", "bad"], { queue: "do", maxAttempts: 1 });
  const seen = [];
  for await (const job of client.jobs("do")) {
    await job.do(() => { if (job.payload === "bad") throw new RangeError("no"); return job.payload; }).catch(({ message }) => seen.push(message));
    if (job.payload === "bad") break;
  }
  assert.deepEqual([(await good.wait()).result, seen], ["good", ["no"]]);
  assert.match((await bad.wait()).error, /^RangeError: no\n/);
});

test("a job hears of its cancellation at once, and is elsewhere soon after its worker was killed", async () => {
  const work = `await new Worker("dies", (job) => {
    job.progress("begun");
    console.log("ready");
    return new Promise((done) => job.signal.addEventListener("abort", () => { console.log(job.lost); done(); }));
  }).run();`;
  // Without a call that waits for news, both would take minutes.
  const job = await client.add(1, { queue: "dies", leaseMs: 600_000 });
  const first = await start(work);
  await until("the heartbeater has reached the server", async () => (await client.get(job.id)).raw.progress);
  // No call of the API shows that the next heartbeat has begun to wait.
  await pause(2000);
  first.running.kill("SIGKILL");
  await until("the job is free, long before its lease ends", async () => (await state(job))[0] === "pending", 15_000);
  const second = await start(work);
  assert.deepEqual((await state(job))[1], 2);
  const told = new Promise((resolve) => second.running.stdout.once("data", resolve));
  const cancelledAt = performance.now();
  await client.cancel(job.id);
  assert.equal(String(await told), "cancel_requested\n");
  assert.ok(performance.now() - cancelledAt < 15_000);
  second.running.kill("SIGTERM");
  assert.equal((await second.ended).code, 0);
});
