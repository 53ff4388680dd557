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
  /** How many jobs may start per second. */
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
  /** How many jobs of each share may start per period. */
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
  paused: boolean;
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
  return { ...optionsOf(raw, { name: "queue", jobs: "jobs", counts: "by_status", ...QUEUE_FIELDS }), raw } as Queue;
}
