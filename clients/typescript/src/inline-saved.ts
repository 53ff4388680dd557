// The server's side of steps, waits and signals, for `App.inline`.

import { ApiError, Refuse } from "./errors.js";
import type { Json } from "./json.js";
import type { SavedWait } from "./saved.js";

/** A server's limits for one job. */
const NAMES_MAX = 1000;
const BYTES_MAX = 1 << 20;

/** The fields of a save, a wait or a signal. */
interface Request {
  step?: string;
  name?: string;
  value?: Json;
  sleep?: boolean;
  timeout_ms?: number;
}

/** What one job has saved. No time passes: a wait gets its signal or its timeout at once. */
export class InlineSaved {
  readonly #signals: Record<string, unknown>;
  readonly #steps = new Map<string, Json>();
  readonly #waits = new Map<string, SavedWait>();
  #checkpoint: Json = null;
  #number = 0;
  #bytes = 0;

  constructor(signals: Record<string, unknown>) {
    this.#signals = signals;
  }

  /** Responds to a call of `/work/VERB`. */
  respond(verb: string, { step, name = "", value = null, ...wait }: Request): object {
    if (verb === "save") return this.#save(step, value);
    if (verb === "signal") return this.#signal(name, value);
    if (verb === "wait") return this.#wait(name, wait);
    return { steps: Object.fromEntries(this.#steps), waits: Object.fromEntries(this.#waits), checkpoint: this.#checkpoint, number: this.#number };
  }

  #save(step: string | undefined, value: Json): object {
    this.#grow(step !== undefined, bytesOf(value) - (step === undefined && this.#number > 0 ? bytesOf(this.#checkpoint) : 0));
    if (step === undefined) [this.#checkpoint, this.#number] = [value, this.#number + 1];
    else this.#steps.set(step, value);
    return {};
  }

  #signal(name: string, value: Json): object {
    const known = this.#waits.get(name);
    if (known === undefined) {
      this.#grow(true, bytesOf(value));
      this.#waits.set(name, { status: "signalled", value, read: false });
    } else if (known.status === "timed_out") throw new ApiError({ error: `the wait for ${name} has timed out`, code: "wrong_state" });
    else if (JSON.stringify(known.value) !== JSON.stringify(value)) {
      throw new ApiError({ error: `the job already has the signal ${name} with another value`, code: "id_conflict" });
    }
    return {};
  }

  #wait(name: string, { sleep = false, timeout_ms: timeoutMs }: Request): SavedWait {
    if (!this.#waits.has(name) && Object.hasOwn(this.#signals, name)) this.#signal(name, (this.#signals[name] ?? null) as Json);
    const known = this.#waits.get(name);
    if (known === undefined && timeoutMs === undefined && !sleep) {
      throw new Refuse(`the job would wait forever: add it inside \`app.inline(…, { signals: { ${JSON.stringify(name)}: … } })\``);
    }
    this.#grow(known === undefined, 0);
    const end: SavedWait = { status: "timed_out", value: null, ...known, read: true };
    this.#waits.set(name, end);
    return end;
  }

  #grow(isNewName: boolean, bytes: number): void {
    if (this.#steps.size + this.#waits.size + Number(isNewName) > NAMES_MAX || this.#bytes + bytes > BYTES_MAX) {
      const error = `a job can have at most ${NAMES_MAX} steps, sleeps and signals, and ${BYTES_MAX} bytes of values`;
      throw new ApiError({ error, code: "payload_too_large" });
    }
    this.#bytes += bytes;
  }
}

function bytesOf(value: Json): number {
  return new TextEncoder().encode(JSON.stringify(value)).length;
}
