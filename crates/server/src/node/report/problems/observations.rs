//! A snapshot of a node's knowledge about itself, the other voters and the queues.

use raft::{Divergence, JoinStatus, LookupStatus, Obstacle, Peer, Role};
use state::{
    DeadLettersView, JobId, PinnedJobs, QueueName, ScheduleName, State, StoppedJob, WallMs,
};

use super::{
    TokenExpiry,
    filling::{Growth, GrowthHistory, Sample},
    problem::DiskShortage,
    retention::{self, IdGrowth},
};
use crate::node::{
    components::Node,
    health::{GossipMonitor, GossipProblems, LaggingVoter, LogUpgradeStatus},
    local_state::{ArchiveStatus, MissingTask, QueueActivity, QueueAttemptFailureStreak},
    peers::{LowMemory, Stage, VoterDiskAndClock},
    routing::LeaderChange,
};

/// A schedule that is later than this is reported, ms. A new leader catches up sooner.
const LATE_MS: u64 = 60_000;
/// How many late schedules are examined.
const LATE_MAX: usize = 100;
/// How many stopped workflows are examined.
const STOPPED_MAX: usize = 1000;
/// How many jobs with a damaged payload are named.
const UNREPAIRED_NAMED: usize = 5;

/// A node's knowledge at one moment.
#[derive(Debug, Clone, Default)]
pub(super) struct Observations {
    /// This node.
    pub(super) me: Peer,
    /// This node's role in Raft.
    pub(super) role: Role,
    /// The reason why this node isn't in a cluster yet, if it isn't.
    pub(super) obstacle: Option<Obstacle>,
    /// How far this node has got with `auto_join`, until it has a vote.
    pub(super) join_status: Option<JoinStatus>,
    /// The number of voters that this node's options name for a new cluster.
    pub(super) founders: usize,
    /// The name of the leader, if it is known.
    pub(super) leader: Option<String>,
    /// The reason why this node had to stop; `None` if it works.
    pub(super) failure: Option<String>,
    /// The voters by name, including this node if it is a voter.
    pub(super) voters: Vec<VoterStatus>,
    /// The voters that don't keep up.
    pub(super) lagging: Vec<LaggingVoter>,
    /// The servers that wait to be added.
    pub(super) waiting: Vec<Peer>,
    /// The nodes whose data differs.
    pub(super) divergence: Divergence,
    /// The nodes that are stalled, and the stage of each.
    pub(super) stalled: Vec<(Peer, Stage)>,
    /// Whether this node started without a valid `log-end`.
    pub(super) is_log_unverified: bool,
    /// The version of the log, once this replica has caught up.
    pub(super) log_version: Option<LogUpgradeStatus>,
    /// A node of a second cluster.
    pub(super) other_cluster: Option<Peer>,
    /// How many more voters may fail before writes stop; `None` if there is no majority now.
    pub(super) to_spare: Option<usize>,
    /// The problems of this node's gossip.
    pub(super) gossip: GossipProblems,
    /// The servers whose DNS look-ups fail or are slow, by name, each with one such look-up.
    pub(super) dns: Vec<(String, LookupStatus)>,
    /// The last changes of leader, latest first.
    pub(super) changes: Vec<LeaderChange>,
    /// The queues, by name.
    pub(super) queues: Vec<(QueueName, QueueActivity)>,
    /// The failed jobs that are kept beyond the retention of finished jobs, and their limits.
    pub(super) dead_letters: Option<DeadLettersView>,
    /// How fast the ids of finished jobs accumulate.
    pub(super) id_growth: Option<IdGrowth>,
    /// How fast everything else grows.
    pub(super) growth: Option<Growth>,
    /// The memory of the ids, bytes, if they take most of the state's.
    pub(super) dominant_id_bytes: Option<u64>,
    /// In a shortage: the most finished jobs that one job keeps from being evicted.
    pub(super) pins: Option<PinnedJobs>,
    /// The number of stopped workflows, and the oldest of them.
    pub(super) stopped: (usize, Vec<StoppedJob>),
    /// The queues whose attempts keep failing.
    pub(super) failing: Vec<(QueueName, QueueAttemptFailureStreak)>,
    /// The queues whose workers lack a task.
    pub(super) missing_tasks: Vec<(QueueName, MissingTask)>,
    /// The schedules that are late, with the longest delay first.
    pub(super) late: Vec<LateSchedule>,
    /// The archive of finished jobs.
    pub(super) archive: ArchiveStatus,
    /// The number of jobs whose payload has no good copy, and the first few of them.
    pub(super) unrepaired: (usize, Vec<JobId>),
    /// The access tokens that are in use and expire, the earliest first.
    pub(super) token_ends: Vec<TokenExpiry>,
    /// The current time.
    pub(super) now: WallMs,
}

