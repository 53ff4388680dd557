// Ends the process when a function blocks it beyond its job's time limit: nothing else can stop that function.

import { write } from "node:fs";

import type { Lease } from "../heartbeat.js";
import { RunState, runStateAt } from "../heartbeat-messages.js";
import { CURRENT_TOKEN } from "./platform.js";

/** How long a function may block the process after its time limit, ms. */
const GRACE = 3000;
/** The pause between two checks, ms. */
const POLL_INTERVAL = 250;
/** How long the blocked thread has to say which job it runs, ms. */
const RESPONSE_TIMEOUT = 1000;
/** How long the last message may take: nobody may read stderr, ms. */
const STDERR_TIMEOUT = 1000;
/** How many jobs are watched. Promises that never settle would pile up. */
const WATCHED_MAX = 1000;

/** Watches the functions that still run after their time limits, from the heartbeat thread. */
export class OverdueWatchdog {
  readonly #jobs: { lease: Lease; since: number }[] = [];
  readonly #blockedMs: () => number;
  readonly #hasOtherJobs: () => boolean;
  #isWatching = false;

  constructor(blockedMs: () => number, hasOtherJobs: () => boolean) {
    this.#blockedMs = blockedMs;
    this.#hasOtherJobs = hasOtherJobs;
  }

  /** Watches a job that has reached its time limit. */
  add(lease: Lease): void {
    if (this.#jobs.push({ lease, since: performance.now() }) > WATCHED_MAX) this.#jobs.shift();
    if (!this.#isWatching) void this.#watch();
  }

  async #watch(): Promise<void> {
    this.#isWatching = true;
    while (this.#jobs.some(({ lease }) => isRunning(lease))) {
      await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL));
      const blocker = await this.#blocker();
      if (blocker === undefined) continue;
      // `console` would need the blocked thread.
      const advice = "Killing this process so that its supervisor can restart it. Raise `runMaxMs`, or compute in a thread or a child process";
      await new Promise((resolve) => {
        write(2, `job ${blocker.id} still blocks the event loop ${GRACE / 1000} s after its time limit. ${advice}.\n`, resolve);
        setTimeout(resolve, STDERR_TIMEOUT);
      });
      process.kill(process.pid, "SIGKILL");
    }
    this.#jobs.length = 0;
    this.#isWatching = false;
  }

  /** The job that has used up its grace and blocks the process, if there is one. */
  async #blocker(): Promise<Lease | undefined> {
    if (this.#blockedMs() < GRACE) return undefined;
    const token = await currentToken();
    const [now, blockedMs] = [performance.now(), this.#blockedMs()];
    // Without a response, only the circumstances tell: no other job runs, and the process has been blocked since the limit.
    const isBlocker = ({ lease, since }: { lease: Lease; since: number }): boolean =>
      token === undefined ? !this.#hasOtherJobs() && now - blockedMs < since + 2 * POLL_INTERVAL : token === lease.token;
    return this.#jobs.find((job) => isRunning(job.lease) && Math.min(now - job.since, blockedMs) >= GRACE && isBlocker(job))?.lease;
  }
}

function isRunning({ runState }: Lease): boolean {
  return runState !== undefined && runStateAt(runState) === RunState.Overdue;
}

/**
 * Interrupts the main thread to ask for the token of the job that it runs; 0 for other code. `undefined` if it doesn't say: it
 * waits in a system call, the worker has another thread, or there is no inspector.
 */
async function currentToken(): Promise<number | undefined> {
  try {
    const session = new (await import("node:inspector")).Session();
    session.connectToMainThread();
    return await new Promise<number | undefined>((resolve) => {
      setTimeout(resolve, RESPONSE_TIMEOUT, undefined);
      session.post("Runtime.evaluate", { expression: `process[Symbol.for("${CURRENT_TOKEN}")]?.()` }, (error, response) => {
        resolve(error === null ? (response.result.value as number | undefined) : undefined);
      });
    }).finally(() => { session.disconnect(); });
  } catch {
    return undefined;
  }
}
