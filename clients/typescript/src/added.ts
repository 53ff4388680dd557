// A job that was added, and its end.

import { platform } from "#platform";

import { JobEnded, ResultLost } from "./errors.js";
import { redirectProperties } from "./foreign-members.js";
import { hasSucceeded, type Job, type Json } from "./jobs.js";
import { warnOnce, type WarningHandler } from "./logs.js";
import { exactResult, lacksResult, omissionMessage, resultRemoved } from "./results.js";

const RESULT_IN_JOB = "`result()` inside a job occupies a worker slot while it waits, and deadlocks if all slots do; use `job.call` or `job.gather` in a workflow";

/** What a job that was added needs of its client. */
export interface JobWaiter {
  warn?: WarningHandler;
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

  /** What the job produced. Throws `JobEnded` when it did not complete, and `ResultLost` if the result is omitted or no longer stored. */
  async result(options?: WaitOptions): Promise<Result> {
    if (platform.currentJob() !== undefined) warnOnce(RESULT_IN_JOB, this.#client.warn);
    const job = await this.wait(options);
    if (!hasSucceeded(job)) throw new JobEnded(job);
    if (job.resultOmitted !== undefined) throw new ResultLost(omissionMessage(job.id, job.resultOmitted));
    if (lacksResult(job)) throw new ResultLost(`${resultRemoved(job.id)}, or call \`wait()\` if you don't need the result`);
    return this.resultOf(job) as Result;
  }

  protected resultOf(job: Job): unknown {
    return job.result;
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
  /** In a job's function it also throws `Refuse` for a result with an integer that JavaScript rounds. */
  protected override resultOf(job: Job): unknown {
    return platform.currentJob() === undefined ? job.result : exactResult(job.id, job.raw);
  }
}

/** How long to wait for the end of a job: for ever, unless told otherwise. */
export interface WaitOptions {
  timeoutMs?: number;
  signal?: AbortSignal;
}
