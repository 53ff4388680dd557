// A function that works on the jobs of a queue.

import { platform } from "#platform";

import { changedOf, WORKFLOW_OPTIONS, type WorkflowOptions } from "./changed.js";
import { currentJob, LOSSES, type Claimed, type JobOutcome, type ReleaseOptions } from "./claimed.js";
import type { ClaimOptions, NextClaimOptions } from "./claims.js";
import { Client } from "./client.js";
import { withOmittedResults } from "./dependencies.js";
import { ApiError, QuorateError, Suspended } from "./errors.js";
import { described, failureOf } from "./failures.js";
import { errorOfLost, logFailure } from "./final-failures.js";
import { redirectProperties } from "./foreign-members.js";
import { RunState } from "./heartbeat-messages.js";
import { isGenerator } from "./json.js";
import { fieldsOf, warnerOf, warnOnce, type ErrorHandler, type WarningHandler } from "./logs.js";
import { releaseWithoutTask, typeLists } from "./missing-tasks.js";
import { checkOptions, type OptionTypes } from "./option-names.js";
import { checkedNumber } from "./options.js";
import { hasPause, PauseTracker } from "./pauses.js";
import { BUSY } from "./requeue.js";
import { queueWarnings, startupLine } from "./startup.js";
import { STOPPING } from "./step-store.js";
import { pause, Stopwatch } from "./stopwatch.js";

/** How long one claim waits for jobs, ms. */
const CLAIM_WAIT = 20_000;
/** The same with `burst`, while jobs still run. */
const BURST_CLAIM_WAIT = 250;
/** How long an idle burst waits for a job, and for an unreachable cluster, ms. */
const [BURST_LAST_WAIT, BURST_OUTAGE_MAX] = [1500, 30_000];
/** How long a worker, or a burst, waits for its first job before it checks the names of its queues, ms. */
const [QUEUE_CHECK_AFTER, BURST_QUEUE_CHECK_AFTER] = [5000, 1000];
/** How often `livenessFile` is touched, ms. */
const LIVENESS_INTERVAL = 1000;
/** A worker prefetches this much work, ms, and at most this many jobs. */
const PREFETCH_WINDOW = 20;
const PREFETCH_MAX = 256;
/** A job whose lease is shorter than this, ms, may have a time limit that waiting would use up. */
const LEASE_MIN = 2000;
/** After a job that must not wait, so many others must come in a row before the worker prefetches again. */
const PREFETCH_COOLDOWN_JOBS = 1000;
/** How long a function has to end once its job is lost, ms. */
const ABORT_TIMEOUT = 1000;
/** How many ends may be on their way to the queue. */
const REPORTS_MAX = 512;
/** The pause after a call that failed, ms. */
const RETRY_DELAY = 1000;
/** How long a worker whose token is refused waits for another in its file, ms. A token's name is free only once it is revoked. */
const TOKEN_ROTATION_TIMEOUT = 3000;
/** How long a worker that gives up tries to requeue its jobs, ms. */
const REQUEUE_TIMEOUT = 2000;
/** How long a worker that ends waits for the export of spans, ms. */
const FLUSH_TIMEOUT = 5000;
/** How long a worker waits for `onError`, and for its cleanup if the process must end now, ms. */
const HANDLER_TIMEOUT = 2000;

const INTERRUPTED = "the worker stopped while the job was running, and the job has only one attempt";

/** The options of a worker. */
export interface WorkerOptions extends WorkflowOptions, Pick<ClaimOptions, "types" | "leaseMs" | "capacity" | "rank" | "dependencies"> {
  /** How many jobs it has at a time: 1. */
  concurrency?: number;
  /** How long running jobs may go on once the worker is told to stop; then they are requeued, or fail with `maxAttempts: 1`. No limit by default. */
  drainMs?: number;
  /**
   * Whether the process is killed when a function still blocks the event loop 3 s after its job's time limit: true for the
   * workers of an app, else false.
   */
  killWhenBlocked?: boolean;
  /** By default one of its own. */
  client?: Client;
  /** Receives warnings; by default the client's `onWarning`, or `console.warn`. */
  onWarning?: WarningHandler;
  /** Receives the final failures of jobs; by default the client's `onError`, or `console.error`. */
  onError?: ErrorHandler;
  /** Whether SIGTERM and SIGINT stop it: true. With false, the program calls `stop`. */
  handleSignals?: boolean;
  /** Runs before the first claim. If it throws, `run` rejects. */
  onStart?: () => unknown;
  /** Runs after the last job, unless `onStart` has thrown. */
  onStop?: () => unknown;
  /** Receives the startup line; by default the client's `onInfo`, or stderr. */
  onInfo?: (message: string) => void;
  /** Whether the worker stops once no job is ready and none is running: false. */
  burst?: boolean;
  /** A file that the worker touches every second unless it is stuck, for a liveness probe. A cluster outage doesn't affect it. */
  livenessFile?: string;
}

