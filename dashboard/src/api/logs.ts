// Reads a job's stored output. It is untrusted text.
import { bytes } from "../text/format";
import { call } from "./client";
import type { Calls } from "./types.gen";

export type LogPage = Calls["GET /work/logs/{work_id}"]["answer"];
export type LogAttempt = LogPage["attempts"][number];

/** A text, or the mark of a gap. */
export interface LogPart {
  offset: number;
  text: string;
  isGap: boolean;
}

/** Escape sequences, and control characters other than tabs and line breaks. */
const CONTROLS = /\x1b\[[0-?]*[ -/]*[@-~]|[\0-\x08\v-\x1f\x7f-\x9f]/g;

export function partsOf({ pieces, gaps }: LogPage): LogPart[] {
  return [
    ...pieces.map(({ offset, text }) => ({ offset, text: text.replace(CONTROLS, ""), isGap: false })),
    ...gaps.map((gap) => ({ offset: gap.offset, text: `… ${bytes(gap.bytes)} missing …`, isGap: true })),
  ].sort((one, other) => one.offset - other.offset);
}

export const textOf = (parts: LogPart[]) => parts.map(({ text, isGap }) => (isGap ? `\n${text}\n` : text)).join("");

/** All that is stored of an attempt now. */
export async function readWhole(work_id: string, attempt: LogAttempt): Promise<string> {
  let [whole, next]: [string, LogPage["next"]] = ["", { token: attempt.token, offset: 0 }];
  while (next?.token === attempt.token && next.offset < attempt.bytes) {
    const page: LogPage = await call("GET /work/logs/{work_id}", { work_id, ...next });
    [whole, next] = [whole + textOf(partsOf(page)), page.next];
  }
  return whole;
}
