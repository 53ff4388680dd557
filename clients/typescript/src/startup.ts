// What a worker logs when it starts.

import type { Client } from "./client.js";
import { closest } from "./option-names.js";

/** The most names of one list in a log line. */
const NAMES_MAX = 20;

/** Describes a worker. */
export function startupLine({ nodeId, serverUrls }: Client, queues: string[], tasks: string[], concurrency: number): string {
  return `worker ${nodeId} started; servers: ${listed(serverUrls)}; queues: ${listed(queues)}; tasks: ${listed(tasks)}; concurrency: ${concurrency}`;
}

/** Warnings about queues that neither the tasks nor the cluster have. Rejects if the cluster's queues can't be read. */
export async function queueWarnings(client: Client, queues: string[], ofTasks: string[], signal: AbortSignal): Promise<string[]> {
  const unused = queues.filter((name) => !ofTasks.includes(name));
  if (unused.length === 0) return [];
  const page = (await client.call("GET", "/queues?limit=1000", undefined, { signal })) as { queues: { queue: string }[]; next?: string };
  const known = [...new Set([...ofTasks, ...page.queues.map(({ queue }) => queue)])];
  return unused.filter((name) => !known.includes(name) && !(page.next && name > page.next)).flatMap((name) => {
    const meant = closest(name, known.filter((other) => !queues.includes(other)));
    if (meant !== undefined) return `queue "${name}" doesn't exist yet; did you mean "${meant}"?`;
    // A plain worker often starts before its queue's first job.
    return ofTasks.length === 0 ? [] : `queue "${name}" doesn't exist yet, and no task uses it; known queues: ${listed(known)}`;
  });
}

function listed(names: string[]): string {
  return (names.slice(0, NAMES_MAX).join(", ") || "all") + (names.length > NAMES_MAX ? ` and ${names.length - NAMES_MAX} more` : "");
}
