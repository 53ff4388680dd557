// What is asked for at the same time goes out together.

import { platform } from "#platform";

import { ApiError, isInvalidContent, OutcomeUnknown } from "./errors.js";
import { now } from "./stopwatch.js";

/** The most items of one request. With more, each waits longer for the others than they save. */
const ITEMS_MAX = 128;
/** The most characters of one request, unless a single item is larger. Other callers' small jobs wait behind large requests. */
const LENGTH_MAX = 256 << 10;
/** The same limit for a request with related items. A server takes 8 MiB. */
const RELATED_LENGTH_MAX = 1 << 20;
/** Requests that may be under way. While they are, the next one fills. */
const IN_FLIGHT_MAX = 3;

interface ItemOptions {
  /** Items with the same key arrive in their order. */
  key?: string | undefined;
  /** Whether the item must overtake no other. */
  isOrdered?: boolean;
  /** Whether its effect depends on other items. Concurrent requests may arrive in any order, so such items stay together. */
  isRelated?: boolean;
}

interface PendingItem<Result> extends ItemOptions {
  item: string;
  queuedAt: number;
  timer?: ReturnType<typeof setTimeout>;
  resolve: (result: Result) => void;
  reject: (error: unknown) => void;
}

/** Sends items in as few requests as their callers' pace allows, each as soon as it can go. */
export class Batcher<Result> {
  readonly #send: (items: string[]) => Promise<(Result | Error)[]>;
  readonly #timeoutMs: number;
  #waiting: PendingItem<Result>[] = [];
  /** The keys of the items that are under way. */
  readonly #keys = new Set<string>();
  #inFlight = 0;
  #isWoken = false;

  constructor(send: (items: string[]) => Promise<(Result | Error)[]>, timeoutMs = Infinity) {
    this.#send = send;
    this.#timeoutMs = timeoutMs;
  }

  /** Sends an item with the next request, and returns the response to it. */
  put(item: string, { key, isOrdered = false, isRelated = false }: ItemOptions = {}): Promise<Result> {
    return new Promise((resolve, reject) => {
      this.#waiting.push({ item, queuedAt: now(), key, isOrdered, isRelated, resolve, reject });
      if (!this.#isWoken && this.#inFlight < IN_FLIGHT_MAX) {
        this.#isWoken = true;
        // Whoever else is about to ask does so first.
        platform.soon(() => {
          this.#isWoken = false;
          this.#begin();
        });
      }
    });
  }

  #begin(): void {
    while (this.#waiting.length > 0 && this.#inFlight < IN_FLIGHT_MAX) {
      const batch = this.#waiting.splice(0, this.#nextCount());
      if (batch.length === 0) return;
      const keys = batch.map(({ key }) => key).filter((key) => key !== undefined);
      for (const key of keys) this.#keys.add(key);
      void this.#flush(batch, keys);
    }
  }

  /** How many of the waiting items go into the next request. */
  #nextCount(): number {
    let [count, smallCount, length, hasRelated] = [0, 0, 0, false];
    for (const { item, key, isOrdered, isRelated } of this.#waiting) {
      length += item.length;
      if (count === ITEMS_MAX || (count > 0 && length > RELATED_LENGTH_MAX)) break;
      if ((isOrdered && this.#inFlight > 0) || (key !== undefined && this.#keys.has(key))) break;
      if (isRelated) hasRelated = true;
      count += 1;
      if (count === 1 || length <= LENGTH_MAX) smallCount = count;
    }
    return hasRelated ? count : smallCount;
  }

  /** Counts the time behind a failed request towards the timeout of the waiting items. They may still be sent afterwards. */
  #limitWaiting(sentAt: number, cause: unknown): void {
    if (this.#timeoutMs >= 2 ** 31 || !(cause instanceof OutcomeUnknown || (cause instanceof ApiError && cause.retryable))) return;
    const error = new OutcomeUnknown(`timed out behind an earlier request: ${cause.message}`);
    for (const item of this.#waiting) {
      item.timer ??= setTimeout(item.reject, Math.max(Math.max(item.queuedAt, sentAt) + this.#timeoutMs - now(), 0), error);
    }
  }

  async #flush(batch: PendingItem<Result>[], keys: string[] = []): Promise<void> {
    this.#inFlight += 1;
    const sentAt = now();
    try {
      const results = await this.#send(batch.map(({ item }) => item));
      batch.forEach(({ resolve, reject }, index) => {
        const result = results[index];
        if (result instanceof Error || result === undefined) reject(result);
        else resolve(result);
      });
    } catch (error) {
      if (batch.length > 1 && isInvalidContent(error)) {
        // One of them spoils the request for all. Halves find it, and the others get through.
        await this.#flush(batch.splice(0, batch.length / 2));
        await this.#flush(batch);
        return;
      }
      for (const { reject } of batch) reject(error);
      this.#limitWaiting(sentAt, error);
    } finally {
      for (const { timer } of batch) clearTimeout(timer);
      this.#inFlight -= 1;
      for (const key of keys) this.#keys.delete(key);
      this.#begin();
    }
  }
}
