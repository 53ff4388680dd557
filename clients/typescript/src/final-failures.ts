// Logs the jobs that get no further attempt.

import type { Claimed } from "./claimed.js";
import type { Client } from "./client.js";
import { ApiError } from "./errors.js";
import { described } from "./failures.js";
import { jobOf } from "./job-reader.js";
import { textOf } from "./json.js";
import { fieldsOf, type ErrorHandler } from "./logs.js";

/** How long a worker tries to read why it lost a job, ms. */
const READ_TIMEOUT = 2000;

/** Logs a final failure as an error. Never rejects: a broken handler must not stop the worker. */
export async function logFailure({ job }: Claimed, error: unknown, client: Client, onError: ErrorHandler | undefined): Promise<void> {
  const message = `job ${job.id} (${job.type}) failed permanently on attempt ${job.attempt}`;
  const print = (line: string, thrown: unknown): void => {
    const text = textOf(thrown);
    // Error reporters that watch the console need the exception itself.
    console.error(`${line}:`, client.masked(text) === text ? thrown : client.masked(described(thrown)), fieldsOf(job));
  };
  try {
    await (onError ?? print)(message, error, fieldsOf(job));
  } catch (thrown) {
    print(message, error);
    print("`onError` threw", thrown);
  }
}

/** The error of a job that lost its lease, such as at its time limit; `undefined` unless that is a final failure. */
export async function errorOfLost(job: Claimed, cause: unknown, client: Client): Promise<Error | undefined> {
  if (job.lost === "released" || job.lost === "cancel_requested") return undefined;
  const signal = AbortSignal.timeout(READ_TIMEOUT);
  const stored = await client.call("GET", `/work/get/${encodeURIComponent(job.id)}`, undefined, { signal })
    .catch((error: unknown) => (error instanceof ApiError && error.code === "not_found" ? null : undefined));
  const lost = "the job reached its time limit or lost its lease";
  // It has moved to a queue that the access token can't read.
  if (stored === null) return new Error(lost, cause === undefined ? {} : { cause });
  const { state, error, deadLetterOf, attempts } = jobOf({ work_id: job.id, ...stored });
  // A queue's settings can end a job before its last attempt. If a later attempt followed, its worker logs the failure.
  const hasEndedEarly = (state === "expired" || deadLetterOf === job.job.queue) && attempts?.at(-1)?.attempt === job.attempt;
  if (!job.isLastAttempt && !hasEndedEarly) return undefined;
  // A lost attempt that saved something may not have counted. Then the next attempt has the same number, but another token.
  const isLatest = (attempts?.at(-1) as { token?: number } | undefined)?.token === job.token;
  if (job.mayResume && !(isLatest && (state === "failed" || hasEndedEarly))) return undefined;
  if (state === "completed" || state === "cancelled") return undefined;
  return new Error(state === "failed" && error ? error : lost, cause === undefined ? {} : { cause });
}
