// Says whether all is well. If it isn't: what failed, since when, why, and the button that fixes it.
import { useMemo } from "preact/hooks";
import { pauseEndOf } from "../actions/queue";
import { now } from "../api/clock";
import { sumOf, WAITING } from "../api/jobs";
import { STALE, useLive } from "../api/live";
import { statusError, tokenQueues } from "../api/status";
import type { LeaderChange, NodeStatus, Trouble } from "../api/types.gen";
import { ErrorGroups } from "../parts/error-groups";
import { byAttention, NoQueues, QueueTable } from "../parts/queue-table";
import { Throughput, useHistory } from "../parts/throughput";
import { Totals } from "../parts/totals";
import { OpenWarning, Remedy, Since, TroubleItem } from "../parts/troubles";
import { href } from "../router";
import { number } from "../text/format";
import { describeChange } from "../text/leader";
import { Icon } from "../ui/icon";
import { Panel } from "../ui/layout";
import { Time } from "../ui/text";

const QUEUES_MAX = 8;
/** How long the page tells of a change of the leader. */
const RECENT_MS = 600_000;

/** The list of error groups stands for these troubles. */
const isAboutFailedJobs = ({ code, subject }: Trouble) => code === "dead_letters" && subject !== "";

/** With these problems, the page must not claim that a leader change lost no job. */
const mayHaveLostJobs = ({ code }: Trouble) => code === "replicas_differ" || code === "two_clusters";

/** Returns the end of each queue's pause, if it has one. The status only says that a queue is paused. */
function usePauseEnds(isEnabled: boolean) {
  const { data } = useLive("GET /queues", { limit: 1_000, ...STALE }, { everyMs: 10_000, isEnabled });
  return new Map(data?.queues.map((it) => [it.queue, pauseEndOf(it)]));
}

export function Overview({ status }: { status: NodeStatus }) {
  const { work, troubles: [worst, ...others] = [] } = status;
  const pauseEnds = usePauseEnds(sumOf(work.by_status, WAITING) > 0);
  const queues = Object.entries(work.queues).map(([queue, counts]) => {
    const end = counts.paused ? pauseEnds.get(queue) : undefined;
    return { ...counts, queue, by_status: counts, paused: counts.paused && !end, paused_until_ms: end };
  });
  const rows = byAttention(queues).slice(0, QUEUES_MAX);
  const history = useHistory(rows.map(({ queue }) => queue));
  const changes = useLive("GET /election/status", {}, { changesWith: status.leader_id ? status.term : 0 }).data?.changes ?? [];
  const markers = changes.flatMap((change, index) =>
    change.cause === "start" ? [] : { at: change.at_ms, title: describeChange(change, changes[index + 1]?.leader_id) },
  );
  return (
    <>
      <Headline status={status} />
      <div class="troubles">
        {worst && !isAboutFailedJobs(worst) && <Remedy trouble={worst} />}
        {!status.troubles?.some(mayHaveLostJobs) && <RecentChange changes={changes} />}
      </div>
      <Totals counts={work.by_status} />
      <Throughput history={history} markers={markers} />
      <div class="troubles">
        <ErrorGroups limit={5} troubledQueue={worst?.subject} />
        {others
          .filter((trouble) => !isAboutFailedJobs(trouble))
          .map((trouble) => (
            <TroubleItem key={trouble.code + trouble.subject + trouble.mend} trouble={trouble} />
          ))}
        <OpenWarning />
      </div>
      <Panel
        title="Queues"
        note={tokenQueues.value && `Your token is for ${tokenQueues.value}`}
        side={
          rows.length > 0 && (
            <a class="link" href={href("queues")}>
              All queues ({number(work.queue_count ?? rows.length)})
            </a>
          )
        }
      >
        {rows.length ? <QueueTable rows={rows} history={history} /> : <NoQueues />}
      </Panel>
    </>
  );
}

function Headline({ status: { headline, summary, troubles: [worst] = [] } }: { status: NodeStatus }) {
  const isOffline = statusError.value !== undefined;
  // Screen readers hear the headline when its subject changes, not each time a number in it grows.
  const announced = useMemo(() => headline, [worst?.code, worst?.subject]);
  if (isOffline)
    return (
      <header class="headline">
        <h1 tabIndex={-1}>Reconnecting…</h1>
      </header>
    );
  return (
    <header class={`headline ${worst?.severity ?? "good"}`}>
      <span class="headline-icon" aria-hidden="true">
        {worst ? "!" : <Icon name="done" />}
      </span>
      <div>
        <h1 tabIndex={-1}>
          {headline} {worst && worst.headline === headline && <Since trouble={worst} />}
        </h1>
        <p class="soft">{summary}</p>
        <p class="hidden" role="status">
          {announced}
        </p>
      </div>
    </header>
  );
}

function RecentChange({ changes: [change, previous] }: { changes: LeaderChange[] }) {
  if (!change || change.cause === "start" || now() - change.at_ms > RECENT_MS) return null;
  return (
    <p class="callout leader-change">
      <span>
        <i class="key leader" />
        <b>{describeChange(change, previous?.leader_id)}</b> No accepted job is lost: a majority of the voters stores each one.
      </span>
      <a class="link" href={href("cluster")}>
        <Time at={change.at_ms} />
      </a>
    </p>
  );
}
