// The shares and queues that a worker has just paused. It may hold more of their jobs, because it prefetches.

import type { PauseOptions } from "./errors.js";
import { pauseOf } from "./options.js";
import { now } from "./stopwatch.js";

/** The pauses of a release or a failure, as the HTTP API has them. */
export interface PauseFields {
  pause_share_ms?: number | undefined;
  pause_queue_ms?: number | undefined;
}

/** Throws for a pause that is out of range. */
export function pauseFields({ pauseShareMs, pauseQueueMs }: PauseOptions): PauseFields {
  return { pause_share_ms: pauseOf("pauseShareMs", pauseShareMs), pause_queue_ms: pauseOf("pauseQueueMs", pauseQueueMs) };
}

/** Whether these options pause a share or a queue. */
export function hasPause({ pauseShareMs, pauseQueueMs }: PauseOptions = {}): boolean {
  return pauseShareMs !== undefined || pauseQueueMs !== undefined;
}

/** What the tracker needs of a claimed job. */
interface HeldJob {
  job: { queue: string };
  share: string | undefined;
}

/** Finds the jobs that a worker got before its pause of their share or queue took effect. */
export class PauseTracker {
  readonly #onResponse: () => void;
  readonly #shares = new Set<string>();
  /** When the pause of each queue ends. The first job after that probes for the others, so the worker must not requeue it. */
  readonly #queues = new Map<string, number>();
  #calls = 0;

  constructor(onResponse: () => void) {
    this.#onResponse = onResponse;
  }

  /** Whether a pause has no response yet. The worker neither claims nor begins a job then. */
  get isUnderWay(): boolean {
    return this.#calls > 0;
  }

  /** Notes a call for this job, if it pauses the job's share or queue. */
  add(job: HeldJob, call: Promise<unknown>, { pause_share_ms: shareMs, pause_queue_ms: queueMs }: PauseFields): void {
    if (shareMs === undefined && queueMs === undefined) return;
    const { queue } = job.job;
    if (shareMs !== undefined) this.#shares.add(keyOf(job));
    if (queueMs !== undefined) this.#queues.set(queue, Math.max(this.#queues.get(queue) ?? 0, now() + queueMs));

    this.#calls += 1;
    const end = (): void => {
      this.#calls -= 1;
      this.#onResponse();
    };
    call.then(end, end);
  }

  /** Removes the jobs that may be paused from `ready`, and returns them by reason. The pauses are remembered while a claim may bring more. */
  takeFrom<Held extends HeldJob>(ready: Held[], claim: Promise<void> | undefined): [reason: string, jobs: Held[]][] {
    // A job that was requeued before the pause could start on another worker.
    if (this.#shares.size + this.#queues.size === 0 || this.isUnderWay) return [];
    const ofQueues: Held[] = [];
    const ofShares: Held[] = [];
    for (const job of ready.splice(0)) {
      if (now() < (this.#queues.get(job.job.queue) ?? 0)) ofQueues.push(job);
      else (this.#shares.has(keyOf(job)) ? ofShares : ready).push(job);
    }

    if (claim === undefined) {
      this.#shares.clear();
      this.#queues.clear();
    }
    return [["a queue was paused", ofQueues], ["a share was paused", ofShares]];
  }
}

/** A queue's name has no space, so the key is unambiguous. */
function keyOf({ job, share = "" }: HeldJob): string {
  return `${job.queue} ${share}`;
}
