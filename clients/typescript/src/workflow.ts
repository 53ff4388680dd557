// One run of a workflow: its steps have their own retries, their errors are saved, and all of them end before the job does.

import { ChildReader, type SetValue } from "./children.js";
import { ApiError, Refuse, Retry, StepFailed, WaitTimedOut } from "./errors.js";
import { described, stepErrorOf, stepFailuresIn, stepFailureText, type Failure } from "./failures.js";
import { resultOf } from "./json.js";
import { keyOf, Replay, type WorkflowCall } from "./replay.js";
import type { StepError, WorkflowHistory } from "./saved.js";
import { checkStepOptions, resultOfWait, type SetRequest, type StepOptions, type WaitRequest, type WaitState } from "./step-calls.js";
import type { RunningStep, StepRetry } from "./step-scheduler.js";
import { RETRY_DELAY, type StepHost, type StepStore } from "./step-store.js";
import { Steps } from "./steps.js";
import { now, pause } from "./stopwatch.js";

/** The backoff after an error that a shortage keeps from being saved, ms. It doubles. */
const LOCAL_BACKOFF_MIN = 1000;
const LOCAL_BACKOFF_MAX = 60_000;

/** Compares the runs of a workflow in `App.inline`. Its methods throw at a difference. */
export interface ReplayCheck {
  called: (index: number, call: string) => void;
  /** Returns whether the function must run once more. */
  returned: (calls: number, result: unknown) => boolean;
}

/** A step's attempt that has failed, and isn't its last. */
interface FailedAttempt extends StepRetry {
  error: StepError;
  isSaved: boolean;
}

/** Any error other than a step's or a timeout ends the run, even if the function catches it: a replay wouldn't repeat it. */
export class Workflow extends Steps {
  readonly history: WorkflowHistory;
  readonly #replay: Replay;
  readonly #check: ReplayCheck | undefined;
  /** Whether the run must repeat all saved calls before it does anything new. */
  readonly #isStrict: boolean;
  readonly #warnings = new Set<string>();
  /** The steps that have made a job call. Their outcomes aren't saved. */
  readonly #misused = new Set<RunningStep>();
  /** Rejects the calls that were made after the end, such as beside a restart. */
  readonly #rejectLate: ((error: unknown) => void)[] = [];
  #restarting: Promise<never> | undefined;
  #hasReturned = false;
  #isFinished = false;
  /** The pause that a step's last attempt has asked for. */
  #pauseShareMs: number | undefined;

  constructor(host: StepHost, store: StepStore, history: WorkflowHistory, isStrict: boolean, check?: ReplayCheck) {
    super(host, store);
    this.history = history;
    this.#replay = new Replay(history);
    this.#isStrict = isStrict;
    this.#check = check;
  }

  /** Runs the function, and then lets its steps end. */
  async run<Result>(work: () => Result | Promise<Result>): Promise<Result> {
    const [end] = await Promise.allSettled([(async () => work())()]);
    this.#hasReturned = true;
    await this.#restarting?.catch(() => undefined);
    // The function may have ended the job itself.
    const wasHeld = this.host.isHeld();
    await this.#endSteps(end.status === "fulfilled");
    if (wasHeld) await this.finish(false);
    if (end.status === "rejected") throw end.reason;
    if (wasHeld && this.#check?.returned(this.#replay.calls.length, end.value) === true) await this.store.release("replay");
    return end.value;
  }

  override step(name: string, work: () => unknown, options: StepOptions = {}): Promise<unknown> {
    return this.#guarded(`the step ${name}`, () => {
      checkStepOptions(options);
      this.useStep(name, work);
      const [call, { steps, errors }] = [this.#add("step", name), this.history];
      const error = errors.get(name);
      if (steps.has(name)) this.#replay.settle(call, () => steps.get(name));
      else if (error?.final === true) this.#settleError(call, error);
      else void this.#runStep(call, work, options);
      return call.promise;
    });
  }

