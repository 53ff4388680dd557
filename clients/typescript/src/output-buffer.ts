// The output of one attempt that no server has stored yet.

/** The most unsent output, and how much a running job may send per second, bytes. Readers see a gap for what is lost. */
const BYTES_MAX = 4 << 20;
const BYTES_PER_TICK = 256 << 10;
/** The longest chunk, and the longest unfinished line, in UTF-16 units. */
const CHUNK_MAX = 16 << 10;
const LINE_MAX = 64 << 10;

const ESCAPES = /\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b\n]*(?:\x07|\x1b\\)?|[ -/]*[0-~])|[\0-\x08\v\f\x0e-\x1f\x7f-\x9f]/g;
const TOKEN_START = /\bq(?:[01](?:_[\w-]*)?)?$/;
const encoder = new TextEncoder();

/** The length of a text in UTF-8. */
export function bytesOf(text: string): number {
  return encoder.encode(text).length;
}

/** A text without control characters. A line that was redrawn has its last state. */
export function plain(printed: string): string {
  const text = printed.replace(ESCAPES, "").toWellFormed();
  return text.includes("\r") ? text.split("\n").map((line) => line.split("\r").findLast(Boolean) ?? "").join("\n") : text;
}

/** A part of the output, with the offsets of its first byte and of the byte after it. */
export interface Chunk {
  start: number;
  end: number;
  text: string;
}

/** Turns what a job prints into plain, masked chunks, and keeps the newest of them. */
export class OutputBuffer {
  readonly id: string;
  /** The bytes of the chunks. */
  size = 0;
  hasEnded = false;
  isEndStored = false;
  /** When the job last printed, when a piece was last sent, and the time before which none is sent. */
  printedAt = 0;
  sentAt = 0;
  retryAt = 0;
  /** How many pieces in a row weren't stored. */
  drops = 0;
  readonly #mask: (text: string) => string;
  readonly #chunks: Chunk[] = [];
  #end: number;
  #line = "";
  #allowance = 0;

  constructor(id: string, offset: number, mask: (text: string) => string) {
    this.id = id;
    this.#end = offset;
    this.#mask = mask;
  }

  /** The offset after its last chunk. */
  get offset(): number {
    return this.#end;
  }

  /** Whether all that the job has printed is stored. */
  get isEmpty(): boolean {
    return this.#chunks.length === 0 && this.#line === "";
  }

  /** Takes what the job has printed. */
  write(text: string): void {
    const cut = text.lastIndexOf("\n") + 1;
    if (cut > 0) this.#push(this.#line + text.slice(0, cut));
    this.#line = (cut > 0 ? "" : this.#line) + text.slice(cut);
    this.isEndStored = false;
    if (this.#line.length > LINE_MAX) this.#flushLine();
  }

  /** Takes the unfinished line, and renews the allowance. */
  tick(): void {
    this.#flushLine();
    this.#allowance = BYTES_PER_TICK;
  }

  /** Notes that the attempt has ended. */
  end(): void {
    this.#push(this.#line);
    [this.#line, this.hasEnded] = ["", true];
  }

  /** Removes the chunks of the next piece. After the attempt's end the newest go first: they have a failure's cause. */
  take(bytesMax: number): Chunk[] {
    if (this.hasEnded && this.#chunks.length === 0 && !this.isEndStored) return [{ start: this.#end, end: this.#end, text: "" }];
    const taken: Chunk[] = [];
    const side = this.hasEnded ? -1 : 0;
    let left = this.hasEnded ? bytesMax : Math.min(bytesMax, this.#allowance);
    for (let next = this.#chunks.at(side); next !== undefined && next.end - next.start <= left; next = this.#chunks.at(side)) {
      const [last, size] = [taken.at(-1), next.end - next.start];
      if (last !== undefined && next.start !== last.end && next.end !== last.start) break;
      taken.push(...this.#chunks.splice(side, 1));
      left -= size;
      this.size -= size;
      this.#allowance -= size;
    }
    // Later output waits for the next tick, so that it shares a request.
    if (this.#chunks.length === 0) this.#allowance = 0;
    return this.hasEnded ? taken.reverse() : taken;
  }

  /** Keeps chunks that no server has stored. */
  putBack(chunks: Chunk[]): void {
    this.#chunks.push(...chunks.filter(({ text }) => text !== ""));
    this.#chunks.sort((one, other) => one.start - other.start);
    for (const { start, end } of chunks) this.size += end - start;
  }

  /** Whether the output ends with these chunks. */
  isLast(chunks: Chunk[]): boolean {
    return this.hasEnded && chunks.at(-1)?.end === this.#end;
  }

  #flushLine(): void {
    const isProgressBar = this.#line.includes("\r") && !TOKEN_START.test(plain(this.#line.slice(-256)));
    if (this.#line !== "" && (this.hasEnded || isProgressBar)) this.#line += "\n";
    const line = this.#line;
    // The last word may be the beginning of an access token, or of an escape sequence.
    let cut = /^[\w[;\ud800-\udbff-]$/.test(line.slice(-1)) ? line.lastIndexOf(" ") + 1 : line.length;
    if (line.length - cut > LINE_MAX) {
      const cuts = [256, 1024, 4096].map((back) => between(line, line.length - back));
      cut = cuts.find((at) => this.#mask(line).startsWith(this.#mask(line.slice(0, at)))) ?? line.length;
    }
    this.#push(line.slice(0, cut));
    this.#line = line.slice(cut);
  }

  #push(printed: string): void {
    const text = this.#mask(plain(printed));
    for (let at = 0; at < text.length;) {
      const [part, start, last] = [text.slice(at, (at = between(text, at + CHUNK_MAX))), this.#end, this.#chunks.at(-1)];
      this.#end += bytesOf(part);
      this.size += this.#end - start;
      if (last?.end === start && last.text.length + part.length <= CHUNK_MAX) Object.assign(last, { end: this.#end, text: last.text + part });
      else this.#chunks.push({ start, end: this.#end, text: part });
      while (this.size > BYTES_MAX) for (const lost of this.#chunks.splice(0, 1)) this.size -= lost.end - lost.start;
    }
  }
}

/** This position, or the one before it if that keeps a character whole. */
function between(text: string, at: number): number {
  return (text.codePointAt(at - 1) ?? 0) > 0xffff ? at - 1 : at;
}
