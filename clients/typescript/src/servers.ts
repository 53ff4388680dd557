// The servers of a client: whom it asks next, and when it gives one up.
//
// Every request has an identity, so that asking another server again is always safe.

import { platform } from "#platform";

import { Cancellation } from "./cancellation.js";
import { ApiError, isFull, OutcomeUnknown, QuorateError, Unreachable } from "./errors.js";
import { ASK_TIMEOUT, JOB_WRITE, LeaderSearch, roleOf, TIME_LEFT_MIN, WATCH_INTERVAL, type Role } from "./leader.js";
import { checkedNumber } from "./options.js";
import { isToken, pinIn, WrongServerError, NotSentError, type AccessSettings, type HttpResponse, type Resolver } from "./platform/platform.js";
import { noteRounded } from "./rounded-integers.js";
import { hasSecret, masked } from "./secrets.js";
import { now, Stopwatch } from "./stopwatch.js";
import type { Tracer } from "./tracer.js";

/** A server that failed is asked last for so long, ms. */
const FAILURE_COOLDOWN = 5000;
/** A server that says nothing is asked for its health after this, ms … */
const HEALTH_CHECK_AFTER = 300;
/** … and again each time it has been silent for so long, ms. */
const HEALTH_CHECK_INTERVAL = 1000;
/** How long a healthy server takes to say so, ms: a nearby one, and the most distant one on a new connection. */
const HEALTH_CHECK_TIMEOUT = 500;
const HEALTH_CHECK_TIMEOUT_MAX = 4000;
/** The pauses between two attempts, ms: the first, and the longest. */
const BACKOFF_MIN = 20;
const BACKOFF_MAX = 1000;
/** Error codes that may concern only the server that returns them, so the next attempt goes to another server. */
const SERVER_UNAVAILABLE: readonly string[] = ["shutting_down", "not_ready", "no_leader"];

interface Server {
  url: string;
  failedAt: number;
  respondedAt: number;
  /** The role in its last response; `undefined` after a failure. */
  role: Role | undefined;
  /** The running health check, which all calls share. */
  check?: Promise<boolean> | undefined;
}

/** What a client was given of its access; the rest is in the environment. */
interface AccessOptions {
  accessToken?: string | undefined;
  caFile?: string | undefined;
}

/** How a call may take its time. */
export interface CallOptions {
  /** How long the call itself asks the server to wait, ms. */
  waitsMs?: number;
  /** Called once if the servers have failed for `patienceMs`, while the call is still retried. */
  onOutage?: ((error: Error) => void) | undefined;
  /** Throws `queue_full`, `memory_full` and `disk_full` at once, instead of retrying. */
  throwsShortage?: boolean;
  /** Ends the call. */
  signal?: AbortSignal | undefined;
}

export class ServerPool {
  /** Doubles while health checks time out, because all servers may be distant. A quick response lowers it again. */
  #healthTimeout = HEALTH_CHECK_TIMEOUT;
  access: AccessSettings;
  /** Whether a server for tests has taken the place of the given ones. */
  isForTests = false;
  /** Suppresses the spans of HTTP requests. */
  tracer: Tracer | undefined;
  #servers: Server[];
  #resolver: Resolver;
  readonly #timeoutMs: number;
  readonly #patienceMs: number;
  #preferred = 0;
  readonly #search = new LeaderSearch();

  constructor(addresses: string | string[] | undefined, given: AccessOptions, timeoutMs: number, patienceMs: number) {
    const named = addresses ?? platform.addresses();
    if ([named].flat().some((address) => typeof address !== "string")) {
      throw new TypeError('addresses must be a string or a list of strings, such as "http://127.0.0.1:8770"');
    }
    const listed = (typeof named === "string" ? named.split(",") : named).map((address) => address.trim()).filter(Boolean);
    if (listed.length === 0) throw new TypeError("no server address; set `addresses` or QUEUE_ADDR");
    this.#servers = listed.map(serverAt);
    this.#resolver = platform.resolverFor(this.urls);
    const token = given.accessToken == null ? platform.token() : { accessToken: given.accessToken.trim() };
    if (!isToken(token.accessToken ?? "-")) throw new TypeError("the access token is empty, contains whitespace or is malformed; check `accessToken` or QUEUE_ACCESS_TOKEN");
    this.access = { ...token, authorities: platform.authorities(given.caFile), caFile: given.caFile };
    this.#timeoutMs = checkedNumber("timeoutMs", timeoutMs);
    this.#patienceMs = checkedNumber("patienceMs", patienceMs);
  }

  /** Their base URLs. */
  get urls(): string[] {
    return this.#servers.map((server) => server.url);
  }

  /** Their URLs for messages, starting with the one that responded last. */
  get shownUrls(): string[] {
    return this.#order.map((server) => shownUrl(server, this.access));
  }