/** The options that `App.run` shares with a plain worker. */
export const RUN_OPTIONS: OptionTypes<Omit<WorkerOptions, "types" | "client" | keyof WorkflowOptions>> = {
  concurrency: "any", drainMs: "any", leaseMs: "any", capacity: "any", rank: "any", livenessFile: "any",
  burst: "boolean", dependencies: "boolean", killWhenBlocked: "boolean", handleSignals: "boolean",
  onStart: "function", onStop: "function", onInfo: "function", onWarning: "function", onError: "function",
};

/** Whether any worker of this process was run; `undefined` until one is created. */
let hasRun: boolean | undefined;

/**
 * Works on the jobs of some queues. What the function returns is the job's result. If it throws, the job is tried again after
 * its backoff; `Retry` and `Refuse` say otherwise.
 */
export class Worker {
  readonly client: Client;
  readonly #queues: string[];
  readonly #work: (job: Claimed) => unknown;
  readonly #options: WorkerOptions;
  readonly #concurrency: number;
  readonly #drainMs: number;
  readonly #warn: WarningHandler;
  readonly #stopping = new AbortController();
  readonly #ended = new AbortController();
  readonly #underWay = new Map<Claimed, Promise<void>>();
  readonly #reports = new Set<Promise<void>>();
  readonly #tasks: ReadonlyMap<string, { queue: string }> | undefined;
  /** After a job without a task, the next claims name the app's types, so that no backlog of such jobs starves the others. */
  #typeLists: string[][] = [];
  /** How many claims got no job, and how many of those in a row while a burst was idle. */
  #emptyClaims = 0;
  #idleClaims = 0;
  #hasHadJob = false;
  /** When the first of the failing claims began. */
  #failingSince: number | undefined;
  /** How long the function takes, smoothed. */
  #meanDurationMs = Infinity;
  /** How many more jobs that may wait must come before it prefetches. */
  #prefetchCooldown = 0;
  /** Since when its claims are refused for their token. */
  #refusedSince: number | undefined;
  /** Whether `run` is under way. */
  #isRunning = false;
  /** Ends the process, if a signal has stopped this worker. */
  #endProcess: (() => Promise<void>) | undefined;

