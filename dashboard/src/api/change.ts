// Calls that must take effect at most once, and only on what the user has seen.
import { call, type CallName } from "./client";
import type { Calls } from "./types.gen";

/** The idempotency key of each request of the current action. A second try after a lost response sends the same keys. */
const keys = new Map<string, string>();

export const randomId = () => [...crypto.getRandomValues(new Uint32Array(3))].map((part) => part.toString(36)).join("");

/** Makes later requests count as new, even if they equal earlier ones. */
export function forgetKeys() {
  keys.clear();
}

interface Options {
  /** The version that the job, queue or schedule must still have, or `none` if it must not exist. */
  ifVersion?: string;
  timeoutMs?: number;
}

export function change<Name extends CallName>(
  name: Name,
  parameters: Calls[Name]["parameters"],
  body: Calls[Name]["body"],
  { ifVersion, timeoutMs }: Options = {},
) {
  // The version doesn't count: after a lost response, the page may have loaded the version that the request itself caused.
  const request = JSON.stringify([name, parameters, body]);
  const key = keys.get(request) ?? randomId();
  keys.set(request, key);

  const headers = { "idempotency-key": key, ...(ifVersion && { "x-queue-if-version": ifVersion }) };
  return call(name, parameters, body, { headers, timeoutMs });
}
