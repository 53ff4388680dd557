// Tells whoever waits for a job about its failed attempts, because its retries can take hours.

import type { Attempt, Job } from "./jobs.js";
import { fieldsOf, type WarningHandler } from "./logs.js";

/** The `max_attempts` of a job that only its age limits. */
const ATTEMPTS_UNLIMITED = 2 ** 32 - 1;
/** The ends of attempts that count as failures, each with the text for an attempt without an error. */
const FAILED_ENDS: Record<string, string | undefined> = { failed: "no error was given", expired: "its lease expired", worker_down: "its worker died" };

/** The reason with which a workflow is released for a step's backoff. */
const STEP_FAILURE = /^step .+ failed: /;

/** The failed attempts that one wait has seen. */
export class FailedAttempts {
  readonly #warn: WarningHandler;
  /** Attempt numbers repeat after a retry or a saved step, but tokens don't. */
  #lastToken = -1;

  constructor(warn: WarningHandler) {
    this.#warn = warn;
  }

  /** Warns of each new failed attempt of the job or of a step. */
  report(job: Job): void {
    const limit = Number(job.raw["max_attempts"]);
    const ofLimit = limit < ATTEMPTS_UNLIMITED ? ` of ${limit}` : "";
    for (const attempt of failedAttemptsOf(job)) {
      const { token = 0 } = attempt as { token?: number };
      if (token <= this.#lastToken) continue;
      this.#lastToken = token;

      const next = attempt === job.attempts?.at(-1) ? nextAttemptOf(job) : "the next attempt has started";
      const message = `job ${job.id}: ${describe(attempt, ofLimit)}; ${next}`;
      this.#warn(message, fieldsOf({ ...job, attempt: attempt.attempt }));
    }
  }
}

/** The part of a timeout's message that names the last failed attempt. It is empty if none has failed. */
export function lastFailureOf(job: Job): string {
  const attempt = failedAttemptsOf(job).at(-1);
  return attempt === undefined ? "" : `; ${describe(attempt)}`;
}

function failedAttemptsOf({ attempts = [] }: Job): Attempt[] {
  return attempts.filter(({ end = "", reason = "" }) => FAILED_ENDS[end] !== undefined || STEP_FAILURE.test(reason));
}

function describe({ attempt, end = "", error = "", reason = "" }: Attempt, ofLimit = ""): string {
  const fallback = FAILED_ENDS[end];
  if (fallback === undefined) return firstLineOf(reason);
  return `attempt ${attempt}${ofLimit} failed: ${firstLineOf(error) || fallback}`;
}

function firstLineOf(text: string): string {
  return text.trim().split("\n", 1)[0] ?? "";
}

function nextAttemptOf({ state, raw }: Job): string {
  const runAtMs = raw["run_at_ms"];
  if (state !== "scheduled" || typeof runAtMs !== "number") return "the next attempt is due now";
  return `the next attempt is due in ${Math.max(Math.ceil((runAtMs - Date.now()) / 1000), 0)} s`;
}
