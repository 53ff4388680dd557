// Which jobs are meant.

import type { State } from "./jobs.js";
import { toApiFields } from "./options.js";

/** The jobs that meet all of these conditions: `{}` means every job. */
export interface JobFilter {
  /** Their ids, at most 1000. Not for `list`, `count` and `errors`. */
  ids?: string[];
  queue?: string;
  /** One state, or several. */
  state?: State | State[];
  type?: string;
  share?: string;
  /** They have all of these tags. */
  tags?: Record<string, string>;
  /** This worker had them last. */
  nodeId?: string;
  /** Their error has this text. Whether A to Z are capitals does not matter. */
  error?: string;
  /** Their error is of this group: the `id` of an `ErrorGroup`. */
  errorGroup?: string;
  /** Their payload has this text, as its JSON was sent. Whether A to Z are capitals does not matter. */
  text?: string;
  addedBefore?: Date;
  /** They were added then or later. */
  addedSince?: Date;
  /** They ended then or later. */
  endedSince?: Date;
  endedBefore?: Date;
  /** They wait for a message in the receive of this name, or with `"*"` in any. */
  waitingFor?: string;
  /** Whether they are workflows that a deploy has stopped. */
  stopped?: boolean;
  /** Whether to search the archive too. Only for `list`, `count` and `discardAll`. */
  archived?: boolean;
}

/** Jobs that failed with one error, but for numbers and ids. */
export interface ErrorGroup {
  /** The `errorGroup` of a filter. */
  id: string;
  /** The error, with `#` for each word that has a digit. */
  error: string;
  /** How many jobs have it. */
  count: number;
  /** How many of them each queue has: the 20 queues with the most. */
  queues: Record<string, number>;
  /** When the first of them ended, and the last. */
  firstAt: Date;
  lastAt: Date;
  /** The one that ended last, and its error. */
  jobId: string;
  example: string;
}

/** The names of these options in the HTTP API. */
export const FILTER_FIELDS: Record<keyof JobFilter, string> = {
  ids: "work_ids",
  queue: "queue",
  state: "state",
  type: "work_type",
  share: "share",
  tags: "tags",
  nodeId: "node_id",
  error: "error",
  errorGroup: "error_group",
  text: "text",
  addedBefore: "added_before_ms",
  addedSince: "added_since_ms",
  endedSince: "ended_since_ms",
  endedBefore: "ended_before_ms",
  waitingFor: "waiting_for",
  stopped: "stopped",
  archived: "archived",
};

/** A filter as the HTTP API takes it in a body. Refuses conditions that say nothing: a slip must not mean every job. */
export function asWhere(filter: JobFilter): Record<string, unknown> {
  if (Object(filter) !== filter || Symbol.iterator in filter) {
    throw new TypeError('a filter must be an object, such as { queue: "mail" }; {} means every job');
  }
  const conditions = Object.entries(filter) as [string, unknown][];
  const tags = Object.entries(filter.tags ?? {}) as [string, unknown][];
  const idle = conditions.find(([, value]) => isNothing(value) || value === "") ?? tags.find(([, value]) => isNothing(value));
  if (idle) throw new TypeError(`${idle[0]} is empty: give it a value, or remove it from the filter`);
  return toApiFields(filter, FILTER_FIELDS, "a filter");
}

function isNothing(value: unknown): boolean {
  return value === undefined || value === null || (Array.isArray(value) && value.length === 0);
}

/** A filter as the HTTP API takes it in a query. */
export function asQuery(filter: JobFilter): string {
  const { tags, ...rest } = asWhere(filter);
  if (filter.ids) throw new TypeError("ids is only for calls that change jobs: use `get(id)` to read a job");
  const query = new URLSearchParams(Object.entries(rest).map(([name, value]) => [name, String(value)]));
  for (const [key, value] of Object.entries(tags ?? {})) {
    // A server would look for the tag `a` in `a:b:c`, and find nothing.
    if (key.includes(":")) throw new TypeError(`the tag ${key} has a colon: list, count and errors can't filter by it`);
    query.append("tag", `${key}:${String(value)}`);
  }
  return query.toString();
}

/** Reads a group of errors of the HTTP API. */
export function errorGroupOf({ first_at_ms, last_at_ms, work_id, ...rest }: Record<string, unknown>): ErrorGroup {
  const [firstAt, lastAt] = [new Date(first_at_ms as number), new Date(last_at_ms as number)];
  return { ...rest, firstAt, lastAt, jobId: work_id } as ErrorGroup;
}
