// The jobs that meet the conditions in the URL, newest first.
import { useSignal } from "@preact/signals";
import { useEffect, useState } from "preact/hooks";
import { bulkAction, discardableStates, matching, moveJobs, moveJobsBack, selected, type Target } from "../actions/bulk";
import { addJob } from "../actions/job";
import {
  CAN_MOVE_BACK,
  ENDED,
  fractionOf,
  hasNoDeadline,
  HELD,
  isBatch,
  knownWorker,
  parametersOf,
  RETRYING,
  statesOf,
  sumOf,
  WAITING,
  type Counts,
} from "../api/jobs";
import { STALE, useLive } from "../api/live";
import { isAllowed, isUpgrading, status } from "../api/status";
import type { Job, JobState } from "../api/types.gen";
import { FilterBar } from "../parts/filter-bar";
import { JobName } from "../parts/job-name";
import { STATE_GROUPS } from "../parts/totals";
import { href, navigate, route, withParameter } from "../router";
import { taskOf } from "../text/call";
import { command, filterFlags } from "../text/command";
import { problemOf } from "../text/filter";
import { firstLine, number, percent, plural } from "../text/format";
import { currentError } from "../text/outcome";
import { ActionButton } from "../ui/action-button";
import { Empty, ErrorBox, Header } from "../ui/layout";
import { StateIcon } from "../ui/state";
import { Command, Time } from "../ui/text";

const PAGE_SIZE = 50;
/** Failures come first, so that their tabs are in sight on a phone. */
const TABS: { title: string; states: JobState[]; retrying?: "true" }[] = [
  { title: "All", states: [] },
  { title: "Failed", states: ["failed"] },
  { title: "Retrying", states: RETRYING, retrying: "true" },
  ...STATE_GROUPS.filter(({ title }) => title !== "Failed"),
  { title: "Finished", states: ENDED },
];
/** Counting retries reads all waiting jobs. With more than this many, only the open tab does so. */
const RETRY_COUNT_MAX = 50_000;
const ALL_STATES = [...WAITING, ...HELD, ...ENDED];
/** A search of the archive reads the server's disk, and can take seconds. */
const ARCHIVE_POLLING = { everyMs: 60_000, timeoutMs: 120_000 };

/** Counts the matching jobs in each state. Counting reads all jobs, so the status is used where it has the numbers. */
function useCounts(query: URLSearchParams, isEnabled: boolean): { counts?: Counts; error?: Error } {
  const conditions = withParameter(query, "state");
  const work = status.value?.work;
  const known = conditions.size === 0 ? work?.by_status : conditions.size === 1 ? work?.queues[conditions.get("queue") ?? ""] : undefined;
  const { data, error } = useLive(
    "GET /work/count",
    { ...parametersOf(conditions), by: "state", ...STALE },
    { everyMs: 10_000, ...(query.has("archived") && ARCHIVE_POLLING), isEnabled: isEnabled && !known },
  );
  return isEnabled ? { counts: known ?? data?.states, error } : {};
}

