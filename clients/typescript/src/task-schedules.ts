// The schedules of an app's tasks, beside those that the servers have.

import type { Client } from "./client.js";
import { ApiError, OutcomeUnknown, Unreachable } from "./errors.js";
import type { ScheduleOptions } from "./schedules.js";
import { durationOf } from "./validation.js";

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

/** Sets the schedules of tasks, by their types, and warns of leftover schedules. Throws if one can't be set. */
export async function setSchedules(tasks: ReadonlyMap<string, TaskSchedule>, worker: SchedulingWorker): Promise<void> {
  for (const [type, { schedule }] of tasks) {
    if (schedule !== undefined) await setSchedule(type, schedule, worker);
  }
  await warnOfLeftovers(tasks, worker);
}

async function setSchedule(type: string, schedule: ScheduleOptions, worker: SchedulingWorker): Promise<void> {
  const { client } = worker;
  const failure = `can't set the schedule of the task ${type}`;
  try {
    await withRetries(worker, () => client.setSchedule(type, schedule), `${failure}, retrying`);
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    const { message, code, retryable, applied, details } = error;
    if (code === "forbidden" && (await isAlreadySet(type, schedule, worker))) return;
    throw new ApiError({ error: `${failure}: ${message}`, code, retryable, applied, details });
  }
}

/** Whether somebody else has set the schedule, with this queue, type and times. */
async function isAlreadySet(type: string, wanted: ScheduleOptions, worker: SchedulingWorker): Promise<boolean> {
  const found = await withRetries(worker, () => worker.client.schedule(type)).catch(() => undefined);
  return found !== undefined && essenceOf(found) === essenceOf(wanted);
}

/** The queue, type and times of a schedule, as a text for comparisons. */
function essenceOf({ job, cron, timeZone, everyMs }: ScheduleOptions): string {
  const times = cron == null ? [durationOf(everyMs)] : [cron.trim().split(/\s+/), timeZone ?? "UTC"];
  return JSON.stringify([job?.queue ?? "default", job?.type ?? "default", times]);
}

async function warnOfLeftovers(tasks: ReadonlyMap<string, TaskSchedule>, worker: SchedulingWorker): Promise<void> {
  // A worker may lack the right to read, and the claims report whatever else is wrong.
  const present = await withRetries(worker, () => worker.client.schedules()).catch(() => undefined);
  const queues = new Set(Array.from(tasks.values(), ({ queue }) => queue));
  for (const { name, job } of present ?? []) {
    if (name !== job.type || !queues.has(job.queue ?? "default") || tasks.get(name)?.schedule !== undefined) continue;
    const advice = `Unless it belongs to another program, delete it: queue schedule delete ${name}`;
    worker.warn(`warning: the schedule ${name} remains, but no task of this app defines it (\`cron\`, \`everyMs\`). ${advice}`);
  }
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
