// What a job has saved: steps, waits and a checkpoint.

import type { Json } from "./json.js";

/** The state of a child job in its parent's records. */
export type ChildState = "unfinished" | "completed" | "failed" | "cancelled" | "expired";

/** How many children a `gather` or batch has in `total`, how many of those were `added`, and how many are in each state. */
export type ChildCounts = Record<"total" | "added" | ChildState, number>;

/** A value as it comes back from JSON: a `Date` is its text, `undefined` is `null`, and methods are gone. */
export type Stored<Value> =
  unknown extends Value ? Value
    : Value extends Json ? Value
      : Value extends { toJSON: (...given: never[]) => infer Converted } ? Stored<Converted>
        : Value extends bigint | symbol | Method | ReadonlyMap<unknown, unknown> | ReadonlySet<unknown> | ArrayBufferView ? string
          : Value extends readonly unknown[] ? { [Index in keyof Value]: Stored<Value[Index]> }
            : Value extends object ? { [Key in keyof Value as FieldKey<Key, Value[Key]>]: StoredField<Value[Key]> }
              : null;

type Method = (...given: never[]) => unknown;
type FieldKey<Key, Value> = Value extends Method ? never : Key;
type StoredField<Value> = Value extends undefined ? Value : Stored<Value>;

/** The state of a wait. It is `signalled` if a message, its children or `Client.wake` ended it. A sleep that ran out is `timed_out`. */
export type WaitStatus = "waiting" | "signalled" | "timed_out";

/** A sleep, a receive, or the wait for a child set. */
export interface SavedWait {
  status: WaitStatus;
  /** The message or the children's counts, or `null`. */
  value: Json;
  /** Whether the job has got this result. */
  read: boolean;
  /** For the wait of a `call` or `gather`: the counts of its children. */
  children?: ChildCounts;
}

/** The values that a job has saved. A completed job has none. */
export interface Saved {
  /** The results of its steps, by name. */
  steps: Map<string, Json>;
  /** Its sleeps, receives and child sets, by name. */
  waits: Map<string, SavedWait>;
  /** The value of the last checkpoint, or `null`. */
  checkpoint: Json;
  /** The number of the last checkpoint; 0 if there is none. */
  number: number;
  /** Whether the job is in a dead-letter queue, where it can't save or wait. */
  readOnly: boolean;
}

/** A message, by a map from topics to the types of their values. Checking `topic` narrows `value`. */
export type Message<Topics = Record<string, Json>> = { [Topic in keyof Topics & string]: { topic: Topic; value: Stored<Topics[Topic]> } }[keyof Topics & string];

/** The error of a step's latest attempt, as the HTTP API has it. */
export interface StepError {
  /** The name of the error's class. */
  type: string;
  message: string;
  /** The step's attempt, from 1. */
  attempt: number;
  /** Whether the step gets no further attempt. */
  final: boolean;
  retry_in_ms?: number | undefined;
}

/** A workflow's step whose latest attempt has failed. */
export interface FailedStep extends Omit<StepError, "retry_in_ms"> {
  name: string;
  /** The time until its next attempt, unless the error is final. */
  retryInMs: number | undefined;
  /** Whether a retry of the job runs the step again. Otherwise the job gets the same error again. */
  reruns: boolean;
  savedAt: Date;
}

/** What a workflow replays. */
export interface WorkflowHistory extends Saved {
  errors: Map<string, StepError>;
  /** The values, final errors and read waits, oldest first. */
  order: [kind: string, name: string][];
  /** The steps that have begun, and have no outcome. */
  started: string[];
  restarts: number;
  /** A step's default number of attempts. */
  stepAttempts: number;
  /** If set, the job must not start yet: the cluster is short of space. */
  postponeMs: number | undefined;
  /** The monotonic time from which `retry_in_ms` counts. */
  readAt: number;
}

