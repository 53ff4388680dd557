// What is changed of a job that was added.

import { toApiFields } from "./options.js";

/** What to change; the rest stays as it is. */
export interface JobChanges {
  /** The queue that it waits in from now on. */
  queue?: string;
  /** 0 to 100; higher goes first. */
  priority?: number;
  /** It can be claimed after this; 0: at once. */
  delayMs?: number;
  /** It can be claimed from then on. */
  runAt?: Date;
  /** Tags to set; `null` takes one away. Others stay. */
  tags?: Record<string, string | null>;
  /** What its worker gets from now on. */
  payload?: unknown;
  /** Who asks for it: the job's history says so. */
  by?: string;
}

const NAMES: Record<keyof Omit<JobChanges, "by">, string> = {
  queue: "queue",
  priority: "priority",
  delayMs: "delay_ms",
  runAt: "run_at_ms",
  tags: "tags",
  payload: "payload",
};

/** Changes as the HTTP API takes them. */
export function asChanges(changes: Omit<JobChanges, "by">): Record<string, unknown> {
  return toApiFields(changes, NAMES, "a change");
}
