// Jobs that resume: steps, checkpoints, sleeps and messages.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";

import { InMemorySpanExporter, SimpleSpanProcessor } from "@opentelemetry/sdk-trace";
import { ApiError, App, Claimed, Client, OutcomeUnknown, Refuse, Suspended, Unreachable, WaitTimedOut } from "quorate";
import { instrument } from "quorate/otel";

import { registerSdk } from "./otel-sdk.js";
import { startProgram } from "./program.js";
import { listen, startHeartbeater, until } from "./server.js";
import { client, server, shareServer } from "./shared.js";
import { watched } from "./watched.js";

const FULL = { error: "Memory is short.", code: "memory_full", retryable: true };
const [WORKFLOW, IN_TIME] = [{ workflow: true }, { timeoutMs: 30_000 }];

shareServer();

const never = () => assert.fail("this step must not run");
const waits = (id, name) => until(`${id} waits for ${name}`, async () => (await client.get(id)).waitingFor === name);
const stepsOf = async (id) => (await client.get(id)).saved?.steps.map(({ name }) => name) ?? [];
const aborted = ({ signal }) => signal.aborted || once(signal, "abort");
/** Each job has a queue of its own. */
const add = (id, options) => client.add(null, { id, queue: id, backoff: { initialMs: 1 }, ...options });
const claim = async (queue, by = client) => (await by.claim({ queues: [queue], waitMs: 30_000 }))[0];
/** Claims a job, and runs a function as its workflow. Returns `undefined` if the job is released. */
const runOnce = async (queue, work, by) => {
  const job = await claim(queue, by);
  return job.do(() => job.runWorkflow(() => work(job)));
};

test("a job without steps makes no call for them", async (context) => {
  const { run, calls } = watched(context);
  run("plain", () => 1);
  assert.deepEqual([await (await add("plain")).result(IN_TIME), calls], [1, []]);
});

test("steps match by name, and every run gets their stored form", async () => {
  const values = [["__proto__", { at: new Date(0) }], ["constructor", undefined], ["a b/ü&", false]];
  const stored = [{ at: "1970-01-01T00:00:00.000Z" }, null, false];
  await add("names");
  await assert.rejects(runOnce("names", async (job) => {
    assert.deepEqual(await Promise.all(values.map(([name, value]) => job.step(name, () => value))), stored);
    await job.sleep("constructor", -5);
    throw new Error("again");
  }), /again/);
  await runOnce("names", async (job) => {
    assert.deepEqual(await Promise.all(values.toReversed().map(([name]) => job.step(name, never))), stored.toReversed());
    assert.equal(await job.step("toString", () => "new"), "new");
    assert.deepEqual((await client.saved("names")).steps.get("__proto__"), stored[0]);
  });
  assert.deepEqual([(await client.saved("names")).steps.size, await client.saved("unknown")], [0, undefined]);
});

test("a killed worker's job resumes at its checkpoint, and the attempt doesn't count", async (context) => {
  await add("killed", { leaseMs: 3000 });
  const program = startProgram(context, `new (require("quorate").Worker)("killed", async (job) => {
    await Promise.all([job.checkpoint(1), job.checkpoint(2)]);
    process.kill(process.pid, "SIGKILL");
  }).run()`);
  await program.ended;
  const job = await claim("killed");
  assert.deepEqual([job.attempt, await job.lastCheckpoint()], [1, 2]);
  await assert.rejects(job.checkpoint({ loss: NaN }), /checkpoint.loss is NaN/);
});

test("a job survives more kills than it has attempts, if each follows a new save", async (context) => {
  // A kill before the heartbeater's long poll has reached the server is noticed only when the lease ends.
  const added = await add("kills", { maxAttempts: 2, leaseMs: 10_000 });
  for (const names of ["a", "ab", "abc"]) {
    const { child } = startProgram(context, `new (require("quorate").Worker)("kills", async (job) => {
      for (const name of "${names}") await job.step(name, () => 1);
      await new Promise((resolve) => setTimeout(resolve, 60_000));
    }, { workflow: true }).run()`);
    await until(`${names} is saved`, async () => (await stepsOf(added.id)).join("") === names);
    child.kill("SIGKILL");
  }
  assert.equal((await claim("kills")).attempt, 1);
});

