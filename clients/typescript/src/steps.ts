// One attempt of a job that resumes: which steps it skips, and when it may release the job.

import { platform } from "#platform";

import { ApiError, Refuse, WaitTimedOut } from "./errors.js";
import { resultOf, type Json } from "./json.js";
import { checkedJson, checkedNumber } from "./options.js";
import { roundingOf } from "./rounded-integers.js";
import type { SavedWait } from "./saved.js";
import { StepStore, type StepHost } from "./step-store.js";
import { now, pause } from "./stopwatch.js";
import { isTextWithin } from "./tags.js";

const NAME_BYTES_MAX = 256;
/** How long a drain holds a step back while others run, ms: they may need its result. */
const DRAIN_TIMEOUT = 10_000;
/** The pause between the calls of a wait that keeps its lease, ms. It is shortest around the deadline. */
const POLL_INTERVAL_MIN = 20;
const POLL_INTERVAL_MAX = 1000;

/** The steps that the running code is inside of. */
const enclosing = platform.newContext<readonly symbol[]>();

/** Implements the methods of these names of `Claimed`, which creates it at their first use. */
export class Steps {
  readonly store: StepStore;
  readonly #host: StepHost;
  readonly #names = { step: new Set<string>(), wait: new Set<string>() };
  /** The steps that run or are being saved, each with the number of waits inside it. */
  readonly #running = new Map<symbol, { waits: number }>();
  /** Whether a call that may release the job is under way. No step starts meanwhile. */
  #isReleasing = false;
  readonly #onChange: (() => void)[] = [];
  /** This attempt's last checkpoint, as JSON. */
  #checkpoint: string | undefined;
  /** The name of the wait that hasn't finished. */
  #openWait: string | undefined;
  /** After a misused wait, the attempt can't wait, start a step or complete. */
  #mistake: TypeError | undefined;

  constructor(host: StepHost) {
    this.#host = host;
    this.store = new StepStore(host);
  }

  async step(name: string, work: () => unknown): Promise<unknown> {
    if (typeof work !== "function") throw new TypeError(`the step ${name} needs a function, such as \`() => download(url)\``);
    this.#use("step", name);
    const { steps, readOnly } = await this.store.load();
    if (steps.has(name)) return steps.get(name);
    if (readOnly) throw new ApiError({ error: `a job in a dead-letter queue can't save the step ${name}: retry the job first`, code: "wrong_state" });
    // A release here would repeat the part of an outer step that has run.
    if (this.#host.isDraining() && this.#outerSteps().length === 0) await this.#drain();
    while (this.#isReleasing) await this.#changed();
    this.#host.checkHeld();
    this.#checkMistake();
    const key = Symbol(name);
    try {
      const result = await enclosing.run([...(enclosing.getStore() ?? []), key], () => {
        // A browser has no async context, so a wait inside this step would wait for itself.
        if (enclosing.getStore() !== undefined) this.#running.set(key, { waits: 0 });
        return work();
      });
      const { json = "null", flaw } = resultOf(result, Infinity);
      if (flaw !== undefined) this.#host.warn(`saves the step ${name} as a text, because its result${flaw}`);
      await this.store.save({ kind: "step", name, json });
      return JSON.parse(json);
    } catch (error) {
      // Errors aren't saved, so the function may try this step again.
      this.#names.step.delete(name);
      throw error;
    } finally {
      this.#running.delete(key);
      this.#notify();
    }
  }

  async checkpoint(value: unknown): Promise<void> {
    const json = JSON.stringify(checkedJson("checkpoint", value ?? null));
    await this.store.save({ kind: "checkpoint", json });
    this.#checkpoint = json;
    if (this.#host.isDraining()) await this.#drain();
  }

  async lastCheckpoint(): Promise<unknown> {
    this.#host.checkHeld();
    const { checkpoint, number } = await this.store.load();
    const json = this.#checkpoint ?? (number === 0 ? undefined : JSON.stringify(checkpoint));
    return json === undefined ? undefined : JSON.parse(json);
  }

  async sleep(name: string, ms: number): Promise<void> {
    await this.#wait(name, true, checkedNumber("ms", ms, -Infinity));
  }

  async waitFor(name: string, options: unknown): Promise<Json> {
    if (typeof options !== "object" || options === null || Object.keys(options).some((key) => key !== "timeoutMs")) {
      throw new TypeError("the only option of waitFor is timeoutMs, as in `waitFor(name, { timeoutMs: 1000 })`");
    }
    const { timeoutMs = Infinity } = options as { timeoutMs?: number };
    const end = await this.#wait(name, false, checkedNumber("timeoutMs", timeoutMs, -Infinity));
    if (end.status === "timed_out") throw new WaitTimedOut(name);
    const rounding = roundingOf(end, "value");
    if (rounding !== undefined) throw new Refuse(`the signal ${name}${rounding}`);
    return end.value;
  }

  checkWaits(): void {
    if (this.#openWait !== undefined) this.#mistake ??= new TypeError(`the job went past its wait for ${this.#openWait}: \`await\` it`);
    this.#checkMistake();
  }

  #checkMistake(): void {
    if (this.#mistake) throw this.#mistake;
  }

  /** A negative timeout counts as 0: `due - Date.now()` is negative when the job resumes. */
  async #wait(name: string, sleep: boolean, timeoutMs: number): Promise<Omit<SavedWait, "read">> {
    this.#use("wait", name);
    if (this.#openWait !== undefined) {
      this.#mistake ??= new TypeError(`a job can't wait for ${this.#openWait} and ${name} at once: use the timeoutMs of waitFor, or one signal with a value`);
    }
    this.#checkMistake();
    this.#openWait = name;
    try {
      return await this.#waitUntil(name, sleep, now() + timeoutMs);
    } finally {
      this.#openWait = undefined;
    }
  }

  async #waitUntil(name: string, sleep: boolean, deadline: number): Promise<Omit<SavedWait, "read">> {
    const earlier = (await this.store.load()).waits.get(name);
    if (earlier?.read === true) return earlier;
    const ask = (keepsLease: boolean) => this.store.wait(name, sleep, deadline - now(), keepsLease);
    return this.#asWaiting(async () => {
      for (;;) {
        const wasIdle = this.#isIdle();
        const state = await this.#inTurn(async (mayRelease) => {
          // A release would hide the error.
          this.#checkMistake();
          // A running step may need this wait's result, so the wait goes on without a release.
          if (!mayRelease) return ask(true);
          const end = await ask(false);
          if (end !== undefined) return end;
          const kept = await ask(true);
          if (this.#host.isDraining() && (kept === undefined || kept.status === "waiting")) await this.store.release();
          return kept;
        });
        if (state !== undefined && state.status !== "waiting") return state;
        const interval = Math.min(Math.max(Math.abs(deadline - now()), POLL_INTERVAL_MIN), POLL_INTERVAL_MAX);
        await (wasIdle ? pause(interval) : this.#untilIdle(interval));
      }
    });
  }

