// Actions on a queue.
import { change } from "../api/change";
import { call, type Versioned } from "../api/client";
import { now } from "../api/clock";
import type { Queue, SetQueueRequest } from "../api/types.gen";
import { command, flags } from "../text/command";
import { exactDuration, number, plural, shortKey } from "../text/format";
import { parseDuration, parseWholeNumber } from "../text/parse";
import type { Action, Field, Form } from "./action";
import { VERBS } from "./bulk";

export const LIMITS = {
  max_leased: { label: "Concurrency", flag: "max-leased", unset: "no limit" },
  rate: { label: "Rate", flag: "rate", unset: "no limit" },
  max_jobs: { label: "Unfinished jobs", flag: "max-jobs", unset: "no limit" },
  max_bytes: { label: "Payload bytes", flag: "max-bytes", unset: "no limit" },
  max_attempts: { label: "Attempts per job", flag: "max-attempts", unset: "25" },
  share_max_leased: { label: "Concurrency per share", flag: "share-max-leased", unset: "no limit" },
  share_rate: { label: "Rate per share", flag: "share-rate", unset: "no limit" },
  max_age_ms: { label: "Give up at the age of", flag: "max-age", unset: "no limit" },
  dead_letters_to: { label: "Dead letters move to", flag: "dead-letters-to", unset: "no queue" },
  dead_letters_after: { label: "Attempts before they move", flag: "dead-letters-after", unset: "all" },
};
type Limit = keyof typeof LIMITS;
export const LIMIT_NAMES = Object.keys(LIMITS) as Limit[];
/** The placeholders of the limits that aren't plain numbers. */
const TEXTS: Partial<Record<Limit, string>> = {
  rate: "no limit, or 100/1m",
  share_rate: "no limit, or 100/1m",
  max_age_ms: "no limit, or 4d",
  dead_letters_to: "no queue",
};

/** The period of a rate if the queue sets none, ms. */
const PERIOD_MS = 1_000;
const isRate = (limit: Limit) => limit === "rate" || limit === "share_rate";
const periodOf = (queue: Queue, rate: "rate" | "share_rate") => exactDuration(queue[`${rate}_period_ms`] ?? PERIOD_MS);

/** During an upgrade, a server may show only `rate_per_second`. */
export const limitOf = (queue: Queue, limit: Limit) => (limit === "rate" ? (queue.rate ?? queue.rate_per_second) : queue[limit]);

/** `1,000`, `100 per 1m` or `no limit`. */
export function describeLimit(queue: Queue, limit: Limit): string {
  const value = limitOf(queue, limit);
  if (typeof value === "string") return value;
  if (limit === "max_attempts" && queue.max_age_ms) return "no limit";
  if (typeof value !== "number") return LIMITS[limit].unset;
  if (limit === "max_age_ms") return exactDuration(value);
  return isRate(limit) ? `${number(value)} per ${periodOf(queue, limit)}` : number(value);
}

/** A limit as its flag takes it, or an empty text. A rate has its period: `100/1m`. */
function formatLimit(queue: Queue, limit: Limit): string {
  if (limit === "max_age_ms" && queue.max_age_ms) return exactDuration(queue.max_age_ms);
  const text = String(limitOf(queue, limit) ?? "");
  return text && isRate(limit) ? `${text}/${periodOf(queue, limit)}` : text;
}

/** Reads a field of the form. An empty one removes the limit. */
function parseLimit(limit: Limit, text: string): SetQueueRequest {
  const { label } = LIMITS[limit];
  if (limit === "dead_letters_to") return { dead_letters_to: text || null };
  if (limit === "max_age_ms" && text) {
    const ms = parseDuration(text);
    if (ms === undefined) throw new Error(`${label} must be a duration, such as 12h or 4d.`);
    return { max_age_ms: ms };
  }
  if (!isRate(limit)) return { [limit]: text ? parseWholeNumber(label, text) : null };

  const periodField = `${limit}_period_ms`;
  if (/^\d*$/.test(text)) return { [limit]: text ? parseWholeNumber(label, text) : null, [periodField]: null };
  const [, count = "", period = ""] = /^(\d+)\/(\d.*)$/.exec(text) ?? [];
  const periodMs = parseDuration(period);
  if (periodMs === undefined) throw new Error(`${label} must be a number of jobs and a period, such as 5/1s or 100/1m.`);
  return { [limit]: parseWholeNumber(label, count), [periodField]: periodMs };
}

