// Sends the writes of jobs straight to the leader, if it is among the client's servers.
//
// Responses name their server and its leader, so the spelling of addresses doesn't matter. All other calls stay at the client's
// current server: a follower carries long polls through a failover, and reports that a hung leader is replaced.

import type { HttpResponse } from "./platform/platform.js";
import { now } from "./stopwatch.js";

/** The paths that add, claim or finish jobs. */
export const JOB_WRITE = /^\/work\/(add|claim|complete|fail)(_batch)?$/;
/** How long a server may take to say who leads, including a new connection, ms. A more distant leader isn't called directly. */
export const ASK_TIMEOUT = 100;
/** A call with less time left stays at the follower, because it couldn't return there from a silent leader, ms. */
export const TIME_LEFT_MIN = 2000;
/** How often the follower is asked who leads while the leader is silent, ms. */
export const WATCH_INTERVAL = 50;
/** The pause after a follower hasn't responded, ms. Each such request costs it a new connection. */
const WATCH_PAUSE = 1000;
/** How many writes go through a follower before a search. A short program would gain nothing from one. */
const SEARCH_AFTER_WRITES = 16;
/** The pauses between two searches for the same leader, ms: the first, and the longest. */
const SEARCH_PAUSE_MIN = 5000;
const SEARCH_PAUSE_MAX = 600_000;

/** A server's cluster, the leader that it names, and whether that is the server itself. */
export interface Role {
  cluster: string;
  leader: string;
  leads: boolean;
}

/** The role in a response; `undefined` if its server knows no leader, is unavailable or refuses this client. */
export function roleOf({ status, node, leader, cluster }: HttpResponse): Role | undefined {
  // A token's rate limits apply to each server, so a limited client returns to its follower.
  const isRefused = status >= 500 || status === 401 || status === 403 || status === 429;
  return !cluster || !leader || isRefused ? undefined : { cluster, leader, leads: node === leader };
}

/** Limits how often the calls of a client ask who leads. */
export class LeaderSearch {
  #leader = "";
  #writes = 0;
  #pause = 0;
  #searchedAt = -Infinity;
  #nextWatch = -Infinity;

  /** Asks the follower about a silent leader, if it is the caller's turn. `ask` returns whether the follower responded. */
  async watch(ask: () => Promise<boolean>): Promise<void> {
    const askedAt = now();
    if (askedAt < this.#nextWatch) return;
    this.#nextWatch = askedAt + WATCH_PAUSE;
    // Timers may fire slightly early.
    if (await ask()) this.#nextWatch = askedAt + 0.9 * WATCH_INTERVAL;
  }

  /** Counts a write that a follower forwards to this leader. Returns whether the caller must search now. */
  countWrite(leader: string): boolean {
    if (leader !== this.#leader) [this.#leader, this.#writes, this.#pause] = [leader, 0, 0];
    if (++this.#writes < SEARCH_AFTER_WRITES || now() - this.#searchedAt < this.#pause) return false;
    [this.#writes, this.#searchedAt] = [0, now()];
    this.#pause = Math.min(Math.max(this.#pause * 2, SEARCH_PAUSE_MIN), SEARCH_PAUSE_MAX);
    return true;
  }
}
