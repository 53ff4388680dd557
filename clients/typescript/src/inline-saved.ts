// The server's side of steps, waits and messages, for `App.inline`.

import { ApiError, Refuse } from "./errors.js";
import type { InlineSet } from "./inline-children.js";
import type { PreviousFunctions } from "./inline-deploys.js";
import { InlinePath, type ProceedRequest } from "./inline-path.js";
import { InlineRuns } from "./inline-runs.js";
import type { Json } from "./json.js";
import { checkedJson } from "./options.js";
import type { Message, SavedWait, StepError } from "./saved.js";
import { now } from "./stopwatch.js";

/** A server's limits for one job. */
const NAMES_MAX = 1000;
const BYTES_MAX = 1 << 20;
/** The attempts of a step whose job has no limit. */
const STEP_ATTEMPTS = 25;

/** What a test sends to its jobs. */
export interface InlineInputs {
  /** The messages in the mailbox of every workflow, oldest first. */
  messages?: readonly (readonly [topic: string, value?: unknown])[];
  /**
   * Tests a deploy: the old functions of workflows, by the names of their tasks. The old function runs a job up to its end. The
   * current one must then replay that history and end, or `add` throws.
   */
  previous?: PreviousFunctions;
}

/** The fields of a save, a proceed, a wait, a message or a restart. */
interface Request extends ProceedRequest {
  save?: { step: string; value: Json };
  name?: string;
  value?: Json;
  sleep?: boolean;
  timeout_ms?: number;
  error?: StepError;
  topics?: string[];
  close?: boolean;
  topic?: string;
  key?: string;
}

/** What one job has saved. No time passes: a wait gets its message or its timeout at once. */
export class InlineSaved {
  /** The workflow's runs since its last restart. */
  runs = new InlineRuns();
  path = new InlinePath();
  /** Whether the previous function has run the job up to its end. */
  isDeployed = false;
  restarts = 0;
  /** How often a wait has released the workflow. */
  suspensions = 0;
  /** The child sets of a workflow or a batch, by name. */
  readonly sets = new Map<string, InlineSet>();
  readonly #job: { attempt: number; max_attempts: number };
  readonly #replays: boolean;
  readonly #steps = new Map<string, Json>();
  readonly #errors = new Map<string, StepError>();
  readonly #waits = new Map<string, SavedWait>();
  /** When a workflow's waits time out. Beside running steps, that takes real time. */
  readonly #deadlines = new Map<string, number>();
  /** The sleeps that have begun, and whether `wake` has ended them. */
  readonly #sleeps = new Map<string, boolean>();
  readonly #messages: Message[];
  readonly #keys = new Set<string | undefined>();
  #order: [string, string][] = [];
  #isClosed = false;
  #checkpoint: Json = null;
  #number = 0;
  #bytes = 0;

  /** With `replays`, each wait releases a workflow once. */
  constructor(job: { attempt: number; max_attempts: number }, { messages = [] }: InlineInputs, replays: boolean) {
    this.#job = job;
    this.#messages = messages.map(([topic, value = null]) => ({ topic, value: checkedJson(`the message ${topic}`, value) as Json }));
    this.#replays = replays;
  }

