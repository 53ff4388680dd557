// The server's side of steps, waits, signals and messages, for `App.inline`.

import { ApiError, Refuse } from "./errors.js";
import type { InlineSet } from "./inline-children.js";
import { InlineRuns } from "./inline-runs.js";
import type { Json } from "./json.js";
import { checkedJson } from "./options.js";
import type { Message, SavedWait, StepError } from "./saved.js";
import { now } from "./stopwatch.js";

/** A server's limits for one job. */
const NAMES_MAX = 1000;
const BYTES_MAX = 1 << 20;
/** The attempts of a step whose job has no limit. */
const STEP_ATTEMPTS = 3;

/** What a test sends to its jobs. */
export interface InlineInputs {
  /** The signals that every job gets when it waits for them, by name. Other waits time out at once. */
  signals?: Record<string, unknown>;
  /** The messages in the mailbox of every workflow, oldest first. */
  messages?: readonly (readonly [topic: string, value?: unknown])[];
}

/** The fields of a save, a wait, a signal, a message or a restart. */
interface Request {
  step?: string;
  name?: string;
  value?: Json;
  sleep?: boolean;
  timeout_ms?: number;
  keep_lease?: boolean;
  workflow?: boolean;
  error?: StepError;
  topics?: string[];
  close?: boolean;
  topic?: string;
  key?: string;
}

/** What one job has saved. No time passes: a wait gets its signal or its timeout at once. */
export class InlineSaved {
  /** The workflow's runs since its last restart. */
  runs = new InlineRuns();
  restarts = 0;
  /** How often a wait has released the workflow. */
  suspensions = 0;
  /** The child sets of a workflow or a batch, by name. */
  readonly sets = new Map<string, InlineSet>();
  readonly #job: { attempt: number; max_attempts: number };
  readonly #signals: Record<string, unknown>;
  readonly #replays: boolean;
  readonly #steps = new Map<string, Json>();
  readonly #errors = new Map<string, StepError>();
  readonly #waits = new Map<string, SavedWait>();
  /** When a workflow's waits time out. Beside running steps, that takes real time. */
  readonly #deadlines = new Map<string, number>();
  readonly #messages: Message[];
  readonly #keys = new Set<string | undefined>();
  #order: [string, string][] = [];
  #isClosed = false;
  #checkpoint: Json = null;
  #number = 0;
  #bytes = 0;

  /** With `replays`, each wait releases a workflow once. */
  constructor(job: { attempt: number; max_attempts: number }, { signals = {}, messages = [] }: InlineInputs, replays: boolean) {
    this.#job = job;
    this.#signals = signals;
    this.#messages = messages.map(([topic, value = null]) => ({ topic, value: checkedJson(`the message ${topic}`, value) as Json }));
    this.#replays = replays;
  }

