// The deadlines of a new connection.

import { isIP, type Socket } from "node:net";
import { TLSSocket } from "node:tls";

import { Stopwatch } from "../stopwatch.js";

/** How long a connection to an address may take to stand, ms. Looking its name up has time of its own: 5 s if a name server is down. */
const CONNECT_TIMEOUT = 1000;
/**
 * How long the TLS handshake may take after that, ms. Calls that wait open hundreds of connections at once, and with a short limit
 * a busy machine would begin them all again and again. A server that hangs is noticed earlier, by its health.
 */
const HANDSHAKE_TIMEOUT = 10_000;

/** The host of a URL, without the brackets of an IPv6 address. */
export function hostOf({ hostname }: URL): string {
  return hostname.replace(/^\[|\]$/g, "");
}

/** Calls back when a new socket can carry a request, or destroys the socket if that takes too long. */
export function whenConnected(socket: Socket, url: URL, onConnected: () => void): void {
  let late: ReturnType<typeof setTimeout> | undefined;
  const allow = (ms: number, step: string): void => {
    clearTimeout(late);
    const stopwatch = new Stopwatch();
    const check = (): void => {
      const leftMs = ms - stopwatch.elapsedMs;
      if (leftMs > 0) late = stopwatch.after(leftMs, check);
      else socket.destroy(new Error(`no ${step} within ${ms} ms`));
    };
    check();
  };
  const begin = (): void => { allow(CONNECT_TIMEOUT, "connection"); };
  // A name with several addresses has an attempt for each.
  if (isIP(hostOf(url)) > 0) begin();
  else socket.on("connectionAttempt", begin);
  // With TLS nothing of the request has left before the handshake is over.
  const isSecure = socket instanceof TLSSocket;
  if (isSecure) socket.once("connect", () => { allow(HANDSHAKE_TIMEOUT, "TLS handshake"); });
  socket.once(isSecure ? "secureConnect" : "connect", () => {
    clearTimeout(late);
    onConnected();
  });
  socket.once("close", () => { clearTimeout(late); });
}
