// The shares that a worker has just paused. It may hold more of their jobs, because it prefetches.
//
// A claim doesn't say which share a job has, so all waiting jobs of that queue are requeued.

import type { Claimed } from "./claimed.js";

/** Finds the jobs that a worker got before its pause of their share took effect. */
export class SharePauseTracker {
  readonly #onResponse: () => void;
  readonly #queues = new Set<string>();
  #calls = 0;

  constructor(onResponse: () => void) {
    this.#onResponse = onResponse;
  }

  /** Whether a pause has no response yet. The worker neither claims nor begins a job then. */
  get isUnderWay(): boolean {
    return this.#calls > 0;
  }

  /** Notes a call that pauses the share of this job. */
  add({ job }: Claimed, call: Promise<unknown>): void {
    this.#queues.add(job.queue);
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
    if (this.#queues.size === 0 || this.isUnderWay) return [];
    const paused: Claimed[] = [];
    for (const job of ready.splice(0)) (this.#queues.has(job.job.queue) ? paused : ready).push(job);
    if (claim === undefined) this.#queues.clear();
    return paused;
  }
}
