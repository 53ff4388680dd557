// Jobs that keep arriving, becoming due and failing while a test uses the page.
import { setTimeout as sleep } from "node:timers/promises";
import { finishJobs } from "./cluster.js";

const ROUND_MS = 100;

/** Each second, `perSecond` jobs arrive in the queue `arriving`, as many become due there, and as many fail in `failing`. */
export function startTraffic(cluster, perSecond) {
  const count = (perSecond * ROUND_MS) / 1000;
  const kinds = [{ queue: "arriving" }, { queue: "arriving", delay_ms: 300 }, { queue: "failing" }];
  const items = kinds.flatMap((kind) => Array(count).fill({ ...kind, payload: {} }));
  let isStopped = false;
  let turn = Promise.resolve();

  const traffic = {
    /** How many jobs have failed so far. */
    failures: 0,
    /** Runs `read` between two rounds, so that it sees exact numbers. */
    between: (read) => (turn = turn.then(read)),
    async stop() {
      isStopped = true;
      await running;
    },
  };

  async function round() {
    await cluster.post("/work/add_batch", { items });
    await finishJobs(cluster, "failing", count, (index) => `no route for order ${traffic.failures + index}`);
    traffic.failures += count;
  }

  async function run() {
    while (!isStopped) await Promise.all([traffic.between(round), sleep(ROUND_MS)]);
  }
  const running = run();
  return traffic;
}
