// What differs between Node and a browser.

import type { RequestSignal } from "../cancellation.js";
import type { HeldLease, LostLease, HeartbeatCommand } from "../heartbeat-messages.js";
import type { LoggedJob } from "../logs.js";

/** The version in `package.json`, which the build fills in. */
declare const VERSION: string;
export const CLIENT_VERSION = VERSION;
export const USER_AGENT = `quorate-typescript/${VERSION}`;

/** The symbol of `process` under which the heartbeat thread finds a function that returns the token of the running job. */
export const CURRENT_TOKEN = "quorate.currentToken";

/** An HTTP response. */
export interface HttpResponse {
  status: number;
  body: string;
  /** The headers `X-Queue-Node`, `X-Queue-Leader` and `X-Queue-Cluster`. */
  node: string | undefined;
  leader: string | undefined;
  cluster: string | undefined;
}

/** A client's access token. */
export interface Token {
  /** Changes when it is read from its file again. */
  accessToken: string | undefined;
  /** The absolute path of the file that it came from, if any. */
  tokenFile?: string;
}

/** What a client shows to servers, and whom it trusts. */
export interface AccessSettings extends Token {
  /** Certificates of CAs (PEM), which are trusted in place of the one that the token names. */
  authorities: string | undefined;
  /** The option `caFile`, if the client was given one. */
  caFile: string | undefined;
}

/** Whether a text can be a token, which becomes a part of a header. */
export function isToken(text: string): boolean {
  // A token with a pin that is quoted, cut off or mistyped would be sent in clear.
  return /^[!-~]+$/.test(text) && (pinIn(text) !== undefined || !/q1_\w{32}/.test(text));
}

/** A token of a closed cluster has the pin of the cluster's certificate authority (CA): the SHA-256 of its certificate. */
export function pinIn(accessToken: string | undefined): string | undefined {
  return /^q1_([a-z2-7]{52})_./.exec(accessToken ?? "")?.[1];
}

/** The request never left: certainly nothing was done. */
export class NotSentError extends Error {}

/** Something else than a server responds there. */
export class WrongServerError extends Error {}

/** Keeps the host names of a client's servers resolved. Times are those of the monotonic clock. */
export interface Resolver {
  /** Starts the look-ups that are due. After a failed connection all are: servers often move together. */
  refresh: (hasFailed?: boolean) => void;
  /** Whether a name that wasn't looked up since that time is being looked up. */
  isResolving: (since: number) => boolean;
  /** When a name last got other addresses. */
  changedAt: () => number;
}

/** The settings that a heartbeater starts with. */
export interface HeartbeatSettings {
  servers: string[];
  access: AccessSettings;
  nodeId: string;
}

/** A heartbeater, wherever it runs. */
export interface HeartbeaterHandle {
  send: (command: HeartbeatCommand) => void;
  /** Requeues the jobs that haven't begun, and blocks meanwhile: the process ends. */
  leave?: () => void;
  close: () => Promise<void>;
}

/** A job that code works on. */
export interface CurrentJob {
  id: string;
  token: number;
  job: LoggedJob;
  /** Takes what its code writes to stdout and stderr. */
  capture: (text: string) => void;
}

/** A value that follows the calls, promises and timers of some code, where the platform can do that. */
export interface AsyncContext<Value> {
  run: <T>(value: Value, work: () => T) => T;
  getStore: () => Value | undefined;
}

/** The functions that have led to a call, the innermost first: the file of each, and a value for that load of the file. */
export type CallOrigin = {
  file: string;
  load: unknown;
  /** The hash of the file's text, where the platform has it. */
  hash: string | undefined;
  /** The line and column of the call. */
  at: string;
}[];

/** A worker that runs, for the signals and errors of its process. */
export interface RunningWorker {
  /** Whether signals stop it. */
  handlesSignals: boolean;
  /** Claims nothing more, because of this signal. `endProcess` requeues the jobs of all workers first. */
  stop: (signal: string, endProcess: () => Promise<void>) => void;
  /** Requeues what it still holds, and cleans up: the process ends. */
  requeue: () => Promise<void>;
  /** Requeues the jobs that it hasn't begun, and blocks meanwhile. */
  leave: () => void;
  /** Says in the worker's log what an error was about. */
  warn: (message: string, error: unknown, job: CurrentJob) => void;
}

/** One platform. */
export interface Platform {
  /** The servers that are asked when nobody names any. */
  addresses: () => string;
  /** The access token that is shown when nobody names one. */
  token: () => Token;
  /** While a server for tests runs: its address, and what a client with this access shows it. Throws in a child of `App.inline`. */
  testServer: (access: AccessSettings) => { url: string; access: AccessSettings } | undefined;
  /** Keeps the processes and threads that start from now on from real servers, until the returned function is called. */
  beginInline: () => () => void;
  /** The certificates (PEM) in this file, by default the one in the environment. Throws when it has none. */
  authorities: (caFile: string | undefined) => string | undefined;
  /** The name of a worker that has none. */
  host: () => string;
  /** Sends a request. Rejects with `NotSentError` when no connection came about, and with `WrongServerError` when this is no server. */
  sendRequest: (url: string, method: string, body: string, access: AccessSettings, signal: RequestSignal, onSent?: () => void) => Promise<HttpResponse>;
  /** The resolver for these servers. It does nothing in a browser. */
  resolverFor: (urls: string[]) => Resolver;
  /** Calls back once those who are about to ask have asked. */
  soon: (callback: () => void) => void;
  /** How many requests may wait for ends of jobs at the same time, how many for new jobs, and how long one of them may, ms. */
  waits: { ends: number; jobs: number; longestMs: number };
  /** Keeps leases, even while this program computes where that can be done. `held` says what to keep, should it begin again. */
  startHeartbeater: (settings: HeartbeatSettings, onLost: (lost: LostLease) => void, held: () => HeldLease[]) => HeartbeaterHandle;
  /** Logs a line that is no warning, but never to stdout. */
  info: (message: string) => void;
  /** Creates a file, or updates its modification time. */
  touch: (file: string) => Promise<void>;
  /** Calls back when the process has nothing left to do. */
  beforeExit: (callback: () => void) => void;
  /** Any value as a text, of several lines if need be. */
  inspect: (value: unknown) => string;
  /** The SHA-256 of a text in UTF-8, as hex digits. Throws in a browser, which can't compute it synchronously. */
  sha256: (text: string) => string;
  /** Starts a SHA-256 of several texts. A page outside a secure context has none. */
  newHash: () => { update: (text: string) => void; hex: () => Promise<string> } | undefined;
  /** Calls a function that works on a job, in a context of its own. */
  runFor: <T>(job: CurrentJob, work: () => T) => T;
  /** The job that the running code works on, where the platform can tell. */
  currentJob: () => CurrentJob | undefined;
  /** Passes what jobs write to stdout and stderr to their `capture`, where the platform can tell the job. */
  captureOutput: () => void;
  /** Makes a context. */
  newContext: <Value>() => AsyncContext<Value>;
  /** Where the running call of this function comes from; empty where the platform can't tell. */
  originOf: (callee: (...given: never[]) => unknown) => CallOrigin;
  /** Notifies a worker of the signals and errors of its process, until the returned function is called. */
  registerWorker: (worker: RunningWorker) => () => void;
}
