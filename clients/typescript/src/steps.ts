// One attempt of a job that resumes, by the rules of ordinary tasks. `Workflow` overrides those that differ.

import { platform } from "#platform";

import { QuorateError, Refuse, Suspended } from "./errors.js";
import { resultOf } from "./json.js";
import { checkOptions } from "./option-names.js";
import { checkedJson } from "./options.js";
import { checkName, resultOfWait, type StepOptions, type WaitRequest } from "./step-calls.js";
import { StepScheduler } from "./step-scheduler.js";
import { StepStore, type StepHost } from "./step-store.js";
import { now } from "./stopwatch.js";

/** How long a failure waits for running steps, ms. A race's loser may never end. */
const FAILURE_TIMEOUT = 10_000;
/** It stops waiting when less than this is left of its lease, ms. */
const LEASE_MIN = 1500;
const OPTION = "`{ workflow: true }`";

/** The error for a call that only workflows have. */
export function needsWorkflow(what: string): Refuse {
  return new Refuse(`${what} requires a workflow: pass ${OPTION} to the task or the worker`);
}

/** Implements the steps, checkpoints and waits of `Claimed`, which creates it at their first use. */
export class Steps {
  readonly store: StepStore;
  protected readonly host: StepHost;
  protected readonly scheduler: StepScheduler;
  readonly #names = { step: new Set<string>(), wait: new Set<string>(), set: new Set<string>() };
  /** This attempt's last checkpoint, as JSON. */
  #checkpoint: string | undefined;
  /** Whether no checkpoint or wait has followed the last step. */
  #followsStep = false;
  /** The last step that has thrown, unless it was called again. */
  #failedStep: string | undefined;
  /** Whether `catch` and `finally` blocks are handling the release by a wait. */
  #isUnwinding = false;
  #hasWarnedOfError = false;

  constructor(host: StepHost, store = new StepStore(host, false)) {
    this.host = host;
    this.store = store;
    this.scheduler = new StepScheduler(host, store, () => this.yieldToFunction());
  }

