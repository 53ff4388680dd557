// A browser opens few connections to a host, and long polls hold theirs.

import { platform } from "#platform";

/** How often each call gets its turn when there are more than slots, ms. */
const ROUND = 1000;
/** The shortest turn, ms. */
const TURN_MIN = 50;

/** Lets as many requests wait at a time as there are slots for. With more, they take short turns, so that each gets its response. */
export class LongPollLimiter {
  readonly #slots: number;
  readonly #queue: (() => void)[] = [];
  #free: number;
  #count = 0;

  constructor(slots: number) {
    this.#slots = this.#free = slots;
  }

  /** Makes a request that wants to wait for `longest`, and tells it how long it may, ms. */
  async take<Result>(longest: number, sendRequest: (waitsMs: number) => Promise<Result>): Promise<Result> {
    this.#count += 1;
    // Those that ask at the same time count, too.
    await Promise.resolve();
    if (this.#free > 0) this.#free -= 1;
    else await new Promise<void>((resolve) => this.#queue.push(resolve));
    try {
      const turn = this.#count > this.#slots ? Math.max((ROUND * this.#slots) / this.#count, TURN_MIN) : platform.waits.longestMs;
      return await sendRequest(Math.round(Math.min(longest, turn)));
    } finally {
      this.#count -= 1;
      const next = this.#queue.shift();
      if (next === undefined) this.#free += 1;
      else next();
    }
  }
}
