// SIGTERM and SIGINT in a process that workers may share with a web server or a framework.

import cluster from "node:cluster";
import { Server } from "node:net";

import type { RunningWorker } from "./platform.js";

const SIGNALS = ["SIGTERM", "SIGINT"] as const;
/** `npm start` passes on Ctrl-C, which the terminal has sent already: within this, ms, another one is the same. */
const DEBOUNCE_WINDOW = 300;
/** How long the program has to close its servers after the drain, ms. */
const RAISE_DELAY = 2000;

const workers = new Set<RunningWorker>();
/** The first signal, when it came, how many handlers it had with and without `once`, and whether one of them has raised it again. */
let signalled: { by: NodeJS.Signals; at: number; handlers: number; lasting: number; isRaisedAgain: boolean } | undefined;

/** Stops a worker at a signal, until the returned function is called. */
export function stopOnSignals(worker: RunningWorker): () => void {
  if (workers.size === 0) {
    signalled = undefined;
    // The first handler can still count those that remove themselves.
    for (const signal of SIGNALS) process.prependListener(signal, onSignal);
  }
  workers.add(worker);
  if (signalled !== undefined) stop(worker, signalled.by);
  return () => {
    if (!workers.delete(worker) || workers.size > 0) return;
    detach();
    if (signalled === undefined) return;
    const { by, handlers, lasting, isRaisedAgain } = signalled;
    // A `once` handler is no longer listed, but may still be cleaning up.
    if (handlers > lasting && !isRaisedAgain) return;
    // Without the workers' handler, the signal would have ended this process.
    setTimeout(() => {
      if (process.listenerCount(by) === 0 && (isRaisedAgain || isListening())) process.kill(process.pid, by);
    }, RAISE_DELAY).unref();
  };
}

function detach(): void {
  for (const signal of SIGNALS) process.off(signal, onSignal);
}

function stop(worker: RunningWorker, signal: NodeJS.Signals): void {
  worker.stop(signal, () => endBy(signal));
}

function onSignal(signal: NodeJS.Signals): void {
  const [at, handlers] = [performance.now(), process.listenerCount(signal)];
  if (signalled === undefined) {
    const lasting = process.rawListeners(signal).filter((handler) => !("listener" in handler)).length;
    signalled = { by: signal, at, handlers, lasting, isRaisedAgain: false };
    for (const worker of workers) stop(worker, signal);
    return;
  }
  const isSoon = at - signalled.at <= DEBOUNCE_WINDOW;
  // A doubled Ctrl-C also finds the `once` handlers gone.
  const before = isSoon && signal === "SIGINT" ? signalled.lasting : signalled.handlers;
  if (signal === signalled.by && handlers < before) {
    // Frameworks such as NestJS clean up, remove their handler, and raise the signal again.
    signalled = { ...signalled, handlers, isRaisedAgain: true };
  } else if (!isSoon) void endBy(signal);
}

/** Requeues all jobs, and ends the process as the signal does where no worker runs. */
async function endBy(signal: NodeJS.Signals): Promise<void> {
  await Promise.allSettled(Array.from(workers, (worker) => worker.requeue()));
  detach();
  process.kill(process.pid, signal);
}

/** Whether a listening server keeps the process alive. */
function isListening(): boolean {
  // In a cluster, the primary has the socket.
  if ((cluster.worker as { state?: string } | undefined)?.state === "listening") return true;
  // Only the older call tells a server on a Unix socket from standard output.
  const handles = (process as { _getActiveHandles?: () => unknown[] })._getActiveHandles?.();
  return handles?.some((handle) => handle instanceof Server && handle.listening) ?? process.getActiveResourcesInfo().includes("TCPServerWrap");
}
