// What a job's record says of an error.

import { Refuse, Retry, type PauseOptions } from "./errors.js";
import { textOf } from "./json.js";

/** How much of an error is reported, characters, and how much of that is one message. */
const ERROR_MAX = 8000;
const MESSAGE_MAX = 2000;
/** The most frames of one error. */
const FRAMES_MAX = 20;
/** So many of the innermost frames are kept, also if they are a library's. */
const INNERMOST_FRAMES = 5;
const FRAME = /^\s+at |^[^\s(]*@.*:\d+$/;
/** Frames that say little about the user's program. */
const FOREIGN = /node_modules|node:|<anonymous>|native code/;
/** Colours and the like, which begin with the character Escape. */
const COLOURS = /\u001b\[[0-?]*[ -/]*[@-~]/g;

/** How an attempt ends that threw this. */
export interface Failure extends PauseOptions {
  error: string;
  retry?: boolean;
  retryInMs?: number | undefined;
  /** The exception, for the log. */
  thrown?: unknown;
}

export function failureOf(thrown: unknown): Failure {
  if (thrown instanceof Refuse) return { thrown, error: plain(thrown.message), retry: false };
  if (thrown instanceof Retry) return { thrown, error: plain(thrown.message), retryInMs: thrown.afterMs, pauseShareMs: thrown.pauseShareMs };
  return { thrown, error: described(thrown) };
}

/**
 * An error as a job keeps it: first the exception's line, by which the servers group errors, then where it arose, the user's
 * functions first, then its causes.
 */
export function described(thrown: unknown): string {
  const parts: string[] = [];
  const seen = new Set<unknown>();
  const append = (error: unknown, before: string): void => {
    if (seen.has(error)) return;
    seen.add(error);
    parts.push(before + lineOf(error), ...framesOf(error));
    const { errors, cause } = Object(error) as { errors?: unknown; cause?: unknown };
    if (Array.isArray(errors)) for (const inner of errors) append(inner, "In the group: ");
    if (cause !== undefined && cause !== null) append(cause, "Caused by ");
  };
  try {
    append(thrown, "");
  } catch {
    parts.push(textOf(thrown));
  }
  const text = parts.join("\n");
  // The root cause is at the end.
  return plain(text.length > ERROR_MAX ? `${text.slice(0, ERROR_MAX / 2 - 3)}\n…\n${text.slice(-ERROR_MAX / 2)}` : text);
}

/** Such as `TypeError: x is not a function`. */
function lineOf(error: unknown): string {
  if (!isError(error)) return textOf(error).slice(0, MESSAGE_MAX);
  const { name, message, errors } = error;
  // What was wrapped says more than the line of an AggregateError, which is always the same.
  if (Array.isArray(errors) && errors.length > 0) return lineOf(errors[0]);
  const kind = name && name !== "Error" ? name : (error.constructor as { name?: string } | undefined)?.name;
  return `${kind ?? "Error"}${message ? `: ${message.slice(0, MESSAGE_MAX)}` : ""}`;
}

function framesOf(error: unknown): string[] {
  const { stack, message } = Object(error) as { stack?: unknown; message?: unknown };
  if (typeof stack !== "string") return [];
  // A message may quote another stack.
  const lines = (typeof message === "string" && message.includes("\n") ? stack.replace(message.trimEnd(), "") : stack).split("\n");
  const frames = lines.filter((line) => FRAME.test(line));
  const ownFirst = (some: string[]): string[] => some.sort((one, other) => Number(FOREIGN.test(one)) - Number(FOREIGN.test(other)));
  const kept = ownFirst([...frames.slice(0, INNERMOST_FRAMES), ...ownFirst(frames.slice(INNERMOST_FRAMES))].slice(0, FRAMES_MAX));
  return frames.length > FRAMES_MAX ? [...kept, `    … ${frames.length - FRAMES_MAX} more frames`] : kept;
}

/** Also true for an error of another window or `vm` context. */
function isError(error: unknown): error is Error & { errors?: unknown } {
  return error instanceof Error || (typeof error === "object" && error !== null && "message" in error && "stack" in error);
}

function plain(text: string): string {
  return text.replace(COLOURS, "").toWellFormed().slice(0, ERROR_MAX);
}