  #drain(): Promise<void> {
    return this.#asWaiting(async () => {
      await this.#untilIdle(DRAIN_TIMEOUT);
      await this.#inTurn(async (mayRelease) => { if (mayRelease) await this.store.release(); });
    });
  }

  /** While `wait` runs, the steps around it don't prevent a release. */
  async #asWaiting<Result>(wait: () => Promise<Result>): Promise<Result> {
    const outer = this.#outerSteps();
    for (const step of outer) step.waits += 1;
    // The other steps of the same `Promise.all` start first.
    await Promise.resolve();
    try {
      return await wait();
    } finally {
      for (const step of outer) step.waits -= 1;
    }
  }

  /** Runs one `call` at a time. It may release the job if no step is working and everything is saved. */
  async #inTurn<Result>(call: (mayRelease: boolean) => Promise<Result>): Promise<Result> {
    while (this.#isReleasing) await this.#changed();
    this.#isReleasing = true;
    try {
      const wasIdle = this.#isIdle();
      return await call((await this.store.save()) && wasIdle && this.#isIdle());
    } finally {
      this.#isReleasing = false;
      this.#notify();
    }
  }

  /** Whether every running step is in a wait of its own. */
  #isIdle(): boolean {
    return [...this.#running.values()].every(({ waits }) => waits > 0);
  }

  async #untilIdle(timeoutMs: number): Promise<void> {
    const timeout = { isOver: false };
    const timer = setTimeout(() => {
      timeout.isOver = true;
      this.#notify();
    }, timeoutMs);
    while (!timeout.isOver && !this.#isIdle()) await this.#changed();
    clearTimeout(timer);
  }

  #outerSteps(): { waits: number }[] {
    return (enclosing.getStore() ?? []).flatMap((key) => this.#running.get(key) ?? []);
  }

  #changed(): Promise<void> {
    return new Promise((resolve) => this.#onChange.push(resolve));
  }

  #notify(): void {
    for (const resolve of this.#onChange.splice(0)) resolve();
  }

  #use(kind: "step" | "wait", name: string): void {
    this.#host.checkHeld();
    if (!isTextWithin(name, NAME_BYTES_MAX) || !/^\P{Cc}+$/u.test(name)) {
      throw new TypeError(`the name of a ${kind} must be a text of 1 to ${NAME_BYTES_MAX} bytes without control characters, not ${JSON.stringify(name)}`);
    }
    if (this.#names[kind].has(name)) throw new TypeError(`this job has two ${kind}s named ${name}: in a loop, put the item's id into the name`);
    this.#names[kind].add(name);
  }
}
