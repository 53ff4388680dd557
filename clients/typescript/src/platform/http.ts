// Requests in Node: its own HTTP client takes a tenth of the processor that `fetch` does.

import { createHash, X509Certificate } from "node:crypto";
import * as http from "node:http";
import * as https from "node:https";
import { isIP } from "node:net";

import { certificatesIn } from "./authorities.js";
import { Misdirected, NotSent, pinIn, type Answer, type Platform } from "./platform.js";

/** How long a connection to an address may take to stand, ms. Looking its name up has time of its own: 5 s if a name server is down. */
const CONNECT_WITHIN = 1000;

/** How long a server may take to send the certificate of its authority, ms. */
const TRUSTED_WITHIN = 2000;

const agents = { "http:": new http.Agent({ keepAlive: true }), "https:": new https.Agent({ keepAlive: true }) };

/** By pin: connections that trust this CA alone. A failed attempt to get its certificate isn't kept. */
const closed = new Map<string, Promise<https.Agent>>();

/** By certificates: connections that trust these CAs alone. */
const trusting = new Map<string, https.Agent>();

export const ask: Platform["ask"] = async (url, method, body, { accessToken, authorities }, signal) => {
  const pin = pinIn(accessToken);
  // A token with a pin is never sent in clear.
  const secure = url.replace(/^http:/, "https:");
  if (authorities !== undefined && (pin !== undefined || url === secure)) {
    const agent = trusting.get(authorities) ?? new https.Agent({ keepAlive: true, ca: authorities });
    trusting.set(authorities, agent);
    return send(secure, method, body, accessToken, signal, agent);
  }
  if (pin === undefined) return send(url, method, body, accessToken, signal);
  let agent = closed.get(pin);
  if (agent === undefined) {
    agent = trust(pin, new URL("/ca", url.replace(/^https:/, "http:")).href);
    closed.set(pin, agent);
    agent.catch(() => closed.delete(pin));
  }
  return send(secure, method, body, accessToken, signal, await agent);
};

/** Asks a server for the certificate of its CA, in clear and without the token, and compares the hash. */
async function trust(pin: string, url: string): Promise<https.Agent> {
  const { body } = await send(url, "GET", "", undefined, AbortSignal.timeout(TRUSTED_WITHIN)).catch((error: unknown) => {
    throw error instanceof Misdirected ? error : new NotSent(String(error));
  });
  const ca = certificatesIn(body).find((certificate) => pinOf(new X509Certificate(certificate).raw) === pin);
  if (ca === undefined) throw new Misdirected(`${url} isn't of the cluster that the access token belongs to`);
  return new https.Agent({ keepAlive: true, ca, servername: `${pin}.quorate.internal` });
}

/** The hash of a certificate in base32, without padding. */
function pinOf(certificate: Buffer): string {
  const bits = [...createHash("sha256").update(certificate).digest()].map((byte) => byte.toString(2).padStart(8, "0")).join("");
  return (bits.match(/.{1,5}/g) ?? []).map((five) => "abcdefghijklmnopqrstuvwxyz234567"[parseInt(five.padEnd(5, "0"), 2)]).join("");
}

function send(
  url: string, method: string, body: string, accessToken: string | undefined, signal: AbortSignal, agent?: https.Agent,
): Promise<Answer> {
  const { hostname, protocol } = new URL(url);
  const isSecure = protocol === "https:";
  const headers: http.OutgoingHttpHeaders = { "Content-Length": Buffer.byteLength(body) };
  if (accessToken !== undefined) headers["Authorization"] = `Bearer ${accessToken}`;
  const options = { method, headers, signal, agent: agent ?? agents[isSecure ? "https:" : "http:"] };
  return new Promise<Answer>((resolve, reject) => {
    let isConnected = false;
    const request = (isSecure ? https : http).request(url, options, (response) => {
      const parts: Buffer[] = [];
      response.on("data", (part: Buffer) => parts.push(part));
      response.on("error", reject);
      response.on("end", () => {
        resolve({ status: response.statusCode ?? 0, body: Buffer.concat(parts).toString("utf8") });
      });
    });
    request.on("socket", (socket) => {
      isConnected = !socket.connecting;
      if (isConnected) return;
      let late: ReturnType<typeof setTimeout> | undefined;
      const begin = (): void => {
        clearTimeout(late);
        late = setTimeout(() => request.destroy(new Error(`no connection within ${CONNECT_WITHIN} ms`)), CONNECT_WITHIN);
      };
      // A name with several addresses has an attempt for each.
      if (isIP(hostname.replace(/^\[|\]$/g, "")) > 0) begin();
      else socket.on("connectionAttempt", begin);
      // With TLS nothing of the request has left before the handshake is over.
      socket.once(isSecure ? "secureConnect" : "connect", () => {
        isConnected = true;
        clearTimeout(late);
      });
      socket.once("close", () => { clearTimeout(late); });
    });
    request.on("error", (error: NodeJS.ErrnoException) => {
      if (error.code?.startsWith("HPE_")) reject(new Misdirected(`${url} doesn't speak HTTP: is it the port for other nodes?`));
      else if (isConnected) reject(error);
      else reject(distrust(url, error) ?? new NotSent(reasonOf(error)));
    });
    request.end(body);
  });
}

/** Says why a server isn't trusted, and what to do about it. */
function distrust(url: string, { code = "", message }: NodeJS.ErrnoException): Misdirected | undefined {
  const { origin } = new URL(url);
  if (/SELF_SIGNED|ISSUER|LEAF_SIGNATURE/.test(code)) {
    const advice = "Set caFile (QUEUE_CA_FILE) to a file with the CA's certificate";
    return new Misdirected(`${origin}: its certificate isn't from a trusted CA. ${advice}`);
  }
  return /CERT/.test(code) ? new Misdirected(`${origin}: its certificate isn't accepted: ${message}`) : undefined;
}

/** Why there is no connection. Node has no message for a name whose addresses all failed. */
function reasonOf(error: NodeJS.ErrnoException): string {
  const tried = error instanceof AggregateError ? (error.errors as Error[]).map(({ message }) => message) : [];
  return error.message || tried.join(", ") || String(error.code);
}
