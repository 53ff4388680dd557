// Workflows: users' programs first, and then the rules that those don't reach.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";

import { ApiError, App, OutcomeUnknown, Refuse, Retry, StepFailed, WaitTimedOut } from "quorate";

import { startProgram } from "./program.js";
import { until } from "./server.js";
import { client, server, shareServer } from "./shared.js";
import { watched } from "./watched.js";

const FULL = { error: "Memory is short.", code: "memory_full", retryable: true };
const [WORKFLOW, ONCE, HOUR] = [{ workflow: true }, { maxAttempts: 1 }, 3_600_000];

shareServer();

const raise = (error) => { throw error; };
const down = () => raise(new RangeError("down"));
/** A handler for one class of errors. */
const on = (type, handle) => (error) => (error instanceof type ? handle(error) : raise(error));
const reaches = (id, holds) => until(`${id}: ${holds}`, () => client.get(id).then((job) => holds(job) && job));
const waits = (id, name) => reaches(id, (job) => job.waitingFor === name);
const failedSteps = async (id) => Object.fromEntries((await client.get(id)).saved.failedSteps.map(({ name, reruns }) => [name, reruns]));

/** Adds a job to a queue of its own, and starts a worker. */
async function start(context, id, work, { intercept, changed, ...options } = {}) {
  const added = await client.add(null, { id, queue: id, maxAttempts: 3, backoff: { initialMs: 10 }, ...options });
  const { run, ...seen } = watched(context, intercept);
  return { ...seen, stop: run(id, work, { ...WORKFLOW, changed }), result: () => added.result({ timeoutMs: 30_000 }) };
}

test("a refunded order never ships, even after an operator's retries", async (context) => {
  const [done, broken] = [[], new Set(["charge", "ship", "refund"])];
  const { result, errors, stop } = await start(context, "saga", async (job) => {
    const step = (name) => job.step(name, () => (broken.has(name) ? down() : done.push(name)));
    await step("charge");
    const failure = (await Promise.allSettled([step("ship"), step("invoice")])).find(({ reason }) => reason)?.reason;
    if (failure instanceof StepFailed) await step("refund");
    if (failure) throw failure;
  });
  for (const name of ["charge", "refund"]) {
    await assert.rejects(result(), new RegExp(`step ${name} failed: RangeError: down$`));
    broken.delete(name);
    if (name === "refund") broken.clear();
    await client.retry("saga");
  }
  await assert.rejects(result(), /step ship failed: RangeError: down$/);
  await assert.rejects(client.retry("saga", { only: "ship" }), ({ code, details }) => code === "wrong_state" && details.later_steps.includes("refund"));
  await stop();
  assert.deepEqual([done, await failedSteps("saga"), errors.length], [["charge", "invoice", "refund"], { ship: false }, 3]);
});

test("the approved fallback is published, and every run gets the same error", async (context) => {
  const seen = [];
  const { result, warnings } = await start(context, "fallback", async (job) => {
    const write = () => (seen.length > 0 ? "another" : raise(new RangeError(`${server.token} ${"ü".repeat(2000)}`)));
    const draft = await job.step("write", write, ONCE).catch(on(StepFailed, ({ step, type, message }) => {
      seen.push([step, type, message]);
      return job.step("template", () => "plain");
    }));
    await job.receive("approval", "approval");
    return job.step("publish", () => draft);
  });
  await waits("fallback", "approval");
  await client.send("fallback", "approval");
  assert.deepEqual([await result(), seen[1], seen[0].slice(0, 2)], ["plain", seen[0], ["write", "RangeError"]]);
  assert.ok(!`${seen}${warnings}`.includes(server.token));
});

async function approval(job) {
  for (let round = 0; ; round++) {
    try {
      return [round, await job.receive(`decision-${round}`, ["approve", "reject"], { timeoutMs: round === 0 ? 30 : HOUR })];
    } catch (error) {
      if (!(error instanceof WaitTimedOut)) throw error;
      await job.step(`remind-${round}`, () => new Response(), { result: false });
    }
  }
}

