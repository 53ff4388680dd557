// Requeues the jobs that a worker has claimed and doesn't begin. The heartbeater does it, because a function may block the worker.
//
// A blocked worker doesn't read the response to its claim either. The same `request_id` brings the heartbeater the same jobs.

import { RunState, runStateAt, setIfOpen, type SharedRunStates, type RunStateSlot } from "./heartbeat-messages.js";
import type { HttpResponse } from "./platform/platform.js";

/** A job is requeued when it hasn't begun within this, ms, and a claim is repeated when the worker has been blocked that long. */
const START_TIMEOUT = 300;
/** The pause between two checks, ms. */
const POLL_INTERVAL = 100;
/** How many jobs are requeued at a time. Each needs a request. */
const RELEASES_MAX = 32;

/** The reason for the release of a job that can't wait for a slot. */
export const BUSY = "the worker was busy";

interface UnstartedJob {
  id: string;
  runState: RunStateSlot;
  since: number;
}

/** What `Requeuer` needs of its heartbeater. */
export interface RequeuerCallbacks {
  /** Makes a call; `undefined` when no server responds. */
  post: (path: string, body: string) => Promise<HttpResponse | undefined>;
  /** For how long the worker's event loop has been blocked, ms. */
  blockedMs: () => number;
  /** Called for a job that was requeued. */
  onRequeued: (token: number) => void;
}

/** The claims and jobs of a client's workers, until the claims return and the jobs begin. */
export class Requeuer {
  readonly #heartbeater: RequeuerCallbacks;
  /** By their tokens. */
  readonly #jobs = new Map<number, UnstartedJob>();
  readonly #claims = new Map<string, RunStateSlot>();
  #timer: ReturnType<typeof setTimeout> | undefined;
  #polling = Promise.resolve();
  #reason = BUSY;

  constructor(heartbeater: RequeuerCallbacks) {
    this.#heartbeater = heartbeater;
  }

  /** Notes a claim that a worker sends. */
  expect(claim: string, runStates: SharedRunStates): void {
    this.#claims.set(claim, { runStates, index: 0 });
    this.#plan();
  }

  /** Notes a job that a worker has got. */
  add(id: string, token: number, runState: RunStateSlot): void {
    if (runStateAt(runState) !== RunState.Open) return;
    this.#jobs.set(token, { id, runState, since: performance.now() });
    this.#plan();
  }

  /** Forgets a job that is no longer held. */
  forget(token: number): void {
    this.#jobs.delete(token);
  }

  /** Requeues all that hasn't begun, because the process ends. */
  async leave(): Promise<void> {
    this.#reason = "the worker's process ended";
    await this.#polling;
    await this.#poll(0);
  }

  /** Forgets everything. */
  close(): void {
    this.#jobs.clear();
    this.#claims.clear();
    clearTimeout(this.#timer);
  }

  #plan(): void {
    if (this.#jobs.size + this.#claims.size === 0) return;
    this.#timer ??= setTimeout(() => {
      this.#polling = this.#poll(START_TIMEOUT).finally(() => {
        this.#timer = undefined;
        this.#plan();
      });
    }, POLL_INTERVAL);
  }

  async #poll(timeoutMs: number): Promise<void> {
    await this.#releaseOlderThan(timeoutMs);
    // The claims come second, because they may have got the jobs that were just requeued.
    for (const [claim, runState] of this.#claims) {
      if (runStateAt(runState) !== RunState.Open) this.#claims.delete(claim);
      else if (this.#heartbeater.blockedMs() >= timeoutMs) await this.#takeOver(claim, runState);
    }
    await this.#releaseOlderThan(timeoutMs);
  }

  /** Repeats a claim. Its jobs are to be requeued, unless the worker has read them meanwhile. */
  async #takeOver(claim: string, runState: RunStateSlot): Promise<void> {
    const response = await this.#heartbeater.post("/work/claim_batch", claim);
    if (response?.status !== 200) return;
    const { items } = JSON.parse(response.body) as { items: { work_id: string; token: number }[] };
    if (items.length === 0 || setIfOpen(runState, RunState.Requeued) === RunState.Taken) return;
    const requeued = { runStates: Int32Array.of(RunState.Requeued), index: 0 };
    for (const { work_id: id, token } of items) this.#jobs.set(token, { id, runState: requeued, since: -Infinity });
  }

  /** A job that no server takes back now is tried again at the next check. */
  async #releaseOlderThan(ms: number): Promise<void> {
    const due: [number, UnstartedJob][] = [];
    const now = performance.now();
    for (const [token, job] of this.#jobs) {
      if (now - job.since >= ms) setIfOpen(job.runState, RunState.Requeued);
      const runState = runStateAt(job.runState);
      if (runState === RunState.Requeued) due.push([token, job]);
      else if (runState !== RunState.Open) this.#jobs.delete(token);
    }
    const next = due.values();
    const release = async (): Promise<void> => {
      for (const [token, { id }] of next) {
        const body = JSON.stringify({ work_id: id, token, reason: this.#reason, unstarted: true });
        const response = await this.#heartbeater.post("/work/release", body);
        if (response === undefined) return;
        this.#jobs.delete(token);
        this.#heartbeater.onRequeued(token);
      }
    };
    await Promise.all(due.slice(0, RELEASES_MAX).map(release));
  }
}
