// Numbers and times for people.
import { now } from "../api/clock";

const UNITS: [string, number][] = [
  ["d", 86_400_000],
  ["h", 3_600_000],
  ["min", 60_000],
];

export const number = (value: number) => value.toLocaleString("en");

/** `3 jobs`, `1 job`. */
export const plural = (count: number, noun: string) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;

export const percent = (fraction: number) => `${Math.round(100 * fraction)} %`;

export const capitalize = (text: string) => text.charAt(0).toUpperCase() + text.slice(1);

/** Cuts a text after `max` characters, and marks the cut. */
export const shorten = (text: string, max: number) => (text.length > max ? `${text.slice(0, max)}…` : text);

/** Leaves out the middle of a long key, because URLs and paths often differ only at their ends. */
export const shortKey = (text: string) => text.replace(/^(.{60}).{10,}(.{30})$/su, "$1…$2");

/** Django's errors begin with the full path of their class, such as `builtins.TypeError`. */
export const withoutBuiltins = (error: string) => error.replace(/^builtins\./, "");

/** The beginning of an error, for a row or a dialog. */
export const firstLine = (text: string) => shorten(withoutBuiltins(text).split("\n", 1)[0] ?? "", 300);

/** `120 ms`, `1.8 s`, `47 s`, `21 min`, `4 h`. */
export function duration(ms: number): string {
  if (ms < 1_000) return `${Math.max(0, Math.round(ms))} ms`;
  if (ms < 10_000) return `${Number((ms / 1_000).toFixed(1))} s`;
  const [unit, size] = UNITS.find(([, size]) => ms >= 2 * size) ?? ["s", 1_000];
  return `${number(Math.floor(ms / size))} ${unit}`;
}

/** A duration in whole seconds at least, for one that keeps growing. */
export const elapsed = (ms: number) => duration(Math.max(1, Math.round(ms / 1_000)) * 1_000);

/** A duration without rounding, as the command line takes it: `90s`, `5m`. */
export function exactDuration(ms: number): string {
  const [unit, size] = [...UNITS, ["s", 1_000] as const].find(([, size]) => ms % size === 0) ?? [];
  return unit && size ? `${ms / size}${unit.charAt(0)}` : `${ms}ms`;
}

/** `21 min ago`, `in 4 h`. */
export function fromNow(at: number): string {
  const ms = now() - at;
  if (Math.abs(ms) < 2_000) return "just now";
  return ms > 0 ? `${elapsed(ms)} ago` : `in ${elapsed(-ms)}`;
}

const CLOCK = { hourCycle: "h23", hour: "2-digit", minute: "2-digit", timeZoneName: "short" } as const;
/** Making a format is slow, and a page can show hundreds of times. */
const CLOCKS = { minutes: new Intl.DateTimeFormat("en", CLOCK), seconds: new Intl.DateTimeFormat("en", { ...CLOCK, second: "2-digit" }) };

/** `02:41 EST` or `02:41:07 GMT+1`, in the browser's zone. */
export const timeOfDay = (at: number, precision: keyof typeof CLOCKS = "minutes") =>
  Number.isNaN(new Date(at).getTime()) ? "–" : CLOCKS[precision].format(at);

/** `25 Dec`, or `25 Dec 2031` in another year than this. */
export function day(at: number, timeZone?: "UTC"): string {
  const date = new Date(at);
  const isThisYear = (timeZone ? date.getUTCFullYear() : date.getFullYear()) === new Date().getFullYear();
  return date.toLocaleDateString("en-GB", { day: "numeric", month: "short", year: isThisYear ? undefined : "numeric", timeZone });
}

/** The time of day with its zone, after its date if that isn't today. */
export function time(at: number, precision?: "minutes" | "seconds"): string {
  const isToday = new Date(at).toDateString() === new Date().toDateString();
  return `${isToday ? "" : `${day(at)}, `}${timeOfDay(at, precision)}`;
}

/** `Mon 25 Dec, 02:41 CET`, in the browser's zone or the given one. Empty if the browser doesn't know that zone. */
export function timeInZone(at: number, precision: keyof typeof CLOCKS, timeZone?: string): string {
  const year = new Date(at).getFullYear() === new Date().getFullYear() ? undefined : "numeric";
  const second = precision === "seconds" ? "2-digit" : undefined;
  try {
    return new Date(at).toLocaleString("en-GB", { ...CLOCK, weekday: "short", day: "numeric", month: "short", year, second, timeZone });
  } catch {
    return "";
  }
}

export const fullTime = (at: number) => new Date(at).toLocaleString("sv", { timeZoneName: "short" });

export function bytes(size: number): string {
  const units = ["B", "kB", "MB", "GB", "TB"];
  const power = size < 1 ? 0 : Math.min(units.length - 1, Math.floor(Math.log10(size) / 3));
  const value = size / 1_000 ** power;
  return `${value < 10 && power > 0 ? value.toFixed(1) : Math.round(value)} ${units[power]}`;
}
