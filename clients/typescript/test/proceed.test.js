// A step's start is recorded, and a fast step's value travels with the next request.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";

import { ApiError, App, Refuse } from "quorate";

import { startProgram } from "./program.js";
import { until } from "./server.js";
import { client, shareServer } from "./shared.js";
import { watched } from "./watched.js";

const FULL = { error: "Memory is short.", code: "memory_full", retryable: true };
const [WORKFLOW, SOON] = [{ workflow: true }, { timeoutMs: 30_000 }];

shareServer();

const add = (id, options) => client.add(null, { id, queue: id, backoff: { initialMs: 1 }, ...options });
const stepsOf = async (id) => (await client.get(id)).saved?.steps.map(({ name }) => name) ?? [];

/** Adds a job, and kills its worker in the step `ship`. */
async function interrupt(context, id) {
  const added = await add(id, { leaseMs: 3000 });
  await startProgram(context, `new (require("quorate").Worker)("${id}", async (job) => {
    await job.step("charge", () => 1);
    await job.step("ship", () => process.kill(process.pid, "SIGKILL"));
  }, { workflow: true }).run()`).ended;
  assert.deepEqual([await stepsOf(id), (await client.get(id)).saved.startedSteps], [["charge"], ["ship"]]);
  return added;
}

/** Starts a worker, and returns its requests, such as `proceed b +a` for one that carries the value of `a`. */
function record(context, queue, work, intercept = (send) => send()) {
  const requests = [];
  watched(context, (verb, send, body) => {
    if (verb !== "saved") requests.push([verb, body?.step, body?.save && `+${body.save.step}`].filter(Boolean).join(" "));
    return intercept(send, body);
  }).run(queue, work, WORKFLOW);
  return requests;
}

/** A step that is fast by the client's clock, unless the process stalls in that instant. */
const fast = (job, name, options) => job.step(name, () => name, options);

test("an interrupted step stops a run that skips it, and runs again after the rollback", async (context) => {
  const added = await interrupt(context, "skipped");
  let next = "refund";
  const done = [];
  const requests = record(context, "skipped", async (job) => {
    const name = next;
    await job.step("charge", () => done.push("charge"));
    await job.step(name, () => done.push(name));
    await fast(job, "mail");
  });
  await until("it stops", async () => (await client.get("skipped")).saved.stopped?.missed === "ship");
  next = "ship";
  await added.result(SOON);
  assert.deepEqual([done, requests.slice(-4)], [["ship"], ["proceed ship", "save ship", "proceed mail", "save mail"]]);
});

test("an interrupted step with one attempt fails the job, and no refund runs", async (context) => {
  const added = await interrupt(context, "once");
  const done = [];
  watched(context).run("once", async (job) => {
    await job.step("charge", () => done.push("charge"));
    await job.step("ship", () => done.push("ship"), { maxAttempts: 1 }).catch(() => job.step("refund", () => done.push("refund")));
  }, WORKFLOW);
  await assert.rejects(added.result(SOON), /step ship was interrupted/);
  assert.deepEqual(done, []);

  await client.retry("once");
  await added.result(SOON);
  assert.deepEqual(done, ["ship"]);
});

test("inline fails a job whose time limit interrupts a step with one attempt", async () => {
  const app = new App({ onWarning: () => undefined });
  let runs = 0;
  const ship = () => ++runs && new Promise(() => undefined);
  const task = app.task("order", (_, job) => job.step("ship", ship, { maxAttempts: 1 }), { ...WORKFLOW, runMaxMs: 900 });
  await assert.rejects(app.inline(() => task.add()), /step ship was interrupted/);
  assert.equal(runs, 1);
});

test("a fast step takes one request, and other steps are saved at once", async (context) => {
  const requests = record(context, "requests", async (job) => {
    await fast(job, "a");
    await fast(job, "once", { maxAttempts: 1 });
    await job.step("slow", () => pause(25));
    await fast(job, "last");
  });
  await (await add("requests")).result(SOON);
  assert.deepEqual(requests, ["proceed a", "proceed once +a", "save once", "proceed slow", "save slow", "proceed last", "save last"]);
});

test("no parallel step starts before the pending value is saved", async (context) => {
  const names = Array.from({ length: 40 }, (_, index) => `part-${index}`);
  record(context, "fan", async (job) => {
    await fast(job, "first");
    return Promise.all(names.map((name) => job.step(name, async () => (await stepsOf("fan"))[0])));
  }, async (send, body) => {
    if (body?.save) await pause(10);
    return send();
  });
  assert.deepEqual(await (await add("fan")).result(SOON), names.map(() => "first"));
});

for (const [next, call] of [
  ["wait", (job) => job.sleep("nap", 3_600_000)],
  ["children", (job) => job.call("child", { queue: "unserved" })],
  ["release", (job) => job.release(3_600_000)],
  ["restart", (job) => job.restart()],
  ["fail", () => Promise.reject(new Refuse("no"))],
]) {
  test(`a pending value is saved before a ${next}`, async (context) => {
    const id = `before-${next}`;
    const requests = record(context, id, (job) => job.restarts || fast(job, "a").then(() => call(job)));
    await add(id);
    if (next === "fail") await client.wait(id, SOON);
    else await until(`it sends ${next}`, () => requests.includes(next));
    assert.deepEqual(requests.slice(0, 2), ["proceed a", "save a"]);
  });
}

test("a pending value is saved while the function awaits something else", async (context) => {
  const requests = record(context, "awaits", async (job) => {
    await fast(job, "a");
    await until("it is saved", () => requests.includes("save a"));
  });
  await (await add("awaits")).result(SOON);
});

test("a pending value is saved while the function blocks the event loop", async (context) => {
  await add("blocks");
  startProgram(context, `new (require("quorate").Worker)("blocks", async (job) => {
    await job.step("first", () => 1);
    await job.step("a", () => "ü".repeat(5000));
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 60_000);
  }, { workflow: true }).run()`);
  await until("it is saved", async () => (await client.saved("blocks")).steps.get("a") === "ü".repeat(5000));
});

test("a value that the heartbeat thread has saved keeps its place in the order", async (context) => {
  record(context, "twice", async (job) => {
    await fast(job, "a");
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 300);
    await fast(job, "b");
    await job.receive("go", "go");
  });
  await add("twice");
  await until("it waits", async () => (await client.get("twice")).waitingFor === "go");
  assert.equal((await client.call("GET", "/work/saved/twice?workflow=true")).order.join(" "), "step,a step,b");
});

test("a pending value is saved when the process exits", async (context) => {
  await add("exits");
  await startProgram(context, `new (require("quorate").Worker)("exits", async (job) => {
    await job.step("a", () => 1);
    process.exit(0);
  }, { workflow: true }).run()`).ended;
  assert.deepEqual(await stepsOf("exits"), ["a"]);
});

test("in a shortage, the attempt is marked before a step follows an unsaved value", async (context) => {
  let isShort = true;
  const requests = record(context, "shortage", async (job) => {
    await fast(job, "a");
    await job.step("b", () => { isShort = false; });
    await job.receive("go", "go");
  }, (send, body) => (isShort && body?.save ? Promise.reject(new ApiError(FULL)) : send()));
  await add("shortage");
  await until("it waits", async () => (await client.get("shortage")).waitingFor === "go");
  assert.deepEqual([requests.slice(0, 4), await stepsOf("shortage")], [["proceed a", "proceed b +a", "start", "proceed b"], ["a", "b"]]);
});
