// Timeouts that don't blame a server for the time in which the program blocked its event loop.

/** A timer that is later than this, ms, shows that the event loop was blocked. */
const BLOCKED_MIN = 250;

/** The monotonic time in ms, also if a test replaces `performance.now` later. */
export const now = performance.now.bind(performance);

/** Resolves after this time. */
export function pause(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

/** Measures the time of one operation, without the blocks that its timers notice. */
export class Stopwatch {
  #begun = now();
  #wasBlocked = false;

  /** The time that counts so far. */
  get elapsedMs(): number {
    return now() - this.#begun;
  }

  /** Resolves after this time, or when the signal is aborted. */
  pause(ms: number, signal: AbortSignal | undefined): Promise<void> {
    return new Promise((resolve) => {
      const end = (): void => {
        clearTimeout(timer);
        signal?.removeEventListener("abort", end);
        resolve();
      };
      const timer = this.after(ms, end);
      signal?.addEventListener("abort", end);
    });
  }

  /** Like `setTimeout`. After a block, timers run before any I/O, so the callback must check `elapsedMs`. */
  after(ms: number, callback: () => void): ReturnType<typeof setTimeout> {
    const dueAt = now() + ms;
    return setTimeout(() => {
      const lateMs = now() - dueAt;
      if (lateMs > BLOCKED_MIN) {
        // The block may have taken the timer's own time, too. Returning that only once keeps the operation finite.
        this.#begun += this.#wasBlocked ? lateMs : lateMs + ms;
        this.#wasBlocked = true;
      }
      callback();
    }, ms);
  }
}
