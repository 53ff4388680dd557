// A job that a client holds.

import { platform } from "#platform";

import { Checkpoints } from "./checkpoints.js";
import type { ChildJob } from "./child-items.js";
import type { Children } from "./children.js";
import type { NextClaimOptions } from "./claims.js";
import { isInvalidContent, QuorateError, Refuse, Retry, Suspended, type PauseOptions } from "./errors.js";
import { failureOf, type Failure } from "./failures.js";
import { rethrowWithOptionNames } from "./field-names.js";
import { redirectProperties } from "./foreign-members.js";
import {
  newRunStates, replace, RunState, runStateAt, setIfOpen, type HeartbeatCommand, type LostLease, type RunStateSlot,
} from "./heartbeat-messages.js";
import { jobOf } from "./job-reader.js";
import { asItems, type Job, type Json, type NewJob, type RawJob, type State } from "./jobs.js";
import { fieldsOf, type WarningHandler } from "./logs.js";
import { checkOptions } from "./option-names.js";
import { checkedNumber, checkedJson } from "./options.js";
import { pauseFields, type PauseFields } from "./pauses.js";
import { bytesOf } from "./output-buffer.js";
import { encodeResult, omissionMessage, omittedDependency, type EncodedResult } from "./results.js";
import type { Message, Stored } from "./saved.js";
import type { CallOptions } from "./servers.js";
import {
  callRequest, gatherRequest, receiveRequest, sleepRequest, type ChildOptions, type GatherOptions, type ReceiveOptions, type StepOptions,
} from "./step-calls.js";
import { StepStore, type StepHost } from "./step-store.js";
import { now } from "./stopwatch.js";
import { tracedSend, type TracedClient } from "./tracer.js";
import { Workflow, type ReplayCheck } from "./workflow.js";

/** How long the end of a job waits for the heartbeater to report its last progress, ms. */
const PROGRESS_ACK_TIMEOUT = 30_000;
const POSTPONED = "the cluster is short of space, and earlier jobs of this type wait for their children";
const CLAIM_LIMITS = "a claim has at most 1 MiB of results (`client.get` has the others), or the job was removed (see `queue retention`)";
const WORKFLOW_OPTION = "`{ workflow: true }`";

/** What a job needs of the client that holds it. */
export interface ClaimingClient extends TracedClient {
  call: (method: string, path: string, body?: Record<string, unknown>, options?: CallOptions) => Promise<unknown>;
  settle: (body: string, then?: RawJob[]) => Promise<void>;
  endAndClaim: (path: string, body: string, options: NextClaimOptions, onResponse?: (response: unknown) => void) => Promise<Claimed[]>;
  keep: (command: HeartbeatCommand) => void;
  drop: (job: Claimed) => void;
  releaseCancelled: (job: Claimed) => Promise<void>;
  masked: (text: string) => string;
  warn: WarningHandler;
  replayCheckOf?: (id: string) => ReplayCheck | undefined;
}

/** Why a client no longer holds a job: it went to another worker, was cancelled, its lease ended, or its worker requeued it. */
export type Why = LostLease["why"];

/** These reasons in messages. */
export const LOSSES: Record<Why, string> = { lost: "lease lost", cancel_requested: "cancelled", expired: "lease expired", released: "released" };

/** The job that the running code works on, for log records. Always `undefined` in a browser. */
export function currentJob(): Claimed | undefined {
  return platform.currentJob() as Claimed | undefined;
}

/** A job that another one depends on. */
export interface Dependency {
  id: string;
  state: State;
  /** What it produced. Reading it throws if it is `omitted`. */
  result?: Json;
  /** Whether the result is missing: its job has omitted it, or it is no longer stored. */
  omitted?: boolean;
}

/** A dependency as a claim has it. If it is `omitted` without a reason, `GET /work/get` may have the result. */
export interface RawDependency extends Omit<Dependency, "id"> {
  work_id: string;
  omitted_reason?: string;
}

/** The options of a release. */
export interface ReleaseOptions extends PauseOptions {
  /** Why the job is released. Its history shows the first 256 bytes. */
  reason?: string | undefined;
  /** Set it only if no work on the job has begun: the claim then doesn't count against rate limits. */
  unstarted?: boolean | undefined;
}

