// JSON that keeps numbers as they were written. JavaScript would round 9007199254740993, and write 1.0 as 1.

/** A number that JavaScript would change. */
export class ExactNumber {
  constructor(readonly source: string) {}

  toJSON() {
    return (JSON as unknown as { rawJSON(text: string): unknown }).rawJSON(this.source);
  }
}

export function parseExactly(text: string): unknown {
  return JSON.parse(text, (_, value: unknown, context?: { source?: string }) =>
    typeof value === "number" && context?.source && context.source !== String(value) ? new ExactNumber(context.source) : value,
  );
}

export const pretty = (value: unknown) => JSON.stringify(value ?? null, null, 2);
