// The queue, for programs.

import { platform } from "#platform";

import { AddWarnings } from "./add-warnings.js";
import { Added, type WaitOptions } from "./added.js";
import { Batcher } from "./batches.js";
import { asChanges, type JobChanges } from "./changes.js";
import type { ChildJob } from "./child-items.js";
import { Claimed, currentJob } from "./claimed.js";
import { asClaim, type ClaimOptions, type NextClaimOptions } from "./claims.js";
import { readOmitted } from "./dependencies.js";
import { ApiError, type ErrorBody } from "./errors.js";
import { FailedAttempts, lastFailureOf } from "./failed-attempts.js";
import { rethrowWithOptionNames, withOptionNames } from "./field-names.js";
import { asQuery, asWhere, errorGroupOf, type ErrorGroup, type JobFilter } from "./filters.js";
import { checkAddArguments, redirectMethods, redirectProperties } from "./foreign-members.js";
import {
  newRunStates, RunState, runStateAt, setIfOpen, type HeartbeatCommand, type HeldLease, type LostLease, type SharedRunStates,
} from "./heartbeat-messages.js";
import { newId } from "./ids.js";
import { Batch, startBatch, type BatchOptions } from "./job-batch.js";
import { jobOf } from "./job-reader.js";
import { asItems, asSent, hasEnded, idsOf, type Job, type JobOptions, type Json, type NewJob, type RawJob } from "./jobs.js";
import { warnerOf, warnOnce, type ErrorHandler, type WarningHandler } from "./logs.js";
import { LongPollLimiter } from "./long-polls.js";
import { checkOptions, type OptionTypes } from "./option-names.js";
import { checkedJson, checkedNumber, pathSegment, toApiFields } from "./options.js";
import { readOutput, type LogsOptions } from "./output-reader.js";
import { OUTPUT_FLUSH_TIMEOUT } from "./output-sender.js";
import { afterDependencies } from "./pending-adds.js";
import type { HeartbeaterHandle } from "./platform/platform.js";
import { Presence } from "./presence.js";
import { asSettings, queueOf, queuePath, type Queue, type QueueSettings } from "./queues.js";
import { lacksResult, resultRemoved } from "./results.js";
import { savedOf, type Saved, type Stored } from "./saved.js";
import { asSchedule, pathOf, scheduleOf, type RawSchedule, type Schedule, type ScheduleOptions } from "./schedules.js";
import { masked } from "./secrets.js";
import { ServerPool, type CallOptions } from "./servers.js";
import { now, pause } from "./stopwatch.js";
import { tracedSend, type Tracer } from "./tracer.js";

/** How long one request waits for a job, ms: the servers' longest. */
const WAIT_MAX = 60_000;
/** How long the first request waits for the end of a job, and the longest, ms. Each response shows the failed attempts. */
const WAIT_SLICE_MIN = 1000;
const WAIT_SLICE_MAX = 15_000;
/** How long the release of a cancelled job is repeated, ms. Without it, the job's followers wait for the end of its lease. */
const CANCELLED_RELEASE_TIMEOUT = 5000;
/** How long ends of jobs are gathered before the heartbeater is notified, ms. */
const DROP_BATCH_DELAY = 50;
/** The same once jobs have output, whose last piece is sent only after that notification, ms. */
const OUTPUT_DROP_BATCH_DELAY = 10;
/** How many jobs `waitAll` asks for at a time. */
const WAITING_MAX = 64;
/** The most entries of one response. */
const PAGE_MAX = 1000;

/** The options of a client. */
export interface ClientOptions {
  /** Base URLs of servers, also comma-separated. They may have a proxy's path. By default those in `QUEUE_ADDR`. */
  addresses?: string | string[];
  /**
   * The access token. By default `QUEUE_ACCESS_TOKEN`, or the token in the file `QUEUE_ACCESS_TOKEN_FILE`, which is read again
   * when a server refuses the token.
   */
  accessToken?: string;
  /**
   * The file with the CA's certificate (PEM) if a proxy ends HTTPS, or `system` for the CAs of the operating system. By default
   * what stands in `QUEUE_CA_FILE`.
   */
  caFile?: string;
  /** How long one call may take in all, with its repeats: 30,000. */
  timeoutMs?: number;
  /** How long a call goes on while no server is reached at all: 3,000. */
  patienceMs?: number;
  /** Its name as a worker. */
  nodeId?: string;
  /** Receives warnings, including those of its workers; by default `console.warn`. */
  onWarning?: WarningHandler;
  /** The default `onError` of its workers. */
  onError?: ErrorHandler;
  /** The default `onInfo` of its workers. */
  onInfo?: (message: string) => void;
}

/** The options that an app passes on to its client. */
export const CLIENT_OPTIONS: OptionTypes<ClientOptions> = {
  addresses: "any", accessToken: "any", caFile: "any", timeoutMs: "any", patienceMs: "any", nodeId: "any",
  onWarning: "function", onError: "function", onInfo: "function",
};