  /** Call `run` to start it. Only `App` passes `tasks`. */
  constructor(
    queues: string | string[], work: (job: Claimed) => unknown, options: WorkerOptions = {}, tasks?: ReadonlyMap<string, { queue: string }>,
  ) {
    this.#warn = warnerOf(options.onWarning ?? options.client?.warn);
    if (!tasks) checkOptions(options, { ...RUN_OPTIONS, types: "any", client: "any", ...WORKFLOW_OPTIONS }, "new Worker", this.#warn);
    if (typeof work !== "function") throw new TypeError("a worker needs a function: `new Worker(queue, async (job) => …, options)`");
    if (isGenerator(work)) throw new TypeError("the worker's function is a generator (`function*`): use a regular or async function");
    this.#queues = typeof queues === "string" ? [queues] : queues;
    this.#options = options;
    this.#concurrency = checkedNumber("concurrency", options.concurrency ?? 1, 1);
    this.#drainMs = checkedNumber("drainMs", options.drainMs ?? Infinity);
    this.#tasks = tasks;
    this.client = options.client ?? new Client({ onWarning: this.#warn });
    const changed = changedOf(options);
    const run = options.workflow === true ? (job: Claimed): unknown => job.runWorkflow(() => work(job), changed) : work;
    this.#work = options.dependencies === true && !tasks ? withOmittedResults(run, this.client) : run;
    // BullMQ's workers start by themselves.
    if (hasRun === undefined) platform.beforeExit(() => { if (!hasRun) this.#warn("a worker was created but never started; call `await worker.run()`"); });
    hasRun ??= false;
  }

  /** Claims nothing more. `run` ends when the jobs that are under way have, or `drainMs` is over. */
  stop(): void {
    this.#stopping.abort();
  }

  /**
   * Works until it is stopped: in Node, by SIGTERM and Ctrl-C as well. A second signal requeues the running jobs,
   * uncounted, and ends the program. Jobs with `maxAttempts: 1` fail instead.
   */
  run(): Promise<void>;
  async run(options?: object): Promise<void> {
    hasRun = true;
    if (options?.constructor === Object) throw new TypeError("worker.run() takes no options; pass them to `new Worker` or `app.worker`");
    let [hasStarted, cleanup]: [boolean, Promise<void>?] = [false];
    const cleanUp = (): Promise<void> => (cleanup ??= this.#cleanUp(hasStarted));
    const leave = platform.registerWorker({
      handlesSignals: this.#options.handleSignals ?? true,
      stop: (signal, endProcess) => {
        this.#endProcess = endProcess;
        const count = this.#underWay.size;
        if (count > 0) this.#warn(`${signal}: waiting for running jobs (${count}). A second ${signal} requeues them and exits.`);
        this.stop();
      },
      requeue: async () => {
        await this.#requeueRunning();
        await finishesWithin(HANDLER_TIMEOUT, cleanUp());
      },
      leave: () => {
        this.client.leave();
        this.#logExit();
      },
      warn: (message, error, { job }) => {
        if (!(error instanceof Suspended)) this.#warn(`${message}: ${this.client.masked(described(error))}`, fieldsOf(job));
      },
    });
    this.#isRunning = true;
    try {
      if (this.#options.onStart) await this.#options.onStart();
      hasStarted = true;
      await this.#start();
      const refused = await this.#claimAndWork();
      if (refused instanceof Error && this.#underWay.size > 0) this.#warn(`can't claim jobs; stopping after the running ones: ${refused.message}`);
      if (!(await finishesWithin(this.#drainMs, this.#end()))) await (this.#endProcess ?? (() => this.#requeueRunning()))();
      if (refused !== undefined) throw refused as Error;
    } finally {
      this.#isRunning = false;
      this.#ended.abort();
      await cleanUp().finally(async () => {
        // Node reports the last job's unhandled rejections only now, and they must not end the process.
        await new Promise<void>((resolve) => { platform.soon(resolve); });
        leave();
        if (this.#options.client === undefined) await this.client.close();
      });
    }
  }

  async #start(): Promise<void> {
    const { types, livenessFile, onInfo = this.client.onInfo } = this.#options;
    if (livenessFile) {
      await platform.touch(livenessFile).catch((error: unknown) => {
        throw new TypeError(`can't write livenessFile; choose a path in an existing, writable folder (${String(error)})`);
      });
      void this.#reportLiveness(livenessFile);
    }
    // JavaScript callers may pass no queues.
    const [queues, tasks] = [[this.#queues].flat().filter(Boolean), [...(this.#tasks ?? [])]];
    warnerOf(onInfo ?? platform.info)(startupLine(this.client, queues, [types ?? tasks.map(([type]) => type)].flat(), this.#concurrency));
    new Stopwatch().pause(this.#options.burst ? BURST_QUEUE_CHECK_AFTER : QUEUE_CHECK_AFTER, this.#ended.signal)
      // Without the scope `read`, the check leaves a refusal in the audit log.
      .then(() => (this.#hasHadJob ? [] : queueWarnings(this.client, queues, tasks.map(([, { queue }]) => queue), this.#ended.signal)))
      .then((warnings) => { for (const warning of warnings) this.#warn(warning); }, () => undefined);
    await this.client.addWorker(this, this.#concurrency, this.#stopping.signal);
  }

  /** Touches the file while the event loop runs, unless all slots are taken by functions that ignore the loss of their jobs. */
  async #reportLiveness(file: string): Promise<void> {
    while (this.#isRunning) {
      // A lease that has `expired` is the result of an outage.
      const stuck = [...this.#underWay.keys()].filter(({ lost }) => lost === "lost" || lost === "cancel_requested");
      const waiting = new Stopwatch().pause(LIVENESS_INTERVAL, this.#ended.signal);
      if (stuck.length < this.#concurrency) {
        await platform.touch(file).catch((error: unknown) => { warnOnce(`can't update livenessFile: ${String(error)}`, this.#warn); });
      }
      await waiting;
    }
  }

  /** Names the jobs that `process.exit` or an uncaught error interrupts. */
  #logExit(): void {
    const message = "the process exited while the job was running";
    // A job is listed only after its function's first `await`.
    for (const job of new Set([...this.#underWay.keys(), currentJob()])) {
      if (job?.onFinalFailure !== this.#logFailure) continue;
      if (job.isHeld && job.isLastAttempt && !job.mayResume) this.#logFailure(job, new Error(message));
      else if (job.isHeld) this.#warnOf(job, message);
    }
  }

  async #cleanUp(hasStarted: boolean): Promise<void> {
    // The flush doesn't wait for `onStop`, which may outlast the process.
    const flushing = this.client.tracer?.flush();
    const leaving = this.client.removeWorker(this);
    try {
      if (hasStarted) await this.#options.onStop?.();
    } finally {
      await Promise.all([this.client.flushOutput(), leaving]);
      if (flushing) await finishesWithin(FLUSH_TIMEOUT, Promise.all([flushing, this.client.tracer?.flush()]));
    }
  }

  readonly #logFailure = (job: Claimed, error: unknown): void => {
    const logging = logFailure(job, error, this.client, this.#options.onError ?? this.client.onError);
    void this.#track(finishesWithin(HANDLER_TIMEOUT, logging).then((hasFinished) => {
      if (!hasFinished) this.#warnOf(job, `failed permanently, and \`onError\` is still running after ${HANDLER_TIMEOUT} ms`);
    }));
  };

  async #logLost(job: Claimed, thrown?: unknown): Promise<void> {
    const error = await errorOfLost(job, thrown, this.client);
    if (error !== undefined) this.#logFailure(job, error);
  }

  #warnOf({ job }: Claimed, message: string): void {
    this.#warn(`job ${job.id} (${job.type}): ${message}`, fieldsOf(job));
  }

  /** Works until it is told to stop, or its claims are refused: then it returns why. */
  async #claimAndWork(): Promise<unknown> {
    const { signal } = this.#stopping;
    const ready: Claimed[] = [];
    let claiming: Promise<void> | undefined;
    let refused: unknown;
    let wake = (): void => undefined;
    let isRequeuing = false;
    const runState = this.#options.killWhenBlocked === true ? RunState.TakenStrictly : RunState.Taken;
    signal.addEventListener("abort", () => { wake(); });
    const pauses = new PauseTracker(() => { wake(); });
    const freeCapacity = (): number => this.#concurrency + this.#prefetch - this.#underWay.size - ready.length;
    const keep = (claimed: Promise<Claimed[]>): void => {
      const take = async (jobs: Claimed[]): Promise<void> => {
        const freeSlots = this.#concurrency - this.#underWay.size - ready.length;
        // If one of those that must not wait has no slot, all of them are requeued: the others would wait for its release.
        const isCrowded = jobs.some((job, at) => at >= freeSlots && !mayWait(job));
        const surplus: Claimed[] = [];
        for (const job of jobs) {
          this.#prefetchCooldown = mayWait(job) ? Math.max(this.#prefetchCooldown - 1, 0) : PREFETCH_COOLDOWN_JOBS;
          (isCrowded && !mayWait(job) ? surplus : ready).push(job);
        }
        // No job begins meanwhile: one that ends the process would take these along.
        isRequeuing = surplus.length > 0;
        if (isRequeuing) await finishesWithin(REQUEUE_TIMEOUT, requeue(surplus, { reason: BUSY, unstarted: true }));
        isRequeuing = false;
        claiming = undefined;
      };
      // After a refusal `claiming` stays set, so that no other claim follows.
      claiming = claimed.then(take, (error: unknown) => { refused = error; }).finally(() => { wake(); });
    };
    const end = async (job: Claimed, how: JobOutcome): Promise<void> => {
      // The job keeps its slot until its share or queue is paused.
      if ("error" in how && hasPause(how)) return this.#reportWithRetries(job, how);
      // The job still counts as under way. So without free capacity, the worker would now claim one job, for the slot of this one.
      const wouldClaimOne = claiming === undefined && !pauses.isUnderWay && freeCapacity() === 0 && !signal.aborted;
      if (wouldClaimOne && job.isHeld) keep(this.#endAndClaim(job, how));
      else await this.#report(job, how);
    };
    const mayBegin = (): boolean => !isRequeuing && !pauses.isUnderWay && !signal.aborted && this.#underWay.size < this.#concurrency;
    while (!signal.aborted && refused === undefined) {
      const woken = new Promise<void>((resolve) => { wake = resolve; });
      for (const [reason, paused] of pauses.takeFrom(ready, claiming)) {
        if (paused.length > 0) void this.#track(requeue(paused, { reason, unstarted: true }));
      }
      while (mayBegin()) {
        const job = ready.shift();
        if (job === undefined) break;
        if (!job.begin(runState)) {
          void this.#track(finishIfCancelled(job));
          // It has waited too long, so the jobs aren't as short as they were.
          this.#meanDurationMs = Math.max(this.#meanDurationMs, PREFETCH_WINDOW * 10);
          continue;
        }
        job.onFinalFailure = this.#logFailure;
        job.draining = signal;
        job.onPause = (call, fields) => { pauses.add(job, call, fields); };
        const doing = this.#do(job, end).finally(() => {
          this.#underWay.delete(job);
          wake();
        });
        this.#underWay.set(job, doing);
      }
      // Two claims share the buffer. If a large and a small one alternated, the same queue could always get the small one.
      const most = Math.min(freeCapacity(), this.#tasks && this.#queues.length > 1 ? this.#concurrency + Math.floor(this.#prefetch / 2) : Infinity);
      if (claiming === undefined && !pauses.isUnderWay && most > 0) keep(this.#claim(most));
      await woken;
    }
    await claiming;
    await requeue(ready, { reason: STOPPING, unstarted: true });
    return refused;
  }

  /** Waits for the jobs that are under way. */
  async #end(): Promise<void> {
    await Promise.all(this.#underWay.values());
    while (this.#reports.size > 0) await Promise.all(this.#reports);
  }

  async #requeueRunning(): Promise<void> {
    const held = Array.from(this.#underWay.keys()).filter((job) => job.isHeld);
    // A job with one attempt must not run twice.
    const end = (job: Claimed): Promise<void> => (job.job.raw["max_attempts"] === 1 ? job.interrupt(INTERRUPTED) : job.release(0, { reason: STOPPING }));
    await finishesWithin(REQUEUE_TIMEOUT, Promise.allSettled(held.map(end)));
    for (const job of held) job.lose("released");
  }

  /** How many jobs may wait for a slot. Only short ones do: longer ones could run elsewhere meanwhile. */
  get #prefetch(): number {
    const prefetch = Math.floor((this.#concurrency * PREFETCH_WINDOW) / Math.max(this.#meanDurationMs, 0.001));
    return this.#prefetchCooldown > 0 ? 0 : Math.min(prefetch, PREFETCH_MAX);
  }

  /** Which jobs the worker claims. */
  get #claimOptions(): NextClaimOptions {
    const { types, leaseMs, capacity, rank, dependencies } = this.#options;
    return { queues: this.#queues, types, leaseMs, capacity, rank, dependencies, mustBegin: true };
  }

  /** Waits for jobs, through whatever happens to the servers. */
  async #claim(max: number): Promise<Claimed[]> {
    const { signal } = this.#stopping;
    const onOutage = (error: Error): void => { this.#warn(`can't claim jobs, retrying: ${error.message}`); };
    const [{ burst = false }, since] = [this.#options, (this.#failingSince ??= performance.now())];
    try {
      // A burst always names its types, or jobs without a task could keep it running.
      const lists = burst && this.#tasks && !this.#options.types ? typeLists([...this.#tasks.keys()]) : [undefined];
      const types = burst ? lists[this.#emptyClaims % lists.length] : this.#typeLists.shift();
      // After a refusal the claim doesn't wait, so that the worker knows at once that its new token is good.
      const waits = (burst || types === undefined) && this.#refusedSince === undefined;
      // An unreported job may still unblock others.
      const mayBeLast = burst && waits && this.#underWay.size + this.#reports.size === 0;
      const waitMs = mayBeLast ? BURST_LAST_WAIT : waits ? (burst ? BURST_CLAIM_WAIT : CLAIM_WAIT) : 0;
      const jobs = await this.client.claim({ ...this.#claimOptions, ...(types && { types }), max, waitMs, signal, onOutage });
      if (jobs.length === 0) this.#emptyClaims += 1;
      else this.#hasHadJob = true;
      this.#idleClaims = mayBeLast && jobs.length === 0 ? this.#idleClaims + 1 : 0;
      if (this.#idleClaims >= lists.length) this.stop();
      this.#refusedSince = this.#failingSince = undefined;
      return jobs;
    } catch (error) {
      if (signal.aborted) return [];
      if (error instanceof ApiError && error.code === "unauthorized") this.#awaitToken(error);
      else if (!(error instanceof QuorateError) || (error instanceof ApiError && !error.retryable)) throw error;
      else if (burst && performance.now() - since >= BURST_OUTAGE_MAX) throw error;
      else onOutage(error);
      await pause(RETRY_DELAY);
      return [];
    }
  }

  /** Throws the refusal unless the token's file may still get another token: for a moment, and while functions run. */
  #awaitToken(refusal: ApiError): void {
    if (!this.client.hasTokenFile) throw refusal;
    if (this.#refusedSince === undefined) this.#warn(`the access token was rejected; waiting for a new one in QUEUE_ACCESS_TOKEN_FILE: ${refusal.message}`);
    this.#refusedSince ??= performance.now();
    if (this.#underWay.size === 0 && performance.now() - this.#refusedSince >= TOKEN_ROTATION_TIMEOUT) throw refusal;
  }

  /** Ends a job and claims the next one with the same call. If that fails, the report goes on without a claim. */
  async #endAndClaim(job: Claimed, how: JobOutcome): Promise<Claimed[]> {
    // A job that was prefetched begins first.
    await new Promise<void>((resolve) => { platform.soon(resolve); });
    try {
      return await job.endAndClaim(how, this.#claimOptions);
    } catch {
      void this.#report(job, how);
      return [];
    }
  }

  /** Runs the function for a job, and hands over how it ended. */
  async #do(job: Claimed, end: (job: Claimed, how: JobOutcome) => Promise<void>): Promise<void> {
    if (this.#tasks?.has(job.job.type) === false) {
      if (this.#typeLists.length === 0 && !this.#options.types) this.#typeLists = typeLists([...this.#tasks.keys()]);
      await job.finish();
      return releaseWithoutTask(job, this.#warn);
    }
    const begun = performance.now();
    const how = await new Promise<JobOutcome | undefined>((resolve) => { void this.#call(job, resolve); });
    const lasted = performance.now() - begun;
    // One slow job among many short ones says little.
    const counts = Math.min(lasted, this.#meanDurationMs * 4 + 0.1);
    this.#meanDurationMs = this.#meanDurationMs === Infinity ? lasted : this.#meanDurationMs * 0.9 + counts * 0.1;
    if (how === undefined) void this.#track(this.#logLost(job));
    else if (!job.isSettled) await end(job, how);
  }

  /** Calls the function, and tells how it ended; or `undefined` if it runs on after its time limit, because nothing can stop it. */
  async #call(job: Claimed, onEnd: (how: JobOutcome | undefined) => void): Promise<void> {
    let late: ReturnType<typeof setTimeout> | undefined;
    const check = (isFirst: boolean): void => {
      if (job.isSettled || job.lost === "released" || !this.#isRunning) return;
      const { isOverdue } = job;
      const message = isOverdue ? "time limit reached and slot freed" : LOSSES[job.lost ?? "lost"];
      if (isOverdue || isFirst) this.#warnOf(job, `${message}, but the function is still running; pass \`job.signal\` to the calls that it awaits`);
      if (isOverdue) onEnd(undefined);
      else late = setTimeout(check, ABORT_TIMEOUT, false);
    };
    job.onLose = () => { late = setTimeout(check, ABORT_TIMEOUT, true); };
    try {
      const result = await job.enter(() => this.#work(job));
      job.checkCalls();
      onEnd({ result });
    } catch (thrown) {
      const saving = job.beforeFailure();
      if (saving) await saving;
      onEnd(failureOf(thrown));
    } finally {
      const stopReport = job.finish();
      if (stopReport) void this.#track(stopReport);
      clearTimeout(late);
    }
  }

  /** Reports the end of a job while the next one runs, unless too many reports are under way. */
  async #report(job: Claimed, how: JobOutcome): Promise<void> {
    const report = this.#track(this.#reportWithRetries(job, how));
    if (this.#reports.size > REPORTS_MAX) await report;
  }

  /** Keeps the worker from ending before these calls have. */
  #track(calls: Promise<void>): Promise<void> {
    const report = calls.finally(() => this.#reports.delete(report));
    this.#reports.add(report);
    return report;
  }

  /** Reports until a server acknowledges it, or the job is lost. */
  async #reportWithRetries(job: Claimed, how: JobOutcome): Promise<void> {
    let refusals = 0;
    while (job.lost === undefined) {
      try {
        await ("error" in how ? job.fail(how.error, how) : job.complete(how.result));
        return;
      } catch (error) {
        const message = error instanceof Error ? error.message : String(error);
        if (error instanceof ApiError && error.code === "stale_token") break;
        if (error instanceof ApiError && error.code === "unauthorized") {
          // The token's file may get another token: a token's name is free only once it is revoked.
          if (refusals++ < 3) {
            await pause(RETRY_DELAY);
            continue;
          }
          // No report can pass. The job isn't at fault, and runs again when its lease ends.
          this.#warnOf(job, `can't report the outcome: ${message}`);
          this.client.drop(job);
          job.lose("lost");
          return;
        }
        if (!(error instanceof QuorateError) || (error instanceof ApiError && !error.retryable)) {
          how = { error: `the server rejected the outcome: ${message}`, retry: false, thrown: undefined };
        }
        this.#warnOf(job, `can't report the outcome yet, retrying: ${message}`);
        await pause(RETRY_DELAY);
      }
    }
    this.#warnOf(job, `${LOSSES[job.lost ?? "lost"]}; the outcome of this attempt is discarded`);
    await this.#logLost(job, "error" in how ? how.thrown : undefined);
  }
}

redirectProperties(Worker.prototype, "worker", {
  on: "the option `onError` for final failures, or `app.around(async (job, next) => …)` for every attempt",
  close: "`worker.stop()`, and await the promise of `worker.run()`",
});

/** Whether a job may wait for a slot. On its last attempt it would fail if the process died, though it never ran. */
function mayWait({ isLastAttempt, job: { raw } }: Claimed): boolean {
  return !(isLastAttempt || Number(raw["lease_ms"]) < LEASE_MIN);
}

/** Requeues jobs that this worker hasn't begun. */
async function requeue(jobs: Claimed[], options: ReleaseOptions): Promise<void> {
  await Promise.allSettled(jobs.map((job) => (job.isHeld ? job.release(0, options) : finishIfCancelled(job))));
}

/** Tells the servers that a job won't begin, if it was cancelled. */
async function finishIfCancelled(job: Claimed): Promise<void> {
  if (job.lost === "cancel_requested") await job.finish();
}

/** Whether something is over in time. */
async function finishesWithin(ms: number, doing: Promise<unknown>): Promise<boolean> {
  if (ms === Infinity) return doing.then(() => true);
  let timer: ReturnType<typeof setTimeout> | undefined;
  const late = new Promise<boolean>((resolve) => { timer = setTimeout(resolve, Math.min(ms, 2 ** 31 - 1), false); });
  try {
    return await Promise.race([doing.then(() => true), late]);
  } finally {
    clearTimeout(timer);
  }
}