  /** Responds to a call of `/work/VERB`. */
  respond(verb: string, { name = "", value = null, ...request }: Request): object {
    if (verb === "save") return this.#save(value, request);
    if (verb === "signal") return this.#signal(name, value);
    if (verb === "wait") return this.#wait(name, request);
    if (verb === "send") return this.#send(value, request);
    if (verb === "restart") return this.#restart(value);
    const limit = this.#job.max_attempts;
    return {
      steps: Object.fromEntries(this.#steps), waits: Object.fromEntries(this.#waits), errors: Object.fromEntries(this.#errors),
      checkpoint: this.#checkpoint, number: this.#number, order: this.#order, restarts: this.restarts,
      step_attempts: Number.isInteger(limit) ? limit : STEP_ATTEMPTS,
    };
  }

  #save(value: Json, { step, error, workflow }: Request): object {
    if (step === undefined) {
      this.#grow(false, bytesOf(value) - (this.#number > 0 ? bytesOf(this.#checkpoint) : 0));
      [this.#checkpoint, this.#number] = [value, this.#number + 1];
      return {};
    }
    const earlier = this.#errors.get(step);
    this.#errors.delete(step);
    this.#grow(true, bytesOf(error?.message ?? value) - (earlier ? bytesOf(earlier.message) : 0));
    if (error) this.#errors.set(step, { ...error, retry_in_ms: 0 });
    else this.#steps.set(step, value);
    if (workflow && error?.final !== false) this.#noteOutcome("step", step);
    return {};
  }

  #send(value: Json, { topic = "", key }: Request): object {
    if (this.#keys.has(key)) return { duplicate: true };
    if (this.#isClosed) throw new ApiError({ error: "the job has closed its mailbox", code: "wrong_state" });
    this.#keys.add(key);
    this.#messages.push({ topic, value });
    return {};
  }

  #restart(state: Json): object {
    for (const named of [this.#steps, this.#errors, this.#deadlines, this.sets]) named.clear();
    for (const [name, { read }] of this.#waits) if (read) this.#waits.delete(name);
    [this.#checkpoint, this.#number, this.#bytes] = [state, this.#number + 1, bytesOf(state)];
    [this.#order, this.#isClosed, this.runs] = [[], false, new InlineRuns()];
    this.restarts += 1;
    this.#job.attempt = 0;
    return {};
  }

  #signal(name: string, value: Json): object {
    const known = this.#waits.get(name);
    if (known === undefined) {
      this.#grow(true, 0);
      this.#waits.set(name, { status: "signalled", value, read: false });
    } else if (known.status === "timed_out") throw new ApiError({ error: `the wait for ${name} has timed out`, code: "wrong_state" });
    else if (JSON.stringify(known.value) !== JSON.stringify(value)) {
      throw new ApiError({ error: `the job already has the signal ${name} with another value`, code: "id_conflict" });
    }
    return {};
  }

  #wait(name: string, { sleep = false, timeout_ms: timeoutMs, keep_lease: keepsLease, workflow, topics, close = false }: Request): object {
    const deadline = this.#deadlines.get(name) ?? now() + (timeoutMs ?? Infinity);
    const releases = workflow && this.#replays && !keepsLease && deadline > -Infinity;
    this.#deadlines.set(name, releases ? -Infinity : deadline);
    if (releases) {
      this.suspensions += 1;
      this.#job.attempt -= 1;
      return { status: "waiting" };
    }
    const set = this.sets.get(name);
    if (topics) this.#receive(name, topics);
    else if (set?.hasEnded) this.#signal(name, set.value as unknown as Json);
    else if (!this.#waits.has(name) && Object.hasOwn(this.#signals, name)) this.#signal(name, (this.#signals[name] ?? null) as Json);
    const known = this.#waits.get(name);
    if (known === undefined && workflow && keepsLease && now() < deadline) return { status: "waiting" };
    if (known === undefined && timeoutMs === undefined && !sleep) {
      const option = topics ? `messages: [[${JSON.stringify(topics[0])}, …]]` : `signals: { ${JSON.stringify(name)}: … }`;
      throw new Refuse(`the job would wait forever: add it inside \`app.inline(…, { ${option} })\``);
    }
    this.#grow(known === undefined, 0);
    const end: SavedWait = { status: "timed_out", value: null, ...known, read: true };
    this.#waits.set(name, end);
    if (topics) this.#isClosed = close && known === undefined;
    if (workflow) this.#noteOutcome("wait", name);
    return end;
  }

  #receive(name: string, topics: string[]): void {
    const message = this.#messages.find(({ topic }) => topics.includes(topic));
    if (message === undefined) return;
    this.#grow(false, bytesOf(message.value));
    this.#signal(name, message);
    this.#messages.splice(this.#messages.indexOf(message), 1);
  }

  #noteOutcome(kind: string, name: string): void {
    this.#order.push([kind, name]);
    this.#job.attempt = 1;
  }

  #grow(isNewName: boolean, bytes: number): void {
    if (this.#steps.size + this.#errors.size + this.#waits.size + Number(isNewName) > NAMES_MAX || this.#bytes + bytes > BYTES_MAX) {
      const error = `a job can have at most ${NAMES_MAX} steps, sleeps and signals, and ${BYTES_MAX} bytes of values`;
      throw new ApiError({ error, code: "payload_too_large" });
    }
    this.#bytes += bytes;
  }
}

function bytesOf(value: Json): number {
  return new TextEncoder().encode(JSON.stringify(value)).length;
}
