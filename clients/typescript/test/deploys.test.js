// Workflows whose code changes while a job is unfinished, and retries of only the part that failed.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";

import { App, Refuse, ResultLost, StepFailed, Worker } from "quorate";

import { until } from "./server.js";
import { client, shareServer } from "./shared.js";
import { watched } from "./watched.js";

const SOON = { timeoutMs: 30_000 };
const raise = (error) => { throw error; };
const stops = (id) => until(`${id} stops`, () => client.get(id).then((job) => job.state === "scheduled" && job.saved.stopped && job));
/** Tries a stopped job now, unless it has healed by itself. */
const retry = (id) => client.retry(id).catch((error) => (error.code === "wrong_state" ? undefined : raise(error)));

shareServer();

let queues = 0;
describe("a workflow", () => {
  /** Runs `parent` in a queue of its own. A job with a payload is its child. */
  async function start(context, parent, child, options) {
    const [queue, { run, warnings, errors }] = [`deploys-${queues++}`, watched(context)];
    const added = await client.add(null, { queue, maxAttempts: 3, backoff: { initialMs: 1 } });
    const work = (job) => (job.payload === null ? parent(job, (payload) => ({ queue, payload })) : child(job.payload));
    const stop = run(queue, work, { workflow: true, ...options });
    const deploy = async (change) => {
      await until("it waits", async () => (await client.get(added.id)).waitingFor === "go");
      change();
      await client.send(added.id, "go");
    };
    const replaceWorker = (changed) => stop().then(() => { run(queue, work, { workflow: true, changed }); });
    return { added, deploy, replaceWorker, warnings, errors };
  }

  /** After the deploy, it takes the branch `ending` instead of shipping. */
  const saga = (state, ending) => async (job, child) => {
    if (job.restarts > 0) return;
    const step = (name) => job.step(name, () => state.done.push(name));
    await step("charge");
    if (!state.isDeployed) {
      await step("ship");
      await job.receive("go", "go");
      return;
    }
    const endings = { refund: () => step("refund"), sleep: () => job.sleep("nap", 1), child: () => job.call("refund", child(1)), restart: () => job.restart() };
    await endings[ending]?.().catch(() => step("caught"));
  };

  for (const ending of ["refund", "sleep", "child", "restart", "return"]) {
    test(`that leaves its path to ${ending} stops until the rollback`, async (context) => {
      const state = { done: [] };
      const { added, deploy, warnings, errors } = await start(context, saga(state, ending), () => state.done.push("child"));
      await deploy(() => { state.isDeployed = true; });
      const { attempt, saved: { stopped } } = await stops(added.id);
      const call = { refund: "refund", sleep: "nap", child: "refund" }[ending];
      assert.deepEqual([attempt, stopped.missed, stopped.call, stopped.since instanceof Date], [0, "ship", call, true]);

      state.isDeployed = false;
      await added.result(SOON);
      assert.deepEqual([state.done, errors], [["charge", "ship"], []]);
      assert.deepEqual(warnings.filter((warning) => !/has stopped.*ship/.test(warning)), []);
      assert.ok(warnings.length > 0);
    });
  }

  test("that has stopped completes once its worker lists the change", async (context) => {
    const state = { done: [] };
    const { added, deploy, replaceWorker } = await start(context, saga(state, "refund"));
    await deploy(() => { state.isDeployed = true; });
    await stops(added.id);
    await replaceWorker(["ship", "go"]);
    await retry(added.id);
    await added.result(SOON);
    assert.deepEqual(state.done, ["charge", "ship", "refund"]);
  });

  test("with strict: false may change anything", async (context) => {
    const state = { done: [] };
    const { added, deploy } = await start(context, saga(state, "refund"), undefined, { strict: false });
    await deploy(() => { state.isDeployed = true; });
    await added.result(SOON);
    assert.deepEqual(state.done, ["charge", "ship", "refund"]);
  });

  for (const [change, state] of [["a sleep", "completed"], ["unread items", "failed"]]) {
    test(`has ${state} after a change of ${change}`, async (context) => {
      let changed;
      const { added, deploy } = await start(context, async (job, child) => {
        if (changed !== "a sleep") await job.sleep("nap", 0);
        await job.gather("all", changed === "unread items" ? [child(1)] : []);
        await job.receive("go", "go");
        await job.step("ship", () => null);
      });
      await deploy(() => { changed = change; });
      assert.equal((await added.wait(SOON)).state, state);
    });
  }

  test("holds a new step until a slow branch has made its earlier call", async (context) => {
    const [done, state] = [[], {}];
    const { added, deploy, warnings } = await start(context, (job) => Promise.all([
      job.receive("go", "go").then(() => job.step("new", () => done.push("new"))),
      (state.isSlow ? pause(100) : Promise.resolve()).then(() => done.push("called") && job.step("old", () => null)),
    ]));
    await deploy(() => { state.isSlow = true; });
    await added.result(SOON);
    assert.deepEqual([done, warnings], [["called", "called", "new"], []]);
  });

  test("stops only after its parallel steps have saved", async (context) => {
    const [done, state] = [[], {}];
    const { added, deploy } = await start(context, async (job) => {
      const step = (name, ms = 0) => job.step(name, () => pause(ms).then(() => done.push(name)));
      if (state.isDeployed) return Promise.all([step("refund"), step("void"), step("audit", 1500)]);
      await step("ship");
      return job.receive("go", "go");
    }, undefined, { changed: ["audit"] });
    await deploy(() => { state.isDeployed = true; });
    const { saved } = await stops(added.id);
    assert.deepEqual([done, saved.steps.map(({ name }) => name)], [["ship", "audit"], ["ship", "audit"]]);
  });

  test("can't catch that its children's items have changed", async (context) => {
    const [items, done] = [["a"], []];
    const { added, deploy } = await start(context, async (job, child) => {
      const labels = await job.gather("labels", items.map(child));
      await labels.results().next().catch(() => job.step("refund", () => done.push("refund")));
      await job.receive("go", "go");
    }, (item) => item);
    await deploy(() => items.push("b"));
    await assert.rejects(added.result(SOON), /jobs of labels differ/);
    items.pop();
    await client.retry(added.id);
    await added.result(SOON);
    assert.deepEqual(done, []);
  });

  test("can catch an omitted result, and otherwise fails", async (context) => {
    const queue = `deploys-${queues++}`;
    const app = new App({ onWarning: () => undefined, onError: () => undefined, onInfo: () => undefined });
    const price = app.task("price", (isLarge) => (isLarge ? "x".repeat(400_000) : { total: 1n }), { queue });
    const order = app.task("order", async (_, job) => {
      await job.call("large", price, true).catch((error) => (error instanceof ResultLost ? null : raise(error)));
      return job.call("price", price, false);
    }, { queue, workflow: true });
    const worker = app.worker();
    const working = worker.run();
    context.after(() => { worker.stop(); return working.then(() => app.client.close()); });
    const { error } = await (await order.add()).wait(SOON);
    assert.match(error, /^job \w+: the result of child 0 is omitted: result\.total is a bigint/);
  });

  test("keeps an error at a retry if a run has skipped the child that compensates it", async (context) => {
    let isDeployed = false;
    const { added } = await start(context, async (job, child) => {
      await job.step("ship", () => raise(new Refuse("down"))).catch(async (error) => {
        if (!isDeployed) await job.call("refund", child(1));
        throw error;
      });
    }, async () => {
      await until("the parent waits", async () => (await client.get(added.id)).state === "scheduled");
      isDeployed = true;
    });
    await added.wait(SOON);
    assert.equal((await client.get(added.id)).saved.failedSteps[0].reruns, false);
  });

  test("pays each item once after a retry of only the failed one", async (context) => {
    const [paid, broken] = [[], new Set([1])];
    const { added } = await start(context, async (job) => {
      const settled = await Promise.allSettled([0, 1, 2, 3].map(async (item) => {
        await job.step(`pay-${item}`, () => (broken.has(item) ? raise(new Refuse("declined")) : paid.push(item)));
        await job.step(`mail-${item}`, () => null);
      }));
      const error = settled.find(({ reason }) => reason)?.reason;
      if (error instanceof StepFailed) await job.step("alert", () => null);
      if (error) throw error;
    });
    await assert.rejects(added.result(SOON), /step pay-1 failed: Refuse: declined$/);
    broken.clear();
    await client.retry(added.id, { only: "pay-1", force: true });
    await added.result(SOON);
    assert.deepEqual(paid.toSorted(), [0, 1, 2, 3]);
  });
});

