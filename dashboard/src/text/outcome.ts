// Tells a job's present state from its history.
import { WAITING } from "../api/jobs";
import type { Attempt, AttemptEnd, Job } from "../api/types.gen";
import { shortKey } from "./format";

const OUTCOMES: Record<AttemptEnd, string> = {
  completed: "completed",
  failed: "failed",
  released: "released by the worker",
  expired: "the lease expired",
  worker_down: "the worker went down",
  cancelled: "cancelled",
};

/** The step and its error, if a workflow released the job to retry that step. */
export const stepFailureOf = ({ reason = "" }: Attempt) => /^step (.+?) failed: (.*)/s.exec(reason)?.slice(1);

export function outcomeOf(attempt: Attempt): string {
  const { end, error, reason, waited_for, slept } = attempt;
  if (waited_for) return `${slept ? "began the sleep" : "began to wait for"} “${shortKey(waited_for)}”`;
  if (reason) return stepFailureOf(attempt) ? reason : `${OUTCOMES.released}: ${reason}`;
  return error || (end ? OUTCOMES[end] : "running");
}

export const toneOf = (attempt: Attempt) =>
  !attempt.end ? "busy" : attempt.end === "completed" ? "good" : attempt.end === "released" && !stepFailureOf(attempt) ? "soft" : "bad";

/** The error that explains the job's state. `job.error` also outlasts a successful retry. */
export function currentError({ state, error, attempt, attempts, dead_letter_of }: Job): string | undefined {
  const last = attempts.at(-1);
  const wasLost = last && !last.error && (last.end === "expired" || last.end === "worker_down");
  // The server describes the loss only if no attempt has an error.
  if (state === "failed" && wasLost && attempt && !error?.startsWith("attempt ")) return `${outcomeOf(last)}; last error: ${error}`;
  if (state === "failed" || (state === "cancelled" && error?.startsWith("superseded "))) return error;
  if (!last || !WAITING.includes(state) || toneOf(last) !== "bad") return undefined;
  return attempt || dead_letter_of || last.reason ? outcomeOf(last) : undefined;
}
