// Node, where a thread keeps the leases.

import { AsyncLocalStorage } from "node:async_hooks";
import { Console } from "node:console";
import { createHash } from "node:crypto";
import { appendFile, utimes } from "node:fs/promises";
import { hostname } from "node:os";
import { inspect } from "node:util";
import { Worker } from "node:worker_threads";

import { Heartbeater } from "../heartbeat.js";
import type { LostLease, HeartbeatCommand } from "../heartbeat-messages.js";
import { authoritiesIn } from "./authorities.js";
import { captureOutput } from "./capture.js";
import { senderTo, sendRequest } from "./http.js";
import { originOf } from "./origin.js";
import type { Platform } from "./platform.js";
import { registerWorker, currentJob, runFor } from "./process.js";
import { addressUpdates, resolverFor } from "./resolver.js";
import { isForeign, tokenOfEnvironment } from "./token.js";

/** `heartbeat-thread.ts` as one script: it comes along into bundles, and is found wherever this file is. */
declare const HEARTBEAT_THREAD: string;

/** How long a process that ends waits until its jobs have been requeued, ms. */
const EXIT_TIMEOUT = 5000;
/** The most output that the thread may have left unread, and what a message counts beside its text, in UTF-16 units. */
const UNREAD_MAX = 1 << 20;
const MESSAGE_OVERHEAD = 1 << 10;
/** How long a job waits for the thread to read its output, ms. */
const READ_TIMEOUT = 1000;
/** The server for tests that the children of `App.inline` inherit: none. The Python client has the same text. */
const NO_SERVER = "no server";

/** How many calls of `App.inline` haven't ended. */
let inlines = 0;
/** Whether `NO_SERVER` was set here, and not inherited. */
let isParent = false;

export const platform: Platform = {
  addresses: () => process.env["QUEUE_ADDR"] ?? "http://127.0.0.1:8770",

  token: tokenOfEnvironment,

  testServer(access) {
    const url = process.env["QUORATE_TEST_SERVER"];
    if (!url || (url === NO_SERVER && isParent)) return undefined;
    if (url === NO_SERVER) throw new TypeError("a process or thread that `inline` has started reaches no server: use `startServer` of quorate/testing");
    return { url, access: isForeign(access) ? { accessToken: undefined, authorities: undefined, caFile: undefined } : access };
  },

  beginInline() {
    inlines += 1;
    if (!process.env["QUORATE_TEST_SERVER"]) [process.env["QUORATE_TEST_SERVER"], isParent] = [NO_SERVER, true];
    return () => {
      if (--inlines === 0 && isParent && process.env["QUORATE_TEST_SERVER"] === NO_SERVER) delete process.env["QUORATE_TEST_SERVER"];
    };
  },

  authorities(caFile = process.env["QUEUE_CA_FILE"]) {
    return caFile === undefined || caFile === "" ? undefined : authoritiesIn(caFile);
  },

  host: () => `${hostname().replace(/[^\w.-]/g, "-").slice(0, 64)}-${process.pid}`,

  sendRequest,
  resolverFor,

  // A timer of Node lasts a millisecond at least: as long as the call itself.
  soon: (callback) => { setImmediate(callback); },

  waits: { ends: 1000, jobs: 1000, longestMs: 60_000 },

  startHeartbeater(settings, onLost, held) {
    let unread = 0;
    let expectJobs: HeartbeatCommand["expectJobs"];
    // The thread gets what this one has resolved, because DNS may be down when it needs that.
    const newAddresses = addressUpdates();
    let send = (command: HeartbeatCommand): void => {
      expectJobs = command.expectJobs ?? expectJobs;
      const addresses = newAddresses();
      if (addresses !== undefined) thread?.postMessage({ addresses });
      // Messages have no bound, so a function that prints in a loop must not outrun the thread.
      unread += command.output === undefined ? 0 : command.output[2].length + MESSAGE_OVERHEAD;
      const read = unread > UNREAD_MAX ? new Int32Array(new SharedArrayBuffer(4)) : undefined;
      thread?.postMessage(read === undefined ? command : { ...command, read });
      if (read === undefined) return;
      unread = 0;
      Atomics.wait(read, 0, 0, READ_TIMEOUT);
    };
    const leave = (): void => {
      if (thread === undefined) return;
      const left = new Int32Array(new SharedArrayBuffer(4));
      thread.postMessage({ left });
      Atomics.wait(left, 0, 0, EXIT_TIMEOUT);
    };
    let close = async (): Promise<void> => { await thread?.terminate(); };
    const useMainThread = (error: unknown): void => {
      // A function that computes for longer than its lease loses its job then.
      process.emitWarning(`can't start the heartbeat thread: ${String(error)}. A job that blocks the event loop may lose its lease.`);
      const heartbeater = new Heartbeater(settings, senderTo(settings.servers), { onLost });
      thread = undefined;
      send = (command) => { heartbeater.send(command); };
      close = () => { heartbeater.close(); return Promise.resolve(); };
      send({ hold: held(), expectJobs: expectJobs ?? false });
    };
    let thread: Worker | undefined;
    try {
      // The heartbeater sets this and sends a message. Until it is cleared here, this thread counts as blocked.
      const asked = new Int32Array(new SharedArrayBuffer(4));
      // An SDK in `NODE_OPTIONS` is also loaded in the thread, and would trace each heartbeat.
      const env = { ...process.env, OTEL_SDK_DISABLED: "true" };
      // Without `execArgv` it would inherit `--input-type=module`, and whatever else is meant for the program.
      thread = new Worker(HEARTBEAT_THREAD, { eval: true, execArgv: [], env, workerData: { settings, asked, addresses: newAddresses() } });
      thread.on("message", (lost: LostLease | null) => {
        if (lost === null) Atomics.store(asked, 0, 0);
        else onLost(lost);
      });
      thread.on("error", useMainThread);
      thread.unref();
    } catch (error) {
      useMainThread(error);
    }
    return { send: (command) => { send(command); }, leave, close: () => close() };
  },

  // Error reporters watch the global `console.error`.
  info: (message) => { new Console(process.stderr).log(message); },
  touch: (file) => appendFile(file, "").then(() => utimes(file, new Date(), new Date())),
  beforeExit: (callback) => { process.once("beforeExit", callback); },
  inspect: (value) => inspect(value, { depth: 4, breakLength: 120, maxArrayLength: 1000 }),
  sha256: (text) => createHash("sha256").update(text).digest("hex"),
  newHash() {
    const hash = createHash("sha256");
    return { update: (text) => hash.update(text), hex: () => Promise.resolve(hash.digest("hex")) };
  },
  runFor,
  captureOutput,
  newContext: () => new AsyncLocalStorage(),
  originOf,
  currentJob: () => currentJob.getStore(),
  registerWorker,
};
