// The option `previous` of `App.inline`: a job begins with an old function, and ends with the current one.

import type { Claimed } from "./claimed.js";
import { failureOf } from "./failures.js";
import { InlineRuns } from "./inline-runs.js";

export type TaskFunction = (input: never, job: Claimed) => unknown;

/** The old functions of workflows, by the names of their tasks. */
export type PreviousFunctions = Readonly<Record<string, TaskFunction>>;

/** Throws for an entry that would test nothing. */
export function checkPrevious(previous: unknown, tasks: ReadonlyMap<string, unknown>): void {
  if (previous === undefined) return;
  const usage = "previous must map the names of tasks to their old functions: `{ previous: { [task.type]: oldFunction } }`";
  if (Object.prototype.toString.call(previous) !== "[object Object]") throw new TypeError(usage);

  for (const [type, work] of Object.entries(previous as object)) {
    if (!tasks.has(type)) throw new TypeError(`this app has no task ${type.slice(0, 100)}; ${usage}`);
    // A task would run as a job of its own, and leave no history.
    if (typeof work !== "function" || Object.hasOwn(work as object, "outboxJson")) throw new TypeError(usage);
  }
}

/** Runs the old function. At the job's end, successful or not, it releases the job to the current function. */
export async function runPrevious(job: Claimed, work: () => unknown, saved: { isDeployed: boolean; runs: InlineRuns }): Promise<void> {
  try {
    await job.runWorkflow(work);
  } catch (error) {
    const isFinal = failureOf(error).retry === false || job.isLastAttempt;
    if (!job.isHeld || !isFinal) throw error;
  }
  if (!job.isHeld) return;

  saved.isDeployed = true;
  saved.runs = new InlineRuns();
  await job.release();
}
