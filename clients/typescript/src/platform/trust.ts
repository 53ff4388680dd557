// The servers that a client trusts, and why it distrusts others.
//
// A token of a closed cluster has the pin of the cluster's certificate authority (CA). A server sends the CA's certificate along
// with its own, so a first handshake, which carries no request, finds it. Requests then use connections that trust this CA alone.

import { createHash, X509Certificate } from "node:crypto";
import { Agent, type AgentOptions } from "node:https";
import { isIP } from "node:net";
import { connect, createSecureContext, type DetailedPeerCertificate } from "node:tls";

import type { RequestSignal } from "../cancellation.js";
import { hostOf, whenConnected } from "./connect-timeouts.js";
import { WrongServerError, NotSentError } from "./platform.js";
import { lookupFor } from "./resolver.js";

/** The subject of every cluster's CA. */
const CLUSTER_CA = "CN=Quorate cluster";
const SET_CA_FILE = "Set caFile (QUEUE_CA_FILE) to a file with the CA's certificate, or to `system`";

/** Connections that trust some CAs alone, by their pin or their certificates. */
const agents = new Map<string, Agent>();
/** The handshakes that look for a CA now, by pin and server: calls share them, but a silent server holds up no other. */
const searches = new Map<string, Promise<Agent>>();

/** Returns connections that trust these CAs (PEM) alone. */
export function agentTrusting(authorities: string): Agent {
  const agent = agents.get(authorities) ?? newAgent(authorities);
  agents.set(authorities, agent);
  return agent;
}

/** Returns connections that trust the CA with this pin alone. Rejects with `NotSentError`, or `WrongServerError` for another CA. */
export function agentPinning(pin: string, url: URL, signal: RequestSignal): Agent | Promise<Agent> {
  const agent = agents.get(pin);
  if (agent !== undefined) return agent;
  const key = `${pin} ${url.host}`;
  const search = searches.get(key) ?? findAuthority(pin, url).finally(() => searches.delete(key));
  searches.set(key, search);
  return new Promise((resolve, reject) => {
    const onAbort = (): void => { reject(new NotSentError(`no connection: ${String(signal.reason)}`)); };
    if (signal.aborted) onAbort();
    signal.addEventListener("abort", onAbort);
    void search.then(resolve, reject).finally(() => { signal.removeEventListener("abort", onAbort); });
  });
}

async function findAuthority(pin: string, url: URL): Promise<Agent> {
  const begun = performance.now();
  const chain = await chainOf(url, nameOf(pin)).catch((error: unknown) => {
    throw connectionFailure(url, error as Error, pin, performance.now() - begun);
  });
  const ca = chain.find(({ raw }) => pinOf(raw) === pin);
  if (ca === undefined) throw new WrongServerError(`${url.origin}: ${withoutPin(chain)}`);
  const agent = agents.get(pin) ?? newAgent(ca.toString(), { servername: nameOf(pin) });
  agents.set(pin, agent);
  return agent;
}

function newAgent(ca: string, options: AgentOptions = {}): Agent {
  // Without a context, Node reads the certificates again for each connection.
  // Without `rejectUnauthorized`, NODE_TLS_REJECT_UNAUTHORIZED=0 would give the token to any server.
  return new Agent({ keepAlive: true, rejectUnauthorized: true, secureContext: createSecureContext({ ca }), ...options });
}

/** The name that all servers of a cluster have. It also chooses the CA while a cluster has several keys. */
function nameOf(pin: string): string {
  return `${pin}.quorate.internal`;
}

/** The hash of a certificate in base32, without padding. */
function pinOf(certificate: Buffer): string {
  const bits = [...createHash("sha256").update(certificate).digest()].map((byte) => byte.toString(2).padStart(8, "0")).join("");
  return (bits.match(/.{1,5}/g) ?? []).map((five) => "abcdefghijklmnopqrstuvwxyz234567"[parseInt(five.padEnd(5, "0"), 2)]).join("");
}

/** Returns the certificates that a server shows, its own first. Nothing is checked, and nothing is sent. */
function chainOf(url: URL, name: string): Promise<X509Certificate[]> {
  return new Promise((resolve, reject) => {
    const where = { host: hostOf(url), port: Number(url.port || 443), ...(isIP(name) === 0 && { servername: name }) };
    // Without `ca`, Node would read all CAs that it knows.
    const socket = connect({ ...where, lookup: lookupFor(true), ca: [], rejectUnauthorized: false }).on("error", reject);
    whenConnected(socket, url, () => {
      const chain = new Set<DetailedPeerCertificate>();
      // A certificate that signs itself is its own issuer.
      let next = socket.getPeerCertificate(true) as DetailedPeerCertificate | undefined;
      for (; next?.raw !== undefined && !chain.has(next); next = next.issuerCertificate) chain.add(next);
      socket.destroy();
      resolve(Array.from(chain, ({ raw }) => new X509Certificate(raw)));
    });
  });
}

