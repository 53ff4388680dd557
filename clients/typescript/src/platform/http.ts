// Requests in Node: its own HTTP client takes a tenth of the CPU time that `fetch` does.

import * as http from "node:http";
import * as https from "node:https";
import type { TLSSocket } from "node:tls";

import { hostOf, whenConnected } from "./connect-timeouts.js";
import { USER_AGENT, WrongServerError, pinIn, type HttpResponse, type Platform } from "./platform.js";
import { lookupFor, resolverFor } from "./resolver.js";
import { reload } from "./token.js";
import { agentPinning, agentTrusting, connectionFailure, certificateError } from "./trust.js";

const agents = { http: new http.Agent({ keepAlive: true }), https: new https.Agent({ keepAlive: true }) };

/** Sends a request. If the token is refused or names another CA, and its file has a new one, it sends the request again. */
export const sendRequest: Platform["sendRequest"] = async (url, method, body, access, signal, onSent) => {
  const { accessToken } = access;
  const hasNewToken = async (isRefused: boolean): Promise<boolean> => {
    await reload(access, isRefused);
    return access.accessToken !== accessToken;
  };
  try {
    const response = await send(url, method, body, access, signal, onSent);
    // A cluster that was closed returns 403 to a token without a pin.
    if (![401, 403].includes(response.status) || !(await hasNewToken(true))) return response;
  } catch (error) {
    // A server cuts the calls of a revoked token. The caller repeats them, because it must know that they may have been applied.
    const isWrongServer = error instanceof WrongServerError;
    if (!(await hasNewToken(isWrongServer)) || !isWrongServer) throw error;
  }
  return send(url, method, body, access, signal, onSent);
};

/** Returns `sendRequest` for a heartbeater, which also keeps the names of its servers resolved from now on. */
export function senderTo(servers: string[]): Platform["sendRequest"] {
  const resolver = resolverFor(servers);
  resolver.refresh();
  return (...request) => {
    resolver.refresh();
    return sendRequest(...request).catch((error: unknown) => {
      resolver.refresh(true);
      throw error;
    });
  };
}

/** A parsed address, and the options of `request` that follow from it. */
interface Target {
  url: URL;
  isSecure: boolean;
  hostname: string;
  port: number | undefined;
  path: string;
}

/** How many addresses stay parsed. Those with a job's id would pile up. */
const TARGETS_MAX = 64;
const targets = new Map<string, Target>();

function targetOf(address: string): Target {
  let target = targets.get(address);
  if (target === undefined) {
    const url = new URL(address);
    target = { url, isSecure: url.protocol === "https:", hostname: hostOf(url), port: Number(url.port) || undefined, path: url.pathname + url.search };
    if (targets.size === TARGETS_MAX) targets.clear();
    targets.set(address, target);
  }
  return target;
}

const send: Platform["sendRequest"] = async (address, method, body, { accessToken, authorities }, signal, onSent) => {
  const pinOfToken = pinIn(accessToken);
  // A token with a pin is never sent in clear.
  const { url, isSecure, hostname, port, path } = targetOf(pinOfToken === undefined ? address : address.replace(/^http:/, "https:"));
  const pin = authorities === undefined ? pinOfToken : undefined;
  let agent = isSecure ? agents.https : agents.http;
  if (pin !== undefined) agent = await agentPinning(pin, url, signal);
  else if (isSecure && authorities !== undefined) agent = agentTrusting(authorities);
  const headers: http.OutgoingHttpHeaders = { "Content-Length": Buffer.byteLength(body), "User-Agent": USER_AGENT };
  if (accessToken !== undefined) headers["Authorization"] = `Bearer ${accessToken}`;
  return new Promise<HttpResponse>((resolve, reject) => {
    let [isConnected, connectingAt] = [false, 0];
    // Passing the URL and the signal to `request` would cost a fifth of a call's CPU time.
    const options: https.RequestOptions = { protocol: url.protocol, hostname, port, path, method, headers, agent, lookup: lookupFor(isSecure) };
    // Otherwise the agent derives a name for TLS on each request, even without TLS.
    if (!isSecure) options.servername = "";
    const request = (isSecure ? https : http).request(options, (incoming) => {
      const parts: Buffer[] = [];
      incoming.on("data", (part: Buffer) => parts.push(part));
      incoming.on("error", reject);
      incoming.on("end", () => {
        const { "x-queue-node": node, "x-queue-leader": leader, "x-queue-cluster": cluster } = incoming.headers as Record<string, string | undefined>;
        resolve({ status: incoming.statusCode ?? 0, body: Buffer.concat(parts).toString("utf8"), node, leader, cluster });
      });
    });
    request.on("socket", (socket) => {
      isConnected = !socket.connecting;
      if (isConnected) return;
      connectingAt = performance.now();
      whenConnected(socket, url, () => { isConnected = true; });
    });
    request.on("error", (error: NodeJS.ErrnoException) => {
      const isDistrusted = Boolean((request.socket as Partial<TLSSocket> | null)?.authorizationError);
      if (error.code?.startsWith("HPE_")) reject(new WrongServerError(`${url.href} doesn't speak HTTP: is this the peer port?`));
      else if (isConnected) reject(error);
      else if (isDistrusted) certificateError(url, error, pin).then(reject, reject);
      else reject(connectionFailure(url, error, pin, performance.now() - connectingAt));
    });
    const abort = (): void => {
      request.destroy(Object.assign(new Error("The operation was aborted", { cause: signal.reason }), { name: "AbortError", code: "ABORT_ERR" }));
    };
    request.on("close", () => {
      signal.removeEventListener("abort", abort);
      // Bun 1.3 reports no error for a request that is aborted. Node has by then.
      if (signal.aborted) setImmediate(reject, signal.reason);
    });
    if (signal.aborted) abort();
    else signal.addEventListener("abort", abort);
    request.end(body, onSent);
  });
};
