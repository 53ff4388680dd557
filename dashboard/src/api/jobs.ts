// Job states, and conditions on jobs. A page's URL has the conditions in the form that `GET /work/list` takes.
import type { Calls, Job, JobFilter, JobState } from "./types.gen";

export const WAITING: JobState[] = ["scheduled", "blocked", "pending"];
export const HELD: JobState[] = ["claimed", "running"];
export const ENDED: JobState[] = ["completed", "failed", "cancelled", "expired"];
/** The states in which a job can await a retry. */
export const RETRYING: JobState[] = ["scheduled", "pending"];
/** The states in which a moved dead letter can return to its source queue. */
export const CAN_MOVE_BACK: JobState[] = [...WAITING, "failed", "expired"];

/** The tag that has the id of a child job's parent. */
export const PARENT_TAG = "quorate.parent";

/** The tag that has a job's cost, if the job was added with one. */
export const COST_TAG = "quorate.cost";

export const canBeJobId = (text: string) => /^[\w.:-]{1,128}$/.test(text);

/** A batch only waits for its children. No worker runs it. */
export const isBatch = ({ work_type }: Job) => work_type === "quorate.batch";

/** During a disk or memory shortage, the server records `-` instead of an attempt's worker. */
export const knownWorker = (nodeId: string | undefined) => (nodeId === "-" ? undefined : nodeId);

/** A job that waits for a message without a timeout is scheduled 100 years ahead. */
export const hasNoDeadline = ({ state, run_at_ms = 0 }: Job) => state === "scheduled" && run_at_ms > Date.now() + 50 * 365 * 86_400_000;

export type Counts = Partial<Record<JobState, number>>;

export const sumOf = (counts: Counts, states: JobState[]) => states.reduce((sum, state) => sum + (counts[state] ?? 0), 0);

export const statesOf = (query: URLSearchParams) =>
  query
    .getAll("state")
    .flatMap((value) => value.split(","))
    .filter(Boolean) as JobState[];

/** Splits `key:value` at its first colon. */
export const splitPair = (text: string) => text.split(/:(.*)/s, 2) as [string, string?];

/** Returns the conditions as parameters of a list or a count. */
export function parametersOf(query: URLSearchParams): Omit<Calls["GET /work/errors"]["parameters"], "limit"> {
  return { ...Object.fromEntries(query), state: statesOf(query), tag: query.getAll("tag") };
}

/** Returns the same conditions for `POST /work/bulk`. The server refuses unknown ones, so none is silently dropped. */
export function filterOf(query: URLSearchParams): JobFilter {
  const others = [...query]
    .filter(([key]) => key !== "tag")
    .map(([key, value]) => [key, key.endsWith("_ms") ? Number(value) : value] as const);
  const tags = Object.fromEntries(
    query
      .getAll("tag")
      .map(splitPair)
      .map(([key, value = ""]) => [key, value]),
  );
  return {
    ...Object.fromEntries(others),
    state: statesOf(query),
    ...(query.has("tag") && { tags }),
    ...(query.has("retrying") && { retrying: true }),
  };
}

/** Returns a job's progress from 0 to 1, if it has the form `{percent: 40}` or `{rows: 4, of: 10}`. */
export function fractionOf(progress: unknown): number | undefined {
  if (typeof progress !== "object" || progress === null) return undefined;
  const { percent, of, ...others } = progress as Record<string, unknown>;
  if (typeof percent === "number") return percent / 100;
  const done = Object.values(others).find((value) => typeof value === "number");
  return typeof of === "number" && of > 0 && done !== undefined ? done / of : undefined;
}
