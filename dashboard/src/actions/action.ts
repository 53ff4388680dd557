// An action is one change that the page can make: its button, its command and its call. An action that can be undone
// runs at once and offers Undo. Any other asks first, and says how many jobs it affects.
import { signal } from "@preact/signals";
import type { CallName } from "../api/client";
import { now } from "../api/clock";
import { refreshAll } from "../api/live";

interface Button {
  /** Ends with … if a dialog follows. */
  label: string;
  tone?: "primary" | "danger";
  /** The button shows only if the user may make this call. */
  requires: CallName;
}

export interface Progress {
  onDone: (count: number) => void;
  /** Aborted when the user presses Stop. */
  signal: AbortSignal;
}

export interface Action extends Button {
  command: string;
  confirm?: Confirmation;
  /** Makes the change and returns a message about it. */
  run: (progress?: Progress) => Promise<string>;
  undo?: () => Action;
}

export interface Confirmation {
  title: string;
  text: string;
  /** The error that the jobs failed with. */
  error?: string;
  /** The server's refusal, which this action overrides. */
  refusal?: string;
  /** A list below the text. */
  names?: string[];
  /** The label of a checkbox that the user must tick. */
  consent?: string;
  button: string;
  /** A job to retry first, and the button that then retries the others. */
  trial?: { workId: string; button: string };
}

/** An action that needs input. */
export interface Form<Name extends string = string> extends Button {
  title: string;
  button: string;
  fields: Record<Name, Field>;
  /** Throws an error for the user if the values are invalid. */
  toAction(values: Record<Name, string>): Pick<Action, "command" | "run">;
}

export interface Field {
  label: string;
  /** The first value. It may be a function, if making it takes long. */
  value?: string | number | null | (() => string);
  placeholder?: string;
  kind?: "number" | "json" | "queue" | "fixed";
  /** Makes the field a choice: values, and their labels. */
  options?: Record<string, string>;
  isRequired?: boolean;
}

/** A refusal that the user can override. The dialog of `override` opens instead of an error message. */
export class OverridableError extends Error {
  constructor(
    message: string,
    readonly override: Action,
  ) {
    super(message);
  }
}

interface Notice {
  text: string;
  isError?: boolean;
  undo?: Action;
}

/** The action or form whose dialog is open. */
export const opened = signal<Action | Form | undefined>();
/** The time at which the dialog was opened, ms since the Unix epoch. */
export let openedAtMs = 0;
export const notices = signal<Notice[]>([]);

export function notify(notice: Notice) {
  notices.value = [...notices.value.slice(-2), notice];
  setTimeout(() => dismiss(notice), notice.undo || notice.isError ? 10_000 : 5_000);
}

export function dismiss(notice: Notice) {
  notices.value = notices.value.filter((other) => other !== notice);
}

/** Runs an action, or opens its dialog. */
export async function start(action: Action | Form): Promise<void> {
  if ("fields" in action || action.confirm) {
    openedAtMs = now();
    opened.value = action;
    return;
  }
  try {
    notify({ text: await action.run(), undo: action.undo?.() });
  } catch (error) {
    if (error instanceof OverridableError) return start(error.override);
    notify({ text: (error as Error).message, isError: true });
  }
  await refreshAll();
}
