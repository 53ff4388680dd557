// One job: its timeline, error, output, payload and attempts.
import { discardableStates, groupAction } from "../actions/bulk";
import { editJob, jobAction, moveJobBack, retryStoppedJob, runJobNow, sendMessage, startJobOver, wakeJob } from "../actions/job";
import { CAN_MOVE_BACK, COST_TAG, ENDED, fractionOf, HELD, isBatch, knownWorker, PARENT_TAG, WAITING } from "../api/jobs";
import type { Versioned } from "../api/client";
import { pretty } from "../api/json";
import { STALE, useLive } from "../api/live";
import { isUpgrading, outage } from "../api/status";
import type { Attempt, GetResponse, Job, WaitSummary } from "../api/types.gen";
import { Children } from "../parts/children";
import { groupQuery, useErrorGroups } from "../parts/error-groups";
import { JobName } from "../parts/job-name";
import { Output } from "../parts/output";
import { Saved, Topics } from "../parts/saved";
import { Stopped } from "../parts/stopped";
import { Timeline } from "../parts/timeline";
import { WorkerLink } from "../parts/worker-link";
import { href } from "../router";
import { command } from "../text/command";
import { capitalize, duration, firstLine, number, percent, plural, withoutBuiltins } from "../text/format";
import { currentError, outcomeOf, toneOf } from "../text/outcome";
import { ActionButton } from "../ui/action-button";
import { Bar, Disclosure, Empty, ErrorBox, Fact, Header, Panel } from "../ui/layout";
import { StateIcon, StateLabel } from "../ui/state";
import { Command, CopyButton, LongKey, Reasons, Time } from "../ui/text";
import { Value } from "../ui/value";

/** The `max_attempts` of a job that only its age limits. */
const ATTEMPTS_UNLIMITED = 2 ** 32 - 1;

