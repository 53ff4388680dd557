// The results that the job of a task gets from the jobs that it depends on.

import type { Dependency } from "./claimed.js";
import type { Client } from "./client.js";
import { ApiError } from "./errors.js";
import type { Job, Json } from "./jobs.js";
import { intactResult } from "./results.js";

/** How many dependencies of a job are read at a time. */
const READS_MAX = 16;

/** A job's dependencies, also with the results that the claim has left out. Reading one that was cut or changed throws `Refuse`. */
export async function readWhole(dependencies: Dependency[], client: Client): Promise<Dependency[]> {
  const read = async ({ id, state, result, omitted = false }: Dependency): Promise<Dependency> => {
    const mayDiffer = omitted || (state === "completed" && result !== undefined);
    const found = mayDiffer ? await client.get(id).catch(unlessForbidden) : undefined;
    if (omitted && found?.result === undefined) return { id, state, omitted };
    const job: Pick<Job, "id"> & Partial<Job> = { ...found, id, ...(result !== undefined && { result }) };
    return mayDiffer ? { id, state, get result() { return intactResult(job) as Json; } } : { id, state };
  };
  const whole: Dependency[] = [];
  for (let at = 0; at < dependencies.length; at += READS_MAX) whole.push(...(await Promise.all(dependencies.slice(at, at + READS_MAX).map(read))));
  return whole;
}

/** A worker may lack the right to read jobs. */
function unlessForbidden(error: unknown): undefined {
  if (error instanceof ApiError && error.code === "forbidden") return undefined;
  throw error;
}