  get #order(): Server[] {
    return [...this.#servers.slice(this.#preferred), ...this.#servers.slice(0, this.#preferred)];
  }

  /**
   * Turns to the server for tests if one runs, and returns whether that is a change. There is no way back, because a worker or a
   * timer that outlives its test must not reach the real servers.
   */
  turnToTests(): boolean {
    const test = platform.testServer(this.access);
    if (test === undefined || (this.isForTests && this.#servers[0]?.url === test.url)) return false;
    [this.#servers, this.#preferred, this.access, this.isForTests] = [[serverAt(test.url)], 0, test.access, true];
    this.#resolver = platform.resolverFor(this.urls);
    return true;
  }

  /** A server's response; tries again until the time is up. */
  async call(method: string, path: string, body = "", options: CallOptions = {}): Promise<Record<string, unknown>> {
    const { waitsMs = 0, signal, onOutage, throwsShortage = false } = options;
    // With `@` at its beginning it would name another server.
    if (!/^\/[!-~]*$/.test(path)) throw new TypeError(`invalid API path ${JSON.stringify(path)}; expected a path such as /work/count`);
    const [stopwatch, begun] = [new Stopwatch(), now()];
    let [resolvedAt, unreachableAt] = [begun, this.#patienceMs];
    this.#resolver.refresh();
    const deadline = this.#timeoutMs + waitsMs;
    let [wasSent, wasReached, wait] = [false, false, BACKOFF_MIN];
    const wrongServers = new Set<Server>();
    let last: unknown;
    let outageAt: number | undefined;
    // Each server's last refusal if it names a cause, such as `disk_full`. That says more than another server's `no_leader`.
    const causes = new Map<Server, ApiError>();
    for (;;) {
      signal?.throwIfAborted();
      const current = this.#next();
      const mayBypass = waitsMs === 0 && deadline - stopwatch.elapsedMs >= TIME_LEFT_MIN;
      const server = (mayBypass ? this.#leaderOf(current, path) : undefined) ?? current;
      const follower = server === current ? undefined : current;
      let [isUnavailable, pauseMin] = [false, 0];
      const askedAt = performance.now();
      causes.delete(server);
      try {
        const send = (): Promise<HttpResponse> => this.#sendRequest(server, follower, method, path, body, stopwatch, deadline, signal);
        const response = await (this.tracer?.untraced(send) ?? send());
        wasReached = true;
        // The leader's access file, rate limit or proxy may refuse what the follower's accepts.
        if (follower && response.status >= 300 && response.status < 500 && !roleOf(response)) continue;
        if (follower && response.status >= 500 && !response.node) throw new Error(`the leader's proxy returned HTTP ${response.status}`);
        const parsed = parse(response, server, this.access);
        if (response.status < 400) {
          noteRounded(response.body, parsed);
          if (!follower) this.#preferred = Math.max(this.#servers.indexOf(server), 0);
          server.failedAt = -Infinity;
          return parsed;
        }
        const error = new ApiError(parsed);
        // An earlier attempt may have been applied before the token was revoked.
        if (wasSent && error.code === "unauthorized") throw new ApiError({ ...parsed, applied: "unknown" });
        if (!error.retryable || (throwsShortage && isFull(error))) throw error;
        last = error;
        wasSent ||= error.applied === "unknown";
        isUnavailable = SERVER_UNAVAILABLE.includes(error.code);
        if (isUnavailable) server.failedAt = performance.now();
        else causes.set(server, error);
        pauseMin = Number(error.details["retry_after_ms"] ?? 0);
        wait = Math.max(wait, pauseMin);
      } catch (error) {
        if (error instanceof NotSentError) signal?.throwIfAborted();
        if (error instanceof QuorateError || signal?.aborted) throw error;
        last = error;
        // A server that is only slow has a free connection by now. Another server would need a new one.
        const isSlow = error instanceof NotSentError && server.respondedAt > askedAt + HEALTH_CHECK_INTERVAL;
        if (!isSlow) [server.failedAt, server.role] = [performance.now(), undefined];
        this.#resolver.refresh(true);
        if (error instanceof WrongServerError) wrongServers.add(server);
        else if (!(error instanceof NotSentError)) wasSent = wasReached = true;
        if (follower && stopwatch.elapsedMs < deadline) continue;
      }
      // The servers aren't unreachable while DNS may still return other addresses, or before those were tried.
      let isResolving = this.#resolver.isResolving(begun);
      if (this.#resolver.changedAt() > resolvedAt) {
        [isResolving, resolvedAt, unreachableAt] = [true, now(), stopwatch.elapsedMs + this.#patienceMs];
        if (!(last instanceof ApiError)) wait = BACKOFF_MIN;
        wrongServers.clear();
      }
      const limit = wasReached || isResolving ? deadline : Math.min(deadline, unreachableAt);
      const isHopeless = wrongServers.size === this.#servers.length && !isResolving;
      const movesOn = isUnavailable && this.#hasAnother(server);
      const pause = Math.max((wait * (1 + Math.random())) / 2, pauseMin * (1 + Math.random() / 4));
      // A retry without time for its response would turn a rejection into an unknown outcome.
      const needed = last instanceof ApiError ? Math.min(1000, deadline / 4) : 0;
      const isLate = stopwatch.elapsedMs + (movesOn ? BACKOFF_MIN : Math.max(wait, pause + needed)) > limit;
      if (isHopeless || isLate) throw this.#failure(wasSent ? last : ([...causes.values()].at(-1) ?? last), wasSent, stopwatch);
      outageAt ??= stopwatch.elapsedMs + this.#patienceMs;
      if (stopwatch.elapsedMs >= outageAt) {
        outageAt = Infinity;
        onOutage?.(this.#failure(last, false, stopwatch));
      }
      if (!movesOn) await stopwatch.pause(pause, signal);
      wait = Math.min(wait * 2, BACKOFF_MAX);
    }
  }

  #failure(last: unknown, wasSent: boolean, { elapsedMs }: Stopwatch): Error {
    const message = last instanceof Error ? last.message : "no response";
    if (wasSent) return new OutcomeUnknown(`the request timed out, and may have been applied: ${message}`);
    if (last instanceof ApiError) return last;
    const isLocal = this.urls.every((url) => /\/\/(127\.|localhost\b|\[::1\])/.test(url));
    const hint = this.#servers.some(({ respondedAt }) => performance.now() - respondedAt < Math.min(elapsedMs, FAILURE_COOLDOWN))
      ? "A server has responded, so the cluster may have no quorum: check `queue status`"
      : `${isLocal ? "Is `queue dev` running? " : ""}Check QUEUE_ADDR or \`addresses\``;
    const advice = last instanceof WrongServerError ? "" : `. ${hint}`;
    const origin = /^\w+:\/\/\S+(?=: )/.exec(message)?.[0];
    const cause = origin && this.urls.length === 1 ? message.slice(origin.length + 2) : message;
    return new Unreachable(`can't connect to ${this.shownUrls.join(", ")}: ${cause}${advice}`);
  }

  /** The one that responded last, or the next one that did not fail of late. */
  #next(): Server {
    const order = this.#order;
    const fresh = order.find((server) => !this.#isAvoided(server));
    return fresh ?? order.reduce((one, other) => (other.failedAt < one.failedAt ? other : one));
  }

  #isAvoided(server: Server): boolean {
    return performance.now() - server.failedAt < FAILURE_COOLDOWN;
  }

  #hasAnother(server: Server): boolean {
    return this.#servers.some((other) => other !== server && !this.#isAvoided(other));
  }

  /** The server that a follower would forward this write to. Searches for an unknown leader in the background. */
  #leaderOf(follower: Server, path: string): Server | undefined {
    if (follower.role?.leads !== false || !JOB_WRITE.test(path)) return undefined;
    const { cluster, leader } = follower.role;
    const leads = ({ role }: Server): boolean => role?.leads === true && role.leader === leader && role.cluster === cluster;
    const known = this.#servers.find((server) => leads(server) && !this.#isAvoided(server));
    if (known === undefined && this.#search.countWrite(leader)) {
      for (const server of this.#servers) if (server !== follower && !this.#isAvoided(server)) void this.#askRole(server, ASK_TIMEOUT);
    }
    return known;
  }

  /** Refreshes a server's role, and returns whether it responded. `/ready` fails at a leader that is shutting down. */
  async #askRole(server: Server, timeout: number): Promise<boolean> {
    const ask = (): Promise<HttpResponse> => platform.sendRequest(`${server.url}/ready`, "GET", "", this.access, AbortSignal.timeout(timeout));
    try {
      server.role = roleOf(await (this.tracer?.untraced(ask) ?? ask()));
      return true;
    } catch {
      return false;
    }
  }

  /** Calls back when a follower names another leader, until the timer is cleared. A leader that is only slow keeps its request. */
  #watchLeader(follower: Server, onReplaced: (error: Error) => void): ReturnType<typeof setInterval> {
    const leader = follower.role?.leader;
    return setInterval(() => {
      void this.#search.watch(() => this.#askRole(follower, this.#healthTimeout)).then(() => {
        if (follower.role && follower.role.leader !== leader) onReplaced(new Error("the leader has changed"));
      });
    }, WATCH_INTERVAL);
  }

