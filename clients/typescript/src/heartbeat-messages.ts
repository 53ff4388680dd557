// The messages between a client and its heartbeater. The heartbeater may have another thread.

/**
 * The marks of a worker's claim, in memory that both threads share: first the claim's, then one for each of its jobs. A mark
 * leaves `Open` by one atomic step. So either the worker begins a job or the heartbeater gives it back, never both.
 */
export type Marks = Int32Array;

/** The values of a mark. */
export const Mark = {
  /** The claim has no answer yet, or the job hasn't begun. */
  Open: 0,
  /** The worker has read the claim's jobs, or runs the job's function. */
  Taken: 1,
  /** As `Taken`, and the process ends if the function blocks it beyond the job's time limit. */
  TakenStrictly: 2,
  /** The heartbeater gives the job back, or all jobs of the claim. */
  Returned: 3,
  /** The claim has brought the worker no job, or the job's function has ended. */
  Over: 4,
  /** The job's function still runs after its time limit. */
  Overdue: 5,
} as const;

/** One mark: that of a job, or at place 0 that of its claim. */
export interface MarkSlot {
  marks: Marks;
  place: number;
}

/** Open marks for a claim of so many jobs. A browser may have no shared memory, and needs none. */
export function newMarks(jobs: number): Marks {
  return new Int32Array(new (typeof SharedArrayBuffer === "undefined" ? ArrayBuffer : SharedArrayBuffer)(4 * (jobs + 1)));
}

/** Sets a mark if it is open, and returns the value that it had. */
export function setIfOpen({ marks, place }: MarkSlot, mark: number): number {
  return Atomics.compareExchange(marks, place, Mark.Open, mark);
}

/** Sets a mark if it has the value `from`, and returns whether it had. */
export function replace({ marks, place }: MarkSlot, from: number, to: number): boolean {
  return Atomics.compareExchange(marks, place, from, to) === from;
}

/** The value of a mark. */
export function markAt({ marks, place }: MarkSlot): number {
  return Atomics.load(marks, place);
}

/** A lease to keep: a job, its token, how long the lease is, ms, and the place of the job's mark. */
export type HeldLease = [id: string, token: number, leaseMs: number, place?: number];

/** A command for the heartbeater. */
export interface HeartbeatCommand {
  /** Keep these. With `marks`, give back those that don't begin soon. */
  hold?: HeldLease[];
  /** A worker sends this claim, as `POST /work/claim_batch` takes it. Needs `marks`. */
  claim?: string;
  marks?: Marks | undefined;
  /** Let these go. */
  drop?: number[];
  /** Report this with a heartbeat at once, and set the mark when a server has answered. */
  progress?: [token: number, progress: unknown, heard?: MarkSlot];
}

/** A job that is no longer held, and why. */
export interface LostLease {
  token: number;
  why: "lost" | "cancel_requested" | "expired" | "released";
}
