// Which jobs are claimed.

import { toApiFields } from "./options.js";

/** Which jobs are claimed. */
export interface ClaimOptions {
  /** Strictly in this order; all queues without it. */
  queues?: string[] | undefined;
  types?: string[] | undefined;
  /** At most so many jobs: 1. */
  max?: number;
  /** How long to wait for the first of them: 0. */
  waitMs?: number;
  /** How long each is held without a sign of life: as long as the job says. */
  leaseMs?: number | undefined;
  /** What it has for all of its jobs together, by name: an amount, a kind, or several kinds. */
  capacity?: Record<string, number | string | string[]> | undefined;
  /** 0 to 100: of the workers that wait, the highest gets a job first. */
  rank?: number | undefined;
  /** Whether each job has its `dependencies`, which costs the server a read: false. */
  dependencies?: boolean | undefined;
  /** Whether a job is requeued unless `Claimed.begin` is called soon: false. For `Worker`. */
  mustBegin?: boolean;
  /** Called if the servers have failed for `patienceMs`, while the claim is still retried. For `Worker`. */
  onOutage?: (error: Error) => void;
  /** Ends the waiting. What was granted meanwhile is requeued. */
  signal?: AbortSignal | undefined;
}

/** Which job is claimed with the end of another. */
export type NextClaimOptions = Omit<ClaimOptions, "max" | "waitMs" | "signal" | "onOutage">;

/** The names of these options in the HTTP API. */
export const CLAIM_FIELDS: Record<keyof Omit<ClaimOptions, "waitMs" | "signal" | "mustBegin" | "onOutage">, string> = {
  queues: "queues",
  types: "work_types",
  max: "max",
  leaseMs: "lease_ms",
  capacity: "capacity",
  rank: "rank",
  dependencies: "dependencies",
};

/** Includes the options that `Client.claim` handles itself, so that errors can suggest them. */
const ALL_OPTIONS = { ...CLAIM_FIELDS, waitMs: "wait_ms", signal: "signal" };

/** The fields of `POST /work/claim_batch` that say which jobs it gets. */
export function asClaim(options: Omit<ClaimOptions, "waitMs" | "signal" | "mustBegin" | "onOutage">): Record<string, unknown> {
  return toApiFields(options, ALL_OPTIONS, "a claim");
}
