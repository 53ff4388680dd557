// When the steps of one attempt may start, and when its job may be released.

import { platform } from "#platform";

import type { ChildItems } from "./child-items.js";
import { ApiError, type PauseOptions } from "./errors.js";
import { hasPause } from "./pauses.js";
import type { WaitRequest, WaitState } from "./step-calls.js";
import { RETRY_DELAY, STOPPING, type StepHost, type StepStore } from "./step-store.js";
import { now } from "./stopwatch.js";

/** How long a drain holds a step back while others run, ms: they may need its result. */
const DRAIN_TIMEOUT = 10_000;
/** The pause between the calls of a wait that keeps its lease, ms. It is shortest around the deadline. */
const POLL_INTERVAL_MIN = 20;
const POLL_INTERVAL_MAX = 1000;
/** How long a parent is released if there is no space for its children, ms. */
const FULL_DELAY = 5000;

/** A step that runs or is being saved. */
export interface RunningStep {
  name: string;
  /** The number of waits that it is in. */
  waits: number;
  /** Whether the server doesn't allow its start yet. */
  isHeld: boolean;
}

/** The next attempt of a workflow's step. */
export interface StepRetry extends PauseOptions {
  at: number;
  reason: string;
}

/** The steps that the running code is inside of. */
const enclosing = platform.newContext<readonly RunningStep[]>();

/** Sends one save or wait at a time, and releases the job only while no step is working. */
export class StepScheduler {
  /** The name of the wait that hasn't finished. */
  openWait: string | undefined;
  /** Once set, the attempt can't wait, start a step or complete. */
  mistake: Error | undefined;
  /** Whether the function has ended. Its waits and backoffs are then abandoned. */
  hasEnded = false;
  readonly #host: StepHost;
  readonly #store: StepStore;
  readonly #isReadOnly: boolean;
  readonly #yield: () => Promise<void>;
  readonly #running = new Set<RunningStep>();
  /** The running steps that are in no wait. */
  readonly #working = new Set<RunningStep>();
  readonly #retries = new Set<StepRetry>();
  readonly #watchers = new Set<() => void>();
  #lastTurn: Promise<unknown> = Promise.resolve();
  /** Whether a call that may release the job is under way. No step starts meanwhile. */
  #isReleasing = false;
  /** The number of calls that a drain holds back. */
  #heldBack = 0;
  /** The number of the function's own releases that are waiting. No other release may overtake them. */
  #snoozes = 0;

  /** `yieldToFunction` resolves when the function has made the calls that follow from the outcomes so far. */
  constructor(host: StepHost, store: StepStore, isReadOnly: boolean, yieldToFunction: () => Promise<void>) {
    this.#host = host;
    this.#store = store;
    this.#isReadOnly = isReadOnly;
    this.#yield = yieldToFunction;
  }

  /** Whether every running step is in a wait of its own. */
  get isIdle(): boolean {
    return this.#working.size === 0;
  }