test("an approval arrives after a reminder", async (context) => {
  const { result } = await start(context, "reminder", approval);
  await client.send("reminder", "aprove");
  const { saved } = await waits("reminder", "decision-1");
  assert.deepEqual([saved.waits.at(-1).topics, saved.unreadMessages[0].topic], [["approve", "reject"], "aprove"]);
  await client.send("reminder", "approve", "ann");
  assert.deepEqual([await result(), (await client.get("reminder")).saved.droppedMessages], [[1, { topic: "approve", value: "ann" }], 1]);
});

async function cart(job) {
  const items = (await job.lastCheckpoint()) ?? [];
  for (const turn of [0, 1]) {
    const { topic, value } = await job.receive(`update-${turn}`, ["add", "checkout"], { signal: new AbortController().signal });
    if (topic === "checkout") return items;
    items.push(value);
  }
  return job.restart(items);
}

test("a cart gets each update once, across restarts", async (context) => {
  const { result } = await start(context, "cart", cart);
  const sent = [];
  for (const item of "abcad") sent.push(await client.send("cart", "add", item, { key: item }));
  await client.send("cart", "checkout");
  assert.deepEqual([await result(), sent], [[..."abcd"], [true, true, true, false, true]]);
});

const subscription = (keys) => async (job) => {
  await job.step("charge", () => keys.push(job.restarts) % 2 === 0 || down());
  await job.receive("pause", "cancel", { timeoutMs: 5, close: true }).catch(on(WaitTimedOut, () => undefined));
  const months = ((await job.lastCheckpoint()) ?? 0) + 1;
  return months === 24 ? months : job.restart(months);
};
const TWICE_EACH = Array.from({ length: 48 }, (_, index) => index >> 1);

test("a subscription lasts 24 months with an error in each", async (context) => {
  const keys = [];
  const { result, errors } = await start(context, "subscription", subscription(keys));
  assert.deepEqual([await result(), keys, errors], [24, TWICE_EACH, []]);
});

test("a race keeps its winner, and its loser ends before the job", async (context) => {
  const winners = [];
  const { result, warnings } = await start(context, "race", async (job) => {
    const slow = (name, count, end) => job.step(name, () => until("the other has won", () => winners.length === count).then(end), ONCE);
    winners.push(await Promise.race([slow("slow", 1, () => "slow"), job.step("fast", () => "fast")]));
    await job.receive("go", "go");
    winners.push(await Promise.race([slow("hung", 3, () => winners.push("loser") && down()), job.sleep("limit", 10).then(() => "limit")]));
    return winners;
  });
  await waits("race", "go");
  await client.send("race", "go");
  assert.deepEqual([await result(), warnings.length], [["fast", "fast", "limit", "loser"], 1]);
});

test("a cancelled receive leaves its message for the next round", async (context) => {
  const { result, errors } = await start(context, "loser", async (job) => {
    if (job.restarts === 1) return (await job.receive("order", "order", { timeoutMs: 0 })).value;
    const race = new AbortController();
    await Promise.race([job.receive("order", "order", { signal: race.signal }), job.step("work", () => 1)]).finally(() => race.abort());
    await job.step("send", () => client.send("loser", "order", "tea"), { result: false });
    await job.receive("go", "go");
    return job.restart();
  });
  await waits("loser", "go");
  await client.send("loser", "go");
  assert.deepEqual([await result(), errors], ["tea", []]);
});

for (const [id, handle, reruns] of [["uncaught", raise, true], ["handled", (error, job) => job.step("refund", () => 1).then(() => raise(error)), false]]) {
  test(`a failure drops the pending retries: ${id}`, async (context) => {
    const { result, calls } = await start(context, id, (job) => Promise.all([
      job.step("ship", () => raise(new Retry("busy", HOUR))),
      job.step("invoice", () => until("ship has failed", () => calls.includes("save")).then(() => raise(new Refuse("no")))),
    ]).catch((error) => handle(error, job)));
    await assert.rejects(result(), /step invoice failed: Refuse: no/);
    assert.deepEqual(await failedSteps(id), { invoice: reruns, ship: reruns });
  });
}

