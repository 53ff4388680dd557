//! Finds out when the cluster can switch to a later version of the log.
//!
//! ```text
//!   each node ── the newest version of its build, and `hold_upgrade` ──▶ every other node, once per second
//!   the leader: all nodes know a later version, none holds it back ──▶ Command::SwitchVersion, one entry
//! ```
//! For a node that is down, its last response counts. If it was restarted with an older build meanwhile, the other nodes
//! refuse it with that reason, and nothing breaks.
//!
//! Below [`Version::OLDEST_SERVED`], the cluster accepts no commands. The switch to that version doesn't wait for silent
//! nodes, as long as a majority of the voters responds. Otherwise one dead voter would keep the cluster down.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use raft::{Peer, PeerId, Replica};
use state::{self, Version};
use tokio::time::{Instant, sleep, timeout};

use crate::node::{
    local_state::Machine,
    peers::{NoResponse, PeerClient, Request, Response, UpgradeReadiness},
    shared::Shared,
};

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a new cluster waits for its founders to report their builds, and the pause between two requests to them.
const FOUNDERS_TIMEOUT: Duration = Duration::from_secs(2);
const FOUNDERS_PAUSE: Duration = Duration::from_millis(20);
/// While the cluster accepts no commands, a node's last response counts only for this long.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Stands for a node that declines the request: it is still opening, or knows only the first version.
const DECLINED: UpgradeReadiness = UpgradeReadiness { newest: 1, is_held: false };

/// The version of the log that the cluster uses, as a node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogUpgradeStatus {
    /// The version that the state uses.
    pub in_force: u32,
    /// The newest version that this build knows.
    pub known: u32,
    /// The reason why the switch to a later version waits; `None` if nothing delays it, or if there is no later
    /// version.
    pub waits_for: Option<String>,
}

/// Knows which versions of the log the nodes support.
#[derive(Debug)]
pub(crate) struct UpgradeTracker {
    replica: Replica<Machine>,
    peers: PeerClient,
    peer_versions: PeerVersions,
    /// A version that the state has reached. Reading the state may have to wait for an entry.
    reached: AtomicU32,
}

impl UpgradeTracker {
    /// The upgrade of a node that holds the cluster at its version while `is_held` is set.
    pub(crate) fn new(shared: &Shared, is_held: Arc<AtomicBool>) -> Self {
        let Shared { replica, peers, .. } = shared.clone();
        let peer_versions = PeerVersions { is_held, report: Mutex::default() };
        Self { replica, peers, peer_versions, reached: AtomicU32::new(0) }
    }

    /// The current version, and the reason why the next one waits.
    pub(crate) fn log_version(&self) -> LogUpgradeStatus {
        let in_force = self.in_force();
        let next = || self.next_from(in_force).err();
        let waits_for = if in_force < state::VERSION { next() } else { None };
        LogUpgradeStatus { in_force, known: state::VERSION, waits_for }
    }

    /// Records a peer's readiness, and returns this node's own.
    pub(crate) fn on_readiness(
        &self,
        peer: PeerId,
        readiness: UpgradeReadiness,
    ) -> UpgradeReadiness {
        self.peer_versions.record_readiness(peer, readiness);
        self.peer_versions.readiness()
    }

    /// Sends this node's readiness to the others again and again, until the future is dropped.
    pub(crate) async fn report(self: Arc<Self>) {
        loop {
            if self.in_force() < state::VERSION {
                self.report_readiness().await;
            }
            sleep(REPORT_INTERVAL).await;
        }
    }

    /// The version that the state uses.
    pub(crate) fn in_force(&self) -> u32 {
        self.replica.read_machine(raft::StateMachine::version)
    }

    /// Whether the state uses this version or a later one.
    pub(crate) fn has_reached(&self, version: Version) -> bool {
        if self.reached.load(Ordering::Relaxed) >= version.0 {
            return true;
        }
        let in_force = self.in_force();
        self.reached.fetch_max(in_force, Ordering::Relaxed);
        in_force >= version.0
    }

    /// The version to switch to; `None` if there is no later version, or if a replica isn't known to support it.
    pub(crate) fn next(&self) -> Option<u32> {
        let in_force = self.in_force();
        (in_force < state::VERSION).then(|| self.next_from(in_force))?.ok()
    }

