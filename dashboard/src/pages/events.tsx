// Events as they happen, and the audit. Only this page opens the stream, because it costs a busy server some work.
import { useSignal } from "@preact/signals";
import { useEvents } from "../api/events";
import { knownWorker } from "../api/jobs";
import { STALE, useLive } from "../api/live";
import { useRecentEvents } from "../api/recent-events";
import { isAllowed, tokenQueues } from "../api/status";
import type { AuditedCall, Event, EventType } from "../api/types.gen";
import { WorkerLink } from "../parts/worker-link";
import { chosen, href, setParameter } from "../router";
import { callerOf, describeCall, detailsOf, isRefused } from "../text/audit";
import { taskOf } from "../text/call";
import { describeChange } from "../text/leader";
import { Empty, ErrorBox, Header, Panel, Switch } from "../ui/layout";
import { Time } from "../ui/text";

const CLUSTER_TYPES = "leader_elected,host_*";
const STREAMS = {
  notable: { label: "Notable", types: `${CLUSTER_TYPES},job_retrying,job_failed,job_lease_expired,job_worker_down,job_expired` },
  jobs: { label: "All jobs", types: "job_*" },
  cluster: { label: "Cluster", types: CLUSTER_TYPES },
};
const AUDIT_MAX = 200;

const PHRASES: Partial<Record<EventType, [text: string, tone?: string]>> = {
  host_online: ["is online", "good"],
  host_suspect: ["doesn't answer", "warn"],
  host_offline: ["is offline", "bad"],
  job_added: ["was added"],
  job_scheduled: ["is scheduled"],
  job_pending: ["is ready"],
  job_claimed: ["was claimed", "busy"],
  job_started: ["started", "busy"],
  job_completed: ["completed", "good"],
  job_retrying: ["failed and will be retried", "warn"],
  job_released: ["was released"],
  job_lease_expired: ["lost its lease", "warn"],
  job_worker_down: ["lost its worker", "warn"],
  job_failed: ["failed", "bad"],
  job_cancelled: ["was cancelled"],
  job_expired: ["expired before a worker claimed it", "warn"],
  job_retried: ["was retried", "busy"],
};

export function EventsPage() {
  const hasAudit = isAllowed("GET /audit");
  const { notable, jobs } = STREAMS;
  const streams = tokenQueues.value ? { notable, jobs } : STREAMS;
  const views: Record<string, { label: string; types?: string }> = { ...streams, ...(hasAudit && { audit: { label: "Audit" } }) };
  const view = chosen("show", views) ?? "notable";
  const types = views[view]?.types;
  const isPaused = useSignal(false);
  return (
    <>
      <Header title="Events">
        {types && (
          <button type="button" class="button" onClick={() => (isPaused.value = !isPaused.value)}>
            {isPaused.value ? "Continue" : "Freeze"}
          </button>
        )}
        <Switch label="Events to show" options={views} value={view} onChange={(next) => setParameter("show", next)} />
      </Header>
      {types ? (
        <Stream key={view} types={hasAudit && view === "notable" ? `${types},audit` : types} isPaused={isPaused.value} />
      ) : (
        <Audit />
      )}
    </>
  );
}

function Stream({ types, isPaused }: { types: string; isPaused: boolean }) {
  const { events, isConnected } = useEvents(types, { isPaused });
  const earlier = useRecentEvents(types).filter(({ at_ms }) => at_ms < (events.at(-1)?.at_ms ?? Infinity));
  return (
    <>
      {events.length ? (
        <EventList events={events} />
      ) : (
        <Empty title={isPaused ? "Frozen." : isConnected ? "Listening. New events appear here." : "Connecting…"} />
      )}
      {earlier.length > 0 && (
        <Panel title="Earlier" note="Only the last event of each job and host.">
          <EventList events={earlier} />
        </Panel>
      )}
    </>
  );
}

function EventList({ events }: { events: Event[] }) {
  return (
    <ol class="events">
      {events.map((event) =>
        event.call ? <AuditRow key={event.id} call={event.call} /> : <EventRow key={event.id + event.type} event={event} />,
      )}
    </ol>
  );
}

function EventRow({ event }: { event: Event }) {
  const [, tone = event.type === "leader_elected" || event.type === "gap" ? "warn" : "faint"] = PHRASES[event.type] ?? [];
  return (
    <li>
      <Time at={event.at_ms} as="seconds" />
      <i class={`dot ${tone}`} />
      <span>
        <Sentence event={event} />
      </span>
      {event.queue && (
        <a class="soft wide" href={href("queues", event.queue)}>
          {event.queue}
        </a>
      )}
    </li>
  );
}

function Sentence({ event }: { event: Event }) {
  const { type, work_id, node_id, kind, leader_id = "", cause = "", gap_ms = 0, missed, reason } = event;
  if (type === "leader_elected") return <>{describeChange({ leader_id, cause, gap_ms })}</>;
  if (type === "gap")
    return (
      <>
        {missed ?? "Some"} events are missing here ({reason?.replaceAll("_", " ")})
      </>
    );
  const [text = type] = PHRASES[type] ?? [];
  if (!work_id)
    return (
      <>
        <b>{node_id}</b> {text} <span class="soft">{kind}</span>
      </>
    );
  return (
    <>
      <a href={href("jobs", work_id)}>
        <b>{taskOf(event) ?? work_id}</b> {taskOf(event) && <span class="remark wide">{work_id}</span>}
      </a>{" "}
      {text}{" "}
      {knownWorker(node_id) && (
        <WorkerLink name={node_id} link="soft" text={`${type === "job_claimed" || type === "job_released" ? "by" : "on"} ${node_id}`} />
      )}
    </>
  );
}

function Audit() {
  const { data, error } = useLive("GET /audit", { limit: AUDIT_MAX, ...STALE }, { everyMs: 4_000, changesWith: "time" });
  return (
    <>
      <ErrorBox error={error} />
      {data?.calls.length === 0 && <Empty title="No changes or refused calls yet." />}
      <ol class="events">
        {data?.calls.map((call) => (
          <AuditRow key={call.number} call={call} />
        ))}
      </ol>
      {data?.next && (
        <p class="soft">
          These are the latest {AUDIT_MAX}. <code>queue audit</code> has more.
        </p>
      )}
    </>
  );
}

function AuditRow({ call }: { call: AuditedCall }) {
  return (
    <li>
      <Time at={call.at_ms} as="seconds" />
      <i class={`dot ${isRefused(call) ? "bad" : "faint"}`} />
      <div>
        <b>{callerOf(call)}</b> {describeCall(call)}
        <p class="remark">{detailsOf(call)}</p>
      </div>
      <span class="soft">{call.node_id}</span>
    </li>
  );
}
