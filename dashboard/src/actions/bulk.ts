// Actions on many jobs.
import { call } from "../api/client";
import { filterOf } from "../api/jobs";
import type { BulkRequest, ErrorGroup, Job, JobFilter } from "../api/types.gen";
import { command, filterFlags } from "../text/command";
import { capitalize, firstLine, number, plural } from "../text/format";
import { openedAtMs, type Action, type Form, type Progress } from "./action";

export const VERBS = {
  retry: { tone: "primary", done: "retried", effect: "Retried jobs go back to their queue, with a fresh count of attempts." },
  cancel: {
    tone: "danger",
    done: "cancelled",
    effect: "Running jobs are stopped. You can retry cancelled jobs until their retention ends.",
  },
  discard: { tone: "danger", done: "discarded", effect: "Discarded jobs are deleted. You can't undo this." },
} as const;
export type Verb = keyof typeof VERBS;

/** The jobs that an action applies to. */
export interface Target {
  where: JobFilter;
  /** `41 jobs` */
  title: string;
  command: (...words: string[]) => string;
}

export function matching(query: URLSearchParams, count: number | undefined): Target {
  return {
    where: filterOf(query),
    title: count === undefined ? "all matching jobs" : plural(count, "job"),
    command: (...words) => {
      // The command line lacks this condition, and would affect more jobs without it.
      if (query.has("retrying")) return "";
      const hasCondition = [...query.keys()].some((key) => key !== "state");
      // `queue discard` takes only failed jobs, and has no `--state`. The commands require a condition besides the state.
      const conditions = new URLSearchParams([...query].filter(([key]) => key !== "state" || words[0] !== "discard"));
      return command(...words, ...filterFlags(conditions), ...(hasCondition ? [] : ["--added-before", "0s"]), "--all");
    },
  };
}

export function selected(jobs: Job[]): Target {
  const ids = jobs.map(({ work_id }) => work_id);
  return {
    where: { work_ids: ids, state: [...new Set(jobs.map(({ state }) => state))] },
    title: plural(ids.length, "job"),
    command: (...words) => command(...words, ...ids),
  };
}

/** Repeats the call until the server has seen all jobs, or the user stops it. */
async function runBulk(request: BulkRequest, done: string, progress?: Progress): Promise<string> {
  let [count, skipped] = [0, 0];
  const summary = () => `${plural(count, "job")} ${done}${skipped ? `, ${number(skipped)} skipped` : ""}`;
  let after: string | undefined;
  try {
    do {
      const answer = await call("POST /work/bulk", {}, { ...request, after, by: "dashboard" }, 60_000);
      count += answer.count;
      skipped += answer.skipped ?? 0;
      progress?.onDone(count);
      if (answer.stopped) throw new Error(answer.stopped);
      after = answer.next ?? undefined;
    } while (after && !progress?.signal.aborted);
  } catch (error) {
    throw count ? new Error(`${summary()}, then it stopped: ${(error as Error).message}`) : error;
  }
  return `${after ? "Stopped: " : ""}${summary()}${skipped ? ". Try a skipped job on its own page to see why" : ""}`;
}

/** Leaves out the jobs that the user hasn't seen: those that failed, or were added, after the dialog was opened. */
function withoutNewJobs(verb: Verb, where: JobFilter): JobFilter {
  if (verb === "retry" || where.work_ids) return where;
  const bound = verb === "discard" ? "ended_before_ms" : "added_before_ms";
  return { ...where, [bound]: Math.min(where[bound] ?? Infinity, openedAtMs) };
}

export function bulkAction(verb: Verb, target: Target) {
  const { tone, done, effect } = VERBS[verb];
  const button = `${capitalize(verb)} ${target.title}`;
  return {
    label: `${capitalize(verb)}…`,
    tone,
    requires: "POST /work/bulk",
    command: target.command(verb),
    confirm: { title: `${button}?`, text: effect, button },
    run: (progress?: Progress) => runBulk({ do: verb, where: withoutNewJobs(verb, target.where) }, done, progress),
  } satisfies Action;
}

/** Retries or discards the failed jobs of an error group that meet the conditions in `query`. */
export function groupAction(verb: "retry" | "discard", group: ErrorGroup, query: URLSearchParams): Action {
  const { count, example, error, label = error, work_id } = group;
  const differs = firstLine(label) !== firstLine(example) && firstLine(label).includes("#");
  const differences = differs ? " Their errors differ where # stands, and all of them are included." : "";
  const action = bulkAction(verb, matching(query, count));
  const hasTrial = verb === "retry" && count > 1;
  const trial = hasTrial ? { workId: work_id, button: `Retry the other ${number(count - 1)}` } : undefined;
  return {
    ...action,
    label: hasTrial ? `Retry ${number(count)}…` : action.label,
    confirm: { ...action.confirm, text: action.confirm.text + differences, error: firstLine(label), trial },
  };
}

export function moveJobs(target: Target): Form<"queue"> {
  return {
    label: "Move…",
    requires: "POST /work/bulk",
    title: `Move ${target.title} to another queue`,
    button: `Move ${target.title}`,
    fields: { queue: { label: "New queue", kind: "queue", isRequired: true } },
    toAction: ({ queue }) => ({
      command: target.command("move", "--to", queue),
      run: (progress) => runBulk({ do: "change", where: target.where, change: { queue } }, `moved to ${queue}`, progress),
    }),
  };
}

/** Returns the moved dead letters among the jobs to their source queues. */
export function moveJobsBack(target: Target): Action {
  return {
    label: "Move back…",
    requires: "POST /work/bulk",
    command: target.command("move", "--back"),
    confirm: {
      title: `Move ${target.title} back?`,
      text:
        "Each dead letter returns to its source queue, with a fresh count of attempts. " +
        "Running jobs, and jobs that weren't moved as dead letters, stay.",
      button: "Move back",
    },
    run: (progress) => runBulk({ do: "change", where: target.where, change: { back: true } }, "moved back", progress),
  };
}
