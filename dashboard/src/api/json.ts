// JSON that keeps numbers as they were written. JavaScript would round 9007199254740993, and write 1.0 as 1.

/** A number that JavaScript would change. */
export class ExactNumber {
  constructor(readonly source: string) {}

  toJSON() {
    return (JSON as unknown as { rawJSON(text: string): unknown }).rawJSON(this.source);
  }
}

/** Older browsers can't tell how a number was written. */
export const keepsNumbers = () => "rawJSON" in JSON;

export function parseExactly(text: string): unknown {
  return JSON.parse(text, (_, value: unknown, context?: { source?: string }) =>
    typeof value === "number" && context?.source && context.source !== String(value) ? new ExactNumber(context.source) : value,
  );
}

/** Whether a value is a list or an object. */
export const isContainer = (value: unknown): value is Record<string, unknown> =>
  typeof value === "object" && value !== null && !(value instanceof ExactNumber);

/** Indenting a payload of 1 MB that is both deep and wide would take 100 MB. */
const INDENTS_MAX = 500_000;

const countIndents = (value: unknown, depth: number): number =>
  isContainer(value) ? Object.values(value).reduce((sum: number, item) => sum + countIndents(item, depth + 1), 2 * depth) : depth;

/** Returns JSON, which is indented unless that makes it huge. */
export const pretty = (value: unknown) => JSON.stringify(value ?? null, null, countIndents(value, 0) > INDENTS_MAX ? 0 : 2);
