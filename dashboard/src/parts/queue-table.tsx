// A table of queues, with the reason why a slow queue is waiting.
import { isPaused, toggleQueue, type Pause } from "../actions/queue";
import { HELD, sumOf, type Counts } from "../api/jobs";
import { STALE, useLive } from "../api/live";
import { outage, status } from "../api/status";
import type { JobState } from "../api/types.gen";
import { href } from "../router";
import { duration, number } from "../text/format";
import { ActionButton } from "../ui/action-button";
import { Sparkline } from "../ui/chart";
import { Empty } from "../ui/layout";
import { Command, Message } from "../ui/text";
import { PauseBadge } from "./pause-badge";
import { seriesOf, type History } from "./throughput";
import { troublesOfWorkers } from "./troubles";

/** A queue whose oldest job has waited this long is slow. */
const SLOW_MS = 30_000;
/** Each reason takes a call, so only the first rows have one. */
const REASONS_MAX = 8;

export interface QueueRow extends Pause {
  queue: string;
  by_status: Counts;
  oldest_pending_ms: number | null;
  limits?: string;
}

const isSlow = (row: QueueRow) => !isPaused(row) && (row.oldest_pending_ms ?? 0) > SLOW_MS;

/** Sorts queues in the order of their troubles, then slow ones, then by name. Rows don't jump when a count changes. */
export function byAttention(rows: QueueRow[]): QueueRow[] {
  const troubled = status.value?.troubles?.map(({ subject }) => subject) ?? [];
  const rank = (row: QueueRow) =>
    troubled.includes(row.queue) ? troubled.indexOf(row.queue) : troubled.length + (row.by_status.failed ? 0 : isSlow(row) ? 1 : 2);
  return rows.toSorted((one, other) => rank(one) - rank(other) || one.queue.localeCompare(other.queue));
}

export function QueueTable({ rows, history, hasButtons }: { rows: QueueRow[]; history: History; hasButtons?: boolean }) {
  return (
    <table class="rows queues">
      <thead>
        <tr>
          <th>Queue</th>
          <th class="wide">Last {history.label.replace(/^1 /, "")}</th>
          <th class="n">Pending</th>
          <th class="n wide">Running</th>
          <th class="n">Failed</th>
          <th class="n">Longest wait</th>
          {hasButtons && (
            <th class="wide">
              <span class="hidden">Actions</span>
            </th>
          )}
        </tr>
      </thead>
      <tbody>
        {rows.map((row, index) => {
          const series = seriesOf(history, row.queue);
          const unattended = troublesOfWorkers(row.queue)[0];
          return (
            <tr key={row.queue}>
              <th scope="row">
                <a class="row-link" href={href("queues", row.queue)}>
                  {row.queue}
                </a>{" "}
                <PauseBadge queue={row} />
                {row.limits && <p class="remark">{row.limits}</p>}
                {unattended && (
                  <p class="remark">
                    <span class="warn">{unattended.headline}</span>
                  </p>
                )}
                {isSlow(row) && index < REASONS_MAX && !outage.value && <WaitReason name={row.queue} />}
              </th>
              <td class="wide">{series && <Sparkline series={series} />}</td>
              <td class="n">
                <Count row={row} states={["pending"]} />
              </td>
              <td class="n wide">
                <Count row={row} states={HELD} />
              </td>
              <td class="n bad">
                <Count row={row} states={["failed"]} />
              </td>
              <td class="n">{row.oldest_pending_ms === null ? <span class="faint">–</span> : duration(row.oldest_pending_ms)}</td>
              {hasButtons && (
                <td class="n wide">
                  <ActionButton action={toggleQueue(row.queue, row)} />
                </td>
              )}
            </tr>
          );
        })}
      </tbody>
    </table>
  );
}

function WaitReason({ name }: { name: string }) {
  const reason = useLive("GET /queues/{name}/why", { name, ...STALE }, { everyMs: 10_000 }).data?.reasons[0];
  return reason ? (
    <p class="remark">
      <Message text={reason.text} />
    </p>
  ) : null;
}

function Count({ row: { queue, by_status }, states }: { row: QueueRow; states: JobState[] }) {
  const count = sumOf(by_status, states);
  return count ? <a href={href("jobs", "", { queue, state: states.join() })}>{number(count)}</a> : <span class="faint">0</span>;
}

export const NoQueues = () => (
  <Empty title="No queues yet. Adding a job creates its queue.">
    <Command text={`queue add mail --payload '{"to": "ann"}'`} />
    <p>
      If you started this cluster with <code>queue dev</code>, press <kbd>w</kbd> there to simulate work, and <kbd>l</kbd> to kill the
      leader.
    </p>
  </Empty>
);
