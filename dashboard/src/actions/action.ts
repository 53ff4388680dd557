// An action is one change that the page can make: its button, its command and its call. An action that can be undone
// runs at once and offers Undo. Any other asks first, and says how many jobs it affects.
import { signal } from "@preact/signals";
import { forgetKeys } from "../api/change";
import { token, type CallName } from "../api/client";
import { refreshAll } from "../api/live";
import { route } from "../router";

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
  run: (progress?: Progress) => Promise<Outcome>;
  undo?: () => Action;
}

/** A warning is about a change that was made only in part. It stays on the page until the user closes it. */
export type Outcome = string | { text: string; isWarning: true };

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
  /** A job to retry first, and how to retry the others afterwards. */
  trial?: { workId: string; button: string; run: Action["run"] };
}

/** An action or form whose dialog needs a fresh count. */
export interface Counting extends Button {
  prepare: () => Promise<Action | Form>;
}

export type AnyAction = Action | Form | Counting;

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
  /** What the server's errors call the field, besides its own name. */
  apiNames?: string[];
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
  isWarning?: boolean;
  undo?: Action;
}

/** The action or form whose dialog is open. */
export const opened = signal<Action | Form | undefined>();
export const notices = signal<Notice[]>([]);
/** The command of the last action without a dialog, if it failed. Its next try is the same request. */
let failedCommand: string | undefined;

// A dialog is about the page behind it, as the current token sees it.
for (const context of [route, token]) context.subscribe(() => (opened.value = undefined));
route.subscribe(() => (failedCommand = undefined));

export function notify(notice: Notice) {
  notices.value = [...notices.value.slice(-2), notice];
  if (!notice.isWarning) setTimeout(() => dismiss(notice), notice.undo || notice.isError ? 10_000 : 5_000);
}

export const noticeOf = (outcome: Outcome): Notice => (typeof outcome === "string" ? { text: outcome } : outcome);

export function dismiss(notice: Notice) {
  notices.value = notices.value.filter((other) => other !== notice);
}

/** Runs an action, or opens its dialog. */
export async function start(action: AnyAction): Promise<void> {
  try {
    if ("prepare" in action) return await openAfterCounting(action);
    if ("fields" in action || action.confirm) return open(action);
    await runAtOnce(action);
  } catch (error) {
    if (error instanceof OverridableError) return open(error.override);
    notify({ text: (error as Error).message, isError: true });
  }
  await refreshAll();
}

function open(action: Action | Form) {
  forgetKeys();
  opened.value = action;
}

async function openAfterCounting({ prepare }: Counting) {
  const place = route.value;
  const action = await prepare();
  if (route.value === place && !opened.value) open(action);
}

async function runAtOnce(action: Action) {
  if (action.command !== failedCommand) forgetKeys();
  failedCommand = action.command;
  notify({ ...noticeOf(await action.run()), undo: action.undo?.() });
  failedCommand = undefined;
}
