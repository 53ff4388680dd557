// All workers, and one worker: what they run, and how much of their capacity that takes.
import { toggleWorker } from "../actions/member";
import { now } from "../api/clock";
import { HELD } from "../api/jobs";
import { STALE, useLive } from "../api/live";
import type { Job, Worker } from "../api/types.gen";
import { ErrorGroups, useErrorGroups } from "../parts/error-groups";
import { NoWorkers } from "../parts/no-workers";
import { RunningJobs, useRunningJobs } from "../parts/running-jobs";
import { href } from "../router";
import { elapsed, number, plural } from "../text/format";
import { ActionButton } from "../ui/action-button";
import { Bar, Empty, ErrorBox, Fact, Header, Panel } from "../ui/layout";
import { Time } from "../ui/text";

const WORKERS_MAX = 200;
const JOBS_PER_WORKER = 4;
const LONG_JOB_MS = 10_000;
const SILENT_MS = 60_000;
const POLLING = { everyMs: 4_000, changesWith: "time" } as const;

/** Short jobs aren't listed, because they would make the rows and their buttons jump. */
const isLong = ({ attempts }: Job) => now() - (attempts.at(-1)?.claimed_at_ms ?? 0) > LONG_JOB_MS;

export function WorkersPage() {
  const { data, error } = useLive("GET /workers", { limit: 1_000, ...STALE }, POLLING);
  const jobsByWorker = Map.groupBy(useRunningJobs({}, 500), ({ node_id }) => node_id);
  const { live = [], stopped = [] } = Object.groupBy(data?.workers ?? [], (worker) => (worker.stopped ? "stopped" : "live"));
  return (
    <>
      <Header title="Workers" />
      <ErrorBox error={error} />
      {data && !live.length && !data.next && <NoWorkers title="No worker is running." />}
      <ul>
        {live.slice(0, WORKERS_MAX).map((worker) => (
          <WorkerRow key={worker.node_id} worker={worker} jobs={jobsByWorker.get(worker.node_id) ?? []} />
        ))}
      </ul>
      {stopped.length > 0 && (
        <Panel title="Stopped" note="These workers shut down cleanly in the last hour.">
          <ul class="list pairs soft">
            {stopped
              .sort((one, other) => other.last_seen_at_ms - one.last_seen_at_ms)
              .slice(0, WORKERS_MAX)
              .map(({ node_id, last_seen_at_ms }) => (
                <li key={node_id}>
                  <a href={href("workers", node_id)}>{node_id}</a>
                  <Time at={last_seen_at_ms} />
                </li>
              ))}
          </ul>
        </Panel>
      )}
      {(data?.next || Math.max(live.length, stopped.length) > WORKERS_MAX) && (
        <p class="soft">
          There are more workers. <code>queue workers</code> lists all.
        </p>
      )}
    </>
  );
}

function WorkerRow({ worker, jobs }: { worker: Worker; jobs: Job[] }) {
  const { node_id, held, labels } = worker;
  return (
    <li class="worker">
      <div>
        <a href={href("workers", node_id)}>
          <b>{node_id}</b>
        </a>
        <p class="remark">{Object.values(labels).join(" · ")}</p>
        <Capacity worker={worker} jobs={jobs} />
      </div>
      <div>
        <p class="soft">
          <WorkerSummary worker={worker} />
        </p>
        <RunningJobs jobs={jobs.filter(isLong).slice(0, JOBS_PER_WORKER)} beside="queue" />
        {held > JOBS_PER_WORKER && (
          <a class="link more" href={href("jobs", "", { node_id, state: HELD.join() })}>
            Show all {number(held)}
          </a>
        )}
      </div>
      <ActionButton action={toggleWorker(node_id, worker)} />
    </li>
  );
}

const WorkerSummary = ({ worker }: { worker: Worker }) => (
  <>
    <WorkerState worker={worker} />
    {worker.concurrency && ` · concurrency ${number(worker.concurrency)}`} · seen <Time at={worker.last_seen_at_ms} />
  </>
);

function WorkerState({ worker: { held, waiting, draining, down, stopped, queues, last_seen_ms_ago } }: { worker: Worker }) {
  if (stopped) return <>Stopped</>;
  if (down) return <span class="bad">Down</span>;
  if (draining) return <span class="warn">{held ? `Draining, ${plural(held, "job")} left` : "Drained, safe to stop"}</span>;
  if (held) return <span class="busy">Running {plural(held, "job")}</span>;
  if (waiting) return <>Waiting for jobs{queues && ` of ${queues.join(", ")}`}</>;
  return last_seen_ms_ago > SILENT_MS ? <span class="warn">Silent for {elapsed(last_seen_ms_ago)}</span> : <>Idle</>;
}

function Capacity({ worker: { capacity = {} }, jobs }: { worker: Worker; jobs: Job[] }) {
  return (
    <>
      {Object.entries(capacity).map(([name, total]) => {
        if (typeof total !== "number") return null;
        const used = jobs.reduce((sum, { needs }) => sum + (Number(needs?.[name]) || 0), 0);
        return (
          <p key={name} class="capacity soft">
            <Bar fraction={used / (total || 1)} /> {number(used)} of {number(total)} {name}
          </p>
        );
      })}
    </>
  );
}

export function WorkerPage({ name: node_id }: { name: string }) {
  const { data: worker, error } = useLive("GET /workers/{node_id}", { node_id, ...STALE }, POLLING);
  const jobs = useRunningJobs({ node_id }, 500);
  const hasErrors = useErrorGroups({ node_id }).groups.length > 0;
  if (!worker)
    return (
      <>
        <Header title={node_id} parent="workers" />
        <ErrorBox error={error} />
      </>
    );
  const properties = Object.entries({ ...worker.labels, ...worker.capacity });
  return (
    <>
      <Header subtitle={<WorkerSummary worker={worker} />} title={node_id} parent="workers">
        <ActionButton action={toggleWorker(node_id, worker)} />
      </Header>
      {properties.length > 0 && (
        <dl class="facts columns">
          {properties.map(([name, value]) => (
            <Fact key={name} name={name}>
              {String(value)}
            </Fact>
          ))}
        </dl>
      )}
      <Panel title="Running" side={<Capacity worker={worker} jobs={jobs} />}>
        {jobs.length ? <RunningJobs jobs={jobs} beside="queue" /> : <Empty title="This worker holds no job." />}
      </Panel>
      {hasErrors && (
        <Panel title="Jobs that failed on this worker">
          <ErrorGroups conditions={{ node_id }} limit={5} />
        </Panel>
      )}
    </>
  );
}
