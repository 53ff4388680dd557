// What a job has saved: steps, waits and a checkpoint.

import type { Json } from "./json.js";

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

/** The state of a wait. A sleep that is over is `timed_out`. */
export type WaitStatus = "waiting" | "signalled" | "timed_out";

/** A sleep, a wait, or a signal that came before its wait. */
export interface SavedWait {
  status: WaitStatus;
  /** The signal's value, or `null`. */
  value: Json;
  /** Whether the job has got this result. */
  read: boolean;
}

/** The values that a job has saved. A completed job has none. */
export interface Saved {
  /** The results of its steps, by name. */
  steps: Map<string, Json>;
  /** Its sleeps, waits and signals, by name. */
  waits: Map<string, SavedWait>;
  /** The value of the last checkpoint, or `null`. */
  checkpoint: Json;
  /** The number of the last checkpoint; 0 if there is none. */
  number: number;
  /** Whether the job is in a dead-letter queue, where it can't save or wait. */
  readOnly: boolean;
}

/** What a job has saved, without the values of its steps and signals. The lists start with the oldest entry. */
export interface SavedSummary extends Pick<Saved, "checkpoint" | "number"> {
  steps: { name: string; bytes: number; savedAt: Date }[];
  waits: { name: string; status: WaitStatus; sleep: boolean; until: Date | undefined }[];
  /** The name of the sleep or signal that the job waits for now. */
  waitingFor: string | undefined;
  checkpointAt: Date | undefined;
}

interface RawSummary extends Pick<Saved, "checkpoint" | "number"> {
  steps: { name: string; bytes: number; saved_at_ms: number }[];
  waits: { name: string; status: WaitStatus; sleep: boolean; until_ms?: number | null }[];
  waiting_for?: string | null;
  checkpoint_at_ms?: number | null;
}

/** Reads the response to `GET /work/saved`. */
export function savedOf({ steps, waits, checkpoint, number, read_only: readOnly = false }: Record<string, unknown>): Saved {
  const mapOf = (named: unknown): Map<string, unknown> => new Map(Object.entries(named as Record<string, unknown>));
  return { steps: mapOf(steps), waits: mapOf(waits), checkpoint, number, readOnly } as Saved;
}

/** Reads the field `saved` of a job. */
export function summaryOf(raw: unknown): SavedSummary {
  const { steps, waits, waiting_for: waitingFor, checkpoint_at_ms: checkpointAt, ...rest } = raw as RawSummary;
  const dateOf = (ms?: number | null): Date | undefined => (ms == null ? undefined : new Date(ms));
  return {
    ...rest,
    steps: steps.map(({ saved_at_ms: at, ...step }) => ({ ...step, savedAt: new Date(at) })),
    waits: waits.map(({ until_ms: until, ...wait }) => ({ ...wait, until: dateOf(until) })),
    waitingFor: waitingFor ?? undefined,
    checkpointAt: dateOf(checkpointAt),
  };
}