  override wait(parse: () => WaitRequest): Promise<unknown> {
    return this.#guarded("a wait", () => {
      const request = parse();
      this.useWait(request.name);
      const [call, earlier] = [this.#add("wait", request.name), this.history.waits.get(request.name)];
      const close = (): void => {
        request.signal?.removeEventListener("abort", cancel);
        if (this.scheduler.openWait === request.name) this.scheduler.openWait = undefined;
        this.scheduler.notify();
      };
      const cancel = (): void => {
        close();
        this.#replay.pending.delete(call);
        call.reject(request.signal?.reason);
      };
      const onEnd = (end: WaitState): void => {
        this.#replay.settle(call, () => {
          close();
          return resultOfWait(request, end);
        });
      };
      request.signal?.addEventListener("abort", cancel);
      if (request.signal?.aborted === true) cancel();
      else if (earlier?.read === true) onEnd(earlier);
      else this.#onPath(request.name, () => this.scheduler.wait(request, onEnd)).catch(this.#abort);
      return call.promise;
    });
  }

  /** Adds child jobs, and waits for their end. */
  children(parse: () => SetRequest): Promise<unknown> {
    return this.#guarded("a call or gather", () => {
      const request = parse();
      const { name } = request.wait;
      this.useWait(name, "set");
      const [call, earlier] = [this.#add("wait", name), this.history.waits.get(name)];
      const onEnd = (end: WaitState): void => {
        const value = end.status === "timed_out" ? undefined : (end.value as unknown as SetValue);
        call.hasFailed = value === undefined || value.completed < value.total;
        this.#replay.settle(call, () => {
          this.scheduler.openWait = undefined;
          this.scheduler.notify();
          if (value === undefined) throw new WaitTimedOut(name, "child jobs of", end.children);
          return this.#resultOfSet(request, value);
        });
      };
      if (earlier?.read === true) onEnd(earlier);
      else this.#onPath(name, () => this.#addChildren(request, earlier !== undefined)).then(() => this.scheduler.wait(request.wait, onEnd)).catch(this.#abort);
      return call.promise;
    });
  }

  override checkpoint(): Promise<never> {
    return this.#guarded("a checkpoint", () => { throw new Refuse("a workflow can't save a checkpoint: use a step, or `job.restart(state)`"); });
  }

  restart(state: unknown): Promise<never> {
    return this.#guarded("a restart", () => {
      const { json = "null", flaw } = resultOf(state);
      if (flaw !== undefined) throw new Refuse(`the job can't restart, because its state${flaw}`);
      this.#check?.called(this.#replay.calls.length, "restart");
      this.#restarting = this.#restart(json);
      this.#restarting.catch(this.#abort);
      return this.#restarting;
    });
  }

  override checkWaits(): void {
    this.scheduler.check();
  }

  /** Lets all steps end and save before the job completes or fails. Throws what has ended the run, if anything has. */
  async finish(completes: boolean): Promise<void> {
    if (this.#isFinished) return;
    this.#checkOutsideSteps("the job's end");
    await this.#endSteps(completes);
    await this.flush();
    this.#isFinished = true;
    this.scheduler.check();
  }

  /** Tries once more to save what a shortage has left unsaved. */
  async flush(): Promise<void> {
    if (this.store.hasUnsaved) await this.scheduler.inTurn(() => this.store.save(undefined, true));
  }

  /** Makes the function's own release, once the other steps have saved. */
  release(send: () => Promise<unknown>): Promise<void> {
    return this.scheduler.snooze(send);
  }

  /** Unwinds the function, because its job is no longer held. */
  interrupt(): void {
    try {
      this.host.checkHeld();
    } catch (error) {
      this.#abort(error);
    }
  }

  /** Adds to a failure which steps an operator's retry runs again. */
  explain(failure: Failure): Failure & { forget?: string[] } {
    const raised = stepFailuresIn(failure.thrown, true).map(({ step }) => step);
    const forget = this.#replay.forgettable(raised);
    // The error may belong to another job, such as a batch.
    const step = raised.find((name) => this.#replay.calls.some((call) => call.name === name));
    const advice = step === undefined || forget.includes(step) ? "" : `\nA retry replays this error; \`queue retry ${quoted(this.host.id)} --only ${quoted(step)}\` runs that step again, so don't use it after a refund or another compensation.`;
    return { ...failure, error: failure.error + advice, pauseShareMs: failure.pauseShareMs ?? this.#pauseShareMs, forget };
  }

  protected override yieldToFunction(): Promise<void> {
    return this.#replay.caughtUp();
  }

  /** Makes a job call, unless the run has ended. A misuse fails the job permanently. */
  #guarded<Result>(what: string, call: () => Promise<Result>): Promise<Result> {
    let refused: Promise<never>;
    try {
      this.#checkOutsideSteps(what);
      this.scheduler.check();
      if (!this.scheduler.hasEnded) return call();
      refused = this.#isFinished ? Promise.reject(this.endedError()) : new Promise((_, reject) => this.#rejectLate.push(reject));
    } catch (error) {
      if (error instanceof TypeError) this.scheduler.mistake = new Refuse(error.message);
      refused = Promise.reject(this.#abort(error));
    }
    refused.catch(() => undefined);
    return refused;
  }

  #checkOutsideSteps(what: string): void {
    const [outer] = this.scheduler.outerSteps();
    if (outer === undefined) return;
    this.#misused.add(outer);
    throw this.#abort(new Refuse(`${what} is inside the step ${outer.name}, which a replay skips: move it into the workflow's function`));
  }

  #add(kind: WorkflowCall["kind"], name: string): WorkflowCall {
    this.#check?.called(this.#replay.calls.length, keyOf({ kind, name }));
    return this.#replay.add(kind, name, this.#onAwait);
  }

  readonly #onAwait = (call: WorkflowCall): void => {
    if (!call.isAwaited || this.#replay.pending.has(call)) this.#checkOutsideSteps(`the \`await\` of the ${keyOf(call)}`);
    call.isAwaited = true;
  };

  /** Ends the run. Returns the first error that has done so, which pending and later calls throw. */
  readonly #abort = (error: unknown): Error => {
    const first = (this.scheduler.mistake ??= error as Error);
    this.#stop();
    if (this.#hasReturned) return first;
    for (const { reject } of this.#replay.pending) reject(first);
    for (const reject of this.#rejectLate.splice(0)) reject(first);
    this.#replay.pending.clear();
    return first;
  };

  #stop(): void {
    this.#replay.stop();
    this.scheduler.hasEnded = true;
    this.scheduler.notify();
  }

  async #endSteps(checksAwaits: boolean): Promise<void> {
    this.#stop();
    await this.#replay.caughtUp();
    await this.scheduler.until(() => !this.scheduler.hasSteps);
    // A wait may be under way.
    await this.scheduler.inTurn(() => Promise.resolve());
    const forgotten = checksAwaits && this.#replay.calls.find(({ isAwaited }) => !isAwaited);
    if (forgotten) this.#abort(new Refuse(`the job ran past its ${keyOf(forgotten)}: \`await\` it`));
    if (!checksAwaits || this.scheduler.mistake || !this.host.isHeld() || this.#replay.unused.size === 0) return;
    const [divergence, names] = [this.#divergence("end"), [...this.#replay.unused.values()].slice(0, 10).join(", ")];
    if (divergence) this.#abort(divergence);
    else this.#warnOnce("unused", `ends without calling its saved steps ${names}: a deploy or a retry has changed its path, or it isn't deterministic`);
  }

  /** The error of a strict run that has left the job's path. The job's retries apply, so a rollback heals it. */
  #divergence(doing: string): Error | undefined {
    const [missed] = this.#replay.required.values();
    if (!this.#isStrict || missed === undefined) return undefined;
    return new Error(`the strict job can't ${doing}, because an earlier run called ${missed} and this one hasn't. Restore the code that called it before any retry, and keep decisions in steps`);
  }

  /** Starts a call without a saved outcome, unless a strict run has reacted to all outcomes and left the job's path. */
  async #onPath<Result>(name: string, start: () => Promise<Result>): Promise<Result> {
    if (this.#isStrict && this.#replay.required.size > 0) {
      await this.#replay.caughtUp();
      const divergence = this.#divergence(`start ${name}`);
      if (divergence) throw divergence;
    }
    return start();
  }

  #warnOnce(kind: string, rest: string): void {
    if (!this.#warnings.has(kind)) this.advise(rest);
    this.#warnings.add(kind);
  }

  async #restart(json: string): Promise<never> {
    await this.#endSteps(true);
    for (;;) {
      this.scheduler.check();
      await this.scheduler.inTurn(() => this.store.restart(json));
      await (this.host.isDraining() ? this.scheduler.drain() : this.flush());
      await pause(RETRY_DELAY);
    }
  }

  async #addChildren({ wait: { name }, items }: SetRequest, exists: boolean): Promise<void> {
    await this.scheduler.addChildren(name, items, exists).catch((error: unknown) => {
      if (!(error instanceof ApiError)) throw error;
      if (error.code === "id_conflict") throw this.#otherItems(name);
      throw error.code === "invalid_argument" ? new Refuse(`the child jobs of ${name} can't be added: ${error.message}`) : error;
    });
  }

  async #resultOfSet({ wait: { name }, items, allowFailures, isCall }: SetRequest, value: SetValue): Promise<unknown> {
    const read = (query: URLSearchParams): Promise<Record<string, unknown>> => {
      const reading = this.store.readChildren(name, query).catch((error: unknown) => { throw this.#abort(error); });
      return this.scheduler.outerSteps().length > 0 ? reading : this.#replay.during(reading);
    };
    const digest = await this.#replay.during(items.digest());
    const differs = value.total !== items.total || (digest !== undefined && digest !== (value.digest ?? digest));
    if (differs && this.#isStrict) throw this.#abort(this.#otherItems(name));
    if (differs) this.#warnOnce("items", `has other jobs in ${name} than in an earlier run, and only the earlier ones have run`);
    const onText = (index: number): void => {
      const text = `child ${index} of ${name} stored its result as text, because that wasn't JSON`;
      if (this.#isStrict) throw this.#abort(new Refuse(text));
      this.#warnOnce("text", `reads a changed result: ${text}`);
    };
    const children = new ChildReader(name, read, { value, onText, mismatch: differs ? () => this.#abort(this.#otherItems(name)) : undefined });
    if (allowFailures !== true) await children.check();
    return isCall ? (await children.results().next()).value : children;
  }

  #otherItems(name: string): Error {
    const remedy = "Restore the earlier code. Or, if all children may run again and nothing was refunded, compute them in a step, " +
      `and then run \`queue retry ${quoted(this.host.id)} --from ${quoted(name)}\``;
    // A strict job keeps its retries, so that a rollback heals it.
    return new (this.#isStrict ? Error : Refuse)(`the jobs of ${name} differ from those of an earlier run, so their outcomes would be mismatched. ${remedy}`);
  }

  /** Tries a step until it has an outcome. Never rejects. */
  async #runStep(call: WorkflowCall, work: () => unknown, { maxAttempts = this.history.stepAttempts, result }: StepOptions): Promise<void> {
    const [{ scheduler, history }, { name }] = [this, call];
    const [step, earlier] = [scheduler.enter(name), history.errors.get(name)];
    let failed: FailedAttempt | undefined = earlier && {
      error: earlier, at: history.readAt + (earlier.retry_in_ms ?? 0), reason: stepFailureText(name, earlier), isSaved: true,
    };
    try {
      // Before the backoff, whose end would make the step's error final.
      if (this.#isStrict) await this.#onPath(name, () => Promise.resolve());
      do {
        if (failed && failed.error.attempt < maxAttempts) await this.#backOff(step, failed);
        await this.#replay.caughtUp();
        const isDropped = (): boolean => failed !== undefined && (scheduler.hasEnded || failed.error.attempt >= maxAttempts);
        if (!isDropped()) await scheduler.admit(step, history.readOnly);
        if (failed && isDropped()) {
          // A strict job that stops keeps its steps' retries for the rollback.
          if (!(this.#isStrict && scheduler.mistake)) await this.#saveFinalError(call, failed.error);
          return;
        }
        let value: unknown;
        try {
          value = await scheduler.inside(step, work);
        } catch (thrown) {
          failed = this.#misused.has(step) ? undefined : await this.#saveError(call, thrown, (failed?.error.attempt ?? 0) + 1, maxAttempts);
          continue;
        }
        if (!this.#misused.has(step)) await this.#saveValue(call, result === false ? null : value);
        return;
      } while (failed);
    } catch (error) {
      this.#abort(error);
    } finally {
      scheduler.leave(step);
    }
  }

  async #backOff(step: RunningStep, failed: FailedAttempt): Promise<void> {
    const { scheduler } = this;
    // The function's mistake may end the backoff. The error is then saved as final, like that of any dropped retry.
    if (failed.isSaved) await scheduler.backOff(step, failed).catch(this.#abort);
    // After an unsaved error, a release would lose the count of attempts.
    while (now() < failed.at && !scheduler.hasEnded && !(this.host.isDraining() && !this.store.hasUnsaved)) {
      await scheduler.until(() => scheduler.hasEnded, Math.min(failed.at - now(), RETRY_DELAY));
    }
  }

  #saveValue(call: WorkflowCall, value: unknown): Promise<void> {
    const { json = "null", flaw } = resultOf(value);
    if (flaw !== undefined) {
      const advice = "Return JSON, or pass `{ result: false }` if the result is unused. The step has run, and a retry repeats it";
      throw new Refuse(`the step ${call.name} can't be saved, because its result${flaw}. ${advice}`);
    }
    return this.scheduler.inTurn(async () => {
      await this.store.save({ kind: "step", name: call.name, json });
      this.#replay.settle(call, () => JSON.parse(json));
    });
  }

  /** Returns `undefined` if the error is final. */
  async #saveError(call: WorkflowCall, thrown: unknown, attempt: number, maxAttempts: number): Promise<FailedAttempt | undefined> {
    const { host, scheduler } = this;
    host.checkHeld();
    const error = { ...stepErrorOf(thrown, host.masked), attempt, final: false };
    const isFinal = attempt >= maxAttempts || thrown instanceof Refuse || scheduler.hasEnded;
    const retry = thrown instanceof Retry ? thrown : undefined;
    const pauseShareMs = host.hasShare ? retry?.pauseShareMs : undefined;
    if (isFinal || !retry) host.warn(`failed on attempt ${attempt} of its step ${call.name}: ${host.masked(described(thrown))}`);
    if (isFinal) {
      this.#pauseShareMs ??= pauseShareMs;
      await this.#saveFinalError(call, error);
      return undefined;
    }
    const savedMs = await scheduler.inTurn(() => this.store.saveRetry(call.name, error, retry?.afterMs));
    const delayMs = savedMs ?? retry?.afterMs ?? Math.min(LOCAL_BACKOFF_MIN * 2 ** (attempt - 1), LOCAL_BACKOFF_MAX);
    const at = now() + Math.max(delayMs, pauseShareMs ?? 0);
    return { error, at, reason: stepFailureText(call.name, error), pauseShareMs, isSaved: savedMs !== undefined };
  }

  #saveFinalError(call: WorkflowCall, { type, message, attempt }: StepError): Promise<void> {
    const error = { type, message, attempt, final: true };
    return this.scheduler.inTurn(async () => {
      await this.store.save({ kind: "outcome", verb: "save", body: { step: call.name, workflow: true, error } });
      this.#settleError(call, error);
    });
  }

  #settleError(call: WorkflowCall, { type, message }: StepError): void {
    call.hasFailed = true;
    this.#replay.settle(call, () => { throw new StepFailed(call.name, type, message); });
  }
}

/** Throws if a function is strict, but not a workflow. */
export function checkStrict({ workflow, strict }: { workflow?: boolean; strict?: boolean }): void {
  if (strict === true && workflow !== true) throw new TypeError("`strict: true` requires `workflow: true`");
}

/** A word for a shell. */
function quoted(word: string): string {
  return /^[\w./:@-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}
