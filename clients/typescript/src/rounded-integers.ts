// Integers that other languages have and a JavaScript number doesn't. `JSON.parse` rounds them without a word.

/** Texts without this have no such integer. */
const LONG = /[:,[\s-]\d{16}/;
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|[-\d][-+.\deE]*/g;

/** For the objects of a response: by key, an integer that was rounded there or further in. */
const rounded = new WeakMap<object, Map<string, string>>();

/** Notes the integers of a JSON text that `parsed` wouldn't reproduce as they were written. */
export function noteRounded(text: string, parsed: unknown): void {
  if (!LONG.test(text)) return;
  const quoted = text.replace(STRING_OR_NUMBER, (part) => (/^-?\d{16,}$/.test(part) && String(Number(part)) !== part ? `"${part}"` : part));
  if (quoted.length > text.length) compare(parsed, JSON.parse(quoted));
}

/** What was rounded in a field of a response's object, in words; `undefined` if nothing was. */
export function roundingOf(holder: object | undefined, key: string): string | undefined {
  const integer = holder && rounded.get(holder)?.get(key);
  return integer && ` has the integer ${integer}, which JavaScript rounds to ${Number(integer)}. Send it as a string`;
}

/** Returns the first integer that is a number in `value` and a text in `exact`. */
function compare(value: unknown, exact: unknown): string | undefined {
  if (typeof value !== "object" || value === null) return typeof value === typeof exact ? undefined : (exact as string);
  const found = new Map<string, string>();
  for (const [key, inner] of Object.entries(value)) {
    const integer = compare(inner, (exact as Record<string, unknown>)[key]);
    if (integer !== undefined) found.set(key, integer);
  }
  if (found.size > 0) rounded.set(value, found);
  return [...found.values()][0];
}
