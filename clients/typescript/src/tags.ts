// The limits of tags, and the tags that carry trace context.

/** The most tags of a job. A schedule takes one of them, and so does `unique`. */
export const TAGS_MAX = 16;
/** The most bytes of a tag's key or value. */
export const TAG_BYTES_MAX = 256;
/** The tags of trace context, the most important first. */
export const TRACE_TAGS: readonly string[] = ["traceparent", "sentry-trace", "tracestate", "baggage"];

/** Whether a value is a valid string of at most so many bytes in UTF-8. */
export function isTextWithin(value: unknown, bytes: number): value is string {
  return typeof value === "string" && value.isWellFormed() && (value.length * 3 <= bytes || new TextEncoder().encode(value).length <= bytes);
}

/** The entries of tags that are sent, without trace context. */
export function ordinaryTags(tags: Record<string, unknown>): [string, unknown][] {
  return Object.entries(tags).filter(([key, value]) => value !== undefined && !TRACE_TAGS.includes(key));
}

/** The tags without the trace context that a server would refuse. `unique` is the job's option of that name. */
export function fittedTags(tags: Record<string, unknown>, unique: unknown): Record<string, unknown> {
  if (TRACE_TAGS.every((key) => tags[key] === undefined)) return tags;
  const kept = ordinaryTags(tags);
  for (const key of TRACE_TAGS) {
    if (kept.length < (unique ? TAGS_MAX - 1 : TAGS_MAX) && isTextWithin(tags[key], TAG_BYTES_MAX)) kept.push([key, tags[key]]);
  }
  return Object.fromEntries(kept);
}
