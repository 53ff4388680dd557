// The calls that read and save one attempt's steps, through outages and shortages.

import type { ChildItems, PageResponse } from "./child-items.js";
import { ApiError, isFull, OutcomeUnknown, Unreachable, type PauseOptions } from "./errors.js";
import { RESULT_MAX, type Json } from "./json.js";
import { pauseFields } from "./pauses.js";
import { PendingSaveCell } from "./pending-saves.js";
import { historyOf, type StepError, type WorkflowHistory } from "./saved.js";
import type { WaitRequest, WaitState } from "./step-calls.js";
import { now, pause } from "./stopwatch.js";
import { isTextWithin } from "./tags.js";

/** The pause after a call that failed or was refused in a shortage, ms. */
export const RETRY_DELAY = 500;
/** A call that takes this long causes a warning, ms. */
const WARNING_DELAY = 3000;
/** The longest delay of a step's retry, ms: 100 years. */
const DELAY_MAX = 100 * 365 * 86_400_000;

export const STOPPING = "the worker was stopping";

type Fields = Record<string, unknown>;

/** What steps need of their job. */
export interface StepHost {
  id: string;
  token: number;
  hasShare: boolean;
  /** The attempt's time limit, or `Infinity`. */
  runMaxMs: number;
  call: (method: string, path: string, body?: Fields) => Promise<Fields>;
  /** Makes a call that may release the job, and suspends the attempt if `hasReleased` says so. */
  suspendBy: (call: () => Promise<Fields>, hasReleased: (response: Fields) => boolean) => Promise<Fields>;
  isHeld: () => boolean;
  /** Throws unless the job is still held. */
  checkHeld: () => void;
  /** Whether the job is to be released, because its worker stops. */
  isDraining: () => boolean;
  /** Has the heartbeater send a pending save if the event loop is blocked. */
  backUp: (cell: Int32Array) => void;
  onLost: (isCancelled: boolean) => void;
  /** Ends the attempt of a job that has failed permanently. */
  onFailed: (error: string) => never;
  warn: (rest: string) => void;
  /** Hides the access token in a text. */
  masked: (text: string) => string;
}

/** A step, a checkpoint, or the call that saves a workflow's error or wait. Values are JSON texts, which the function can't change. */
type Entry = { kind: "step"; name: string; json: string } | { kind: "checkpoint"; json: string } | { kind: "outcome"; verb: string; body: Fields };

/** Saves values in their order, one call at a time. In a shortage it keeps them, and tries again at later saves. */
export class StepStore {
  /** Whether a server may have applied a save or a wait of this attempt. */
  hasWritten = false;
  /** Whether an outcome of this attempt is saved. That resets a workflow's attempts. */
  hasAdvanced = false;
  readonly #host: StepHost;
  /** The field of that name in calls. */
  readonly #workflow: true | undefined;
  #loaded: Promise<WorkflowHistory> | undefined;
  #unsaved: Entry[] = [];
  /** A step's value that the function has got before its save. Nothing else is unsaved then. */
  #pending: (Entry & { kind: "step" }) | undefined;
  readonly #backup = new PendingSaveCell();
  /** Whether the attempt is marked as `unsaved`: if it is lost, the job fails instead of taking another branch. */
  #isMarked = false;
  #retryAt = 0;
  #hasWarned = false;

  constructor(host: StepHost, isWorkflow: boolean) {
    this.#host = host;
    this.#workflow = isWorkflow || undefined;
  }

  /** Whether a value is pending, or a shortage has left something unsaved. */
  get hasUnsaved(): boolean {
    return this.hasPending || this.#unsaved.length > 0 || this.#isMarked;
  }

  get hasPending(): boolean {
    return this.#pending !== undefined;
  }

