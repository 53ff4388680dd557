// The progress of a parent's or a batch's child jobs, and links to them.
import { isBatch, PARENT_TAG, sumOf } from "../api/jobs";
import { STALE, useLive } from "../api/live";
import type { ChildrenSummary, GetResponse, JobState } from "../api/types.gen";
import { href } from "../router";
import { capitalize, firstLine, number, plural } from "../text/format";
import { Fact, Panel } from "../ui/layout";
import { StateLabel } from "../ui/state";
import { LongKey } from "../ui/text";
import { JobName } from "./job-name";

const UNSUCCESSFUL = ["failed", "cancelled", "expired"] as const;
/** The panel lists this many unsuccessful children. */
const ROWS_MAX = 5;

const childrenLink = (id: string, state?: string) => href("jobs", "", { tag: `${PARENT_TAG}:${id}`, state });

export function Children({ job }: { job: GetResponse }) {
  if (job.children) return <SetProgress id={job.work_id} set={job.children} isNamed={!isBatch(job)} />;
  // A completed parent has dropped its sets. Counting reads all jobs, so it is done only for a job that has waited.
  const hasWaited = job.state === "completed" && job.attempts.some(({ waited_for, slept }) => waited_for && !slept);
  return hasWaited ? <FormerChildren id={job.work_id} /> : null;
}

function SetProgress({ id, set, isNamed }: { id: string; set: ChildrenSummary; isNamed: boolean }) {
  const { name, total, added, completed, unfinished } = set;
  const unsuccessful = sumOf(set, [...UNSUCCESSFUL]);
  const parameters = { work_id: id, name, state: [...UNSUCCESSFUL], limit: ROWS_MAX };
  const { data } = useLive("GET /work/children/{work_id}", parameters, { everyMs: 4_000, isEnabled: unsuccessful > 0 });
  const width = (count: number) => ({ width: `${(100 * count) / total}%` });
  return (
    <Panel title="Children" note={isNamed && <LongKey text={name} />} side={`${number(added - unfinished)} of ${number(total)} finished`}>
      <span class="bar stacked" aria-hidden="true">
        {completed > 0 && <i class="good" style={width(completed)} />}
        {unsuccessful > 0 && <i class="bad" style={width(unsuccessful)} />}
      </span>
      <dl class="facts inline">
        {(["completed", ...UNSUCCESSFUL, "unfinished"] as const).map((state) => (
          <Fact key={state} name={capitalize(state)}>
            {(set[state] > 0 || state === "completed") && number(set[state])}
          </Fact>
        ))}
        <Fact name="Not added">{added < total && number(total - added)}</Fact>
      </dl>
      {!!data?.items.length && (
        <ul class="list pairs saved children" aria-label="Unsuccessful children">
          {data.items.map(({ index, work_id, state, error }) => (
            <li key={index}>
              <ChildLink id={work_id ?? ""} />
              <StateLabel state={state as JobState} />
              {error && <p class="error-line">{firstLine(error)}</p>}
            </li>
          ))}
        </ul>
      )}
      <Links id={id} hasUnsuccessful={unsuccessful > 0} />
    </Panel>
  );
}

/** Names a child by its task and arguments, while it is retained. */
function ChildLink({ id }: { id: string }) {
  const { data } = useLive("GET /work/get/{work_id}", { work_id: id, ...STALE }, { changesWith: 0 });
  return (
    <a class="link" href={href("jobs", id)}>
      {data && !data.tombstone ? <JobName job={data} /> : id}
    </a>
  );
}

function FormerChildren({ id }: { id: string }) {
  const { data } = useLive("GET /work/count", { tag: [`${PARENT_TAG}:${id}`], by: "state", ...STALE }, { changesWith: 0 });
  return data?.count ? (
    <Panel title="Children" side={plural(data.count, "retained job")}>
      <Links id={id} hasUnsuccessful={sumOf(data.states ?? {}, [...UNSUCCESSFUL]) > 0} />
    </Panel>
  ) : null;
}

function Links({ id, hasUnsuccessful }: { id: string; hasUnsuccessful: boolean }) {
  return (
    <p class="children-links">
      <a class="link" href={childrenLink(id)}>
        Show all children
      </a>
      {hasUnsuccessful && (
        <a class="link" href={childrenLink(id, UNSUCCESSFUL.join())}>
          Show all unsuccessful children
        </a>
      )}
    </p>
  );
}
