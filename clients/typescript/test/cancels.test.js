// What follows a cancelled job waits until its function has ended, and no longer.

import assert from "node:assert/strict";
import { once } from "node:events";
import { before, describe, test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";

import { Client, WaitTimedOut, Worker } from "quorate";

import { startHeartbeater, until } from "./server.js";
import { client, shareServer } from "./shared.js";

shareServer(() => ({ patienceMs: 20_000, onWarning() {}, onInfo() {} }));

const SOON = { timeoutMs: 30_000 };
/** Only a release lets a follower start before a test's deadline. */
const LONG_LEASE = 600_000;
const SHORT_LEASE = 6000;

const stateOf = async ({ id }) => (await client.get(id)).state;
const aborted = ({ signal }) => signal.aborted || once(signal, "abort");

/** Adds a job, and a follower in its group that has another type. */
async function addPair(queue, leaseMs) {
  const first = await client.add(null, { queue, group: queue, type: "first", leaseMs });
  await client.add(null, { queue, group: queue, type: "follower" });
  const claimFollower = (waitMs) => client.claim({ queues: [queue], types: ["follower"], waitMs });
  return { first, claimFollower };
}

/** Runs a worker until the test ends. */
function run(context, queue, work, options) {
  const worker = new Worker(queue, work, { client, handleSignals: false, drainMs: 20_000, ...options });
  const running = worker.run();
  context.after(() => { worker.stop(); return running; });
}

/** Each runs a function for the job of the type `first`. */
const RUNNERS = {
  worker: (context, queue, work) => run(context, queue, work, { types: ["first"] }),
  step: (context, queue, work) => run(context, queue, (job) => job.step("work", () => work(job)), { types: ["first"], workflow: true }),
  async do(_, queue, work) {
    const [job] = await client.claim({ queues: [queue] });
    await job.do(() => work(job));
  },
  async loop(_, queue, work) {
    for await (const job of client.jobs(queue)) {
      await work(job);
      break;
    }
  },
};

describe("a cancelled job", { concurrency: 6, timeout: 300_000 }, () => {
  before(() => startHeartbeater(client));

  for (const [name, runner] of Object.entries(RUNNERS)) {
    test(`holds its group beyond its lease while it runs: ${name}`, async (context) => {
      const queue = `holds-${name}`;
      const { first, claimFollower } = await addPair(queue, SHORT_LEASE);
      let early;
      await runner(context, queue, async (job) => {
        await client.cancel(first.id);
        await aborted(job);
        early = await claimFollower(1.5 * SHORT_LEASE);
      });

      assert.deepEqual(await until("the function has ended", () => early), []);
      assert.equal((await claimFollower(30_000)).length, 1);
    });

    test(`frees its group when it has ended: ${name}`, async (context) => {
      const queue = `frees-${name}`;
      const { first, claimFollower } = await addPair(queue, LONG_LEASE);
      await runner(context, queue, async (job) => {
        await client.cancel(first.id);
        await aborted(job);
      });

      assert.equal((await claimFollower(30_000)).length, 1);
    });
  }

  test("frees its group at the end of its lease if it was claimed and abandoned", async () => {
    const { first, claimFollower } = await addPair("abandoned", SHORT_LEASE);
    await client.claim({ queues: ["abandoned"] });
    await client.cancel(first.id);

    assert.equal((await claimFollower(30_000)).length, 1);
  });

  test("frees its group if it was prefetched", async (context) => {
    const busy = await client.add(null, { queue: "prefetched", type: "first", priority: 90, leaseMs: LONG_LEASE });
    const { first, claimFollower } = await addPair("prefetched", LONG_LEASE);
    const own = new Client({ patienceMs: 20_000, onInfo() {} });
    const claim = own.claim.bind(own);
    own.claim = async (options) => {
      const jobs = await claim({ ...options, max: 2 });
      if (jobs.length === 2) await client.cancel(first.id);
      return jobs;
    };
    let followers;
    run(context, "prefetched", async () => { followers = await claimFollower(30_000); }, { client: own, types: ["first"] });
    context.after(() => own.close());

    await busy.wait({ timeoutMs: 60_000 });
    assert.deepEqual([followers.length, await stateOf(first)], [1, "cancelled"]);
  });

  for (const keepsLease of [false, true]) {
    test(`ends before its parent sees the timeout${keepsLease ? ", beside a running step" : ""}`, async (context) => {
      const [queue, events] = [`overdue-${keepsLease}`, []];
      run(context, `${queue}-child`, async (job) => {
        await aborted(job);
        await pause(1500);
        events.push("child ended");
      });
      run(context, queue, async (job) => {
        const call = job.call("slow", { queue: `${queue}-child`, leaseMs: LONG_LEASE }, { timeoutMs: 4000 }).catch((error) => {
          if (!(error instanceof WaitTimedOut)) throw error;
          events.push("timed out");
        });
        await Promise.all([call, keepsLease && job.step("beside", async () => { await until("the call has ended", () => events.length === 2); })]);
      }, { workflow: true });

      const parent = await client.add(null, { queue, maxAttempts: 1 });
      await parent.result(SOON);
      assert.deepEqual(events, ["child ended", "timed out"]);
    });
  }
});
