// Values as JSON, which has neither `NaN` nor a `Map`.

import { platform } from "#platform";

/** Any JSON. */
export type Json = null | boolean | number | string | Json[] | { [key: string]: Json };

/** The largest result or saved value that a server takes, bytes. */
export const RESULT_MAX = 256 * 1024;
/** The most levels of arrays and objects in a result: a server reads 128, some of them around it. */
const RESULT_LEVELS_MAX = 120;
/** How the flaw of a value begins whose getter or `toJSON` throws. */
export const UNREADABLE = " can't be read";
const HALF = " has half of a surrogate pair";

/**
 * What JSON would lose or change of a value, with its path, such as `.user.age is NaN`; `undefined` if it would keep everything.
 * As in `JSON.stringify`, a property that is `undefined` is left out, and `toJSON` has the last word.
 */
export function flawOf(value: unknown, levelsMax = Infinity, above: unknown[] = []): string | undefined {
  if (value === null || typeof value === "boolean") return undefined;
  if (typeof value === "number") return Number.isFinite(value) ? undefined : ` is ${value}`;
  if (typeof value === "string") return value.isWellFormed() ? undefined : HALF;
  if (hasOwnJson(value)) {
    const json = value.toJSON("");
    if (json === null && isDate(value)) return " is an invalid date";
    if (json !== value) return flawOf(json, levelsMax, above);
  }
  if (typeof value !== "object") return value === undefined ? " is undefined" : ` is a ${typeof value}`;
  if (above.includes(value)) return " contains itself";
  if (above.length >= levelsMax) return " is nested too deeply";
  const keys = Object.keys(value);
  // `JSON.stringify` makes `{}` of a Map, of an Error, or of a Promise that nobody waited for.
  if (ArrayBuffer.isView(value) || (keys.length === 0 && !["Object", "Array"].includes(kindOf(value)))) return ` is a ${kindOf(value)}`;
  above.push(value);
  for (const key of Array.isArray(value) ? value.keys() : keys) {
    const inner = (value as Record<string | number, unknown>)[key];
    if (inner === undefined && typeof key === "string") continue;
    const flaw = typeof key === "string" && !key.isWellFormed() ? HALF : flawOf(inner, levelsMax, above);
    if (flaw !== undefined) return typeof key === "string" ? `.${key}${flaw}` : `[${key}]${flaw}`;
  }
  above.pop();
  return undefined;
}

/**
 * What would come back from JSON as something else, with its path, such as `.due is a Date`; `undefined` if all comes back equal.
 * `JSON.parse` makes only JSON's own values, so any other is a change. These count as equal: an omitted `undefined`, a 0 for -0, and
 * an object for an instance of a class that has only fields.
 */
export function changeOf(value: unknown, above: unknown[] = []): string | undefined {
  if (typeof value !== "object" || value === null) return typeof value === "bigint" ? " is a bigint" : flawOf(value);
  if (above.includes(value)) return " contains itself";
  if (!isPlain(value)) return ` is a ${classOf(value)}`;
  if (hasOwnJson(value)) return " has a `toJSON`";
  const isListed = (key: symbol): boolean => Object.prototype.propertyIsEnumerable.call(value, key);
  if (Object.getOwnPropertySymbols(value).some(isListed)) return " has a symbol as a key";
  const isArray = Array.isArray(value);
  above.push(value);
  for (const key of isArray ? value.keys() : Object.keys(value)) {
    const inner = (value as Record<string | number, unknown>)[key];
    if (inner === undefined && !isArray) continue;
    const change = typeof key === "string" && !key.isWellFormed() ? HALF : changeOf(inner, above);
    if (change !== undefined) return isArray ? `[${key}]${change}` : `.${key}${change}`;
  }
  above.pop();
  return isArray && Object.keys(value).length > value.length ? " is an array with properties" : undefined;
}

/** Whether an array or object inherits nothing of its own. It may come from another window or `vm` context, or have no prototype. */
function isPlain(value: object): boolean {
  const parent = Object.getPrototypeOf(value) as object | null;
  if (Array.isArray(value)) return Array.isArray(parent);
  if (parent === null) return true;
  return kindOf(value) === "Object" && (parent === Object.prototype || givesNothing(parent));
}

/** Whether a prototype has no methods, accessors or values, except for those of `Object`. */
function givesNothing(prototype: object): boolean {
  const parent = Object.getPrototypeOf(prototype) as object | null;
  if (parent === null && (prototype as { constructor?: { name?: string } }).constructor?.name === "Object") return true;
  return Reflect.ownKeys(prototype).every((key) => key === "constructor") && (parent === null || givesNothing(parent));
}

function classOf(value: object): string {
  const parent = Object.getPrototypeOf(value) as object | null;
  const name = parent !== null && Object.hasOwn(parent, "constructor") ? (parent.constructor as { name?: string } | undefined)?.name : "";
  if (kindOf(value) !== "Object" && (!name || name === "Object")) return kindOf(value);
  return name === undefined || name === "" ? "value with a prototype" : name;
}

/** Whether something is a generator, or a function that makes one: calling it runs no line of it. */
export function isGenerator(value: unknown): boolean {
  return /^(Async)?Generator(Function)?$/.test(kindOf(value));
}

/** Whether something is a date, also one that another window or `vm` context made. */
export function isDate(value: unknown): value is Date {
  return kindOf(value) === "Date";
}

function kindOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice(8, -1);
}

function hasOwnJson(value: unknown): value is { toJSON: (key: string) => unknown } {
  return typeof (value as { toJSON?: unknown } | undefined)?.toJSON === "function";
}

/** A result or a saved value as JSON, or the `flaw` that prevents that. `bytes` is the size of a value that is too large. */
export function resultOf(result: unknown): { json?: string; flaw?: string; bytes?: number } {
  if (result === undefined) return {};
  try {
    const flaw = flawOf(result, RESULT_LEVELS_MAX);
    if (flaw !== undefined) return { flaw };

    const json = JSON.stringify(result);
    const bytes = json.length * 3 <= RESULT_MAX ? 0 : new TextEncoder().encode(json).length;
    return bytes <= RESULT_MAX ? { json } : { flaw: ` has ${bytes} bytes, more than ${RESULT_MAX}`, bytes };
  } catch (error) {
    return { flaw: `${UNREADABLE}: ${textOf(error)}` };
  }
}

/** Anything as a text for people. */
export function textOf(value: unknown): string {
  try {
    return typeof value === "string" || typeof value === "bigint" ? value.toString() : platform.inspect(value);
  } catch {
    return `a ${typeof value} that can't be shown`;
  }
}
