// The options that control a job's retries.

import { checkedNumber, toApiFields } from "./options.js";

/** The server's limit and defaults. */
const ATTEMPTS_MAX = 1000;
const DEFAULTS = { initial_ms: 1000, factor: 2, max_ms: 300_000, jitter: 0.1 };

/** The delay after a job's failed attempt n: `initialMs` · `factor`ⁿ⁻¹, at most `maxMs`, ± `jitter`. */
export interface Backoff {
  initialMs?: number;
  factor?: number;
  maxMs?: number;
  jitter?: number;
}

/** The names of a backoff's options in the HTTP API. */
export const BACKOFF_FIELDS: Record<keyof Backoff, string> = { initialMs: "initial_ms", factor: "factor", maxMs: "max_ms", jitter: "jitter" };

/** The HTTP API's `backoff`, and with `retryForMs` its `max_attempts`. Throws for invalid options. */
export function retryFields({ backoff, retryForMs, maxAttempts }: { backoff?: unknown; retryForMs?: unknown; maxAttempts?: unknown }): object {
  const given = backoffFields(backoff);
  if (retryForMs == null) return { backoff: given };
  if (maxAttempts != null) throw new TypeError("retryForMs can't be combined with maxAttempts; pass one of them");
  const duration = checkedNumber("retryForMs", retryForMs);
  const whole = { ...DEFAULTS, ...given };
  checkedNumber("with retryForMs, backoff.initialMs", whole.initial_ms);
  checkedNumber("with retryForMs, backoff.maxMs", whole.max_ms);
  checkedNumber("backoff.factor", whole.factor, 1);
  for (; ; whole.max_ms *= 2) {
    let [attempts, total] = [1, 0];
    for (let delay = whole.initial_ms; total < duration && attempts < ATTEMPTS_MAX; delay *= whole.factor) {
      total += Math.min(delay, whole.max_ms);
      attempts += 1;
    }
    if (total >= duration) return { max_attempts: attempts, backoff: whole };
    if (given?.["max_ms"] !== undefined || whole.max_ms >= duration) {
      throw new TypeError(`retryForMs: ${duration} needs over ${ATTEMPTS_MAX} attempts; shorten it, or raise the backoff's initialMs, factor or maxMs`);
    }
  }
}

function backoffFields(backoff: unknown): Record<string, unknown> | undefined {
  if (backoff == null || backoff === false) return undefined;
  if (typeof backoff === "object" && !Array.isArray(backoff) && !("type" in backoff)) return toApiFields(backoff, BACKOFF_FIELDS, "a backoff");
  throw new TypeError("backoff must be like { initialMs: 1000 } (exponential, in milliseconds) or { initialMs: 1000, factor: 1 } (fixed)");
}
