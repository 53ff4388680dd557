// Functions whose calls are jobs.

import { platform } from "#platform";

import { AddedTask, type Added } from "./added.js";
import { changedOf, WORKFLOW_OPTIONS, type WorkflowOptions } from "./changed.js";
import { withoutFalseGroup, type ChildJob, type TaskJobOptions } from "./child-items.js";
import { ChildReader } from "./children.js";
import { currentJob, type Claimed } from "./claimed.js";
import { checkSettings, Client, CLIENT_OPTIONS, inlining, type ClientOptions } from "./client.js";
import { requeueUnread, readWhole, referencesIn, refuseReferences } from "./dependencies.js";
import { Refuse } from "./errors.js";
import { asRunPromise, checkAddArguments, checkFirstParameter, redirectMethods } from "./foreign-members.js";
import { InlineClient, type InlineOptions } from "./inline.js";
import { checkPrevious } from "./inline-deploys.js";
import { JOB_FIELDS, type Job, type JobOptions } from "./jobs.js";
import { changeOf, isGenerator } from "./json.js";
import { warnerOf, warnOnce } from "./logs.js";
import { releaseWithoutTask, TYPES_MAX } from "./missing-tasks.js";
import { checkOptions, type OptionTypes } from "./option-names.js";
import { insertJob, jobJson, type DatabaseClient } from "./outbox.js";
import type { CallOrigin } from "./platform/platform.js";
import { retryFields } from "./retries.js";
import { roundingOf } from "./rounded-integers.js";
import type { ScheduleOptions } from "./schedules.js";
import { COST_TAG, ordinaryTags, PARENT_TAG, TAGS_MAX } from "./tags.js";
import { setSchedules, type TaskSchedule } from "./task-schedules.js";
import type { Tracer } from "./tracer.js";
import { problemOf } from "./validation.js";
import { RUN_OPTIONS, Worker, type WorkerOptions } from "./worker.js";

/** The tag of a job whose input is `undefined`. Its payload is `null`, for which a parameter wouldn't take its default. */
const NO_INPUT = "quorate.input";
/** The most queues that one claim names. */
const QUEUES_MAX = 100;

/** How the jobs of a task are added, unless a call says otherwise. With `cron` or `everyMs` the task also runs by itself. */
export interface TaskOptions
  extends WorkflowOptions, Omit<JobOptions, "id" | "type" | "dependsOn">, Omit<ScheduleOptions, "job" | "paused"> {
  /** What the function gets when it runs by its schedule. */
  payload?: unknown;
}

const SCHEDULE_OPTIONS = ["cron", "everyMs", "timeZone", "missed", "missedMax", "overlap", "payload"] as const;
const TASK_OPTIONS: OptionTypes = {
  ...Object.fromEntries([...Object.keys(JOB_FIELDS), ...SCHEDULE_OPTIONS].map((name) => [name, "any"])), ...WORKFLOW_OPTIONS,
};
const ADD_USAGE = "`task.add(input, options)`";
const FOREIGN_TASK_METHODS = {
  delay: ADD_USAGE, applyAsync: ADD_USAGE, apply_async: ADD_USAGE, enqueue: ADD_USAGE, addBulk: "`app.client.addBatch([task.job(input), …])`",
};

/** A function whose calls can be jobs. Calling it calls the function, here and now. */
export interface Task<Input, Output> {
  (input: Input): Promise<Output>;
  /** The type of its jobs. */
  readonly type: string;
  /** Adds a call as a job: any worker of the app does it. */
  add: (input: Input, options?: Omit<JobOptions, "type">) => Promise<Added<Output>>;
  /** Inserts a call into the outbox, and returns the job's id. `queue outbox relay` adds the job once you have committed. */
  addInTransaction: (database: DatabaseClient, input: Input, options?: Omit<JobOptions, "type">) => Promise<string>;
  /** A call as JSON text, for your own `INSERT` into the outbox's column `job`. */
  outboxJson: (input: Input, options?: Omit<JobOptions, "type">) => string;
  /** A call as one of the jobs that `Client.addBatch`, `Client.startBatch`, `Claimed.gather` or `Claimed.complete` adds. */
  job: (input: Input, options?: TaskJobOptions) => { payload: Input } & ChildJob<Output>;
}

/** The options of a worker for all tasks. */
export interface RunOptions extends Omit<WorkerOptions, "types" | "client" | keyof WorkflowOptions> {
  /** Only these, strictly in this order. Without it, the worker takes turns at the queues that tasks name. */
  queues?: string[];
}

