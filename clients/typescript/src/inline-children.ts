// The server's side of a child set, for `App.inline`.

import type { Row, SetValue } from "./children.js";
import { ApiError } from "./errors.js";
import { hasEnded, type ChildState, type Json, type RawJob } from "./jobs.js";

/** The fields of `POST /work/children`. */
export interface Page {
  work_id: string;
  name?: string;
  queue?: string;
  total: number;
  digest?: string;
  offset?: number;
  items: object[];
}

/** The children of one `call`, `gather` or batch. */
export class InlineSet {
  readonly jobs: RawJob[] = [];
  readonly #first: Page;

  constructor(first: Page) {
    this.#first = first;
  }

  get value(): SetValue {
    const { total, digest } = this.#first;
    const counts = { total, added: this.jobs.length, unfinished: 0, completed: 0, failed: 0, cancelled: 0, expired: 0 };
    for (const job of this.jobs) counts[stateOf(job)] += 1;
    return { ...counts, digest };
  }

  get hasEnded(): boolean {
    return this.jobs.length === this.#first.total && this.jobs.every(({ state }) => hasEnded(state));
  }

  /** The items of a page that the set lacks. `replays` accepts any page for a full set. */
  missing({ work_id: id, total, digest, offset = 0, items }: Page, replays: boolean): object[] {
    if (total === this.#first.total && digest === this.#first.digest) return items.slice(this.jobs.length - offset);
    if (replays && this.jobs.length === this.#first.total) return [];
    throw new ApiError({ error: `job ${id} already exists with different content; use another \`id\``, code: "id_conflict" });
  }

  /** Responds to `GET /work/children` with one page. */
  read(query: URLSearchParams): Record<string, unknown> {
    const rows = this.jobs.map((job, index): Row => ({
      index, work_id: job.work_id, state: stateOf(job), result: (job["result"] ?? null) as Json,
      error: job.state === "failed" ? (job["error"] as string) : null, ...omissionOf(job, index),
    }));
    return { counts: this.value, items: rows.filter(({ state }) => query.get("state")?.split(",").includes(state) ?? true), next: null };
  }
}

function omissionOf(job: RawJob, index: number): Pick<Row, "omitted" | "omitted_reason"> {
  const reason = job["result_omitted"] as string | undefined;
  return reason === undefined ? { omitted: false } : { omitted: true, omitted_reason: `the result of child ${index} is omitted: ${reason}` };
}

function stateOf({ state }: RawJob): ChildState {
  return hasEnded(state) ? (state as ChildState) : "unfinished";
}
