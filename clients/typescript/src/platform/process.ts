// What happens to a process in which workers run: its exit, and promises that nobody looks after.

import { AsyncLocalStorage, AsyncResource } from "node:async_hooks";

import { CURRENT_TOKEN, type CurrentJob, type RunningWorker } from "./platform.js";
import { stopOnSignals } from "./signals.js";

/** The job that the running code works on. */
export const currentJob = new AsyncLocalStorage<CurrentJob>();

/** Calls a function that works on a job. Without a resource of its own, its `enterWith` would reach the next jobs. */
export function runFor<T>(job: CurrentJob, work: () => T): T {
  return new AsyncResource("quorate.job").runInAsyncScope(() => currentJob.run(job, work));
}

const running = new Set<RunningWorker>();
/** Keeps the process: it would end while a job waits for nothing but the news that it is cancelled. */
let alive: ReturnType<typeof setInterval> | undefined;

/** Notifies a worker of the signals and errors of its process, until the returned function is called. */
export function registerWorker(worker: RunningWorker): () => void {
  if (running.size === 0) {
    process.on("unhandledRejection", onRejection);
    process.on("exit", onExit);
    Object.defineProperty(process, Symbol.for(CURRENT_TOKEN), { value: () => currentJob.getStore()?.token ?? 0, configurable: true });
    alive = setInterval(() => undefined, 2 ** 30);
  }
  running.add(worker);
  const ignoreSignals = worker.handlesSignals ? stopOnSignals(worker) : undefined;
  return () => {
    ignoreSignals?.();
    if (running.delete(worker) && running.size === 0) detach();
  };
}

function detach(): void {
  clearInterval(alive);
  process.off("unhandledRejection", onRejection);
  process.off("exit", onExit);
}

/** `process.exit` or an uncaught error ends the process while workers run. */
function onExit(): void {
  for (const worker of running) worker.leave();
}

/** A promise that a job's function left behind costs the worker a line in its log, not its life. */
function onRejection(reason: unknown): void {
  const job = currentJob.getStore();
  const [worker] = running;
  if (job !== undefined) worker?.warn(`job ${job.id} caused an unhandled promise rejection`, reason, job);
  // As Node does when nobody listens.
  else if (process.listenerCount("unhandledRejection") === 1) throw reason as Error;
}