/** What a job has saved, without the values of its steps and messages. The lists start with the oldest entry. */
export interface SavedSummary extends Pick<Saved, "checkpoint" | "number"> {
  steps: { name: string; bytes: number; savedAt: Date }[];
  /** A receive has `topics`. */
  waits: { name: string; status: WaitStatus; sleep: boolean; until: Date | undefined; topics?: string[] }[];
  /** The name of the sleep, receive or child set that the job waits for now. */
  waitingFor: string | undefined;
  checkpointAt: Date | undefined;
  /** Absent if there are none, like the following fields. */
  failedSteps?: FailedStep[];
  /** The steps that have begun, and have no outcome. */
  startedSteps?: string[];
  /** Set while the job is stopped: a run reached `call`, or its end, without calling `missed`. */
  stopped?: { missed: string; call: string | undefined; since: Date; reason: string };
  unreadMessages?: { topic: string; bytes: number; sentAt: Date }[];
  /** The number of messages that were unread when the job completed. */
  droppedMessages?: number;
  restarts?: number;
}

interface RawSummary extends Pick<Saved, "checkpoint" | "number"> {
  steps: { name: string; bytes: number; saved_at_ms: number }[];
  waits: { name: string; status: WaitStatus; sleep: boolean; until_ms?: number | null }[];
  waiting_for?: string | null;
  checkpoint_at_ms?: number | null;
  failed_steps?: (StepError & { name: string; reruns: boolean; saved_at_ms: number })[];
  started_steps?: string[];
  stopped?: { missed: string; call: string | null; since_ms: number; reason: string } | null;
  unread_messages?: { topic: string; bytes: number; sent_at_ms: number }[];
  dropped_messages?: number;
}

/** Reads the response to `GET /work/saved`. */
export function savedOf({ steps, waits, checkpoint, number, read_only: readOnly = false }: Record<string, unknown>): Saved {
  const mapOf = (named: unknown): Map<string, unknown> => new Map(Object.entries(named as Record<string, unknown>));
  return { steps: mapOf(steps), waits: mapOf(waits), checkpoint, number, readOnly } as Saved;
}

/** Reads that response with the fields for workflows. */
export function historyOf(raw: Record<string, unknown>, readAt: number): WorkflowHistory {
  const { errors = {}, order = [], started = [], restarts = 0, step_attempts: stepAttempts, postpone_ms: postponeMs } = raw;
  const errorMap = new Map(Object.entries(errors as Record<string, StepError>));
  return { ...savedOf(raw), errors: errorMap, order, started, restarts, stepAttempts, postponeMs: postponeMs ?? undefined, readAt } as WorkflowHistory;
}

/** Reads the field `saved` of a job. */
export function summaryOf(raw: unknown): SavedSummary {
  const {
    steps, waits, waiting_for: waitingFor, checkpoint_at_ms: checkpointAt, failed_steps: failed, unread_messages: unread,
    dropped_messages: droppedMessages, started_steps: startedSteps, stopped, ...rest
  } = raw as RawSummary;
  const dateOf = (ms?: number | null): Date | undefined => (ms == null ? undefined : new Date(ms));
  return {
    ...rest,
    steps: steps.map(({ saved_at_ms: at, ...step }) => ({ ...step, savedAt: new Date(at) })),
    waits: waits.map(({ until_ms: until, ...wait }) => ({ ...wait, until: dateOf(until) })),
    waitingFor: waitingFor ?? undefined,
    checkpointAt: dateOf(checkpointAt),
    ...(failed && { failedSteps: failed.map(({ saved_at_ms: at, retry_in_ms: retryInMs, ...step }) => ({ ...step, retryInMs, savedAt: new Date(at) })) }),
    ...(startedSteps?.length && { startedSteps }),
    ...(stopped && { stopped: { missed: stopped.missed, call: stopped.call ?? undefined, since: new Date(stopped.since_ms), reason: stopped.reason } }),
    ...(unread && { unreadMessages: unread.map(({ sent_at_ms: at, ...message }) => ({ ...message, sentAt: new Date(at) })) }),
    ...(droppedMessages !== undefined && { droppedMessages }),
  };
}
