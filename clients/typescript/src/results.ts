// Results that the servers don't have. Their own jobs are complete, and a job that reads such a result fails.

import { Refuse } from "./errors.js";
import type { Job, Json, State } from "./jobs.js";
import { changeOf, resultOf, RESULT_MAX, UNREADABLE } from "./json.js";
import { roundingOf } from "./rounded-integers.js";

/** The longest description of a flaw, characters. The servers keep 256 bytes of a reason, and its end has the advice. */
const FLAW_MAX = 150;

/** What a completion carries: the result's JSON, the reason why it is omitted, or neither. */
export interface EncodedResult {
  json?: string | undefined;
  omitted?: string;
}

/** Encodes a job's result. With `isExact`, a result that JSON would change, such as a `Date`, is omitted too. */
export function encodeResult(result: unknown, isExact: boolean): EncodedResult {
  if (result === undefined) return {};

  const { json, flaw, bytes } = resultOf(result);
  if (bytes !== undefined) return { omitted: `it has ${bytes} bytes, and the limit is ${RESULT_MAX}. Store it elsewhere, and return its address` };

  let problem = flaw;
  try {
    if (isExact) problem ??= changeOf(result);
  } catch {
    problem = UNREADABLE;
  }
  if (problem === undefined) return { json };
  // The text of an error may quote the result.
  if (problem.startsWith(UNREADABLE)) return { omitted: "encoding it as JSON threw an error. Return plain JSON" };
  return { omitted: `result${shortened(problem)}, which JSON doesn't preserve. Return plain JSON` };
}

/** Removes the middle of a long path. */
function shortened(flaw: string): string {
  const text = flaw.length <= FLAW_MAX ? flaw : `${flaw.slice(0, FLAW_MAX / 2)}…${flaw.slice(-FLAW_MAX / 2)}`;
  return text.toWellFormed();
}

/** Whether a job has completed, but its result may be gone. Unlike an archived job, a tombstone doesn't say whether there was one. */
export function lacksResult(job: Job): boolean {
  return job.state === "completed" && job.raw["tombstone"] === true && job.resultOmitted === undefined && job.result === undefined;
}

/** The message for such a job. */
export function resultRemoved(id: string): string {
  return `job ${id} completed, but its result is no longer stored; see \`queue retention\``;
}

/** The message for an omitted result. */
export function omissionMessage(id: string, reason: string): string {
  return `the result of job ${id} is omitted: ${reason}`;
}

/** A dependency whose `result` throws. Copies and JSON have only `omitted`. */
export function omittedDependency(id: string, state: State, error: string): { id: string; state: State; omitted: boolean } {
  return Object.defineProperty({ id, state, omitted: true }, "result", { get: () => { throw new Refuse(error); } });
}

/** The result in a response's object, for another job. Throws `Refuse` if JavaScript has rounded one of its integers. */
export function exactResult(id: string, holder: object): Json | undefined {
  const rounding = roundingOf(holder, "result");
  if (rounding !== undefined) throw new Refuse(`the result of job ${id}${rounding}`);
  return (holder as { result?: Json }).result;
}
