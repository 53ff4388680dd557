// Tells the servers that a client has running workers: with an open long poll, and with announcements for the dashboard.

import type { ClaimingClient } from "./claimed.js";
import { newRunStates, RunState, runStateAt, type RunStateSlot } from "./heartbeat-messages.js";
import { now, pause } from "./stopwatch.js";

const ANNOUNCE_INTERVAL = 600_000;
/** How long the first claim waits for a heartbeat thread that starts slowly, and a stopped worker for its announcement, ms. */
const START_TIMEOUT = 10_000;
const STOP_TIMEOUT = 1000;

/** The running workers of one client. They share its name, so the servers see them as one. */
export class Presence {
  /** Set while a worker runs. It is open until the heartbeater has sent its first long poll. */
  firstPoll: RunStateSlot | undefined;
  readonly #client: ClaimingClient & { nodeId: string };
  readonly #workers = new Map<object, number>();
  #timer: ReturnType<typeof setTimeout> | undefined;
  #announcing: AbortController | undefined;
  #wasAnnounced = false;

  constructor(client: ClaimingClient & { nodeId: string }) {
    this.#client = client;
  }

  /** Adds a worker. Resolves once the servers would notice its death, or it is stopped. */
  async join(worker: object, concurrency: number, stopping: AbortSignal): Promise<void> {
    this.#workers.set(worker, concurrency);
    const firstPoll = (this.firstPoll ??= { runStates: newRunStates(0), index: 0 });
    this.#client.keep({ expectJobs: firstPoll });
    void this.#announce();
    const deadline = now() + START_TIMEOUT;
    while (runStateAt(firstPoll) === RunState.Open && !stopping.aborted && now() < deadline) await pause(2);
  }

  /** Removes a worker. */
  async leave(worker: object): Promise<void> {
    if (!this.#workers.delete(worker)) return;
    const announcing = this.#announce();
    if (this.#workers.size > 0) return;
    this.firstPoll = undefined;
    this.#client.keep({ expectJobs: false });
    await announcing;
  }

  /** Ignores all errors: only the dashboard needs the announcement. */
  async #announce(): Promise<void> {
    clearTimeout(this.#timer);
    this.#announcing?.abort();
    const concurrency = Math.ceil([...this.#workers.values()].reduce((sum, slots) => sum + slots, 0));
    const stopped = concurrency === 0;
    if (stopped && !this.#wasAnnounced) return;
    if (!stopped) this.#timer = setTimeout(() => void this.#announce(), ANNOUNCE_INTERVAL);
    const signal = stopped ? AbortSignal.timeout(STOP_TIMEOUT) : (this.#announcing = new AbortController()).signal;
    const body = { node_id: this.#client.nodeId, ...(stopped ? { stopped } : { concurrency }) };
    await this.#client.call("POST", "/work/announce", body, { signal }).then(() => { this.#wasAnnounced = true; }, () => undefined);
  }
}
