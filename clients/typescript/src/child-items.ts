// The jobs of a child set or a batch, checked and encoded before the first page is sent.

import { platform } from "#platform";

import { ApiError } from "./errors.js";
import { withOptionNames } from "./field-names.js";
import { asSent, type JobOptions, type NewJob, type RawJob } from "./jobs.js";
import { fittedTags, ordinaryTags, PARENT_TAG, tagsMaxOf } from "./tags.js";
import type { Tracer } from "./tracer.js";
import { sortedJson } from "./unique.js";

const ITEMS_MAX = 1_000_000;
/** A page ends after this many items, or once it has this many characters. A server takes 8 MiB. */
const PAGE_ITEMS_MAX = 1000;
const PAGE_LENGTH_MAX = 1 << 20;
/** The fields that a child can't have, and the way out. */
const FORBIDDEN = {
  work_id: "`id`: remove it, because the server generates the ids",
  unique: "`unique`: clear it with `task.job(input, { unique: false })`",
  group: "`group`: clear it with `task.job(input, { group: false })`",
  depends_on: "`dependsOn`: remove it, and add these jobs after their dependencies have finished",
};

declare const RESULT: unique symbol;

/** A job that produces a `Result`: `task.job(input)`, or a plain `{ type, payload, ...options }`. */
export type ChildJob<Result> = NewJob & { readonly [RESULT]?: Result };

/** The options of `Task.job`. `group: false` turns off the task's group. */
export type TaskJobOptions = Omit<JobOptions, "type" | "group"> & { group?: string | false };

/** Applies `group: false`. */
export function withoutFalseGroup<Options extends TaskJobOptions>(options: Options): Options & { group?: string } {
  if (options.group === false) delete options.group;
  return options as Options & { group?: string };
}

/** The response to a page. The next one starts at `added`. */
export interface PageResponse {
  total: number;
  added: number;
}

/** Keeps jobs as JSON texts, so that a million fit in memory. */
export class ChildItems {
  readonly #items: string[] = [];
  readonly #tracer: Tracer | undefined;
  readonly #isBatch: boolean;
  readonly #hash: ReturnType<typeof platform.newHash> | undefined;
  #digest: Promise<string | undefined> | undefined;
  /** The first item's queue. */
  queue: string | undefined;

  /** A `call` has no digest, so a repeat may have another job. Only that of a batch covers the queues, which a deploy may change. */
  constructor(tracer: Tracer | undefined, kind: "call" | "gather" | "batch") {
    this.#tracer = tracer;
    this.#isBatch = kind === "batch";
    this.#hash = kind === "call" ? undefined : platform.newHash();
  }

  get total(): number {
    return this.#items.length;
  }

  /** Throws for a job that can't be a child. */
  add(job: NewJob): void {
    if (Object(job) !== job || "then" in job) throw new TypeError(`item ${this.total} isn't a job: pass \`task.job(input)\` or \`{ type, payload }\``);
    if (this.total === ITEMS_MAX) throw new TypeError(`a gather or batch has at most ${ITEMS_MAX} jobs: split it, or let its children gather jobs`);
    const { payload, ...options } = job;
    const item = asSent(payload, options) as RawJob;
    const type = options.type ?? "default";
    for (const [field, advice] of Object.entries(FORBIDDEN)) {
      if (item[field] != null) throw new TypeError(`item ${this.total} (${type}) is a child job, so it can't have ${advice}`);
    }
    this.#tracer?.tag?.(item);
    if (item["tags"] != null) {
      const tags = { ...item["tags"], [PARENT_TAG]: undefined };
      const tagsMax = tagsMaxOf(item) - 1;
      if (ordinaryTags(tags).length > tagsMax) throw new TypeError(`item ${this.total} (${type}) is a child job, so it can have at most ${tagsMax} tags`);
      item["tags"] = fittedTags(tags, tagsMax);
    }
    if (this.total === 0) this.queue = options.queue;
    this.#items.push(JSON.stringify(item));
    this.#hash?.update(`${type}\n${sortedJson(JSON.parse(JSON.stringify(item["payload"])))}\n${this.#isBatch ? (options.queue ?? "default") : ""}`);
  }

  /** Identifies the types and payloads. No job may be added afterwards. */
  digest(): Promise<string | undefined> {
    return (this.#digest ??= Promise.resolve(this.#hash?.hex()).then((hex) => hex?.slice(0, 32)));
  }

  /** Sends the page that starts at `offset`. Without an offset, the page has no items, and only creates the set or reads its size. */
  async send<Response>(offset: number | undefined, post: (page: Record<string, unknown>) => Promise<Response>): Promise<Response> {
    let length = 0;
    const texts = offset === undefined ? [] : this.#items.slice(offset, offset + PAGE_ITEMS_MAX);
    const items = texts.filter((text) => (length += text.length) - text.length < PAGE_LENGTH_MAX).map((text): unknown => JSON.parse(text));
    return post({ total: this.total, digest: await this.digest(), offset, items }).catch((error: unknown) => {
      if (!(error instanceof ApiError)) throw error;
      // The server counts from the start of the page.
      const message = withOptionNames(error.message).replace(/items\[(\d+)]/g, (_, index) => `items[${Number(index) + (offset ?? 0)}]`);
      throw new ApiError({ error: message, code: error.code, retryable: error.retryable, applied: error.applied, details: error.details });
    });
  }
}
