// Jobs that resume: steps, checkpoints, sleeps and signals.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";

import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from "@opentelemetry/sdk-trace-node";
import { ApiError, App, Claimed, Client, OutcomeUnknown, Refuse, Suspended, Unreachable, WaitTimedOut } from "quorate";
import { instrument } from "quorate/otel";

import { startProgram } from "./program.js";
import { listen, startHeartbeater, until } from "./server.js";
import { client, server, shareServer } from "./shared.js";
import { watched } from "./watched.js";

const FULL = { error: "Memory is short.", code: "memory_full", retryable: true };
const IN_TIME = { timeoutMs: 30_000 };

shareServer();

const never = () => assert.fail("this step must not run");
const waits = (id, name) => until(`${id} waits for ${name}`, async () => (await client.get(id)).waitingFor === name);
const stepsOf = async (id) => (await client.get(id)).saved?.steps.map(({ name }) => name) ?? [];
const aborted = ({ signal }) => signal.aborted || once(signal, "abort");
/** Each job has a queue of its own. */
const add = (id, options) => client.add(null, { id, queue: id, backoff: { initialMs: 1 }, ...options });
const claim = async (queue, by = client) => (await by.claim({ queues: [queue], waitMs: 30_000 }))[0];

test("a job without steps makes no call for them", async (context) => {
  const { run, calls } = watched(context);
  run("plain", () => 1);
  assert.deepEqual([await (await add("plain")).result(IN_TIME), calls], [1, []]);
});

test("steps match by name, and every run gets their stored form", async (context) => {
  const { own, warnings } = watched(context);
  const values = [["__proto__", { at: new Date(0) }], ["constructor", undefined], ["a b/ü&", false], ["map", new Map()]];
  const stored = [{ at: "1970-01-01T00:00:00.000Z" }, null, false, "Map(0) {}"];
  await add("names");
  const first = await claim("names", own);
  assert.deepEqual(await Promise.all(values.map(([name, value]) => first.step(name, () => value))), stored);
  assert.match(warnings.join(), /saves the step map as a string/);
  await assert.rejects(first.step("map", never), /two steps named map/);
  for (const name of ["", "a\n", "ü".repeat(129), "\ud800", 7]) await assert.rejects(first.step(name, never), TypeError);
  await first.sleep("map", -5);
  await assert.rejects(first.waitFor("map"), /two waits named map/);
  await assert.rejects(first.checkpoint({ loss: NaN }), /checkpoint.loss is NaN/);
  await assert.rejects(first.do(() => first.step("toString", () => { throw new Error("no"); })), /no/);
  const second = await claim("names");
  assert.deepEqual([second.attempt, await second.step("toString", () => "new")], [2, "new"]);
  assert.deepEqual(await Promise.all(values.toReversed().map(([name]) => second.step(name, never))), stored.toReversed());
  assert.deepEqual((await client.saved("names")).steps.get("__proto__"), stored[0]);
  await second.complete();
  assert.deepEqual([(await client.saved("names")).steps.size, await client.saved("unknown")], [0, undefined]);
});

test("a killed worker's job resumes, and the attempt doesn't count", async (context) => {
  await add("killed", { leaseMs: 3000 });
  const program = startProgram(context, `new (require("quorate").Worker)("killed", async (job) => {
    await job.step("a", () => 1);
    await Promise.all([job.checkpoint(1), job.checkpoint(2)]);
    await job.step("b", () => process.kill(process.pid, "SIGKILL"));
  }).run()`);
  await program.ended;
  const job = await claim("killed");
  assert.deepEqual([job.attempt, await job.step("a", never), await job.lastCheckpoint(), await job.step("b", () => 3)], [1, 1, 2, 3]);
});

test("a job survives more kills than it has attempts, if each follows a new save", async (context) => {
  // A kill before the heartbeater's long poll has reached the server is noticed only when the lease ends.
  const added = await add("kills", { maxAttempts: 2, leaseMs: 10_000 });
  for (const name of "abc") {
    startProgram(context, `new (require("quorate").Worker)("kills", async (job) => {
      await job.step("${name}", () => 1);
      job.progress({ ${name}: process.pid });
      await new Promise((resolve) => setTimeout(resolve, 60_000));
    }).run()`);
    process.kill(await until(`${name} is saved`, async () => (await client.get(added.id)).progress?.[name]), "SIGKILL");
  }
  assert.deepEqual([(await claim("kills")).attempt, await stepsOf("kills")], [1, ["a", "b", "c"]]);
});