  /** Waits for a response for as long as the server lives. `follower` is the server that the request bypasses. */
  async #sendRequest(
    server: Server, follower: Server | undefined, method: string, path: string, body: string,
    stopwatch: Stopwatch, deadline: number, signal: AbortSignal | undefined,
  ): Promise<HttpResponse> {
    const ending = new Cancellation();
    const end = (reason: unknown): void => { ending.abort(reason); };
    const onAbort = (): void => { end(signal?.reason); };
    signal?.addEventListener("abort", onAbort);
    let watch: ReturnType<typeof setTimeout> | undefined;
    let isOver = false;
    const check = (quiet: number): void => {
      const left = deadline - stopwatch.elapsedMs;
      watch = stopwatch.after(Math.max(Math.min(quiet, left), 0), () => {
        if (stopwatch.elapsedMs >= deadline) end(new Error("no response within timeoutMs"));
        else if (!this.#hasAnother(server)) check(HEALTH_CHECK_INTERVAL);
        else {
          void this.#isAlive(server, quiet).then((isAlive) => {
            if (isOver) return;
            if (isAlive) check(HEALTH_CHECK_INTERVAL);
            else end(new Error(`${shownUrl(server, this.access)} stopped responding`));
          });
        }
      });
    };
    check(HEALTH_CHECK_AFTER);
    const leaderWatch = follower && this.#watchLeader(follower, end);
    try {
      const response = await platform.sendRequest(server.url + path, method, body, this.access, ending);
      server.respondedAt = performance.now();
      server.role = roleOf(response);
      this.#noteRoundTrip(stopwatch.elapsedMs);
      return response;
    } finally {
      isOver = true;
      clearTimeout(watch);
      clearInterval(leaderWatch);
      signal?.removeEventListener("abort", onAbort);
    }
  }

  /** A health check on a new connection takes up to four round trips. */
  #noteRoundTrip(ms: number): void {
    this.#healthTimeout = Math.min(this.#healthTimeout, Math.max(HEALTH_CHECK_TIMEOUT, Math.ceil(4 * ms)));
  }

  /** Asks for its health, unless it has said something since. */
  async #isAlive(server: Server, quiet: number): Promise<boolean> {
    if (performance.now() - server.respondedAt < quiet) return true;
    return (server.check ??= this.#checkHealth(server).finally(() => { server.check = undefined; }));
  }

  /** Whether a server responds to a health check, or to anything else meanwhile. */
  async #checkHealth(server: Server): Promise<boolean> {
    const [timeout, begun] = [this.#healthTimeout, performance.now()];
    const signal = AbortSignal.timeout(timeout);
    try {
      await platform.sendRequest(`${server.url}/health`, "GET", "", this.access, signal);
      this.#noteRoundTrip(performance.now() - begun);
    } catch {
      if (signal.aborted) this.#healthTimeout = Math.min(2 * timeout, HEALTH_CHECK_TIMEOUT_MAX);
      return server.respondedAt > begun;
    }
    server.respondedAt = performance.now();
    return true;
  }
}

