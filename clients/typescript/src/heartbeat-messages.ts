// The messages between a client and its heartbeater. The heartbeater may have another thread.

/**
 * The run states of a worker's claim, in memory that both threads share: first the claim's, then one for each of its jobs. A run state
 * leaves `Open` by one atomic step. So either the worker begins a job or the heartbeater requeues it, never both.
 */
export type SharedRunStates = Int32Array;

/** The values of a run state. */
export const RunState = {
  /** The claim has no response yet, or the job hasn't begun. */
  Open: 0,
  /** The worker has read the claim's jobs, or runs the job's function. */
  Taken: 1,
  /** As `Taken`, and the process ends if the function blocks it beyond the job's time limit. */
  TakenStrictly: 2,
  /** The heartbeater requeues the job, or all jobs of the claim. */
  Requeued: 3,
  /** The claim has brought the worker no job, or the job or its function has ended. */
  Over: 4,
  /** The job's function still runs after its time limit. */
  Overdue: 5,
} as const;

/** One run state: that of a job, or at index 0 that of its claim. */
export interface RunStateSlot {
  runStates: SharedRunStates;
  index: number;
}

/** Open run states for a claim of so many jobs. A browser may have no shared memory, and needs none. */
export function newRunStates(jobs: number): SharedRunStates {
  return new Int32Array(new (typeof SharedArrayBuffer === "undefined" ? ArrayBuffer : SharedArrayBuffer)(4 * (jobs + 1)));
}

/** Sets a run state if it is open, and returns the value that it had. */
export function setIfOpen({ runStates, index }: RunStateSlot, runState: number): number {
  return Atomics.compareExchange(runStates, index, RunState.Open, runState);
}

/** Sets a run state if it has the value `from`, and returns whether it had. */
export function replace({ runStates, index }: RunStateSlot, from: number, to: number): boolean {
  return Atomics.compareExchange(runStates, index, from, to) === from;
}

/** The value of a run state. */
export function runStateAt({ runStates, index }: RunStateSlot): number {
  return Atomics.load(runStates, index);
}

/** A lease to keep: a job, its token, how long the lease is, ms, the index of the job's run state, and its time limit. */
export type HeldLease = [id: string, token: number, leaseMs: number, index?: number, runMaxMs?: number | undefined];

/** A command for the heartbeater. */
export interface HeartbeatCommand {
  /** Keep these. With `runStates`, requeue those that don't begin soon. */
  hold?: HeldLease[];
  /** A worker sends this claim, as `POST /work/claim_batch` takes it. Needs `runStates`. */
  claim?: string;
  runStates?: SharedRunStates | undefined;
  /** Keep a long poll open even without jobs, and set the run state once it is sent. `false` ends that. */
  expectJobs?: RunStateSlot | false;
  /** A function runs for this job outside a worker, until its `drop`. */
  runByHand?: number;
  /** Let these go. */
  drop?: number[];
  /** Report this with a heartbeat at once, and set the run state when a server has responded. */
  progress?: [token: number, progress: unknown, acknowledged?: RunStateSlot];
  /** Watch the memory of a `PendingSaveCell`. */
  pendingSave?: Int32Array;
  /** Send what a job has printed, after that many bytes. */
  output?: [id: string, token: number, text: string, bytesBefore: number];
  /** Send the output of the jobs that have ended, and then set the run state. */
  flush?: RunStateSlot;
}

/** A job that is no longer held, and why. */
export interface LostLease {
  token: number;
  why: "lost" | "cancel_requested" | "expired" | "released";
}