/** The options of an app, and of its client. */
export interface AppOptions extends ClientOptions {
  /** Whether a job's `console` and its error go into its output, which everyone who may read the job sees: false. */
  logs?: boolean;
}

/** Runs around each job, for traces, error reporters and database connections. The job's function runs in `next`. */
export type Hook = (job: Claimed, next: () => Promise<void>) => unknown;

/** A function of the program, and where it was handed over. */
interface RegisteredFunction<Work> {
  work: Work;
  origin: CallOrigin;
}

/** The tasks of a program, and the workers that do them. */
export class App {
  readonly #settings: AppOptions;
  readonly #tasks = new Map<string, TaskSchedule & RegisteredFunction<(input: never, job: Claimed) => unknown>>();
  #hooks: RegisteredFunction<Hook>[] = [];
  #tags: RegisteredFunction<() => Record<string, string | undefined>>[] = [];
  #startHooks: RegisteredFunction<() => unknown>[] = [];
  #stopHooks: RegisteredFunction<() => unknown>[] = [];
  #tracer: Tracer | undefined;
  /** The clients of the calls of `inline` that haven't ended. */
  readonly #inlines: Client[] = [];
  #client: Client | undefined;

  /** The settings are those of its client, which is made at the first use: by then `QUEUE_ADDR` must be set. */
  constructor(settings: AppOptions = {}, ...extra: never[]) {
    checkSettings([settings, ...extra], { ...CLIENT_OPTIONS, logs: "boolean" }, "new App");
    this.#settings = settings;
  }

  /** The client that tasks use, for all that is not a task's: `app.client.cancel(job.id)`. */
  get client(): Client {
    return inlining.getStore()?.get(this) ?? this.#inlines.at(-1) ?? (this.#client ??= this.#newClient());
  }

