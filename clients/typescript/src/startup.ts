// What a worker logs when it starts.

import type { Client } from "./client.js";
import { ApiError } from "./errors.js";
import { closest } from "./option-names.js";

/** The most names of one list in a log line. */
const NAMES_MAX = 20;

/** Describes a worker. */
export function startupLine({ nodeId, serverUrls }: Client, queues: string[], tasks: string[], concurrency: number): string {
  return `worker ${nodeId} started; servers: ${listed(serverUrls)}; queues: ${listed(queues)}; tasks: ${listed(tasks)}; concurrency: ${concurrency}`;
}

/** Warnings about queues that neither the tasks nor the cluster have. Rejects if the cluster's queues can't be read. */
export async function queueWarnings(client: Client, queues: string[], ofTasks: string[], signal: AbortSignal): Promise<string[]> {
  const warnings: string[] = [];
  for (const name of queues.filter((queue) => !ofTasks.includes(queue))) {
    await client.call("GET", `/queues/${encodeURIComponent(name)}`, undefined, { signal }).catch((error: unknown) => {
      if (!(error instanceof ApiError && error.code === "not_found")) throw error;
      const meant = closest(name, ofTasks);
      warnings.push(`queue "${name}" doesn't exist yet${meant === undefined ? "" : `; did you mean "${meant}"?`}`);
    });
  }
  return warnings;
}

function listed(names: string[]): string {
  return (names.slice(0, NAMES_MAX).join(", ") || "all") + (names.length > NAMES_MAX ? ` and ${names.length - NAMES_MAX} more` : "");
}
