// Does jobs where they are added, for tests: `App.inline`.

import { platform } from "#platform";

import { Added, type WaitOptions } from "./added.js";
import { Claimed } from "./claimed.js";
import { Client } from "./client.js";
import { ApiError, JobEnded, QuorateError } from "./errors.js";
import { checkAddArguments } from "./foreign-members.js";
import { RunState, setIfOpen, type HeartbeatCommand } from "./heartbeat-messages.js";
import { newId } from "./ids.js";
import { InlineSet, type Page } from "./inline-children.js";
import { runPrevious, type TaskFunction } from "./inline-deploys.js";
import { InlineSaved, type InlineInputs } from "./inline-saved.js";
import { jobOf } from "./job-reader.js";
import { asItems, hasEnded, type Job, type JobOptions, type NewJob, type RawJob, type State } from "./jobs.js";
import type { WarningHandler } from "./logs.js";
import { COST_TAG, inheritedTags, ordinaryTags, PARENT_TAG, tagsMaxOf } from "./tags.js";
import { tracedSend } from "./tracer.js";
import { sortedJson } from "./unique.js";
import { validate } from "./validation.js";
import type { ReplayCheck } from "./workflow.js";

/** A chain counts as endless beyond so many jobs or snoozes in a row, or so many runs in all. */
const DEPTH_MAX = 1000;
const RUNS_MAX = 100_000;
/** The most jobs that a server takes in one batch. */
const BATCH_MAX = 1000;
const BATCH_TYPE = "quorate.batch";
const DEFAULTS = { queue: "default", work_type: "default", priority: 50, tags: {}, token: 0, max_attempts: 25 };

/** The options of `App.inline`. */
export interface InlineOptions extends InlineInputs {
  /** With false, jobs are only validated and recorded: true. */
  run?: boolean;
}

/** The jobs that follow from one outermost add. */
interface Chain {
  runs: number;
  /** The adds that its jobs have made, awaited or not. */
  adds: Promise<void>[];
  /** The last errors of its failed jobs. The outermost add throws the first. */
  errors: unknown[];
  /** Ends the chain: it is endless, or a job has left its path. No parent sees that as a child's failure. */
  fatal?: Error;
  hasEnded?: boolean;
}

/** The chain of the running job, and the number of jobs that led to its children. */
const running = platform.newContext<{ chain: Chain; depth: number }>();

/** A job that no server knows. */
interface InlineJob extends RawJob {
  state: State;
  attempt: number;
  max_attempts: number;
}

/** A client that knows the jobs that it has done, and no server. */
export class InlineClient extends Client {
  /** The jobs as they were added, in their order. */
  readonly added: Job[] = [];
  readonly #work: ((job: Claimed) => unknown) | undefined;
  readonly #jobs = new Map<string, InlineJob>();
  /** The jobs that wait for dependencies, each with the depth of its add. */
  readonly #blocked = new Map<InlineJob, number>();
  readonly #saved = new Map<string, InlineSaved>();
  /** The jobs of child sets. Their parents get their errors. */
  readonly #children = new Set<RawJob | undefined>();
  readonly #inputs: InlineInputs;
  /** Whether workflows run again at each wait, and after their end. */
  #replays = true;

  /** Without `work`, it only records jobs. */
  constructor(work?: (job: Claimed) => unknown, inputs: InlineInputs = {}, onWarning?: WarningHandler) {
    super({ addresses: "inline.invalid", accessToken: "none", ...(onWarning && { onWarning }) });
    this.#work = work;
    this.#inputs = inputs;
  }

