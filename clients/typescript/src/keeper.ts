// Keeps leases: extends each when a third of it has passed, at whichever server answers.
//
// While a job is held, a call also waits at a server for news of it: a cancelled job is known at once. That its connection is
// open tells the servers that this worker lives.

import type { Access, Answer, Platform } from "./platform/platform.js";

/** A lease is extended when so much of it has passed. */
const SHARE = 1 / 3;
/** How long a server has for its answer, ms. */
const ANSWER_WITHIN = 2000;
/** The most leases of one request. */
const ITEMS_MAX = 1000;
/** Once a job has been held for this, ms, a call waits for news … */
const WATCHED_AFTER = 100;
/** … for a third of the shortest lease, and at most this, ms. */
const WATCH_MAX = 20_000;
/**
 * The pause after a call for news that ended at once, ms: the first, and the longest. Servers that miss the call look for the
 * worker for 450 ms.
 */
const WATCH_PAUSE = 100;
const WATCH_PAUSE_MAX = 400;
/** How long nobody is asked for news after a server refused to wait, ms: it is of release 0.2 or older. */
const REFUSED_FOR = 60_000;

/** What a keeper is told when it begins. */
export interface KeeperSettings {
  servers: string[];
  access: Access;
  nodeId: string;
}

/** What it is told later. */
export interface Order {
  /** Keep these: a job, its token, and how long its lease is, ms. */
  hold?: [id: string, token: number, leaseMs: number][];
  /** Let these go. */
  drop?: number[];
  /** Report this with a heartbeat at once. */
  progress?: [token: number, progress: unknown];
}

/** A job that is no longer held, and why. */
export interface Lost {
  token: number;
  why: "lost" | "cancel_requested" | "expired";
}

/** Starts a keeper somewhere. `held` says what it has to keep, should it have to begin again. */
export type KeepLeases = (
  settings: KeeperSettings,
  onLost: (lost: Lost) => void,
  held: () => NonNullable<Order["hold"]>,
) => { tell(order: Order): void; close(): Promise<void> };

interface Lease {
  id: string;
  token: number;
  lastsMs: number;
  heldAt: number;
  endsAt: number;
  /** It is extended no earlier: a call is under way that does so, or the last one failed just now. */
  notBefore: number;
  progress?: { value: unknown };
}

interface Beaten {
  token: number;
  status: string;
}

/** What a server says to a heartbeat. */
interface News {
  items: Beaten[];
  lost?: Beaten[];
  /** Whether it refused the call, and the field that it named. */
  refused?: string;
}

/** When a lease is to be extended. */
function dueAt({ endsAt, lastsMs, notBefore, progress }: Lease): number {
  return Math.max(progress ? 0 : endsAt - lastsMs * (1 - SHARE), notBefore);
}

export class Keeper {
  readonly #leases = new Map<number, Lease>();
  readonly #settings: KeeperSettings;
  readonly #ask: Platform["ask"];
  readonly #onLost: (lost: Lost) => void;
  readonly #onWatch: () => void;
  readonly #closing = new AbortController();
  #timer: ReturnType<typeof setTimeout> | undefined;
  #isBeating = false;
  #isWatching = false;
  #watchFrom = 0;
  #watchPause = 0;

  /** `onWatch` hears of each call that waits for news. */
  constructor(
    settings: KeeperSettings, ask: Platform["ask"], onLost: (lost: Lost) => void, onWatch: () => void = () => undefined,
  ) {
    this.#settings = settings;
    this.#ask = ask;
    this.#onLost = onLost;
    this.#onWatch = onWatch;
  }

  /** Does what an order says. */
  tell(order: Order): void {
    const now = performance.now();
    for (const [id, token, lastsMs] of order.hold ?? []) {
      this.#leases.set(token, { id, token, lastsMs, heldAt: now, endsAt: now + lastsMs, notBefore: 0 });
    }
    for (const token of order.drop ?? []) this.#leases.delete(token);
    const [token, value] = order.progress ?? [];
    const lease = token === undefined ? undefined : this.#leases.get(token);
    if (lease !== undefined) Object.assign(lease, { progress: { value }, notBefore: 0 });
    this.#plan();
  }

