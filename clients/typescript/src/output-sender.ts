// Sends the output of jobs from the heartbeater's thread, so that it arrives while a function blocks the event loop.

import { OutputBuffer, type Chunk } from "./output-buffer.js";
import type { HttpResponse } from "./platform/platform.js";
import { pause } from "./stopwatch.js";

/** The limits of one request. */
const REQUEST_BYTES_MAX = 256 << 10;
const ITEMS_MAX = 1000;
/** How often the output of running jobs is sent, and how often the sender checks for pieces to resend, ms. */
const INTERVAL = 1000;
const POLL_INTERVAL = 100;
/** The pause after a series of requests, so that the jobs that end meanwhile share the next one, ms. */
const GATHER_WINDOW = 10;
/** The first and the longest pause after a piece wasn't stored, ms. */
const BACKOFF_MIN = 250;
const BACKOFF_MAX = 8000;
/** The output of an ended job is given up when the servers have dropped it this often in a row. */
const DROPS_MAX = 8;
/** How long a client that ends waits for its output, ms. */
export const OUTPUT_FLUSH_TIMEOUT = 3000;
/** How long the output of jobs that are no longer held is kept, ms, and how much of it, bytes. */
const KEPT_FOR = 600_000;
const KEPT_BYTES_MAX = 64 << 20;
/** About what a buffer takes beside its text, and the most output that goes before that of noisier jobs, bytes. */
const OVERHEAD_BYTES = 1 << 10;
const SMALL_BYTES = 16 << 10;
/** For how many attempts the final offset is remembered. */
const OFFSETS_MAX = 10_000;

/** What a sender needs of its heartbeater. */
export interface OutputSettings {
  /** Sends `POST /work/logs`; `undefined` when no server responds. */
  post: (body: string) => Promise<HttpResponse | undefined>;
  isHeld: (token: number) => boolean;
  mask: (text: string) => string;
}

interface Piece {
  token: number;
  buffer: OutputBuffer;
  chunks: Chunk[];
}

/** The buffers of all jobs. No job waits for it. */
export class OutputSender {
  readonly #settings: OutputSettings;
  readonly #buffers = new Map<number, OutputBuffer>();
  /** Where late lines continue. The job's own count includes colours and tokens, so it would leave a gap. */
  readonly #offsets = new Map<number, number>();
  #isRunning = false;
  /** When the pause after a refused request ends. */
  #pausedUntil = 0;
  /** When the gather window after the last request ends. */
  #gathersUntil = 0;
  /** Ends the sender's wait, unless it is gathering. */
  #wake: (() => void) | undefined;

  constructor(settings: OutputSettings) {
    this.#settings = settings;
  }