const WORKFLOW_CALLS = {
  step: (job) => job.step("ship", never),
  sleep: (job) => job.sleep("nap", 1),
  receive: (job) => job.receive("go", "go"),
  call: (job) => job.call("child", { type: "child" }),
  gather: (job) => job.gather("children", []),
  restart: (job) => job.restart(),
  waitFor: (job) => job.waitFor("go"),
};

for (const [method, call] of Object.entries(WORKFLOW_CALLS)) {
  test(`${method} outside a workflow fails the job, and no catch block runs`, async (context) => {
    const [id, refunds, message] = [`outside-${method}`, [], new RegExp(`job.${method}.*workflow: true`)];
    const work = (job) => call(job).catch(() => refunds.push("refund"));
    const { run, errors } = watched(context);
    const stop = run(id, work);
    await assert.rejects((await add(id)).result(IN_TIME), message);
    await stop();

    const app = new App();
    const task = app.task("ordinary", (_, job) => work(job));
    await assert.rejects(app.inline(() => task.add()), message);
    await assert.rejects(task(), message);
    assert.deepEqual([refunds, errors.length, (await client.get(id)).attempt], [[], 1, 1]);
  });
}

test("a step outside a workflow fails its job even if it isn't awaited, and hooks unwind", async () => {
  const [app, events] = [new App(), []];
  app.around((_, next) => next().finally(() => events.push("unwound")));
  const task = app.task("ordinary", (_, job) => { void job.step("ship", never); });
  await assert.rejects(app.inline(() => task.add()), /requires a workflow/);
  assert.deepEqual(events, ["unwound"]);
});

test("a step fails a job that the program has claimed itself", async (context) => {
  const [{ own, warnings }, settled] = [watched(context), []];
  const added = await add("by-hand");
  void (await claim("by-hand", own)).step("ship", never).finally(() => settled.push("ship"));
  await assert.rejects(added.result(IN_TIME), /workflow: true/);
  assert.deepEqual(settled, []);
  assert.match(warnings.join(), /never returns.*workflow: true/);
});

test("waitFor fails a workflow, and its catch block can't run a step", async (context) => {
  const done = [];
  watched(context).run("removed", async (job) => {
    await job.step("charge", () => done.push("charge"));
    await job.waitFor("approval").catch(() => job.step("refund", () => done.push("refund")));
  }, WORKFLOW);
  await assert.rejects((await add("removed")).result(IN_TIME), /job.receive\("approval", \["approval"\], \{ timeoutMs \}\)/);
  assert.deepEqual([done, await stepsOf("removed")], [["charge"], ["charge"]]);
  assert.throws(() => client.signal("removed", "approval"), /client.send.*client.wake/);
});

test("wake ends a sleep early", async (context) => {
  watched(context).run("woken", (job) => job.sleep("nap", 3_600_000).then(() => job.receive("go", "go")), WORKFLOW);
  await add("woken");
  await waits("woken", "nap");
  await assert.rejects(client.wake("woken", "other"), { code: "wrong_state" });
  await client.wake("woken", "nap");
  await waits("woken", "go");
  await client.wake("woken", "nap");
});

test("a save that is retried for long warns once", async (context) => {
  const { own, warnings } = watched(context, (verb, send) => (verb === "save" && warnings.length === 0 ? Promise.reject(new Unreachable("")) : send()));
  await add("outage");
  await Promise.all([(await claim("outage", own)).checkpoint(1), until("it warns", () => warnings.length > 0)]);
  assert.deepEqual(warnings, ["job outage can't read or save its steps; retrying"]);
});

