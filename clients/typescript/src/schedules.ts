// Schedules: jobs that come again and again.

import { asGiven, asSent, type JobOptions } from "./jobs.js";
import { optionsOf, pathSegment, toApiFields } from "./options.js";

/** What each job of a schedule is added with. */
export type ScheduledJob = { payload?: unknown }
  & Omit<JobOptions, "id" | "unique" | "onDuplicate" | "dependsOn" | "dependsMin" | "onDependencyFailure">;

/** A schedule as it is set, with either `cron` or `everyMs`. What is left out is the server's default. */
export interface ScheduleOptions {
  /** The times, as `cron` has them, such as `0 3 * * *`, or `@hourly`, `@daily`, `@weekly`, `@monthly`, `@yearly`. */
  cron?: string;
  /** The time zone of `cron`, such as `Europe/Berlin`: UTC. */
  timeZone?: string;
  /** One time every so long, counted from the Unix epoch: 3,600,000 is at each full hour. */
  everyMs?: number;
  job?: ScheduledJob;
  /** Which times get their job late when no server ran: the last one, unless it says otherwise. */
  missed?: "none" | "last" | "all";
  /** With `missed: "all"`: at most so many: 100. */
  missedMax?: number;
  /** Whether a time gets its job while the one before has not ended: `add`, unless it says otherwise. */
  overlap?: "add" | "skip";
  /** Whether it adds no jobs for now: false. */
  paused?: boolean;
}

/** A schedule as it stood when a server was asked. */
export interface Schedule extends ScheduleOptions {
  name: string;
  job: ScheduledJob;
  missed: "none" | "last" | "all";
  overlap: "add" | "skip";
  paused: boolean;
  /** The coming times. */
  times: Date[];
  /** The last job that it added. */
  lastJobId?: string;
  /** How many jobs it has added. */
  added: number;
  /** How many times got no job. */
  skipped: number;
}

/** A schedule as the HTTP API has it. */
export interface RawSchedule {
  schedule: string;
  job: Record<string, unknown>;
  times_ms: number[];
  last_work_id?: string | null;
  [key: string]: unknown;
}

/** The names of these options in the HTTP API. */
export const SCHEDULE_FIELDS: Record<keyof ScheduleOptions, string> = {
  cron: "cron",
  timeZone: "time_zone",
  everyMs: "every_ms",
  job: "job",
  missed: "missed",
  missedMax: "missed_max",
  overlap: "overlap",
  paused: "paused",
};

/** What a schedule says besides: one that was read can be set again. */
const READ_ONLY_FIELDS = ["name", "times", "lastJobId", "added", "skipped"];

/** The path of a schedule. */
export function pathOf(name: string): string {
  return `/schedules/${pathSegment("schedule name", name)}`;
}

/** A schedule as `PUT /schedules/{name}` takes it. */
export function asSchedule(options: ScheduleOptions): Record<string, unknown> {
  const { job: { payload, ...job } = {}, ...times } = options;
  const given = Object.fromEntries(Object.entries(times).filter(([name]) => !READ_ONLY_FIELDS.includes(name)));
  return { ...toApiFields(given, SCHEDULE_FIELDS, "a schedule"), job: asSent(payload, job) };
}

/** Reads a schedule of the HTTP API. */
export function scheduleOf(raw: RawSchedule): Schedule {
  const { schedule: name, job, times_ms: times, last_work_id: lastJobId, added, skipped } = raw;
  return {
    ...(optionsOf(raw, SCHEDULE_FIELDS) as Pick<Schedule, "missed" | "overlap" | "paused">),
    name,
    job: asGiven(job),
    times: times.map((ms) => new Date(ms)),
    ...(lastJobId && { lastJobId }),
    added: Number(added),
    skipped: Number(skipped),
  };
}
