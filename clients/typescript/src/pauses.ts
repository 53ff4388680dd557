// The shares that a worker has just paused. It may hold more of their jobs, because it prefetches.

import type { Claimed } from "./claimed.js";

/** Finds the jobs that a worker got before its pause of their share took effect. */
export class SharePauseTracker {
  readonly #onResponse: () => void;
  readonly #shares = new Set<string>();
  #calls = 0;

  constructor(onResponse: () => void) {
    this.#onResponse = onResponse;
  }

  /** Whether a pause has no response yet. The worker neither claims nor begins a job then. */
  get isUnderWay(): boolean {
    return this.#calls > 0;
  }

  /** Notes a call that pauses the share of this job. */
  add(job: Claimed, call: Promise<unknown>): void {
    this.#shares.add(keyOf(job));
    this.#calls += 1;
    const end = (): void => {
      this.#calls -= 1;
      this.#onResponse();
    };
    call.then(end, end);
  }

  /** Removes the jobs that may be paused from `ready`, and returns them. The pauses are remembered while a claim may bring more. */
  takeFrom(ready: Claimed[], claim: Promise<void> | undefined): Claimed[] {
    // A job that was requeued before the pause could start on another worker.
    if (this.#shares.size === 0 || this.isUnderWay) return [];
    const paused: Claimed[] = [];
    for (const job of ready.splice(0)) (this.#shares.has(keyOf(job)) ? paused : ready).push(job);
    if (claim === undefined) this.#shares.clear();
    return paused;
  }
}

/** A queue's name has no space, so the key is unambiguous. */
function keyOf({ job, share = "" }: Claimed): string {
  return `${job.queue} ${share}`;
}
