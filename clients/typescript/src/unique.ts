// The key of a job with `unique: true`. The Python client makes the same key of the same payload.

import { platform } from "#platform";

/** The first 32 hex digits of the SHA-256 of a payload as compact JSON with sorted keys. */
export function keyOf(payload: unknown): string {
  // The key is that of the payload as it is sent: after `toJSON`, and without properties that are `undefined`.
  return platform.sha256(sortedJson(JSON.parse(JSON.stringify(payload)))).slice(0, 32);
}

/** JSON with sorted keys. `JSON.stringify` can't do this: an object lists the keys that look like integers first, in the order of their values. */
export function sortedJson(value: unknown): string {
  if (Array.isArray(value)) return `[${value.map(sortedJson).join(",")}]`;
  if (typeof value === "object" && value !== null) {
    const entries = Object.entries(value).sort(([one], [other]) => byCodePoint(one, other));
    return `{${entries.map(([key, inner]) => `${JSON.stringify(key)}:${sortedJson(inner)}`).join(",")}}`;
  }
  // Python writes 0.00001 as 1e-05.
  if (typeof value === "number" && value !== 0 && Math.abs(value) < 1e-4) return value.toExponential().replace(/e-(\d)$/, "e-0$1");
  return JSON.stringify(value);
}

/** `<` compares UTF-16 units, which puts an emoji before U+E000 to U+FFFF. */
function byCodePoint(one: string, other: string): number {
  let at = 0;
  while (at < one.length && one[at] === other[at]) at += 1;
  return (one.codePointAt(at) ?? -1) - (other.codePointAt(at) ?? -1);
}