test("a run that fails earlier than the last one forgets no handled error", async (context) => {
  let runs = 0;
  const { result } = await start(context, "earlier", async (job) => {
    await job.step("ship", down, ONCE).catch(() => (runs++ === 0 ? job.step("refund", () => 1) : undefined));
    down();
  });
  await assert.rejects(result(), /down/);
  assert.deepEqual(await failedSteps("earlier"), { ship: false });
});

test("a group of step failures fails the job at once", async (context) => {
  const { result, calls } = await start(context, "any", (job) => Promise.any([job.step("a", down, ONCE), job.step("b", down, ONCE)]));
  await assert.rejects(result(), /step a failed.*\nstep b failed/);
  assert.deepEqual([calls.filter((verb) => verb === "saved").length, await failedSteps("any")], [1, { a: true, b: true }]);
});

test("a backoff releases the job, and passes a share's pause on", async (context) => {
  let release;
  const intercept = (verb, send, body) => { if (verb === "release") release = body; return send(); };
  await start(context, "backoff", (job) => job.step("a", () => raise(new Retry("429", HOUR, { pauseShareMs: 5000 }))), { intercept, share: "acme" });
  const [step] = (await reaches("backoff", (job) => job.state === "scheduled")).saved.failedSteps;
  assert.deepEqual([step.final, Math.round(step.retryInMs / HOUR), release.reason, release.pause_share_ms], [false, 1, "step a failed: Retry: 429", 5000]);
});

test("a step polls beside a wait", async (context) => {
  let polls = 0;
  const poll = () => (++polls < 4 ? raise(new Retry("not yet", 100)) : polls);
  const { result } = await start(context, "poll", (job) => Promise.race([job.receive("stop", "cancel"), job.step("poll", poll, { maxAttempts: 9 })]));
  assert.equal(await result(), 4);
});

test("a new outcome resets the attempts, so no final failure is logged", async (context) => {
  let runs = 0;
  const { result, errors } = await start(context, "reset", async (job) => {
    for (let n = 0; n <= runs; n++) await job.step(`${n}`, () => n);
    return ++runs < 4 ? down() : runs;
  }, { maxAttempts: 2 });
  assert.deepEqual([await result(), errors], [4, []]);
});

test("a deploy may add and remove the steps that it lists", async (context) => {
  let names = ["removed", "kept"];
  const ran = [];
  const { result } = await start(context, "deploy", async (job) => {
    for (const name of names) await job.step(name, () => ran.push(name));
    for (const name of "ab") await job.receive(name, name);
  }, { changed: ["added", "remov*"] });
  for (const name of "ab") {
    await waits("deploy", name);
    names = ["added", "kept"];
    await client.send("deploy", name);
  }
  await result();
  assert.deepEqual(ran, ["removed", "kept", "added"]);
});

test("a drain releases a job whose function has ended before its step started", async (context) => {
  const { stop } = await start(context, "drain", async (job) => {
    await job.step("a", () => { stop(); });
    return Promise.race([job.step("b", down), "done"]);
  });
  const { saved } = await reaches("drain", (job) => job.state === "pending" && job.saved);
  assert.deepEqual([saved.steps.length, saved.failedSteps], [1, undefined]);
});

test("branches that nobody awaits yet don't crash a worker that drains", async (context) => {
  await client.add(null, { queue: "branches" });
  const program = startProgram(context, `const worker = new (require("quorate").Worker)("branches", async (job) => {
    const branches = [job.receive("go", "go").then(String), job.step("a", () => JSON.parse(""), { maxAttempts: 1 }).then(String)];
    await job.step("b", () => worker.stop());
    await job.step("c", () => 1);
    await Promise.all(branches);
  }, { workflow: true });
  worker.run()`);
  assert.deepEqual(await program.ended, [0, null], program.output);
});

