// Reads a job's stored output.

import { checkedNumber } from "./options.js";
import { plain } from "./output-buffer.js";
import { now, pause } from "./stopwatch.js";

/** How long the output of an attempt that has just ended may take to arrive, and how often that is checked, ms. */
const ARRIVAL_TIMEOUT = 3000;
const POLL_INTERVAL = 100;
/** The bytes in which the last lines are searched first. */
const FIRST_TAIL_BYTES = 64 << 10;

/** Which part of a job's output to read. */
export interface LogsOptions {
  /** Only this many lines from the end: all by default. */
  tail?: number;
  /** Only the latest attempt: false. */
  last?: boolean;
}

/** The response to `GET /work/logs/{work_id}`. */
interface Page {
  attempts: { token: number; bytes: number; live: boolean; end?: string }[];
  pieces: { token: number; offset: number; text: string }[];
  gaps: { token: number; offset: number; bytes: number }[];
  next?: { token: number; offset: number };
}

type Query = Record<string, number>;

/** The text of `Client.logs`. `call` makes the request with a query. */
export async function readOutput(call: (query: string) => Promise<unknown>, { tail, last = false }: LogsOptions): Promise<string> {
  const count = tail === undefined ? undefined : checkedNumber("tail", tail);
  const get = (query: Query): Promise<Page> => call(Object.entries(query).map(([name, value]) => `${name}=${value}`).join("&")) as Promise<Page>;
  const deadline = now() + ARRIVAL_TIMEOUT;
  let { attempts } = await get({ tail_bytes: 0 });
  while (now() < deadline && attempts.some(({ live, end }) => live && end !== undefined)) {
    await pause(POLL_INTERVAL);
    ({ attempts } = await get({ tail_bytes: 0 }));
  }
  const latest = last ? attempts.at(-1) : undefined;
  const [wanted, query]: [Page["attempts"], Query] = latest ? [[latest], { token: latest.token }] : [attempts, {}];
  if (count === undefined) return read(get, query, wanted);
  for (let tailBytes = FIRST_TAIL_BYTES; ; tailBytes *= 16) {
    const lines = (await read(get, { ...query, tail_bytes: tailBytes }, wanted)).split("\n").slice(0, -1);
    if (lines.length > count || tailBytes >= wanted.reduce((sum, { bytes }) => sum + bytes, 0)) {
      return lines.slice(Math.max(lines.length - count, 0)).map((line) => `${line}\n`).join("");
    }
  }
}

/** Reads on until the output has the lengths of these attempts. Each attempt ends with a line break. */
async function read(get: (query: Query) => Promise<Page>, first: Query, attempts: Page["attempts"]): Promise<string> {
  let [output, token, isInLine] = ["", 0, false];
  for (let query: Query | undefined = first; query !== undefined;) {
    const { pieces, gaps, next }: Page = await get(query);
    for (const part of [...pieces, ...gaps].sort((one, other) => one.token - other.token || one.offset - other.offset)) {
      const text = "text" in part ? plain(part.text) : `… ${part.bytes.toLocaleString("en")} bytes missing …\n`;
      output += isInLine && (part.token !== token || !("text" in part)) ? `\n${text}` : text;
      [token, isInLine] = [part.token, !text.endsWith("\n")];
    }
    const hasMore = next && attempts.some((it) => it.token > next.token || (it.token === next.token && it.bytes > next.offset));
    query = hasMore ? next : undefined;
  }
  return isInLine ? `${output}\n` : output;
}
