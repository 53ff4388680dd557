// Results that didn't reach the servers as they were returned. Their own jobs are complete; a job that reads one fails.

import { Refuse } from "./errors.js";
import type { Job, Json, State } from "./jobs.js";
import { roundingOf } from "./rounded-integers.js";

/** The field of a job's progress that says what happened to its result. */
export const NOTE = "quorate.result";
/** How this client and the Python client end a result that was too large. */
const CUT = /… \((cut: \d+ characters|the rest was too large for a result)\)$/;

/** A job's progress, with the note that the result of this attempt was changed. */
export function withNote(progress: unknown, attempt: number, change: string): Record<string, unknown> {
  const isObject = typeof progress === "object" && !Array.isArray(progress);
  return { ...(isObject ? progress : { progress }), [NOTE]: { attempt, change } };
}

/** Whether a job has completed, but its result may be gone. Unlike an archived job, a tombstone doesn't say whether there was one. */
export function lacksResult({ state, result, raw }: Job): boolean {
  return state === "completed" && raw["tombstone"] === true && result === undefined;
}

/** The message for such a job. */
export function resultRemoved(id: string): string {
  return `job ${id} completed, but its result is no longer stored; see \`queue retention\``;
}

/** A dependency whose `result` throws. Copies and JSON have only `omitted`. */
export function omittedDependency(id: string, state: State, error: string): { id: string; state: State; omitted: boolean } {
  return Object.defineProperty({ id, state, omitted: true }, "result", { get: () => { throw new Refuse(error); } });
}

/** The result of a job, for another job. Throws `Refuse` if it was cut or changed. */
export function intactResult({ id, result, progress, attempt, raw }: Pick<Job, "id"> & Partial<Job>): Json | undefined {
  const rounding = roundingOf(raw, "result");
  if (rounding !== undefined) throw new Refuse(`the result of job ${id}${rounding}`);
  const note = (progress as Record<string, { attempt?: number; change?: string } | undefined> | null | undefined)?.[NOTE];
  const isCut = typeof result === "string" && CUT.test(result.slice(-60));
  const change = note?.attempt === attempt ? note?.change : undefined;
  if (change === undefined && !isCut) return result;
  throw new Refuse(`job ${id} couldn't store its result unchanged: result${change ?? " was truncated"}. Return JSON of up to 256 KiB`);
}