export function JobsPage() {
  const after = route.value.query.get("after") ?? undefined;
  const query = withParameter(route.value.query, "after");
  const problem = problemOf(query);
  const typed = useSignal("");
  /** The selected jobs. The list stands still while there are any, so that rows don't move under the pointer. */
  const [selection, setSelection] = useState<Job[]>([]);
  const parameters = { ...parametersOf(query), limit: PAGE_SIZE, after, order: "newest", preview: true, ...STALE } as const;
  const hasArchive = query.has("archived");
  const withoutArchive = withParameter(query, "archived");
  const polling = { everyMs: 4_000, ...(hasArchive && ARCHIVE_POLLING), ...(selection.length > 0 && { everyMs: Infinity }) };
  const { data, error } = useLive("GET /work/list", parameters, { ...polling, fillsPage: true, isEnabled: !problem });
  useEffect(() => setSelection([]), [String(route.value.query)]);
  // An action reloads the list, and ends the selection of the jobs that it changed.
  useEffect(() => setSelection((old) => old.filter((job) => data?.items.some((other) => isSame(job, other)))), [data]);
  const { counts, error: countError } = useCounts(withParameter(query, "retrying"), !problem);
  const isRetrying = query.has("retrying");
  const isCheap = sumOf(status.value?.work.by_status ?? {}, RETRYING) <= RETRY_COUNT_MAX;
  const retries = useCounts(withParameter(withoutArchive, "retrying", "true"), !problem && (isRetrying || isCheap)).counts;
  const isCounting = hasArchive && !problem && !counts && !countError;
  const countOf = (states: JobState[], among?: Counts) => among && sumOf(among, states.length ? states : ALL_STATES);
  const states = statesOf(query);
  const total = countOf(states, isRetrying ? retries : counts);
  const jobs = data?.items ?? [];
  const hasGroup = !problem && query.has("error_group");
  const group = useLive("GET /work/errors", { ...parametersOf(withoutArchive), ...STALE }, { everyMs: 4_000, isEnabled: hasGroup }).data
    ?.errors[0];
  return (
    <>
      <Header title="Jobs">
        <label class="buttons archive">
          <input
            type="checkbox"
            checked={hasArchive}
            onChange={() => navigate(href("jobs", "", hasArchive ? withoutArchive : withParameter(query, "archived", "true")))}
          />
          Include the archive
        </label>
        <ActionButton action={addJob(query.get("queue") ?? undefined)} />
      </Header>
      <div class="job-list">
        <FilterBar query={query} text={typed} groupLabel={firstLine((states.length > 0 && group?.label) || group?.error || "")} />
        <nav class="tabs" aria-label="States">
          {TABS.map((tab) => {
            const count = countOf(tab.states, tab.retrying ? retries : counts);
            return (
              <a
                key={tab.title}
                href={href(
                  "jobs",
                  "",
                  withParameter(withParameter(query, "state", tab.states.join() || undefined), "retrying", tab.retrying),
                )}
                aria-current={tab.retrying ? isRetrying : !isRetrying && tab.states.join() === states.join()}
              >
                {tab.title} {count === undefined ? isCounting && !tab.retrying && <b aria-hidden="true">…</b> : <b>{number(count)}</b>}
              </a>
            );
          })}
        </nav>
        <ErrorBox error={problem ? new Error(`${problem} Remove it to see jobs.`) : error} />
        {hasArchive && !problem && !data && !error && <Empty title="Searching…" />}
        {data?.next && !jobs.length && <Empty title="No match so far, but there are more jobs to search." />}
        {data && !jobs.length && !data.next && (after ? <Empty title="No more jobs on this page." /> : <NoJobs query={query} />)}
        {jobs.length > 0 &&
          isAllowed("POST /work/bulk") &&
          (typed.value.trim() ? (
            // An action would ignore this text, and so affect more jobs than the user means.
            <p class="buttons bulk soft">The text in the filter isn't applied. Apply it with Enter, or clear it, to act on these jobs.</p>
          ) : selection.length ? (
            <BulkBar
              title={`${number(selection.length)} selected`}
              states={selection.map(({ state }) => state)}
              target={selected(selection)}
              shown={selection}
            />
          ) : (
            <BulkBar
              title={total === undefined ? `All matching${isCounting ? " (counting…)" : ""}` : `${number(total)} matching`}
              states={states}
              target={matching(query)}
              shown={jobs}
            />
          ))}
        {jobs.length > 0 && <JobTable jobs={jobs} selection={selection} onSelect={setSelection} />}
        <footer class="buttons">
          <span class="soft left">{jobs.length > 0 && `${plural(jobs.length, "job")}, newest first`}</span>
          {after && (
            <a class="button" href={href("jobs", "", query)}>
              First page
            </a>
          )}
          {data?.next && (
            <a class="button" href={href("jobs", "", withParameter(query, "after", data.next))}>
              {jobs.length < PAGE_SIZE ? "Search further" : "Next page"}
            </a>
          )}
        </footer>
      </div>
    </>
  );
}

/** The archive may have several jobs with one id. */
const keyOf = ({ work_id, archived, ended_at_ms }: Job) => (archived ? `${work_id} ${ended_at_ms}` : work_id);

const isSame = (one: Job, other: Job) => keyOf(one) === keyOf(other) && one.state === other.state && one.queue === other.queue;

