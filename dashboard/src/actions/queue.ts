// Actions on a queue.
import { call } from "../api/client";
import type { Queue } from "../api/types.gen";
import { command, flags } from "../text/command";
import { plural } from "../text/format";
import { parseWholeNumber } from "../text/parse";
import type { Action, Field, Form } from "./action";
import { VERBS } from "./bulk";

export const LIMITS = {
  max_leased: { label: "Concurrency", flag: "max-leased", unset: "no limit" },
  rate_per_second: { label: "Jobs per second", flag: "rate", unset: "no limit" },
  max_jobs: { label: "Unfinished jobs", flag: "max-jobs", unset: "no limit" },
  max_bytes: { label: "Payload bytes", flag: "max-bytes", unset: "no limit" },
  max_attempts: { label: "Attempts per job", flag: "max-attempts", unset: "3" },
};
type Limit = keyof typeof LIMITS;
export const LIMIT_NAMES = Object.keys(LIMITS) as Limit[];

export function toggleQueue(name: string, { paused }: { paused: boolean }): Action {
  const requires = paused ? "POST /queues/{name}/resume" : "POST /queues/{name}/pause";
  return {
    label: paused ? "Resume" : "Pause",
    requires,
    command: command(paused ? "resume" : "pause", name),
    run: () => call(requires, { name }, {}).then(() => (paused ? `${name} resumed` : `${name} paused. Running jobs will finish`)),
    undo: () => toggleQueue(name, { paused: !paused }),
  };
}

export function purgeQueue({ queue: name, jobs }: Queue): Action {
  return {
    label: "Cancel all jobs…",
    tone: "danger",
    requires: "POST /queues/{name}/purge",
    command: command("purge", name),
    confirm: {
      title: `Cancel ${plural(jobs, "unfinished job")} of ${name}?`,
      text: `${VERBS.cancel.effect} Failed jobs stay.`,
      button: `Cancel ${plural(jobs, "job")}`,
    },
    run: () => call("POST /queues/{name}/purge", { name }, {}).then(({ count = 0 }) => `${plural(count, "job")} of ${name} cancelled`),
  };
}

export function editLimits(queue: Queue): Form<Limit> {
  const name = queue.queue;
  const fieldOf = (limit: Limit): Field => ({
    label: LIMITS[limit].label,
    kind: "number",
    value: queue[limit],
    placeholder: LIMITS[limit].unset,
  });
  return {
    label: "Edit limits…",
    requires: "PUT /queues/{name}",
    title: `Limits of ${name}`,
    button: "Save",
    fields: Object.fromEntries(LIMIT_NAMES.map((limit) => [limit, fieldOf(limit)])) as Record<Limit, Field>,
    toAction(values) {
      const changed = LIMIT_NAMES.filter((limit) => values[limit] !== String(queue[limit] ?? ""));
      const limits = Object.fromEntries(
        changed.map((limit) => [limit, values[limit] ? parseWholeNumber(LIMITS[limit].label, values[limit]) : null]),
      );
      return {
        command: command("set-queue", name, ...changed.flatMap((limit) => flags({ [LIMITS[limit].flag]: values[limit] || "none" }))),
        run: () => call("PUT /queues/{name}", { name }, limits).then(() => `Limits of ${name} saved`),
      };
    },
  };
}