export function JobPage({ name: id }: { name: string }) {
  const { data: job, error } = useLive("GET /work/get/{work_id}", { work_id: id, related: true, ...STALE }, { changesWith: "time" });
  const isWaiting = job !== undefined && WAITING.includes(job.state);
  const why = useLive(
    "GET /work/why/{work_id}",
    { work_id: id, ...STALE },
    { everyMs: 4_000, changesWith: "time", isEnabled: isWaiting },
  ).data;
  if (!job) {
    return (
      <>
        <Header title={id} parent="jobs" />
        {error?.code === "not_found" ? (
          <Empty title="No job has this id.">
            <a class="button" href={href("jobs", "", { text: id })}>
              Search payloads for it
            </a>
          </Empty>
        ) : (
          <ErrorBox error={error} />
        )}
      </>
    );
  }
  const { state, attempts, depends_min, saved } = job;
  const isRemoved = Boolean(job.archived || job.tombstone);
  const wait = saved?.waits.find(({ name }) => name === saved.waiting_for);
  const stopped = ENDED.includes(state) ? undefined : saved?.stopped;
  const lastStep = saved?.steps.at(-1);
  const problem = currentError(job);
  // The page already shows why a job is stopped, and when it is tried again.
  const reasons = why?.reasons.filter(({ code, subcode }) => !(stopped && (subcode === "stopped" || code === "delayed")));
  const parent = job.tags[PARENT_TAG];
  const isWorkerJob = !isBatch(job);
  return (
    <>
      <Header
        subtitle={
          <>
            <span class="id">
              {id} <CopyButton text={id} label="Copy the id" />
            </span>{" "}
            {isWaiting && !isWorkerJob ? (
              "Waiting for its children."
            ) : wait ? (
              <Waiting wait={wait} />
            ) : (
              <Summary job={job} isStopped={!!stopped} />
            )}
            {lastStep && (HELD.includes(state) || state === "failed") && (
              <>
                {" "}
                Its last saved step is “<LongKey text={lastStep.name} />
                ”.
              </>
            )}
            {parent && (
              <>
                {" "}
                Child of{" "}
                <a class="link" href={href("jobs", parent)}>
                  <LongKey text={parent} />
                </a>
                .
              </>
            )}
          </>
        }
        parent="jobs"
        title={
          <>
            <StateIcon state={state} /> <JobName job={job} /> {job.archived && <span class="badge quiet">archived</span>}
          </>
        }
      >
        {!isRemoved && <JobButtons job={job} wait={wait} />}
        {job.archived && !isUpgrading.value && <ActionButton action={jobAction("discard", job)} />}
      </Header>
      {isRemoved && (
        <p class="callout">
          <b>This job is no longer in its queue.</b>{" "}
          {job.archived
            ? "This is the server's archived copy, which can't be changed or retried."
            : "It was discarded, or its retention has ended. Only its outcome is still known."}
        </p>
      )}
      {stopped && <Stopped stopped={stopped} />}
      {!!reasons?.length && !outage.value && (
        <p class="callout">
          <Reasons reasons={reasons} />
        </p>
      )}
      <Timeline key={id} job={job} saved={saved} wait={wait} />
      {state === "completed" && attempts.some(({ waited_for }) => waited_for) && (
        <p class="remark">Saved steps are deleted when a job completes, so only its result and output show which path it took.</p>
      )}
      {problem && <ErrorText error={problem} />}
      {state === "failed" && !isRemoved && job.error_group && <SameError groupId={job.error_group} />}
      <div class="with-aside">
        <div>
          <Children job={job} />
          {isWorkerJob && (
            <>
              <Progress job={job} />
              {saved && <Saved job={job} saved={saved} />}
              {job.result_omitted && <p class="remark">The job's result is omitted: {job.result_omitted}</p>}
              <ValuePanel title="Result" value={job.result} />
              <ValuePanel title="Payload" value={job.payload} />
            </>
          )}
          <RelatedJobs title="Depends on" note={depends_min ? `${depends_min} must complete` : undefined} jobs={job.dependencies} />
          <RelatedJobs title="Needed by" jobs={job.dependents} />
          {attempts.length > 0 && (
            <Panel title="Attempts">
              <Attempts attempts={attempts} />
            </Panel>
          )}
        </div>
        <div>
          <Panel title="Details">
            <Details job={job} />
          </Panel>
          <Panel title="Command line">
            <Command text={command("get", id)} />
            {HELD.includes(state) && <Command text={command("logs", "-f", id)} />}
            {isWaiting && <Command text={command("why", id)} />}
            {job.children && <Command text={command("children", id)} />}
          </Panel>
        </div>
      </div>
    </>
  );
}

function JobButtons({ job, wait }: { job: Versioned<GetResponse>; wait: WaitSummary | undefined }) {
  const { work_id, state, dead_letter_of, saved } = job;
  const hasEnded = ENDED.includes(state);
  const isWorkerJob = !isBatch(job);
  return (
    <>
      {dead_letter_of && CAN_MOVE_BACK.includes(state) && <ActionButton action={moveJobBack(job, dead_letter_of)} />}
      {hasEnded && (isWorkerJob || state !== "completed") && <ActionButton action={jobAction("retry", job)} />}
      {hasEnded && state !== "completed" && saved && isWorkerJob && <ActionButton action={startJobOver(job)} />}
      {wait && !wait.children && <ActionButton action={wait.sleep ? wakeJob(work_id, wait.name) : sendMessage(work_id, topicsOf(wait))} />}
      {state === "scheduled" && !wait && isWorkerJob && <ActionButton action={saved?.stopped ? retryStoppedJob(job) : runJobNow(job)} />}
      {(WAITING.includes(state) || state === "failed") && isWorkerJob && <ActionButton action={editJob(job)} />}
      {!hasEnded && <ActionButton action={jobAction("cancel", job)} />}
      {discardableStates().includes(state) && <ActionButton action={jobAction("discard", job)} />}
    </>
  );
}

const ErrorText = ({ error }: { error: string }) => (
  <pre class="error-text" tabIndex={0}>
    {withoutBuiltins(error)}
  </pre>
);

function Summary({ job, isStopped }: { job: Job; isStopped: boolean }) {
  const { state, attempt = 0, attempts, ended_at_ms, added_at_ms, run_at_ms } = job;
  const last = attempts.at(-1);
  if (ENDED.includes(state))
    return (
      <>
        {capitalize(state)} <Time at={ended_at_ms} />
        {attempt > 0 && `, after ${plural(attempt, "attempt")}`}.
      </>
    );
  if (HELD.includes(state) && last)
    return (
      <>
        {capitalize(state)} on {last.node_id}, which claimed it <Time at={last.claimed_at_ms} />.
      </>
    );
  const plan = isStopped ? "Stopped. Trying again at" : currentError(job) ? "Retrying at" : "Scheduled for";
  if (state === "scheduled")
    return (
      <>
        {plan} <Time at={run_at_ms} as="minutes" />, <Time at={run_at_ms} />.
      </>
    );
  return (
    <>
      {capitalize(state)}, added <Time at={added_at_ms} />.
    </>
  );
}

/** A wait without topics takes a message whose topic is its name. */
const topicsOf = ({ name, topics }: WaitSummary) => topics ?? [name];

function Waiting({ wait }: { wait: WaitSummary }) {
  const { name, sleep, children, until_ms } = wait;
  return (
    <>
      {sleep || children ? (
        <>
          {sleep ? "Sleeping at" : "Waiting for the children of"} “<LongKey text={name} />”
        </>
      ) : (
        <>
          Waiting for a message with the topic <Topics topics={topicsOf(wait)} />
        </>
      )}
      {until_ms && (
        <>
          . It {sleep ? "wakes" : "times out"} <Time at={until_ms} />
        </>
      )}
      .
    </>
  );
}

/** Links to the other jobs with the same error, so that one diagnosis fixes all of them. */
function SameError({ groupId }: { groupId: string }) {
  const [group] = useErrorGroups({ error_group: groupId }).groups;
  if (!group || group.count < 2) return null;
  const query = groupQuery(group);
  return (
    <div class="buttons same-error">
      <p class="left">
        <a class="link" href={href("jobs", "", query)}>
          {plural(group.count - 1, "other job")}
        </a>{" "}
        failed with the same error since <Time at={group.first_at_ms} as="minutes" />.
      </p>
      <ActionButton action={{ ...groupAction("retry", group, query), tone: undefined }} label={`Retry all ${number(group.count)}…`} />
    </div>
  );
}

function ValuePanel({ title, value }: { title: string; value: unknown }) {
  if (value === undefined) return null;
  return (
    <Panel title={title} side={<CopyButton text={() => pretty(value)} label={`Copy the ${title.toLowerCase()}`} />}>
      <Value value={value} />
    </Panel>
  );
}

function Progress({ job: { work_id: id, progress, state, attempts } }: { job: Job }) {
  const fraction = HELD.includes(state) ? fractionOf(progress) : undefined;
  const log = (progress as { log?: unknown } | null | undefined)?.log;
  return (
    <>
      {fraction !== undefined && (
        <Panel title="Progress" side={percent(fraction)}>
          <Bar fraction={fraction} />
        </Panel>
      )}
      <Output key={id} id={id} version={`${state} ${attempts.at(-1)?.token}`} fallback={typeof log === "string" ? log : undefined} />
      {typeof log !== "string" && fraction === undefined && <ValuePanel title="Progress" value={progress} />}
    </>
  );
}

function RelatedJobs({ title, note, jobs }: { title: string; note?: string; jobs?: Pick<Job, "work_id" | "state">[] }) {
  if (!jobs?.length) return null;
  return (
    <Panel title={title} note={note}>
      <ul class="list pairs">
        {jobs.slice(0, 100).map(({ work_id, state }) => (
          <li key={work_id}>
            <a href={href("jobs", work_id)}>{work_id}</a>
            <StateLabel state={state} />
          </li>
        ))}
      </ul>
    </Panel>
  );
}

function Attempts({ attempts }: { attempts: Attempt[] }) {
  return (
    <table class="rows attempts">
      <thead>
        <tr>
          <th>No.</th>
          <th class="wide">Worker</th>
          <th class="wide">Started</th>
          <th class="n">Took</th>
          <th>Outcome</th>
        </tr>
      </thead>
      <tbody>
        {attempts.toReversed().map((it) => {
          const { token, attempt, node_id, claimed_at_ms, ended_at_ms, error } = it;
          const line = error && <span class="error-line">{firstLine(error)}</span>;
          return (
            <tr key={token}>
              <td>{attempt}</td>
              <td class="wide">{knownWorker(node_id) ? <WorkerLink name={node_id} /> : <span class="soft">not recorded</span>}</td>
              <td class="wide">
                <Time at={claimed_at_ms} as="seconds" />
              </td>
              <td class="n">{ended_at_ms === undefined ? "–" : duration(ended_at_ms - claimed_at_ms)}</td>
              <td class={toneOf(it)}>
                {error && firstLine(error) !== error ? (
                  <Disclosure summary={line}>
                    <ErrorText error={error} />
                  </Disclosure>
                ) : (
                  line || outcomeOf(it)
                )}
              </td>
            </tr>
          );
        })}
      </tbody>
    </table>
  );
}

function Details({ job }: { job: Job }) {
  const { queue, share, group, dead_letter_of, node_id, lease_ms, needs = {}, changes = [] } = job;
  const { [COST_TAG]: cost, ...otherTags } = job.tags;
  const tags = Object.entries(otherTags);
  return (
    <dl class="facts">
      <Fact name="Queue">
        {queue && (
          <a class="link" href={href("queues", queue)}>
            {queue}
          </a>
        )}
      </Fact>
      <Fact name="Dead letter of">
        {dead_letter_of && (
          <a class="link" href={href("queues", dead_letter_of)}>
            {dead_letter_of}
          </a>
        )}
      </Fact>
      <Fact name="Type">
        {job.work_type && (
          <a class="link" href={href("jobs", "", { work_type: job.work_type })}>
            {job.work_type}
          </a>
        )}
      </Fact>
      <Fact name="Priority">{!isBatch(job) && job.priority}</Fact>
      <Fact name="Cost">{cost && (/^\d+$/.test(cost) ? number(Number(cost)) : cost)}</Fact>
      <Fact name="Worker">{knownWorker(node_id) && <WorkerLink name={node_id} link="link" />}</Fact>
      <Fact name="Max. attempts">{!isBatch(job) && (job.max_attempts === ATTEMPTS_UNLIMITED ? "no limit" : job.max_attempts)}</Fact>
      <Fact name="Lease">{!isBatch(job) && lease_ms && duration(lease_ms)}</Fact>
      <Fact name="Needs">
        {Object.entries(needs)
          .map(([name, amount]) => `${name}: ${JSON.stringify(amount)}`)
          .join(", ")}
      </Fact>
      <Fact name="Group">{group && <LongKey text={group} />}</Fact>
      <Fact name="Share">
        {share && (
          <a class="link" href={href("jobs", "", { queue, share })}>
            <LongKey text={share} />
          </a>
        )}
      </Fact>
      <Fact name="Tags">
        {tags.length > 0 &&
          tags.map(([key, value]) => (
            // A filter would end the key at its first colon.
            <a key={key} class="chip" href={key.includes(":") ? undefined : href("jobs", "", { tag: `${key}:${value}` })}>
              {key}: <LongKey text={value} />
            </a>
          ))}
      </Fact>
      {changes.map(({ at_ms, by, fields }, index) => (
        <Fact key={index} name="Changed">
          {fields.join(", ")}{" "}
          <span class="soft">
            {by && `by ${by}, `}
            <Time at={at_ms} />
          </span>
        </Fact>
      ))}
    </dl>
  );
}