  /** Runs a task that is called as a function: once, and again after each restart. Of the jobs that it adds, only its children run. */
  static async callTask<Result>(
    type: string, payload: unknown, work: (job: Claimed) => Result | Promise<Result>, runChild: (job: Claimed, client: Client) => unknown,
  ): Promise<Result> {
    const client: InlineClient = new InlineClient((job) => (client.#children.has(client.#jobs.get(job.id)) ? runChild(job, client) : undefined));
    client.#replays = false;
    client.#jobs.set("called", { work_id: "called", state: "running", attempt: 1, max_attempts: 1 });
    for (let restarts = 0; restarts <= DEPTH_MAX; restarts += 1) {
      const hasRestarted = (): boolean => (client.#saved.get("called")?.restarts ?? 0) > restarts;
      try {
        const result = await work(new Claimed(client, { work_id: "called", work_type: type, payload, attempt: 1, token: 0 }));
        if (!hasRestarted()) return result;
      } catch (error) {
        if (!hasRestarted()) throw error;
      }
    }
    throw new QuorateError(`the task ${type} restarts forever: a direct call ignores delays`);
  }

  override get serverUrls(): string[] {
    return [];
  }

  override async add(payload?: unknown, options: JobOptions = {}, extra?: unknown): Promise<Added> {
    checkAddArguments(options, extra, "`client.add(payload, { type: name, ...options })`", this.warn);
    return (await this.addBatch([{ ...options, payload }]))[0] as Added;
  }

  override async addBatch(jobs: Iterable<NewJob>): Promise<Added[]> {
    const items = asItems(jobs);
    return tracedSend(this, items, async () => {
      const { added, fresh } = this.#store(items.map(copyOf));
      await this.#runAll(fresh);
      return added;
    });
  }

  override async wait(id: string, options?: WaitOptions): Promise<Job> {
    if (this.#work === undefined) throw new QuorateError(`job ${id} never ends: \`inline\` with \`run: false\` only records jobs`);
    return super.wait(id, options);
  }

  override call(_: string, path: string, body: Record<string, unknown> = {}): Promise<Record<string, unknown>> {
    if (path === "/work/children") return this.#addChildren(copyOf(body) as unknown as Page);
    const asked = decodeURIComponent(/^\/work\/(?:get|saved|children)\/([^?]*)/.exec(path)?.[1] ?? "");
    const job = this.#jobs.get((body["work_id"] as string | undefined) ?? asked);
    const query = new URLSearchParams(path.split("?")[1]);
    const set = path.startsWith("/work/children/") ? this.#saved.get(asked)?.sets.get(query.get("name") ?? "items") : null;
    if (set) return Promise.resolve(copyOf(set.read(query)));
    if (job === undefined || set === undefined) {
      return Promise.reject(new ApiError({ error: `${path}: no such job, or the call needs a server, which \`inline\` doesn't have`, code: "not_found" }));
    }
    const verb = /^\/work\/(saved?|proceed|wait|wake|send|restart)\b/.exec(path)?.[1];
    if (verb !== undefined) {
      const saved = this.#savedOf(job);
      return new Promise((resolve) => { resolve(copyOf({ work_id: job.work_id, ...saved.respond(verb, copyOf(body)) })); });
    }
    if (path === "/work/release") job.attempt -= 1;
    if (path === "/work/fail") {
      job.state = body["retry"] === false || job.attempt >= job.max_attempts ? "failed" : "pending";
      job["error"] = body["error"];
    }
    // A wait must let the timers and I/O of the job run.
    if (path.includes("wait_ms") && !hasEnded(job.state)) return new Promise((resolve) => setTimeout(resolve, 1, copyOf(job)));
    return Promise.resolve(copyOf(job));
  }

  override async settle(body: string): Promise<void> {
    const { work_id: id, result, result_omitted, then = [] } = JSON.parse(body) as RawJob & { then?: RawJob[] };
    const { fresh } = this.#store(then);
    Object.assign(this.#jobs.get(id) ?? {}, { state: "completed", result, result_omitted });
    this.#saved.delete(id);
    if (fresh.length > 0 || this.#blocked.size > 0) await this.#runAll(fresh);
  }

  override keep({ progress }: HeartbeatCommand): void {
    const acknowledged = progress?.[2];
    // Nobody else can get the jobs, and no progress is under way.
    if (acknowledged !== undefined) setIfOpen(acknowledged, RunState.Over);
  }

  override drop(): void {
    // Nothing was kept.
  }

  /** Compares the runs of a workflow. For `Claimed`. */
  replayCheckOf(id: string): ReplayCheck | undefined {
    return this.#replays ? this.#saved.get(id)?.runs : undefined;
  }

  /** The function that runs a job in place of its task's, until the deploy. For `App`. */
  previousWorkOf({ id, job: { type } }: Claimed): TaskFunction | undefined {
    const { previous = {} } = this.#inputs;
    const work = Object.hasOwn(previous, type) ? previous[type] : undefined;
    if (work === undefined) return undefined;

    const saved = this.#savedOf(this.#jobs.get(id) as InlineJob);
    return saved.isDeployed ? undefined : (input, job) => runPrevious(job, () => work(input, job), saved);
  }

  #savedOf(job: InlineJob): InlineSaved {
    const saved = this.#saved.get(job.work_id) ?? new InlineSaved(job, this.#inputs, this.#replays);
    this.#saved.set(job.work_id, saved);
    return saved;
  }

  /** Responds to a page. A workflow's children run once it is released, unless it was called directly. */
  async #addChildren(page: Page): Promise<Record<string, unknown>> {
    const { work_id: id, name, queue } = page;
    if (name === undefined) this.#store([{ work_id: id, work_type: BATCH_TYPE, payload: null, ...(queue && { queue }) }]);
    const parent = this.#jobs.get(id) as InlineJob;
    const { sets } = this.#savedOf(parent);
    const set = sets.get(name ?? "items") ?? new InlineSet(page);
    sets.set(name ?? "items", set);
    const items = set.missing(page, name !== undefined) as { tags?: object }[];
    const { fresh } = this.#store(items.map((item) => childOf(parent, item)));
    for (const job of fresh) this.#children.add(job);
    set.jobs.push(...fresh);
    if (name === undefined || !this.#replays) await this.#runAll(fresh);
    const { total, added, completed, failed } = set.value;
    if (name === undefined) {
      const error = `${failed} of ${total} children were unsuccessful: ${failed} failed`;
      const end = completed === total ? { state: "completed", result: { ...set.value, digest: undefined } } : { state: "failed", error };
      Object.assign(parent, set.hasEnded ? end : { state: "scheduled" });
      if (this.#blocked.size > 0) await this.#runAll([]);
    }
    return { total, added };
  }

  /** Stores all jobs, or none if a server would refuse one. `fresh` has the new jobs, each after its dependencies. */
  #store(items: RawJob[]): { added: Added[]; fresh: InlineJob[] } {
    if (items.length > BATCH_MAX) throw new ApiError({ error: `a batch has at most ${BATCH_MAX} jobs`, code: "invalid_argument" });
    for (const item of items) validate(item, (id) => this.#jobs.has(id) || items.some((other) => other.work_id === id));
    const jobs = new Map<string, InlineJob>();
    const added = items.map((item) => {
      const first = this.#jobs.get(item.work_id) ?? jobs.get(item.work_id);
      const job: InlineJob = { ...DEFAULTS, ...item, state: "pending", attempt: 0 };
      if (typeof job["cost"] === "number") job["tags"] = { ...(job["tags"] as object), [COST_TAG]: String(job["cost"]) };
      if (first === undefined) jobs.set(job.work_id, job);
      else if (contentOf(first) !== contentOf(job)) throw new ApiError({ error: `job ${job.work_id} already exists with different content; use another \`id\``, code: "id_conflict" });
      return new Added(this, item.work_id, first !== undefined);
    });
    const fresh = inDependencyOrder(jobs);
    for (const [id, job] of jobs) {
      this.#jobs.set(id, job);
      this.added.push(jobOf(copyOf(job)));
    }
    return { added, fresh };
  }

  /** Runs jobs. Only the outermost add throws their errors: in production, a job doesn't fail with its children. */
  async #runAll(jobs: InlineJob[]): Promise<void> {
    if (this.#work === undefined) return;
    const parent = running.getStore();
    const { chain, depth } = parent && !parent.chain.hasEnded ? parent : { chain: { runs: 0, adds: [], errors: [] } as Chain, depth: 0 };
    const add = running.run({ chain, depth: depth + 1 }, async () => {
      // A long chain would overflow the stack.
      if (depth > 0) await Promise.resolve();
      for (const job of jobs) await this.#run(job, chain, depth);
      await this.#runUnblocked(chain);
    });
    chain.adds.push(add);
    if (depth > 0) return add;
    for (const next of chain.adds) await next;
    chain.hasEnded = true;
    if (chain.fatal) throw chain.fatal;
    if (chain.errors.length > 0) throw chain.errors[0];
  }

  /** Runs the blocked jobs whose dependencies have ended. They join the chain that ended those. */
  async #runUnblocked(chain: Chain): Promise<void> {
    for (;;) {
      const next = [...this.#blocked].find(([job]) => this.#stateByDependencies(job) !== "blocked");
      if (next === undefined) return;
      const [job, depth] = next;
      this.#blocked.delete(job);
      await running.run({ chain, depth: depth + 1 }, () => this.#run(job, chain, depth));
    }
  }

  #stateByDependencies(job: InlineJob): State {
    const states = dependenciesOf(job).map((id) => this.#jobs.get(id)?.state);
    const needed = Number(job["depends_min"] ?? states.length);
    if (states.filter((state) => state === "completed").length >= needed) return "pending";
    if (job["on_dependency_failure"] === "run") return states.every(hasEnded) ? "pending" : "blocked";
    return states.filter((state) => state !== "failed").length < needed ? "failed" : "blocked";
  }

  async #run(job: InlineJob, chain: Chain, depth: number): Promise<void> {
    const dependencies = dependenciesOf(job).map((id) => this.#jobs.get(id) as InlineJob);
    job.state = this.#stateByDependencies(job);
    if (job.state === "blocked") this.#blocked.set(job, depth);
    if (job.state === "failed") job["error"] = "a dependency has failed";
    const onError = (error: unknown): void => {
      if (job.state !== "failed" || this.#children.has(job)) return;
      // The outermost job's own error comes first, unless it only repeats a child's.
      if (depth === 0 && !(error instanceof JobEnded)) chain.errors.unshift(error);
      else chain.errors.push(error);
    };

    for (let runs = 0; job.state === "pending"; runs += 1) {
      if (chain.fatal || Math.max(depth, runs - (this.#saved.get(job.work_id)?.suspensions ?? 0)) > DEPTH_MAX || ++chain.runs > RUNS_MAX) {
        const advice = "`inline` ignores delays: pass `{ run: false }` to record jobs instead";
        chain.fatal ??= new QuorateError(`the task ${String(job["work_type"])} is in an endless chain of adds or snoozes, or restarts forever. ${advice}`);
        job.state = "failed";
        return;
      }
      job.attempt += 1;
      const claimed = new Claimed(this, copyOf({ ...job, dependencies: dependencies.map(asDependency) }));
      await claimed.do(() => this.#inTime(claimed, job)).catch(onError);

      const stop = this.#saved.get(job.work_id)?.path.stop;
      if (stop) {
        Object.assign(job, { state: "failed", error: stop.reason });
        const error = new QuorateError(`the workflow ${String(job["work_type"])} has stopped: ${stop.reason}`);
        if (stop.isInterrupted) onError(error);
        else chain.fatal ??= error;
      }

      const children = [...(this.#saved.get(job.work_id)?.sets.values() ?? [])].flatMap((set) => set.jobs as InlineJob[]);
      const unstarted = children.filter(({ state }) => state === "pending");
      if (unstarted.length > 0) await this.#runAll(unstarted);
    }
  }

  /** Runs a job's function, and ends the attempt at the job's time limit. */
  #inTime(claimed: Claimed, job: InlineJob): Promise<unknown> {
    const limitMs = job["run_max_ms"];
    let timer: ReturnType<typeof setTimeout> | undefined;
    return new Promise((resolve, reject) => {
      const onLimit = (): void => {
        if (!claimed.isHeld) return;
        const error = new Error(`the time limit of ${String(limitMs)} ms (\`runMaxMs\`) was reached`);
        claimed.failedWith = error.message;
        void this.call("POST", "/work/fail", { work_id: claimed.id, error: error.message });
        claimed.lose("lost");
        reject(error);
      };
      if (typeof limitMs === "number") timer = setTimeout(onLimit, Math.min(limitMs, 2 ** 31 - 1));
      Promise.resolve(this.#work?.(claimed)).then(resolve, reject);
    }).finally(() => { clearTimeout(timer); });
  }
}

/** A new child, with its parent's share and tags unless it has its own. */
function childOf(parent: InlineJob, item: { tags?: object; share?: string }): RawJob {
  const tags: Record<string, unknown> = { ...item.tags, [PARENT_TAG]: parent.work_id };
  for (const [key, value] of inheritedTags((parent["tags"] ?? {}) as Record<string, unknown>)) {
    if (Object.keys(tags).length < tagsMaxOf(item)) tags[key] ??= value;
  }
  return copyOf({ ...item, work_id: newId(), share: item.share ?? parent["share"], tags });
}

/** What a repeated add must match: the job without its trace context, and without what its runs have changed. */
function contentOf(job: InlineJob): string {
  const tags = Object.fromEntries(ordinaryTags((job["tags"] ?? {}) as Record<string, unknown>));
  return sortedJson({ ...job, tags, depends_on: dependenciesOf(job).toSorted(), state: 0, attempt: 0, result: 0, result_omitted: 0, error: 0 });
}

/** A job as a claim lists it among the dependencies. */
function asDependency({ work_id: id, state, result, result_omitted: reason }: InlineJob): RawJob {
  return { work_id: id, state, ...(reason === undefined ? { result } : { omitted: true, omitted_reason: reason }) };
}

function dependenciesOf(job: RawJob): string[] {
  return (job["depends_on"] ?? []) as string[];
}

/** The jobs of a batch, each after its dependencies. Throws for a cycle. */
function inDependencyOrder(jobs: Map<string, InlineJob>): InlineJob[] {
  const [entered, sorted] = [new Set<InlineJob>(), new Set<InlineJob>()];
  const visit = (job: InlineJob | undefined): void => {
    if (job === undefined || sorted.has(job)) return;
    if (entered.has(job)) throw new ApiError({ error: `job ${job.work_id} depends on itself`, code: "dependency_cycle" });
    entered.add(job);
    for (const id of dependenciesOf(job)) visit(jobs.get(id));
    sorted.add(job);
  };
  jobs.forEach(visit);
  return [...sorted];
}

/** A job as a server would send it: a function that changes it changes nothing for the next attempt or another job. */
function copyOf<Fields extends object>(job: Fields): Fields {
  return JSON.parse(JSON.stringify(job)) as Fields;
}
