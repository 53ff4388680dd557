// Actions on many jobs. Each counts its jobs when its dialog opens, and then changes only those.
import { change, forgetKeys } from "../api/change";
import { call } from "../api/client";
import { ENDED, filterOf } from "../api/jobs";
import { isUpgrading, tokenQueues } from "../api/status";
import type { BulkRequest, BulkResponse, BulkSummary, ErrorGroup, Job, JobFilter, JobState } from "../api/types.gen";
import { withParameter } from "../router";
import { command, filterFlags } from "../text/command";
import { capitalize, firstLine, number, plural } from "../text/format";
import type { Action, Confirmation, Counting, Form, Outcome, Progress } from "./action";

/** The most jobs that one call changes. */
const JOBS_PER_CALL = 300;

export const VERBS = {
  retry: { tone: "primary", done: "retried", effect: "Retried jobs go back to their queue, with a fresh count of attempts." },
  cancel: {
    tone: "danger",
    done: "cancelled",
    effect: "Running jobs are stopped. You can retry cancelled jobs until their retention ends.",
  },
  discard: {
    tone: "danger",
    done: "discarded",
    effect: "This erases the payload, result, saved values and output for good, on every server. You can't undo this.",
  },
} as const;
export type Verb = keyof typeof VERBS;

const DISCARD_WHILE_UPGRADING = "Discarded jobs are deleted, but during the upgrade their data stays in the archives. You can't undo this.";

export const effectOf = (verb: Verb) => (verb === "discard" && isUpgrading.value ? DISCARD_WHILE_UPGRADING : VERBS[verb].effect);

export const discardableStates = (): JobState[] => (isUpgrading.value ? ["failed"] : ENDED);

/** What to do about archives that a discard couldn't search. */
export const describeUnsearched = (servers: string[]) =>
  `The archive of ${servers.join(", ")} couldn't be searched, and may have further jobs. Repeat the discard when it is back.`;

/** The jobs that an action applies to. */
export interface Target {
  where: JobFilter;
  /** Whether a discard also erases archived jobs. No other action applies to them. */
  hasArchived: boolean;
  /** How many jobs the user has selected. */
  size?: number;
  command: (counted: Counted, ...words: string[]) => string;
}

/** The jobs of a target at one moment. */
interface Counted extends BulkSummary {
  count: number;
  firstId: string;
  /** Leaves out the jobs that have arrived or changed since. */
  where: JobFilter;
  /** How far the action has come. After an error, the next press continues there. */
  position: { changed: number; after?: string };
  /** The jobs that the server would refuse, and the servers whose archives weren't counted. */
  skipped: number;
  unsearched: string[];
}

export function matching(query: URLSearchParams): Target {
  return {
    where: filterOf(withParameter(query, "archived")),
    hasArchived: query.has("archived"),
    command: ({ count, counted_at_ms }, ...words) => {
      // The command line lacks this condition, and would affect other jobs without it.
      if (query.has("retrying")) return "";
      const conditions = words[0] === "discard" ? discardConditions(query) : withParameter(query, "archived");
      if (!conditions) return "";
      const counted = withParameter(conditions, "unchanged_since_ms", String(counted_at_ms));
      return command(...words, ...filterFlags(counted), "--limit", String(count));
    },
  };
}

/** Returns the conditions with which `queue discard` erases the same jobs, if there are any. */
function discardConditions(query: URLSearchParams): URLSearchParams | undefined {
  const isOnlyFailed = query.getAll("state").join() === "failed";
  // The command searches the archives if, and only if, it has other states than `failed`.
  if (isOnlyFailed === query.has("archived")) return undefined;
  return withParameter(query, isOnlyFailed ? "state" : "archived");
}

export function selected(jobs: Job[]): Target {
  const ids = jobs.map(({ work_id }) => work_id);
  const where = { work_ids: ids, state: [...new Set(jobs.map(({ state }) => state))] };
  const size = jobs.length;
  // With ids, the command skips completed jobs.
  if (!jobs.some(({ archived }) => archived))
    return { where, hasArchived: false, size, command: (_, ...words) => (includesCompleted(where) ? "" : command(...words, ...ids)) };

  // The archive may have earlier jobs with the same ids.
  const ends = jobs.map(({ ended_at_ms = 0 }) => ended_at_ms);
  const period = { ended_since_ms: Math.min(...ends), ended_before_ms: Math.max(...ends) + 1 };
  return { where: { ...where, ...period }, hasArchived: true, size, command: () => "" };
}

const includesCompleted = ({ state = [] }: JobFilter) => state.includes("completed");

async function countJobs(request: BulkRequest): Promise<Counted> {
  const answer = await call("POST /work/bulk", {}, { ...request, dry_run: true, summary: true }, { timeoutMs: 120_000 });
  const { count, summary, work_ids: [firstId = ""] = [], skipped = 0, unsearched = [] } = answer;
  if (!summary || !count) {
    const reason = skipped && request.do === "discard" ? describeSkipped(skipped) : "No job matches any more.";
    throw new Error(unsearched.length ? `${reason} ${describeUnsearched(unsearched)}` : reason);
  }

  const where = { ...request.where, unchanged_since_ms: summary.counted_at_ms };
  return { ...summary, count, firstId, where, position: { changed: 0 }, skipped, unsearched };
}