test("a step may await a wait that started outside it", async (context) => {
  const { run, calls } = watched(context);
  run("outside", (job) => {
    const approval = job.waitFor("go");
    return job.step("a", () => approval);
  });
  const added = await add("outside");
  await until("the job waits", () => calls.filter((verb) => verb === "poll").length > 1);
  await client.signal("outside", "go", 7);
  assert.deepEqual([await added.result(IN_TIME), calls.includes("wait")], [7, false]);
});

for (const [id, work, error] of [
  ["race", (job) => Promise.race([job.waitFor("go"), job.sleep("nap", 60_000)]), /go and nap at once/],
  ["caught", (job) => Promise.allSettled([job.waitFor("go"), job.waitFor("no")]), /go and no at once/],
  ["typo", (job) => job.waitFor("go", { timeout: 1000 }), /TypeError.*timeoutMs/],
  ["number", (job) => job.waitFor("go", 1000), /TypeError.*timeoutMs/],
  ["no-await", (job) => { job.waitFor("go").catch(() => undefined); }, /past its wait for go/],
]) {
  test(`a misused wait fails the attempt: ${id}`, async (context) => {
    const { run, calls } = watched(context);
    run(id, work);
    await assert.rejects((await add(id, { maxAttempts: 1 })).result(IN_TIME), error);
    assert.ok(!calls.includes("wait"));
  });
}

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
    if (++refusals === 4) await client.signal("refused", "go", 7);
    throw new ApiError(FULL);
  });
  await add("refused");
  assert.equal(await (await claim("refused", own)).waitFor("go", { timeoutMs: 0 }), 7);
});

test("a read-only job returns its saved steps, and starts no other", async (context) => {
  const { own } = watched(context, async (_, send) => ({ ...(await send()), steps: { a: 1 }, read_only: true }));
  await add("letter");
  const job = await claim("letter", own);
  assert.equal(await job.step("a", never), 1);
  await assert.rejects(job.step("b", never), { code: "wrong_state" });
});

test("a retry resumes with its timeouts, or forgets from a name, or starts over", async (context) => {
  const ran = [];
  watched(context).run("retried", async (job) => {
    for (const name of "ab") await job.step(name, () => ran.push(name));
    await job.waitFor("late", { timeoutMs: 50 });
  });
  const added = await add("retried", { maxAttempts: 1 });
  for (const options of [undefined, {}, { from: "b" }, { fresh: true }]) {
    if (options) await client.retry("retried", options);
    await assert.rejects(added.result(IN_TIME), /WaitTimedOut: timed out waiting for the signal late/);
    ran.push(",");
  }
  assert.equal(ran.join(""), "ab,,b,ab,");
  await assert.rejects(client.signal("retried", "late"), { code: "wrong_state" });
});

test("a signal may come early, and reaches only its job", async () => {
  await Promise.all([add("early"), add("other")]);
  const [job, other] = [await claim("early"), await claim("other")];
  assert.equal(await job.lastCheckpoint(), undefined);
  for (const value of [1, 1]) await client.signal("early", "__proto__", value);
  await assert.rejects(client.signal("early", "__proto__", 2), { code: "id_conflict" });
  assert.equal(await job.waitFor("__proto__"), 1);
  assert.equal(await other.do(() => other.waitFor("__proto__")), undefined);
  const { saved } = await client.get("other");
  assert.deepEqual(saved.waits, [{ name: "__proto__", status: "waiting", sleep: false, until: undefined }]);
});

test("a wait lets running steps finish, also from inside a step", async (context) => {
  const { run, calls, warnings } = watched(context);
  let runs = 0;
  const slow = () => until("the wait has asked", () => calls.includes("poll") && ++runs);
  run("parallel", (job) => Promise.all([
    job.step("slow", slow), job.step("outer", async () => [await job.waitFor("go"), await job.waitFor("inner")]),
  ]));
  const added = await add("parallel");
  await waits("parallel", "go");
  assert.deepEqual(calls.filter((verb) => verb !== "poll"), ["saved", "save", "wait"]);
  await client.signal("parallel", "go", "a");
  await waits("parallel", "inner");
  await client.signal("parallel", "inner", "b");
  assert.deepEqual([await added.result(IN_TIME), runs, warnings], [[1, ["a", "b"]], 1, []]);
});