test("a refused wait doesn't time out in the process", async (context) => {
  let refusals = 0;
  const { own } = watched(context, async (verb, send) => {
    if (verb !== "wait" || refusals === 4) return send();
    if (++refusals === 4) await client.send("refused", "go", 7);
    throw new ApiError(FULL);
  });
  await add("refused");
  assert.equal((await runOnce("refused", (job) => job.receive("go", "go", { timeoutMs: 0 }), own)).value, 7);
});

test("a read-only job returns its saved steps, and starts no other", async (context) => {
  const { own } = watched(context, async (_, send) => ({ ...(await send()), steps: { a: 1 }, read_only: true }));
  await add("letter");
  await assert.rejects(runOnce("letter", async (job) => {
    assert.equal(await job.step("a", never), 1);
    await job.step("b", never);
  }, own), { code: "wrong_state" });
});

test("a retry resumes, or forgets from a name, or starts over", async (context) => {
  const ran = [];
  watched(context).run("retried", async (job) => {
    for (const name of "ab") await job.step(name, () => ran.push(name));
    await job.receive("late", "late", { timeoutMs: 50 });
  }, WORKFLOW);
  const added = await add("retried", { maxAttempts: 1 });
  for (const options of [undefined, {}, { from: "b" }, { fresh: true, force: true }]) {
    if (options) await client.retry("retried", options);
    await assert.rejects(added.result(IN_TIME), /WaitTimedOut: timed out waiting for the message for late/);
    ran.push(",");
  }
  assert.equal(ran.join(""), "ab,,b,ab,");
});

test("a message may come early, and reaches only its job", async () => {
  await Promise.all([add("early"), add("other")]);
  await client.send("early", "__proto__", 1);
  const receive = (job) => job.receive("__proto__", "__proto__");
  assert.deepEqual([await runOnce("other", receive), (await runOnce("early", receive)).value], [undefined, 1]);
  const { saved } = await client.get("other");
  assert.deepEqual(saved.waits, [{ name: "__proto__", status: "waiting", sleep: false, until: undefined, topics: ["__proto__"] }]);
});

test("a wait lets running steps finish", async (context) => {
  const { run, calls, warnings } = watched(context);
  let runs = 0;
  const slow = () => until("the wait has asked", () => calls.includes("poll") && ++runs);
  run("parallel", (job) => Promise.all([job.step("slow", slow), job.receive("go", "go")]), WORKFLOW);
  const added = await add("parallel");
  await waits("parallel", "go");
  assert.deepEqual(calls.filter((verb) => verb !== "poll" && verb !== "proceed"), ["saved", "save", "wait"]);
  await client.send("parallel", "go", "a");
  assert.deepEqual([await added.result(IN_TIME), runs, warnings], [[1, { topic: "go", value: "a" }], 1, []]);
});

test("a swallowed suspension throws again, and never completes the job", async (context) => {
  const { run, calls, warnings } = watched(context);
  const thrown = [];
  const stop = run("swallowed", async (job) => {
    const later = [() => job.step("a", never), () => job.checkpoint(1), () => job.complete(), () => job.fail("no"), () => job.release()];
    for (const call of [() => job.sleep("nap", 600_000), ...later]) await call().catch((error) => thrown.push(error instanceof Suspended));
    return "done";
  }, WORKFLOW);
  await add("swallowed");
  await waits("swallowed", "nap");
  await stop();
  assert.deepEqual([thrown, calls, warnings], [Array(6).fill(true), ["saved", "proceed", "wait"], []]);
  assert.equal((await client.get("swallowed")).state, "scheduled");
});

