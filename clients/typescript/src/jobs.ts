// Jobs as they are added, and as they stand.

import { newId } from "./ids.js";
import type { Json } from "./json.js";
import { checkedJson, optionsOf, toApiFields } from "./options.js";
import { retryFields, type Backoff } from "./retries.js";
import type { ChildCounts, ChildState, SavedSummary } from "./saved.js";
import { fittedTags, tagsMaxOf } from "./tags.js";
import { keyOf } from "./unique.js";

export type { Backoff, ChildCounts, ChildState, Json };

/** The states of a job; it has ended in the last four. */
export type State =
  | "scheduled" | "blocked" | "pending" | "claimed" | "running" | "completed" | "failed" | "cancelled" | "expired";

const ENDED: readonly string[] = ["completed", "failed", "cancelled", "expired"];

/** What can be said of a job besides its payload. What is left out is the server's default. */
export interface JobOptions {
  /** Its id: adding it again changes nothing. */
  id?: string;
  /**
   * A key of 1 to 4096 bytes. If an unfinished job of the same queue and type has this key, the add is merged into that job, as
   * `onDuplicate` says. `true` makes the key from the payload, except in a browser. `false` turns off a task's key.
   */
  unique?: string | boolean;
  /**
   * `skip` (the default) merges the add into a waiting or started job. `follow` merges it only into a job that hasn't started.
   * `replace` is like `follow`, and gives that job this payload and delay. Requires `unique`.
   */
  onDuplicate?: "skip" | "follow" | "replace";
  /** The queue that it waits in. */
  queue?: string;
  /** What kind of job it is: a worker can ask for certain types. */
  type?: string;
  /** 0 to 100; higher goes first. */
  priority?: number;
  /** It can be claimed after this. */
  delayMs?: number;
  /** It can be claimed from then on. */
  runAt?: Date;
  /** How long a worker holds it without a sign of life. */
  leaseMs?: number;
  /** How many times it may be tried: 25, which takes about 84 minutes with the default backoff. */
  maxAttempts?: number;
  /** Retries it for at least this long, counting only the backoff delays. Use it instead of `maxAttempts`. */
  retryForMs?: number;
  /** How long it waits after a failed attempt. */
  backoff?: Backoff;
  /** It expires unless it is claimed within this time after the add. It must be longer than the delay. */
  expiresInMs?: number;
  /** Jobs, or their ids, that must complete first. */
  dependsOn?: Iterable<string | { id: string }>;
  /** What becomes of it when one of them does not. */
  onDependencyFailure?: "fail" | "run";
  /** Jobs of a group run one after the other. */
  group?: string;
  /** Keys and values to find it by. */
  tags?: Record<string, string>;
  /** What a worker must have to get it: an amount, which no other job has meanwhile, or a kind. */
  needs?: Record<string, number | string>;
  /** How many of `dependsOn` must complete: all unless it says otherwise. */
  dependsMin?: number;
  /** No attempt lasts longer. */
  runMaxMs?: number;
  /** Whose it is: shares take turns, however many jobs each has. */
  share?: string;
  /** How much each start counts towards the rates of its queue and its share, for example its tokens: 1. */
  cost?: number;
  /** If this makes the queue: whether only workers that name it get its jobs. */
  private?: boolean;
}

/** A job to add together with others, as `Task.job` returns it. */
export type NewJob = { payload?: unknown } & JobOptions;

/** A job as the HTTP API has it. */
export interface RawJob {
  work_id: string;
  state?: State;
  [key: string]: unknown;
}

/** An entry of a job's history. */
export interface Attempt {
  /** Its number, from 1. The attempt after a release has the same number. */
  attempt: number;
  /** How it ended, such as `failed` or `released`; absent while it runs. */
  end?: string;
  error?: string;
  /** Why it was released. */
  reason?: string;
}

/** How a child job has ended. */
export interface ChildOutcome<Result = Json> {
  /** Its position in the input, from 0. */
  index: number;
  /** The job's id; `null` if a shortage has evicted the outcome. */
  id: string | null;
  state: ChildState;
  /** `null` unless it has completed. Reading it throws if the result is `omitted`. */
  readonly result: Result | null;
  /** The first 256 bytes of its error. */
  error: string | null;
  /** Whether the servers don't have its result. */
  omitted: boolean;
}

