// The server's rules for the fields of a job, for `App.inline` and the names of tasks. A test compares them with a real server.

import { ApiError } from "./errors.js";
import { withOptionNames } from "./field-names.js";
import type { RawJob } from "./jobs.js";
import { COST_TAG, isTextWithin, TAG_BYTES_MAX, TAGS_MAX, tagsMaxOf } from "./tags.js";

const CENTURY = 36_500 * 86_400_000;
const KEY_BYTES_MAX = 4096;
const PAYLOAD_BYTES_MAX = 1 << 20;
const PAYLOAD_DEPTH_MAX = 125;

/** What a field must be, in words and as a check. */
type Rule = [wanted: string, isValid: (value: unknown) => boolean];

const text = (wanted: string, pattern: RegExp): Rule => [wanted, (value) => isTextWithin(value, KEY_BYTES_MAX) && pattern.test(value)];
const oneOf = (...values: unknown[]): Rule => [values.join(" or "), (value) => values.includes(value)];
const isBetween = (value: unknown, min: number, max: number): boolean => typeof value === "number" && value >= min && value <= max;
const integer = (min: number, max: number): Rule =>
  [`an integer from ${min} to ${max}`, (value) => Number.isInteger(value) && isBetween(value, min, max)];
const isObject = (value: unknown): value is object => typeof value === "object" && !Array.isArray(value);
const isShort = (value: unknown): boolean => isTextWithin(value, TAG_BYTES_MAX);

/** The ms of each unit of a duration. */
const UNITS: [RegExp, number][] = [
  [/^(ms|msecs?|milli(second)?s?)$/, 1], [/^s(ec(ond)?s?)?$/, 1000], [/^m(in(ute)?s?)?$/, 60_000], [/^h((ou)?rs?)?$/, 3_600_000],
  [/^d(ays?)?$/, 86_400_000], [/^w((ee)?ks?)?$/, 604_800_000], [/^([uµ]s|[uµ]secs?|micro(second)?s?)$/, 1e-3], [/^(ns|nsecs?|nano(second)?s?)$/, 1e-6],
];

/** Reads a duration such as "1h 30m" or "PT30S", as plain JavaScript may give it. Returns `NaN` for other texts. */
export function msOf(text: string): number {
  const plain = text.trim().toLowerCase().replace(/^\+/, "").replace(/^p((?:\d+[wd])*)(?:t(.+))?$/, "$1$2").replace(/(\d+):(\d\d):([\d.]+)$/, "$1h$2m$3s");
  const terms = plain.split(/(?<=[a-z]),?\s*(?=\d)/).map((part) => /^(\d+(?:\.\d+)?)\s*([a-zµ]+)$/.exec(part) ?? []);
  // The sum starts above 0, because 1.005 * 1000 is less than 1005.
  return Math.floor(terms.reduce((sum, [, count, unit]) => sum + Number(count) * Number(UNITS.find(([name]) => name.test(unit ?? ""))?.[1]), 1e-7));
}

/** The ms of a duration that is a number or a text; `NaN` if it is absent. */
export function durationOf(value: unknown): number {
  return typeof value === "string" ? msOf(value) : Number(value ?? NaN);
}

function duration(min: number, max = CENTURY): Rule {
  const [wanted, isValid] = integer(min, max);
  return [wanted, (value) => isValid(typeof value === "string" ? msOf(value) : value)];
}

const isWithinDepth = (value: unknown, depth: number): boolean =>
  typeof value !== "object" || value === null || (depth > 0 && Object.values(value).every((inner) => isWithinDepth(inner, depth - 1)));

function entries(what: string, isValid: (value: unknown, key: string) => boolean): Rule {
  return [`an object of at most ${TAGS_MAX} ${what} of at most ${TAG_BYTES_MAX} bytes`, (value) =>
    isObject(value) && Object.keys(value).length <= TAGS_MAX && Object.entries(value).every(([key, inner]) => isShort(key) && isValid(inner, key))];
}

const ID = text("1 to 128 characters of A-Z a-z 0-9 . _ : -", /^[\w.:-]{1,128}$/);
const KEY = text(`1 to ${KEY_BYTES_MAX} bytes without control characters`, /^[ -~\u0080-\uffff]+$/);

