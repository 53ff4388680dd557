// A browser, or whatever has `fetch`. A node serves no page of another origin, so that the page comes through the same proxy.

import type { RequestSignal } from "../cancellation.js";
import { Heartbeater } from "../heartbeat.js";
import { pinIn, USER_AGENT, type HttpResponse, type Platform } from "./platform.js";

export const platform: Platform = {
  addresses() {
    const { location } = globalThis as { location?: Location };
    if (location?.origin.startsWith("http")) return location.origin;
    throw new TypeError("no server address; set `addresses`, because this runtime doesn't read QUEUE_ADDR");
  },

  token: () => ({ accessToken: undefined }),
  testServer: () => undefined,
  beginInline: () => () => undefined,
  authorities(caFile) {
    if (caFile === undefined) return undefined;
    throw new TypeError("caFile requires Node; browsers and edge runtimes use their own trusted CAs");
  },
  host: () => "web",

  async sendRequest(url, method, body, { accessToken }, signal): Promise<HttpResponse> {
    const headers: Record<string, string> = accessToken === undefined ? {} : { Authorization: `Bearer ${accessToken}` };
    // Browsers send their own. Edge runtimes, which have no `location`, may send none.
    if (!("location" in globalThis)) headers["User-Agent"] = USER_AGENT;
    // A token with a pin is never sent in clear. `fetch` can't check the pin: it trusts the CAs of the browser.
    const target = pinIn(accessToken) === undefined ? url : url.replace(/^http:/, "https:");
    const response = await fetch(target, { method, headers, signal: nativeSignal(signal), ...(method === "GET" ? {} : { body }) });
    // A mock of `fetch` may return no headers, or a plain object.
    const received = (response as { headers?: Partial<Headers> }).headers;
    const [node, leader, cluster] = ["x-queue-node", "x-queue-leader", "x-queue-cluster"].map((name) => received?.get?.(name) ?? undefined);
    return { status: response.status, body: await response.text(), node, leader, cluster };
  },

  resolverFor: () => ({ refresh: () => undefined, isResolving: () => false, changedAt: () => -Infinity }),

  soon: (callback) => { setTimeout(callback, 0); },

  // Browsers open six connections to a host, for all of its pages together, and one waits for cancelled jobs.
  waits: { ends: 2, jobs: 1, longestMs: 5000 },

  startHeartbeater(settings, onLost) {
    const heartbeater = new Heartbeater(settings, platform.sendRequest, { onLost });
    return { send: (command) => { heartbeater.send(command); }, close: () => { heartbeater.close(); return Promise.resolve(); } };
  },

  inspect: (value) => JSON.stringify(value, (_, inner: unknown) => {
    if (inner instanceof Map || inner instanceof Set) return Array.from(inner as Iterable<unknown>);
    return typeof inner === "bigint" || typeof inner === "function" || inner instanceof Error ? String(inner) : inner;
  }),
  sha256() {
    throw new TypeError("`unique: true` requires Node; pass a string as the key");
  },
  newHash() {
    const texts: string[] = [];
    const hex = async (): Promise<string> => {
      const bytes = new Uint8Array(await crypto.subtle.digest("SHA-256", await new Blob(texts).arrayBuffer()));
      return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
    };
    return (crypto as Partial<Crypto>).subtle && { update: (text) => texts.push(text), hex };
  },
  info: (message) => { console.info(message); },
  touch: () => Promise.reject(new TypeError("livenessFile requires Node")),
  beforeExit: () => undefined,
  runFor: (_, work) => work(),
  currentJob: () => undefined,
  captureOutput: () => undefined,
  newContext: () => ({ run: (_, work) => work(), getStore: () => undefined }),
  originOf: () => [],
  registerWorker: () => () => undefined,
};

function nativeSignal(signal: RequestSignal): AbortSignal {
  if (signal instanceof AbortSignal) return signal;
  if (signal.aborted) return AbortSignal.abort(signal.reason);
  const controller = new AbortController();
  signal.addEventListener("abort", () => { controller.abort(signal.reason); });
  return controller.signal;
}