test("a swallowed suspension throws again, and never completes the job", async (context) => {
  const { run, calls, warnings } = watched(context);
  const thrown = [];
  const stop = run("swallowed", async (job) => {
    const later = [() => job.step("a", never), () => job.checkpoint(1), () => job.complete(), () => job.fail("no"), () => job.release()];
    for (const call of [() => job.sleep("nap", 600_000), ...later]) await call().catch((error) => thrown.push(error instanceof Suspended));
    return "done";
  });
  await add("swallowed");
  await waits("swallowed", "nap");
  await stop();
  assert.deepEqual([thrown, calls, warnings], [Array(6).fill(true), ["saved", "wait"], []]);
  assert.equal((await client.get("swallowed")).state, "scheduled");
});

test("a wait is no error, even if a heartbeat and the next attempt overtake its response", async (context) => {
  const exporter = new InMemorySpanExporter();
  new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();
  const [jobs, unwound] = [[], []];
  const { own, run, warnings, errors } = watched(context, async (_, send) => {
    const response = await send();
    if (response.status !== "waiting") return response;
    jobs[0].lose("lost");
    await client.signal("overtaken", "go", 7);
    await client.wait("overtaken", IN_TIME);
    return response;
  });
  instrument(own);
  const stop = run("overtaken", (job) => jobs.push(job) && job.waitFor("go").finally(() => unwound.push(job.lost)), { concurrency: 2 });
  assert.equal(await (await add("overtaken", { maxAttempts: 1 })).result(IN_TIME), 7);
  await stop();
  assert.deepEqual([unwound, warnings, errors], [[undefined, "released"], [], []]);
  assert.deepEqual(exporter.getFinishedSpans().map(({ status }) => status.code), [0, 0]);
});

test("after a cancel, nothing is saved and no step starts", async () => {
  await add("cancelled");
  const job = await claim("cancelled");
  await assert.rejects(job.step("a", () => client.cancel(job.id)), { name: "AbortError" });
  await assert.rejects(job.step("b", never), { name: "AbortError" });
  assert.deepEqual([job.lost, await stepsOf(job.id)], ["cancel_requested", []]);
});

for (const [id, maxAttempts, next, expected] of [
  ["step", 3, (job) => job.step("b", never), ["pending", 0, null]],
  ["second-checkpoint", 3, (job) => job.checkpoint(4).then(() => job.checkpoint(5)), ["pending", 0, 5]],
  ["sleep-after-checkpoint", 3, (job) => job.checkpoint(5).then(() => job.sleep("month", 600_000)), ["scheduled", 0, 5]],
  ["step-beside-wait", 3, (job) => Promise.all([job.waitFor("reply"), job.step("b", never)]), ["pending", 0, null]],
  ["only-attempt", 1, (job) => job.step("b", () => 1), ["completed", 1, undefined]],
]) {
  test(`a drain releases a job that may run again: ${id}`, async (context) => {
    const { run, warnings } = watched(context);
    let stopped;
    const stop = run(id, (job) => Promise.all([
      job.step("slow", () => pause(100)), job.step("a", () => { stopped = stop(); }).then(() => next(job)),
    ]));
    await add(id, { maxAttempts });
    await until("the worker drains", () => stopped !== undefined);
    await stopped;
    const { state, attempt, saved } = await client.get(id);
    assert.deepEqual([[state, attempt, saved?.checkpoint], warnings], [expected, []]);
    if (saved) assert.deepEqual((await stepsOf(id)).sort(), ["a", "slow"]);
  });
}

test("a failure waits for running steps, and starts no others", async (context) => {
  const ran = [];
  watched(context).run("overlap", (job) => Promise.all([
    job.step("slow", () => pause(50).then(() => ran.push("slow"))).then(() => job.step("next", () => ran.push(`next ${job.attempt}`))),
    job.step("flaky", () => assert.ok(job.attempt > 1)),
  ]));
  await (await add("overlap")).result(IN_TIME);
  assert.deepEqual(ran, ["slow", "next 2"]);
});

test("a hung step doesn't delay a failure beyond the job's time limit", async (context) => {
  const { own, run } = watched(context);
  await startHeartbeater(own);
  run("hung", (job) => Promise.all([job.step("hung", () => new Promise(() => undefined)), job.step("b", () => { throw new Refuse("no stock"); })]));
  await assert.rejects((await add("hung", { runMaxMs: 2500 })).result(IN_TIME), /no stock/);
});

