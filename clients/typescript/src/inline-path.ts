// The server's rule for `POST /work/proceed`, for `App.inline`.

import { isChanged } from "./changed.js";
import { keyOf } from "./replay.js";

/** The fields of a proceed. */
export interface ProceedRequest {
  step?: string;
  wait?: string;
  max_attempts?: number;
  called?: [kind: string, name: string][];
  caught_up?: boolean;
  changed?: string[];
  keep_lease?: boolean;
}

/** The calls that a job has begun since its last restart. */
export class InlinePath {
  /** The steps that have begun, and have no outcome. */
  readonly started = new Set<string>();
  /** Why the job was stopped. An interrupted step fails it, and any other stop would last until a deploy. */
  stop: { reason: string; isInterrupted: boolean } | undefined;
  readonly #begun = new Set<string>();
  /** The names of the calls that every run must make, by `keyOf`. */
  readonly #required = new Map<string, string>();

  /** Records a call. Sleeps, timeouts and open waits aren't required. */
  note(kind: "step" | "wait", name: string, isRequired: boolean): void {
    this.#begun.add(keyOf({ kind, name }));
    if (isRequired) this.#required.set(keyOf({ kind, name }), name);
  }

  proceed(request: ProceedRequest, stepAttempts: number): object {
    const { step, wait, changed = [] } = request;
    const missed = request.caught_up ? undefined : this.#missed(request);
    const name = step ?? wait;
    const key = name === undefined ? undefined : keyOf({ kind: step === undefined ? "wait" : "step", name });
    const refuse = (reason: string, isInterrupted: boolean): object => {
      if (!request.keep_lease) this.stop = { reason, isInterrupted };
      return { status: request.keep_lease ? "held" : "stopped", caught_up: missed === undefined, reason };
    };

    const isExempt = name !== undefined && (this.#begun.has(key ?? "") || isChanged(changed, name));
    if (missed !== undefined && !isExempt) {
      const remedy = "Restore the earlier code, or list the added and removed steps in the option `changed`";
      return refuse(`an earlier run called ${missed}, but this run reached ${name ?? "its end"} without it. ${remedy}`, false);
    }

    if (step !== undefined) {
      const hasOneAttempt = (request.max_attempts ?? stepAttempts) === 1;
      if (hasOneAttempt && this.started.has(step)) return refuse(`step ${step} was interrupted, and has only one attempt`, true);
      this.started.add(step);
      this.note("step", step, true);
    }
    return { status: "allowed", caught_up: missed === undefined };
  }

  /** The first required call that the run hasn't made. */
  #missed({ called = [], changed = [] }: ProceedRequest): string | undefined {
    const made = new Set(called.map(([kind, name]) => keyOf({ kind, name })));
    return [...this.#required].find(([key, name]) => !made.has(key) && !isChanged(changed, name))?.[1];
  }
}