/// A schedule that should have added a job by now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LateSchedule {
    /// The schedule's name.
    pub(super) schedule: ScheduleName,
    /// The queue of its jobs.
    pub(super) queue: QueueName,
    /// The time when it should have added the job.
    pub(super) since: WallMs,
}

/// A voter, as this node knows it.
#[derive(Debug, Clone, Default)]
pub(super) struct VoterStatus {
    /// The voter's name.
    pub(super) label: String,
    /// Whether the voter is this node.
    pub(super) is_me: bool,
    /// Whether the voter hasn't responded to this node for some seconds.
    pub(super) is_silent: bool,
    /// The voter's own report of its disk and clock, if it responds.
    pub(super) report: Option<VoterDiskAndClock>,
    /// How far the voter's wall clock is ahead of this node's, ms.
    pub(super) clock_ms: Option<i64>,
    /// How long the voter's disk takes to fsync the log, ms, if that is slow.
    pub(super) slow_sync_ms: Option<u64>,
    /// The voter's shortage of disk, and whether the cluster refuses new jobs because of it.
    pub(super) disk_lack: Option<(DiskShortage, bool)>,
    /// The voter's shortage of memory.
    pub(super) memory_lack: Option<LowMemory>,
}

impl Observations {
    /// The node's knowledge, with the queues as of their last check.
    pub(super) fn collect(node: &Node, history: &GrowthHistory) -> Self {
        let (shared, health, lagging) = (&node.shared, &node.health, &node.lagging);
        let status = shared.replica.status_now();
        let (short_of_memory, short_of_disk) = (health.short_of_memory(), health.short_of_disk());
        let disk_of = |peer: &Peer| {
            if peer.id == status.me.id {
                health.disk().disk_space()
            } else {
                health.get(peer.id).filter(|record| !record.is_silent())?.resources.disk
            }
        };
        let disks = status.voters.iter().filter_map(|peer| {
            let disk = disk_of(peer)?;
            Some((peer.label.clone(), disk.total_bytes, disk.needed_bytes(health.footprint())))
        });
        let growth = history.record(Sample::measure(node, &disks.collect::<Vec<_>>()));
        let voter = |peer: &Peer| {
            let is_me = peer.id == status.me.id;
            let (known, disk) = (health.get(peer.id).filter(|_| !is_me), disk_of(peer));
            VoterStatus {
                label: peer.label.clone(),
                is_me,
                is_silent: known.is_some_and(|known| known.is_silent()),
                report: if is_me {
                    Some(health.own())
                } else {
                    known.and_then(|record| record.recent_report())
                },
                clock_ms: known.and_then(|known| known.clock_ms),
                slow_sync_ms: health.slow_sync_ms(peer.id),
                disk_lack: disk
                    .and_then(|disk_space| {
                        DiskShortage::from_voter(&peer.label, disk_space, health.footprint())
                    })
                    .map(|lack| (lack, short_of_disk.iter().any(|(short, _)| short.id == peer.id))),
                memory_lack: short_of_memory
                    .iter()
                    .find(|(short, _)| short.id == peer.id)
                    .map(|(_, lack)| *lack),
            }
        };
        let mut voters: Vec<_> = status.voters.iter().map(voter).collect();
        voters.sort_by(|one, other| one.label.cmp(&other.label));
        let erased = shared.replica.read_machine(|machine| machine.state().erased().clone());
        let failing = shared.observers.failures().visible(&erased);
        let missing_tasks = shared.observers.failures().missing_tasks.by_queue();
        let here = WallMs(node.shared.clock.wall_ms());
        let (now, dead_letters, late) = shared.replica.read_machine(|machine| {
            let state = machine.state();
            let now = state.wall().max(here);
            (now, state.dead_letters(), late(state, now))
        });
        let is_short = voters.iter().any(|voter_status| {
            voter_status.memory_lack.is_some() || voter_status.disk_lack.is_some()
        });
        let pins = is_short
            .then(|| shared.replica.read_machine(|machine| machine.loaded_state()?.largest_pins()))
            .flatten();
        let others = shared.peers.all().into_iter();
        let others = others.filter_map(|peer| Some((peer.label, health.dns().get(peer.id)?)));
        let own = health.dns().own().map(|lookup| (status.me.label.clone(), lookup));
        let mut dns: Vec<_> = others.chain(own).collect();
        dns.sort_by(|one, other| one.0.cmp(&other.0));
        Self {
            role: status.role,
            obstacle: shared.replica.obstacle(),
            join_status: shared.replica.join_status(),
            founders: node.founders,
            leader: status.leader.map(|leader| leader.label),
            failure: status.failure,
            me: status.me,
            voters,
            lagging: lagging.voters(),
            waiting: shared.replica.waiting_nodes(),
            divergence: shared.replica.divergence(),
            stalled: health.replicas().stalled(),
            is_log_unverified: shared.replica.is_log_unverified(),
            log_version: node.routing.has_caught_up().then(|| node.upgrade.log_version()),
            other_cluster: health.replicas().other_cluster(),
            to_spare: lagging.to_spare(),
            gossip: node.gossip_watch.as_deref().map(GossipMonitor::problems).unwrap_or_default(),
            dns,
            changes: node.leader_changes.last(),
            queues: node.queues.activities(),
            dead_letters: Some(dead_letters),
            id_growth: IdGrowth::measure(node, now, growth.ended_per_minute()),
            growth: Some(growth),
            dominant_id_bytes: retention::dominant_id_bytes(node),
            pins,
            stopped: shared
                .replica
                .read_machine(|machine| machine.state().stopped_jobs(STOPPED_MAX)),
            failing,
            missing_tasks,
            archive: node.archive.status(),
            unrepaired: node.payloads.store().unrepaired(UNREPAIRED_NAMED),
            late,
            token_ends: TokenExpiry::all(&shared.observers.access(), now),
            now,
        }
    }
}

/// The schedules whose next time is more than [`LATE_MS`] ago.
fn late(state: &State, now: WallMs) -> Vec<LateSchedule> {
    let before = WallMs(now.0.saturating_sub(LATE_MS));
    let late = state.due_schedules(before, LATE_MAX).into_iter().filter_map(|schedule| {
        Some(LateSchedule {
            since: schedule.next?,
            queue: schedule.job.queue,
            schedule: schedule.name,
        })
    });
    late.collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// The knowledge of `me` in a healthy cluster that it leads.
    pub(in super::super) fn seen_by<const N: usize>(me: &str, voters: [&str; N]) -> Observations {
        let voter = |label: &str| VoterStatus {
            label: label.to_owned(),
            is_me: label == me,
            report: Some(VoterDiskAndClock::default()),
            ..VoterStatus::default()
        };
        Observations {
            me: Peer { id: 1, label: me.to_owned(), address: "h:1".to_owned() },
            role: Role::Leader,
            leader: Some(me.to_owned()),
            voters: voters.into_iter().map(voter).collect(),
            to_spare: Some(1),
            now: WallMs(1_000_000_000),
            ..Observations::default()
        }
    }
}