const RULES: Record<string, Rule> = {
  work_id: ID,
  queue: text("1 to 128 characters of a-z A-Z 0-9 . _ -", /^[\w.-]{1,128}$/),
  work_type: text("1 to 64 characters of a-z A-Z 0-9 . _ -", /^[\w.-]{1,64}$/),
  priority: integer(0, 100),
  delay_ms: duration(0),
  run_at_ms: integer(0, Number.MAX_SAFE_INTEGER),
  lease_ms: duration(100, 43_200_000),
  max_attempts: integer(1, 1000),
  backoff: ["an object", isObject],
  "backoff.initial_ms": duration(0),
  "backoff.max_ms": duration(0),
  "backoff.factor": ["a number from 1 to 1000", (value) => isBetween(value, 1, 1000)],
  "backoff.jitter": ["a number from 0 to 1", (value) => isBetween(value, 0, 1)],
  expires_in_ms: duration(1),
  depends_on: ["at most 1000 ids", (ids) => Array.isArray(ids) && ids.length <= 1000 && ids.every(ID[1])],
  depends_min: integer(1, 1000),
  on_dependency_failure: oneOf("fail", "run"),
  group: KEY,
  share: KEY,
  cost: integer(1, 1e9),
  tags: entries("strings", (tag, key) => isTextWithin(tag, key === "unique" ? KEY_BYTES_MAX : TAG_BYTES_MAX)),
  needs: entries("whole numbers or strings", (need) => isShort(need) || (Number.isInteger(need) && isBetween(need, 0, 1e19))),
  run_max_ms: duration(100),
  private: oneOf(true, false),
  unique: text(`1 to ${KEY_BYTES_MAX} bytes`, /./s),
  on_duplicate: oneOf("skip", "follow", "replace"),
};

/** Why a server would refuse this value of a field, such as `must be an object`; `undefined` if it is valid or absent. */
export function problemOf(field: string, value: unknown): string | undefined {
  const rule = RULES[field];
  if (rule === undefined) return "is an unknown field";
  return value == null || rule[1](value) ? undefined : `must be ${rule[0]}`;
}

/** Throws the `ApiError` with which a server would refuse this job. `isKnown` says whether a job exists. */
export function validate({ payload, ...job }: RawJob, isKnown: (id: string) => boolean): void {
  const refuse = (field: string, problem: string, code = "invalid_argument"): never => {
    throw new ApiError({ error: withOptionNames(`\`${field}\` ${problem}`), code, details: { field } });
  };
  const backoff = Object.entries(job["backoff"] ?? {}).map(([key, value]): [string, unknown] => [`backoff.${key}`, value]);
  for (const [field, value] of [...Object.entries(job), ...backoff]) {
    const problem = problemOf(field, value);
    if (problem !== undefined) refuse(field, problem);
  }
  if (!isTextWithin(JSON.stringify(payload), PAYLOAD_BYTES_MAX)) refuse("payload", "must have at most 1 MiB", "payload_too_large");
  if (!isWithinDepth(payload, PAYLOAD_DEPTH_MAX)) refuse("payload", `must be nested at most ${PAYLOAD_DEPTH_MAX} levels deep`);
  if (job["delay_ms"] != null && job["run_at_ms"] != null) refuse("run_at_ms", "can't be combined with `delay_ms`");
  const delayMs = job["run_at_ms"] == null ? durationOf(job["delay_ms"]) : Number(job["run_at_ms"]) - Date.now();
  if (durationOf(job["expires_in_ms"]) <= delayMs) {
    refuse("expires_in_ms", "ends before the job is due, so it would never run. It counts from the enqueue, so add the delay to it");
  }
  const dependencies = new Set(job["depends_on"] as string[] | undefined);
  if (job["unique"] != null) {
    const tags = Object.keys(job["tags"] ?? {});
    if (dependencies.size > 0) refuse("unique", "can't be used with `depends_on`");
    if (tags.length === TAGS_MAX || tags.includes("unique")) refuse("tags", "must leave one tag, named `unique`, for the job's key");
  } else if (job["on_duplicate"] != null) refuse("on_duplicate", "requires `unique`");
  if (Object.keys(job["tags"] ?? {}).filter((key) => key !== COST_TAG).length > tagsMaxOf(job)) refuse("tags", "must leave one tag for the job's `cost`");
  if (Number(job["depends_min"]) > dependencies.size) refuse("depends_min", `must be 1 to ${dependencies.size}`);
  for (const id of dependencies) if (!isKnown(id)) refuse("depends_on", `names ${id}, which is not known`);
}
