// Asks the server before a run does anything new: `POST /work/proceed`. The server keeps the job on the path of its earlier runs.

import type { Replay } from "./replay.js";
import type { RunningStep, StepScheduler } from "./step-scheduler.js";
import { RETRY_DELAY, type StepStore } from "./step-store.js";
import { pause } from "./stopwatch.js";

/** How long a held call waits for other branches while no step runs, ms. A branch may await a timer or I/O before its next call. */
const QUIET_TIME = 1000;
/** How many requests of one run may be in flight. Each takes a connection. */
const LANES = 16;

/** What a run is about to do. Without a name, it ends or restarts. */
interface Target {
  step?: string;
  wait?: string;
  max_attempts?: number | undefined;
}

/** The methods throw `Suspended` if the server stops the job. */
export class PathGate {
  readonly #store: StepStore;
  readonly #scheduler: StepScheduler;
  readonly #replay: Replay;
  readonly #changed: readonly string[];
  readonly #quietMs: number;
  readonly #lanes: Promise<unknown>[] = [];
  #nextLane = 0;
  /** Whether the server has said that this run misses nothing. */
  #isCaughtUp = false;

  constructor(store: StepStore, scheduler: StepScheduler, replay: Replay, changed: readonly string[], runMaxMs: number) {
    this.#store = store;
    this.#scheduler = scheduler;
    this.#replay = replay;
    this.#changed = changed;
    // The time limit would use an attempt, and in the end fail the job.
    this.#quietMs = Math.min(QUIET_TIME, runMaxMs / 4);
  }

  /** Returns true if the server has recorded the step's start, so the step must run. Returns false if the function ends while it is held. */
  async beginStep(step: RunningStep, maxAttempts: number | undefined): Promise<boolean> {
    const target = { step: step.name, max_attempts: maxAttempts };
    for (;;) {
      await this.#replay.caughtUp();
      await this.#scheduler.admit(step);
      if (await this.#askOrHold(target, step)) return true;
      if (this.#scheduler.hasEnded) return false;
    }
  }

  /** Resolves when a new wait or child set may begin, or when the function has ended or cancelled it. */
  async beginWait(name: string, signal?: AbortSignal): Promise<void> {
    while (!this.#isCaughtUp) {
      await this.#replay.caughtUp();
      if (this.#scheduler.hasEnded || signal?.aborted === true) return;
      if (await this.#askOrHold({ wait: name }, undefined, signal)) return;
    }
  }

  /** Whether the run could end now. It doesn't stop the job for leaving its path. */
  async mayEnd(): Promise<boolean> {
    return this.#isCaughtUp || this.#ask({});
  }

  /** Resolves when the run may complete or restart. All its steps have ended. */
  async end(): Promise<void> {
    const ask = async (): Promise<boolean> => {
      await this.#store.save(undefined, true);
      // A stop would lose what a shortage has left unsaved.
      return this.#send({}, this.#store.hasUnsaved);
    };
    while (!this.#isCaughtUp && !(await this.#scheduler.inTurn(ask))) await pause(RETRY_DELAY);
  }

  /** Returns whether the call is allowed. Otherwise the function has made another call, ended, or cancelled this call. */
  async #askOrHold(target: Target, step?: RunningStep, signal?: AbortSignal): Promise<boolean> {
    const scheduler = this.#scheduler;
    const calls = this.#replay.calls.length;
    if (await this.#ask(target)) return true;

    const hasMoved = (): boolean => this.#replay.calls.length > calls || scheduler.hasEnded || signal?.aborted === true;
    const askLast = async (): Promise<boolean> => {
      const isAllowed = !hasMoved() && (await this.#send(target, false));
      // Within the turn, so that another held call can't stop the job under this step.
      if (isAllowed) scheduler.setHeld(step, false);
      return isAllowed;
    };

    scheduler.setHeld(step, true);
    while (!hasMoved()) {
      await scheduler.until(() => hasMoved() || scheduler.isStalled);
      await scheduler.until(() => hasMoved() || !scheduler.isStalled, this.#quietMs);
      if (!hasMoved() && scheduler.isStalled && (await scheduler.whileStalled(askLast))) return true;
    }
    scheduler.setHeld(step, false);
    return false;
  }

  /** Asks without giving up the lease. No request overtakes a pending value, and only a run that has caught up sends several at once. */
  async #ask(target: Target): Promise<boolean> {
    const send = (): Promise<boolean> => this.#send(target, true);
    const isAllowed = await this.#scheduler.inTurn(async () => (this.#isCaughtUp && !this.#store.hasPending ? undefined : send()));
    if (isAllowed !== undefined) return isAllowed;

    const lane = this.#nextLane++ % LANES;
    const sending = (this.#lanes[lane] ?? Promise.resolve()).then(send);
    this.#lanes[lane] = sending.catch(() => undefined);
    return sending;
  }

  async #send(target: Target, keepsLease: boolean): Promise<boolean> {
    this.#scheduler.check();
    const path = this.#isCaughtUp
      ? { caught_up: true }
      : { called: this.#replay.calls.map(({ kind, name }) => [kind, name]), changed: this.#changed };
    const response = await this.#store.proceed({ ...target, ...path }, keepsLease);
    this.#isCaughtUp ||= response["caught_up"] === true;
    return response["status"] === "allowed";
  }
}
