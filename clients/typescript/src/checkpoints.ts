// The checkpoints of one attempt.

import { checkedJson } from "./options.js";
import { STOPPING, type StepHost, type StepStore } from "./step-store.js";

/** Saves checkpoints in the order of their calls. A drain releases the job after a checkpoint. */
export class Checkpoints {
  readonly store: StepStore;
  readonly #host: StepHost;
  /** This attempt's last checkpoint, as JSON. */
  #last: string | undefined;
  #lastSave: Promise<unknown> = Promise.resolve();
  #openSaves = 0;
  #isFailing = false;

  constructor(host: StepHost, store: StepStore) {
    this.#host = host;
    this.store = store;
  }

  async save(value: unknown): Promise<void> {
    const json = JSON.stringify(checkedJson("checkpoint", value ?? null));
    this.#openSaves += 1;
    const saving = this.#lastSave.then(() => this.#send(json));
    this.#lastSave = saving.catch(() => undefined);
    await saving;
  }

  async last(): Promise<unknown> {
    this.#host.checkHeld();
    const { checkpoint, number } = await this.store.load();
    const json = this.#last ?? (number === 0 ? undefined : JSON.stringify(checkpoint));
    return json === undefined ? undefined : JSON.parse(json);
  }

  /** Lets the open saves of a function that has thrown finish. They no longer release the job, which would hide the failure. */
  async beforeFailure(): Promise<void> {
    this.#isFailing = true;
    await this.#lastSave;
  }

  async #send(json: string): Promise<void> {
    await this.store.save({ kind: "checkpoint", json }).finally(() => { this.#openSaves -= 1; });
    this.#last = json;

    const isSaved = this.#openSaves === 0 && !this.store.hasUnsaved;
    if (isSaved && this.#host.isDraining() && !this.#isFailing) await this.store.release(STOPPING);
  }
}
