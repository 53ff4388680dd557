// Renews the leases of cancelled jobs whose functions still run. Their groups, dependents and parents wait for those leases.
//
// These leases get their own heartbeats, because a long poll that listed one would return at once.

import { RunState, runStateAt, type RunStateSlot } from "./heartbeat-messages.js";

/** A lease is renewed when so much of it has passed. */
const RENEW_FRACTION = 1 / 3;
/** The longest pause after a heartbeat without a response, ms. */
const RETRY_DELAY = 500;
/** The most leases of one request. */
const ITEMS_MAX = 1000;

/** The lease of a cancelled job. */
export interface CancelledLease {
  id: string;
  token: number;
  leaseMs: number;
  endsAt: number;
  /** When the job reaches its time limit, after which the servers don't renew the lease. */
  limitAt: number;
  runState: RunStateSlot | undefined;
  /** Whether `Claimed.do` or a loop runs the job. Otherwise nobody knows when a job without a run state has stopped. */
  isRunByHand?: boolean;
}

/** Sends a heartbeat, and returns the status of each lease; `undefined` when no server responds. */
type SendHeartbeat = (leases: CancelledLease[]) => Promise<{ status: string }[] | undefined>;

/** The leases of a heartbeater's cancelled jobs, by their tokens. */
export class CancelledLeases {
  readonly #entries = new Map<number, { lease: CancelledLease; dueAt: number }>();
  readonly #sendHeartbeat: SendHeartbeat;
  #timer: ReturnType<typeof setTimeout> | undefined;
  #isRenewing = false;

  constructor(sendHeartbeat: SendHeartbeat) {
    this.#sendHeartbeat = sendHeartbeat;
  }

  add(lease: CancelledLease): void {
    this.#entries.set(lease.token, { lease, dueAt: lease.endsAt - lease.leaseMs * (1 - RENEW_FRACTION) });
    this.#plan();
  }

  get(token: number): CancelledLease | undefined {
    return this.#entries.get(token)?.lease;
  }

  forget(token: number): void {
    if (this.#entries.delete(token)) this.#plan();
  }

  close(): void {
    this.#entries.clear();
    clearTimeout(this.#timer);
  }

  #plan(): void {
    clearTimeout(this.#timer);
    if (this.#isRenewing || this.#entries.size === 0) return;
    const nextAt = Math.min(...Array.from(this.#entries.values(), ({ dueAt }) => dueAt));
    this.#timer = setTimeout(() => void this.#renew(), Math.max(nextAt - performance.now(), 0));
  }

  async #renew(): Promise<void> {
    const now = performance.now();
    for (const [token, { lease }] of this.#entries) if (!isRunning(lease) || now >= lease.limitAt) this.#entries.delete(token);
    const isSoon = ({ lease, dueAt }: { lease: CancelledLease; dueAt: number }): boolean => dueAt - now < (lease.leaseMs * RENEW_FRACTION) / 2;
    const due = Array.from(this.#entries.values()).filter(isSoon).slice(0, ITEMS_MAX);

    this.#isRenewing = true;
    const statuses = due.length > 0 ? await this.#sendHeartbeat(due.map(({ lease }) => lease)) : [];
    this.#isRenewing = false;

    for (const [index, entry] of due.entries()) {
      const intervalMs = entry.lease.leaseMs * RENEW_FRACTION;
      const status = statuses?.[index]?.status;
      if (status === "cancel_requested") entry.dueAt = now + intervalMs;
      else if (status === undefined) entry.dueAt = performance.now() + Math.min(RETRY_DELAY, intervalMs / 4);
      else this.#entries.delete(entry.lease.token);
    }
    this.#plan();
  }
}

function isRunning({ runState, isRunByHand = false }: CancelledLease): boolean {
  if (runState === undefined) return isRunByHand;
  const value = runStateAt(runState);
  return value === RunState.Taken || value === RunState.TakenStrictly;
}