async function countFor(verb: Verb, { where, hasArchived, size = Infinity }: Target): Promise<Counted> {
  // The server's default depends on the states. During an upgrade, a server may not know the field.
  const namesArchive = verb === "discard" && (hasArchived || !isUpgrading.value);
  const counted = await countJobs({ do: verb, where: namesArchive ? { ...where, archived: hasArchived } : where });
  if (counted.count > size)
    throw new Error("Jobs that you haven't selected have the same ids. Select them too, or select one job at a time.");
  return counted;
}

function describeSkipped(count: number): string {
  const otherReason = tokenQueues.value && ", or because of children in other queues";
  return `${plural(count, "job")} skipped, because unfinished jobs may still read the results${otherReason}.`;
}

/** Returns a discard of the counted jobs. It follows `next` to the end, because the archives come last. */
function discardOf({ count, where, position }: Counted): Action["run"] {
  const left = { skipped: 0, uncounted: 0, unsearched: new Set<string>() };

  async function discardPage(): Promise<BulkResponse> {
    const page = { do: "discard", where, after: position.after, by: "dashboard" } as const;
    const options = { timeoutMs: 60_000 };
    const limit = Math.min(JOBS_PER_CALL, count - position.changed);
    // The user has agreed to `count` jobs. Any others, as in an archive that is back, are only reported.
    if (limit <= 0) return call("POST /work/bulk", {}, { ...page, dry_run: true }, options);
    return change("POST /work/bulk", {}, { ...page, limit }, options);
  }

  function outcome(): Outcome {
    const gone = count - position.changed - left.skipped;
    const done = `${position.after ? "Stopped: " : ""}${plural(position.changed, "job")} discarded`;
    const warnings = [
      left.skipped > 0 && describeSkipped(left.skipped),
      gone > 0 && !position.after && `${number(gone)} skipped: they changed meanwhile, or the server refused them.`,
      left.uncounted > 0 && `${plural(left.uncounted, "job")} turned up after the count. Discard again to erase them.`,
      left.unsearched.size > 0 && describeUnsearched([...left.unsearched]),
    ].filter((warning) => warning !== false);
    return warnings.length ? { text: `${done}. ${warnings.join(" ")}`, isWarning: true } : done;
  }

  return async (progress) => {
    try {
      do {
        const answer = await discardPage();
        if (answer.dry_run) left.uncounted += answer.count;
        else position.changed += answer.count;
        left.skipped += answer.skipped ?? 0;
        for (const server of answer.unsearched ?? []) left.unsearched.add(server);
        progress?.onDone(position.changed);

        if (answer.stopped) {
          // The server would repeat this answer for the same key.
          forgetKeys();
          throw new Error(answer.stopped);
        }
        position.after = answer.next ?? undefined;
      } while (position.after && !progress?.signal.aborted);
    } catch (error) {
      if (!position.changed) throw error;
      throw new Error(`${plural(position.changed, "job")} discarded, then it stopped: ${(error as Error).message}`);
    }
    return outcome();
  };
}

/** Repeats the call until it has changed the counted jobs, the server has seen all jobs, or the user stops it. */
async function runBulk(request: Omit<BulkRequest, "where">, counted: Counted, done: string, progress?: Progress): Promise<string> {
  const { count, where, position } = counted;
  const outcome = () => `${plural(position.changed, "job")} ${done}`;
  try {
    do {
      const limit = Math.min(JOBS_PER_CALL, count - position.changed);
      const page = { ...request, where, limit, after: position.after, by: "dashboard" };
      const answer = await change("POST /work/bulk", {}, page, { timeoutMs: 60_000 });
      position.changed += answer.count;
      progress?.onDone(position.changed);

      if (answer.stopped) {
        // The server would repeat this answer for the same key.
        forgetKeys();
        throw new Error(answer.stopped);
      }
      position.after = position.changed < count ? (answer.next ?? undefined) : undefined;
    } while (position.after && !progress?.signal.aborted);
  } catch (error) {
    throw position.changed ? new Error(`${outcome()}, then it stopped: ${(error as Error).message}`) : error;
  }

  if (position.after) return `Stopped: ${outcome()}`;
  if (position.changed === count) return outcome();
  const skipped = number(count - position.changed);
  return `${outcome()}, ${skipped} skipped: they changed meanwhile, or the server refused them. A job's own page shows why`;
}

/** Says what happens to the jobs that wait for cancelled or discarded ones. */
export const effectOnDependents = (count: string, them: "it" | "them") =>
  `Jobs that depend on ${them} (${count}) fail too, unless they run after a failure:`;

