//! The status that this node reports, and whether it is ready.

use raft::{JoinStatus, Obstacle, Peer, Role};
use state::{Rev, Version};

use super::DiskShortage;
use super::problems::text::count;
use crate::node::{
    common::RemedyCommand,
    components::Node,
    health::{ClockSkew, LogUpgradeStatus, SAME_KEY},
    peers::{LowMemory, Stage},
    routing::LeaderChange,
};

/// The check of the node's log and disk.
const DISK: &str = "disk";
/// The check of the node's memory. A node that is short of memory still accepts every request except adds.
const MEMORY: &str = "memory";
/// The check of the wall clock. A node that doesn't lead because of its clock still accepts every
/// request.
const WALL_CLOCK: &str = "wall_clock";

/// A replica that is this many entries behind the known committed entries isn't ready.
const LAG_MAX: u64 = 1_000;

/// The status of a node, for `/status`, `/ready` and `/election/status`.
#[derive(Debug, Clone, Default)]
pub struct Status {
    /// Raft's status.
    pub raft: raft::Status,
    /// The revision of the queue on this node.
    pub rev: Rev,
    /// The hash chain of the queue on this node.
    pub state_hash: u128,
    /// The time since the node started, ms.
    pub uptime_ms: u64,
    /// Whether this node accepts requests. Every check must pass, with three exceptions: a disk with
    /// little space and a lack of memory only stop adds, and a wrong wall clock only keeps the node from leading.
    pub is_ready: bool,
    /// Whether a leader is known, whether this replica has caught up with it, and whether its disk,
    /// memory and clock are in order.
    pub checks: Vec<ReadinessCheck>,
    /// The last changes of leader that this node saw, the newest first.
    pub changes: Vec<LeaderChange>,
}

/// One condition for a node to be ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadinessCheck {
    /// The condition's name: `bootstrapped`, `leader_known`, `caught_up`, `disk`, `memory`, `wall_clock`, `progress`,
    /// `log_version`.
    pub name: &'static str,
    /// Whether the condition is met.
    pub is_ok: bool,
    /// The current situation, as a text for people.
    pub detail: String,
}

impl Status {
    pub(in crate::node) fn from_node(node: &Node) -> Self {
        let replica = &node.shared.replica;
        let mut raft = replica.stored_status();
        let (applied_index, (rev, state_hash, is_whole)) =
            replica.read_machine_with_index(|machine| {
                (machine.rev(), machine.hash(), machine.loaded_state().is_some())
            });
        // Raft updates its status a moment after it acts, but the hash must belong to the index that is
        // shown.
        raft.applied_index = applied_index;
        raft.commit_index = raft.commit_index.max(applied_index);
        let mut checks = vec![
            bootstrapped(&raft, replica.peer_with_same_label().as_ref(), replica.obstacle()),
            leader_known(
                &raft,
                replica.divergence().outvoted.iter().any(|peer| peer.id == raft.me.id),
            ),
            caught_up(&raft, node.routing.has_caught_up(), is_whole),
            disk(&raft, DiskShortage::from_local_disk(node, &raft.me.label).as_ref()),
            memory(node.health.memory().shortage(), node.health.memory().cannot_measure()),
            wall_clock(node.health.wall_clock()),
            progress(node.health.replicas().own_stall()),
        ];
        // Until then, the version is only that of the entries that this replica has applied so far.
        if node.routing.has_caught_up() {
            checks.push(log_version(&node.upgrade.log_version()));
        }
        let lacks_room_alone = raft.failure.is_none();
        let is_ready = checks.iter().all(|check| {
            check.is_ok
                || match check.name {
                    DISK => lacks_room_alone,
                    name => name == WALL_CLOCK || name == MEMORY,
                }
        });
        Self {
            raft,
            rev,
            state_hash,
            uptime_ms: node.shared.clock.monotonic_ms().saturating_sub(node.started_ms),
            is_ready,
            checks,
            changes: node.leader_changes.last(),
        }
    }
}

fn bootstrapped(
    raft: &raft::Status,
    namesake: Option<&Peer>,
    obstacle: Option<Obstacle>,
) -> ReadinessCheck {
    let is_ok = raft.role != Role::Fresh;
    let detail = if is_ok {
        format!("a member of a cluster of {}", count(raft.voters.len() as u64, "voter"))
    } else if let Some(Peer { label, address, .. }) = namesake {
        format!(
            "two nodes are named {label}: this node and the node at {address}; give each its own name with --node-id"
        )
    } else {
        let obstacle = obstacle.unwrap_or(Obstacle::NotAdded);
        format!("not in a cluster yet: {obstacle}. {}", remedy_for(&raft.me, &obstacle))
    };
    ReadinessCheck { name: "bootstrapped", is_ok, detail }
}

