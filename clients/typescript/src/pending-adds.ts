// Keeps a job from overtaking the adds of its dependencies, across all clients of the process.

import type { RawJob } from "./jobs.js";

/** The adds without a response, by job id, and the batcher that each has joined. */
const pending = new Map<string, { done: Promise<unknown>; batcher: object | undefined }>();

/**
 * Calls `send` after the pending adds that these jobs depend on. If all of those are in `batcher`, it calls `send(true)` at once,
 * and the batcher must keep the order.
 */
export function afterDependencies<Result>(jobs: RawJob[], send: (isOrdered: boolean) => Promise<Result>, batcher?: object): Promise<Result> {
  const earlier = jobs.flatMap((job) => (job["depends_on"] ?? []) as string[]).flatMap((id) => pending.get(id) ?? []);
  const mustWait = earlier.some((add) => batcher === undefined || add.batcher !== batcher);
  const done = mustWait ? Promise.allSettled(earlier.map((add) => add.done)).then(() => send(false)) : send(earlier.length > 0);
  const add = { done, batcher: mustWait ? undefined : batcher };
  for (const { work_id: id } of jobs) pending.set(id, add);
  const forget = (): void => {
    for (const { work_id: id } of jobs) if (pending.get(id) === add) pending.delete(id);
  };
  done.then(forget, forget);
  return done;
}
