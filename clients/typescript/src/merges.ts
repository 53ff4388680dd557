// Warnings about merged adds that may not do what their caller meant.

/** The shortest time between two warnings of one kind, ms. */
const WARNING_INTERVAL = 60_000;

/** Warns of each kind of problem at most once per minute. */
export class MergeWarnings {
  readonly #warn: (message: string) => void;
  readonly #warnedAt = { hint: -Infinity, own: -Infinity };

  constructor(warn: (message: string) => void) {
    this.#warn = warn;
  }

  /** Passes on the server's hint about a merged add. */
  hint({ duplicate, hint }: Record<string, unknown>): void {
    if (duplicate === true && typeof hint === "string") this.#throttled("hint", hint);
  }

  /** Warns that a job's add was merged into the job itself. */
  mergedIntoCaller(id: string): void {
    this.#throttled("own", `an add in job ${id} was merged into that same job, so no further job will run: use \`onDuplicate: "follow"\``);
  }

  #throttled(kind: "hint" | "own", message: string): void {
    if (performance.now() - this.#warnedAt[kind] < WARNING_INTERVAL) return;
    this.#warnedAt[kind] = performance.now();
    this.#warn(message);
  }
}
