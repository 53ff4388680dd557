// The nodes, and the history of their leaders.
import { makeLeader } from "../actions/member";
import { send } from "../api/client";
import { now } from "../api/clock";
import { useLive } from "../api/live";
import { outage } from "../api/status";
import type { LeaderChange, NodeStatus, PeerMember } from "../api/types.gen";
import { OpenWarning, TroubleItem } from "../parts/troubles";
import { bytes, duration, elapsed, number, plural, time } from "../text/format";
import { describeChange } from "../text/leader";
import { ActionButton } from "../ui/action-button";
import { download } from "../ui/download";
import { Fact, Header, Panel } from "../ui/layout";
import { Time } from "../ui/text";

/** The positions of the logs come from different moments, so a small difference is no lag. */
const LAG_MIN = 100;

export function ClusterPage({ status }: { status: NodeStatus }) {
  const peers = useLive("GET /peers", {}, { changesWith: "time" }).data?.peers ?? [];
  const lease = useLive("GET /lease/status", { of: "leader" }, { changesWith: "time" }).data;
  const changes = useLive("GET /election/status", {}, { changesWith: "time" }).data?.changes ?? [];
  const fresh = peers.filter(({ kind }) => kind === "fresh").map(({ node_id }) => node_id);
  const names = [...new Set([...status.voters, ...status.learners, ...fresh])].sort();
  const { archive, log_version } = status;
  const logOf = (name: string) => {
    const index = name === lease?.node_id ? lease.commit_index : lease?.followers.find(({ node_id }) => node_id === name)?.match_index;
    // A new leader has 0 for a node that it hasn't reached yet.
    if (!lease?.is_leader || !index) return name === status.node_id ? `at ${number(status.applied_index)}` : "unknown";
    const lag = lease.commit_index - index;
    return `at ${number(index)}${lag < LAG_MIN ? "" : `, ${number(lag)} behind`}`;
  };
  return (
    <>
      <Header subtitle={status.summary} title="Cluster" />
      <div class="troubles">
        {status.troubles
          ?.filter(({ subject }) => names.includes(subject))
          .map((trouble) => (
            <TroubleItem key={trouble.code + trouble.subject} trouble={trouble} />
          ))}
        <OpenWarning />
      </div>
      <ul class="nodes">
        {names.map((name) => (
          <NodeCard key={name} name={name} status={status} peer={peers.find(({ node_id }) => node_id === name)} log={logOf(name)} />
        ))}
      </ul>
      <Panel title="Leaders" note={`as seen by ${status.node_id}`}>
        <LeaderTracks changes={changes} names={names} />
        <ol class="list pairs">
          {changes.slice(0, 8).map((change, index) => (
            <li key={change.term}>
              <span>{describeChange(change, changes[index + 1]?.leader_id)}</span>
              <span class="soft nowrap">
                <Time at={change.at_ms} as="seconds" />
              </span>
            </li>
          ))}
        </ol>
      </Panel>
      <Panel
        title={`This node: ${status.node_id}`}
        side={
          <>
            <button type="button" class="link" onClick={() => download("openapi.json", send("GET /openapi.json", {}))}>
              API
            </button>{" "}
            ·{" "}
            <button type="button" class="link" onClick={() => download("metrics.txt", send("GET /metrics", {}))}>
              Metrics
            </button>
          </>
        }
      >
        <dl class="facts columns">
          <Fact name="Version">{status.version}</Fact>
          <Fact name="Uptime">{elapsed(status.uptime_ms)}</Fact>
          <Fact name="Term">{number(status.term)}</Fact>
          <Fact name="Revision">{number(status.rev)}</Fact>
          <Fact name="Log version">
            {log_version && `${log_version.in_force}${log_version.known > log_version.in_force ? `, supports ${log_version.known}` : ""}`}
          </Fact>
          <Fact name="Archive">
            {archive && (archive.available ? `${plural(archive.jobs, "job")}, ${bytes(archive.bytes)}` : archive.detail)}
          </Fact>
        </dl>
      </Panel>
    </>
  );
}

function NodeCard({ name, status, peer, log }: { name: string; status: NodeStatus; peer: PeerMember | undefined; log: string }) {
  const isSelf = name === status.node_id;
  const isLeader = name === status.leader_id;
  const isVoter = status.voters.includes(name);
  const state = isSelf ? "alive" : (peer?.state ?? "unknown");
  const role = isLeader ? "Leader" : isVoter ? "Voter" : status.learners.includes(name) ? "Learner" : "Waiting to be added";
  return (
    <li class={`node ${state} ${isLeader ? "leader" : ""}`}>
      <div class="buttons">
        <h2 class="left">
          {name}{" "}
          <span class="remark">
            {role}
            {isSelf && ", this node"}
          </span>
        </h2>
        {!isLeader && isVoter && state === "alive" && <ActionButton action={makeLeader(name)} />}
      </div>
      <dl class="facts">
        <Fact name="State">
          <span class={{ alive: "good", suspect: "warn", down: "bad", unknown: "soft" }[state]}>{state}</span>
          {peer && <span class="soft"> for {elapsed(peer.since_ms_ago)}</span>}
        </Fact>
        <Fact name="Log">{log}</Fact>
        <Fact name="Free disk">{typeof peer?.free_bytes === "number" && bytes(peer.free_bytes)}</Fact>
        <Fact name="Version">{peer?.version}</Fact>
        <Fact name="Address">{peer?.http_addr}</Fact>
        <Fact name="Round trip">
          {state === "alive" &&
            typeof peer?.rtt_us === "number" &&
            (peer.rtt_us < 1_000 ? `${peer.rtt_us} µs` : duration(peer.rtt_us / 1_000))}
        </Fact>
      </dl>
    </li>
  );
}

/** Draws a track for each node, filled while the node was the leader. */
function LeaderTracks({ changes, names }: { changes: LeaderChange[]; names: string[] }) {
  const start = changes.at(-1)?.at_ms;
  if (start === undefined) return null;
  const end = now();
  const lastLeaderUntil = outage.value?.since_at_ms ?? end;
  const position = (at: number) => (100 * (at - start)) / Math.max(1, end - start);
  return (
    <div class="tracks" aria-hidden="true">
      {names.map((name) => (
        <div key={name}>
          <span>{name}</span>
          <span class="track">
            {changes.map(
              ({ leader_id, at_ms, term }, index) =>
                leader_id === name && (
                  <i
                    key={term}
                    style={{ left: `${position(at_ms)}%`, right: `${100 - position(changes[index - 1]?.at_ms ?? lastLeaderUntil)}%` }}
                  />
                ),
            )}
          </span>
        </div>
      ))}
      <div>
        <span />
        <span class="axis">
          <span>{time(start)}</span>
          <span>now</span>
        </span>
      </div>
    </div>
  );
}
