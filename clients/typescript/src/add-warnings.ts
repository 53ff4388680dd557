// Warnings about adds that may not do what their caller meant.

import { withOptionNames } from "./field-names.js";

/** The shortest time between two warnings of one kind, ms. */
const WARNING_INTERVAL = 60_000;

/** Warns of each kind of problem at most once per minute. */
export class AddWarnings {
  readonly #warn: (message: string) => void;
  readonly #warnedAt = { merged: -Infinity, added: -Infinity, own: -Infinity };

  constructor(warn: (message: string) => void) {
    this.#warn = warn;
  }

  /** Passes on the server's hint, such as that a time looks like seconds instead of milliseconds. */
  hint({ duplicate, hint }: Record<string, unknown>): void {
    if (typeof hint === "string") this.#throttled(duplicate === true ? "merged" : "added", withOptionNames(hint));
  }

  /** Warns that a job's add was merged into the job itself. */
  mergedIntoCaller(id: string): void {
    this.#throttled("own", `an add in job ${id} was merged into that same job, so no further job will run: use \`onDuplicate: "follow"\``);
  }

  #throttled(kind: "merged" | "added" | "own", message: string): void {
    if (performance.now() - this.#warnedAt[kind] < WARNING_INTERVAL) return;
    this.#warnedAt[kind] = performance.now();
    this.#warn(message);
  }
}
