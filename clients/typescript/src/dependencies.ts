// The results that the job of a task gets from the jobs that it depends on.

import type { Claimed, Dependency, RawDependency } from "./claimed.js";
import { ApiError, QuorateError, Refuse } from "./errors.js";
import type { Job, Json } from "./jobs.js";
import { fieldsOf } from "./logs.js";
import { exactResult, lacksResult, omissionMessage, omittedDependency, resultRemoved } from "./results.js";

/** What this module needs of a client. */
interface Client {
  get(id: string): Promise<Job | undefined>;
  warn(message: string, fields: ReturnType<typeof fieldsOf>): void;
}

/** How many dependencies of a job are read at a time. */
const READS_MAX = 16;
/** In an argument from Python, `{"$result": "ID"}` stands for the result of a dependency. */
const REFERENCE = "$result";
/** The pause before a job is requeued again, and before it can be claimed then, ms. */
const RETRY_DELAY = 1000;
const UNREADABLE_JOB = "a claim has at most 1 MiB of results, and the job is gone (see `queue retention`) or the access token can't read it";

/** The ids that a payload names where Python puts references: as an argument, or as an item of one. */
export function referencesIn(payload: Json): string[] {
  const ids: string[] = [];
  if (typeof payload !== "object" || payload === null || Array.isArray(payload)) return ids;
  for (const argument of Object.values(payload)) {
    for (const item of Array.isArray(argument) ? argument : [argument]) {
      const id = typeof item === "object" ? (item as Record<string, Json> | null)?.[REFERENCE] : undefined;
      if (typeof id === "string" && Object.keys(item as object).length === 1) ids.push(id);
    }
  }
  return ids;
}

/** Throws `Refuse` if one of these ids is a dependency of the job, or may be one. Otherwise they only look like references. */
export async function refuseReferences({ id, job }: Claimed, ids: string[], client: Client): Promise<void> {
  const found = await client.get(id).catch(unlessForbidden);
  const needs = found === undefined ? ids : ((found.raw["depends_on"] ?? []) as string[]);
  const named = ids.find((other) => needs.includes(other));
  if (named === undefined) return;
  const advice = "Add the job with `depends_on`, and read `job.dependencies`";
  throw new Refuse(`${job.type}: input refers to the result of job ${named} (\`${REFERENCE}\`), which only Python workers resolve. ${advice}`);
}

/** Requeues a job, uncounted, because a read for it has failed. Tries for as long as the job is held. Throws other errors. */
export async function requeueUnread(job: Claimed, error: unknown, client: Client): Promise<void> {
  if (!(error instanceof QuorateError)) throw error;
  client.warn(`job ${job.id} is requeued, because its dependencies can't be read: ${error.message}`, fieldsOf(job.job));
  await releaseUnstarted(job, RETRY_DELAY, "its dependencies couldn't be read");
}

/** Releases a job that hasn't run. Tries for as long as the job is held, because an error would cost it an attempt. */
export async function releaseUnstarted(job: Claimed, delayMs: number, reason: string): Promise<void> {
  const options = { reason, unstarted: true };
  while (job.isHeld) await job.release(delayMs, options).catch(() => new Promise((resolve) => setTimeout(resolve, RETRY_DELAY)));
}

/** Reads the results that a job's claim has left out. */
export async function readOmitted(job: Claimed, client: Client): Promise<void> {
  const claimed = job.job.raw["dependencies"] as RawDependency[] | undefined;
  if (claimed?.some(isLeftOut)) job.setDependencies(await readWhole(job, client, false));
}

/** Wraps a worker's function, so that it also gets the results that the claim has left out. */
export function withOmittedResults(work: (job: Claimed) => unknown, client: Client): (job: Claimed) => unknown {
  return async (job) => {
    try {
      await readOmitted(job, client);
    } catch (error) {
      return requeueUnread(job, error, client);
    }
    return work(job);
  };
}

/**
 * A job's dependencies, also with the results that the claim has left out. Reading an omitted result throws `Refuse`. With `isExact`, so
 * does reading a result with an integer that JavaScript rounds.
 */
export async function readWhole({ dependencies, job }: Claimed, client: Client, isExact: boolean): Promise<Dependency[]> {
  const claimed = job.raw["dependencies"] as RawDependency[];
  const withResult = ({ id, state }: Dependency, holder: object): Dependency => {
    if (!isExact) return { id, state, result: (holder as { result: Json }).result };
    return { id, state, get result() { return exactResult(id, holder) as Json; } };
  };

  const read = async (dependency: Dependency, raw: RawDependency): Promise<Dependency> => {
    if (!raw.omitted) return raw.result === undefined ? dependency : withResult(dependency, raw);
    if (!isLeftOut(raw)) return dependency;

    const { id, state } = dependency;
    const found = await client.get(id).catch(unlessForbidden);
    if (found === undefined) return omittedDependency(id, state, omissionMessage(id, UNREADABLE_JOB));
    if (found.resultOmitted !== undefined) return omittedDependency(id, state, omissionMessage(id, found.resultOmitted));
    if (found.result !== undefined) return withResult(dependency, found.raw);
    // An archived job without a result has returned nothing.
    if (found.state === state && !lacksResult(found)) return { id, state, omitted: true };
    return omittedDependency(id, state, resultRemoved(id));
  };

  const whole: Dependency[] = [];
  for (let at = 0; at < dependencies.length; at += READS_MAX) {
    const page = dependencies.slice(at, at + READS_MAX);
    whole.push(...(await Promise.all(page.map((dependency, index) => read(dependency, claimed[at + index] as RawDependency)))));
  }
  return whole;
}

/** Whether the claim lacks a result that the servers may still have. */
function isLeftOut({ omitted, omitted_reason: reason }: RawDependency): boolean {
  return omitted === true && reason === undefined;
}

/** A worker may lack the right to read jobs. */
function unlessForbidden(error: unknown): undefined {
  if (error instanceof ApiError && error.code === "forbidden") return undefined;
  throw error;
}
