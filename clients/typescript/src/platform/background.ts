// Calls that may hang outside the process, such as a DNS look-up or the read of a file on a network mount.

import { Stopwatch } from "../stopwatch.js";

/** Runs a function in the background, one call at a time. */
export class BackgroundCall {
  readonly #work: () => Promise<void>;
  #running: { ended: Promise<void>; stopwatch: Stopwatch } | undefined;

  /** `work` must not reject. */
  constructor(work: () => Promise<void>) {
    this.#work = work;
  }

  get isRunning(): boolean {
    return this.#running !== undefined;
  }

  /** Calls the function unless it is running. */
  start(): void {
    this.#running ??= { stopwatch: new Stopwatch(), ended: this.#work().finally(() => { this.#running = undefined; }) };
  }

  /** Resolves when the call has ended or is that old. So a call that hangs delays callers only once. */
  async wait(timeoutMs: number): Promise<void> {
    const running = this.#running;
    while (running !== undefined && running === this.#running && running.stopwatch.elapsedMs < timeoutMs) {
      let timer: ReturnType<typeof setTimeout> | undefined;
      const late = new Promise<void>((resolve) => { timer = running.stopwatch.after(timeoutMs - running.stopwatch.elapsedMs, resolve); });
      await Promise.race([running.ended, late]);
      clearTimeout(timer);
    }
  }
}
