// One run of a workflow: its steps have their own retries, their errors are saved, and all of them end before the job does.

import { isChanged } from "./changed.js";
import { ChildReader, type SetValue } from "./children.js";
import { ApiError, QuorateError, Refuse, Retry, StepFailed, WaitTimedOut } from "./errors.js";
import { described, isFinalError, stepErrorOf, stepFailureText, stepFailuresIn, type Failure } from "./failures.js";
import { resultOf } from "./json.js";
import { PathGate } from "./proceed.js";
import { keyOf, Replay, type WorkflowCall } from "./replay.js";
import type { StepError, WorkflowHistory } from "./saved.js";
import { checkName, checkStepOptions, resultOfWait, type SetRequest, type StepOptions, type WaitRequest, type WaitState } from "./step-calls.js";
import { StepScheduler, type RunningStep, type StepRetry } from "./step-scheduler.js";
import { RETRY_DELAY, type StepHost, type StepStore } from "./step-store.js";
import { now, pause } from "./stopwatch.js";

/** The backoff after an error that a shortage keeps from being saved, ms. It doubles. */
const LOCAL_BACKOFF_MIN = 1000;
const LOCAL_BACKOFF_MAX = 60_000;
/** Only a step that is faster than this, ms, may return its value before the save. */
const FAST_STEP = 20;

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
export class Workflow {
  readonly history: WorkflowHistory;
  readonly store: StepStore;
  readonly #host: StepHost;
  readonly #scheduler: StepScheduler;
  readonly #gate: PathGate;
  readonly #replay: Replay;
  readonly #check: ReplayCheck | undefined;
  readonly #changed: readonly string[];
  readonly #names = { step: new Set<string>(), wait: new Set<string>(), set: new Set<string>() };
  /** The steps that have made a job call. Their outcomes aren't saved. */
  readonly #misused = new Set<RunningStep>();
  /** Rejects the calls that were made after the end, such as beside a restart. */
  readonly #rejectLate: ((error: unknown) => void)[] = [];
  #restarting: Promise<never> | undefined;
  #hasReturned = false;
  /** Whether the function has returned a result, completed its job or restarted it. */
  #hasSucceeded = false;
  #isFinished = false;
  /** The pause that a step's last attempt has asked for. */
  #pauseShareMs: number | undefined;
  #pauseQueueMs: number | undefined;

  constructor(host: StepHost, store: StepStore, history: WorkflowHistory, changed: readonly string[], check?: ReplayCheck) {
    this.#host = host;
    this.store = store;
    this.history = history;
    this.#changed = changed;
    this.#check = check;
    this.#replay = new Replay(history);
    this.#scheduler = new StepScheduler(host, store, history.readOnly, () => this.#replay.caughtUp());
    this.#gate = new PathGate(store, this.#scheduler, this.#replay, changed, host.runMaxMs);
  }

  /** Runs the function, and then lets its steps end. */
  async run<Result>(work: () => Result | Promise<Result>): Promise<Result> {
    const [end] = await Promise.allSettled([(async () => work())()]);
    this.#hasReturned = true;
    await this.#restarting?.catch(() => undefined);
    // The function may have ended the job itself.
    const wasHeld = this.#host.isHeld();
    await this.#endSteps(end.status === "fulfilled");
    if (wasHeld) await this.finish(false);
    if (end.status === "rejected") throw end.reason;
    if (wasHeld && this.#check?.returned(this.#replay.calls.length, end.value) === true) await this.store.release("replay");
    return end.value;
  }

  step(name: string, work: () => unknown, options: StepOptions = {}): Promise<unknown> {
    return this.#guarded(`the step ${name}`, () => {
      checkStepOptions(options);
      if (typeof work !== "function") throw new TypeError(`the step ${name} needs a function, such as \`() => download(url)\``);
      this.#useName("step", name);
      const [call, { steps, errors }] = [this.#add("step", name), this.history];
      const error = errors.get(name);
      if (steps.has(name)) this.#replay.settle(call, () => steps.get(name));
      else if (error?.final === true) this.#settleError(call, error);
      else void this.#runStep(call, work, options);
      return call.promise;
    });
  }