test("a wait is no error, even if a heartbeat and the next attempt overtake its response", async (context) => {
  const exporter = new InMemorySpanExporter();
  registerSdk(new SimpleSpanProcessor({ exporter }));
  const [jobs, unwound] = [[], []];
  const { own, run, warnings, errors } = watched(context, async (_, send) => {
    const response = await send();
    if (response.status !== "waiting") return response;
    jobs[0].lose("lost");
    await client.send("overtaken", "go", 7);
    await client.wait("overtaken", IN_TIME);
    return response;
  });
  instrument(own);
  const stop = run("overtaken", (job) => jobs.push(job) && job.receive("go", "go").finally(() => unwound.push(job.lost)), { ...WORKFLOW, concurrency: 2 });
  assert.equal((await (await add("overtaken", { maxAttempts: 1 })).result(IN_TIME)).value, 7);
  await stop();
  assert.deepEqual([unwound, warnings, errors], [[undefined, "released"], [], []]);
  assert.deepEqual(exporter.getFinishedSpans().map(({ status }) => status.code), [0, 0]);
});

test("after a cancel, nothing is saved and no step starts", async () => {
  await add("cancelled");
  const errors = [];
  await runOnce("cancelled", async (job) => {
    await job.step("a", () => client.cancel(job.id).then(() => pause(25))).catch(({ name }) => errors.push(name));
    await job.step("b", never).catch(({ name }) => errors.push(name, job.lost));
  });
  assert.deepEqual([errors, await stepsOf("cancelled")], [["AbortError", "AbortError", "cancel_requested"], []]);
});

for (const [id, maxAttempts, next, expected] of [
  ["step", 3, (job) => job.step("b", never), ["pending", 0, null]],
  ["sleep", 3, (job) => job.sleep("month", 600_000), ["scheduled", 0, null]],
  ["step-beside-wait", 3, (job) => Promise.all([job.receive("reply", "reply"), job.step("b", never)]), ["pending", 0, null]],
  ["only-attempt", 1, (job) => job.step("b", () => 1), ["completed", 1, undefined]],
]) {
  test(`a drain releases a job that may run again: ${id}`, async (context) => {
    const { run, warnings } = watched(context);
    let stopped;
    const stop = run(id, (job) => Promise.all([
      job.step("slow", () => until("the worker drains", () => stopped !== undefined).then(() => pause(100))),
      job.step("a", () => until("both have begun", async () => (await client.get(id)).saved.startedSteps.length === 2).then(() => { stopped = stop(); })).then(() => next(job)),
    ]), WORKFLOW);
    await add(id, { maxAttempts });
    await until("the worker drains", () => stopped !== undefined);
    await stopped;
    const { state, attempt, saved } = await client.get(id);
    assert.deepEqual([[state, attempt, saved?.checkpoint], warnings], [expected, []]);
    if (saved) assert.deepEqual((await stepsOf(id)).sort(), ["a", "slow"]);
  });
}

test("a drain releases a job after its open checkpoints", async (context) => {
  let stopped;
  const stop = watched(context).run("drained", async (job) => {
    stopped = stop();
    await Promise.all([job.checkpoint(4), job.checkpoint(5)]);
    await job.checkpoint(6);
  });
  await add("drained");
  await until("the worker drains", () => stopped !== undefined);
  await stopped;
  const { state, attempt, saved } = await client.get("drained");
  assert.deepEqual([state, attempt, saved.checkpoint], ["pending", 0, 5]);
});

test("a draining worker reports a refusal beside an open checkpoint", async (context) => {
  const stop = watched(context).run("refusing", (job) => {
    void stop();
    void job.checkpoint(1);
    throw new Refuse("no stock");
  });
  await assert.rejects((await add("refusing")).result(IN_TIME), /no stock/);
  assert.equal((await client.saved("refusing")).checkpoint, 1);
});