  /** Makes its spans. For `quorate/otel`. */
  set tracer(tracer: Tracer | undefined) {
    this.#tracer = tracer;
    for (const client of [this.#client, ...this.#inlines]) if (client) this.#traced(client);
  }

  /**
   * Makes a task of a function, which gets a call's input, any JSON, and the job. The type says which function a job is for: a
   * worker leaves those that it doesn't know to others. Throws if the type is taken, unless its module is loaded again.
   */
  task<Input = void, Output = unknown>(
    type: string, work: (input: Input, job: Claimed) => Output | Promise<Output>, options: TaskOptions = {},
  ): Task<Input, Output> {
    const origin = originOf("task");
    const before = this.#tasks.get(type);
    if (before !== undefined && !isReload(before.origin, origin)) {
      const files = [...new Set([before.origin, origin].flatMap((frames) => frames.at(-1)?.file ?? []))];
      const where = files.length > 0 ? ` (in ${files.join(" and ")})` : "";
      throw new TypeError(`this app has two tasks of the type ${type}${where}: give each task its own name`);
    }
    if (typeof work !== "function") throw new TypeError("a task needs a name and a function: `app.task(name, fn, options)`");
    if (isGenerator(work)) throw new TypeError(`${type} is a generator (\`function*\`): use a regular or async function`);
    const { onWarning } = this.#settings;
    checkTaskOptions(type, options, onWarning);
    const { cron, timeZone, everyMs, missed, missedMax, overlap, payload, workflow, changed, strict, ...common } = options;
    const changedNames = changedOf({ workflow, changed, strict });
    const run: typeof work = workflow === true ? (input, job) => job.runWorkflow(() => work(input, job), changedNames) : work;
    const isScheduled = cron !== undefined || everyMs !== undefined;
    if (isScheduled && work.length > 0 && payload === undefined) {
      throw new TypeError(`${type} has a schedule and takes an input; set the option payload`);
    }
    const problem = nameProblemOf(type, common.queue);
    if (problem !== undefined) warnerOf(onWarning)(problem);
    const isInputRead = readsInput(work);
    // A call's `maxAttempts` or `retryForMs` replaces both of the task's.
    const withoutLimit = { ...common };
    delete withoutLimit.maxAttempts;
    delete withoutLimit.retryForMs;
    const jobWith = <Given>(input: Given, more: TaskJobOptions & Pick<JobOptions, "type">, traced: object[], tagsMax: number): { payload: Given } & JobOptions => {
      const change = input === undefined ? undefined : changeOf(input);
      if (change !== undefined) throw new TypeError(`${type}: input${change}, which JSON doesn't preserve. Pass plain JSON`);
      const tags = Object.assign({}, ...traced) as Record<string, string>;
      // The servers set these, and they describe only the job that has them.
      for (const key of ["unique", "schedule", PARENT_TAG, COST_TAG]) {
        if (key in tags && tags[key] === currentJob()?.job.tags[key]) Reflect.deleteProperty(tags, key);
      }
      Object.assign(tags, common.tags, more.tags);
      // A job that passes its tags on must not change the input of the next one.
      Reflect.deleteProperty(tags, NO_INPUT);
      const limit = tagsMax - ((more.unique ?? common.unique) ? 1 : 0) - ((more.cost ?? common.cost) ? 1 : 0);
      const isMarked = input === undefined && isInputRead && ordinaryTags(tags).length < limit;
      if (isMarked) tags[NO_INPUT] = "undefined";
      // An option that is `undefined` isn't given, so the task's own holds.
      const given = Object.fromEntries(Object.entries<unknown>(more).filter(([, value]) => value !== undefined));
      const hasTags = Object.keys(tags).length > 0 || (more.tags ?? common.tags) !== undefined;
      if ((more.type ?? type) !== type || (given["payload"] ?? input) !== input) {
        throw new TypeError(`${type}.add doesn't take the options type and payload; the task's name and input set them`);
      }
      const defaults = (more.maxAttempts ?? more.retryForMs) === undefined ? common : withoutLimit;
      return withoutFalseGroup({ ...defaults, ...given, type, ...(hasTags && { tags }), payload: input });
    };
    const times = { cron, timeZone, everyMs, missed, missedMax, overlap };
    // A schedule takes no key: it has `overlap`.
    const schedule = isScheduled ? { ...times, job: jobWith(payload, { unique: false }, [], TAGS_MAX - 1) } : undefined;
    this.#tasks.set(type, { work: run, origin, queue: common.queue ?? "default", schedule: schedule as ScheduleOptions | undefined });
    const job: Task<Input, Output>["job"] = (input, more) => jobWith(input, more ?? {}, this.#tags.map((hook) => hook.work()), TAGS_MAX);
    const add: Task<Input, Output>["add"] = async (input, more, extra?: unknown) => {
      checkAddArguments(more, extra, ADD_USAGE, onWarning);
      const [{ payload, ...how }, { client }] = [job(input, more), this];
      const { id, isDuplicate } = await client.add(payload, how);
      return new AddedTask<Output>(client, id, isDuplicate);
    };
    const addInTransaction: Task<Input, Output>["addInTransaction"] = async (database, input, more, extra?: unknown) => {
      checkAddArguments(more, extra, "`task.addInTransaction(client, input, options)`", onWarning);
      const isInline = inlining.getStore() !== undefined || this.#inlines.length > 0;
      return isInline ? (await add(input, more)).id : insertJob(database, job(input, more), this.#tracer);
    };
    const outboxJson: Task<Input, Output>["outboxJson"] = (input, more) => jobJson(job(input, more), this.#tracer);
    const call = (input: Input, extra?: object): Promise<Output> => {
      if (extra?.constructor === Object) return Promise.reject(new TypeError(`calling the task ${type} runs it now, and takes no options; use ${ADD_USAGE}`));
      return InlineClient.callTask(type, input, (job) => job.runAbandonable(() => run(input, job)), (child, client) => this.#do(child, client));
    };
    redirectMethods(call, "task", FOREIGN_TASK_METHODS);
    return Object.assign(call, { type, add, job, addInTransaction, outboxJson });
  }

  /** Runs a function around each job. The first one is the outermost. */
  around(hook: Hook): void {
    this.#hooks = withHook(this.#hooks, { work: hook, origin: originOf("around") });
  }

  /** Gives each job that a task adds the tags that a function returns: whose it is, or the trace that it belongs to. */
  tags(hook: () => Record<string, string | undefined>): void {
    this.#tags = withHook(this.#tags, { work: hook, origin: originOf("tags") });
  }

  /** Runs a function before each worker's first claim. If it throws, `run` rejects. */
  onStart(hook: () => unknown): void {
    this.#startHooks = withHook(this.#startHooks, { work: hook, origin: originOf("onStart") });
  }

  /** Runs a function after each worker's last job. The last hook runs first, and all run even if one throws. */
  onStop(hook: () => unknown): void {
    this.#stopHooks = withHook(this.#stopHooks, { work: hook, origin: originOf("onStop") });
  }

  /** A worker for all tasks, which `run` would run. */
  worker(given: RunOptions = {}): Worker {
    const { queues, ...options } = given;
    if (this.#tasks.size === 0) throw new TypeError("this app has no tasks: import the modules that define them");
    if ("workflow" in options) throw new TypeError("workflow is an option of each task: `app.task(type, work, { workflow: true })`");
    checkOptions(given, { queues: "any", ...RUN_OPTIONS }, "app.run and app.worker", options.onWarning ?? this.#settings.onWarning);
    for (const [type, { queue }] of this.#tasks) {
      const problem = nameProblemOf(type, queues === undefined ? queue : undefined);
      if (problem !== undefined) throw new TypeError(problem);
    }
    const named = queues ?? [...new Set(Array.from(this.#tasks.values(), ({ queue }) => queue))];
    if (named.length > QUEUES_MAX) throw new TypeError(`a worker serves at most ${QUEUES_MAX} queues, not ${named.length}; choose some with \`queues\``);
    const { client } = this;
    const work = (job: Claimed): Promise<unknown> => {
      // The servers look at a queue only when those before it are empty, so the one that was just served goes last.
      if (queues === undefined) named.push(...named.splice(0, named.indexOf(job.job.queue) + 1));
      job.captures = this.#settings.logs === true;
      return this.#do(job, client);
    };
    const types = this.#tasks.size > TYPES_MAX ? undefined : Array.from(this.#tasks.keys());
    const onStart = async (): Promise<void> => {
      for (const hook of this.#startHooks) await hook.work();
      await options.onStart?.();
      if (this.#settings.logs === true) platform.captureOutput();
    };
    const onStop = (): Promise<unknown> =>
      this.#stopHooks.reduceRight((before, hook) => before.finally(hook.work), Promise.resolve().then(options.onStop));
    return new Worker(named, work, { killWhenBlocked: true, ...options, ...(types && { types }), client, onStart, onStop }, this.#tasks);
  }

  /** Works on the jobs of all tasks until it is stopped, as `Worker.run` does, and sets their schedules. Rejects if one can't be set. */
  run(options?: RunOptions): Promise<void> {
    return asRunPromise(this.#run(options));
  }

  async #run(options?: RunOptions): Promise<void> {
    const worker = this.worker(options);
    let isRunning = true;
    // The worker comes first, so that it handles signals from the start.
    const working = worker.run().finally(() => { isRunning = false; });
    const schedulingWorker = { client: worker.client, warn: warnerOf(options?.onWarning ?? worker.client.warn), isRunning: () => isRunning };
    const setting = setSchedules(this.#tasks, schedulingWorker).catch((error: unknown) => {
      worker.stop();
      throw error;
    });
    const ends = await Promise.allSettled([working, setting]);
    for (const end of ends.reverse()) if (end.status === "rejected") throw end.reason as Error;
  }

  /**
   * Has tasks run where they are added, until `doing` ends: for tests that need no server. A task that fails is tried again
   * without a pause, and `add` throws what its last attempt throws. `doing` gets the list of added jobs, which grows with each add.
   */
  async inline<Result>(doing: (added: readonly Job[]) => Result | Promise<Result>, options: InlineOptions = {}): Promise<Result> {
    checkOptions(options, { run: "boolean", messages: "any", previous: "any" }, "inline", this.#settings.onWarning);
    const { run = true, ...inputs } = options;
    checkPrevious(inputs.previous, this.#tasks);
    const client: InlineClient = new InlineClient(run ? (job) => this.#do(job, client) : undefined, inputs, this.#settings.onWarning);
    this.#inlines.push(this.#traced(client));
    const endInline = platform.beginInline();
    try {
      return await inlining.run(new Map([...(inlining.getStore() ?? []), [this, client]]), () => doing(client.added));
    } finally {
      this.#inlines.splice(this.#inlines.indexOf(client), 1);
      endInline();
    }
  }

  #newClient(): Client {
    const options = Object.keys(CLIENT_OPTIONS).map((name) => [name, this.#settings[name as keyof ClientOptions]]);
    return this.#traced(new Client(Object.fromEntries(options) as ClientOptions));
  }

  #traced(client: Client): Client {
    client.tracer = this.#tracer;
    return client;
  }

  async #do(job: Claimed, client: Client): Promise<unknown> {
    const { type, tags, raw } = job.job;
    const task = this.#tasks.get(type);
    if (task === undefined) return releaseWithoutTask(job, client.warn);
    const hasDependencies = raw["dependencies"] !== undefined && job.dependencies.length > 0;
    const [rounding, references] = [roundingOf(raw, "payload"), referencesIn(job.payload)];
    if (rounding !== undefined) throw new Refuse(`${type}: input${rounding}`);
    try {
      if (references.length > 0) await refuseReferences(job, references, client);
      job.becomeTask(hasDependencies ? await readWhole(job, client, true) : undefined);
    } catch (error) {
      return requeueUnread(job, error, client);
    }
    const input = job.payload === null && tags[NO_INPUT] === "undefined" ? undefined : job.payload;
    checkFirstParameter(type, task.work, input, client.warn);
    let result: { is: unknown } | undefined;
    const work = async (): Promise<void> => {
      const work = (client instanceof InlineClient ? client.previousWorkOf(job) : undefined) ?? task.work;
      result = { is: await job.runAbandonable(() => work(input as never, job)) };
      if (result.is instanceof ChildReader) throw new Refuse(`${type} has returned its children, which end with it; return an array of their \`results()\``);
      if (isGenerator(result.is)) throw new Refuse(`${type} has returned a generator (\`function*\`); use a regular or async function`);
    };
    await this.#hooks.reduceRight<() => Promise<void>>((next, { work: hook }) => async () => { await hook(job, next); }, work)();
    if (result === undefined) throw new TypeError("an `around` hook didn't run the job: it must call `next`");
    return result.is;
  }
}

redirectMethods(App.prototype, "app", { add: `${ADD_USAGE}, where \`task = app.task(name, fn)\``, addBulk: FOREIGN_TASK_METHODS.addBulk });

/** Reports mistakes where the task is defined: a worker may never add one of its jobs. */
function checkTaskOptions(type: string, options: TaskOptions & JobOptions, warn: AppOptions["onWarning"]): void {
  if (Object.hasOwn(options, "name")) throw new TypeError(`unknown option "name" for the task ${type}; the name is the first argument of app.task`);
  checkOptions(options, TASK_OPTIONS, `the task ${type}`, warn);
  retryFields(options);
  if ((options.type ?? type) !== type) throw new TypeError(`unknown option "type" for the task ${type}; its name is the type of its jobs`);
  const unused = (options.cron ?? options.everyMs) === undefined ? SCHEDULE_OPTIONS.filter((name) => options[name] !== undefined) : [];
  if (unused.length > 0) warnOnce(`the task ${type} ignores ${unused.join(" and ")} without cron or everyMs`, warn);
}

/** Why a server would refuse the name of a task or of its queue, if it would. */
function nameProblemOf(type: string, queue: string | undefined): string | undefined {
  const [ofType, ofQueue] = [problemOf("work_type", type), problemOf("queue", queue)];
  const problem = ofType ? `name ${ofType}` : ofQueue && `queue ${ofQueue}`;
  return problem && `the task "${type}" can't run: its ${problem}`;
}

/** False for `() => …` and `(_, job) => …`, whose jobs need no tag for `undefined`. `length` doesn't count a parameter with a default. */
function readsInput(work: (...given: never[]) => unknown): boolean {
  const text = String(work);
  return !/^[\w\s]*\(\s*(\)|_\s*,)/.test(text) || /\barguments\b|\[native code\]/.test(text);
}

/** Where the running call of a method of `App` comes from. */
function originOf(method: "task" | "around" | "tags" | "onStart" | "onStop"): CallOrigin {
  return platform.originOf(Reflect.get(App.prototype, method));
}

/** Whether two calls come by the same files, of which one has been loaded again. */
function isReload(before: CallOrigin, now: CallOrigin): boolean {
  const other = now.findIndex(({ file, load }, depth) => file !== before[depth]?.file || load !== before[depth].load);
  const [first, second] = [before[other], now[other]];
  if (first === undefined || first.file !== second?.file) return false;
  // Two locations in the same text are two definitions, also with an `await` between them.
  return !first.hash || first.hash !== second.hash || first.at === second.at;
}

/** The hooks with one more. It takes the place of the first one that an earlier load of its module has added. */
function withHook<Work>(hooks: RegisteredFunction<Work>[], hook: RegisteredFunction<Work>): RegisteredFunction<Work>[] {
  const index = hooks.findIndex(({ origin }) => isReload(origin, hook.origin));
  return index < 0 ? [...hooks, hook] : hooks.map((other, at) => (at === index ? hook : other));
}
