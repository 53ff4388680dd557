// What a call fails with.

import type { ChildCounts, ChildOutcome, Job } from "./jobs.js";
import { warnOnce } from "./logs.js";
import { checkOptions } from "./option-names.js";
import { checkedNumber, pauseOf } from "./options.js";

/** Every error of this package. */
export class QuorateError extends Error {
  constructor(message: string) {
    super(message);
    this.name = new.target.name;
  }
}

/** No server was reached. The call has certainly done nothing. */
export class Unreachable extends QuorateError {}

/** No response came in time: the call may have been carried out, and may be yet. Making it again with the same `id` is safe. */
export class OutcomeUnknown extends QuorateError {}

/** The body of an error, as the HTTP API has it. */
export interface ErrorBody {
  error?: string;
  code?: string;
  retryable?: boolean;
  applied?: string;
  details?: Record<string, unknown>;
}

/** A server refused the call. `docs/errors.md` lists the codes. */
export class ApiError extends QuorateError {
  /** What kind of error it is, such as `queue_full`. */
  readonly code: string;
  /** Whether the same call may succeed later. */
  readonly retryable: boolean;
  /** `no`, or `unknown` when the call may have been carried out. */
  readonly applied: string;
  /** More, by code: `field` names the argument that is wrong. */
  readonly details: Record<string, unknown>;

  constructor(body: ErrorBody) {
    super(body.error ?? "the server gave no reason");
    this.code = body.code ?? "";
    this.retryable = body.retryable ?? false;
    this.applied = body.applied ?? "no";
    this.details = body.details ?? {};
  }
}

/** Whether a server has rejected a request for something in its body. */
export function isInvalidContent(error: unknown): error is ApiError {
  return error instanceof ApiError && ["invalid_json", "invalid_argument", "payload_too_large"].includes(error.code);
}

/** Whether a call was refused because the servers are short of memory or disk. */
export function isShortage({ code }: ApiError): boolean {
  return code === "memory_full" || code === "disk_full";
}

/** Whether a call was refused because the servers or a queue have no space. */
export function isFull(error: ApiError): boolean {
  return isShortage(error) || error.code === "queue_full";
}

/** A message or the end of child jobs didn't come in time. The timeout is saved, so later attempts get it too. */
export class WaitTimedOut extends QuorateError {
  /** `signal` is the name of the wait. The `counts` of a `call` or `gather` aren't saved, so only the message has them. */
  constructor(readonly signal: string, kind = "message for", counts?: ChildCounts) {
    super(`timed out waiting for the ${kind} ${signal}${counts ? `: ${counts.completed} of ${counts.total} had completed` : ""}`);
  }
}

/** Ends the function of a job that was released: to wait, for a drain, or because it left its path. It is no failure: a `catch` should rethrow it. */
export class Suspended extends Error {
  override name = "Suspended";
}

/** A job whose result is wanted did not complete. */
export class JobEnded extends QuorateError {
  /** The job as it ended. */
  readonly job: Job;

  constructor(job: Job) {
    const { id, state, error, deadLetterOf, attempts } = job;
    const end = state === "completed" ? "was deleted or completed without a result" : state.replace("cancelled", "was cancelled");
    const what = deadLetterOf === undefined ? end : `failed in queue ${deadLetterOf}, and its dead letter ${end}`;
    // The history may have only the beginning of an error.
    const isEarlier = state !== "failed" && attempts?.some((attempt) => attempt.error && error?.startsWith(attempt.error.slice(0, 50)));
    super(`job ${id} ${what}${error === undefined ? "" : `${isEarlier ? "; an earlier attempt failed with" : ":"} ${error}`}`);
    this.job = job;
  }
}

/** A job has completed, but its result is omitted or no longer stored. Uncaught, it fails the reading job without a retry. */
export class ResultLost extends QuorateError {}

/** Throw this in a worker's function to end the job as failed, without another attempt. */
export class Refuse extends Error {}

/** A workflow's step has failed in its last attempt. Every run gets this in place of the original error. Uncaught, it fails the job. */
export class StepFailed extends Refuse {
  override name = "StepFailed";

  /** `type` is the name of the original error's class, and `message` the first 1 KiB of its message. */
  constructor(readonly step: string, readonly type: string, message: string) {
    super(message);
  }
}

/** A child job didn't complete. `step` is the name of the `call` or `gather`, or the id of the batch. Uncaught, it fails the job. */
export class ChildFailed extends StepFailed {
  override name = "ChildFailed";

  /** `outcome` is the first unsuccessful child. It is missing if those are all outside the queues of the access token. */
  constructor(step: string, readonly counts: ChildCounts, readonly outcome?: ChildOutcome<unknown>) {
    const summary = `${counts.failed + counts.cancelled + counts.expired} of ${counts.total} children of ${step} were unsuccessful`;
    const first = outcome && `: child ${String(outcome.id)} ${outcome.state.replace("cancelled", "was cancelled")}${outcome.error ? `: ${outcome.error}` : ""}`;
    super(step, "ChildFailed", summary + (first ?? ", outside the queues of this access token"));
  }
}

/** How a job that is requeued holds up the other jobs of its share or its queue. */
export interface PauseOptions {
  /** No job of this job's share starts in its queue for that long: up to 24 hours. Nothing is paused with 0, or if the job has no share. */
  pauseShareMs?: number | undefined;
  /** The same for all jobs of its queue. */
  pauseQueueMs?: number | undefined;
}

/** Throw this in a worker's function to have the job tried again after `afterMs`; by its backoff without that. */
export class Retry extends Error {
  readonly afterMs: number | undefined;
  readonly pauseShareMs?: number | undefined;
  readonly pauseQueueMs?: number | undefined;

  constructor(reason = "", afterMs?: number, options: PauseOptions = {}) {
    super(reason);
    if (afterMs === undefined && (typeof reason === "number" || this.message === "[object Object]")) {
      warnOnce('Retry takes a reason and a delay in milliseconds, as in `new Retry("busy", 60_000)`; using the backoff instead');
    }
    checkOptions(options, { pauseShareMs: "any", pauseQueueMs: "any" }, "Retry");
    this.afterMs = afterMs === undefined ? undefined : checkedNumber("afterMs", afterMs);
    this.pauseShareMs = pauseOf("pauseShareMs", options.pauseShareMs);
    this.pauseQueueMs = pauseOf("pauseQueueMs", options.pauseQueueMs);
  }
}

// Minifiers rename classes, and programs compare `error.name`.
const CLASSES = {
  QuorateError, Unreachable, OutcomeUnknown, ApiError, ChildFailed, JobEnded, Refuse, ResultLost, Retry, StepFailed, Suspended, WaitTimedOut,
};
for (const [value, type] of Object.entries(CLASSES)) {
  Object.defineProperty(type, "name", { value });
}