test("a failure waits for running steps, and starts no others", async (context) => {
  const ran = [];
  let runs = 0;
  watched(context).run("overlap", (job) => Promise.all([
    job.step("slow", () => pause(50).then(() => ran.push("slow"))).then(() => job.step("next", () => ran.push(`next ${runs}`))),
    (async () => assert.ok(++runs > 1))(),
  ]), WORKFLOW);
  assert.equal((await (await add("overlap")).wait(IN_TIME)).state, "completed");
  assert.deepEqual(ran, ["slow", "next 2"]);
});

test("a wait lets a branch reach its next step", async (context) => {
  watched(context).run("branch", (job) => Promise.all([job.receive("reply", "reply"), (async () => {
    await job.step("render", () => 1);
    for (let hop = 0; hop < 100; hop++) await null;
    await job.step("send", () => 2);
  })()]), WORKFLOW);
  await add("branch");
  await waits("branch", "reply");
  assert.deepEqual(await stepsOf("branch"), ["render", "send"]);
});

test("a job that sleeps until a date shows its last progress", async (context) => {
  await add("dated");
  const date = new Date(Date.now() + 3_600_000);
  await runOnce("dated", async (job) => {
    await job.sleep("past", new Date(0));
    job.progress("asleep");
    await job.sleep("nap", date);
  }, watched(context).own);
  const { progress, saved } = await client.get("dated");
  assert.deepEqual([progress, Math.round(Math.abs(saved.waits[1].until - date) / 60_000)], ["asleep", 0]);
});

test("a prefetched job reads its values only when it starts", async (context) => {
  const { own, run, calls } = watched(context);
  const claimSome = own.claim.bind(own);
  own.claim = (options) => claimSome({ ...options, max: 3 });
  const added = await client.addAll([1, 2, 3], { queue: "prefetched" });
  run("prefetched", (job) => job.step("a", () => job.payload), WORKFLOW);
  assert.deepEqual(await Promise.all(added.map((job) => job.result(IN_TIME))), [1, 2, 3]);
  assert.equal(calls.filter((verb) => verb !== "release").join(), Array(3).fill("saved,proceed,save").join());
});

test("a lost last attempt that saved is a final failure only at its time limit", async (context) => {
  const { own, run, errors } = watched(context);
  await startHeartbeater(own);
  await Promise.all([add("lost", { maxAttempts: 2, leaseMs: 1500 }), add("limited", { maxAttempts: 2, runMaxMs: 1500 })]);
  const stop = run(["lost", "limited"], async (job) => {
    if (job.attempt === 1) throw new Error("first");
    if (await job.lastCheckpoint()) return;
    await job.checkpoint(true);
    if (job.id === "lost") {
      own.drop(job);
      job.lose("expired");
    }
    await aborted(job);
  }, { concurrency: 2 });
  assert.deepEqual([(await client.wait("lost", IN_TIME)).state, (await client.wait("limited", IN_TIME)).state], ["completed", "failed"]);
  await stop();
  assert.equal(errors.length, 1);
});