test("the function's own release and completion wait for the other steps", async (context) => {
  const ran = [];
  let snoozes = 0;
  const { result } = await start(context, "own", async (job) => {
    const slow = (name) => job.step(name, () => pause(30).then(() => ran.push(name)));
    await Promise.all([slow("a"), job.step("snooze", () => snoozes++ >= 2 || job.release(), { maxAttempts: 2 })]);
    await Promise.all([slow("b"), job.complete(ran)]);
  });
  assert.deepEqual(await result(), ["a", "b"]);
});

test("a shortage marks the attempt first, and keeps the order of outcomes", async (context) => {
  let [isShort, tries] = [true, 0];
  const events = [];
  const intercept = async (verb, send, body) => {
    if (isShort && (verb === "save" || body?.save)) throw new ApiError(FULL);
    if (verb === "start") events.push(body.unsaved);
    return send();
  };
  const { calls } = await start(context, "short", async (job) => {
    events.push(await job.step("a", () => (tries++ === 0 ? raise(new Retry("", 20)) : pause(25, "a"))));
    await job.sleep("nap", 20);
    await job.step("b", down, ONCE).catch(() => { isShort = false; });
    await job.receive("go", "go");
  }, { intercept });
  await waits("short", "go");
  const { order } = await client.call("GET", "/work/saved/short?workflow=true");
  assert.deepEqual([events, order.join(" "), calls.includes("release")], [[true, "a", false], "step,a wait,nap step,b", false]);
});

test("a restart survives a shortage and a lost response", async (context) => {
  let tries = 0;
  const intercept = async (verb, send) => {
    if (verb !== "restart" || ++tries > 2) return send();
    throw tries === 1 ? new ApiError(FULL) : (await send(), new OutcomeUnknown(""));
  };
  const { result } = await start(context, "again", async (job) => [(await job.lastCheckpoint()) ?? (await job.restart(7)), job.restarts], { intercept });
  assert.deepEqual(await result(), [7, 1]);
});

/** Runs a function as a task without a server. */
function inline(work, inputs) {
  const app = new App({ onWarning: () => undefined });
  const task = app.task("task", (_, job) => work(job), WORKFLOW);
  return app.inline(async () => (await task.add()).result(), inputs);
}