/** Checks the arguments of `new App` or `new Client`. An ignored address would send jobs to the default cluster. */
export function checkSettings([options, more]: unknown[], types: OptionTypes, what: string): void {
  if (Array.isArray(options) || options instanceof URL || (typeof options === "string" && (options.includes(":") || more !== undefined))) {
    throw new TypeError(`${what} takes only an object of options, as in \`${what}({ addresses: "http://127.0.0.1:8770" })\``);
  }
  checkOptions(options, types, what, (options as ClientOptions | undefined)?.onWarning);
}

/** How jobs are listed. */
export interface ListOptions {
  /** The most jobs: all by default. */
  limit?: number;
  /** Which job comes first: `oldest`. */
  order?: "oldest" | "newest";
  /** Leaves out payloads and results: false. */
  brief?: boolean;
}

/** In `App.inline`: the client of each app that runs its tasks in place. No call from there reaches a real server. */
export const inlining = platform.newContext<ReadonlyMap<object, Client>>();

/** Which calls may wait at a server now, of all clients together. */
const WAIT_LIMITER = new LongPollLimiter(platform.waits.ends);
const CLAIM_LIMITER = new LongPollLimiter(platform.waits.jobs);

/** How something is done to many jobs. */
export interface BulkOptions {
  /** Only counts the jobs: false. */
  dryRun?: boolean;
}

/** The options of a retry. */
export interface RetryOptions {
  /** Runs the job even if its dependencies didn't complete: false. */
  ignoreDependencies?: boolean;
  /** Forgets the job's steps, checkpoint and waits: false, so the job resumes. */
  fresh?: boolean;
  /** Forgets this step or wait, and all that the job saved later. */
  from?: string;
  /** Runs these failed steps or child sets again, and keeps all else. */
  only?: string | readonly string[];
  /** Retries even a completed job, or if that could undo a compensation, such as a refund: false. */
  force?: boolean;
}

/** The queue. Calls that run at the same time share requests: one client serves a whole program. */
export class Client {
  /** Its name as a worker. */
  readonly nodeId: string;
  /** Says something in the log. For `Claimed`. */
  readonly warn: WarningHandler;
  /** The option of this name. For `Worker`. */
  readonly onError: ErrorHandler | undefined;
  /** The option of this name. For `Worker`. */
  readonly onInfo: ClientOptions["onInfo"];
  readonly #presence: Presence = new Presence(this);
  readonly #servers: ServerPool;
  readonly #adds: Batcher<Record<string, unknown>>;
  readonly #completes: Batcher<Record<string, unknown>>;
  readonly #addWarnings = new AddWarnings((message) => { this.warn(message); });
  readonly #held = new Map<number, Claimed>();
  /** What has ended, and the heartbeater doesn't know of yet. */
  readonly #gone: number[] = [];
  #heartbeater: HeartbeaterHandle | undefined;
  /** Whether the heartbeater may have unsent output. */
  #hasOutput = false;
  /** Until this time, the ends of jobs are gathered even if their output waits for them. */
  #gathersUntil = 0;

  constructor(options: ClientOptions = {}, ...extra: never[]) {
    checkSettings([options, ...extra], CLIENT_OPTIONS, "new Client");
    const { addresses, accessToken, caFile, timeoutMs = 30_000, patienceMs = 3000, nodeId, onWarning } = options;
    this.#servers = new ServerPool(addresses, { accessToken, caFile }, timeoutMs, patienceMs);
    this.nodeId = nodeId ?? `${platform.host()}-${newId().slice(-6)}`;
    this.warn = warnerOf(onWarning);
    this.onError = options.onError;
    this.onInfo = options.onInfo;
    this.#adds = new Batcher((items) => this.#send("/work/add_batch", `"atomic":false,`, items), timeoutMs);
    this.#completes = new Batcher((items) => this.#send("/work/complete_batch", "", items));
  }

  /** The URLs of its servers, starting with the one that responded last. For logs and spans. */
  get serverUrls(): string[] {
    return this.#target.shownUrls;
  }

  /** Makes its spans. For `quorate/otel`. */
  get tracer(): Tracer | undefined {
    return this.#servers.tracer;
  }

  set tracer(tracer: Tracer | undefined) {
    this.#servers.tracer = tracer;
  }