for (const [id, size, failsItself] of [["checkpoint", 300_000, true], ["job", 250_000, false], ["body", 1, true]]) {
  test(`a save beyond the limit of a ${id} fails the job permanently`, async (context) => {
    const refuse = () => Promise.reject(new ApiError({ code: "payload_too_large" }));
    const { run, calls, warnings, errors } = watched(context, (verb, send, body) => (id === "body" && (verb === "save" || body?.save) ? refuse() : send()));
    const workflow = id !== "checkpoint";
    const save = (job, name) => (workflow ? job.step(name, () => "x".repeat(size)) : job.checkpoint("x".repeat(size)));
    const stop = run(id, async (job) => { for (const name of "abcdef") await save(job, name).catch(() => undefined); }, { workflow });
    await assert.rejects((await add(id)).result(IN_TIME), /can't save its work/);
    await stop();
    assert.deepEqual([(await client.get(id)).attempt, calls.at(-1) === "fail", errors.length, warnings], [1, failsItself, 1, []]);
  });
}

test("transient errors cost no attempt", async (context) => {
  const faults = new Map([["saved", new Unreachable("")], ["save", new OutcomeUnknown("")], ["wait", new ApiError({ retryable: true })]]);
  faults.set("proceed", new OutcomeUnknown(""));
  const { own } = watched(context, async (verb, send) => {
    const [response, fault] = [await send(), faults.get(verb)];
    if (faults.delete(verb)) throw fault;
    return response;
  });
  await add("transient");
  const result = await runOnce("transient", async (job) => {
    const value = await job.step("a", () => 1, { maxAttempts: 1 });
    await job.sleep("nap", 0);
    return value;
  }, own);
  assert.deepEqual([faults.size, result, (await client.get("transient")).attempt], [0, 1, 1]);
});

test("in a shortage a job runs on, and saves its last checkpoint later", async (context) => {
  let isShort = true;
  const { own, warnings } = watched(context, async (verb, send, body) => {
    if (!isShort || verb === "saved") return send();
    // This checkpoint is applied, but the client doesn't learn that.
    if (body.value === "first") await send();
    throw new ApiError(FULL);
  });
  await add("short");
  const job = await claim("short", own);
  await job.checkpoint("first");
  await job.checkpoint("second");
  assert.deepEqual([await job.lastCheckpoint(), warnings.length], ["second", 1]);
  isShort = false;
  await until("it is saved", () => job.checkpoint("third").then(async () => (await client.saved(job.id)).checkpoint === "third"));
  assert.equal((await client.saved(job.id)).number, 2);
});

test("a call isn't repeated in a shortage", async (context) => {
  let saves = 0;
  const played = createServer(({ url }, response) => {
    const say = (status, body) => response.writeHead(status).end(JSON.stringify(body));
    return url === "/work/save" && ++saves ? say(507, FULL) : say(200, { steps: {}, waits: {}, number: 0 });
  });
  context.after(() => played.close().closeAllConnections());
  const own = new Client({ addresses: `127.0.0.1:${await listen(played)}`, accessToken: "plain", onWarning: () => undefined });
  assert.deepEqual([await new Claimed(own, { work_id: "new", token: 2 }).checkpoint(5), saves], [undefined, 1]);
});

test("the README's order runs inline, with and without its message", async () => {
  const [, program] = /```js\n(const order =[^]*?)```/.exec(readFileSync(new URL("../README.md", import.meta.url), "utf8"));
  const app = new App();
  const order = new Function("app", `${program}; return order;`)(app);
  const place = async () => (await order.add({ shop: "acme", items: [1] })).result();
  assert.equal(await app.inline(place, { messages: [["approve", "ann"]] }), "ann ordered for 10 at acme");
  await assert.rejects(app.inline(place), WaitTimedOut);
});

test("inline keeps values between attempts, and has the server's limits", async () => {
  const app = new App();
  const counted = app.task("counted", async (_, job) => {
    await job.checkpoint(((await job.lastCheckpoint()) ?? 0) + 1);
    if (job.attempt < 3) throw new Error("again");
    return job.lastCheckpoint();
  });
  const flaky = app.task("flaky", async (_, job) => {
    const first = await job.step("__proto__", () => job.attempt);
    if (failures++ < 2) throw new Error("again");
    await job.step("send", () => app.client.send(job.id, "go", 7));
    await Promise.all([job.sleep("nap", 3_600_000), job.step("wake", () => pause(5).then(() => app.client.wake(job.id, "nap")))]);
    return [first, (await job.receive("go", "go")).value];
  }, WORKFLOW);
  const many = app.task("many", async (count, job) => { for (let n = 0; n < count; n++) await job.step(`${n}`, () => n); }, WORKFLOW);
  let failures = 0;
  await app.inline(async () => {
    assert.deepEqual([await (await counted.add()).result(), await (await flaky.add()).result()], [3, [1, 7]]);
    await assert.rejects(many.add(1001), Refuse);
  });
  await many(1000);
});