test("a job keeps to the path that it has taken since a retry of one step", async (context) => {
  const [done, state] = [[], { isDown: true }];
  const added = await client.add(null, { queue: "only", maxAttempts: 1 });
  watched(context).run("only", async (job) => {
    const error = await job.step("mail", () => (state.isDown ? raise(new Refuse("down")) : null)).catch((it) => it);
    const name = state.isDeployed ? "refund" : "ship";
    await job.step(name, () => done.push(name));
    if (error) throw error;
    await job.step("bill", () => null);
    return job.receive("go", "go");
  }, { workflow: true });
  await added.wait(SOON);
  state.isDown = false;
  await client.retry(added.id, { only: "mail", force: true });
  await until("it waits", async () => (await client.get(added.id)).waitingFor === "go");
  state.isDeployed = true;
  await client.send(added.id, "go");
  assert.equal((await stops(added.id)).saved.stopped.call, "refund");
  assert.deepEqual(done, ["ship"]);
});

test("a job with other children keeps the retries of a parallel step", async (context) => {
  let runs = 0;
  const added = await client.add(null, { queue: "parallel", backoff: { initialMs: 3_600_000, maxMs: 3_600_000 } });
  watched(context).run("parallel", async (job) => {
    const items = (runs += 1) === 1 ? [1] : [1, 2];
    if (job.payload !== null) return;
    const labels = async () => (await job.gather("labels", items.map((payload) => ({ queue: "parallel", payload })))).results().next();
    await Promise.all([job.step("ship", () => raise(new RangeError("down"))), labels()]);
  }, { workflow: true, concurrency: 1 });
  await until("it fails", async () => /differ/.test((await client.get(added.id)).error));
  assert.equal((await client.call("GET", `/work/saved/${added.id}?workflow=true`)).errors.ship.final, false);
});

