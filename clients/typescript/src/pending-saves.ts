// A fast step's value travels with the run's next request. If the function blocks the event loop first, the heartbeater saves it.
//
// The value is in shared memory, because a message per step would wake the heartbeat thread each time.

import { newRunStates } from "./heartbeat-messages.js";

/** The heartbeater saves a value that has been pending for so many polls in a row, so after 20 to 30 ms. */
const POLLS_MAX = 3;
const POLL_INTERVAL = 10;
const BYTES_MIN = 1024;

/**
 * The layout of a cell: its state, the length of the body, and the body of a `POST /work/save`. The state is the number of the
 * pending value, its negative once the run has taken the value back, or `UNWATCHED`.
 */
const [STATE, LENGTH, BODY] = [0, 1, 2];
const UNWATCHED = 0;

const encoder = new TextEncoder();

/** The run's side. */
export class PendingSaveCell {
  #cell: Int32Array | undefined;
  #number = 0;

  /** Stores a request. Returns the cell if the heartbeater must be told to watch it. */
  put(body: string): Int32Array | undefined {
    const bytesMax = body.length * 3;
    if (this.#cell === undefined || bodyOf(this.#cell).length < bytesMax) {
      this.#cell = newRunStates(BODY + Math.ceil(Math.max(bytesMax, BYTES_MIN) / Int32Array.BYTES_PER_ELEMENT));
    }

    const cell = this.#cell;
    cell[LENGTH] = encoder.encodeInto(body, bodyOf(cell)).written;
    this.#number += 1;
    return Atomics.exchange(cell, STATE, this.#number) === UNWATCHED ? cell : undefined;
  }

  /** Says that the run sends the value itself. It must precede the next `put`. */
  take(): void {
    if (this.#cell) Atomics.compareExchange(this.#cell, STATE, this.#number, -this.#number);
  }
}

/** The heartbeater's side. Its saves are only copies: the run still sends each value in its order, and handles the errors. */
export class PendingSaveWatcher {
  readonly #post: (body: string) => Promise<unknown>;
  /** The last state of each cell, and how many polls have seen it. */
  readonly #watched = new Map<Int32Array, { state: number; polls: number }>();
  #timer: ReturnType<typeof setInterval> | undefined;

  constructor(post: (body: string) => Promise<unknown>) {
    this.#post = post;
  }

  watch(cell: Int32Array): void {
    this.#watched.set(cell, { state: UNWATCHED, polls: 0 });
    this.#timer ??= setInterval(this.#poll, POLL_INTERVAL);
  }

  /** Saves all pending values now. */
  async flush(): Promise<void> {
    await Promise.all([...this.#watched.keys()].map((cell) => this.#finish(cell, Atomics.load(cell, STATE))));
  }

  close(): void {
    clearInterval(this.#timer);
    this.#timer = undefined;
  }

  readonly #poll = (): void => {
    for (const [cell, seen] of this.#watched) {
      const state = Atomics.load(cell, STATE);
      seen.polls = state === seen.state ? seen.polls + 1 : 1;
      seen.state = state;
      if (seen.polls >= POLLS_MAX) void this.#finish(cell, state);
    }
    if (this.#watched.size === 0) this.close();
  };

  /** Stops watching a cell, and saves its pending value, unless its state has changed. The copy is then known to be whole. */
  async #finish(cell: Int32Array, state: number): Promise<void> {
    const body = state > 0 ? bodyOf(cell).slice(0, cell[LENGTH]) : undefined;
    if (Atomics.compareExchange(cell, STATE, state, UNWATCHED) !== state) return;

    this.#watched.delete(cell);
    if (body) await this.#post(new TextDecoder().decode(body));
  }
}

function bodyOf(cell: Int32Array): Uint8Array {
  return new Uint8Array(cell.buffer, BODY * Int32Array.BYTES_PER_ELEMENT);
}
