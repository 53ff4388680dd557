// Does jobs where they are added, for tests: `App.inline`.

import { Added } from "./added.js";
import { Claimed } from "./claimed.js";
import { Client } from "./client.js";
import { ApiError } from "./errors.js";
import { RunState, setIfOpen, type HeartbeatCommand } from "./heartbeat-messages.js";
import { newId } from "./ids.js";
import { asSent, type JobOptions, type RawJob, type State } from "./jobs.js";

/** A job that no server knows. */
interface InlineJob extends RawJob {
  state: State;
  attempt: number;
  max_attempts: number;
}

/** A client that knows the jobs that it has done, and no server. */
export class InlineClient extends Client {
  readonly #work: (job: Claimed) => unknown;
  readonly #jobs = new Map<string, InlineJob>();

  constructor(work: (job: Claimed) => unknown) {
    super({ addresses: "inline.invalid", accessToken: "none" });
    this.#work = work;
  }

  /** The job of a task that is called as a function. */
  static job(type: string, payload: unknown): Claimed {
    return new Claimed(new InlineClient(() => undefined), { work_id: "called", work_type: type, payload, attempt: 1, token: 0 });
  }

  override async add(payload?: unknown, options: JobOptions = {}): Promise<Added> {
    return this.#run({ work_id: newId(), ...asSent(payload, options) });
  }

  override call(_: string, path: string, given: Record<string, unknown> = {}): Promise<Record<string, unknown>> {
    const body = path === "/work/heartbeat" ? ((given["items"] as Record<string, unknown>[])[0] ?? {}) : given;
    const asked = decodeURIComponent(/^\/work\/get\/([^?]*)/.exec(path)?.[1] ?? "");
    const job = this.#jobs.get((body["work_id"] as string | undefined) ?? asked);
    if (job === undefined) {
      return Promise.reject(new ApiError({ error: `${path}: there is no such job, and no server`, code: "not_found" }));
    }
    if (path === "/work/fail" || path === "/work/release") {
      job.state = body["retry"] === false || job.attempt >= job.max_attempts ? "failed" : "pending";
      job["error"] = body["error"];
    }
    if ("progress" in body) job["progress"] = body["progress"];
    return Promise.resolve(copyOf(job));
  }

  override async settle(body: string): Promise<void> {
    const { work_id: id, result, then = [] } = JSON.parse(body) as { work_id: string; result?: unknown; then?: RawJob[] };
    Object.assign(this.#jobs.get(id) ?? {}, { state: "completed", result });
    for (const job of then) await this.#run(job);
  }

  override keep({ progress }: HeartbeatCommand): void {
    const acknowledged = progress?.[2];
    // Nobody else can get the jobs, and no progress is under way.
    if (acknowledged !== undefined) setIfOpen(acknowledged, RunState.Over);
  }

  override drop(): void {
    // Nothing was kept.
  }

  async #run(sent: RawJob): Promise<Added> {
    const id = sent.work_id;
    if (this.#jobs.has(id)) return new Added(this, id, true);
    const body = copyOf(sent);
    const dependencies = ((body["depends_on"] ?? []) as string[]).map((id) => this.#jobs.get(id) ?? { work_id: id });
    const common = { queue: "default", work_type: "default", tags: {}, token: 0, dependencies, max_attempts: 3 };
    const job: InlineJob = { ...common, ...body, state: "pending", attempt: 0 };
    this.#jobs.set(id, job);
    while (job.state === "pending") {
      job.attempt += 1;
      const claimed = new Claimed(this, copyOf(job));
      await claimed.do(() => this.#inTime(claimed, job)).catch((error: unknown) => {
        if (job.state === "failed") throw error;
      });
    }
    return new Added(this, id, false);
  }

  /** Runs a job's function, and ends the attempt at the job's time limit. */
  #inTime(claimed: Claimed, job: InlineJob): Promise<unknown> {
    const limitMs = job["run_max_ms"];
    let timer: ReturnType<typeof setTimeout> | undefined;
    return new Promise((resolve, reject) => {
      const onLimit = (): void => {
        if (!claimed.isHeld) return;
        const error = new Error(`the time limit of ${String(limitMs)} ms (\`runMaxMs\`) was reached`);
        void claimed.fail(error.message);
        claimed.lose("lost");
        reject(error);
      };
      if (typeof limitMs === "number") timer = setTimeout(onLimit, Math.min(limitMs, 2 ** 31 - 1));
      Promise.resolve(this.#work(claimed)).then(resolve, reject);
    }).finally(() => { clearTimeout(timer); });
  }
}

/** A job as a server would send it: a function that changes it changes nothing for the next attempt or another job. */
function copyOf(job: RawJob): RawJob {
  return JSON.parse(JSON.stringify(job)) as RawJob;
}