/// What to do about an obstacle, as a sentence.
pub(super) fn remedy_for(me: &Peer, obstacle: &Obstacle) -> String {
    let Peer { label, address, .. } = me;
    let [add, replace] =
        ["add-voter", "replace-voter"].map(|verb| RemedyCommand::on_peer(verb, me));
    let join = |at: &str| {
        format!(
            "Run {add} on {at}, or {replace} if this server replaces a voter {label} whose data is lost."
        )
    };
    match obstacle {
        Obstacle::HttpPort(_) => {
            "Correct the address in this server's settings, then restart this server.".to_owned()
        }
        Obstacle::OtherName(..) => {
            "Correct `cluster` or `join`, and restart this server. For another `cluster`, empty its data directory first.".to_owned()
        }
        Obstacle::Distrusted(..) => format!("To fix it: {SAME_KEY}."),
        Obstacle::NotAdded | Obstacle::AutoJoin(JoinStatus::NotListed) => join("a server of the cluster"),
        Obstacle::Listening => "Wait a few seconds.".to_owned(),
        Obstacle::TooFew { .. } => {
            format!("Start the others, and check that they can reach {address} over TCP and UDP. If they have a cluster key, this server \
                 needs it, too.")
        }
        Obstacle::NotFree(_) => {
            "If this lasts, run `queue status` on those servers. It says what they wait for.".to_owned()
        }
        Obstacle::Disagrees(_) => {
            "Give all servers the same `bootstrap_expect` and `voters`, then restart them.".to_owned()
        }
        Obstacle::Unconfirmed(peer) => format!("Start {} again.", peer.label),
        Obstacle::ClusterExists(peer) => join(&peer.label),
        Obstacle::AutoJoin(JoinStatus::Underway) => "Wait. It takes about 15 seconds, and the time to copy the jobs.".to_owned(),
        Obstacle::AutoJoin(JoinStatus::NoLeader) => {
            "Check `join`, and run `queue status` on a server that still has its data. If most voters have lost theirs, save the \
             jobs there with `queue backup --stale FILE`, and restore the cluster from that file."
                .to_owned()
        }
        Obstacle::AutoJoin(JoinStatus::Refused(_)) => {
            format!("It keeps trying. Each server needs its own name and address. `queue status` on a voter prints the commands that \
                 replace a lost server. To add this one as a new voter, run {add} there.")
        }
        Obstacle::ClusterGone => {
            "Start a server of that cluster. If its data is lost for good, stop all servers, empty their data \
             directories, and start them together."
                .to_owned()
        }
    }
}

fn leader_known(raft: &raft::Status, is_outvoted: bool) -> ReadinessCheck {
    let detail = match (&raft.leader, raft.role) {
        _ if is_outvoted => {
            "this node is fenced, because its data differs from the majority's".to_owned()
        }
        (Some(leader), Role::Learner) => {
            format!("{} leads term {}, but this node isn't a voter", leader.label, raft.term)
        }
        (Some(leader), _) => format!("{} leads term {}", leader.label, raft.term),
        (None, Role::Learner) => {
            "this node isn't a voter and hears no leader: it was removed, or is about to be added"
                .to_owned()
        }
        (None, _) => format!("no leader is known in term {}", raft.term),
    };
    // A deployment stops the next server once this one is ready, so that must wait for its vote.
    let is_ok = raft.leader.is_some() && !is_outvoted && raft.role != Role::Learner;
    ReadinessCheck { name: "leader_known", is_ok, detail }
}

fn caught_up(raft: &raft::Status, has_caught_up: bool, is_whole: bool) -> ReadinessCheck {
    let lag = raft.commit_index.saturating_sub(raft.applied_index);
    let detail = if !is_whole {
        "reading a snapshot from the leader".to_owned()
    } else if has_caught_up {
        let entries = if lag == 1 { "entry" } else { "entries" };
        format!("{lag} {entries} behind the last committed entry")
    } else {
        "still applying entries that were committed before this node started".to_owned()
    };
    ReadinessCheck { name: "caught_up", is_ok: is_whole && has_caught_up && lag <= LAG_MAX, detail }
}

fn log_version(version: &LogUpgradeStatus) -> ReadinessCheck {
    let LogUpgradeStatus { in_force, waits_for, .. } = version;
    let required = Version::OLDEST_SERVED.0;
    let is_ok = *in_force >= required;
    let detail = if is_ok {
        format!("the log has version {in_force}")
    } else {
        let waits_for = waits_for.as_deref().unwrap_or("the leader");
        format!(
            "the log has version {in_force}, and the switch to {required} waits for {waits_for}"
        )
    };
    ReadinessCheck { name: "log_version", is_ok, detail }
}

fn progress(stall: Option<Stage>) -> ReadinessCheck {
    let detail = stall.map_or("nothing is stalled", Stage::symptom).to_owned();
    ReadinessCheck { name: "progress", is_ok: stall.is_none(), detail }
}

fn disk(raft: &raft::Status, lack: Option<&DiskShortage>) -> ReadinessCheck {
    let detail = match (&raft.failure, lack) {
        (Some(failure), _) => failure.clone(),
        (None, Some(lack)) => lack.to_string(),
        (None, None) => "the log is writable".to_owned(),
    };
    ReadinessCheck { name: DISK, is_ok: raft.failure.is_none() && lack.is_none(), detail }
}

fn memory(lack: Option<LowMemory>, is_blind: bool) -> ReadinessCheck {
    let detail = match lack {
        Some(lack) => format!("{lack}: the cluster refuses new jobs"),
        None if is_blind => "not checked: the memory guard needs the /proc of Linux".to_owned(),
        None => "there is enough memory".to_owned(),
    };
    ReadinessCheck { name: MEMORY, is_ok: lack.is_none(), detail }
}

fn wall_clock(ClockSkew { ahead_ms, is_aside }: ClockSkew) -> ReadinessCheck {
    let detail = match ahead_ms {
        None => "no other voter's clock is known".to_owned(),
        Some(ahead_ms) if is_aside => {
            format!("{ahead_ms} ms ahead of the voters' median, so this node doesn't lead")
        }
        Some(ahead_ms) => format!("{ahead_ms} ms ahead of the voters' median"),
    };
    ReadinessCheck { name: WALL_CLOCK, is_ok: !is_aside, detail }
}
