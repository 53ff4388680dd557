// The server's time, because the browser's clock may be wrong.
import { signal } from "@preact/signals";

const tick = signal(0);
let offsetMs = 0;

setInterval(() => {
  if (!document.hidden) tick.value += 1;
}, 1_000);

/** Returns the time in ms since the Unix epoch. A component that calls this renders again every second. */
export function now(): number {
  void tick.value;
  return Date.now() + offsetMs;
}

/** Follows the `Date` header of an answer. The header has whole seconds, so small differences don't count. */
export function adjustClock(header: string | null) {
  const differenceMs = Date.parse(header ?? "") - Date.now();
  if (!Number.isNaN(differenceMs)) offsetMs = Math.abs(differenceMs) > 2_000 ? differenceMs : 0;
}

export const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
