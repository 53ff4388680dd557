// All queues.
import { useMemo } from "preact/hooks";
import { addJob } from "../actions/job";
import { describeLimit, limitOf } from "../actions/queue";
import { STALE, useLive } from "../api/live";
import type { Queue } from "../api/types.gen";
import { byAttention, NoQueues, QueueTable } from "../parts/queue-table";
import { useHistory } from "../parts/throughput";
import { route, setParameter } from "../router";
import { bytes, number, plural } from "../text/format";
import { ActionButton } from "../ui/action-button";
import { Empty, ErrorBox, Header } from "../ui/layout";

/** `GET /rates` takes at most this many queues. */
const ROWS_MAX = 100;

function limitsOf(queue: Queue): string {
  const { max_leased, max_jobs, max_bytes, share_max_leased, share_rate } = queue;
  const limits = [
    max_leased !== null && `${number(max_leased)} at a time`,
    limitOf(queue, "rate") && describeLimit(queue, "rate"),
    max_jobs !== null && plural(max_jobs, "job"),
    max_bytes !== null && bytes(max_bytes),
  ].filter(Boolean);
  const ofShares = [share_max_leased && `${number(share_max_leased)} at a time`, share_rate && describeLimit(queue, "share_rate")].filter(
    Boolean,
  );
  return [
    limits.length && `At most ${limits.join(", ")}`,
    ofShares.length && `Each share: at most ${ofShares.join(", ")}`,
    queue.dead_letters_to && `Dead letters move to ${queue.dead_letters_to}`,
  ]
    .filter(Boolean)
    .join(". ");
}

/** Each queue keeps its place while the page is open, and new ones come last, so that no button moves under the pointer. */
function useStableOrder(queues: Queue[]): Queue[] {
  const places = useMemo(() => new Map<string, number>(), []);
  for (const { queue } of byAttention(queues)) if (!places.has(queue)) places.set(queue, places.size);
  return queues.toSorted((one, other) => (places.get(one.queue) ?? 0) - (places.get(other.queue) ?? 0));
}

export function QueuesPage() {
  const { data, error } = useLive("GET /queues", { limit: 1_000, ...STALE }, { everyMs: 4_000, changesWith: "time" });
  const search = route.value.query.get("name") ?? "";
  const all = data?.queues ?? [];
  const found = useStableOrder(all).filter(({ queue }) => queue.toLowerCase().includes(search.trim().toLowerCase()));
  const rows = found.slice(0, ROWS_MAX).map((queue) => ({ ...queue, limits: limitsOf(queue) }));
  const history = useHistory(rows.map(({ queue }) => queue));
  return (
    <>
      <Header title="Queues">
        {(all.length > 8 || search) && (
          <input
            type="search"
            aria-label="Find a queue"
            placeholder="Find a queue"
            value={search}
            onInput={({ currentTarget }) => setParameter("name", currentTarget.value || undefined)}
          />
        )}
        <ActionButton action={addJob()} />
      </Header>
      <ErrorBox error={error} />
      {rows.length > 0 && <QueueTable rows={rows} history={history} hasButtons />}
      {data && !rows.length && (all.length ? <Empty title="No queue has this in its name." /> : <NoQueues />)}
      {(found.length > rows.length || data?.next) && (
        <p class="soft">
          There are more queues. Search by name, or list all with <code>queue queues</code>.
        </p>
      )}
    </>
  );
}