/** A job as it stood when a server was asked. */
export interface Job {
  id: string;
  state: State;
  queue: string;
  type: string;
  payload: Json;
  priority: number;
  /** How many attempts have counted so far. */
  attempt: number;
  /** The last progress that a worker reported. */
  progress?: Json;
  /** What it produced. Reading it throws `ResultLost` if it couldn't be stored. */
  result?: Json;
  /** Why it has completed without its result, for example because that was too large. */
  resultOmitted?: string;
  /** The last error of any attempt. A job that completed after a retry has one too, so check `state`. */
  error?: string;
  tags: Record<string, string>;
  /** Its share (tenant key). */
  share?: string;
  /** The source queue, if it was moved to a dead-letter queue. */
  deadLetterOf?: string;
  /** The name of the sleep, receive or child set that it waits for. */
  waitingFor?: string;
  /** Its recorded attempts, oldest first. A claim doesn't return them. */
  attempts?: Attempt[];
  /** Its steps, waits and last checkpoint, if it has any. Lists and claims don't return them. */
  saved?: SavedSummary;
  /** The name and counts of its latest `call` or `gather`, or the counts of a batch. Only `get` and `wait` return them. */
  children?: ChildCounts & { name: string };
  /** Whether it comes from the archive, so that it can't be retried or changed. */
  archived?: boolean;
  /** Everything that the server said, by the names of the HTTP API. */
  raw: RawJob;
}

/** The names of these options in the HTTP API. */
export const JOB_FIELDS: Record<keyof JobOptions, string> = {
  id: "work_id",
  unique: "unique",
  onDuplicate: "on_duplicate",
  queue: "queue",
  type: "work_type",
  priority: "priority",
  delayMs: "delay_ms",
  runAt: "run_at_ms",
  leaseMs: "lease_ms",
  maxAttempts: "max_attempts",
  retryForMs: "retry_for_ms", // Never sent: `asSent` converts it.
  backoff: "backoff",
  expiresInMs: "expires_in_ms",
  dependsOn: "depends_on",
  onDependencyFailure: "on_dependency_failure",
  group: "group",
  tags: "tags",
  needs: "needs",
  dependsMin: "depends_min",
  runMaxMs: "run_max_ms",
  share: "share",
  cost: "cost",
  private: "private",
};

/** A job as `POST /work/add` takes it. Throws for a payload or an option that JSON would change. */
export function asSent(payload: unknown, options: JobOptions): Record<string, unknown> {
  // Every add comes through here, so the usual job makes one object and copies none.
  const { dependsOn, backoff, retryForMs, unique } = options;
  const tags = options.tags && fittedTags(options.tags, tagsMaxOf(options));
  const plain = dependsOn === undefined && tags === options.tags ? options : { ...options, tags, dependsOn: undefined };
  const advice = typeof payload === "string" ? ". Note that add takes (payload, options), without a job name" : "";
  const body = toApiFields(plain, JOB_FIELDS, "a job", advice);
  body["payload"] = checkedJson("payload", payload ?? null);
  if (unique === true) body["unique"] = keyOf(body["payload"]);
  else if (unique === false) {
    delete body["unique"];
    delete body["on_duplicate"];
  }
  if (dependsOn) body["depends_on"] = checkedJson("dependsOn", idsOf(dependsOn));
  if (backoff !== undefined || retryForMs !== undefined) Object.assign(body, retryFields(options), { retry_for_ms: undefined });
  return body;
}

/** The ids of jobs. JavaScript callers may pass one job without a list. */
export function idsOf(jobs: Iterable<string | { id: string }> | { id: string }): string[] {
  const list = typeof jobs === "object" && Symbol.iterator in jobs ? jobs : [jobs as string | { id: string }];
  return Array.from(list, (job) => (typeof job === "string" ? job : job.id));
}

/** Several jobs as `asSent` makes them, each with an id. */
export function asItems(jobs: Iterable<NewJob>): RawJob[] {
  if (!(Symbol.iterator in (Object(jobs) as object))) throw new TypeError("expected a list of jobs, such as [send.job(input)] or [{ payload, ...options }]");
  return Array.from(jobs, ({ payload, ...options }) => ({ work_id: newId(), ...asSent(payload, options) }));
}

/** The payload and the options that `asSent` made a body of. */
export function asGiven(body: Record<string, unknown>): { payload?: unknown } & JobOptions {
  const options: JobOptions = optionsOf(body, JOB_FIELDS);
  const { payload, run_at_ms: runAt, backoff } = body;
  if (runAt) options.runAt = new Date(runAt as number);
  if (backoff) {
    const { initial_ms: initialMs, max_ms: maxMs, ...rest } = backoff as Record<string, number>;
    options.backoff = { ...rest, ...(initialMs !== undefined && { initialMs }), ...(maxMs !== undefined && { maxMs }) };
  }
  return { payload, ...options };
}

/** Whether a job will not change any more, unless somebody retries it. */
export function hasEnded(state: string | undefined): boolean {
  return state !== undefined && ENDED.includes(state);
}

/** Whether a job's work was done. Deleting a moved dead letter also completes it, but without a result. */
export function hasSucceeded(job: Job): boolean {
  const hasResult = job.resultOmitted !== undefined || (job.result ?? null) !== null;
  return job.state === "completed" && (job.deadLetterOf === undefined || hasResult);
}
