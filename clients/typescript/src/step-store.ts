// The calls that read and save one attempt's steps, through outages and shortages.

import { ApiError, isShortage, OutcomeUnknown, Unreachable } from "./errors.js";
import { RESULT_MAX, type Json } from "./json.js";
import { savedOf, type Saved, type SavedWait } from "./saved.js";
import { now, pause } from "./stopwatch.js";
import { isTextWithin } from "./tags.js";

/** The pause after a call that failed or was refused in a shortage, ms. */
const RETRY_DELAY = 500;
/** A call that takes this long causes a warning, ms. */
const WARNING_DELAY = 3000;

type Fields = Record<string, unknown>;

/** What steps need of their job. */
export interface StepHost {
  id: string;
  token: number;
  call: (method: string, path: string, body?: Fields) => Promise<Fields>;
  /** Makes a call that may release the job, and suspends the attempt if `hasReleased` says so. */
  suspendBy: (call: () => Promise<Fields>, hasReleased: (response: Fields) => boolean) => Promise<Fields>;
  /** Throws unless the job is still held. */
  checkHeld: () => void;
  /** Whether the job is to be released, because its worker stops. */
  isDraining: () => boolean;
  onLost: (isCancelled: boolean) => void;
  /** Ends the attempt of a job that has failed permanently. */
  onFailed: (error: string) => never;
  warn: (rest: string) => void;
}

/** A step or a checkpoint. Values are JSON texts, which the function can't change. */
type Entry = { kind: "step"; name: string; json: string } | { kind: "checkpoint"; json: string };

/** Saves values in their order. In a shortage it keeps them, and tries again at later saves. */
export class StepStore {
  /** Whether a server may have applied a save or a wait of this attempt. */
  hasWritten = false;
  readonly #host: StepHost;
  #loaded: Promise<Saved> | undefined;
  #unsaved: Entry[] = [];
  #lastSave: Promise<unknown> = Promise.resolve();
  #retryAt = 0;
  #hasWarned = false;

  constructor(host: StepHost) {
    this.#host = host;
  }

  /** What earlier attempts have saved. Only the first call reads it. */
  load(): Promise<Saved> {
    return (this.#loaded ??= this.#read());
  }

  /** Saves what is unsaved, and then this entry. Returns false if a shortage has left something unsaved. */
  save(entry?: Entry): Promise<boolean> {
    const saving = this.#lastSave.then(() => this.#flush(entry));
    this.#lastSave = saving.catch(() => undefined);
    return saving;
  }

  /** Returns a wait's state, or `undefined` if a shortage refuses it. Throws if the job is released to wait. */
  async wait(name: string, sleep: boolean, timeoutMs: number, keepsLease: boolean): Promise<Omit<SavedWait, "read"> | undefined> {
    const body = { name, ...(sleep && { sleep }), ...(timeoutMs < Infinity && { timeout_ms: Math.max(Math.ceil(timeoutMs), 0) }) };
    const response = await this.#write(() => keepsLease
      ? this.#post("wait", { ...body, keep_lease: true })
      : this.#host.suspendBy(() => this.#post("wait", body), ({ status }) => status === "waiting"));
    this.#host.checkHeld();
    return response as SavedWait | undefined;
  }

  /** Releases the job for another worker, and throws. */
  async release(): Promise<void> {
    await this.#retry(() => this.#host.suspendBy(() => this.#post("release", { reason: "the worker was stopping" }), () => true));
    this.#host.checkHeld();
  }

  async #read(): Promise<Saved> {
    const { id, token, call } = this.#host;
    return savedOf(await this.#retry(() => call("GET", `/work/saved/${encodeURIComponent(id)}?token=${token}`)));
  }

  async #flush(entry: Entry | undefined): Promise<boolean> {
    this.#host.checkHeld();
    if (entry && !isTextWithin(entry.json, RESULT_MAX)) {
      await this.#fail(`${entry.kind === "step" ? `the step ${entry.name}` : "a checkpoint"} has more than ${RESULT_MAX} bytes`);
    }
    if (entry?.kind === "checkpoint") this.#unsaved = this.#unsaved.filter(({ kind }) => kind !== "checkpoint");
    if (entry) this.#unsaved.push(entry);
    while (this.#unsaved.length > 0 && now() >= this.#retryAt) {
      const next = this.#unsaved.shift() as Entry;
      if ((await this.#send(next)) === undefined) this.#unsaved.unshift(next);
    }
    return this.#unsaved.length === 0;
  }

  /** Returns `undefined` in a shortage. */
  async #send(entry: Entry): Promise<object | undefined> {
    const value = JSON.parse(entry.json) as Json;
    if (entry.kind === "step") return this.#write(() => this.#post("save", { step: entry.name, value }));
    const saved = await this.load();
    try {
      const response = await this.#write(() => this.#post("save", { number: saved.number + 1, value }));
      if (response !== undefined) saved.number += 1;
      return response;
    } catch (error) {
      // An earlier checkpoint was saved, though its response was lost.
      const number = error instanceof ApiError && error.details["number"];
      if (typeof number !== "number" || number === saved.number) throw error;
      saved.number = number;
      return this.#send(entry);
    }
  }

  /** Returns `undefined` in a shortage. Beyond the limits, the job fails permanently. */
  async #write(call: () => Promise<Fields>): Promise<Fields | undefined> {
    this.hasWritten = true;
    try {
      return await this.#retry(call, isShortage);
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      if (error.details["job_failed"] === true) this.#host.onFailed(error.message);
      if (error.code === "payload_too_large") await this.#fail(error.message);
      if (!isShortage(error)) throw error;
      if (this.#retryAt === 0) this.#host.warn(`runs on, and saves its work later: ${error.message}`);
      this.#retryAt = now() + RETRY_DELAY;
      return undefined;
    }
  }

  async #fail(reason: string): Promise<void> {
    const error = `it can't save its work: ${reason}`;
    await this.#retry(() => this.#post("fail", { error, retry: false }));
    this.#host.onFailed(error);
  }

  #post(verb: string, body: Fields): Promise<Fields> {
    return this.#host.call("POST", `/work/${verb}`, { work_id: this.#host.id, token: this.#host.token, ...body });
  }

  /** Repeats a call after transient errors, for as long as the lease holds. */
  async #retry(call: () => Promise<Fields>, isFinal?: (error: ApiError) => boolean): Promise<Fields> {
    const timer = setTimeout(() => {
      if (!this.#hasWarned) this.#host.warn("can't read or save its steps for now, and keeps trying");
      this.#hasWarned = true;
    }, WARNING_DELAY);
    return this.#repeat(call, isFinal).finally(() => { clearTimeout(timer); });
  }

  async #repeat(call: () => Promise<Fields>, isFinal?: (error: ApiError) => boolean): Promise<Fields> {
    for (;;) {
      this.#host.checkHeld();
      try {
        return await call();
      } catch (error) {
        if (error instanceof ApiError) {
          const { code, details, retryable } = error;
          if (code === "not_found" && "path" in details) {
            throw new ApiError({ code, details, error: "steps, checkpoints and waits need servers of 0.5 or later, with log version 7" });
          }
          if (code === "stale_token") this.#host.onLost(details["state"] === "cancelled");
          // After `unauthorized`, the token's file may get another token.
          else if (isFinal?.(error) === true || !(retryable || code === "unauthorized")) throw error;
        } else if (!(error instanceof Unreachable || error instanceof OutcomeUnknown)) throw error;
      }
      this.#host.checkHeld();
      await pause(RETRY_DELAY);
    }
  }
}
