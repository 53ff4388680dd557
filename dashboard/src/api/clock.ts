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

/** Follows the `Date` header of an answer. It has whole seconds and may be from any time since `sentAt`, which all counts as right. */
export function adjustClock(header: string | null, sentAt: number) {
  const dated = Date.parse(header ?? "");
  if (Number.isNaN(dated)) return;
  const isRight = dated > sentAt - 2_000 && dated < Date.now() + 2_000;
  offsetMs = isRight ? 0 : dated - Date.now();
}

export const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
