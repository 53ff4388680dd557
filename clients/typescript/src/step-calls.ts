// The arguments and results of steps and waits.

import { ChildItems, withoutFalseGroup, type TaskJobOptions } from "./child-items.js";
import { Refuse, WaitTimedOut } from "./errors.js";
import type { NewJob } from "./jobs.js";
import { isDate, type Json } from "./json.js";
import { unknownOption } from "./option-names.js";
import { msOf } from "./options.js";
import { roundingOf } from "./rounded-integers.js";
import type { SavedWait } from "./saved.js";
import { now } from "./stopwatch.js";
import { isTextWithin } from "./tags.js";
import type { Tracer } from "./tracer.js";

const NAME_BYTES_MAX = 256;
const TOPICS_MAX = 16;
const ATTEMPTS_MAX = 1000;

/** The options of a workflow's step. */
export interface StepOptions<Keeps extends boolean = boolean> {
  /** How often the step is tried, from 1 to 1,000. By default the job's limit, or 25 if it has none. With 1, a crash during the step fails the job. */
  maxAttempts?: number | undefined;
  /** With false, the step saves and returns `null`, whatever its function returns. */
  result?: Keeps | undefined;
}

/** The options of `Claimed.receive`. */
export interface ReceiveOptions {
  /** How long to wait before `WaitTimedOut` is thrown: for ever. */
  timeoutMs?: number | undefined;
  /** Whether the job rejects further messages after a timeout, so that it can end without dropping one: false. */
  close?: boolean | undefined;
  /**
   * Cancels a receive that has lost a `Promise.race` against a step. It then rejects, and leaves messages in the mailbox.
   * For a deadline, use `timeoutMs`: a timer may abort the receive while the server hands it a message.
   */
  signal?: AbortSignal | undefined;
}

/** The options of `Claimed.gather`. */
export interface GatherOptions {
  /** How long to wait before the children are cancelled and `WaitTimedOut` is thrown: for ever. */
  timeoutMs?: number | undefined;
  /** Whether to return also if some children didn't complete, instead of throwing `ChildFailed`: false. */
  allowFailures?: boolean | undefined;
}

/** The options of `Claimed.call`: those of the child job, and the timeout of the wait. */
export type ChildOptions = Omit<TaskJobOptions, "id" | "dependsOn"> & Pick<GatherOptions, "timeoutMs">;

/** A `call` or a `gather`. */
export interface SetRequest {
  wait: WaitRequest;
  items: ChildItems;
  allowFailures?: boolean | undefined;
  /** Whether the function gets the only child's result. */
  isCall?: true;
}

/** A sleep, or a wait for a message or child jobs. */
export interface WaitRequest {
  name: string;
  /** In the time of `now`. It may have passed: `due - Date.now()` is negative when the job resumes. */
  deadline: number;
  sleep?: true;
  topics?: readonly string[];
  close?: boolean;
  signal?: AbortSignal | undefined;
}

export type WaitState = Omit<SavedWait, "read">;

export function checkName(kind: string, name: string): void {
  if (isTextWithin(name, NAME_BYTES_MAX) && /^\P{Cc}+$/u.test(name)) return;
  throw new TypeError(`the name of a ${kind} must be a string of 1 to ${NAME_BYTES_MAX} bytes without control characters, not ${JSON.stringify(name)}`);
}

export function checkStepOptions(options: StepOptions): void {
  checkKeys("step", options, ["maxAttempts", "result"]);
  const { maxAttempts = 1 } = options;
  if (Number.isInteger(maxAttempts) && maxAttempts >= 1 && maxAttempts <= ATTEMPTS_MAX) return;
  throw new TypeError(`a step's maxAttempts must be an integer from 1 to ${ATTEMPTS_MAX}, not ${maxAttempts}`);
}

export function sleepRequest(name: string, time: number | Date): WaitRequest {
  const ms = isDate(time) ? msOf(`the end of the sleep ${name}`, time) - Date.now() : time;
  return { name, sleep: true, deadline: deadlineOf(ms, `the sleep ${name} needs a Date or`) };
}

export function receiveRequest(name: string, given: unknown, options: ReceiveOptions): WaitRequest {
  checkKeys("receive", options, ["timeoutMs", "close", "signal"]);
  const topics = [given ?? []].flat() as string[];
  if (topics.length === 0 || topics.length > TOPICS_MAX) throw new TypeError(`the receive ${name} needs 1 to ${TOPICS_MAX} topics`);
  for (const topic of topics) checkName("topic", topic);
  return { ...waitRequest(name, options.timeoutMs), topics, close: options.close === true, signal: options.signal };
}

export function gatherRequest(name: string, jobs: Iterable<NewJob>, options: GatherOptions, tracer: Tracer | undefined): SetRequest {
  checkKeys("gather", options, ["timeoutMs", "allowFailures"]);
  if (!(Symbol.iterator in (Object(jobs) as object))) throw new TypeError("gather needs a name and a list of jobs: `job.gather(name, [task.job(input), …])`");
  const items = new ChildItems(tracer, "gather");
  for (const job of jobs) items.add(job);
  return { wait: waitRequest(name, options.timeoutMs), items, allowFailures: options.allowFailures };
}

/** The arguments are a task, its input and options; or a job and options. */
export function callRequest(name: string, [child, ...rest]: unknown[], tracer: Tracer | undefined): SetRequest {
  const { job } = Object(child) as { job?: (input: unknown, options: TaskJobOptions) => NewJob };
  if (job === undefined && typeof child !== "object") throw new TypeError("call needs a name and a task: `job.call(name, task, input)`");
  const [{ timeoutMs, ...options }, items] = [(rest[job ? 1 : 0] ?? {}) as ChildOptions, new ChildItems(tracer, "call")];
  items.add(job ? job(rest[0], options) : withoutFalseGroup({ ...(child as NewJob), ...options }));
  return { wait: waitRequest(name, timeoutMs), items, isCall: true };
}

/** Returns or throws what the function gets from a wait that has ended. */
export function resultOfWait({ name, sleep }: WaitRequest, end: WaitState): Json | undefined {
  if (sleep) return undefined;
  if (end.status === "timed_out") throw new WaitTimedOut(name);
  const rounding = roundingOf(end, "value");
  if (rounding !== undefined) throw new Refuse(`the message for ${name}${rounding}`);
  return end.value;
}

function waitRequest(name: string, timeoutMs = Infinity): WaitRequest {
  return { name, deadline: deadlineOf(timeoutMs, "timeoutMs must be") };
}

function deadlineOf(ms: unknown, demand: string): number {
  if (typeof ms === "number" && !Number.isNaN(ms)) return now() + ms;
  throw new TypeError(`${demand} a number of milliseconds, not ${typeof ms === "string" ? `"${ms}"` : String(ms)}`);
}

function checkKeys(method: string, options: unknown, known: string[]): void {
  if (typeof options !== "object" || options === null) throw new TypeError(`the options of ${method} must be an object: \`{ ${known.join(", ")} }\``);
  const unknown = Object.keys(options).find((key) => !known.includes(key));
  if (unknown !== undefined) throw unknownOption(unknown, known, method);
}