/** How a job's function ended: with a result or an error. */
export type JobOutcome = { result: unknown } | Failure;

/** A job that this client holds, until it ends it or loses it. */
export class Claimed {
  readonly id: string;
  /** What it was added with. */
  readonly payload: Json;
  /** Its share (tenant key). `undefined` if it has none. */
  readonly share: string | undefined;
  /** Which attempt this is, from 1. */
  readonly attempt: number;
  /** The fencing token: a store that takes only the greatest is safe from late writes. */
  readonly token: number;
  /** The job as it was claimed. */
  readonly job: Job;
  /** Whether this client has ended it. */
  isSettled = false;
  /** The error that `fail` was called with. For `quorate/otel`. */
  failedWith: string | undefined;
  /** Called when the job is lost. For `Worker`. */
  onLose: (() => void) | undefined;
  /** Called for a call that may pause the job's share or queue. For `Worker`. */
  onPause: ((call: Promise<unknown>, fields: PauseFields) => void) | undefined;
  /** Called when a server has accepted a failure after which no attempt follows. For `Worker`. */
  onFinalFailure: ((job: Claimed, error: unknown) => void) | undefined;
  /** Aborted when its worker stops. For `Worker`. */
  draining: AbortSignal | undefined;
  /** Whether its `console` and its error go into its output. For `App`. */
  captures = false;
  readonly #client: ClaimingClient;
  readonly #runState: RunStateSlot | undefined;
  #why: Why | undefined;
  /** Whether the job was cancelled, even if it was lost for another reason first. */
  #isCancelled = false;
  /** Whether its function has ended, or will never begin. */
  #isFinished = false;
  /** How many loops and calls of `do` run it. */
  #runsByHand = 0;
  /** The release that tells the servers that a cancelled job has stopped. */
  #stopReport: Promise<void> | undefined;
  #progress: unknown;
  /** Whether the last progress may still be on its way. */
  #hasNewProgress = false;
  #outputBytes = 0;
  #isTask = false;
  #dependencies: Dependency[] | undefined;
  /** Made when the function asks for it: most don't, and it takes a tenth of the time that a short job costs. */
  #losing: AbortController | undefined;
  #checkpoints: Checkpoints | undefined;
  #workflow: Workflow | undefined;
  /** The error of a call that requires a workflow. The job can't complete after it. */
  #misuse: Refuse | undefined;
  /** Rejects the innermost `runAbandonable`. */
  #abandon: ((error: Refuse) => void) | undefined;
  /** What ended the attempt at a step or a wait. All later calls throw it again. */
  #interruption: Suspended | Refuse | undefined;
  /** Set during a call that may release the job: a heartbeat can report that release as a loss before the response arrives. */
  #deferredLosses: Why[] | undefined;
  /** Whether a call that ends it is in flight, and whether a heartbeat has called it lost meanwhile. */
  #ending: { isReportedLost: boolean } | undefined;

  constructor(client: ClaimingClient, raw: RawJob, runState?: RunStateSlot) {
    this.#client = client;
    this.#runState = runState;
    this.job = jobOf(raw);
    ({ id: this.id, payload: this.payload, share: this.share, attempt: this.attempt } = this.job);
    this.token = Number(raw["token"]);
  }

