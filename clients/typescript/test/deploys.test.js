// Workflows whose code changes while a job is unfinished, and retries of only the part that failed.

import assert from "node:assert/strict";
import { describe, test } from "node:test";

import { App, Refuse, StepFailed, Worker } from "quorate";

import { until } from "./server.js";
import { client, shareServer } from "./shared.js";
import { watched } from "./watched.js";

const SOON = { timeoutMs: 30_000 };
const raise = (error) => { throw error; };

shareServer();

let queues = 0;
for (const strict of [false, true]) describe(strict ? "a strict workflow" : "a workflow", () => {
  /** Runs `parent` in a queue of its own. A job with a payload is its child. */
  async function start(context, parent, child) {
    const [queue, { run, warnings }] = [`deploys-${queues++}`, watched(context)];
    const added = await client.add(null, { queue, backoff: { initialMs: 1 } });
    run(queue, (job) => (job.payload === null ? parent(job, (payload) => ({ queue, payload })) : child(job.payload)), { workflow: true, strict });
    const deploy = async (change) => {
      await until("it waits", async () => (await client.get(added.id)).waitingFor === "go");
      change();
      await client.signal(added.id, "go");
    };
    return { added, deploy, warnings };
  }

  for (const ending of ["refund", "return", "restart"]) {
    test(`that leaves its path to ${ending} ${strict ? "stops until the rollback" : "warns"}`, async (context) => {
      let isDeployed = false;
      const done = [];
      const { added, deploy, warnings } = await start(context, async (job) => {
        if (job.restarts > 0 || (isDeployed && ending === "return")) return;
        if (isDeployed && ending === "restart") await job.restart(null);
        if (isDeployed) await job.step("refund", () => done.push("refund"));
        else await job.step("ship", () => done.push("ship")).then(() => job.waitFor("go"));
      });
      await deploy(() => { isDeployed = true; });
      if (strict) {
        await assert.rejects(added.result(SOON), /an earlier run called ship/);
        isDeployed = false;
        await client.retry(added.id);
      }
      await added.result(SOON);
      assert.deepEqual(done, ending === "refund" && !strict ? ["ship", "refund"] : ["ship"]);
      assert.equal(/without calling its saved steps ship/.test(warnings.join()), !strict);
    });
  }

  for (const change of ["nothing", "a wait", "unread items"]) {
    const state = strict && change !== "nothing" ? "failed" : "completed";
    test(`with an early signal has ${state} after a change of ${change}`, async (context) => {
      let changed;
      const { added, deploy } = await start(context, async (job, child) => {
        await job.sleep(changed === "a wait" ? "renamed" : "nap", 0);
        await job.gather("all", changed === "unread items" ? [child(1)] : []);
        await job.waitFor("go");
        await job.step("ship", () => null);
        await job.waitFor("early");
      });
      await client.signal(added.id, "early");
      await deploy(() => { changed = change; });
      assert.equal((await added.wait(SOON)).state, state);
    });
  }

  test("can't catch that its children's items have changed", async (context) => {
    const [items, done] = [["a"], []];
    const { added, deploy } = await start(context, async (job, child) => {
      const labels = await job.gather("labels", items.map(child));
      await labels.results().next().catch(() => job.step("refund", () => done.push("refund")));
      await job.waitFor("go");
    }, (item) => item);
    await deploy(() => items.push("b"));
    await assert.rejects(added.result(SOON), /jobs of labels differ/);
    items.pop();
    await client.retry(added.id);
    await added.result(SOON);
    assert.deepEqual(done, []);
  });

  test(`${strict ? "stops" : "warns"} at a result that was stored as text, but can catch a truncated one`, async (context) => {
    const [warnings, queue] = [[], `deploys-${queues++}`];
    const app = new App({ onWarning: (it) => warnings.push(it), onError: () => undefined, onInfo: () => undefined });
    const price = app.task("price", (isLarge) => (isLarge ? "x".repeat(400_000) : { total: 1n }), { queue });
    const order = app.task("order", async (_, job) => {
      await job.call("large", price, true).catch((error) => (error instanceof Refuse ? null : raise(error)));
      return job.call("price", price, false);
    }, { queue, workflow: true, strict });
    const worker = app.worker();
    const working = worker.run();
    context.after(() => { worker.stop(); return working.then(() => app.client.close()); });
    const { error } = await (await order.add()).wait(SOON);
    assert.match(strict ? error : warnings.join(), /child 0 of price stored its result as text/);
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
    await assert.rejects(added.result(SOON), /--only pay-1/);
    broken.clear();
    await client.retry(added.id, { only: "pay-1" });
    await added.result(SOON);
    assert.deepEqual(paid.toSorted(), [0, 1, 2, 3]);
  });
});

test("a strict job can't skip a step that it has passed since a retry of one step", async (context) => {
  const [done, state] = [[], { isDown: true }];
  const added = await client.add(null, { queue: "only", maxAttempts: 1 });
  watched(context).run("only", async (job) => {
    const error = await job.step("mail", () => (state.isDown ? raise(new Refuse("down")) : null)).catch((it) => it);
    const name = state.isDeployed ? "refund" : "ship";
    await job.step(name, () => done.push(name));
    return error ? raise(error) : job.waitFor("go");
  }, { workflow: true, strict: true });
  await added.wait(SOON);
  state.isDown = false;
  await client.retry(added.id, { only: "mail" });
  await until("it waits", async () => (await client.get(added.id)).waitingFor === "go");
  state.isDeployed = true;
  await client.signal(added.id, "go");
  await assert.rejects(added.result(SOON), /can't start refund/);
  assert.deepEqual(done, ["ship"]);
});

test("a strict job that stops keeps the retries of a parallel step", async (context) => {
  let runs = 0;
  const added = await client.add(null, { queue: "parallel", backoff: { initialMs: 3_600_000, maxMs: 3_600_000 } });
  watched(context).run("parallel", async (job) => {
    const items = (runs += 1) === 1 ? [1] : [1, 2];
    if (job.payload !== null) return;
    const labels = async () => (await job.gather("labels", items.map((payload) => ({ queue: "parallel", payload })))).results().next();
    await Promise.all([job.step("ship", () => raise(new RangeError("down"))), labels()]);
  }, { workflow: true, strict: true, concurrency: 1 });
  await until("it stops", async () => /differ/.test((await client.get(added.id)).error));
  assert.equal((await client.call("GET", `/work/saved/${added.id}?workflow=true`)).errors.ship.final, false);
});

test("strict requires a workflow", () => {
  assert.throws(() => new Worker("q", () => null, { strict: true }), /requires `workflow: true`/);
});
