// Gives a workflow the outcomes of its calls in the order of their saves, so that every run takes the same branches.

import { platform } from "#platform";

import type { WorkflowHistory } from "./saved.js";

/** A step or a wait that the function has called. */
export interface WorkflowCall {
  kind: "step" | "wait";
  name: string;
  promise: Promise<unknown>;
  resolve: (value: unknown) => void;
  reject: (error: unknown) => void;
  isAwaited: boolean;
  /** Whether it is a step with a final error, or a child set that has timed out or has unsuccessful children. */
  hasFailed: boolean;
  /** The number of outcomes that were delivered before the call, and how many of them were errors or the ends of waits. */
  delivered: number;
  alarms: number;
}

/** A promise that reports when it is awaited. Its rejection is never unhandled: the function may await it much later. */
class WatchedPromise extends Promise<unknown> {
  static override readonly [Symbol.species] = Promise;
  readonly #onAwait: () => void;

  constructor(start: (resolve: (value: unknown) => void, reject: (error: unknown) => void) => void, onAwait: () => void) {
    super(start);
    this.#onAwait = onAwait;
    super.then(undefined, () => undefined);
  }

  override then<Value = unknown, Other = never>(
    onValue?: ((value: unknown) => Value | PromiseLike<Value>) | null, onError?: ((error: unknown) => Other | PromiseLike<Other>) | null,
  ): Promise<Value | Other> {
    this.#onAwait();
    return super.then(onValue, onError);
  }
}

/** Delivers one outcome per macrotask, whether it is replayed or new. */
export class Replay {
  /** All calls of this run, in order. */
  readonly calls: WorkflowCall[] = [];
  /** The calls whose outcomes aren't delivered. */
  readonly pending = new Set<WorkflowCall>();
  /** The steps and child sets that earlier runs have begun, by `keyOf`. */
  readonly #begun: string[];
  /** The positions of the saved outcomes, by `keyOf`. */
  readonly #positions: Map<string, number>;
  /** The outcomes to deliver, earliest first. */
  readonly #ready: { call: WorkflowCall; position: number; outcome: () => unknown }[] = [];
  readonly #onCaughtUp: (() => void)[] = [];
  readonly #reads = new Set<Promise<unknown>>();
  #latestReplayed = -1;
  #delivered = 0;
  #alarms = 0;
  #isYielding = false;
  #isStopped = false;

  constructor(history: WorkflowHistory) {
    this.#positions = new Map(history.order.map(([kind, name], position) => [keyOf({ kind, name }), position]));
    // `inline` doesn't send `children`.
    const sets = [...history.waits].filter(([, { children, value }]) => ["added", "unfinished"].every((count) => count in (Object(children ?? value) as object)));
    const steps = [...history.steps.keys(), ...history.errors.keys(), ...history.started].map((name) => ({ kind: "step", name }));
    this.#begun = [...steps, ...sets.map(([name]) => ({ kind: "wait", name }))].map(keyOf);
  }

  /** Records a call. Throws if it comes too late for its place in the order. */
  add(kind: WorkflowCall["kind"], name: string, onAwait: (call: WorkflowCall) => void): WorkflowCall {
    const call = { kind, name, isAwaited: false, hasFailed: false, delivered: this.#delivered, alarms: this.#alarms } as WorkflowCall;
    // A call that directly follows an outcome is never late: a deploy has put a new step before it, which was saved last.
    if (!this.#isYielding && this.#positionOf(call) < this.#latestReplayed) {
      throw new TypeError(`the ${kind} ${name} was called later than in an earlier run: outside steps, a workflow must await only its job's calls`);
    }
    call.promise = new WatchedPromise((resolve, reject) => { Object.assign(call, { resolve, reject }); }, () => { onAwait(call); });
    this.calls.push(call);
    this.pending.add(call);
    this.#yield();
    return call;
  }

  /** Queues a call's outcome: what `outcome` returns or throws. New outcomes must come in the order of their saves. */
  settle(call: WorkflowCall, outcome: () => unknown): void {
    const position = this.#positionOf(call);
    this.#ready.splice(this.#ready.findLastIndex((other) => other.position <= position) + 1, 0, { call, position, outcome });
    if (!this.#isYielding) this.#deliver();
  }

  /** Delivers nothing during a read of saved data, so that its duration can't change the order of outcomes. */
  during<Result>(read: Promise<Result>): Promise<Result> {
    this.#reads.add(read);
    this.#yield();
    return read.finally(() => this.#reads.delete(read));
  }

  /** Resolves when nothing is left to deliver, and the function has had a macrotask for its next calls. */
  caughtUp(): Promise<void> {
    return this.#isYielding ? new Promise((resolve) => this.#onCaughtUp.push(resolve)) : Promise.resolve();
  }

  /** Delivers nothing more, so the function's other branches stay at their current calls. */
  stop(): void {
    this.#isStopped = true;
  }

  /** The failed steps and child sets that an operator's retry may run again, because the function can't have acted on their failure. */
  forgettable(raised: string[]): string[] {
    const last = this.calls.at(-1);
    const called = new Set(this.calls.map(keyOf));
    // An earlier run may have got further than this one, and handled the error.
    const missed = [...this.#positions.keys(), ...this.#begun].filter((key) => !called.has(key));
    const furthest = Math.max(-1, ...missed.map((key) => this.#positions.get(key) ?? Infinity));
    return this.calls
      .filter((call) => call.hasFailed && call.alarms === last?.alarms && this.#positionOf(call) >= furthest)
      // A step that other values have overtaken may have lost a race.
      .filter((call) => call.delivered === last?.delivered || raised.includes(call.name))
      .map(({ name }) => name);
  }

  #positionOf(call: { kind: string; name: string }): number {
    return this.#positions.get(keyOf(call)) ?? Infinity;
  }

  #yield(): void {
    if (!this.#isYielding) platform.soon(this.#deliver);
    this.#isYielding = true;
  }

  readonly #deliver = (): void => {
    if (this.#reads.size > 0) {
      void Promise.allSettled(this.#reads).then(() => { platform.soon(this.#deliver); });
      return;
    }
    this.#isYielding = false;
    const next = this.#isStopped ? undefined : this.#ready.shift();
    if (next === undefined) {
      for (const resolve of this.#onCaughtUp.splice(0)) resolve();
      return;
    }
    const { call, position, outcome } = next;
    this.pending.delete(call);
    if (position < Infinity) this.#latestReplayed = Math.max(this.#latestReplayed, position);
    this.#delivered += 1;
    if (call.hasFailed || call.kind === "wait") this.#alarms += 1;
    this.#yield();
    try {
      call.resolve(outcome());
    } catch (error) {
      call.reject(error);
    }
  };
}

/** Such as `step charge`. Steps and waits may share a name. */
export function keyOf({ kind, name }: { kind: string; name: string }): string {
  return `${kind} ${name}`;
}
