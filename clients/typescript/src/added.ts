// A job that was added, and its end.

import { platform } from "#platform";

import { JobEnded } from "./errors.js";
import { redirectProperties } from "./foreign-members.js";
import { hasSucceeded, type Job, type Json } from "./jobs.js";
import { intactResult } from "./results.js";

/** What a job that was added needs of its client. */
interface JobWaiter {
  wait: (id: string, options?: WaitOptions) => Promise<Job>;
}

/** A job that was added, and what it produces. After a merged add (`unique`), it is the job that was there, and `isDuplicate` is true. */
export class Added<Result = Json | undefined> {
  readonly #client: JobWaiter;

  constructor(client: JobWaiter, readonly id: string, readonly isDuplicate: boolean) {
    this.#client = client;
  }

  /** The job once it has ended. */
  wait(options?: WaitOptions): Promise<Job> {
    return this.#client.wait(this.id, options);
  }

  /** What the job produced. Throws `JobEnded` when it did not complete. */
  async result(options?: WaitOptions): Promise<Result> {
    const job = await this.wait(options);
    if (!hasSucceeded(job)) throw new JobEnded(job);
    return job.result as Result;
  }
}

redirectProperties(Added.prototype, "job", {
  waitUntilFinished: "`job.result({ timeoutMs })`",
  get: "`job.result({ timeoutMs })`",
  getState: "`(await client.get(job.id)).state`",
  remove: "`client.cancel(job.id)`",
  retry: "`client.retry(job.id)`",
});

/** A call of a task that was added. */
export class AddedTask<Result> extends Added<Result> {
  /** In a job's function it also throws `Refuse` for a result that was cut or changed. */
  override async result(options?: WaitOptions): Promise<Result> {
    const job = await this.wait(options);
    if (!hasSucceeded(job)) throw new JobEnded(job);
    return (platform.currentJob() === undefined ? job.result : intactResult(job)) as Result;
  }
}

/** How long to wait for the end of a job: for ever, unless told otherwise. */
export interface WaitOptions {
  timeoutMs?: number;
  signal?: AbortSignal;
}
