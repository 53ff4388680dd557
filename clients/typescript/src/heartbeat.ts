// The heartbeater extends each lease when a third of it has passed, at whichever server responds.
//
// While a job is held, a long poll also waits at a server for changes to it: a cancelled job is known at once. That its connection is
// open tells the servers that this worker lives. A worker polls from before its first claim, so that it can't die unnoticed with a job.

import { CancelledLeases } from "./cancelled-leases.js";
import { RunState, runStateAt, replace, setIfOpen, type LostLease, type HeartbeatCommand, type RunStateSlot } from "./heartbeat-messages.js";
import { OutputSender } from "./output-sender.js";
import { PendingSaveWatcher } from "./pending-saves.js";
import type { HttpResponse, HeartbeatSettings, Platform } from "./platform/platform.js";
import { Requeuer } from "./requeue.js";
import { masked } from "./secrets.js";

/** A lease is extended when so much of it has passed. */
const RENEW_FRACTION = 1 / 3;
/** How long a server has for its response, ms. */
const RESPONSE_TIMEOUT = 2000;
/** The most leases of one request. */
const ITEMS_MAX = 1000;
/** Once a job has been held for this, ms, a long poll starts, and waits … */
const LONG_POLL_AFTER = 100;
/** … for a third of the shortest lease, and at most this, ms. */
const LONG_POLL_MAX = 20_000;
/** A job that arrives this soon after the start of a long poll, ms, may have been granted and lost before it. */
const RENEWAL_WINDOW = 300;
/**
 * The pause after a long poll that ended at once, ms: the first, and the longest. Servers that miss the call look for the
 * worker for 450 ms.
 */
const LONG_POLL_BACKOFF_MIN = 100;
const LONG_POLL_BACKOFF_MAX = 400;
/** The pause after a server has refused a long poll, ms. Ordinary heartbeats extend the leases meanwhile. */
const REFUSED_POLL_DELAY = 60_000;
/** A job that is lost at most this long before its time limit, ms, has reached that limit. */
const LIMIT_SLACK = 250;
/** The longest pause between two checks of a function whose job is lost, ms. */
const POLL_INTERVAL = 1000;

/** How a heartbeater reports to the thread that it runs on. */
export interface HeartbeatCallbacks {
  onLost: (lost: LostLease) => void;
  /** Called for a function that has reached its time limit, and must not block the process. */
  onOverdue?: (lease: Lease) => void;
  /** Called for the first job that isn't short. */
  onLongJob?: () => void;
  /** For how long the client's event loop has been blocked, ms, if the heartbeater has another one. */
  blockedMs?: () => number;
}

/** A job that is kept. */
export interface Lease {
  id: string;
  token: number;
  leaseMs: number;
  heldAt: number;
  endsAt: number;
  /** When it reaches its time limit; `Infinity` if it has none. */
  limitAt: number;
  /** Its run state, if a worker has claimed it. */
  runState: RunStateSlot | undefined;
  /** Whether `Claimed.do` or a loop runs the job. */
  isRunByHand?: boolean;
  /** It is extended no earlier: a call is under way that does so, or the last one failed just now. */
  notBefore: number;
  /** When it gets an early heartbeat: it may have been lost between two long polls, or be shown as `claimed`. */
  checkAt: number;
  progress?: { value: unknown; acknowledged: RunStateSlot | undefined };
}

type ListedLease = Pick<Lease, "id" | "token" | "progress">;

interface LeaseStatus {
  token: number;
  status: string;
}

/** A server's response to a heartbeat. */
interface HeartbeatResponse {
  items: LeaseStatus[];
  lost?: LeaseStatus[];
  /** Whether it refused the call, and the field that it named. */
  refused?: string;
}

/** When a lease is to be extended. */
function dueAt({ endsAt, leaseMs, notBefore, checkAt, progress }: Lease): number {
  return Math.max(progress ? 0 : Math.min(checkAt, endsAt - leaseMs * (1 - RENEW_FRACTION)), notBefore);
}

/** Whether the function of a job runs, and isn't overdue. */
function isRunning(runState: RunStateSlot): boolean {
  const value = runStateAt(runState);
  return value === RunState.Taken || value === RunState.TakenStrictly;
}