  /** Takes what a job has printed. If its earlier output is forgotten here, this continues after `bytesBefore`. */
  write(id: string, token: number, text: string, bytesBefore: number): void {
    const buffer = this.#buffers.get(token) ?? new OutputBuffer(id, this.#offsets.get(token) ?? bytesBefore, this.#settings.mask);
    this.#buffers.set(token, buffer);
    buffer.write(text);
    buffer.printedAt = performance.now();
    if (!this.#isRunning) void this.#run();
  }

  /** Notes that an attempt has ended, and wakes the sender for its remaining output. */
  end(token: number): void {
    const buffer = this.#buffers.get(token);
    if (buffer === undefined) return;
    buffer.end();
    this.#wake?.();
  }

  /** Waits until the output of the attempts that have ended is stored or refused, for a few seconds at most. */
  async flush({ endsAll }: { endsAll: boolean }): Promise<void> {
    if (endsAll) for (const token of this.#buffers.keys()) this.end(token);
    const deadline = performance.now() + OUTPUT_FLUSH_TIMEOUT;
    const waits = (): boolean => Array.from(this.#buffers.values()).some(({ hasEnded, drops }) => hasEnded && drops <= 2);
    while (waits() && performance.now() < deadline && performance.now() >= this.#pausedUntil) await pause(10);
  }

  /** Forgets all output. */
  close(): void {
    this.#buffers.clear();
  }

  #forget(token: number, { offset }: OutputBuffer): void {
    this.#buffers.delete(token);
    this.#offsets.set(token, offset);
    if (this.#offsets.size < 2 * OFFSETS_MAX) return;
    for (const oldest of [...this.#offsets.keys()].slice(0, OFFSETS_MAX)) this.#offsets.delete(oldest);
  }

  async #run(): Promise<void> {
    this.#isRunning = true;
    let tickAt = performance.now() + INTERVAL;
    while (this.#buffers.size > 0) {
      if (performance.now() >= tickAt) {
        this.#tick();
        tickAt = performance.now() + INTERVAL;
      }
      const pieces = performance.now() < this.#pausedUntil ? [] : this.#pieces();
      if (pieces.length === 0) await this.#wait();
      else if (!(await this.#send(pieces))) await pause(POLL_INTERVAL);
    }
    this.#isRunning = false;
  }

  /** Waits for the end of the gather window. Outside of it, waits for the end of an attempt or the next poll. */
  #wait(): Promise<void> {
    const gatherMs = this.#gathersUntil - performance.now();
    if (gatherMs > 0) return pause(gatherMs);

    return new Promise((resolve) => {
      const wake = (): void => {
        clearTimeout(timer);
        this.#wake = undefined;
        resolve();
      };
      const timer = setTimeout(wake, POLL_INTERVAL);
      this.#wake = wake;
    });
  }

  #tick(): void {
    const now = performance.now();
    let keptBytes = 0;
    for (const [token, buffer] of Array.from(this.#buffers).reverse()) {
      buffer.tick();
      if (!buffer.hasEnded && this.#settings.isHeld(token)) continue;
      keptBytes += buffer.size + OVERHEAD_BYTES;
      if (keptBytes > KEPT_BYTES_MAX || now - buffer.printedAt > KEPT_FOR || now < this.#pausedUntil) this.#forget(token, buffer);
    }
  }

  /** Takes the pieces of the next request: short output and last lines first, and then in turns. */
  #pieces(): Piece[] {
    const [now, pieces]: [number, Piece[]] = [performance.now(), []];
    const isBulk = ({ size, hasEnded, isEndStored }: OutputBuffer): number => Number(size > SMALL_BYTES && (isEndStored || !hasEnded));
    const due = Array.from(this.#buffers).filter(([, { retryAt }]) => retryAt <= now);
    let free = REQUEST_BYTES_MAX;
    for (const [token, buffer] of due.sort(([, one], [, other]) => isBulk(one) - isBulk(other) || one.sentAt - other.sentAt)) {
      const chunks = pieces.length < ITEMS_MAX ? buffer.take(free) : [];
      if (chunks.length === 0) continue;
      pieces.push({ token, buffer, chunks });
      buffer.sentAt = now;
      for (const { start, end } of chunks) free -= end - start;
    }
    return pieces;
  }

  /** Returns whether all pieces are stored. */
  async #send(pieces: Piece[]): Promise<boolean> {
    const items = pieces.map(({ token, buffer, chunks }) => ({
      work_id: buffer.id, token, offset: chunks[0]?.start, text: chunks.map(({ text }) => text).join(""), last: buffer.isLast(chunks),
    }));
    const response = await this.#settings.post(JSON.stringify({ items }));
    this.#gathersUntil = performance.now() + GATHER_WINDOW;
    // A prompt retry would be refused too.
    if (response !== undefined && response.status !== 200) this.#pausedUntil = performance.now() + BACKOFF_MAX;
    const { items: receipts } = JSON.parse(response?.body ?? "{}") as { items?: { status?: string; code?: string }[] };
    pieces.forEach(({ token, buffer, chunks }, index) => {
      const receipt = receipts?.[index];
      if (receipt?.status === "stored") {
        buffer.drops = 0;
        buffer.isEndStored ||= items[index]?.last === true && buffer.isLast(chunks);
      } else {
        buffer.putBack(chunks);
        buffer.retryAt = performance.now() + Math.min(BACKOFF_MIN * 2 ** buffer.drops++, BACKOFF_MAX);
      }
      const isGivenUp = receipt !== undefined && (receipt.code !== undefined || (buffer.hasEnded && buffer.drops >= DROPS_MAX));
      if (isGivenUp || (buffer.isEndStored && buffer.isEmpty)) this.#forget(token, buffer);
    });
    return pieces.every(({ buffer }) => buffer.drops === 0);
  }
}