  /** The jobs that it depends on. Throws unless it was claimed with `dependencies: true`. */
  get dependencies(): Dependency[] {
    if (this.#dependencies !== undefined) return this.#dependencies;
    const raw = this.job.raw["dependencies"] as RawDependency[] | undefined;
    if (raw === undefined) throw new TypeError(`job ${this.id} was claimed without \`dependencies: true\``);
    return raw.map(({ work_id: id, omitted_reason: reason = CLAIM_LIMITS, ...rest }) =>
      (rest.omitted ? omittedDependency(id, rest.state, omissionMessage(id, reason)) : { id, ...rest }));
  }

  /** Aborted when the job is no longer this client's, with an `AbortError` as its reason. `lost` says why. */
  get signal(): AbortSignal {
    this.#losing ??= new AbortController();
    if (this.#why !== undefined) this.lose(this.#why);
    return this.#losing.signal;
  }

  /** Why the job is no longer this client's; `undefined` while it is. */
  get lost(): Why | undefined {
    return this.#why;
  }

  /** Notes that the job is no longer this client's. */
  lose(why: Why): void {
    this.#isCancelled ||= why === "cancel_requested";
    void this.#reportStop();

    if (this.#deferredLosses !== undefined) {
      this.#deferredLosses.push(why);
      return;
    }
    const isNew = this.#why === undefined;
    if (isNew && why === "lost" && this.#ending && !this.isSettled) {
      this.#ending.isReportedLost = true;
      return;
    }
    if (isNew) this.onLose?.();
    this.#why ??= why;
    this.#losing?.abort(new DOMException(`job ${this.id}: ${LOSSES[this.#why]}`, "AbortError"));
    if (isNew) this.#workflow?.interrupt();
  }

  /** Marks the job as begun. Returns false if it is lost, or its heartbeater requeues it. For `Worker`. */
  begin(runState: typeof RunState.Taken | typeof RunState.TakenStrictly): boolean {
    return this.#why === undefined && (this.#runState === undefined || setIfOpen(this.#runState, runState) === RunState.Open);
  }

  /** Whether the job's function still runs after its time limit. For `Worker`. */
  get isOverdue(): boolean {
    return this.#runState !== undefined && runStateAt(this.#runState) === RunState.Overdue;
  }

  /** Whether this attempt is the last of its `maxAttempts`. A workflow's attempts count from its last new outcome. */
  get isLastAttempt(): boolean {
    return (this.#workflow?.store.hasAdvanced === true ? 1 : this.attempt) >= Number(this.job.raw["max_attempts"]);
  }

  /** Whether the loss of this attempt may not count, because it saved something. For `Worker`. */
  get mayResume(): boolean {
    return this.#checkpoints?.store.hasWritten === true && this.job.raw["max_attempts"] !== 1 && !this.isOverdue;
  }

  /** Calls the job's function in its own context, and in a span if the client has a tracer. For `Worker`. */
  enter<Result>(work: () => Result | Promise<Result>): Result | Promise<Result> {
    const { tracer } = this.#client;
    const run = (): Promise<Result> => this.runAbandonable(work);
    if (tracer === undefined) return platform.runFor(this, run);
    const isError = (thrown: unknown): boolean => !(this.#interruption instanceof Suspended) && (this.isLastAttempt || !(thrown instanceof Retry));
    return platform.runFor(this, () => tracer.process(this, run, isError, this.#client.serverUrls?.[0]));
  }

  /** Runs a function, and rejects without waiting for it if it makes a call that requires a workflow. For `App`. */
  runAbandonable<Result>(work: () => Result | Promise<Result>): Promise<Result> {
    const outer = this.#abandon;
    return new Promise<Result>((resolve, reject) => {
      this.#abandon = reject;
      Promise.resolve(work()).then(resolve, reject);
    }).finally(() => { this.#abandon = outer; });
  }

  /** Runs the job's function as a workflow. For `Worker` and `App`. */
  async runWorkflow<Result>(work: () => Result | Promise<Result>, changed: readonly string[] = []): Promise<Result> {
    const host = this.#stepHost();
    const store = new StepStore(host, true);
    const history = await store.load();
    if (history.postponeMs !== undefined) await store.release(POSTPONED, now() + history.postponeMs, undefined, true);
    this.#checkpoints = new Checkpoints(host, store);
    this.#workflow = new Workflow(host, store, history, changed, this.#client.replayCheckOf?.(this.id));
    return this.#workflow.run(work);
  }

  /** Waits for the open checkpoints of a function that has thrown; `undefined` if it has used none. For `Worker`. */
  beforeFailure(): Promise<void> | undefined {
    return this.isHeld ? this.#checkpoints?.beforeFailure() : undefined;
  }

  /** Throws if a misused call prevents the job's completion. For `Worker`. */
  checkCalls(): void {
    if (!this.isHeld) return;
    if (this.#misuse) throw this.#misuse;
    this.#workflow?.check();
  }

  /** Marks the job as running outside a worker, until `finish`. For `Client`. */
  beginByHand(): void {
    this.#runsByHand += 1;
    if (this.#runsByHand === 1 && this.isHeld) this.#client.keep({ runByHand: this.token });
  }

  /** Ends what `beginByHand` began. A worker, or a loop around `do`, may still run the job. For `Client`. */
  finishByHand(): Promise<void> | undefined {
    this.#runsByHand -= 1;
    return this.#runsByHand === 0 && this.#runState === undefined ? this.finish() : undefined;
  }

  /** Marks the job's function as ended. Returns the release of a cancelled job, which never rejects. For `Worker`. */
  finish(): Promise<void> | undefined {
    this.onLose = undefined;
    this.#isFinished = true;
    if (this.#runState !== undefined) Atomics.store(this.#runState.runStates, this.#runState.index, RunState.Over);
    return this.#reportStop();
  }

  /** Releases a cancelled job once its function has ended. Its group, its dependents and its parent wait for that. */
  #reportStop(): Promise<void> | undefined {
    if (this.#isCancelled && this.#isFinished && !this.isSettled) this.#stopReport ??= this.#client.releaseCancelled(this);
    return this.#stopReport;
  }

  /** Replaces the claim's dependencies by those with whole results. For `Worker`. */
  setDependencies(dependencies: Dependency[]): void {
    this.#dependencies = dependencies;
  }

  /** Makes it the job of a task: it has these dependencies, and omits a result that JSON would change. For `App`. */
  becomeTask(dependencies: Dependency[] | undefined): void {
    this.#isTask = true;
    this.#dependencies = dependencies;
  }

  /**
   * Ends the job as completed, and adds the jobs that follow from it in the same step. A result is any JSON of up to 256 KiB;
   * anything else is omitted with a warning, and reading it throws.
   */
  async complete(result?: unknown, then: Iterable<NewJob> = []): Promise<void> {
    if (this.#interruption) throw this.#interruption;
    if (this.#workflow) await this.#workflow.finish(true);
    this.checkCalls();
    const follow = asItems(then);
    await (follow.length === 0 ? this.#complete(result) : tracedSend(this.#client, follow, () => this.#complete(result, follow)));
  }

  async #complete(result: unknown, follow?: RawJob[]): Promise<void> {
    const send = async (encoded: EncodedResult): Promise<void> => {
      await this.#endBy(this.#client.settle(this.#completion(encoded, follow), follow));
      this.#warnIfOmitted(encoded);
    };

    const encoded = encodeResult(result, this.#isTask);
    try {
      await send(encoded);
    } catch (error) {
      if (encoded.json === undefined || !isInvalidContent(error)) throw error;
      // If a follow-up job was the cause, this is rejected too.
      await send({ omitted: `the server rejected it (${error.code}). Return plain JSON of up to 256 KiB` });
    }
  }

  /** Ends the attempt. The job is tried again after its backoff or `retryInMs`, unless `retry` is false. It can pause its share or queue. */
  async fail(error: string, how: Omit<Failure, "error"> = {}): Promise<void> {
    // A worker passes a whole `Failure`.
    if (!("thrown" in (Object(how) as object))) checkOptions(how, { retry: "boolean", retryInMs: "any", pauseShareMs: "any", pauseQueueMs: "any" }, "fail", this.#client.warn);
    if (this.#interruption) throw this.#interruption;
    if (this.#workflow) await this.#workflow.finish(false);
    const failure = { ...how, error };
    this.failedWith = error;
    this.#noteFailure(failure, await this.#call("/work/fail", this.#failure(failure)));
  }

  /** Reports the attempt as lost, or fails a job that has only one attempt. It doesn't wait for steps. For `Worker` and `Client`. */
  async interrupt(error: string): Promise<void> {
    if (this.#workflow) await this.#workflow.flush();
    const failure = { error, retry: this.job.raw["max_attempts"] !== 1 };
    this.failedWith = error;
    const response = await this.#call("/work/fail", { ...this.#failure(failure), interrupted: failure.retry || undefined });
    this.#noteFailure(failure, response);
  }

  /**
   * Ends the job, and claims the worker's next job with the same request. Returns a list of one job, or an empty list. Throws the
   * errors of `complete` and `fail`, which can be called then. For `Worker`.
   */
  async endAndClaim(end: JobOutcome, next: NextClaimOptions): Promise<Claimed[]> {
    const encoded = "error" in end ? {} : encodeResult(end.result, this.#isTask);
    const [path, body] = "error" in end
      ? ["/work/fail", JSON.stringify({ work_id: this.id, token: this.token, ...this.#failure(end) })]
      : ["/work/complete", this.#completion(encoded)];
    const jobs = await this.#client.endAndClaim(path, body, next, "error" in end ? this.#noteFailure.bind(this, end) : undefined);
    this.#end();
    this.#warnIfOmitted(encoded);
    return jobs;
  }

  /** Requeues the job, to run again after `delayMs`. The attempt does not count. It can pause its share or queue. */
  async release(delayMs = 0, options: ReleaseOptions = {}): Promise<void> {
    checkOptions(options, { pauseShareMs: "any", pauseQueueMs: "any", reason: "any", unstarted: "boolean" }, "release", this.#client.warn);
    const { reason, unstarted } = options;
    if (this.#interruption) throw this.#interruption;
    const body = {
      delay_ms: checkedNumber("delayMs", delayMs),
      ...pauseFields(options),
      ...(reason && { reason: this.#client.masked(reason).toWellFormed() }),
      ...(unstarted && { unstarted }),
    };
    const send = (): Promise<unknown> => this.#call("/work/release", body);
    if (this.#workflow && currentJob() === this) return this.#workflow.release(() => this.#suspendBy(send, () => true));
    // A worker that must end can't wait for steps.
    if (this.#workflow) await this.#workflow.flush();
    await send();
  }

  /** Reports how far the job is: any JSON of up to 256 KiB. */
  progress(progress: unknown): void {
    this.#client.keep({ progress: [this.token, checkedJson("progress", progress ?? null)] });
    this.#progress = progress ?? null;
    this.#hasNewProgress = true;
  }

  /** Adds a line to the job's output, which `queue logs` shows. It is sent in the background. */
  log(text: unknown): void {
    const line = typeof text === "string" ? text : platform.inspect(text);
    this.#write(line.endsWith("\n") ? line : `${line}\n`);
  }

  /** Adds printed text to the output, if the job captures it. For `App`. */
  capture(text: string): void {
    if (this.captures && !this.isSettled) this.#write(text);
  }

  #write(text: string): void {
    this.#client.keep({ output: [this.id, this.token, text, this.#outputBytes] });
    this.#outputBytes += bytesOf(text);
  }

  /**
   * Runs `work` as a step of this workflow, and saves its result, unless an earlier run has. Every run gets the result as it is stored.
   * A step is retried by itself, and then throws `StepFailed`. If the worker dies before the save, `work` runs again, unless it has one attempt.
   */
  step<Result, Keeps extends boolean = true>(
    name: string, work: () => Result, options?: StepOptions<Keeps>,
  ): Promise<Keeps extends false ? null : Stored<Awaited<Result>>> {
    return (this.#workflow?.step(name, work, options) ?? this.#needsWorkflow("step")) as Promise<never>;
  }

  /** Saves how far the job is, in place of its last checkpoint: any JSON of up to 256 KiB. */
  checkpoint(value: unknown): Promise<void> {
    if (this.#workflow === undefined) return this.#ownCheckpoints.save(value);
    return this.#workflow.refuse("a checkpoint", new Refuse("a workflow can't save a checkpoint: use a step, or `job.restart(state)`"));
  }

  /** The last checkpoint of this or an earlier attempt, or the state of a workflow's last restart; `undefined` if there is none. */
  lastCheckpoint<Value = Json>(): Promise<Stored<Value> | undefined> {
    return this.#ownCheckpoints.last() as Promise<Stored<Value> | undefined>;
  }

  /** Releases this workflow for so many ms or until a date, and throws `Suspended`. The function then starts from the top, and passes this sleep. */
  sleep(name: string, time: number | Date): Promise<void> {
    return (this.#workflow?.wait(() => sleepRequest(name, time)) ?? this.#needsWorkflow("sleep")) as Promise<void>;
  }

  /** @deprecated Signals were removed, so this fails the job. Use `receive(name, [name])`. */
  waitFor(name: never): Promise<never> {
    const quoted = JSON.stringify(name);
    const replacement = `(await job.receive(${quoted}, [${quoted}], { timeoutMs })).value`;
    const error = new Refuse(`\`job.waitFor\` was removed: use \`${replacement}\`, with the same timeout and ${WORKFLOW_OPTION}`);
    return this.#workflow?.refuse("a wait", error) ?? this.#abandonFunction(error);
  }

  /**
   * Takes a workflow's oldest message of these topics. Until one comes, the job is released as by `sleep`. `Topics` maps topics to
   * the types of their values, as in `receive<{ add: Item; checkout: null }>(name, ["add", "checkout"])`.
   */
  receive<Topics = Record<string, Json>, Topic extends keyof Topics & string = keyof Topics & string>(
    name: string, topics: Topic | readonly Topic[], options: ReceiveOptions = {},
  ): Promise<Message<Pick<Topics, Topic>>> {
    const message = this.#workflow?.wait(() => receiveRequest(name, topics, options));
    return (message ?? this.#needsWorkflow("receive")) as Promise<Message<Pick<Topics, Topic>>>;
  }

  /**
   * Runs a task as a child job of this workflow, and returns its result as it is stored. Meanwhile the job is released as by `sleep`.
   * Throws `ChildFailed` if the child doesn't complete. Like a step, it is replayed by its name, whatever the input.
   */
  call<Input, Result>(
    name: string, task: { job: (input: Input) => ChildJob<Result> },
    ...rest: undefined extends Input ? [input?: Input, options?: ChildOptions] : [input: Input, options?: ChildOptions]
  ): Promise<Stored<Result>>;
  /** Runs a job such as `{ type, payload, queue }` as a child, for example in another language. */
  call<Result = Json>(name: string, job: ChildJob<Result> & { job?: never }, options?: ChildOptions): Promise<Stored<Result>>;
  call(name: string, ...given: unknown[]): Promise<unknown> {
    return this.#workflow?.children(() => callRequest(name, given, this.#client.tracer)) ?? this.#needsWorkflow("call");
  }

  /**
   * Runs up to 1,000,000 jobs as children of this workflow, and waits for all of them as `call` does. Every run must pass the same
   * jobs, so compute their inputs in a step. Otherwise reading the outcomes throws.
   */
  gather<Result = Json>(name: string, jobs: Iterable<ChildJob<Result>>, options: GatherOptions = {}): Promise<Children<Stored<Result>>> {
    const children = this.#workflow?.children(() => gatherRequest(name, jobs, options, this.#client.tracer));
    return (children ?? this.#needsWorkflow("gather")) as Promise<never>;
  }

  /** Starts a workflow again without its steps and waits, and throws `Suspended`. `lastCheckpoint` then returns `state`. Unread messages stay. */
  restart(state?: unknown): Promise<never> {
    return this.#workflow?.restart(state) ?? this.#needsWorkflow("restart");
  }

  /** How often this workflow has restarted. Idempotency keys must include it, because each round uses the same step names. */
  get restarts(): number {
    return this.#workflow?.history.restarts ?? 0;
  }

  /**
   * Does the job by a function, in a loop over `Client.jobs`: what it returns is the job's result. What it throws ends the
   * attempt, as in a worker, and is thrown here as well. If the job is released to wait, this returns `undefined`.
   */
  async do<Result>(work: () => Result | Promise<Result>): Promise<Result> {
    this.beginByHand();
    try {
      return await this.#do(work);
    } finally {
      await this.finishByHand();
    }
  }

  async #do<Result>(work: () => Result | Promise<Result>): Promise<Result> {
    let result: Result;
    try {
      result = await this.enter(work);
      this.checkCalls();
    } catch (error) {
      await this.beforeFailure();
      if (this.#interruption instanceof Suspended) return undefined as Result;
      const { error: message, ...how } = failureOf(error);
      if (this.isHeld) await this.fail(message, how);
      throw error;
    }
    if (this.isHeld) await this.complete(result);
    return result;
  }

  /** Whether this client still has to end the job. */
  get isHeld(): boolean {
    return !this.isSettled && this.lost === undefined;
  }

  get #ownCheckpoints(): Checkpoints {
    if (this.#checkpoints) return this.#checkpoints;
    const host = this.#stepHost();
    return (this.#checkpoints = new Checkpoints(host, new StepStore(host, false)));
  }

  #needsWorkflow(method: string): Promise<never> {
    return this.#abandonFunction(new Refuse(`\`job.${method}\` requires a workflow: pass ${WORKFLOW_OPTION} to the task or the worker`));
  }

  /** Fails the job permanently. The promise never settles, because a `catch` block could take any rejection for a step's failure. */
  #abandonFunction(error: Refuse): Promise<never> {
    const isFirst = this.#misuse === undefined;
    this.#misuse ??= error;
    if (this.#abandon) this.#abandon(this.#misuse);
    else if (isFirst) {
      // Nobody runs this job's function, so nobody else reports the error.
      this.#client.warn(`job ${this.id} fails, and its call never returns: ${error.message}`, fieldsOf(this.job));
      if (this.isHeld) this.fail(error.message, { retry: false }).catch(() => { this.#client.drop(this); });
    }
    return new Promise(() => undefined);
  }

  #stepHost(): StepHost {
    return {
      id: this.id,
      token: this.token,
      hasShare: this.share !== undefined,
      runMaxMs: Number(this.job.raw["run_max_ms"] ?? Infinity),
      call: (method, path, body) => {
        const call = this.#client.call(method, path, body, { throwsShortage: true });
        if (body) this.onPause?.(call, body);
        return call as Promise<Record<string, unknown>>;
      },
      isHeld: () => this.isHeld,
      suspendBy: (call, hasReleased) => this.#suspendBy(call, hasReleased),
      checkHeld: () => {
        if (this.#interruption) throw this.#interruption;
        if (this.#why !== undefined) this.signal.throwIfAborted();
        if (this.isSettled) throw new QuorateError(`this attempt of job ${this.id} has ended`);
      },
      isDraining: () => this.draining?.aborted === true && this.job.raw["max_attempts"] !== 1,
      backUp: (pendingSave) => { this.#client.keep({ pendingSave }); },
      // The heartbeater keeps the lease until it learns of the loss, because it enforces the time limit then.
      onLost: (isCancelled) => { if (!this.isSettled) this.lose(isCancelled ? "cancel_requested" : "lost"); },
      onFailed: (error) => {
        this.failedWith = error;
        this.#interruption = new Refuse(error);
        this.#end();
        this.lose("lost");
        this.onFinalFailure?.(this, this.#interruption);
        throw this.#interruption;
      },
      warn: (rest) => { this.#client.warn(`job ${this.id} ${rest}`, fieldsOf(this.job)); },
      masked: (text) => this.#client.masked(text),
    };
  }

  async #suspendBy<Response>(call: () => Promise<Response>, hasReleased: (response: Response) => boolean): Promise<Response> {
    if (this.#hasNewProgress) {
      this.#hasNewProgress = false;
      await this.#overtake(this.#progress).catch(() => undefined);
    }
    const losses: Why[] = (this.#deferredLosses = []);
    try {
      const response = await call();
      if (hasReleased(response)) {
        this.#interruption = new Suspended(`job ${this.id} was released and resumes later; rethrow this error`);
        this.#end();
        losses.unshift("released");
      }
      return response;
    } finally {
      this.#deferredLosses = undefined;
      if (losses[0] !== undefined) this.lose(losses[0]);
    }
  }

  /** The body of the call that completes the job. */
  #completion({ json, omitted }: EncodedResult, follow: unknown[] = []): string {
    const reason = omitted && this.#client.masked(omitted);
    const body = JSON.stringify({ work_id: this.id, token: this.token, result_omitted: reason, ...(follow.length > 0 && { then: follow }) });
    return json === undefined ? body : `${body.slice(0, -1)},"result":${json}}`;
  }

  #warnIfOmitted({ omitted }: EncodedResult): void {
    if (omitted !== undefined) this.#client.warn(this.#client.masked(omissionMessage(this.id, omitted)), fieldsOf(this.job));
  }

  /** Has the heartbeater report a progress, and waits for that: an earlier one that is still under way would overwrite it. */
  async #overtake(progress: unknown): Promise<void> {
    const acknowledged = { runStates: newRunStates(0), index: 0 };
    this.#client.keep({ progress: [this.token, progress, acknowledged] });
    const until = performance.now() + PROGRESS_ACK_TIMEOUT;
    while (runStateAt(acknowledged) === RunState.Open && this.isHeld && performance.now() < until) {
      await new Promise((resolve) => setTimeout(resolve, 5));
    }
  }

  /** The body of a call that fails the job. Everybody who may read jobs sees the error, so it must not have the access token. */
  #failure(failure: Failure): Record<string, unknown> {
    const { error, retry = true, retryInMs, forget, ...pauses }: Failure & { forget?: string[] } = this.#workflow?.explain(failure) ?? failure;
    const delay = retry && retryInMs !== undefined ? checkedNumber("retryInMs", retryInMs) : undefined;
    const message = typeof error === "string" ? this.#client.masked(error) : error;
    if (this.captures) this.log(message);
    this.captures = false;
    return { error: message, retry, retry_in_ms: delay, ...pauseFields(pauses), forget };
  }

  #noteFailure({ error, thrown, retry }: Failure, response: unknown): void {
    const { status, last_attempt: wasLast } = response as { status?: string; last_attempt?: boolean };
    // A job that moves to a dead-letter queue has the status `retrying`, and `last_attempt` is absent if the server's read fails.
    const isFinal = status === "failed" || wasLast === true || retry === false || this.isLastAttempt;
    if (isFinal) this.onFinalFailure?.(this, thrown ?? new Error(error));
  }

  /** Fails or releases the job. */
  async #call(path: string, body: Record<string, unknown>): Promise<unknown> {
    const request = this.#client.call("POST", path, { work_id: this.id, token: this.token, ...body });
    const call = this.#endBy(request).catch(rethrowWithOptionNames);
    this.onPause?.(call, body);
    return call;
  }

  /** Awaits a call that ends the job. A heartbeat can overtake its response, so a loss counts only if the call fails. */
  async #endBy<Response>(call: Promise<Response>): Promise<Response> {
    const ending = (this.#ending ??= { isReportedLost: false });
    try {
      const response = await call;
      this.#end();
      return response;
    } finally {
      this.#ending = undefined;
      if (ending.isReportedLost && !this.isSettled) this.lose("lost");
    }
  }

  #end(): void {
    this.isSettled = true;
    // The time limit ends with the job, even if a heartbeat has called it lost.
    if (this.#runState && !replace(this.#runState, RunState.TakenStrictly, RunState.Over)) replace(this.#runState, RunState.Taken, RunState.Over);
    this.#client.drop(this);
    // A suspension interrupts it in `lose`.
    if (this.#deferredLosses === undefined) this.#workflow?.interrupt();
  }
}

redirectProperties(Claimed.prototype, "job", {
  data: "`job.payload`",
  name: "`job.job.type`",
  attemptsMade: "`job.attempt`, which starts at 1",
  updateProgress: "`job.progress(value)`",
  updateData: "`job.checkpoint(value)` and `job.lastCheckpoint()`",
  moveToDelayed: "`job.release(delayMs)`",
  getChildrenValues: "`job.dependencies`, with the worker option `dependencies: true`, or `job.gather(name, jobs)` in a workflow",
  moveToWaitingChildren: "`job.gather(name, jobs)` in a workflow",
  retry: "`throw new Retry(reason, afterMs)`",
});
