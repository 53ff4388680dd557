// A batch: a job that no worker runs, and that ends when its children have.

import { platform } from "#platform";

import { Added, type JobWaiter, type WaitOptions } from "./added.js";
import { ChildItems, type PageResponse } from "./child-items.js";
import { ChildReader, type Children } from "./children.js";
import { ApiError, isFull, JobEnded, QuorateError } from "./errors.js";
import { newId } from "./ids.js";
import type { ChildCounts, ChildOutcome, ChildState, Json, NewJob } from "./jobs.js";
import { pathSegment, toApiFields } from "./options.js";
import type { CallOptions } from "./servers.js";
import { pause } from "./stopwatch.js";
import type { TracedClient } from "./tracer.js";

/** The pause before a page is sent again, ms. */
const RETRY_DELAY = 500;

/** What a batch needs of its client. */
interface BatchClient extends JobWaiter, TracedClient {
  call: (method: string, path: string, body?: Record<string, unknown>, options?: CallOptions) => Promise<Record<string, unknown>>;
}

/** The options of `Client.startBatch`. */
export interface BatchOptions {
  /** The batch's id. A repeat with the same id and jobs adds only the missing jobs. */
  id?: string | undefined;
  /** Stops adding. The jobs that were added continue. */
  signal?: AbortSignal | undefined;
}

/** A batch of jobs. Other jobs can depend on it, and its own result is the counts. `isDuplicate` is always false. */
export class Batch<Result = Json> extends Added<ChildCounts> implements Children<Result> {
  readonly #children: ChildReader<Result>;

  constructor(client: BatchClient, id: string) {
    super(client, id, false);
    const path = `/work/children/${pathSegment("batch id", id)}`;
    this.#children = new ChildReader(id, (query) => client.call("GET", `${path}?${query.toString()}`));
  }

  /** How many of its jobs are in each state now. */
  counts(): Promise<ChildCounts> {
    return this.#children.counts();
  }

  /**
   * Waits for the batch's end, and then yields the results in the order of the input. Throws `ChildFailed` first if any job was
   * unsuccessful, and `JobEnded` if the batch was cancelled or lacks jobs.
   */
  async *results(options?: WaitOptions): AsyncGenerator<Result, void, undefined> {
    const job = await this.wait(options);
    if (job.state === "failed") await this.#children.check();
    if (job.state !== "completed") throw new JobEnded(job);
    yield* this.#children.results();
  }

  /** The current outcomes of all jobs, or of those in these states, in the order of the input. */
  outcomes(state?: ChildState | readonly ChildState[]): AsyncGenerator<ChildOutcome<Result>, void, undefined> {
    return this.#children.outcomes(state);
  }
}

/** Implements `Client.startBatch`. */
export async function startBatch<Result>(client: BatchClient, jobs: Iterable<NewJob> | AsyncIterable<NewJob>, options: BatchOptions): Promise<Batch<Result>> {
  const { signal, ...fields } = options;
  toApiFields(fields, { id: "work_id", signal: "signal" }, "startBatch");
  const [batch, items] = [new Batch<Result>(client, options.id ?? newId()), new ChildItems(client.tracer, "batch")];
  for await (const job of jobs) {
    items.add(job);
    // A million jobs would block the event loop for many seconds.
    if (items.total % 1000 === 0) await new Promise<void>(platform.soon);
    signal?.throwIfAborted();
  }
  const post = (page: object): Promise<unknown> => client.call("POST", "/work/children", { work_id: batch.id, queue: items.queue, ...page }, { signal });
  let [added, lastProgress] = [0, ""];
  for (;;) {
    try {
      ({ added } = (await items.send(added, post)) as PageResponse);
      if (added >= items.total) return batch;
    } catch (error) {
      if (!(error instanceof QuorateError) || (error instanceof ApiError && !error.retryable)) throw error;
      // The call has been retried for the client's timeout. Only the batch's own jobs are known to free space.
      if (error instanceof ApiError && isFull(error)) {
        const counts = await batch.counts().catch(() => undefined);
        const isActive = counts ? counts.unfinished > 0 || JSON.stringify(counts) !== lastProgress : error.code === "queue_full" && added > 0;
        lastProgress = JSON.stringify(counts ?? null);
        if (isActive) {
          await pause(RETRY_DELAY);
          continue;
        }
      }
      error.message += ` (${added} of ${items.total} jobs were added; the same call with \`{ id: "${batch.id}" }\` continues the batch)`;
      throw error;
    }
  }
}