/** Says why no connection came about, apart from the certificate. `pin` is the pin that the connection was to check. */
export function connectionFailure(url: URL, error: NodeJS.ErrnoException, pin: string | undefined, tookMs: number): Error {
  if (error.name === "AbortError") return new NotSentError(`no connection: ${String(error.cause)}`);
  if (/wrong.version.number|packet.length.too.long/i.test(error.message)) {
    const cause = "it may be a server without the cluster key, or a proxy's HTTP port";
    return new WrongServerError(`${url.origin}: the server doesn't speak TLS: ${cause}. A q1_ token is only sent over TLS`);
  }
  // Node has no message for a name whose addresses all failed.
  const tried = error instanceof AggregateError ? (error.errors as Error[]).map(({ message }) => message) : [];
  const reason = /SSL routines:[^:]*:([^:]+)/.exec(error.message)?.[1] ?? (error.message || tried.join(", ") || String(error.code));
  // A balancer closes at once.
  if (error.code === "ECONNRESET" && tookMs > 1000) return new NotSentError("the server had no time for the TLS handshake: it is probably overloaded");
  const isOfName = pin !== undefined && /unrecognized name|before secure TLS/.test(reason);
  return new NotSentError(isOfName ? `${reason}. A balancer that chooses by name (SNI) must pass ${nameOf(pin)} on` : reason);
}

/** Says why a server's certificate wasn't accepted, and what to do. `pin` is the pin that the connection was to check. */
export async function certificateError(
  url: URL, { code = "", message }: NodeJS.ErrnoException, pin: string | undefined,
): Promise<WrongServerError> {
  // Node keeps nothing of the certificates that it refuses.
  const chain = await chainOf(url, pin === undefined ? hostOf(url) : nameOf(pin)).catch(() => []);
  const because = (problem: string): WrongServerError => new WrongServerError(`${url.origin}: ${problem}`);
  if (pin !== undefined && chain.length > 0 && !chain.some(({ raw }) => pinOf(raw) === pin)) return because(withoutPin(chain));
  if (/NOT_YET_VALID|HAS_EXPIRED/.test(code)) return because(validityProblem(chain));
  if (/SELF_SIGNED|ISSUER|LEAF_SIGNATURE/.test(code)) {
    const isAlone = chain.length === 1 && !code.includes("SELF_SIGNED");
    const incomplete = isAlone ? ". If that CA is an intermediate one, the server must send it, too" : "";
    return because(`its certificate isn't from a trusted CA, but from ${issuerOf(chain)}. ${SET_CA_FILE}${incomplete}`);
  }
  const advice = code.includes("ALTNAME") ? ". Use a host name from the certificate, or add this one (`queue serve --host-names`)" : "";
  return because(`its certificate isn't accepted: ${message}${advice}`);
}

function withoutPin(chain: X509Certificate[]): string {
  if (issuerOf(chain) === CLUSTER_CA) {
    return "the server isn't in the cluster that the access token belongs to, or the token is from an earlier cluster key";
  }
  const problem = `its certificate is from ${issuerOf(chain)}, not from the cluster that the access token belongs to`;
  return `${problem}. Does a proxy terminate TLS there? ${SET_CA_FILE}`;
}

function validityProblem(chain: X509Certificate[]): string {
  const now = new Date();
  const wrong = chain.find(({ validFrom, validTo }) => now < new Date(validFrom) || now > new Date(validTo));
  const clock = `this machine's clock shows ${now.toISOString()}`;
  if (wrong === undefined) return `the certificate of its CA isn't valid now, and ${clock}. Set the clock, or replace the CA in caFile`;
  const [from, to] = [wrong.validFrom, wrong.validTo].map((date) => new Date(date).toISOString());
  // The certificates of a cluster never need renewal.
  const advice = wrong.issuer === CLUSTER_CA ? "Set the clock" : "Set the clock, or renew the certificate";
  const which = wrong === chain[0] ? "its certificate" : "the certificate of its CA";
  return `${which} is valid from ${String(from)} to ${String(to)}, but ${clock}. ${advice}`;
}

function issuerOf([own]: X509Certificate[]): string {
  // Node has no text for an empty name.
  return (own as { issuer?: string } | undefined)?.issuer?.replaceAll("\n", ", ") ?? "an unknown CA";
}