test("a draining worker reports a refusal without waiting for steps", async (context) => {
  const stop = watched(context).run("refusing", (job) => new Promise((_, reject) => {
    job.step("slow", () => {
      void stop();
      reject(new Refuse("no stock"));
      return new Promise((resolve) => setTimeout(resolve, 8000).unref());
    }).catch(() => undefined);
  }));
  await assert.rejects((await add("refusing")).result(IN_TIME), /no stock/);
  assert.equal((await client.get("refusing")).raw.saved, undefined);
});

test("a handled error and a changed result warn in the job's log", async (context) => {
  watched(context).run("advised", (job) => job.step("a", never).catch(() => job.step("b", () => NaN)));
  assert.equal(await (await add("advised")).result(IN_TIME), "NaN");
  await until("both are logged", async () => /error of its step a.*workflow: true.*\n.*b as a string.*workflow: true/.test(await client.logs("advised")));
});

test("a wait lets a branch reach its next step, and a later step warns", async (context) => {
  const { run, warnings } = watched(context);
  run("branch", (job) => Promise.all([job.waitFor("reply"), (async () => {
    await job.step("render", () => 1);
    for (let hop = 0; hop < 100; hop++) await null;
    await job.step("send", () => 2);
    // In the turn in which the wait throws, a step counts as part of a `catch` block.
    await aborted(job);
    await waits("branch", "reply");
    await job.step("late", never);
  })()]));
  await add("branch");
  assert.match(await until("it warns", () => warnings[0]), /can't start its step late.*workflow: true/);
  assert.deepEqual(await stepsOf("branch"), ["render", "send"]);
});

test("a job that sleeps until a date shows its last progress", async (context) => {
  await add("dated");
  const [job, date] = [await claim("dated", watched(context).own), new Date(Date.now() + 3_600_000)];
  await assert.rejects(job.sleep("nap", "1h"), /a Date or a number of milliseconds, not "1h"/);
  await assert.rejects(job.sleep("nap", new Date(NaN)), /invalid date/);
  await job.sleep("past", new Date(0));
  job.progress("asleep");
  await assert.rejects(job.sleep("nap", date), Suspended);
  const { progress, saved } = await client.get("dated");
  assert.deepEqual([progress, Math.round(Math.abs(saved.waits[1].until - date) / 60_000)], ["asleep", 0]);
});

test("a prefetched job reads its values only when it starts", async (context) => {
  const { own, run, calls } = watched(context);
  const claimSome = own.claim.bind(own);
  own.claim = (options) => claimSome({ ...options, max: 3 });
  const added = await client.addAll([1, 2, 3], { queue: "prefetched" });
  run("prefetched", (job) => job.step("a", () => job.payload));
  assert.deepEqual(await Promise.all(added.map((job) => job.result(IN_TIME))), [1, 2, 3]);
  assert.equal(calls.filter((verb) => verb !== "release").join(), "saved,save,saved,save,saved,save");
});

test("a lost last attempt that saved is a final failure only at its time limit", async (context) => {
  const { own, run, errors } = watched(context);
  await startHeartbeater(own);
  await Promise.all([add("lost", { maxAttempts: 2, leaseMs: 1500 }), add("limited", { maxAttempts: 2, runMaxMs: 1500 })]);
  const stop = run(["lost", "limited"], async (job) => {
    if (job.attempt === 1) throw new Error("first");
    if ((await job.step("a", () => job.token)) !== job.token) return;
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

for (const [id, size, last] of [["value", 300_000, "fail"], ["job", 250_000, "save"], ["body", 1, "fail"]]) {
  test(`a save beyond the limit of a ${id} fails the job permanently`, async (context) => {
    const refuse = () => Promise.reject(new ApiError({ code: "payload_too_large" }));
    const { run, calls, warnings, errors } = watched(context, (verb, send) => (id === "body" && verb === "save" ? refuse() : send()));
    const stop = run(id, async (job) => { for (const name of "abcdef") await job.step(name, () => "x".repeat(size)).catch(() => undefined); });
    await assert.rejects((await add(id)).result(IN_TIME), /can't save its work/);
    await stop();
    assert.deepEqual([(await client.get(id)).attempt, calls.at(-1), errors.length, warnings], [1, last, 1, []]);
  });
}

test("transient errors cost no attempt", async (context) => {
  const faults = new Map([["saved", new Unreachable("")], ["save", new OutcomeUnknown("")], ["wait", new ApiError({ retryable: true })]]);
  const { own } = watched(context, async (verb, send) => {
    const [response, fault] = [await send(), faults.get(verb)];
    if (faults.delete(verb)) throw fault;
    return response;
  });
  await add("transient");
  const job = await claim("transient", own);
  await job.checkpoint(1);
  await job.sleep("nap", 0);
  assert.deepEqual([faults.size, job.isHeld, (await client.saved(job.id)).number], [0, true, 1]);
});

test("in a shortage a job runs on, waits in its process, and saves later in order", async (context) => {
  let isShort = true;
  const { own, warnings } = watched(context, async (verb, send, body) => {
    if (!isShort || verb === "saved" || body.keep_lease) return send();
    // This checkpoint is applied, but the client doesn't learn that.
    if (body.value === "first") await send();
    throw new ApiError(FULL);
  });
  await add("short");
  const job = await claim("short", own);
  await job.checkpoint("first");
  (await job.step("b", () => [1])).push("changed");
  await job.checkpoint("second");
  await assert.rejects(job.waitFor("late", { timeoutMs: 20 }), WaitTimedOut);
  await assert.rejects(client.signal(job.id, "late"), { code: "wrong_state" });
  assert.deepEqual(await Promise.all([job.waitFor("a&b"), client.signal(job.id, "a&b", 7)]), [7, undefined]);
  await job.step("a", () => 2);
  assert.deepEqual([await job.lastCheckpoint(), await stepsOf(job.id), warnings.length], ["second", [], 1]);
  isShort = false;
  await assert.rejects(job.waitFor("last"), Suspended);
  const { steps, checkpoint, number, waits } = await client.saved(job.id);
  assert.deepEqual([await stepsOf(job.id), steps.get("b"), checkpoint, number], [["b", "a"], [1], "second", 2]);
  assert.deepEqual([waits.get("late").status, waits.get("a&b").read], ["timed_out", true]);
});

test("a call isn't repeated in a shortage", async (context) => {
  let saves = 0;
  const played = createServer(({ url }, response) => {
    const say = (status, body) => response.writeHead(status).end(JSON.stringify(body));
    return url === "/work/save" && ++saves ? say(507, FULL) : say(200, { steps: {}, waits: {}, number: 0 });
  });
  context.after(() => played.close().closeAllConnections());
  const own = new Client({ addresses: `127.0.0.1:${await listen(played)}`, accessToken: "plain", onWarning: () => undefined });
  assert.deepEqual([await new Claimed(own, { work_id: "new", token: 2 }).step("a", () => 5), saves], [5, 1]);
});

test("the README's order runs inline, with and without its message", async () => {
  const [, program] = /```js\n(const order =[^]*?)```/.exec(readFileSync(new URL("../README.md", import.meta.url), "utf8"));
  const app = new App();
  const order = new Function("app", `${program}; return order;`)(app);
  const place = async () => (await order.add({ shop: "acme", items: [1] })).result();
  assert.equal(await app.inline(place, { messages: [["approve", "ann"]] }), "ann ordered for 10 at acme");
  await assert.rejects(app.inline(place), WaitTimedOut);
});

test("inline supplies a signal by its name", async () => {
  const app = new App();
  const ask = app.task("ask", (_, job) => job.waitFor("approval"), { workflow: true });
  assert.equal(await app.inline(async () => (await ask.add()).result(), { signals: { approval: "ann" } }), "ann");
});

test("inline keeps values between attempts, and has the server's limits", async () => {
  const app = new App();
  const flaky = app.task("flaky", async (_, job) => {
    const first = await job.step("__proto__", () => job.attempt);
    await job.checkpoint(((await job.lastCheckpoint()) ?? 0) + 1);
    if (job.attempt < 3) throw new Error("again");
    await app.client.signal(job.id, "go", 7);
    return [first, await job.lastCheckpoint(), await job.waitFor("go")];
  });
  const many = app.task("many", async (count, job) => { for (let n = 0; n < count; n++) await job.step(`${n}`, () => n); });
  await app.inline(async () => {
    assert.deepEqual(await (await flaky.add()).result(), [1, 3, 7]);
    await assert.rejects(app.task("stuck", (_, job) => job.waitFor("constructor")).add(), /would wait forever/);
    await assert.rejects(many.add(1001), Refuse);
  });
  await many(1000);
});
