// Rebuilds recent events from the present state, because a server records events only while somebody listens.
import { STALE, useLive } from "./live";
import type { Event, EventType, Job } from "./types.gen";

const ONCE = { everyMs: Infinity };
const NEWEST = { limit: 20, order: "newest", brief: true, ...STALE } as const;
const HOSTS: Record<string, EventType> = { alive: "host_online", suspect: "host_suspect" };
const ATTEMPTS: Record<string, EventType> = {
  failed: "job_retrying",
  released: "job_released",
  expired: "job_lease_expired",
  worker_down: "job_worker_down",
};

function lastEventOf({ work_id, work_type, queue, state, attempts, added_at_ms = 0, ended_at_ms }: Job): Event {
  const last = attempts.at(-1);
  const type = ended_at_ms
    ? (`job_${state}` as EventType)
    : !last
      ? "job_added"
      : !last.end
        ? "job_claimed"
        : (ATTEMPTS[last.end] ?? "job_retried");
  const at_ms = ended_at_ms ?? last?.ended_at_ms ?? last?.claimed_at_ms ?? added_at_ms;
  return { id: work_id, type, at_ms, work_id, work_type, queue };
}

/** Returns the leader changes, and the last event of each host and of the newest jobs, as far as `types` has them. Newest first. */
export function useRecentEvents(types: string): Event[] {
  const only = (type: string) => ({ ...ONCE, isEnabled: types.includes(type) });
  const changes = useLive("GET /election/status", {}, only("leader_elected")).data?.changes ?? [];
  const peers = useLive("GET /peers", {}, only("host_*")).data?.peers ?? [];
  const lists = [
    useLive("GET /work/list", NEWEST, only("job_*")),
    useLive("GET /work/list", { ...NEWEST, state: ["failed", "expired"] }, only("job_failed")),
    useLive("GET /work/list", { ...NEWEST, retrying: true }, only("job_retrying")),
  ];
  return [
    ...changes.map((change): Event => ({ ...change, id: String(change.term), type: "leader_elected" })),
    ...peers.map(({ node_id, state, kind, since_at_ms }): Event => ({
      id: node_id,
      type: HOSTS[state] ?? "host_offline",
      at_ms: since_at_ms,
      node_id,
      kind: kind ?? undefined,
    })),
    ...lists.flatMap(({ data }) => data?.items.map(lastEventOf) ?? []),
  ].sort((one, other) => other.at_ms - one.at_ms);
}