  /** Responds to a call of `/work/VERB`. */
  respond(verb: string, { name = "", value = null, ...request }: Request): object {
    if (verb === "save") return this.#save(value, request);
    if (verb === "proceed") return this.#proceed(request);
    if (verb === "wake") return this.#wake(name);
    if (verb === "wait") return this.#wait(name, request);
    if (verb === "send") return this.#send(value, request);
    if (verb === "restart") return this.#restart(value);
    return {
      steps: Object.fromEntries(this.#steps), waits: Object.fromEntries(this.#waits), errors: Object.fromEntries(this.#errors),
      checkpoint: this.#checkpoint, number: this.#number, order: this.#order, restarts: this.restarts,
      started: [...this.path.started], step_attempts: this.#stepAttempts,
    };
  }

  get #stepAttempts(): number {
    return Number.isInteger(this.#job.max_attempts) ? this.#job.max_attempts : STEP_ATTEMPTS;
  }

  #proceed({ save, ...request }: Request): object {
    if (save) this.#save(save.value, { step: save.step });
    return this.path.proceed(request, this.#stepAttempts);
  }

  #save(value: Json, { step, error }: Request): object {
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
    this.path.started.delete(step);
    if (error?.final !== false) this.#noteOutcome("step", step);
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
    for (const named of [this.#steps, this.#errors, this.#waits, this.#sleeps, this.#deadlines, this.sets]) named.clear();
    [this.#checkpoint, this.#number, this.#bytes] = [state, this.#number + 1, bytesOf(state)];
    [this.#order, this.#isClosed, this.runs, this.path] = [[], false, new InlineRuns(), new InlinePath()];
    this.restarts += 1;
    this.#job.attempt = 0;
    return {};
  }

  #wake(name: string): object {
    const isWoken = this.#sleeps.get(name);
    if (isWoken === true) return { duplicate: true };
    if (isWoken === undefined || this.#waits.has(name)) throw new ApiError({ error: `the job isn't in the sleep ${name}`, code: "wrong_state" });
    this.#sleeps.set(name, true);
    this.#deadlines.set(name, -Infinity);
    return { duplicate: false };
  }

  #wait(name: string, { sleep = false, timeout_ms: timeoutMs, keep_lease: keepsLease, topics, close = false }: Request): object {
    const set = this.sets.get(name);
    this.path.note("wait", name, set !== undefined);
    if (sleep && !this.#sleeps.has(name)) this.#sleeps.set(name, false);

    const deadline = this.#deadlines.get(name) ?? now() + (timeoutMs ?? Infinity);
    const releases = this.#replays && !keepsLease && deadline > -Infinity;
    this.#deadlines.set(name, releases ? -Infinity : deadline);
    if (releases) {
      this.suspensions += 1;
      this.#job.attempt -= 1;
      return { status: "waiting" };
    }

    const value = set?.hasEnded ? (set.value as unknown as Json) : this.#takeMessage(topics ?? []);
    if (value === undefined && keepsLease && now() < deadline) return { status: "waiting" };
    if (value === undefined && timeoutMs === undefined && !sleep) {
      const advice = topics ? `: add it inside \`app.inline(…, { messages: [[${JSON.stringify(topics[0])}, …]] })\`` : ` for ${name}`;
      throw new Refuse(`the job would wait forever${advice}`);
    }

    this.#grow(true, 0);
    const end: SavedWait = { status: value === undefined ? "timed_out" : "signalled", value: value ?? null, read: true };
    this.#waits.set(name, end);
    if (topics) this.#isClosed = close && value === undefined;
    this.path.note("wait", name, value !== undefined);
    this.#noteOutcome("wait", name);
    return end;
  }

  #takeMessage(topics: string[]): Message | undefined {
    const message = this.#messages.find(({ topic }) => topics.includes(topic));
    if (message === undefined) return undefined;
    this.#grow(false, bytesOf(message.value));
    this.#messages.splice(this.#messages.indexOf(message), 1);
    return message;
  }

  #noteOutcome(kind: string, name: string): void {
    this.#order.push([kind, name]);
    this.#job.attempt = 1;
  }

  #grow(isNewName: boolean, bytes: number): void {
    if (this.#steps.size + this.#errors.size + this.#waits.size + Number(isNewName) > NAMES_MAX || this.#bytes + bytes > BYTES_MAX) {
      const error = `a job can have at most ${NAMES_MAX} steps and waits, and ${BYTES_MAX} bytes of values`;
      throw new ApiError({ error, code: "payload_too_large" });
    }
    this.#bytes += bytes;
  }
}

function bytesOf(value: Json): number {
  return new TextEncoder().encode(JSON.stringify(value)).length;
}