    fn next_from(&self, in_force: u32) -> Result<u32, String> {
        // The switch ends the way back, and makes the servers take their current logs to be the same.
        if !self.replica.divergence().differing.is_empty() {
            return Err("the servers to have the same data".to_owned());
        }
        let (_, voters) = self.peers.me_and_voters();
        self.peer_versions.next(in_force, &self.peers.all(), &voters)
    }

    /// Learns the builds of a new cluster's founders, which may still be opening. Otherwise the cluster would begin with an old
    /// version, and refuse the first calls that need the new one.
    pub(crate) async fn query_founders(&self) {
        let asking = async {
            while !self.peer_versions.readiness().is_held {
                self.report_readiness().await;
                if self.peer_versions.knows_all(&self.peers.all()) {
                    return;
                }
                sleep(FOUNDERS_PAUSE).await;
            }
        };
        _ = timeout(FOUNDERS_TIMEOUT, asking).await;
    }

    /// Sends this node's readiness to the others, and records their responses.
    pub(crate) async fn report_readiness(&self) {
        let request = Request::Readiness(self.peer_versions.readiness()).encode();
        let mut notices =
            self.peers.request_from_each(self.peers.all(), &request, RESPONSE_TIMEOUT);
        while let Some(Ok((peer, response))) = notices.join_next().await {
            match response {
                Ok(Response::Readiness(readiness)) => {
                    self.peer_versions.record_readiness(peer.id, readiness);
                }
                Ok(_) | Err(NoResponse::Unreadable(_)) => {
                    self.peer_versions.record_readiness(peer.id, DECLINED);
                }
                // The peer is down.
                Err(NoResponse::Unreachable | NoResponse::Lost) => {}
            }
        }
    }
}

/// A node's knowledge about the builds of the other nodes.
#[derive(Debug, Default)]
struct PeerVersions {
    is_held: Arc<AtomicBool>,
    /// The last response of each peer, and its time.
    report: Mutex<BTreeMap<PeerId, (Instant, UpgradeReadiness)>>,
}

impl PeerVersions {
    /// This node's own readiness.
    fn readiness(&self) -> UpgradeReadiness {
        UpgradeReadiness { newest: state::VERSION, is_held: self.is_held.load(Ordering::Relaxed) }
    }

    fn record_readiness(&self, peer: PeerId, readiness: UpgradeReadiness) {
        self.lock().insert(peer, (Instant::now(), readiness));
    }

    /// Whether all these nodes have reported their builds.
    fn knows_all(&self, others: &[Peer]) -> bool {
        let reports = self.lock();
        others.iter().all(|peer| {
            reports
                .get(&peer.id)
                .is_some_and(|(_, upgrade_readiness)| *upgrade_readiness != DECLINED)
        })
    }

