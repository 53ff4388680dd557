// The schedules of an app's tasks, beside those that the servers have.

import type { Client } from "./client.js";
import { ApiError, OutcomeUnknown, Unreachable } from "./errors.js";
import type { Schedule, ScheduleOptions } from "./schedules.js";

/** The pause before a call is repeated that no server took, ms. */
const RETRY_DELAY = 1000;

/** The queue of a task, and its schedule if it has one. */
export interface TaskSchedule {
  queue: string;
  schedule: ScheduleOptions | undefined;
}

/** The worker that sets the schedules. */
export interface SchedulingWorker {
  client: Client;
  warn: (message: string) => void;
  /** Whether it still runs. */
  isRunning: () => boolean;
}

/** Sets the schedules of tasks, by their types, and warns of all that may surprise. Throws if the servers refuse one as wrong. */
export async function setSchedules(tasks: ReadonlyMap<string, TaskSchedule>, schedulingWorker: SchedulingWorker): Promise<void> {
  const { client, warn } = schedulingWorker;
  // A worker may lack the right to read, and the claims report whatever else is wrong.
  const present = await withRetries(schedulingWorker, () => client.schedules()).catch(() => undefined);
  const queues = new Set(Array.from(tasks.values(), ({ queue }) => queue));
  for (const { name, job } of present ?? []) {
    if (name !== job.type || !queues.has(job.queue ?? "default") || tasks.get(name)?.schedule !== undefined) continue;
    const advice = `Unless it belongs to another program, delete it: queue schedule delete ${name}`;
    warn(`warning: the schedule ${name} remains, but no task of this app defines it (\`cron\`, \`everyMs\`). ${advice}`);
  }
  for (const [type, { queue, schedule }] of tasks) {
    if (schedule === undefined) continue;
    const before = present?.find(({ name }) => name === type);
    try {
      const set = await withRetries(schedulingWorker, () => client.setSchedule(type, schedule), `can't set the schedule of ${type}, retrying`);
      if (set === undefined || before === undefined || jobsOf(before) === jobsOf(set)) continue;
      const advice = "If another app set it, rename one of the two tasks";
      warn(`warning: the schedule ${type} added ${jobsOf(before)}, and now adds its jobs to ${queue} for this app. ${advice}`);
    } catch (error) {
      if (!(error instanceof ApiError && error.code === "forbidden")) throw error;
      const outcome = before === undefined ? "isn't scheduled" : "keeps its existing schedule";
      const lack = "scope" in error.details ? "the scope `manage`" : "a token for all queues";
      const then = present === undefined ? "is scheduled only if the schedule already exists" : outcome;
      warn(`warning: the schedule ${type} can't be set without ${lack}, so the task ${then}: ${error.message}`);
    }
  }
}

function jobsOf({ job }: Schedule): string {
  return `jobs of the type ${job.type ?? "default"} to the queue ${job.queue ?? "default"}`;
}

/** Repeats a call while it may still succeed. Returns `undefined` once the worker has ended. */
async function withRetries<Result>(
  { warn, isRunning }: SchedulingWorker, call: () => Promise<Result>, message?: string,
): Promise<Result | undefined> {
  for (;;) {
    try {
      return await call();
    } catch (error) {
      // A refused token may be replaced. If it isn't, the worker ends.
      const isPassing = error instanceof ApiError && (error.retryable || error.code === "unauthorized");
      if (!(isPassing || error instanceof Unreachable || error instanceof OutcomeUnknown)) throw error;
      if (!isRunning()) return undefined;
      if (message !== undefined) warn(`${message}: ${error.message}`);
      await new Promise((resolve) => setTimeout(resolve, RETRY_DELAY));
    }
  }
}