  /** Keeps nothing any more. */
  close(): void {
    this.#leases.clear();
    this.#closing.abort();
    clearTimeout(this.#timer);
  }

  #plan(): void {
    clearTimeout(this.#timer);
    const leases = Array.from(this.#leases.values());
    if (leases.length === 0) return;
    const beatAt = this.#isBeating ? Infinity : Math.min(...leases.map(dueAt));
    const heldSince = Math.min(...leases.map(({ heldAt }) => heldAt));
    const watchAt = this.#isWatching ? Infinity : Math.max(heldSince + WATCHED_AFTER, this.#watchFrom);
    const next = Math.min(beatAt, watchAt);
    if (next === Infinity) return;
    const act = (): void => void (watchAt <= Math.max(beatAt, performance.now()) ? this.#watch(leases) : this.#beat());
    this.#timer = setTimeout(act, Math.max(next - performance.now(), 0));
  }

  /** Extends what is due, or soon will be. */
  async #beat(): Promise<void> {
    this.#isBeating = true;
    this.#plan();
    const now = performance.now();
    const isSoon = (lease: Lease): boolean => dueAt(lease) - now < (lease.lastsMs * SHARE) / 2;
    const due = Array.from(this.#leases.values()).filter(isSoon).slice(0, ITEMS_MAX);
    const told = due.map((lease) => lease.progress);
    const news = await this.#post(due);
    // A progress that no server takes costs nobody a lease: the next heartbeat goes without.
    const isSpoilt = news?.refused !== undefined && told.some((progress) => progress !== undefined);
    due.forEach((lease, place) => {
      if (news !== undefined && lease.progress === told[place]) delete lease.progress;
      if (news?.items[place] === undefined && !isSpoilt) {
        lease.notBefore = performance.now() + Math.min(500, (lease.lastsMs * SHARE) / 4);
      }
    });
    this.#note(due, news, now);
    this.#isBeating = false;
    this.#plan();
  }

  /** Extends the leases of jobs that are not short, and waits until one is lost or the next is due. */
  async #watch(leases: Lease[]): Promise<void> {
    this.#isWatching = true;
    this.#onWatch();
    const now = performance.now();
    const held = leases.filter(({ heldAt }) => heldAt + WATCHED_AFTER / 2 <= now).slice(0, ITEMS_MAX);
    const waitsMs = Math.floor(Math.min(WATCH_MAX, ...leases.map(({ lastsMs }) => lastsMs * SHARE)));
    // Should no answer come, there is time left for another heartbeat. This call carries no progress, which must not wait for it.
    for (const lease of held) if (!lease.progress) lease.notBefore = now + lease.lastsMs * SHARE * 1.3;
    this.#plan();
    const news = await this.#post(held, waitsMs);
    for (const lease of held) lease.notBefore = 0;
    this.#note(held, news, now);
    for (const beaten of news?.lost ?? []) this.#lose(beaten);
    // Jobs that end all the time, and servers that stop, have it answered at once.
    const isHasty = news === undefined || performance.now() - now < WATCH_PAUSE;
    this.#watchPause = isHasty ? Math.min(Math.max(this.#watchPause * 2, WATCH_PAUSE), WATCH_PAUSE_MAX) : 0;
    this.#watchFrom = performance.now() + (news?.refused === undefined ? this.#watchPause : REFUSED_FOR);
    this.#isWatching = false;
    this.#plan();
  }

  /** Takes note of what a server said of some leases. */
  #note(leases: Lease[], news: News | undefined, askedAt: number): void {
    leases.forEach((lease, place) => {
      const beaten = news?.items[place];
      if (beaten?.status === "extended") lease.endsAt = askedAt + lease.lastsMs;
      else if (beaten !== undefined) this.#lose(beaten);
      else if (lease.endsAt <= performance.now()) this.#lose({ token: lease.token, status: "expired" });
    });
  }

  #lose({ token, status }: Beaten): void {
    const why = status === "cancel_requested" || status === "expired" ? status : "lost";
    if (this.#leases.delete(token)) this.#onLost({ token, why });
  }

  /** Asks each server once; `undefined` when none answers. */
  async #post(leases: Lease[], waitsMs?: number): Promise<News | undefined> {
    const { servers, access, nodeId } = this.#settings;
    const items = leases.map(({ id, token, progress }) => ({
      work_id: id, token, ...(progress && waitsMs === undefined && { progress: progress.value }),
    }));
    const body = JSON.stringify({ node_id: nodeId, items, wait_ms: waitsMs });
    for (const server of [...servers]) {
      try {
        const signal = AbortSignal.any([this.#closing.signal, AbortSignal.timeout(ANSWER_WITHIN + (waitsMs ?? 0))]);
        const answer = await this.#ask(`${server}/work/heartbeat`, "POST", body, access, signal);
        if (answer.status === 200) return JSON.parse(answer.body) as News;
        if (answer.status === 400 || answer.status === 413) return { items: [], refused: fieldOf(answer) };
      } catch {
        // The next one is asked.
      }
      servers.push(...servers.splice(servers.indexOf(server), 1));
    }
    return undefined;
  }
}

/** The field that a server refuses, or nothing. */
function fieldOf({ body }: Answer): string {
  return (JSON.parse(body) as { details?: { field?: string } }).details?.field ?? "";
}