test("a job that returns off its path keeps the retries of a race's loser", async (context) => {
  let runs = 0;
  const added = await client.add(null, { queue: "loser", backoff: { initialMs: 3_600_000, maxMs: 3_600_000 } });
  watched(context).run("loser", async (job) => {
    const ship = job.step("ship", () => raise(new RangeError("down")));
    if (++runs > 1) return Promise.race([ship, "done"]);
    return Promise.all([ship, job.step("bill", () => null), job.receive("go", "go")]);
  }, { workflow: true });
  await until("it waits", async () => (await client.get(added.id)).waitingFor === "go");
  await client.send(added.id, "go");
  assert.equal((await stops(added.id)).saved.failedSteps[0].final, false);
});

test("changed is validated where the workflow is defined", () => {
  const app = new App();
  for (const changed of ["audit", [""], [1], Array(101).fill("a")]) {
    assert.throws(() => new Worker("q", () => null, { workflow: true, changed }), TypeError);
    assert.throws(() => app.task("task", () => null, { workflow: true, changed }), TypeError);
  }
  assert.throws(() => app.task("task", () => null, { changed: ["audit"] }), /requires `workflow: true`/);
  app.task("task", () => null, { workflow: true, strict: true });
});

describe("inline with previous", () => {
  /** Runs a job across a deploy. Each function is a list of steps, and the step `down` fails. Returns the steps that ran. */
  async function deploy(before, after, changed) {
    const [app, done] = [new App({ onWarning: () => undefined }), []];
    const workOf = (names) => async (_, job) => {
      for (const name of names) {
        if (name === "sleep") await job.sleep(name, 3_600_000);
        else if (name === "receive") await job.receive(name, "go");
        else if (name === "throw") throw new Refuse("gave up");
        else await job.step(name, () => done.push(name)).catch(() => job.step("caught", () => done.push("caught")));
      }
      return done;
    };
    const task = app.task("order", workOf(after), { workflow: true, changed });
    return app.inline(async () => (await task.add()).result(), { previous: { order: workOf(before) }, messages: [["go"]] });
  }

  test("accepts an appended step, a removed sleep, and listed changes", async () => {
    assert.deepEqual(await deploy(["charge", "sleep", "receive"], ["charge", "receive", "mail"]), ["charge", "mail"]);
    assert.deepEqual(await deploy(["mail-1", "ship"], ["audit", "ship"], ["audit", "mail-*"]), ["mail-1", "ship", "audit"]);
  });

  test("names the step that the current function misses", async () => {
    await assert.rejects(deploy(["charge", "ship"], ["charge", "refund"]), /order has stopped.*called ship.*reached refund.*changed/);
    await assert.rejects(deploy(["charge", "receive"], ["charge"]), /called receive.*its end/);
    await assert.rejects(deploy(["refund", "throw"], []), /called refund/);
  });

  test("doesn't show a stopped child to its parent as a failure", async () => {
    const [app, done] = [new App({ onWarning: () => undefined }), []];
    const child = app.task("child", () => null, { workflow: true });
    const parent = app.task("parent", (_, job) => job.call("child", child).catch(() => job.step("refund", () => done.push("refund"))), { workflow: true });
    await assert.rejects(app.inline(() => parent.add(), { previous: { child: (_, job) => job.step("ship", () => null) } }), /child has stopped/);
    assert.deepEqual(done, []);
  });

  test("rejects entries that would test nothing", async () => {
    const app = new App();
    const task = app.task("order", () => null, { workflow: true });
    for (const previous of [{ other: () => null }, { order: "old" }, { order: task }, new Map([[task, () => null]]), () => null]) {
      await assert.rejects(app.inline(() => null, { previous }), /previous must map/);
    }
  });
});
