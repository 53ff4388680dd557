// Keeps the answers on the page current. The status is polled every two seconds, and most other calls are repeated only
// after the queue's revision has changed. A hidden tab makes no calls.
import { batch, signal, type Signal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { call, token, type CallError, type CallName, type Versioned } from "./client";
import { isInReach, refreshStatus, status, statusError } from "./status";
import type { Calls } from "./types.gen";

const POLL_MS = 2_000;
/** A page without input for this long is probably a wall display, and polls less often. */
const IDLE_AFTER_MS = 600_000;
const IDLE_POLL_MS = 10_000;
/** An answer can change while its version stays the same: at the limit of dead letters, each new one replaces an old one. */
const AGE_MAX_MS = 60_000;
/** The most answers to keep, so that going back to a page shows it at once. */
const CACHE_MAX = 60;
/** After this long, a search shows the jobs that it has found so far. */
const FILL_MS = 3_000;

/** Lets the server answer from its own copy, which also works without a leader. */
export const STALE = { consistency: "stale" } as const;

interface Options {
  /** The shortest time between two calls. */
  everyMs?: number;
  /** Repeats the call when this value has changed; by default that is the revision. `"time"` always repeats it. */
  changesWith?: "time" | number;
  isEnabled?: boolean;
  timeoutMs?: number;
  /** For a list of jobs: follows short and empty pages. */
  fillsPage?: boolean;
}

type List = Calls["GET /work/list"];

/** Continues a search until it has `limit` jobs, has ended, or has taken `FILL_MS`. */
async function fillPage(parameters: List["parameters"], load: (parameters: object) => Promise<unknown>): Promise<List["answer"]> {
  const { limit = 0 } = parameters;
  const deadline = performance.now() + FILL_MS;
  let page = (await load(parameters)) as List["answer"];
  while (page.next && page.items.length < limit && performance.now() < deadline) {
    const more = (await load({ ...parameters, after: page.next, limit: limit - page.items.length })) as List["answer"];
    page = { ...more, items: [...page.items, ...more.items] };
  }
  return page;
}

interface Query {
  load: (consistency: "as given" | "latest") => Promise<unknown>;
  data: Signal<unknown>;
  error: Signal<CallError | undefined>;
  options: Options;
  /** How many components show the answer. */
  users: number;
  /** The newest call. Answers to older calls are dropped. */
  last?: { at: number; version: unknown; isRunning: boolean };
}

const queries = new Map<string, Query>();
// Another token may not see the same queues.
token.subscribe(() => queries.clear());

/** Returns the answer to a call, and keeps it current while the component is shown. A call beyond the token's queues isn't made. */
export function useLive<Name extends Extract<CallName, `GET ${string}`>>(
  name: Name,
  parameters: Calls[Name]["parameters"],
  options: Options = {},
) {
  const key = JSON.stringify([name, parameters]);
  const loadOnce = (own: object) =>
    call(name, own, undefined, { timeoutMs: options.timeoutMs }).catch((error: CallError) => {
      // During an upgrade, a load balancer may choose a server that has no previews.
      if (error.code !== "invalid_argument" || !("preview" in own)) throw error;
      return call(name, { ...own, preview: undefined, brief: true });
    });
  const query: Query = queries.get(key) ?? {
    load(consistency) {
      const own: object = consistency === "latest" ? { ...parameters, consistency: undefined } : parameters;
      return options.fillsPage ? fillPage(own, loadOnce) : loadOnce(own);
    },
    data: signal(),
    error: signal(),
    options,
    users: 0,
  };
  queries.set(key, query);
  query.options = options;
  const isEnabled = (options.isEnabled ?? true) && isInReach(name);
  useEffect(() => {
    if (!isEnabled) return;
    query.users += 1;
    if (!document.hidden && isDue(query)) void refresh(query, "as given");
    return () => {
      query.users -= 1;
      // The answer stays for the next visit, which loads it again.
      if (query.users === 0) query.last = undefined;
    };
  }, [query, isEnabled]);
  return { data: isEnabled ? (query.data.value as Versioned<Calls[Name]["answer"]> | undefined) : undefined, error: query.error.value };
}

const versionOf = ({ options }: Query) => options.changesWith ?? status.peek()?.rev;
const shownQueries = () => [...queries.values()].filter(({ users }) => users > 0);

function isDue(query: Query): boolean {
  const {
    last,
    error,
    options: { everyMs = POLL_MS },
  } = query;
  if (!last) return true;
  const ageMs = performance.now() - last.at;
  const mayHaveChanged = last.version === "time" || last.version !== versionOf(query) || error.peek() !== undefined || ageMs > AGE_MAX_MS;
  return mayHaveChanged && !last.isRunning && ageMs >= everyMs - POLL_MS / 4;
}

async function refresh(query: Query, consistency: "as given" | "latest") {
  const own = (query.last = { at: performance.now(), version: versionOf(query), isRunning: true as boolean });
  let data = query.data.peek();
  let error: CallError | undefined;
  try {
    data = await query.load(consistency);
  } catch (caught) {
    error = caught as CallError;
    if (error.code === "not_found") data = undefined;
  }
  own.isRunning = false;
  if (query.last !== own) return;
  batch(() => {
    query.data.value = data;
    query.error.value = error;
  });
}

/** Loads everything on the page again, so that it shows a change that the user just made. */
export async function refreshAll() {
  await Promise.all([refreshStatus(), ...shownQueries().map((query) => refresh(query, "latest"))]);
}

export async function pollForever() {
  let inputAt = performance.now();
  let wake = () => {};
  const isIdle = () => performance.now() - inputAt > IDLE_AFTER_MS;
  for (const type of ["pointermove", "keydown", "visibilitychange"]) {
    document.addEventListener(type, () => {
      if (isIdle() || type === "visibilitychange") wake();
      inputAt = performance.now();
    });
  }
  for (;;) {
    if (!document.hidden) await refreshStatus();
    if (!document.hidden && !statusError.value) for (const query of shownQueries().filter(isDue)) void refresh(query, "as given");
    for (const [key, { users }] of queries) if (users === 0 && queries.size > CACHE_MAX) queries.delete(key);
    await new Promise<void>((resolve) => {
      wake = resolve;
      setTimeout(resolve, isIdle() ? IDLE_POLL_MS : POLL_MS);
    });
  }
}