export type Pause = Pick<Queue, "paused" | "paused_until_ms">;

/** The end of a queue's timed pause, if that is its only pause, and isn't over. */
export const pauseEndOf = ({ paused, paused_until_ms: end }: Pause) => (!paused && end && end > now() ? end : undefined);

export const isPaused = (queue: Pause) => queue.paused || pauseEndOf(queue) !== undefined;

export function toggleQueue(name: string, queue: Pause): Action {
  const paused = isPaused(queue);
  const requires = paused ? "POST /queues/{name}/resume" : "POST /queues/{name}/pause";
  return {
    label: paused ? "Resume" : "Pause",
    requires,
    command: command(paused ? "resume" : "pause", name),
    run: () => call(requires, { name }, {}).then(() => (paused ? `${name} resumed` : `${name} paused. Running jobs will finish`)),
    // Undo would replace a timed pause with one that never ends.
    undo: pauseEndOf(queue) ? undefined : () => toggleQueue(name, { paused: !paused }),
  };
}

/** Makes a timed pause last until the queue is resumed. */
export const keepQueuePaused = (name: string): Action => ({
  ...toggleQueue(name, { paused: false }),
  label: "Keep paused",
  undo: undefined,
});

export function resumeShare(name: string, share: string): Action {
  return {
    label: "Resume…",
    requires: "POST /queues/{name}/resume",
    command: command("resume", name, ...flags({ share })),
    confirm: {
      title: `Resume the share ${shortKey(share)}?`,
      text: "This ends its pause and frees its rate limit, so its jobs can start at once.",
      button: "Resume the share",
    },
    run: () => change("POST /queues/{name}/resume", { name }, { share }).then(() => `Share ${shortKey(share)} resumed`),
  };
}

export function purgeQueue({ queue: name, jobs }: Queue): Action {
  return {
    label: "Cancel all jobs…",
    tone: "danger",
    requires: "POST /queues/{name}/purge",
    command: command("purge", name),
    confirm: {
      title: `Cancel all unfinished jobs of ${name}?`,
      text:
        `The queue has ${plural(jobs, "unfinished job")}, and those that arrive until you confirm are cancelled too. ` +
        `So are their children, and jobs that depend on them fail. ${VERBS.cancel.effect} Failed jobs stay.`,
      button: "Cancel all jobs",
    },
    run: () => change("POST /queues/{name}/purge", { name }, {}).then(({ count = 0 }) => `${plural(count, "job")} of ${name} cancelled`),
  };
}

export function editLimits(queue: Versioned<Queue>): Form<Limit> {
  const name = queue.queue;
  const fieldOf = (limit: Limit): Field => ({
    label: LIMITS[limit].label,
    apiNames: isRate(limit) ? [`${limit}_period_ms`] : [],
    value: formatLimit(queue, limit),
    ...(TEXTS[limit] ? { placeholder: TEXTS[limit] } : { kind: "number", placeholder: LIMITS[limit].unset }),
  });
  return {
    label: "Edit limits…",
    requires: "PUT /queues/{name}",
    title: `Limits of ${name}`,
    button: "Save",
    fields: Object.fromEntries(LIMIT_NAMES.map((limit) => [limit, fieldOf(limit)])) as Record<Limit, Field>,
    toAction(values) {
      const changed = LIMIT_NAMES.filter((limit) => values[limit] !== formatLimit(queue, limit));
      const limits = changed.reduce<SetQueueRequest>((all, limit) => ({ ...all, ...parseLimit(limit, values[limit]) }), {});
      return {
        command: command("set-queue", name, ...changed.flatMap((limit) => flags({ [LIMITS[limit].flag]: values[limit] || "none" }))),
        run: () => change("PUT /queues/{name}", { name }, limits, { ifVersion: queue.recordVersion }).then(() => `Limits of ${name} saved`),
      };
    },
  };
}
