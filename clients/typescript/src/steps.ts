// One attempt of a job that resumes: which steps it skips, and when it may release the job.

import { platform } from "#platform";

import { Refuse, WaitTimedOut } from "./errors.js";
import { resultOf, type Json } from "./json.js";
import { checkedJson, checkedNumber } from "./options.js";
import { roundingOf } from "./rounded-integers.js";
import type { SavedWait } from "./saved.js";
import { RETRY_DELAY, StepStore, type StepHost } from "./step-store.js";
import { now, pause } from "./stopwatch.js";
import { isTextWithin } from "./tags.js";

const NAME_BYTES_MAX = 256;
/** How long a drain holds a step back while others run, ms: they may need its result. */
const DRAIN_TIMEOUT = 10_000;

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

  constructor(host: StepHost) {
    this.#host = host;
    this.store = new StepStore(host);
  }

  async step(name: string, work: () => unknown): Promise<unknown> {
    if (typeof work !== "function") throw new TypeError(`the step ${name} needs a function, such as \`() => download(url)\``);
    this.#use("step", name);
    const { steps } = await this.store.load();
    if (steps.has(name)) return steps.get(name);
    // A release here would repeat the part of an outer step that has run.
    if (this.#host.isDraining() && this.#outerSteps().length === 0) await this.#drain();
    while (this.#isReleasing) await this.#changed();
    this.#host.checkHeld();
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

  async waitFor(name: string, timeoutMs: number): Promise<Json> {
    const end = await this.#wait(name, false, checkedNumber("timeoutMs", timeoutMs, -Infinity));
    if (end.status === "timed_out") throw new WaitTimedOut(name);
    const rounding = roundingOf(end, "value");
    if (rounding !== undefined) throw new Refuse(`the signal ${name}${rounding}`);
    return end.value;
  }

  /** A negative timeout counts as 0: `due - Date.now()` is negative when the job resumes. */
  async #wait(name: string, sleep: boolean, timeoutMs: number): Promise<Omit<SavedWait, "read">> {
    this.#use("wait", name);
    const deadline = now() + timeoutMs;
    const earlier = (await this.store.load()).waits.get(name);
    if (earlier?.read === true) return earlier;
    for (;;) {
      const end = await this.#whenAllSaved(() => this.store.wait(name, sleep, deadline - now()));
      if (end !== undefined) return end;
      // A shortage: the job waits in this process. If the servers know the wait, their deadline holds.
      const known = await this.store.poll(name);
      if (known ? known.status !== "waiting" : now() >= deadline) {
        await this.store.save({ kind: "wait", name, sleep });
        return known ?? { status: "timed_out", value: null };
      }
      if (this.#host.isDraining()) await this.#drain();
      await pause(known ? RETRY_DELAY : Math.min(RETRY_DELAY, Math.max(deadline - now(), 0)));
    }
  }

  async #drain(): Promise<void> {
    let isLate = false;
    const timer = setTimeout(() => {
      isLate = true;
      this.#notify();
    }, DRAIN_TIMEOUT);
    await this.#whenAllSaved(() => this.store.release(), () => isLate).finally(() => { clearTimeout(timer); });
  }

  /** Makes a call that may release the job, after the other running steps. Skips it if a shortage has left something unsaved. */
  async #whenAllSaved<Result>(call: () => Promise<Result>, isLate = () => false): Promise<Result | undefined> {
    const outer = this.#outerSteps();
    for (const step of outer) step.waits += 1;
    // The other steps of the same `Promise.all` start first.
    await Promise.resolve();
    while (this.#isReleasing || (!isLate() && [...this.#running.values()].some(({ waits }) => waits === 0))) await this.#changed();
    this.#isReleasing = true;
    try {
      return !isLate() && (await this.store.save()) ? await call() : undefined;
    } finally {
      for (const step of outer) step.waits -= 1;
      this.#isReleasing = false;
      this.#notify();
    }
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