  /** Whether no step can make progress: each is held by the server, or is in a wait. */
  get isStalled(): boolean {
    for (const step of this.#working) if (!step.isHeld) return false;
    return true;
  }

  get hasSteps(): boolean {
    return this.#running.size > 0;
  }

  /** This attempt's steps around the running code. Always empty in a browser, which has no async context. */
  outerSteps(): RunningStep[] {
    return (enclosing.getStore() ?? []).filter((step) => this.#running.has(step));
  }

  /** Throws unless the attempt may continue. */
  check(): void {
    this.#host.checkHeld();
    if (this.mistake) throw this.mistake;
  }

  /** Counts a step as running until `leave`. */
  enter(name: string): RunningStep {
    const step = { name, waits: 0, isHeld: false };
    this.#running.add(step);
    this.#working.add(step);
    this.notify();
    return step;
  }

  leave(step: RunningStep): void {
    this.#running.delete(step);
    this.#working.delete(step);
    this.notify();
  }

  /** A held step still prevents a release: it may be allowed soon, and the open wait may depend on it. */
  setHeld(step: RunningStep | undefined, isHeld: boolean): void {
    if (step) step.isHeld = isHeld;
    this.notify();
  }

  /** Calls a step's function, and the `then` of what that returns. */
  inside(step: RunningStep, work: () => unknown): Promise<unknown> {
    return enclosing.run([...(enclosing.getStore() ?? []), step], () => Promise.resolve(work()));
  }

  /** Resolves when a step may start, or throws if it must not. */
  async admit(step: RunningStep): Promise<void> {
    if (this.#isReadOnly) throw new ApiError({ error: `a job in a dead-letter queue can't save the step ${step.name}: retry the job first`, code: "wrong_state" });
    if (this.#host.isDraining()) await this.drain([step]);
    if (this.#isReleasing) await this.until(() => !this.#isReleasing);
    this.check();
  }

  /** Runs one `call` at a time. */
  inTurn<Result>(call: () => Promise<Result>): Promise<Result> {
    const turn = this.#lastTurn.then(call);
    this.#lastTurn = turn.catch(() => undefined);
    return turn;
  }

  /** Makes a call that may stop the job, if no step can make progress and everything is saved. Otherwise returns false. */
  whileStalled(call: () => Promise<boolean>): Promise<boolean> {
    return this.#whenQuiet(async (mayRelease) => mayRelease && call(), () => this.isStalled && this.#snoozes === 0);
  }

  /** Waits in the slot while steps work, and then releases the job. Calls `onEnd` unless the function ends or cancels the wait first. */
  async wait(request: WaitRequest, onEnd: (end: WaitState) => void): Promise<void> {
    const isAbandoned = (): boolean => this.hasEnded || request.signal?.aborted === true;
    while (!isAbandoned()) {
      let wasIdle = false;
      const isOver = await this.#whenQuiet(async (mayRelease) => {
        wasIdle = this.isIdle;
        const state = isAbandoned() ? undefined : await this.#ask(request, mayRelease);
        if (state === undefined || state.status === "waiting") return false;
        onEnd(state);
        return true;
      });
      if (isOver) return;

      const interval = Math.min(Math.max(Math.abs(request.deadline - now()), POLL_INTERVAL_MIN), POLL_INTERVAL_MAX);
      await this.until(() => isAbandoned() || this.isIdle !== wasIdle, interval);
    }
  }

  /** Adds the missing children of a set, unless the function ends first. If they don't fit, it releases the job: they may need its slot. */
  async addChildren(name: string, items: ChildItems, exists: boolean): Promise<void> {
    for (let [offset, isDone] = [exists ? undefined : 0, false]; !isDone && !this.hasEnded;) {
      const isAccepted = await this.#whenQuiet(async (mayRelease) => {
        const response = this.hasEnded ? undefined : await this.#store.addChildren(name, items, offset);
        if (response instanceof ApiError) {
          if (mayRelease) await this.#store.release(`no space for its children: ${response.message}`, now() + FULL_DELAY, this.#nextRetry());
        } else if (response !== undefined) {
          [offset, isDone] = [response.added, response.added >= response.total];
          if (!isDone && mayRelease && this.#host.isDraining()) await this.#release();
          return true;
        }
        return false;
      });
      if (!isAccepted) await this.until(() => this.hasEnded, RETRY_DELAY);
    }
  }

  /** Waits until a retry is due or the function has ended. If nothing else runs, this or the open wait releases the job. */
  async backOff(step: RunningStep, retry: StepRetry): Promise<void> {
    const isOver = (): boolean => this.hasEnded || now() >= retry.at;
    const isAlone = (): boolean => this.isIdle && this.openWait === undefined;
    const interval = (): number => Math.min(retry.at - now(), POLL_INTERVAL_MAX);
    this.#retries.add(retry);
    await this.asWaiting([step], async () => {
      while (!isOver()) {
        if (isAlone()) await this.#whenQuiet(async (mayRelease) => { if (mayRelease && isAlone() && !isOver()) await this.#release(); });
        const wasAlone = isAlone();
        await this.until(() => this.hasEnded || isAlone() !== wasAlone, interval());
      }
    }).finally(() => this.#retries.delete(retry));
  }

  /** Releases the job for another worker, unless steps keep working or something is unsaved. */
  async drain(steps: RunningStep[] = []): Promise<void> {
    const deadline = now() + DRAIN_TIMEOUT;
    this.#heldBack += 1;
    await this.asWaiting(steps, async () => {
      do {
        await this.until(() => this.isIdle, deadline - now());
        await this.#whenQuiet(async (mayRelease) => { if (mayRelease) await this.#release(); });
      } while (!this.isIdle && now() < deadline && !this.#store.hasUnsaved);
    }).finally(() => { this.#heldBack -= 1; });
  }

  /** Makes the function's own release when no other step is working, and everything is saved. */
  async snooze(release: () => Promise<unknown>): Promise<void> {
    this.#snoozes += 1;
    await this.asWaiting(this.outerSteps(), async () => {
      while (this.#host.isHeld()) {
        await this.until(() => this.isIdle);
        await this.#whenQuiet(async (mayRelease) => mayRelease && release(), () => this.isIdle);
        await this.until(() => !this.#store.hasUnsaved, POLL_INTERVAL_MAX);
      }
    }).finally(() => { this.#snoozes -= 1; });
  }

  /** While `wait` runs, these steps don't prevent a release. */
  async asWaiting<Result>(steps: RunningStep[], wait: () => Promise<Result>): Promise<Result> {
    for (const step of steps) if (step.waits++ === 0) this.#working.delete(step);
    this.notify();
    try {
      return await wait();
    } finally {
      for (const step of steps) if (--step.waits === 0 && this.#running.has(step)) this.#working.add(step);
      this.notify();
    }
  }

  /** Resolves when the condition holds, now or at a `notify`, or after the timeout. */
  until(holds: () => boolean, timeoutMs?: number): Promise<void> {
    if (holds()) return Promise.resolve();
    return new Promise((resolve) => {
      const end = (): void => {
        clearTimeout(timer);
        this.#watchers.delete(watcher);
        resolve();
      };
      const watcher = (): void => { if (holds()) end(); };
      const timer = timeoutMs === undefined ? undefined : setTimeout(end, Math.max(timeoutMs, 0));
      this.#watchers.add(watcher);
    });
  }

  notify(): void {
    for (const watcher of this.#watchers) watcher();
  }

  async #ask(request: WaitRequest, mayRelease: boolean): Promise<WaitState | undefined> {
    // A running step may need this wait's result, so the wait goes on without a release.
    if (!mayRelease) return this.#store.wait(request, true);
    const retry = this.#nextRetry();
    // A wait would delay a step that is held back, and can't pause a share or a queue.
    const needsRelease = this.#heldBack > 0 || hasPause(retry);
    const state = (needsRelease ? undefined : await this.#store.wait(request, false, retry?.at)) ?? (await this.#store.wait(request, true));
    if ((needsRelease || this.#host.isDraining()) && (state === undefined || state.status === "waiting")) await this.#release();
    return state;
  }

  #release(): Promise<void> {
    const { at = 0, reason = STOPPING, ...pauses } = this.#nextRetry() ?? {};
    return this.#store.release(reason, this.#heldBack > 0 || this.openWait !== undefined ? 0 : at, pauses);
  }

  /** The earliest retry, with the longest pauses that any retry asks for. */
  #nextRetry(): StepRetry | undefined {
    const retries = [...this.#retries].sort((one, other) => one.at - other.at);
    const longest = (name: keyof PauseOptions): number | undefined => Math.max(0, ...retries.map((retry) => retry[name] ?? 0)) || undefined;
    return retries[0] && { ...retries[0], pauseShareMs: longest("pauseShareMs"), pauseQueueMs: longest("pauseQueueMs") };
  }

  /** Whether no step is working or due, and the function isn't about to release the job itself. */
  readonly #isQuiet = (): boolean => {
    const isDue = this.#heldBack === 0 && (this.#nextRetry()?.at ?? Infinity) <= now();
    return this.isIdle && !isDue && this.#snoozes === 0;
  };

  /** Takes a turn after a yield. `call` may release the job if the run is quiet, and everything is saved. */
  #whenQuiet<Result>(call: (mayRelease: boolean) => Promise<Result>, isQuiet = this.#isQuiet): Promise<Result> {
    return this.inTurn(async () => {
      await this.#store.save();
      await this.#yield();
      // A release would hide the error.
      this.check();
      this.#isReleasing = isQuiet() && !this.#store.hasUnsaved;
      try {
        return await call(this.#isReleasing);
      } finally {
        this.#isReleasing = false;
        this.notify();
      }
    });
  }
}
