// What a job's record says of an error.

import { ChildFailed, Refuse, ResultLost, Retry, StepFailed, type PauseOptions } from "./errors.js";
import { textOf } from "./json.js";

/** How much of an error is reported, characters, and how much of that is one message. */
const ERROR_MAX = 8000;
const MESSAGE_MAX = 2000;
/** How much of a step's error is saved, bytes. */
const STEP_MESSAGE_MAX = 1024;
const STEP_TYPE_MAX = 256;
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

/** Whether a retry can't help. */
export function isFinalError(thrown: unknown): thrown is Error {
  return thrown instanceof Refuse || thrown instanceof ResultLost;
}

export function failureOf(thrown: unknown): Failure {
  const steps = stepFailuresIn(thrown, false);
  if (steps.length > 0) return { thrown, error: plain(steps.map(lineOf).join("\n")), retry: false };
  if (isFinalError(thrown)) return { thrown, error: plain(thrown.message), retry: false };
  if (thrown instanceof Retry) {
    const { afterMs, pauseShareMs, pauseQueueMs } = thrown;
    return { thrown, error: plain(thrown.message), retryInMs: afterMs, pauseShareMs, pauseQueueMs };
  }
  return { thrown, error: described(thrown) };
}

/** The `StepFailed` that were thrown: directly, in a group such as that of `Promise.any`, and optionally as causes. */
export function stepFailuresIn(thrown: unknown, withCauses: boolean): StepFailed[] {
  const found = new Set([thrown]);
  try {
    for (const error of found) {
      if (error instanceof AggregateError) for (const inner of error.errors) found.add(inner);
      if (withCauses && isError(error)) found.add(error.cause);
    }
  } catch {
    // An error with a broken getter must still be reported.
  }
  return [...found].filter((error) => error instanceof StepFailed);
}

/** What a workflow saves of a step's error. It is cut here, so that the first run gets the same text as a replay. */
export function stepErrorOf(thrown: unknown, masked: (text: string) => string): { type: string; message: string } {
  const cut = (given: unknown, bytes: number): string => {
    const text = plain(masked(textOf(given)));
    return text.slice(0, new TextEncoder().encodeInto(text, new Uint8Array(bytes)).read);
  };
  if (!isError(thrown)) return { type: "Error", message: cut(thrown, STEP_MESSAGE_MAX) };
  // The AggregateError of a failed connection has no message.
  return { type: cut(typeOf(thrown), STEP_TYPE_MAX), message: cut(thrown.message || (thrown.errors ? lineOf(thrown) : ""), STEP_MESSAGE_MAX) };
}

export function stepFailureText(step: string, { type, message }: { type: string; message: string }): string {
  return `step ${step} failed: ${type}${message && `: ${message}`}`;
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
  const { message, errors } = error;
  if (error instanceof StepFailed && !(error instanceof ChildFailed)) return stepFailureText(error.step, error);
  // What was wrapped says more than the line of an AggregateError, which is always the same.
  if (Array.isArray(errors) && errors.length > 0) return lineOf(errors[0]);
  return `${typeOf(error)}${message ? `: ${message.slice(0, MESSAGE_MAX)}` : ""}`;
}

function typeOf(error: Error): string {
  return (error.name && error.name !== "Error" ? error.name : (error.constructor as { name?: string } | undefined)?.name) ?? "Error";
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