/** Offers the actions that are possible in all of `states`. `shown` has the target's jobs on this page. */
function BulkBar({ title, states, target, shown }: { title: string; states: JobState[]; target: Target; shown: Job[] }) {
  const areAll = (allowed: JobState[]) => states.length > 0 && states.every((state) => allowed.includes(state));
  const hasArchived = target.hasArchived && states.some((state) => ENDED.includes(state));
  const actions = [
    !hasArchived && areAll(ENDED) && bulkAction("retry", target),
    !hasArchived && areAll([...WAITING, "failed"]) && moveJobs(target),
    !hasArchived && areAll(CAN_MOVE_BACK) && shown.some((job) => job.dead_letter_of) && moveJobsBack(target),
    areAll([...WAITING, ...HELD]) && bulkAction("cancel", target),
    !(hasArchived && isUpgrading.value) && areAll(discardableStates()) && bulkAction("discard", target),
  ].filter((action) => action !== false);
  return (
    <div class="buttons bulk" role="group" aria-label="Bulk actions">
      <b>{title}</b>
      {actions.map((action) => (
        <ActionButton key={action.label} action={action} />
      ))}
      {!actions.length && <span class="soft wide">Choose jobs of one state to retry, move, cancel or discard them.</span>}
    </div>
  );
}

function JobTable({ jobs, selection, onSelect }: { jobs: Job[]; selection: Job[]; onSelect: (jobs: Job[]) => void }) {
  const canSelect = isAllowed("POST /work/bulk");
  const isAllSelected = selection.length === jobs.length;
  return (
    <table class="rows jobs">
      <thead>
        <tr>
          {canSelect && (
            <td class="select">
              <input
                type="checkbox"
                aria-label="Select all on this page"
                checked={isAllSelected}
                onChange={() => onSelect(isAllSelected ? [] : jobs)}
              />
            </td>
          )}
          <th class="job">Job</th>
          <th class="wide">Status</th>
          <th class="n">When</th>
        </tr>
      </thead>
      <tbody>
        {jobs.map((job) => {
          const { work_id, state, queue, attempt = 0 } = job;
          const others = selection.filter((other) => keyOf(other) !== keyOf(job));
          const isSelected = others.length < selection.length;
          const detail = detailOf(job);
          return (
            <tr key={keyOf(job)} class={isSelected ? "selected" : undefined}>
              {canSelect && (
                <td class="select">
                  <input
                    type="checkbox"
                    aria-label={`Select ${work_id}`}
                    checked={isSelected}
                    onChange={() => onSelect(isSelected ? others : [...others, job])}
                  />
                </td>
              )}
              <th scope="row">
                <StateIcon state={state} /> <JobName job={job} link="row-link" />
                <p class="remark">
                  {job.archived && <span class="badge quiet">archived</span>} {queue}
                  {attempt > (currentError(job) ? 0 : 1) && ` · ${plural(attempt, "attempt")}`}
                  {taskOf(job) && !isBatch(job) && <span class="wide"> · {work_id}</span>}
                </p>
                {detail && <p class="narrow remark">{detail}</p>}
              </th>
              <td class="wide soft">{detail || state}</td>
              <td class="n soft">
                {isBatch(job) ? (
                  <Time at={job.ended_at_ms ?? job.added_at_ms} />
                ) : hasNoDeadline(job) ? (
                  "no deadline"
                ) : (
                  <Time at={job.ended_at_ms ?? job.run_at_ms ?? job.attempts.at(-1)?.claimed_at_ms ?? job.added_at_ms} />
                )}
              </td>
            </tr>
          );
        })}
      </tbody>
    </table>
  );
}

/** The job's error, its worker, or what it waits for. */
function detailOf(job: Job) {
  const { state, node_id, waiting_for, attempts, progress } = job;
  const error = currentError(job);
  if (error) return <span class="error-line">{firstLine(error)}</span>;
  if (waiting_for) return isBatch(job) ? "waiting for its children" : `waiting at “${waiting_for}”`;
  const reason = attempts.at(-1)?.reason;
  if (reason && WAITING.includes(state)) return <span class="warn">released: {reason}</span>;
  const fraction = fractionOf(progress);
  return knownWorker(node_id) && `on ${node_id}${fraction === undefined ? "" : `, ${percent(fraction)}`}`;
}

function NoJobs({ query }: { query: URLSearchParams }) {
  if (query.has("retrying")) return <Empty title="No matching job awaits a retry." />;
  if (!query.size)
    return (
      <Empty title="No jobs yet.">
        <Command text={`queue add --payload '{"n": 1}'`} />
      </Empty>
    );
  const title = query.has("archived")
    ? "No job matches, not even in this server's archive."
    : "No job matches. Finished jobs move to the archive after their retention; failed jobs stay until you retry or discard them.";
  return (
    <Empty title={title}>
      <Command text={command("list", ...filterFlags(query))} />
    </Empty>
  );
}
