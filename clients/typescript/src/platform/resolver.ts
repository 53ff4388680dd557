// The last known addresses of the servers' host names, so that a reconnect doesn't wait for DNS. All clients of a thread share
// them, and pass them on to their heartbeat threads.

import dns, { type LookupAddress } from "node:dns";
import { isIP, type LookupFunction } from "node:net";

import { now } from "../stopwatch.js";
import { BackgroundCall } from "./background.js";
import { hostOf } from "./connect-timeouts.js";
import type { Resolver } from "./platform.js";

/** The time between two look-ups of a name, ms: while calls succeed, and at least. */
const REFRESH_INTERVAL = 15_000;
const LOOK_UP_INTERVAL = 1000;
/** Without TLS, nothing shows that an address now belongs to another cluster. So addresses older than this are checked first, ms. */
const STALE_AFTER = 30_000;
/** For how long after its start connections wait for a look-up that they need, ms. The call then tries the other servers. */
const WAIT_MAX = 1000;
/** With the option `lookup`, Bun 1.3.10 fails to verify certificates. So Bun resolves the names itself. */
const IS_BUN = "bun" in process.versions;

/** Host names, each with the age of its addresses, ms. */
export type KnownAddresses = [name: string, ageMs: number, addresses: LookupAddress[]][];

class Host {
  readonly lookUp = new BackgroundCall(() => this.#resolve());
  /** A failed look-up leaves them as they are. */
  addresses: LookupAddress[] = [];
  /** When the last look-up began that has ended. */
  checkedAt = -Infinity;
  /** When a look-up last returned addresses, and when it last returned other ones. */
  resolvedAt = -Infinity;
  changedAt = -Infinity;
  #error: Error | undefined;

  constructor(readonly name: string) {}

  /** Starts a look-up, unless one is running, or the last one is more recent than this. */
  refresh(intervalMs: number): void {
    if (now() - Math.max(this.checkedAt, this.resolvedAt) >= intervalMs) this.lookUp.start();
  }

  /** The addresses for a new connection. */
  async forConnection(hasTls: boolean): Promise<[LookupAddress, ...LookupAddress[]]> {
    if (this.addresses.length === 0 || (!hasTls && now() - this.resolvedAt > STALE_AFTER)) {
      this.refresh(LOOK_UP_INTERVAL);
      // A name that has only failed so far must not delay a failover to the other servers.
      if (this.addresses.length > 0 || this.#error === undefined) await this.lookUp.wait(WAIT_MAX);
    }
    const [first, ...others] = this.addresses;
    if (first === undefined) throw this.#error ?? new Error(`DNS hasn't resolved ${this.name} yet`);
    return [first, ...others];
  }

  /** Takes the result of a look-up, unless a newer one is known. */
  update(resolvedAt: number, addresses: LookupAddress[]): void {
    if (resolvedAt <= this.resolvedAt) return;
    const [before, found] = [this.addresses, addresses].map((list) => list.map(({ address }) => address).sort().join());
    if (found !== before) this.changedAt = now();
    [this.addresses, this.resolvedAt] = [addresses, resolvedAt];
    resolvedCount += 1;
  }

  async #resolve(): Promise<void> {
    const askedAt = now();
    try {
      const addresses = await resolve(this.name);
      this.update(now(), addresses);
    } catch (error) {
      this.#error = error as Error;
    }
    this.checkedAt = askedAt;
  }
}

const hosts = new Map<string, Host>();
/** How many results this thread has taken. */
let resolvedCount = 0;

function hostNamed(name: string): Host {
  const host = hosts.get(name) ?? new Host(name);
  hosts.set(name, host);
  return host;
}

/** The option `lookup` of a connection. */
export function lookupFor(hasTls: boolean): LookupFunction | undefined {
  if (IS_BUN) return undefined;
  // The socket's listeners must be there before it calls back.
  return (name, { all }, callback) => {
    hostNamed(name).forConnection(hasTls).then(
      (found) => setImmediate(() => { callback(null, all ? found : found[0].address, found[0].family); }),
      (error: unknown) => setImmediate(() => { callback(error as Error, []); }),
    );
  };
}

/** Keeps the host names of these servers resolved, so that they are known before a failover. */
export function resolverFor(urls: string[]): Resolver {
  const own = urls.map((url) => hostOf(new URL(url))).filter((name) => !IS_BUN && isIP(name) === 0).map(hostNamed);
  return {
    refresh(hasFailed = false) {
      for (const host of own) host.refresh(hasFailed ? LOOK_UP_INTERVAL : REFRESH_INTERVAL);
    },
    isResolving: (since) => own.some((host) => host.lookUp.isRunning && host.checkedAt < since),
    changedAt: () => Math.max(...own.map((host) => host.changedAt)),
  };
}

/** Returns a function that says what this thread has resolved, or `undefined` if nothing is new since its last call. */
export function addressUpdates(): () => KnownAddresses | undefined {
  let seen = 0;
  return () => {
    if (seen === resolvedCount) return undefined;
    seen = resolvedCount;
    return Array.from(hosts.values(), ({ name, resolvedAt, addresses }) => [name, now() - resolvedAt, addresses]);
  };
}

/** Takes what another thread has resolved. */
export function adoptAddresses(known: KnownAddresses = []): void {
  for (const [name, ageMs, addresses] of known) hostNamed(name).update(now() - ageMs, addresses);
}

/** Looks a name up as `net.connect` does. */
function resolve(name: string): Promise<LookupAddress[]> {
  return new Promise((resolve, reject) => {
    dns.lookup(name, { all: true, hints: process.platform === "win32" ? 0 : dns.ADDRCONFIG }, (error, addresses) => {
      if (error) reject(error);
      else resolve(addresses);
    });
  });
}