  wait(parse: () => WaitRequest): Promise<unknown> {
    return this.#guarded("a wait", () => {
      const request = parse();
      this.#openWait(request.name);
      const [call, earlier] = [this.#add("wait", request.name), this.history.waits.get(request.name)];
      const close = (): void => {
        request.signal?.removeEventListener("abort", cancel);
        if (this.#scheduler.openWait === request.name) this.#scheduler.openWait = undefined;
        this.#scheduler.notify();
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
      else this.#beginWait(request).then(() => this.#scheduler.wait(request, onEnd)).catch(this.#abort);
      return call.promise;
    });
  }

  /** Adds child jobs, and waits for their end. */
  children(parse: () => SetRequest): Promise<unknown> {
    return this.#guarded("a call or gather", () => {
      const request = parse();
      const { name } = request.wait;
      this.#openWait(name, "set");
      const [call, earlier] = [this.#add("wait", name), this.history.waits.get(name)];
      const onEnd = (end: WaitState): void => {
        const value = end.status === "timed_out" ? undefined : (end.value as unknown as SetValue);
        call.hasFailed = value === undefined || value.completed < value.total;
        this.#replay.settle(call, () => {
          this.#scheduler.openWait = undefined;
          this.#scheduler.notify();
          if (value === undefined) throw new WaitTimedOut(name, "child jobs of", end.children);
          return this.#resultOfSet(request, value);
        });
      };
      if (earlier?.read === true) onEnd(earlier);
      else this.#addChildren(request, earlier !== undefined).then(() => this.#scheduler.wait(request.wait, onEnd)).catch(this.#abort);
      return call.promise;
    });
  }

  /** Fails the job permanently, because of a call that workflows don't have. */
  refuse(what: string, error: Refuse): Promise<never> {
    return this.#guarded(what, () => { throw error; });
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

  /** Throws what has ended the run, if anything has. */
  check(): void {
    this.#scheduler.check();
  }

  /** Lets all steps end and save before the job completes or fails. Throws what has ended the run, if anything has. */
  async finish(completes: boolean): Promise<void> {
    if (this.#isFinished) return;
    this.#checkOutsideSteps("the job's end");
    await this.#endSteps(completes);
    await this.flush();
    this.#isFinished = true;
    this.#scheduler.check();
  }

  /** Saves the pending value, or tries once more to save what a shortage has left unsaved. */
  flush(): Promise<void> {
    return this.#scheduler.inTurn(async () => { if (this.store.hasUnsaved) await this.store.save(undefined, true); });
  }

  /** Makes the function's own release, once the other steps have saved. */
  release(send: () => Promise<unknown>): Promise<void> {
    return this.#scheduler.snooze(send);
  }

  /** Unwinds the function, because its job is no longer held. */
  interrupt(): void {
    try {
      this.#host.checkHeld();
    } catch (error) {
      this.#abort(error);
    }
  }

  /** Adds to a failure which steps an operator's retry runs again. */
  explain(failure: Failure): Failure & { forget?: string[] } {
    const raised = stepFailuresIn(failure.thrown, true).map(({ step }) => step);
    const forget = this.#replay.forgettable(raised);
    return { ...failure, pauseShareMs: failure.pauseShareMs ?? this.#pauseShareMs, pauseQueueMs: failure.pauseQueueMs ?? this.#pauseQueueMs, forget };
  }

  /** Makes a job call, unless the run has ended. A misuse fails the job permanently. */
  #guarded<Result>(what: string, call: () => Promise<Result>): Promise<Result> {
    let refused: Promise<never>;
    try {
      this.#checkOutsideSteps(what);
      this.#scheduler.check();
      if (!this.#scheduler.hasEnded) return call();
      refused = this.#isFinished ? Promise.reject(new QuorateError(`this attempt of job ${this.#host.id} has ended`)) : new Promise((_, reject) => this.#rejectLate.push(reject));
    } catch (error) {
      if (error instanceof TypeError) this.#scheduler.mistake = new Refuse(error.message);
      refused = Promise.reject(this.#abort(error));
    }
    refused.catch(() => undefined);
    return refused;
  }

  #checkOutsideSteps(what: string): void {
    const [outer] = this.#scheduler.outerSteps();
    if (outer === undefined) return;
    this.#misused.add(outer);
    throw this.#abort(new Refuse(`${what} is inside the step ${outer.name}, which a replay skips: move it into the workflow's function`));
  }

  #useName(kind: "step" | "wait" | "set", name: string): void {
    const { step, wait, set } = this.#names;
    checkName(kind === "set" ? "call or gather" : kind, name);
    // A failure's `forget` has one namespace for steps and child sets.
    if (set.has(name) || (kind === "set" && (step.has(name) || wait.has(name)))) {
      throw new TypeError(`this job uses the name ${name} twice: a call or gather needs its own name, so in a loop, put the item's id into it`);
    }
    if (this.#names[kind].has(name)) throw new TypeError(`this job has two ${kind}s named ${name}: in a loop, put the item's id into the name`);
    this.#names[kind].add(name);
  }

  #openWait(name: string, kind: "wait" | "set" = "wait"): void {
    const { openWait } = this.#scheduler;
    this.#useName(kind, name);
    if (openWait !== undefined) {
      const advice = kind === "set" || this.#names.set.has(openWait)
        ? "await one after the other; to run child jobs in parallel, pass them to one `job.gather`"
        : "use one `receive`, with several topics or with timeoutMs";
      throw new TypeError(`a job can't wait for ${openWait} and ${name} at once: ${advice}`);
    }
    this.#scheduler.openWait = name;
  }

  async #beginWait({ name, signal }: WaitRequest): Promise<void> {
    if (!this.history.waits.has(name)) await this.#gate.beginWait(name, signal);
  }

  #add(kind: WorkflowCall["kind"], name: string): WorkflowCall {
    this.#check?.called(this.#replay.calls.length, keyOf({ kind, name }));
    const call = this.#replay.add(kind, name, this.#onAwait);
    // A held call may be allowed now.
    this.#scheduler.notify();
    return call;
  }

  readonly #onAwait = (call: WorkflowCall): void => {
    if (!call.isAwaited || this.#replay.pending.has(call)) this.#checkOutsideSteps(`the \`await\` of the ${keyOf(call)}`);
    call.isAwaited = true;
  };

  /** Ends the run. Returns the first error that has done so, which pending and later calls throw. */
  readonly #abort = (error: unknown): Error => {
    const first = (this.#scheduler.mistake ??= error as Error);
    this.#stop();
    if (this.#hasReturned) return first;
    for (const { reject } of this.#replay.pending) reject(first);
    for (const reject of this.#rejectLate.splice(0)) reject(first);
    this.#replay.pending.clear();
    return first;
  };

  #stop(): void {
    this.#replay.stop();
    this.#scheduler.hasEnded = true;
    this.#scheduler.notify();
  }

  async #endSteps(succeeds: boolean): Promise<void> {
    this.#hasSucceeded ||= succeeds;
    this.#stop();
    await this.#replay.caughtUp();
    await this.#scheduler.until(() => !this.#scheduler.hasSteps);
    // A wait may be under way.
    await this.#scheduler.inTurn(() => Promise.resolve());
    const forgotten = succeeds && this.#replay.calls.find(({ isAwaited }) => !isAwaited);
    if (forgotten) this.#abort(new Refuse(`the job ran past its ${keyOf(forgotten)}: \`await\` it`));
    if (succeeds && !this.#scheduler.mistake && this.#host.isHeld()) await this.#gate.end().catch(this.#abort);
  }

  async #restart(json: string): Promise<never> {
    await this.#endSteps(true);
    if (this.store.hasPending) await this.flush();
    for (;;) {
      this.#scheduler.check();
      await this.#scheduler.inTurn(() => this.store.restart(json));
      await (this.#host.isDraining() ? this.#scheduler.drain() : this.flush());
      await pause(RETRY_DELAY);
    }
  }

  async #addChildren({ wait, items }: SetRequest, exists: boolean): Promise<void> {
    const { name } = wait;
    await this.#beginWait(wait);
    await this.#scheduler.addChildren(name, items, exists).catch((error: unknown) => {
      if (!(error instanceof ApiError)) throw error;
      if (error.code === "id_conflict") throw this.#otherItems(name);
      throw error.code === "invalid_argument" ? new Refuse(`the child jobs of ${name} can't be added: ${error.message}`) : error;
    });
  }

  async #resultOfSet({ wait: { name }, items, allowFailures, isCall }: SetRequest, value: SetValue): Promise<unknown> {
    const read = (query: URLSearchParams): Promise<Record<string, unknown>> => {
      const reading = this.store.readChildren(name, query).catch((error: unknown) => { throw this.#abort(error); });
      return this.#scheduler.outerSteps().length > 0 ? reading : this.#replay.during(reading);
    };
    const digest = await this.#replay.during(items.digest());
    const differs = value.total !== items.total || (digest !== undefined && digest !== (value.digest ?? digest));
    if (differs && !isChanged(this.#changed, name)) throw this.#abort(this.#otherItems(name));
    if (differs) this.#host.warn(`has other jobs in ${name} than in an earlier run, and only the earlier ones have run`);

    const children = new ChildReader(name, read, { value, mismatch: differs ? () => this.#abort(this.#otherItems(name)) : undefined });
    if (allowFailures !== true) await children.check();
    return isCall ? (await children.results().next()).value : children;
  }

  /** It isn't a `Refuse`: the job keeps its retries, so that a rollback heals it. */
  #otherItems(name: string): Error {
    const remedy = "Restore the earlier code, and compute the jobs' inputs in a step";
    return new Error(`the jobs of ${name} differ from those of an earlier run, so their outcomes would be mismatched. ${remedy}`);
  }

  /** Tries a step until it has an outcome. Never rejects. */
  async #runStep(call: WorkflowCall, work: () => unknown, options: StepOptions): Promise<void> {
    const [scheduler, { history }, { name }] = [this.#scheduler, this, call];
    const maxAttempts = options.maxAttempts ?? history.stepAttempts;
    const [step, earlier] = [scheduler.enter(name), history.errors.get(name)];
    let failed: FailedAttempt | undefined = earlier && {
      error: earlier, at: history.readAt + (earlier.retry_in_ms ?? 0), reason: stepFailureText(name, earlier), isSaved: true,
    };
    // A crash just after a step then repeats it at most once.
    const mayDefer = maxAttempts > 1 && earlier === undefined && !history.started.includes(name);
    let hasBegun = false;

    try {
      do {
        if (failed && failed.error.attempt < maxAttempts) await this.#backOff(step, failed);
        await this.#replay.caughtUp();
        const isDropped = (): boolean => failed !== undefined && (scheduler.hasEnded || failed.error.attempt >= maxAttempts);
        if (failed && !isDropped()) await scheduler.admit(step);
        if (failed && isDropped()) {
          await this.#dropRetries(call, failed.error);
          return;
        }
        hasBegun ||= await this.#gate.beginStep(step, options.maxAttempts);
        if (!hasBegun) return;

        const startedAt = now();
        let value: unknown;
        try {
          value = await scheduler.inside(step, work);
        } catch (thrown) {
          failed = this.#misused.has(step) ? undefined : await this.#saveError(call, thrown, (failed?.error.attempt ?? 0) + 1, maxAttempts);
          continue;
        }
        const isFast = now() - startedAt < FAST_STEP;
        if (!this.#misused.has(step)) await this.#saveValue(call, options.result === false ? null : value, mayDefer && isFast);
        return;
      } while (failed);
    } catch (error) {
      this.#abort(error);
    } finally {
      scheduler.leave(step);
    }
  }

  /** Saves a step's last error as final. A run that has made a mistake or left its path keeps the retries for the rollback. */
  async #dropRetries(call: WorkflowCall, error: StepError): Promise<void> {
    if (this.#scheduler.mistake) return;
    if (!this.#hasSucceeded || (await this.#gate.mayEnd())) await this.#saveFinalError(call, error);
  }

  async #backOff(step: RunningStep, failed: FailedAttempt): Promise<void> {
    const scheduler = this.#scheduler;
    if (failed.isSaved) await scheduler.backOff(step, failed).catch(this.#abort);
    // After an unsaved error, a release would lose the count of attempts.
    while (now() < failed.at && !scheduler.hasEnded && !(this.#host.isDraining() && !this.store.hasUnsaved)) {
      await scheduler.until(() => scheduler.hasEnded, Math.min(failed.at - now(), RETRY_DELAY));
    }
  }

  #saveValue(call: WorkflowCall, value: unknown, mayDefer: boolean): Promise<void> {
    const { json = "null", flaw } = resultOf(value);
    if (flaw !== undefined) {
      const advice = "Return JSON, or pass `{ result: false }` if the result is unused. The step has run, and a retry repeats it";
      throw new Refuse(`the step ${call.name} can't be saved, because its result${flaw}. ${advice}`);
    }
    return this.#scheduler.inTurn(async () => {
      const isOnlyCall = this.#replay.pending.size === 1 && !this.#scheduler.hasEnded;
      const isDeferred = mayDefer && isOnlyCall && this.store.defer(call.name, json);
      if (!isDeferred) await this.store.save({ kind: "step", name: call.name, json });
      this.#replay.settle(call, () => JSON.parse(json));
      if (isDeferred) this.#flushUnlessCarried().catch(this.#abort);
    });
  }

  /** Saves the pending value if the function has reacted to it without a call or an end, which would save it. */
  async #flushUnlessCarried(): Promise<void> {
    await this.#replay.caughtUp();
    if (this.#replay.pending.size === 0 && !this.#scheduler.hasEnded) await this.flush();
  }

  /** Returns `undefined` if the error is final. */
  async #saveError(call: WorkflowCall, thrown: unknown, attempt: number, maxAttempts: number): Promise<FailedAttempt | undefined> {
    const [host, scheduler] = [this.#host, this.#scheduler];
    host.checkHeld();
    const error = { ...stepErrorOf(thrown, host.masked), attempt, final: false };
    const isFinal = attempt >= maxAttempts || isFinalError(thrown) || scheduler.hasEnded;
    const retry = thrown instanceof Retry ? thrown : undefined;
    const pauseShareMs = host.hasShare ? retry?.pauseShareMs : undefined;
    const pauseQueueMs = retry?.pauseQueueMs;
    if (isFinal || !retry) host.warn(`failed on attempt ${attempt} of its step ${call.name}: ${host.masked(described(thrown))}`);
    if (isFinal) {
      this.#pauseShareMs ??= pauseShareMs;
      this.#pauseQueueMs ??= pauseQueueMs;
      await this.#saveFinalError(call, error);
      return undefined;
    }
    const savedMs = await scheduler.inTurn(() => this.store.saveRetry(call.name, error, retry?.afterMs));
    const delayMs = savedMs ?? retry?.afterMs ?? Math.min(LOCAL_BACKOFF_MIN * 2 ** (attempt - 1), LOCAL_BACKOFF_MAX);
    const at = now() + Math.max(delayMs, pauseShareMs ?? 0, pauseQueueMs ?? 0);
    return { error, at, reason: stepFailureText(call.name, error), pauseShareMs, pauseQueueMs, isSaved: savedMs !== undefined };
  }

  #saveFinalError(call: WorkflowCall, { type, message, attempt }: StepError): Promise<void> {
    const error = { type, message, attempt, final: true };
    return this.#scheduler.inTurn(async () => {
      await this.store.save({ kind: "outcome", verb: "save", body: { step: call.name, workflow: true, error } });
      this.#settleError(call, error);
    });
  }

  #settleError(call: WorkflowCall, { type, message }: StepError): void {
    call.hasFailed = true;
    this.#replay.settle(call, () => { throw new StepFailed(call.name, type, message); });
  }
}
