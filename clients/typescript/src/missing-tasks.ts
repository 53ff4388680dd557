// An app with more tasks than a claim can name claims all types, so it may get jobs that it can't run.

import type { Claimed } from "./claimed.js";
import { releaseUnstarted } from "./dependencies.js";
import { warnOnce, type WarningHandler } from "./logs.js";

/** The most types that one claim names. */
export const TYPES_MAX = 100;
/** A job without a task is delayed by its age, within these limits, ms. */
const DELAY_MIN = 1000;
const DELAY_MAX = 60_000;

/** Releases a job for a worker that has its task. */
export function releaseWithoutTask(job: Claimed, warn: WarningHandler): Promise<void> {
  const { type, raw } = job.job;
  warnOnce(`this app has no task "${type}", so it leaves those jobs to other workers; define the task, or cancel the jobs`, warn);
  const age = Date.now() - Number(raw["added_at_ms"] ?? 0);
  return releaseUnstarted(job, Math.min(Math.max(age, DELAY_MIN), DELAY_MAX), "the worker has no task of this type");
}

/** Splits types into lists that fit into a claim. */
export function typeLists(types: string[]): string[][] {
  return Array.from({ length: Math.ceil(types.length / TYPES_MAX) }, (_, at) => types.slice(at * TYPES_MAX, (at + 1) * TYPES_MAX));
}