  async step(name: string, work: () => unknown, options?: StepOptions): Promise<unknown> {
    checkOptions(options, { maxAttempts: "any", result: "boolean" }, "step");
    if (options?.maxAttempts !== undefined || options?.result !== undefined) throw needsWorkflow(`an option of the step ${name}`);
    if (this.store.hasReleasedToWait && !this.#isUnwinding) this.#warnOfLateStep(name);
    this.useStep(name, work);
    this.#noteCall(name);
    const { scheduler } = this;
    const { steps, readOnly } = await this.store.load();
    this.#followsStep = true;
    if (steps.has(name)) return steps.get(name);
    const step = scheduler.enter(name);
    let hasStarted = false;
    try {
      await scheduler.admit(step, readOnly);
      if (scheduler.hasEnded && scheduler.outerSteps().length === 0) throw this.endedError();
      hasStarted = true;
      const result = await scheduler.inside(step, () => {
        // A browser has no async context, so a wait inside this step would wait for itself.
        if (scheduler.outerSteps().length === 0) scheduler.leave(step);
        return work();
      });
      const { json = "null", flaw } = resultOf(result, Infinity);
      if (flaw !== undefined) this.advise(`saves the step ${name} as a string, because its result${flaw}. With ${OPTION}, this is an error`);
      await scheduler.inTurn(() => this.store.save({ kind: "step", name, json }));
      this.#followsStep = true;
      return JSON.parse(json);
    } catch (error) {
      if (!hasStarted && error instanceof Suspended && this.store.hasReleasedToWait) this.#warnOfLateStep(name);
      // Errors aren't saved, so the function may try this step again.
      this.#names.step.delete(name);
      this.#failedStep = name;
      throw error;
    } finally {
      scheduler.leave(step);
    }
  }

  async checkpoint(value: unknown): Promise<void> {
    const json = JSON.stringify(checkedJson("checkpoint", value ?? null));
    const { scheduler } = this;
    const [saving, followsStep] = [scheduler.enter("checkpoint"), this.#followsStep && scheduler.outerSteps().length === 0];
    this.#followsStep = false;
    await scheduler.inTurn(() => this.store.save({ kind: "checkpoint", json })).finally(() => { scheduler.leave(saving); });
    this.#checkpoint = json;
    // In a loop of step, checkpoint and sleep, a release here would skip the sleep.
    if (this.host.isDraining() && !followsStep && !scheduler.hasEnded) await scheduler.drain();
  }

  async lastCheckpoint(): Promise<unknown> {
    this.host.checkHeld();
    const { checkpoint, number } = await this.store.load();
    const json = this.#checkpoint ?? (number === 0 ? undefined : JSON.stringify(checkpoint));
    return json === undefined ? undefined : JSON.parse(json);
  }

  /** `parse` throws if the call's arguments are wrong. */
  async wait(parse: () => WaitRequest): Promise<unknown> {
    const request = parse();
    if (request.topics) throw needsWorkflow("`receive`");
    this.useWait(request.name);
    this.#noteCall();
    this.#followsStep = false;
    try {
      const earlier = (await this.store.load()).waits.get(request.name);
      const end = earlier?.read === true ? earlier : await this.scheduler.wait(request);
      if (end === undefined) throw this.endedError();
      return resultOfWait(request, end);
    } finally {
      this.scheduler.openWait = undefined;
      if (this.store.hasReleasedToWait) {
        this.#isUnwinding = true;
        platform.soon(() => { this.#isUnwinding = false; });
      }
    }
  }

  checkWaits(): void {
    const { scheduler } = this;
    if (scheduler.openWait !== undefined) scheduler.mistake ??= new TypeError(`the job ran past its wait for ${scheduler.openWait}: \`await\` it`);
    if (scheduler.mistake) throw scheduler.mistake;
  }

  /** Lets the running steps of a function that has thrown finish and save, so that the next attempt doesn't overlap them. */
  async beforeFailure(): Promise<void> {
    const { scheduler } = this;
    scheduler.hasEnded = scheduler.keepsJob = true;
    // A drain's timeout would requeue a refused job.
    for (const deadline = now() + FAILURE_TIMEOUT; !scheduler.isIdle && !this.host.isDraining() && now() < deadline;) {
      // The job's time limit would replace its error, and retry a `Refuse`.
      const leftMs = await this.store.leaseLeftMs();
      if (leftMs < LEASE_MIN) break;
      await scheduler.until(() => scheduler.isIdle, Math.min(deadline - now(), LEASE_MIN / 2));
    }
    if (!scheduler.isIdle) this.advise(`fails while a step still runs, which a retry repeats. With ${OPTION}, it waits for all steps`);
  }

  protected yieldToFunction(): Promise<void> {
    return new Promise((resolve) => { platform.soon(resolve); });
  }

  protected endedError(): QuorateError {
    return new QuorateError(`this attempt of job ${this.host.id} has ended`);
  }

  protected useStep(name: string, work: unknown): void {
    if (typeof work !== "function") throw new TypeError(`the step ${name} needs a function, such as \`() => download(url)\``);
    this.#use("step", name);
  }

  protected useWait(name: string, kind: "wait" | "set" = "wait"): void {
    const { scheduler } = this;
    this.#use(kind, name);
    if (scheduler.openWait !== undefined) {
      const advice = kind === "set" || this.#names.set.has(scheduler.openWait)
        ? "await one after the other; to run child jobs in parallel, pass them to one `job.gather`"
        : "use the timeoutMs of waitFor, or a workflow's `receive` with several topics";
      scheduler.mistake ??= new TypeError(`a job can't wait for ${scheduler.openWait} and ${name} at once: ${advice}`);
    }
    scheduler.check();
    scheduler.openWait = name;
  }

  #use(kind: "step" | "wait" | "set", name: string): void {
    const { step, wait, set } = this.#names;
    this.host.checkHeld();
    checkName(kind === "set" ? "call or gather" : kind, name);
    // A failure's `forget` has one namespace for steps and child sets.
    if (set.has(name) || (kind === "set" && (step.has(name) || wait.has(name)))) {
      throw new TypeError(`this job uses the name ${name} twice: a call or gather needs its own name, so in a loop, put the item's id into it`);
    }
    if (this.#names[kind].has(name)) throw new TypeError(`this job has two ${kind}s named ${name}: in a loop, put the item's id into the name`);
    this.#names[kind].add(name);
  }

  #noteCall(step?: string): void {
    const failed = this.#failedStep;
    this.#failedStep = undefined;
    if (failed === undefined || failed === step || this.scheduler.hasEnded || this.#hasWarnedOfError) return;
    this.#hasWarnedOfError = true;
    const risk = "If the job resumes, that step runs again, and the job may take another branch";
    this.advise(`continues after the error of its step ${failed}. ${risk}. With ${OPTION}, errors are saved`);
  }

  #warnOfLateStep(name: string): void {
    this.host.warn(`can't start its step ${name} until its wait ends. Beside a wait, await only steps, as ${OPTION} requires`);
  }

  /** Warns in the worker's log and in the job's. */
  protected advise(rest: string): void {
    this.host.warn(rest);
    this.host.log(`warning: the job ${rest}`);
  }
}
