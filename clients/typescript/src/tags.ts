// The limits of tags, and the tags that carry trace context.

/** The most tags of a job. A schedule takes one of them, and so do `unique` and `cost`. */
export const TAGS_MAX = 16;
/** The most bytes of a tag's key or value. */
export const TAG_BYTES_MAX = 256;
/** The tag that the server gives a child job. Its value is the id of the parent. */
export const PARENT_TAG = "quorate.parent";
/** The tag in which the server stores a job's `cost`. */
export const COST_TAG = "quorate.cost";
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

/** How many tags a job with these options may have. */
export function tagsMaxOf({ unique, cost }: { unique?: unknown; cost?: unknown } | Record<string, unknown>): number {
  return TAGS_MAX - (unique ? 1 : 0) - (cost ? 1 : 0);
}

/** The tags that a parent passes on to its children. */
export function inheritedTags(tags: Record<string, unknown>): [string, unknown][] {
  return ordinaryTags(tags).filter(([key]) => key !== "unique" && key !== "schedule" && !key.startsWith("quorate."));
}

/** The tags without the trace context that a server would refuse. */
export function fittedTags(tags: Record<string, unknown>, tagsMax: number): Record<string, unknown> {
  if (TRACE_TAGS.every((key) => tags[key] === undefined)) return tags;
  const kept = ordinaryTags(tags);
  for (const key of TRACE_TAGS) {
    const given = tags[key];
    const isLongList = (key === "baggage" || key === "tracestate") && !isTextWithin(given, TAG_BYTES_MAX) && typeof given === "string";
    const value = isLongList ? fittedList(given) : given;
    if (kept.length < tagsMax && isTextWithin(value, TAG_BYTES_MAX)) kept.push([key, value]);
  }
  return Object.fromEntries(kept);
}

/** The members of a `baggage` or `tracestate` that fit into one tag, each key once. */
export function fittedList(list: string): string | undefined {
  const members = list.split(",").map((member) => member.trim());
  const kept = new Map<string, string>();
  for (const member of members.sort((one, other) => rankOf(one) - rankOf(other))) {
    const [key] = member.split("=");
    if (key && !kept.has(key) && isTextWithin([...kept.values(), member].join(), TAG_BYTES_MAX)) kept.set(key, member);
  }
  return [...kept.values()].join() || undefined;
}

/** Sentry's many members follow the application's, starting with those that sampling needs. */
function rankOf(member: string): number {
  return [/^(?!sentry-)/, /^sentry-(sampled|sample_rate)=/, /^sentry-(trace_id|public_key|sample_rand|org_id)=/, /^/].findIndex((kind) => kind.test(member));
}
