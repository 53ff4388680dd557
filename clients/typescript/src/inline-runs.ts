// Finds workflows that aren't deterministic, for `App.inline`.

import { Refuse } from "./errors.js";
import { resultOf } from "./json.js";
import type { ReplayCheck } from "./workflow.js";

/** How much of a call or a result an error quotes, characters. */
const QUOTE_MAX = 200;

/** Checks that each run repeats the calls and the result of the earlier runs. */
export class InlineRuns implements ReplayCheck {
  readonly #events: string[] = [];

  called(index: number, call: string): void {
    const earlier = (this.#events[index] ??= call);
    if (earlier === call) return;
    const difference = `one run had the ${earlier.slice(0, QUOTE_MAX)} where its replay has the ${call.slice(0, QUOTE_MAX)}`;
    throw new Refuse(`the workflow isn't deterministic: ${difference}. Move clocks, random values and I/O into steps`);
  }

  returned(calls: number, result: unknown): boolean {
    const isFirst = this.#events.length === calls;
    const { json, flaw } = resultOf(result);
    this.called(calls, flaw === undefined ? `result ${String(json)}` : `result${flaw}`);
    return isFirst;
  }
}