test("misuse fails the job permanently, even if it is caught", async () => {
  for (const [work, message] of [
    [(job) => job.step("a", () => ({ rows: [{ id: 1n }] })), /result.rows\[0\].id is a bigint.*result: false.*a retry repeats it/],
    [(job) => job.step("a", () => "x".repeat(300_000)), /more than 262144/],
    [(job) => job.restart({ loss: NaN }), /state.loss is NaN/],
    [(job) => job.checkpoint(1), /can't save a checkpoint/],
    [(job) => job.step("a", down, ONCE).catch(() => job.step("a", () => 1)), /two steps named a/],
    [async (job) => { job.step("a", down); }, /past its step a/],
    [async (job) => { job.sleep("a", HOUR); }, /past its wait a/],
    [(job) => job.step("a", () => job.step("b", down).catch(() => 1)), /step b is inside the step a/],
    [(job) => job.step("a", () => job.sleep("b", 1)), /wait is inside/],
    [(job) => job.step("a", () => job.restart()), /restart is inside/],
    [(job, wait = job.receive("go", "go")) => job.step("a", () => wait), /`await` of the wait go is inside/],
    [(job) => Promise.race([job.receive("a", "a"), job.sleep("b", 1)]), /a and b at once/],
    [(job) => job.step("a", down, { maxAttempts: 0 }), /maxAttempts must be/],
    [(job) => job.step("a", down, { retries: 1 }), /"retries" for step; use maxAttempts/],
    [(job) => job.receive("a", "a", { timeout: 1000 }), /use timeoutMs/],
    [(job) => job.receive("a", "a", 1000), /must be an object.*timeoutMs/],
    [(job) => Promise.all([job.sleep("a", 0), job.receive("a", "a")]), /two waits named a/],
    [(job) => job.sleep("a", "1h"), /a Date or a number of milliseconds, not "1h"/],
    [(job) => job.sleep("a", new Date(NaN)), /invalid date/],
    ...["", "a\n", "ü".repeat(129), "\ud800", 7].map((name) => [(job) => job.step(name, down), /the name of a step/]),
    [(job) => job.waitFor("go"), /waitFor` was removed.*job.receive\("go", \["go"\], \{ timeoutMs \}\)/],
    [(job) => job.receive("a", []), /1 to 16 topics/],
  ]) {
    let runs = 0;
    await assert.rejects(inline((job) => ++runs && work(job).catch(() => "caught")), message);
    assert.equal(runs, 1);
  }
});

test("a call that misses its place in the order fails the job", async () => {
  let isSaved = false;
  await assert.rejects(inline(async (job) => {
    const slow = job.step("slow", () => until("the other is saved", () => isSaved));
    if (isSaved) await slow.then(() => pause(1)).then(() => pause(1));
    isSaved = await job.step("late", () => true);
    await slow;
  }), /step late was called later than in an earlier run/);
});

test("the programs run inline, and as direct calls", async () => {
  const keys = [];
  assert.deepEqual([await inline(subscription(keys)), keys], [24, TWICE_EACH]);
  assert.deepEqual(await inline(cart, { messages: [["add", 1], ["other"], ["add", 2], ["add", 3], ["checkout"]] }), [1, 2, 3]);
  await assert.rejects(inline(cart), /would wait forever.*messages/);
  assert.equal(await inline((job) => Promise.race([job.sleep("limit", HOUR), job.step("a", () => pause(5, "a"))])), "a");
  assert.equal(await new App().task("direct", (_, job) => (job.restarts < 2 ? job.restart() : job.step("a", () => 7)), WORKFLOW)(), 7);
  await assert.rejects(inline((job) => job.restart()), /restarts forever/);
});

test("the README's purchase and cart run inline", async () => {
  const [app, done] = [new App({ onWarning: () => undefined }), []];
  const shop = { charge: () => done.push("charge"), ship: () => done.push("ship") && down(), refund: () => done.push("refund") };
  const programs = readFileSync(new URL("../README.md", import.meta.url), "utf8").match(/^const (purchase|cart) =[^]*?(?=```)/gm);
  const tasks = new Function("app", "shop", "StepFailed", `${programs.join("")}; return { purchase, cart };`)(app, shop, StepFailed);
  await app.inline(async () => {
    await assert.rejects(tasks.purchase.add("tea"), { name: "StepFailed", step: "ship", type: "RangeError", message: "down" });
    assert.deepEqual(await (await tasks.cart.add()).result(), ["tea"]);
  }, { messages: [["add", "tea"], ["checkout"]] });
  assert.deepEqual(done, ["charge", ...Array(5).fill("ship"), "refund"]);
});

test("the README's deploy passes its test", async () => {
  const [app, done] = [new App(), []];
  const shop = { audit: () => done.push("audit"), charge: () => done.push("charge") };
  const [program] = readFileSync(new URL("../README.md", import.meta.url), "utf8").match(/^const checkout =[^]*?(?=```)/m);
  await new Function("app", "shop", `${program}; return testDeploy();`)(app, shop);
  assert.deepEqual(done, ["charge", "audit"]);
});

test("inline replays at each wait and after the end, and finds differences", async () => {
  let runs = 0;
  await inline(async (job) => { runs++; for (const name of "ab") await job.sleep(name, HOUR); });
  assert.equal(runs, 4);
  await assert.rejects(inline((job) => job.step(`s${runs++}`, () => 1)), /isn't deterministic.*step s4.*step s5/);
  await assert.rejects(inline(() => runs++), /isn't deterministic.*result 6.*result 7/);
});