export class Heartbeater {
  readonly #leases = new Map<number, Lease>();
  readonly #settings: HeartbeatSettings;
  readonly #sendRequest: Platform["sendRequest"];
  readonly #callbacks: HeartbeatCallbacks;
  readonly #requeuer: Requeuer;
  readonly #output: OutputSender;
  readonly #saves = new PendingSaveWatcher((body) => this.#call("/work/save", body, [200, 400, 404, 409, 413]));
  readonly #cancelled = new CancelledLeases(async (leases) => {
    const response = await this.#heartbeat(() => leases);
    return response?.items;
  });
  readonly #closing = new AbortController();
  #timer: ReturnType<typeof setTimeout> | undefined;
  #isBeating = false;
  #isWatching = false;
  #watchFrom = 0;
  #watchPause = 0;
  #watchedAt = -Infinity;
  #beatenAt = -Infinity;
  #expectsJobs: RunStateSlot | false = false;
  #hadLongJob = false;

  constructor(settings: HeartbeatSettings, sendRequest: Platform["sendRequest"], callbacks: HeartbeatCallbacks) {
    this.#settings = settings;
    this.#sendRequest = sendRequest;
    this.#callbacks = callbacks;
    this.#requeuer = new Requeuer({
      post: (path, body) => this.#call(path, body, [200, 400, 404, 409]),
      blockedMs: callbacks.blockedMs ?? (() => 0),
      onRequeued: (token) => { this.#lose({ token, status: "released" }); },
    });
    this.#output = new OutputSender({
      post: (body) => this.#call("/work/logs", body, [200, 400, 403, 404, 409, 413]),
      isHeld: (token) => this.#leases.has(token),
      mask: (text) => masked(text, settings.access.accessToken),
    });
  }

  /** Whether a function runs for a job that it keeps. */
  get hasRunningJobs(): boolean {
    return Array.from(this.#leases.values()).some(({ runState }) => runState === undefined || isRunning(runState));
  }

  /** Requeues the jobs that haven't begun, and sends all pending values and output. */
  async leave(): Promise<void> {
    await Promise.all([this.#requeuer.leave(), this.#saves.flush(), this.#output.flush({ endsAll: true })]);
  }

  /** Executes a command. */
  send({ claim, runStates, output, flush, expectJobs, pendingSave, runByHand, ...command }: HeartbeatCommand): void {
    if (pendingSave !== undefined) {
      this.#saves.watch(pendingSave);
      return;
    }
    if (runByHand !== undefined) {
      const running = this.#leases.get(runByHand) ?? this.#cancelled.get(runByHand);
      if (running !== undefined) running.isRunByHand = true;
      return;
    }
    if (output !== undefined) {
      this.#output.write(...output);
      return;
    }
    if (claim !== undefined && runStates !== undefined) {
      this.#requeuer.expect(claim, runStates);
      return;
    }
    const now = performance.now();
    if (expectJobs !== undefined) this.#expect(expectJobs);
    const mayBeLost = now - this.#watchedAt < RENEWAL_WINDOW;
    for (const [id, token, leaseMs, index = 0, runMaxMs = Infinity] of command.hold ?? []) {
      const [runState, endsAt] = [runStates && { runStates, index }, now + leaseMs];
      const checkAt = Math.max(now + LONG_POLL_AFTER, mayBeLost ? 0 : this.#earlyBeatFrom(leaseMs));
      this.#leases.set(token, { id, token, leaseMs, heldAt: now, endsAt, limitAt: now + runMaxMs, runState, notBefore: 0, checkAt });
      if (runState !== undefined) this.#requeuer.add(id, token, runState);
    }
    for (const token of command.drop ?? []) {
      this.#leases.delete(token);
      this.#cancelled.forget(token);
      this.#requeuer.forget(token);
      this.#output.end(token);
    }
    if (flush !== undefined) void this.#output.flush({ endsAll: false }).then(() => setIfOpen(flush, RunState.Over));
    const [token, value, acknowledged] = command.progress ?? [];
    const lease = token === undefined ? undefined : this.#leases.get(token);
    if (lease !== undefined) Object.assign(lease, { progress: { value, acknowledged }, notBefore: 0 });
    else if (acknowledged !== undefined) setIfOpen(acknowledged, RunState.Over);
    this.#plan();
  }

  /** Keeps nothing any more. */
  close(): void {
    this.#expectsJobs = false;
    this.#leases.clear();
    this.#cancelled.close();
    this.#requeuer.close();
    this.#output.close();
    this.#saves.close();
    this.#closing.abort();
    clearTimeout(this.#timer);
  }

  /** A job is `running` from its first heartbeat, which an open poll doesn't send. A busy worker sends such a heartbeat only rarely. */
  #earlyBeatFrom(leaseMs: number): number {
    if (!this.#expectsJobs) return Infinity;
    return this.#beatenAt < this.#watchedAt ? 0 : this.#beatenAt + Math.min(leaseMs * RENEW_FRACTION, LONG_POLL_MAX);
  }

  #expect(firstPoll: RunStateSlot | false): void {
    if (firstPoll && this.#expectsJobs) return;
    // On the main thread, an idle poll would take one of a browser's few connections, or keep a process from exiting.
    this.#expectsJobs = this.#callbacks.blockedMs !== undefined && firstPoll;
    if (firstPoll && (this.#isWatching || !this.#expectsJobs)) setIfOpen(firstPoll, RunState.Over);
    else if (firstPoll) setTimeout(this.#onPollSent, RESPONSE_TIMEOUT);
  }

  readonly #onPollSent = (): void => {
    if (this.#expectsJobs) setIfOpen(this.#expectsJobs, RunState.Over);
  };

  #plan(): void {
    clearTimeout(this.#timer);
    const [leases, now] = [Array.from(this.#leases.values()), performance.now()];
    const beatAt = this.#isBeating ? Infinity : Math.min(...leases.map(dueAt));
    const longAt = (leases[0]?.heldAt ?? Infinity) + LONG_POLL_AFTER;
    if (longAt <= now && !this.#hadLongJob) {
      this.#hadLongJob = true;
      this.#callbacks.onLongJob?.();
    }
    const watchAt = this.#isWatching ? Infinity : Math.max(this.#expectsJobs ? 0 : longAt, this.#watchFrom);
    const next = Math.min(beatAt, watchAt, this.#hadLongJob ? Infinity : longAt);
    const act = (): void => {
      if (next === beatAt) void this.#beat();
      else this.#plan();
    };
    if (watchAt <= now) void this.#watch(leases);
    else if (next < Infinity) this.#timer = setTimeout(act, Math.max(next - now, 0));
  }

  /** Extends what is due, or soon will be. */
  async #beat(): Promise<void> {
    this.#isBeating = true;
    this.#plan();
    const now = (this.#beatenAt = performance.now());
    const isSoon = (lease: Lease): boolean => dueAt(lease) - now < (lease.leaseMs * RENEW_FRACTION) / 2;
    const due = Array.from(this.#leases.values()).filter(isSoon).slice(0, ITEMS_MAX);
    const sentProgress = due.map((lease) => lease.progress);
    const response = await this.#heartbeat(() => due);
    // A progress that no server takes costs nobody a lease: the next heartbeat goes without.
    const isSpoilt = response?.refused !== undefined && sentProgress.some((progress) => progress !== undefined);
    due.forEach((lease, index) => {
      const acknowledged = sentProgress[index]?.acknowledged;
      if (response !== undefined && acknowledged !== undefined) setIfOpen(acknowledged, RunState.Over);
      if (response !== undefined && lease.progress === sentProgress[index]) delete lease.progress;
      if (response?.items[index] === undefined && !isSpoilt) {
        lease.notBefore = performance.now() + Math.min(500, (lease.leaseMs * RENEW_FRACTION) / 4);
      }
    });
    this.#note(due, response, now);
    this.#isBeating = false;
    this.#plan();
  }

  /** Extends the leases of jobs that are not short, and waits until one is lost or the next is due. */
  async #watch(leases: Lease[]): Promise<void> {
    this.#isWatching = true;
    const now = (this.#watchedAt = performance.now());
    // A job that completes meanwhile would end the poll at once.
    const isLong = ({ heldAt, runState }: Lease, at = now): boolean => heldAt + LONG_POLL_AFTER / 2 <= at && !(runState && runStateAt(runState) === RunState.Over);
    let held = leases.filter((lease) => isLong(lease)).slice(0, ITEMS_MAX);
    for (const lease of leases) lease.checkAt = isLong(lease) ? Infinity : now + LONG_POLL_AFTER;
    const waitsMs = Math.floor(Math.min(LONG_POLL_MAX, ...leases.map(({ leaseMs }) => leaseMs * RENEW_FRACTION)));
    // Should no response come, there is time left for another heartbeat. This call carries no progress, which must not wait for it.
    for (const lease of held) if (!lease.progress) lease.notBefore = now + lease.leaseMs * RENEW_FRACTION * 1.3;
    this.#plan();
    // Any job may have been lost since an earlier attempt.
    let askedAt = now;
    const listAgain = (): Lease[] => {
      askedAt = performance.now();
      return (held = Array.from(this.#leases.values()).filter((lease) => isLong(lease, askedAt)).slice(0, ITEMS_MAX));
    };
    const response = await this.#heartbeat((attempt) => (attempt === 0 ? held : listAgain()), waitsMs);
    this.#onPollSent();
    for (const lease of held) lease.notBefore = 0;
    const count = this.#leases.size;
    this.#note(held, response, askedAt);
    for (const leaseStatus of response?.lost ?? []) this.#lose(leaseStatus);
    // Servers that stop make it return at once. After news, a worker doesn't pause: it could die unnoticed meanwhile.
    const hasNews = this.#leases.size < count;
    const isHasty = response === undefined || (performance.now() - now < LONG_POLL_BACKOFF_MIN && !(hasNews && this.#expectsJobs));
    this.#watchPause = isHasty ? Math.min(Math.max(this.#watchPause * 2, LONG_POLL_BACKOFF_MIN), LONG_POLL_BACKOFF_MAX) : 0;
    this.#watchFrom = performance.now() + (response?.refused === undefined ? this.#watchPause : REFUSED_POLL_DELAY);
    this.#isWatching = false;
    this.#plan();
  }

  /** Takes note of what a server said of some leases. */
  #note(leases: Lease[], response: HeartbeatResponse | undefined, askedAt: number): void {
    leases.forEach((lease, index) => {
      const leaseStatus = response?.items[index];
      if (leaseStatus?.status === "extended") {
        lease.checkAt = Infinity;
        lease.endsAt = askedAt + lease.leaseMs;
      } else if (leaseStatus !== undefined) this.#lose(leaseStatus);
      else if (lease.endsAt <= performance.now()) this.#lose({ token: lease.token, status: "expired" });
    });
  }

  #lose({ token, status }: LeaseStatus): void {
    const why = status === "cancel_requested" || status === "expired" || status === "released" ? status : "lost";
    const lease = this.#leases.get(token);
    if (lease === undefined) return;
    this.#leases.delete(token);
    if (why === "cancel_requested") {
      delete lease.progress;
      this.#cancelled.add(lease);
    }
    this.#callbacks.onLost({ token, why });
    if (lease.runState === undefined || lease.limitAt === Infinity) return;
    const hasEnded = why === "lost" || why === "expired";
    const isAtLimit = performance.now() >= lease.limitAt - LIMIT_SLACK;
    if (hasEnded || isAtLimit) void this.#markOverdue(lease, lease.runState);
  }

  /** Marks the function of a lost job once it has run for the job's time limit. */
  async #markOverdue(lease: Lease, runState: RunStateSlot): Promise<void> {
    while (isRunning(runState) && !this.#closing.signal.aborted) {
      const leftMs = lease.limitAt - performance.now();
      if (leftMs > 0) await new Promise((resolve) => setTimeout(resolve, Math.min(leftMs, POLL_INTERVAL)));
      else if (replace(runState, RunState.TakenStrictly, RunState.Overdue)) this.#callbacks.onOverdue?.(lease);
      else replace(runState, RunState.Taken, RunState.Overdue);
    }
  }

  /** Extends leases; `undefined` when no server responds. */
  async #heartbeat(leases: (attempt: number) => ListedLease[], waitsMs?: number): Promise<HeartbeatResponse | undefined> {
    const itemOf = ({ id, token, progress }: ListedLease): object => ({ work_id: id, token, ...(progress && waitsMs === undefined && { progress: progress.value }) });
    const body = (attempt: number): string => JSON.stringify({ node_id: this.#settings.nodeId, items: leases(attempt).map(itemOf), wait_ms: waitsMs });
    const response = await this.#call("/work/heartbeat", body, [200, 400, 413], waitsMs);
    return response && (response.status === 200 ? { items: [], ...(JSON.parse(response.body) as object) } : { items: [], refused: fieldOf(response) });
  }

  /** Asks each server once, until one responds with JSON and one of these statuses; `undefined` when none does. */
  async #call(
    path: string, body: string | ((attempt: number) => string), statuses: number[], waitsMs = 0,
  ): Promise<HttpResponse | undefined> {
    const { servers, access } = this.#settings;
    for (const [attempt, server] of [...servers].entries()) {
      try {
        const signal = AbortSignal.any([this.#closing.signal, AbortSignal.timeout(RESPONSE_TIMEOUT + waitsMs)]);
        const text = typeof body === "string" ? body : body(attempt);
        const response = await this.#sendRequest(server + path, "POST", text, access, signal, waitsMs > 0 ? this.#onPollSent : undefined);
        if (statuses.includes(response.status) && JSON.parse(response.body)) return response;
      } catch {
        // The next one is tried.
      }
      servers.push(...servers.splice(servers.indexOf(server), 1));
    }
    return undefined;
  }
}

/** The field that a server refuses, or nothing. */
function fieldOf({ body }: HttpResponse): string {
  return (JSON.parse(body) as { details?: { field?: string } }).details?.field ?? "";
}