function serverAt(address: string): Server {
  return { url: baseUrl(address), failedAt: -Infinity, respondedAt: -Infinity, role: undefined };
}

/** A server's address for messages, with the scheme in use: a token with a pin always uses TLS. */
function shownUrl({ url }: Server, { accessToken }: AccessSettings): string {
  return pinIn(accessToken) === undefined ? url : url.replace(/^http:/, "https:");
}

function baseUrl(address: string): string {
  const full = address.includes("://") ? address : `http://${address}`;
  const url = URL.canParse(full) ? new URL(full) : undefined;
  if (url === undefined || !/^https?:$/.test(url.protocol) || url.href !== url.origin + url.pathname || hasSecret(address)) {
    // A password may stand before `@`, and a key after `?`.
    const shown = hasSecret(address) ? "(hidden, because it contains a token or key)" : address.replace(/(?<=\/\/).*@|[^/]*@/s, "***@").replace(/([?=]).*/s, "$1***");
    throw new TypeError(`invalid server address ${shown}; expected a Quorate URL such as http://127.0.0.1:8770`);
  }
  // A proxy may serve the API below a path.
  return url.href.replace(/\/+$/, "");
}

function parse({ status, body }: HttpResponse, server: Server, access: AccessSettings): Record<string, unknown> {
  let parsed: unknown;
  try {
    parsed = JSON.parse(body);
  } catch {
    // Said below.
  }
  if (typeof parsed === "object" && parsed !== null && (status < 300 || "code" in parsed)) return parsed as Record<string, unknown>;
  // A proxy's page may repeat the request's headers.
  const start = masked(body, access.accessToken).slice(0, 200);
  const message = `${shownUrl(server, access)} returned HTTP ${status}, but not a Quorate response: ${start}`;
  // A proxy says so of a server that it does not reach.
  if ([502, 503, 504].includes(status)) throw new Error(message);
  throw new ApiError({ error: message });
}