  /** Ends what it keeps running. Jobs that it still holds go to others when their leases end. */
  async close(): Promise<void> {
    const [heartbeater, flushing] = [this.#heartbeater, this.flushOutput()];
    this.#held.clear();
    this.#heartbeater = undefined;
    await flushing;
    await heartbeater?.close();
  }

  /** Makes any call of the HTTP API. A call that changes something needs its identity in the body. */
  async call(method: string, path: string, body?: Record<string, unknown>, options?: CallOptions): Promise<Record<string, unknown>> {
    this.#checkInline();
    checkOptions(options, { waitsMs: "any", signal: "any", onOutage: "function", throwsShortage: "boolean" }, "call", this.warn);
    return this.#target.call(method, path, body === undefined ? "" : JSON.stringify(body), options);
  }

  /** Adds a job. `payload` is any JSON of up to 1 MiB. */
  add(payload?: unknown, options?: JobOptions): Promise<Added>;
  async add(payload?: unknown, options: JobOptions = {}, extra?: unknown): Promise<Added> {
    checkAddArguments(options, extra, "`client.add(payload, { type: name, ...options })`", this.warn);
    this.#checkInline();
    const body = asSent(payload, options) as RawJob;
    body.work_id = options.id ?? newId();
    // With `replace`, an older payload must not overtake a newer one.
    const key = body["on_duplicate"] === "replace" ? (body["unique"] as string | undefined) : undefined;
    const isRelated = (body["depends_on"] ?? body["group"] ?? body["unique"]) !== undefined;
    const response = await tracedSend(this, [body], () => {
      const item = JSON.stringify(body);
      // No job can depend on a generated id yet.
      if (options.id === undefined && options.dependsOn === undefined) return this.#adds.put(item, { key, isRelated });
      return afterDependencies([body], (isOrdered) => this.#adds.put(item, { key, isRelated, isOrdered }), this.#adds);
    });
    return this.#added(body, response);
  }

  /** Adds up to 1000 jobs atomically: all or none. They may depend on each other by their `id`. */
  async addBatch(jobs: Iterable<NewJob>): Promise<Added[]> {
    this.#checkInline();
    const items = asItems(jobs);
    if (items.length === 0) return [];
    const response = await tracedSend(this, items, () => {
      const body = JSON.stringify({ items });
      return afterDependencies(items, () => this.#target.call("POST", "/work/add_batch", body).catch(rethrowWithOptionNames));
    });
    return (response["items"] as RawJob[]).map((added, index) => this.#added(items[index] as RawJob, added));
  }

  /**
   * Adds up to 1,000,000 jobs as a batch, which ends when they all have. Returns once they are added, and waits for free space
   * meanwhile. Unlike `addBatch`, it isn't atomic: after an error or a crash, repeat it with the same `id`.
   */
  startBatch<Result = Json>(jobs: Iterable<ChildJob<Result>> | AsyncIterable<ChildJob<Result>>, options: BatchOptions = {}): Promise<Batch<Stored<Result>>> {
    return startBatch(this, jobs, options);
  }

  /** The batch with this id. It sends no request. */
  batch<Result = Json>(id: string): Batch<Stored<Result>> {
    return new Batch(this, id);
  }

  #added(body: RawJob, response: Record<string, unknown>): Added {
    this.#addWarnings.hint(response);
    if (response["duplicate"] === true && body["unique"] !== undefined) {
      const caller = currentJob();
      if (caller?.isHeld && caller.id === response["work_id"]) this.#addWarnings.mergedIntoCaller(caller.id);
    }
    // A merged add has the id of the other job.
    return new Added(this, (response["work_id"] as string | undefined) ?? body.work_id, response["duplicate"] === true);
  }

  /** Adds a job for each payload, with the same options. */
  addAll(payloads: Iterable<unknown>, options: Omit<JobOptions, "id"> = {}): Promise<Added[]> {
    const all = Array.from(payloads);
    if (["name", "data", "opts"].every((key) => key in (Object(all[0]) as object))) {
      warnOnce("addAll takes payloads, so `name` and `opts` have no effect; use `addBatch([{ type, payload, ...options }])`", this.warn);
    }
    return Promise.all(all.map((payload) => this.add(payload, options)));
  }

  /** A job as it stands; `undefined` when there is none of that id. */
  async get(id: string): Promise<Job | undefined> {
    const raw = await this.#find(jobPath("get", id));
    return raw && jobOf(raw as RawJob);
  }

  /** A job once it has ended. Warns of its failed attempts meanwhile. Throws when it has not ended within `timeoutMs`. */
  async wait(id: string, options: WaitOptions = {}): Promise<Job> {
    checkOptions(options, { timeoutMs: "any", signal: "any" }, "wait and result", this.warn);
    const { timeoutMs = Infinity, signal } = options;
    const until = now() + checkedNumber("timeoutMs", timeoutMs);
    const failedAttempts = new FailedAttempts(this.warn);
    let hasWarned = false;
    for (let sliceMs = WAIT_SLICE_MIN; ; sliceMs = Math.min(sliceMs * 2, WAIT_SLICE_MAX)) {
      const longest = Math.min(sliceMs, Math.max(until - now(), 0));
      const raw = (await WAIT_LIMITER.take(longest, (waitsMs) =>
        this.#call("GET", `${jobPath("get", id)}?wait_ms=${waitsMs}`, undefined, { waitsMs, signal }),
      )) as RawJob;
      const job = jobOf(raw);
      if (lacksResult(job)) this.warn(resultRemoved(id));
      if (hasEnded(raw.state)) return job;

      failedAttempts.report(job);
      if (job.deadLetterOf !== undefined && !hasWarned) {
        hasWarned = true;
        this.warn(`job ${id} failed in queue ${job.deadLetterOf} and moved to the dead-letter queue ${job.queue}: still waiting for it to end there`);
      }
      if (now() >= until) throw new Error(`job ${id} is still ${job.state} after ${timeoutMs / 1000} s${lastFailureOf(job)}; see \`queue why ${id}\``);
    }
  }

  /** All these jobs once they have ended, in their order. `onEnd` receives how many have. */
  async waitAll(jobs: Iterable<string | { id: string }>, onEnd?: (count: number) => void): Promise<Job[]> {
    const ids = idsOf(jobs);
    if (typeof onEnd === "object" && (onEnd as unknown) !== null) throw new TypeError("waitAll takes a callback, not options; for a timeout, use `wait(id, { timeoutMs })`");
    const ended: Job[] = [];
    const ending = new AbortController();
    let [next, count] = [0, 0];
    const follow = async (): Promise<void> => {
      for (let index = next++; index < ids.length; index = next++) {
        ended[index] = await this.wait(ids[index] as string, { signal: ending.signal });
        onEnd?.((count += 1));
      }
    };
    try {
      await Promise.all(Array.from({ length: Math.min(WAITING_MAX, ids.length) }, follow));
    } finally {
      // If one of them is unknown, nobody wants the others any more.
      ending.abort();
    }
    return ended;
  }

  /** Ends a job that has not ended. Its worker is notified. */
  async cancel(id: string): Promise<void> {
    await this.#call("POST", "/work/cancel", { work_id: id });
  }

  /** Puts a job back that has ended. */
  async retry(id: string, given: RetryOptions = {}): Promise<void> {
    checkOptions(given, { ignoreDependencies: "boolean", fresh: "boolean", from: "any", only: "any", force: "boolean" }, "retry", this.warn);
    const { ignoreDependencies, fresh, from, only, force } = given;
    const options = { ...(ignoreDependencies && { ignore_dependencies: true }), ...(fresh && { fresh }), from, only, ...(force && { force }) };
    await this.#call("POST", "/work/retry", { work_id: id, request_id: newId(), ...options });
  }

  /** Ends a sleep that a workflow has reached. A repeat changes nothing. Throws `wrong_state` if the job has no such sleep, or it is over. */
  async wake(id: string, name: string): Promise<void> {
    await this.#call("POST", "/work/wake", { work_id: id, name });
  }

  /**
   * Sends a message to a workflow, before or during its `receive`. `value` is any JSON of up to 256 KiB. Returns false if the job
   * ignores the message, because `key` is among its last 1,000 keys.
   */
  async send(id: string, topic: string, value?: unknown, options: { key?: string | undefined } = {}): Promise<boolean> {
    const body = { work_id: id, topic, value: checkedJson("value", value ?? null), key: options.key ?? newId() };
    toApiFields(options, { key: "key" }, "send");
    const { duplicate } = await this.#call("POST", "/work/send", body);
    // A generated key is known only if this call was repeated.
    return duplicate !== true || body.key !== options.key;
  }

  /** The values that a job has saved; `undefined` when there is no job of that id. */
  async saved(id: string): Promise<Saved | undefined> {
    const raw = await this.#find(jobPath("saved", id));
    return raw && savedOf(raw);
  }

  /** A job's output, of all its attempts. Throws an `ApiError` with the code `not_found` when there is no job of that id. */
  async logs(id: string, options: LogsOptions = {}): Promise<string> {
    checkOptions(options, { tail: "any", last: "boolean" }, "logs", this.warn);
    return readOutput((query) => this.#call("GET", `${jobPath("logs", id)}?${query}`), options);
  }

  /** Deletes a job's output. Returns the servers that didn't respond, and may still have it. */
  async deleteLogs(id: string): Promise<string[]> {
    return (await this.#call("DELETE", jobPath("logs", id)))["unreachable"] as string[];
  }

  /** Changes a job that no worker holds. */
  async change(id: string, { by, ...changes }: JobChanges): Promise<void> {
    await this.#call("POST", "/work/change", { work_id: id, ...asChanges(changes), by, request_id: newId() });
  }

  /** The jobs that the filter finds, read page by page: `for await (const job of client.list({ state: "failed" }))`. */
  async *list(filter: JobFilter = {}, { limit = Infinity, ...options }: ListOptions = {}): AsyncGenerator<Job, void, undefined> {
    const query = new URLSearchParams(asQuery(filter));
    const fields = toApiFields(options, { limit: "limit", order: "order", brief: "brief" }, "a list");
    for (const [name, value] of Object.entries(fields)) query.set(name, String(value));
    for await (const raw of this.#entries<RawJob>("/work/list", "items", query, checkedNumber("limit", limit))) yield jobOf(raw);
  }

  /** How many jobs the filter finds. */
  async count(filter: JobFilter = {}): Promise<number> {
    return Number((await this.#call("GET", `/work/count?${asQuery(filter)}`))["count"]);
  }

  /** What the jobs that the filter finds failed with: the 100 errors that most of them have. */
  async errors(filter: JobFilter = {}): Promise<ErrorGroup[]> {
    const { errors } = await this.#call("GET", `/work/errors?${asQuery(filter)}`);
    return (errors as Record<string, unknown>[]).map(errorGroupOf);
  }

  /** Puts back the jobs that the filter finds, and says how many: those that failed, unless it has a `state`. */
  retryAll(filter: JobFilter, { ignoreDependencies, ...options }: BulkOptions & Omit<RetryOptions, "fresh" | "from" | "only" | "force"> = {}): Promise<number> {
    return this.#doToAll(filter, { do: "retry", ...(ignoreDependencies && { ignore_dependencies: true }) }, options);
  }

  /** Ends the jobs that the filter finds and that have not ended, and says how many. */
  cancelAll(filter: JobFilter, options?: BulkOptions): Promise<number> {
    return this.#doToAll(filter, { do: "cancel" }, options);
  }

  /**
   * Erases the jobs that the filter finds, and says how many: those that failed, unless it has a `state`. With another `state`, it
   * also erases archived jobs. If a server's archive couldn't be searched, it erases the rest, and throws an `ApiError` whose
   * `details` have `unsearched` and `count`. Repeat the call when that server is back.
   */
  discardAll(filter: JobFilter, options?: BulkOptions): Promise<number> {
    return this.#doToAll(filter, { do: "discard" }, options);
  }

  /** Changes the jobs that the filter finds and that no worker holds, and says how many. */
  async changeAll(filter: JobFilter, { by, ...changes }: JobChanges, options?: BulkOptions): Promise<number> {
    return this.#doToAll(filter, { do: "change", change: asChanges(changes), by }, options);
  }

  /** All queues, by name. */
  async queues(): Promise<Queue[]> {
    const found: Queue[] = [];
    for await (const raw of this.#entries<Queue["raw"]>("/queues", "queues")) found.push(queueOf(raw));
    return found;
  }

  /** A queue's settings and counts; `undefined` when there is none of that name. */
  async queue(name: string): Promise<Queue | undefined> {
    const raw = await this.#find(queuePath(name));
    return raw && queueOf(raw);
  }

  /** Changes a queue's settings, or creates the queue. */
  async setQueue(name: string, settings: QueueSettings = {}): Promise<Queue> {
    return queueOf(await this.#call("PUT", queuePath(name), { ...asSettings(settings), request_id: newId() }));
  }

  /** Pauses a queue, also before its first job. It still accepts jobs, and running jobs go on. With `forMs`, it must exist, and resumes itself. */
  async pauseQueue(name: string, options: { forMs?: number } = {}): Promise<void> {
    const body = toApiFields(options, { forMs: "for_ms" }, "pauseQueue");
    if (options.forMs === undefined) await this.setQueue(name, { paused: true });
    else await this.#call("POST", `${queuePath(name)}/pause`, { ...body, request_id: newId() });
  }

  /** Resumes a paused queue. */
  async resumeQueue(name: string): Promise<void> {
    await this.#call("POST", `${queuePath(name)}/resume`, { request_id: newId() });
  }

  /** Makes a schedule, or puts this one in its place. */
  async setSchedule(name: string, options: ScheduleOptions): Promise<Schedule> {
    const { schedule } = await this.#call("PUT", pathOf(name), { ...asSchedule(options), request_id: newId() });
    return scheduleOf(schedule as RawSchedule);
  }

  /** All schedules, by name. */
  async schedules(): Promise<Schedule[]> {
    const found: Schedule[] = [];
    for await (const raw of this.#entries<RawSchedule>("/schedules", "schedules")) found.push(scheduleOf(raw));
    return found;
  }

  /** A schedule with so many of its coming times, 1 to 100; `undefined` when there is none of that name. */
  async schedule(name: string, options: { times?: number } = {}): Promise<Schedule | undefined> {
    checkOptions(options, { times: "any" }, "schedule", this.warn);
    const response = await this.#find(`${pathOf(name)}?times=${checkedNumber("times", options.times ?? 1)}`);
    return response && scheduleOf(response["schedule"] as RawSchedule);
  }

  /** Has a schedule add no jobs until it is resumed. */
  async pauseSchedule(name: string): Promise<void> {
    await this.#call("POST", `${pathOf(name)}/pause`, { request_id: newId() });
  }

  /** Has a paused schedule go on. */
  async resumeSchedule(name: string): Promise<void> {
    await this.#call("POST", `${pathOf(name)}/resume`, { request_id: newId() });
  }

  /** Adds a schedule's job now. */
  async runSchedule(name: string): Promise<Added> {
    const { work_id: id } = await this.#call("POST", `${pathOf(name)}/run`, { request_id: newId() });
    return new Added(this, id as string, false);
  }

  /** Ends a schedule. The jobs that it has added stay. */
  async deleteSchedule(name: string): Promise<void> {
    await this.#call("DELETE", pathOf(name), { request_id: newId() });
  }

  /** What keeps a job from a worker, in words. */
  async why(id: string): Promise<string[]> {
    const { reasons } = await this.#call("GET", jobPath("why", id));
    return (reasons as { text: string }[]).map((reason) => reason.text);
  }

  /** Claims jobs. Their leases are kept until they are ended, or this program is gone. */
  async claim({ waitMs = 0, signal, onOutage, mustBegin = false, ...options }: ClaimOptions = {}): Promise<Claimed[]> {
    this.#checkInline();
    const which = asClaim({ ...options, max: options.max ?? 1 });
    const until = now() + checkedNumber("waitMs", waitMs);
    // The heartbeater is there when the first job is.
    if (this.#heartbeater === undefined) this.keep({});
    for (;;) {
      const body = { node_id: this.nodeId, request_id: newId(), ...which };
      const longest = Math.min(WAIT_MAX, Math.max(until - now(), 0));
      try {
        const jobs = await this.#claimBy(mustBegin ? body : undefined, options, () =>
          CLAIM_LIMITER.take(longest, (waitsMs) => this.#call("POST", "/work/claim_batch", { ...body, wait_ms: waitsMs }, { waitsMs, signal, onOutage })),
        );
        if (jobs.length > 0 || now() >= until) return jobs;
      } catch (error) {
        if (signal?.aborted) {
          // Nobody will end what it may have been granted just now.
          const granted = this.#hold(await this.#call("POST", "/work/claim_batch", body));
          await Promise.all(granted.map((job) => job.release(0, { reason: "the claim was interrupted", unstarted: true })));
        }
        throw error;
      }
    }
  }

  /**
   * One job after the other, for ever: `for await (const job of client.jobs("mail"))`. A job that the loop has not ended is
   * complete when it asks for the next one. When the loop is left, by `break` or an error, the job is requeued as a lost
   * attempt. `Claimed.do` tells the two apart.
   */
  async *jobs(...queues: string[]): AsyncGenerator<Claimed, never, undefined> {
    for (;;) {
      for (const job of await this.claim({ ...(queues.length > 0 && { queues }), waitMs: WAIT_MAX })) {
        let isLeft = true;
        job.beginByHand();
        try {
          yield job;
          isLeft = false;
        } finally {
          await job.finishByHand();
          if (job.isHeld) await (isLeft ? job.interrupt("the loop exited before the job was finished") : completeOrLose(job));
        }
      }
    }
  }

  /**
   * Makes a call that ends a job, and claims the worker's next job with it. Returns a list of one job, or an empty list. Throws
   * the errors of the call without a claim. For `Claimed`.
   * @internal
   */
  async endAndClaim(
    path: string, body: string, { mustBegin = false, ...options }: NextClaimOptions, onResponse?: (response: unknown) => void,
  ): Promise<Claimed[]> {
    const next = { node_id: this.nodeId, request_id: newId(), ...asClaim(options) };
    return this.#claimBy(mustBegin ? { ...next, max: 1 } : undefined, options, async () => {
      const response = await this.#target.call("POST", path, `${body.slice(0, -1)},"next":${JSON.stringify(next)}}`);
      onResponse?.(response);
      return { items: response["next"] ? [response["next"]] : [] };
    });
  }

  /** @internal Ends a job that is held, by its JSON. For `Claimed`. */
  async settle(body: string, follow?: RawJob[]): Promise<void> {
    const { then = [] } = await (follow ? afterDependencies(follow, () => this.#completes.put(body)) : this.#completes.put(body));
    for (const added of then as Record<string, unknown>[]) this.#addWarnings.hint(added);
  }

  /** @internal Returns a text without the access token. For `Claimed` and `Worker`. */
  masked(text: string): string {
    return masked(text, this.#servers.access.accessToken);
  }

  /** @internal Whether the access token is read from a file, which may get another one. For `Worker`. */
  get hasTokenFile(): boolean {
    return this.#servers.access.tokenFile !== undefined;
  }

  /** @internal Tells the servers that a worker starts. For `Worker`. */
  addWorker(worker: object, concurrency: number, stopping: AbortSignal): Promise<void> {
    this.#checkInline();
    return this.#presence.join(worker, concurrency, stopping);
  }

  /** @internal Tells the servers that a worker has stopped. For `Worker`. */
  removeWorker(worker: object): Promise<void> {
    return this.#presence.leave(worker);
  }

  /** @internal Sends a command to the heartbeater. For `Claimed`. */
  keep(command: HeartbeatCommand): void {
    if (command.expectJobs === false && this.#heartbeater === undefined) return;
    const { urls, access } = this.#target;
    const onLost = (lost: LostLease): void => {
      this.#held.get(lost.token)?.lose(lost.why);
      this.#held.delete(lost.token);
    };
    if (this.#heartbeater === undefined) {
      const settings = { servers: urls, access, nodeId: this.nodeId };
      this.#heartbeater = platform.startHeartbeater(settings, onLost, () => Array.from(this.#held.values(), (job) => leaseOf(job)));
      this.#heartbeater.send({ expectJobs: this.#presence.firstPoll ?? false });
    }
    this.#hasOutput ||= command.output !== undefined;
    this.#heartbeater.send(command);
  }

  /** @internal Waits until the output of the jobs that have ended is stored, for a few seconds at most. For `Worker`. */
  async flushOutput(): Promise<void> {
    if (!this.#hasOutput || this.#heartbeater === undefined) return;
    const [flush, deadline] = [{ runStates: newRunStates(0), index: 0 }, now() + OUTPUT_FLUSH_TIMEOUT];
    this.#heartbeater.send({ drop: this.#gone.slice(), flush });
    while (runStateAt(flush) === RunState.Open && now() < deadline) await pause(10);
  }

  /** @internal Requeues the jobs that its workers haven't begun, and blocks meanwhile. For `Worker`. */
  leave(): void {
    this.#heartbeater?.leave?.();
  }

  /** @internal Lets a job go that has ended. For `Claimed`. */
  drop({ token }: Claimed): void {
    if (!this.#held.delete(token) || this.#gone.push(token) > 1) return;
    const sendGone = (): void => {
      this.#heartbeater?.send({ drop: this.#gone.splice(0) });
    };

    const delay = this.#hasOutput ? OUTPUT_DROP_BATCH_DELAY : DROP_BATCH_DELAY;
    if (this.#hasOutput && now() >= this.#gathersUntil) {
      this.#gathersUntil = now() + delay;
      sendGone();
    } else {
      // A heartbeat that comes too late finds nothing, and nobody minds.
      setTimeout(sendGone, delay);
    }
  }

  /** @internal Tells the servers that a cancelled job has stopped. Never rejects. For `Claimed`. */
  async releaseCancelled({ id, token }: Claimed): Promise<void> {
    this.#held.delete(token);
    this.#heartbeater?.send({ drop: [token] });

    // The usual response is `stale_token`.
    const signal = AbortSignal.timeout(CANCELLED_RELEASE_TIMEOUT);
    await this.call("POST", "/work/release", { work_id: id, token }, { signal }).catch(() => undefined);
  }

  /** Its servers, or the one for tests. The jobs of the others are lost then. */
  get #target(): ServerPool {
    if (this.#servers.turnToTests()) {
      for (const job of this.#held.values()) job.lose("lost");
      void this.close();
    }
    return this.#servers;
  }

  #call(...request: Parameters<Client["call"]>): Promise<Record<string, unknown>> {
    return this.call(...request).catch(rethrowWithOptionNames);
  }

  #checkInline(): void {
    if (inlining.getStore() === undefined || this.#target.isForTests) return;
    throw new TypeError("`inline` reaches no server: read `app.client` inside that app's `inline`, not before it, or use `startServer` of quorate/testing");
  }

  /** Holds the jobs that a call claims. The heartbeater learns of a worker's claim first: it requeues what the worker doesn't begin. */
  async #claimBy(
    ofWorker: Record<string, unknown> | undefined, { max = 1, dependencies }: ClaimOptions,
    sendRequest: () => Promise<Record<string, unknown>>,
  ): Promise<Claimed[]> {
    if (ofWorker === undefined) {
      const jobs = this.#hold(await sendRequest(), dependencies);
      // The jobs are held, so a failed read only leaves its result omitted.
      if (dependencies) for (const job of jobs) await readOmitted(job, this).catch(() => undefined);
      return jobs;
    }
    const claim = { runStates: newRunStates(max), index: 0 };
    this.keep({ claim: JSON.stringify(ofWorker), runStates: claim.runStates });
    try {
      const response = await sendRequest();
      const isTaken = (response["items"] as RawJob[]).length > 0 && setIfOpen(claim, RunState.Taken) === RunState.Open;
      return isTaken ? this.#hold(response, dependencies, claim.runStates) : [];
    } finally {
      setIfOpen(claim, RunState.Over);
    }
  }

  #hold(response: Record<string, unknown>, dependencies = false, runStates?: SharedRunStates): Claimed[] {
    const items = (response["items"] as RawJob[]).filter((raw) => raw["lost"] !== true);
    // A server leaves out an empty list.
    if (dependencies) for (const raw of items) raw["dependencies"] ??= [];
    const jobs = items.map((raw, at) => new Claimed(this, raw, runStates && { runStates, index: at + 1 }));
    for (const job of jobs) this.#held.set(job.token, job);
    if (jobs.length > 0) this.keep({ hold: jobs.map((job, at) => leaseOf(job, at + 1)), runStates });
    return jobs;
  }

  /** The first `limit` entries of a paginated list. */
  async *#entries<Entry>(path: string, field: string, query = new URLSearchParams(), limit = Infinity): AsyncGenerator<Entry> {
    for (let left = limit; left > 0;) {
      query.set("limit", String(Math.min(left, PAGE_MAX)));
      const { [field]: entries, next } = await this.#call("GET", `${path}?${query.toString()}`);
      yield* entries as Entry[];
      if (typeof next !== "string") return;
      left -= (entries as Entry[]).length;
      query.set("after", next);
    }
  }

  /** What there is at a path, if there is anything. */
  async #find(path: string): Promise<Record<string, unknown> | undefined> {
    try {
      return await this.#call("GET", path);
    } catch (error) {
      // An unknown path means a wrong address, and says nothing about the job.
      if (error instanceof ApiError && error.code === "not_found" && !("path" in error.details)) return undefined;
      throw error;
    }
  }

  /** Does something to all jobs that a filter finds, round by round. When it throws, it may have done a part. */
  async #doToAll(filter: JobFilter, action: Record<string, unknown>, options: BulkOptions = {}): Promise<number> {
    const names = { dryRun: "dry_run", ...(action["do"] === "retry" && { ignoreDependencies: "ignore_dependencies" }) };
    const body = { ...action, where: asWhere(filter), ...toApiFields(options, names, `${String(action["do"])}All`) };
    let [count, after]: [number, unknown] = [0, undefined];
    let skipped = 0;
    const unsearched = new Set<string>();
    do {
      const response = await this.#call("POST", "/work/bulk", { ...body, after, request_id: newId() });
      count += Number(response["count"]);
      if (typeof response["stopped"] === "string") {
        // `next` is past the jobs that didn't fit.
        const error = `The queue is full after ${count} jobs: ${response["stopped"]}.`;
        throw new ApiError({ error, code: "queue_full", retryable: true, applied: "unknown", details: { count } });
      }
      skipped += Number(response["skipped"] ?? 0);
      for (const server of (response["unsearched"] ?? []) as string[]) unsearched.add(server);
      after = response["next"];
    } while (after);

    if (unsearched.size > 0) {
      const error = `${count} jobs were found, but the archives of ${[...unsearched].join(", ")} couldn't be searched; repeat the call`;
      throw new ApiError({ error, code: "not_ready", retryable: true, applied: "unknown", details: { count, unsearched: [...unsearched] } });
    }
    const erasesResults = action["do"] === "discard" && !options.dryRun && [filter.state].flat().includes("completed");
    if (skipped > 0 && erasesResults) {
      const error = `${count} jobs were erased, but not ${skipped} that unfinished jobs depend on; repeat the call later`;
      throw new ApiError({ error, code: "not_ready", retryable: true, applied: "unknown", details: { count, skipped } });
    }
    return count;
  }

  /** Sends items that were gathered; each has its own response. */
  async #send(path: string, head: string, items: string[]): Promise<(Record<string, unknown> | Error)[]> {
    const response = await this.#target.call("POST", path, `{${head}"items":[${items.join(",")}]}`).catch(rethrowWithOptionNames);
    const results = response["items"] as Record<string, unknown>[];
    return results.map((item, index) => ("code" in item ? refusal(index, item) : item));
  }
}

redirectMethods(Client.prototype, "client", { signal: "`client.send(id, topic, value)`, or `client.wake(id, name)` to end a sleep" });
redirectProperties(Client.prototype, "client", {
  addBulk: "`client.addBatch([{ type, payload, ...options }])`",
  getJob: "`client.get(id)`",
  getJobs: "`client.list({ queue, state })`",
  getJobCounts: "`(await client.queue(name)).counts`",
  upsertJobScheduler: "`client.setSchedule(name, { cron, job })`",
  pause: "`client.pauseQueue(name)`",
  resume: "`client.resumeQueue(name)`",
});

function jobPath(call: "get" | "why" | "saved" | "logs", id: string): string {
  return `/work/${call}/${pathSegment("job id", id)}`;
}

function leaseOf({ id, token, job }: Claimed, index = 0): HeldLease {
  return [id, token, Number(job.raw["lease_expires_in_ms"]), index, job.raw["run_max_ms"] as number | undefined];
}

async function completeOrLose(job: Claimed): Promise<void> {
  try {
    await job.complete();
  } catch (error) {
    // A misused wait must not leave the job held.
    if (error instanceof TypeError) await job.fail(String(error));
    if (!(error instanceof ApiError && error.code === "stale_token")) throw error;
    job.lose("lost");
  }
}

/** The error of one item, whose caller knows nothing of the others. */
function refusal(index: number, item: ErrorBody): ApiError {
  const { field, ...details } = item.details ?? {};
  delete details["index"];
  const own = typeof field === "string" ? field.replace(`items[${index}]`, "").replace(/^\./, "") : "";
  const error = withOptionNames(item.error ?? "").replace(`items[${index}]: `, "");
  return new ApiError({ ...item, error, details: own === "" ? details : { ...details, field: own } });
}