    /// The version to switch to from `in_force`, or the reason why the switch has to wait. `others` are the other voters and
    /// learners, and `voters` may include this node.
    fn next(&self, in_force: u32, others: &[Peer], voters: &[Peer]) -> Result<u32, String> {
        let mine = self.readiness();
        if mine.is_held {
            return Err("this node, where `hold_upgrade` is set".to_owned());
        }

        let is_served = in_force >= Version::OLDEST_SERVED.0;
        let least_useful = (in_force + 1).max(Version::OLDEST_SERVED.0);
        let reports = self.lock();
        let mut next = mine.newest;
        let mut unknown = Vec::new();
        for peer in others {
            let label = &peer.label;
            let response =
                reports.get(&peer.id).filter(|(at, _)| is_served || at.elapsed() < SILENCE_MAX);
            let Some((_, readiness)) = response else {
                unknown.push(peer);
                continue;
            };
            if readiness.newest < least_useful {
                return Err(format!("{label}, which runs an earlier release"));
            }
            if readiness.is_held {
                return Err(format!("{label}, where `hold_upgrade` is set"));
            }
            next = next.min(readiness.newest);
        }

        let Some(Peer { label, .. }) = unknown.first() else { return Ok(next) };
        let known_voters = voters.iter().filter(|voter| !unknown.contains(voter)).count();
        if !is_served && 2 * known_voters > voters.len() {
            return Ok(Version::OLDEST_SERVED.0);
        }
        Err(format!("{label}, whose release is still unknown"))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<PeerId, (Instant, UpgradeReadiness)>> {
        self.report.lock().expect("nothing panics while the builds are locked")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(id: PeerId) -> Peer {
        Peer { id, label: format!("n{id}"), address: String::new() }
    }

    fn ready() -> UpgradeReadiness {
        UpgradeReadiness { newest: state::VERSION, is_held: false }
    }

    /// The version that node 1 switches to in a cluster of this many voters.
    fn next(builds: &PeerVersions, in_force: u32, voters: PeerId) -> Result<u32, String> {
        let voters: Vec<_> = (1..=voters).map(peer).collect();
        builds.next(in_force, &voters[1..], &voters)
    }

    #[test]
    fn a_served_version_waits_for_every_replica() {
        let builds = PeerVersions::default();
        let served = Version::OLDEST_SERVED.0;
        builds.record_readiness(2, UpgradeReadiness { newest: served + 1, ..ready() });
        assert_eq!(next(&builds, served, 3).unwrap_err(), "n3, whose release is still unknown");
        builds.record_readiness(3, UpgradeReadiness { newest: served, ..ready() });
        assert_eq!(next(&builds, served, 3).unwrap_err(), "n3, which runs an earlier release");
    }

    #[test]
    fn a_founder_is_unknown_while_it_opens() {
        let builds = PeerVersions::default();
        let others = [2, 3].map(peer);
        builds.record_readiness(2, UpgradeReadiness { is_held: true, ..ready() });
        assert!(!builds.knows_all(&others));
        builds.record_readiness(3, DECLINED);
        assert!(!builds.knows_all(&others));
        builds.record_readiness(3, ready());
        assert!(builds.knows_all(&others));
    }

    #[test]
    fn an_unserved_version_waits_only_for_a_majority() {
        let builds = PeerVersions::default();
        builds.record_readiness(2, ready());
        assert_eq!(next(&builds, 1, 3), Ok(Version::OLDEST_SERVED.0));
        assert_eq!(next(&builds, 1, 4).unwrap_err(), "n3, whose release is still unknown");
    }

    #[test]
    fn learners_are_no_part_of_the_majority() {
        let builds = PeerVersions::default();
        builds.record_readiness(4, ready());
        let voters = [1, 2, 3].map(peer);
        assert!(builds.next(1, &[2, 3, 4].map(peer), &voters).is_err());
    }

    #[test]
    fn an_earlier_release_outweighs_a_majority() {
        let builds = PeerVersions::default();
        builds.record_readiness(2, ready());
        for readiness in [DECLINED, UpgradeReadiness { newest: 8, ..ready() }] {
            builds.record_readiness(3, readiness);
            assert_eq!(next(&builds, 7, 3).unwrap_err(), "n3, which runs an earlier release");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_dead_server_delays_only_the_switch_of_a_served_version() {
        let served = Version::OLDEST_SERVED.0;
        let builds = PeerVersions::default();
        builds.record_readiness(3, UpgradeReadiness { newest: served + 1, is_held: true });
        tokio::time::advance(SILENCE_MAX).await;
        builds.record_readiness(2, UpgradeReadiness { newest: served + 1, ..ready() });

        assert_eq!(next(&builds, 8, 3), Ok(served));
        assert_eq!(next(&builds, served, 3).unwrap_err(), "n3, where `hold_upgrade` is set");
    }

    #[test]
    fn one_server_can_hold_the_switch() {
        let builds = PeerVersions::default();
        builds.record_readiness(2, ready());
        builds.record_readiness(3, UpgradeReadiness { is_held: true, ..ready() });
        assert_eq!(next(&builds, 1, 3).unwrap_err(), "n3, where `hold_upgrade` is set");
        builds.record_readiness(3, ready());
        builds.is_held.store(true, Ordering::Relaxed);
        assert_eq!(next(&builds, 1, 3).unwrap_err(), "this node, where `hold_upgrade` is set");
    }

    #[test]
    fn all_switch_to_the_newest_that_each_knows() {
        let builds = PeerVersions::default();
        builds.record_readiness(2, UpgradeReadiness { newest: state::VERSION + 1, ..ready() });
        assert_eq!(next(&builds, 1, 2), Ok(state::VERSION));
    }
}
