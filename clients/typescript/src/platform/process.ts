// What happens to a process in which workers run: signals, and promises that nobody looks after.

import { AsyncLocalStorage, AsyncResource } from "node:async_hooks";

import { CURRENT_TOKEN, type CurrentJob, type RunningWorker } from "./platform.js";

const SIGNALS = ["SIGTERM", "SIGINT"] as const;
/** `npm start` passes on Ctrl-C, which the terminal has sent already: within this, ms, another one is the same. */
const DEBOUNCE_WINDOW = 300;

/** The job that the running code works on. */
export const currentJob = new AsyncLocalStorage<CurrentJob>();

/** Calls a function that works on a job. Without a resource of its own, its `enterWith` would reach the next jobs. */
export function runFor<T>(job: CurrentJob, work: () => T): T {
  return new AsyncResource("quorate.job").runInAsyncScope(() => currentJob.run(job, work));
}

const running = new Set<RunningWorker>();
/** Keeps the process: it would end while a job waits for nothing but the news that it is cancelled. */
let alive: ReturnType<typeof setInterval> | undefined;
/** The first signal, and when it came. */
let signalled: { by: NodeJS.Signals; at: number } | undefined;

/** Notifies a worker of the signals and errors of its process, until the returned function is called. */
export function registerWorker(worker: RunningWorker): () => void {
  if (running.size === 0) {
    signalled = undefined;
    for (const signal of SIGNALS) process.on(signal, onSignal);
    process.on("unhandledRejection", onRejection);
    process.on("exit", onExit);
    Object.defineProperty(process, Symbol.for(CURRENT_TOKEN), { value: () => currentJob.getStore()?.token ?? 0, configurable: true });
    alive = setInterval(() => undefined, 2 ** 30);
  }
  running.add(worker);
  if (signalled !== undefined) stop(worker, signalled.by);
  return () => {
    if (running.delete(worker) && running.size === 0) detach();
  };
}

function detach(): void {
  clearInterval(alive);
  for (const signal of SIGNALS) process.off(signal, onSignal);
  process.off("unhandledRejection", onRejection);
  process.off("exit", onExit);
}

/** `process.exit` or an uncaught error ends the process while workers run. */
function onExit(): void {
  for (const worker of running) worker.leave();
}

function stop(worker: RunningWorker, signal: NodeJS.Signals): void {
  worker.stop(signal, () => endBy(signal));
}

function onSignal(signal: NodeJS.Signals): void {
  const now = performance.now();
  if (signalled === undefined) {
    signalled = { by: signal, at: now };
    for (const worker of running) stop(worker, signal);
  } else if (now - signalled.at > DEBOUNCE_WINDOW) void endBy(signal);
}

/** Requeues all jobs, and ends the process as the signal does where no worker runs. */
async function endBy(signal: NodeJS.Signals): Promise<void> {
  await Promise.all(Array.from(running, (worker) => worker.requeue()));
  detach();
  process.kill(process.pid, signal);
}

/** A promise that a job's function left behind costs the worker a line in its log, not its life. */
function onRejection(reason: unknown): void {
  const job = currentJob.getStore();
  const [worker] = running;
  if (job !== undefined) worker?.warn(`job ${job.id} left a promise behind that was rejected`, reason);
  // As Node does when nobody listens.
  else if (process.listenerCount("unhandledRejection") === 1) throw reason as Error;
}
