// The settings and counts of queues.

import type { State } from "./jobs.js";
import { optionsOf, pathSegment, toApiFields } from "./options.js";

/** The settings of a queue. In a change, omitted settings stay, and `null` removes a limit or restores the default. */
export interface QueueSettings {
  /** The most unfinished jobs. */
  maxJobs?: number | null;
  /** The most bytes of their payloads. */
  maxBytes?: number | null;
  /** How many jobs may run at once, on all workers together. */
  maxLeased?: number | null;
  /** How much the jobs that start within any `ratePeriodMs` may cost. A job's default cost is 1. */
  rate?: number | null;
  /** The period of `rate`, which it requires: 1,000. */
  ratePeriodMs?: number | null;
  /** The same as `rate` without a period. */
  ratePerSecond?: number | null;
  /** The default `leaseMs` of its jobs. */
  defaultLeaseMs?: number | null;
  /** The default `maxAttempts` of its jobs. */
  maxAttempts?: number | null;
  /** Jobs are retried until they are this old, instead of `maxAttempts` times. */
  maxAgeMs?: number | null;
  /** Whether workers get none of its jobs. */
  paused?: boolean;
  /** Whether only workers that name it get its jobs. */
  private?: boolean;
  /** How long smaller jobs may overtake a job that waits for capacity. */
  reserveAfterMs?: number | null;
  /** How many jobs of each share may run at once. */
  shareMaxLeased?: number | null;
  /** Like `rate`, for each share. */
  shareRate?: number | null;
  /** The period of `shareRate`: 1,000. */
  shareRatePeriodMs?: number | null;
  /** The dead-letter queue to which jobs move instead of failing. */
  deadLettersTo?: string | null;
  /** Jobs also move there after this many attempts. */
  deadLettersAfter?: number | null;
}

/** A queue with its settings and counts. */
export interface Queue extends QueueSettings {
  name: string;
  /** Whether it is paused until it is resumed. */
  paused: boolean;
  /** The end of its timed pause, if it has one. */
  pausedUntil?: Date;
  /** How many unfinished jobs it has. */
  jobs: number;
  /** How many jobs are in each state. States without jobs are absent. */
  counts: Partial<Record<State, number>>;
  /** The whole response, with the names of the HTTP API. */
  raw: Record<string, unknown>;
}

/** The names of these options in the HTTP API. */
export const QUEUE_FIELDS: Record<keyof QueueSettings, string> = {
  maxJobs: "max_jobs",
  maxBytes: "max_bytes",
  maxLeased: "max_leased",
  rate: "rate",
  ratePeriodMs: "rate_period_ms",
  ratePerSecond: "rate_per_second",
  defaultLeaseMs: "default_lease_ms",
  maxAttempts: "max_attempts",
  maxAgeMs: "max_age_ms",
  paused: "paused",
  private: "private",
  reserveAfterMs: "reserve_after_ms",
  shareMaxLeased: "share_max_leased",
  shareRate: "share_rate",
  shareRatePeriodMs: "share_rate_period_ms",
  deadLettersTo: "dead_letters_to",
  deadLettersAfter: "dead_letters_after",
};

/** A queue's path in the HTTP API. */
export function queuePath(name: string): string {
  return `/queues/${pathSegment("queue name", name)}`;
}

/** Settings as `PUT /queues/{name}` takes them. */
export function asSettings(settings: QueueSettings): Record<string, unknown> {
  return toApiFields(settings, QUEUE_FIELDS, "a queue");
}

/** Reads a queue of the HTTP API. */
export function queueOf(raw: Record<string, unknown>): Queue {
  const until = raw["paused_until_ms"];
  const pause = typeof until === "number" ? { pausedUntil: new Date(until) } : {};
  return { ...optionsOf(raw, { name: "queue", jobs: "jobs", counts: "by_status", ...QUEUE_FIELDS }), ...pause, raw } as Queue;
}