/** Adds the other jobs that would change to a dialog's text. */
function withRelatives(text: string, childrenAre: string, { children, dependents, dependent_ids }: Counted) {
  const sentences = [text];
  if (children) sentences.push(`Their children (${number(children)}) are ${childrenAre} too, with all descendants.`);
  if (dependents) sentences.push(effectOnDependents(number(dependents), "them"));

  const more = dependents > dependent_ids.length ? ["…"] : [];
  return { text: sentences.join(" "), names: dependents ? [...dependent_ids, ...more] : undefined };
}

function effectOnCompleted(): string {
  const workflows = isUpgrading.value ? "repeat every step" : "are skipped, because they would repeat every step";
  return `Completed jobs do all their work again. Completed workflows ${workflows}.`;
}

function effectOfDiscard({ where, skipped, unsearched }: Counted): string {
  const sentences = [effectOf("discard")];
  if (!isUpgrading.value) sentences.push(where.archived ? "It includes the archives of all servers." : "Archived jobs stay.");
  if (skipped) sentences.push(describeSkipped(skipped));
  if (unsearched.length) sentences.push(describeUnsearched(unsearched));
  return sentences.join(" ");
}

function countedAction(verb: Verb, target: Target, counted: Counted) {
  const { tone, done } = VERBS[verb];
  const effect = verb === "discard" ? effectOfDiscard(counted) : effectOf(verb);
  const button = `${capitalize(verb)} ${plural(counted.count, "job")}`;
  const isRerun = verb === "retry" && includesCompleted(counted.where);
  const confirm: Confirmation = {
    title: `${button}?`,
    ...withRelatives(isRerun ? effectOnCompleted() : effect, verb === "retry" ? "retried" : "cancelled", counted),
    consent: isRerun ? "I have checked that this work may be done twice" : undefined,
    button,
  };
  return {
    label: button,
    tone,
    requires: "POST /work/bulk",
    command: target.command(counted, verb),
    confirm,
    run: verb === "discard" ? discardOf(counted) : (progress?: Progress) => runBulk({ do: verb }, counted, done, progress),
  } satisfies Action;
}

export function bulkAction(verb: Verb, target: Target): Counting {
  return {
    label: `${capitalize(verb)}…`,
    tone: VERBS[verb].tone,
    requires: "POST /work/bulk",
    prepare: async () => countedAction(verb, target, await countFor(verb, target)),
  };
}

function trialOf(counted: Counted): Confirmation["trial"] {
  const { count, firstId } = counted;
  if (count < 2) return undefined;
  return {
    workId: firstId,
    button: `Retry the other ${number(count - 1)}`,
    run: (progress) => runBulk({ do: "retry" }, { ...counted, count: count - 1 }, VERBS.retry.done, progress),
  };
}

/** Retries or discards the failed jobs of an error group that meet the conditions in `query`. */
export function groupAction(verb: "retry" | "discard", group: ErrorGroup, query: URLSearchParams): Counting {
  const { count, example, error, label = error } = group;
  const differs = firstLine(label) !== firstLine(example) && firstLine(label).includes("#");
  const differences = differs ? "Their errors differ where # stands, and all of them are included. " : "";
  const target = matching(query);
  const button = bulkAction(verb, target);
  return {
    ...button,
    label: verb === "retry" && count > 1 ? `Retry ${number(count)}…` : button.label,
    async prepare() {
      const counted = await countFor(verb, target);
      const action = countedAction(verb, target, counted);
      const trial = verb === "retry" ? trialOf(counted) : undefined;
      return { ...action, confirm: { ...action.confirm, text: differences + action.confirm.text, error: firstLine(label), trial } };
    },
  };
}

export function moveJobs(target: Target): Counting {
  const button = { label: "Move…", requires: "POST /work/bulk" } as const;
  async function prepare(): Promise<Form<"queue">> {
    // The count doesn't depend on the new queue.
    const counted = await countJobs({ do: "change", where: target.where, change: { queue: "default" } });
    const jobs = plural(counted.count, "job");
    return {
      ...button,
      title: `Move ${jobs} to another queue`,
      button: `Move ${jobs}`,
      fields: { queue: { label: "New queue", kind: "queue", isRequired: true } },
      toAction: ({ queue }) => ({
        command: target.command(counted, "move", "--to", queue),
        run: (progress) => runBulk({ do: "change", change: { queue } }, counted, `moved to ${queue}`, progress),
      }),
    };
  }
  return { ...button, prepare };
}

/** Returns the moved dead letters among the jobs to their source queues. */
export function moveJobsBack(target: Target): Counting {
  const button = { label: "Move back…", requires: "POST /work/bulk" } as const;
  const request = { do: "change", change: { back: true } } as const;
  const text =
    "Each dead letter returns to its source queue, with a fresh count of attempts. " +
    "Running jobs, and jobs that weren't moved as dead letters, stay.";
  async function prepare(): Promise<Action> {
    const counted = await countJobs({ ...request, where: target.where });
    return {
      ...button,
      command: target.command(counted, "move", "--back"),
      confirm: { title: `Move ${plural(counted.count, "job")} back?`, ...withRelatives(text, "retried", counted), button: "Move back" },
      run: (progress) => runBulk(request, counted, "moved back", progress),
    };
  }
  return { ...button, prepare };
}
