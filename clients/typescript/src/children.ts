// The outcomes of a workflow's child jobs, or of a batch.

import { ChildFailed, QuorateError, ResultLost } from "./errors.js";
import type { ChildCounts, ChildOutcome, ChildState, Json } from "./jobs.js";
import { exactResult } from "./results.js";

const PAGE_MAX = 1000;
const UNSUCCESSFUL = ["failed", "cancelled", "expired"] as const;

/** The child jobs of `Claimed.gather`, or of a batch. The iterators read page by page, in the order of the input. */
export interface Children<Result = Json> {
  /** How many children there are in each state. */
  counts: () => Promise<ChildCounts>;
  /** The result of each child. Throws `ChildFailed` first if any child was unsuccessful. */
  results: () => AsyncGenerator<Result, void, undefined>;
  /** The outcomes of all children, or of those in these states. A restricted access token gets only those in its queues. */
  outcomes: (state?: ChildState | readonly ChildState[]) => AsyncGenerator<ChildOutcome<Result>, void, undefined>;
}

/** A child's outcome, as the HTTP API has it. */
export interface Row {
  index: number;
  work_id: string | null;
  state: ChildState;
  result: Json;
  error: string | null;
  omitted: boolean;
  /** A whole sentence, which names the child by its index. */
  omitted_reason?: string | undefined;
}

/** The value of a set's wait. It has the rows if they are small. */
export type SetValue = ChildCounts & { digest?: string | undefined; items?: Row[] };

/** Calls `GET /work/children/ID` with this query. */
export type ReadRows = (query: URLSearchParams) => Promise<Record<string, unknown>>;

/** What a workflow adds to the reading of its set. */
interface SetOfWorkflow {
  value: SetValue;
  /** If the outcomes belong to other items: ends the run, and returns the error to throw. */
  mismatch: (() => Error) | undefined;
}

/** Reads one child set. */
export class ChildReader<Result = Json> implements Children<Result> {
  readonly #name: string;
  readonly #read: ReadRows;
  readonly #value: SetValue | undefined;
  readonly #workflow: SetOfWorkflow | undefined;

  constructor(name: string, read: ReadRows, workflow?: SetOfWorkflow) {
    this.#name = name;
    this.#read = read;
    this.#value = workflow?.value;
    this.#workflow = workflow;
  }

  async counts(): Promise<ChildCounts> {
    const counts = this.#value ?? ((await this.#read(new URLSearchParams({ limit: "1" })))["counts"] as ChildCounts);
    const { total, added, unfinished, completed, failed, cancelled, expired } = counts;
    return { total, added, unfinished, completed, failed, cancelled, expired };
  }

  async *results(): AsyncGenerator<Result, void, undefined> {
    const { total } = this.#workflow?.mismatch ? await this.counts() : await this.check();
    let next = 0;
    for await (const outcome of this.outcomes()) {
      if (outcome.index !== next) break;
      yield outcome.result as Result;
      next += 1;
    }
    const reason = "the job is outside the queues of this access token, which can read only the counts";
    if (next < total) throw new QuorateError(`result ${next} of ${this.#name} is missing: ${reason}`);
  }

  async *outcomes(state: ChildState | readonly ChildState[] = []): AsyncGenerator<ChildOutcome<Result>, void, undefined> {
    if (this.#workflow?.mismatch) throw this.#workflow.mismatch();
    for await (const row of this.#rows([state].flat(), PAGE_MAX)) yield outcomeOf(row);
  }

  /** Returns the counts, or throws `ChildFailed` if a child was unsuccessful. */
  async check(): Promise<ChildCounts> {
    const counts = await this.counts();
    if (UNSUCCESSFUL.every((state) => counts[state] === 0)) return counts;
    const { value: first } = await this.#rows(UNSUCCESSFUL, 1).next();
    throw new ChildFailed(this.#name, counts, first ? outcomeOf(first) : undefined);
  }

  async *#rows(states: readonly ChildState[], limit: number): AsyncGenerator<Row, void, undefined> {
    if (this.#value?.items) {
      yield* this.#value.items.filter(({ state }) => states.length === 0 || states.includes(state));
      return;
    }
    const query = new URLSearchParams({ limit: String(limit), ...(states.length > 0 && { state: states.join() }) });
    for (;;) {
      const { items, next } = await this.#read(query);
      yield* items as Row[];
      if (typeof next !== "number") return;
      query.set("after", String(next));
    }
  }
}

/** If the result is omitted, only reading it throws. */
function outcomeOf<Result>(row: Row): ChildOutcome<Result> {
  const { index, work_id: id, state, error, omitted, omitted_reason: reason = `the result of child ${index} is omitted` } = row;
  const outcome = { index, id, state, error, omitted } as ChildOutcome<Result>;
  try {
    if (omitted) throw new ResultLost(id === null ? reason : `job ${id}: ${reason}`);
    return Object.assign(outcome, { result: exactResult(id ?? "", row) });
  } catch (thrown) {
    return Object.defineProperty(outcome, "result", { enumerable: true, get: () => { throw thrown; } });
  }
}
