// What users name: options and ids, and how the HTTP API has them.

import { flawOf, isDate } from "./json.js";
import { unknownOption } from "./option-names.js";

/** The longest pause that a worker may set, ms: 24 hours. */
const PAUSE_MAX = 86_400_000;

/** Options by their names in the HTTP API, dates in ms. Those that are `undefined` are left out. Throws for one that is wrong. */
export function toApiFields(options: object, names: Record<string, string>, what: string, advice = ""): Record<string, unknown> {
  if (typeof options === "string" && options !== "") throw new TypeError(`the options for ${what} must be an object, not a string${advice}`);
  const body: Record<string, unknown> = {};
  for (const [option, value] of Object.entries(options) as [string, unknown][]) {
    if (value === undefined) continue;
    const name = names[option];
    if (name === undefined) throw unknownOption(option, Object.keys(names), what, advice);
    if (!isDate(value)) body[name] = checkedJson(option, value);
    else if (option.endsWith("Ms")) throw new TypeError(`${option} must be a duration in milliseconds, not a Date`);
    else body[name] = msOf(option, value);
  }
  return body;
}

/** The options that `toApiFields` made a body of. */
export function optionsOf(body: Record<string, unknown>, names: Record<string, string>): Record<string, unknown> {
  const known = Object.entries(names).filter(([, name]) => name in body);
  return Object.fromEntries(known.map(([option, name]) => [option, body[name]]));
}

/** A value that JSON keeps as it is. Throws for any other: it would go out as something else, or as nothing. */
export function checkedJson(name: string, value: unknown): unknown {
  const flaw = flawOf(value);
  if (flaw !== undefined) throw new TypeError(`${name}${flaw}`);
  return value;
}

/** A number that is at least `least`. Throws for any other: a comparison with `NaN` would never end a wait. */
export function checkedNumber(name: string, value: unknown, least = 0): number {
  if (typeof value === "number" && value >= least) return value;
  throw new TypeError(`${name} must be a number of at least ${least}, not ${typeof value === "string" ? `"${value}"` : String(value)}`);
}

/** A pause in whole ms, or `undefined` for none. Throws if it is out of range. */
export function pauseOf(name: string, ms: number | undefined): number | undefined {
  if (ms === undefined || checkedNumber(name, ms) === 0) return undefined;
  if (ms > PAUSE_MAX) throw new TypeError(`${name} must be at most ${PAUSE_MAX} (24 hours), not ${ms}`);
  return Math.ceil(ms);
}

/** An id or a name as a part of a path. */
export function pathSegment(what: string, value: string): string {
  // A URL cannot end in these: it would be another one.
  if (typeof value !== "string" || ["", ".", ".."].includes(value)) throw new TypeError(`invalid ${what}: ${typeof value === "string" ? `"${value}"` : `expected a string, got ${typeof value}`}`);
  return encodeURIComponent(value.toWellFormed());
}

/** A date in ms since the epoch. Throws for an invalid one. */
export function msOf(name: string, time: Date): number {
  const ms = time.getTime();
  if (Number.isNaN(ms)) throw new TypeError(`${name} is an invalid date`);
  return ms;
}