  /** What earlier attempts have saved. Only the first call reads it. */
  load(): Promise<WorkflowHistory> {
    return (this.#loaded ??= this.#read());
  }

  /** Saves what is unsaved, and then this entry. Just after a rejection, it only tries if that is urgent. */
  async save(entry?: Entry, isUrgent = this.#workflow && !this.#isMarked): Promise<void> {
    this.#host.checkHeld();
    const pending = this.#takePending();
    if (pending) this.#unsaved.push(pending);
    if (entry?.kind === "checkpoint" && !isTextWithin(entry.json, RESULT_MAX)) await this.#fail(`a checkpoint has more than ${RESULT_MAX} bytes`);
    if (entry?.kind === "checkpoint") this.#unsaved = this.#unsaved.filter(({ kind }) => kind !== "checkpoint");
    if (entry) this.#unsaved.push(entry);
    while (this.#unsaved.length > 0 && (isUrgent || now() >= this.#retryAt)) {
      const next = this.#unsaved.shift() as Entry;
      if ((await this.#send(next)) === undefined) {
        this.#unsaved.unshift(next);
        break;
      }
      this.hasAdvanced = true;
    }
    const unsaved = this.#unsaved.length > 0;
    if (!this.#workflow || unsaved === this.#isMarked) return;
    await this.#retry(() => this.#post("start", { unsaved }));
    this.#isMarked = unsaved;
  }

  /** Keeps a step's value for the next `proceed` or `save`. Returns false if it must be saved at once. */
  defer(name: string, json: string): boolean {
    if (this.hasUnsaved) return false;
    const { id, token } = this.#host;
    this.#host.checkHeld();
    this.#pending = { kind: "step", name, json };
    this.hasWritten = true;

    const fields = JSON.stringify({ work_id: id, token, step: name, workflow: true });
    const cell = this.#backup.put(`${fields.slice(0, -1)},"value":${json}}`);
    if (cell) this.#host.backUp(cell);
    return true;
  }

  /** Asks whether the run may go on, and saves the pending value with the same request. Throws if the server stops the job. */
  async proceed(request: Fields, keepsLease: boolean): Promise<Fields> {
    const isStop = ({ status }: Fields): boolean => status === "stopped";
    const post = (save?: Fields): Promise<Fields> => this.#post("proceed", { ...request, keep_lease: keepsLease || undefined, save });
    const ask = keepsLease ? post : (save?: Fields): Promise<Fields> => this.#host.suspendBy(() => post(save), isStop);
    const response = (await this.#askWithPending(ask)) ?? (await this.#withinLimits(ask));
    if (!isStop(response)) return response;

    this.#host.warn(`has stopped: ${String(response["reason"])}`);
    if (keepsLease) await this.#host.suspendBy(() => Promise.resolve(response), isStop);
    this.#host.checkHeld();
    return response;
  }

  /** Saves an error that isn't final. Returns the time until the step's retry, or `undefined` in a shortage. */
  async saveRetry(step: string, error: StepError, afterMs: number | undefined): Promise<number | undefined> {
    const body = { step, workflow: true, error: { ...error, retry_in_ms: afterMs && Math.min(Math.ceil(afterMs), DELAY_MAX) } };
    const response = await this.#write(() => this.#post("save", body));
    return response && Number(response["retry_in_ms"] ?? 0);
  }

  /** Returns a wait's state, or `undefined` if a shortage refuses it. Throws if the job is released to wait, until `wakeAt` at most. */
  async wait({ name, deadline, sleep, topics, close }: WaitRequest, keepsLease: boolean, wakeAt = Infinity): Promise<WaitState | undefined> {
    const request = { name, sleep, topics, close };
    const body = { ...request, workflow: true, timeout_ms: msUntil(deadline), wake_in_ms: msUntil(wakeAt), keep_lease: keepsLease || undefined };
    const post = (): Promise<Fields> => this.#post("wait", body);
    const state = await this.#write(keepsLease ? post : () => this.#host.suspendBy(post, ({ status }) => status === "waiting"));
    this.#host.checkHeld();
    if (state !== undefined && state["status"] !== "waiting") {
      this.hasAdvanced = true;
      // The repeated call moves the wait behind the outcomes that are saved late.
      if (this.#isMarked) this.#unsaved.push({ kind: "outcome", verb: "wait", body });
    }
    return state as WaitState | undefined;
  }

  /** Sends a page of a child set. Returns the error if a queue or the cluster is full, and `undefined` while something is unsaved. */
  async addChildren(name: string, items: ChildItems, offset: number | undefined): Promise<PageResponse | ApiError | undefined> {
    const send = (from?: number): Promise<Fields | ApiError> => this.#writeUnlessFull(() => items.send(from, (page) => this.#post("children", { name, ...page })));
    if (this.hasUnsaved) {
      // In a shortage, the server accepts the saves of a job that has an unread set.
      await send();
      await this.save(undefined, true);
    }
    return this.hasUnsaved ? undefined : ((await send(offset)) as PageResponse | ApiError);
  }

  /** Reads a page of the outcomes of a child set. */
  readChildren(name: string, query: URLSearchParams): Promise<Fields> {
    const { id, token, call } = this.#host;
    return this.#retry(() => call("GET", `/work/children/${encodeURIComponent(id)}?name=${encodeURIComponent(name)}&token=${token}&${query.toString()}`));
  }

  /** Releases the job until this time, and throws. */
  async release(reason: string, until = 0, pauses: PauseOptions = {}, unstarted?: true): Promise<void> {
    const post = (): Promise<Fields> => this.#post("release", { reason, delay_ms: msUntil(until), ...pauseFields(pauses), unstarted });
    await this.#retry(() => this.#host.suspendBy(post, () => true));
    this.#host.checkHeld();
  }

  /** Restarts the job, and throws. Returns only in a shortage. */
  async restart(json: string): Promise<void> {
    await this.#write(() => this.#host.suspendBy(() => this.#post("restart", { value: JSON.parse(json) }), () => true));
    this.#host.checkHeld();
  }

  async #read(): Promise<WorkflowHistory> {
    const { id, token, call } = this.#host;
    const path = `/work/saved/${encodeURIComponent(id)}?token=${token}${this.#workflow ? "&workflow=true&messages=true" : ""}`;
    return historyOf(await this.#retry(() => call("GET", path)), now());
  }

  #takePending(): (Entry & { kind: "step" }) | undefined {
    const pending = this.#pending;
    this.#pending = undefined;
    this.#backup.take();
    return pending;
  }

  /** Returns `undefined` if no value is pending, or if a shortage has left it unsaved. */
  async #askWithPending(ask: (save: Fields) => Promise<Fields>): Promise<Fields | undefined> {
    const pending = this.#takePending();
    if (pending === undefined) return undefined;

    const response = await this.#write(() => ask({ step: pending.name, value: JSON.parse(pending.json) }));
    if (response === undefined) await this.save(pending, false);
    else this.hasAdvanced = true;
    return response;
  }

  /** Returns `undefined` in a shortage. */
  async #send(entry: Entry): Promise<object | undefined> {
    if (entry.kind === "outcome") return this.#write(() => this.#post(entry.verb, entry.body));
    const value = JSON.parse(entry.json) as Json;
    if (entry.kind === "step") return this.#write(() => this.#post("save", { step: entry.name, value, workflow: true }));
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

  /** Returns `undefined` in a shortage. */
  async #write(call: () => Promise<Fields>): Promise<Fields | undefined> {
    const response = await this.#writeUnlessFull(call);
    if (!(response instanceof ApiError)) return response;
    if (this.#retryAt === 0) this.#host.warn(`can't save its steps yet, and continues running: ${response.message}`);
    this.#retryAt = now() + RETRY_DELAY;
    return undefined;
  }

  /** Returns the error if there is no space. */
  async #writeUnlessFull(call: () => Promise<Fields>): Promise<Fields | ApiError> {
    this.hasWritten = true;
    try {
      return await this.#withinLimits(call, isFull);
    } catch (error) {
      if (error instanceof ApiError && isFull(error)) return error;
      throw error;
    }
  }

  /** Makes a call like `#retry`. Beyond the limits, the job fails permanently. */
  async #withinLimits(call: () => Promise<Fields>, isFinal?: (error: ApiError) => boolean): Promise<Fields> {
    try {
      return await this.#retry(call, isFinal);
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      if (error.details["job_failed"] === true) this.#host.onFailed(error.message);
      if (error.code === "payload_too_large") await this.#fail(error.message);
      throw error;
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
      if (!this.#hasWarned) this.#host.warn("can't read or save its steps; retrying");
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

function msUntil(time: number): number | undefined {
  return time < Infinity ? Math.max(Math.ceil(time - now()), 0) : undefined;
}
