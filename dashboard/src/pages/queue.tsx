// One queue: why it waits, what fails, who works on it, and its limits.
import { matching, moveJobsBack } from "../actions/bulk";
import { addJob } from "../actions/job";
import { toggleWorker } from "../actions/member";
import { describeLimit, editLimits, keepQueuePaused, LIMIT_NAMES, LIMITS, pauseEndOf, purgeQueue, toggleQueue } from "../actions/queue";
import { CAN_MOVE_BACK, sumOf } from "../api/jobs";
import { STALE, useLive } from "../api/live";
import { isInReach, outage } from "../api/status";
import type { Job, Queue, Worker } from "../api/types.gen";
import { ErrorGroups } from "../parts/error-groups";
import { LimitedShares } from "../parts/limited-shares";
import { NoWorkers } from "../parts/no-workers";
import { PauseBadge } from "../parts/pause-badge";
import { RunningJobs, useRunningJobs } from "../parts/running-jobs";
import { Throughput, useHistory } from "../parts/throughput";
import { Totals } from "../parts/totals";
import { TroubleItem, troublesOfWorkers } from "../parts/troubles";
import { href } from "../router";
import { plural } from "../text/format";
import { ActionButton } from "../ui/action-button";
import { Empty, ErrorBox, Fact, Header, Panel } from "../ui/layout";
import { Reasons } from "../ui/text";

export function QueuePage({ name }: { name: string }) {
  const { data: queue, error } = useLive("GET /queues/{name}", { name, ...STALE });
  const why = useLive("GET /queues/{name}/why", { name, ...STALE }, { everyMs: 4_000, changesWith: "time" }).data;
  const running = useRunningJobs({ queue: name }, 20);
  const history = useHistory([name]);
  if (!queue)
    return (
      <>
        <Header title={name} parent="queues" />
        <ErrorBox error={error} />
      </>
    );
  const hasWorkers = isInReach("GET /workers");
  const isWaiting = !outage.value && why?.reasons.some(({ code }) => !["empty", "leased", "next"].includes(code));
  return (
    <>
      <Header
        title={
          <>
            {name} <PauseBadge queue={queue} />
          </>
        }
        parent="queues"
      >
        <MoveBackButton queue={queue} />
        <ActionButton action={addJob(name)} />
        {pauseEndOf(queue) !== undefined && <ActionButton action={keepQueuePaused(name)} />}
        <ActionButton action={toggleQueue(name, queue)} />
        {queue.jobs > 0 && <ActionButton action={purgeQueue(queue)} />}
      </Header>
      {troublesOfWorkers(name).map((trouble) => (
        <TroubleItem key={trouble.mend} trouble={trouble} />
      ))}
      {why?.work_id && isWaiting && (
        <p class="callout">
          <b>
            The next job is{" "}
            <a class="link" href={href("jobs", why.work_id)}>
              {why.work_id}
            </a>
            .
          </b>{" "}
          <Reasons reasons={why.reasons} />
        </p>
      )}
      <Totals counts={queue.by_status} queue={name} />
      {Boolean(queue.by_status.failed) && (
        <Panel title="Errors">
          <ErrorGroups conditions={{ queue: name }} limit={10} />
        </Panel>
      )}
      <LimitedShares key={name} queue={name} />
      <Throughput history={history} queue={name} />
      <Panel title="Limits" side={<ActionButton action={editLimits(queue)} />}>
        <dl class="facts columns">
          {LIMIT_NAMES.map((limit) => (
            <Fact key={limit} name={LIMITS[limit].label}>
              {describeLimit(queue, limit)}
            </Fact>
          ))}
        </dl>
      </Panel>
      <div class={hasWorkers ? "two" : undefined}>
        <Panel title="Running" note={queue.leased > 0 && plural(queue.leased, "job")}>
          {running.length ? <RunningJobs jobs={running} beside="node_id" /> : <Empty title="No job of this queue is running." />}
        </Panel>
        {hasWorkers && (
          <Panel title="Workers">
            <QueueWorkers name={name} running={running} />
          </Panel>
        )}
      </div>
    </>
  );
}

/** Shows only for a dead-letter queue that has jobs. */
function MoveBackButton({ queue: { queue, by_status } }: { queue: Queue }) {
  const count = sumOf(by_status, CAN_MOVE_BACK);
  const { data } = useLive("GET /queues", { limit: 1_000, ...STALE }, { everyMs: 60_000, isEnabled: count > 0 });
  if (!data?.queues.some(({ dead_letters_to }) => dead_letters_to === queue)) return null;
  return <ActionButton action={moveJobsBack(matching(new URLSearchParams({ queue, state: CAN_MOVE_BACK.join() })))} />;
}

/** The workers that wait for the queue's jobs or hold some. */
function QueueWorkers({ name, running }: { name: string; running: Job[] }) {
  const { data } = useLive("GET /workers", { limit: 1_000, ...STALE }, { everyMs: 4_000, changesWith: "time" });
  if (!data) return null;
  const busy = new Set(running.map(({ node_id }) => node_id));
  const workers = data.workers.filter(({ node_id, queues, waiting }) => busy.has(node_id) || (queues ? queues.includes(name) : waiting));
  if (workers.length) return <WorkerList workers={workers} busy={busy} />;

  // A drained worker doesn't ask for jobs, so its queues are unknown.
  const drained = data.workers.filter(({ draining, stopped, down, queues }) => draining && !stopped && !down && !queues);
  if (!drained.length) return <NoWorkers title="No worker is asking for jobs of this queue." queue={name} />;
  return (
    <>
      <p class="soft">No worker is asking for jobs of this queue. These workers are drained, and ask for none:</p>
      <WorkerList workers={drained} busy={busy} />
    </>
  );
}

function WorkerList({ workers, busy }: { workers: Worker[]; busy: Set<string | undefined> }) {
  return (
    <ul class="list pairs">
      {workers.slice(0, 20).map(({ node_id, draining, down }) => (
        <li key={node_id}>
          <a href={href("workers", node_id)}>{node_id}</a>
          {draining && !down ? (
            <ActionButton action={toggleWorker(node_id, { draining })} />
          ) : (
            <span class="soft">{down ? "down" : busy.has(node_id) ? "working" : "waiting"}</span>
          )}
        </li>
      ))}
    </ul>
  );
}
