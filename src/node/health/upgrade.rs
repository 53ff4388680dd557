//! Finds out when the cluster can switch to a later version of the log: once every voter and learner knows it.
//!
//! ```text
//!   each node ── the newest version of its build, and `hold_upgrade` ──▶ every other node, once per second
//!   the leader: all nodes know a later version, none holds it back ──▶ Command::Switch, one entry
//! ```
//! Builds from before this request decline it, which means that they only know version 1. For a node that is down,
//! its last response counts. If it was restarted with an older build meanwhile, the other nodes refuse it with that
//! reason, and nothing breaks.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use raft::{Peer, PeerId, Replica};
use tokio::time::{Instant, sleep};

use crate::{
    node::{
        peers::{NoResponse, PeerClient, Request, Response, UpgradeReadiness},
        shared::Shared,
        state::Machine,
    },
    queue,
};

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause before a node that declined is asked again. It is asked sooner if it sends its own readiness. The pause
/// is long because that node logs a line for each request.
const REPORT_RETRY_INTERVAL: Duration = Duration::from_mins(1);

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

/// The last response of a peer.
#[derive(Debug, Clone, Copy)]
struct PeerReadiness {
    readiness: UpgradeReadiness,
    /// The time at which the peer declined the request; `None` if it responded.
    declined_at: Option<Instant>,
}

/// Knows which versions of the log the nodes support.
#[derive(Debug)]
pub(crate) struct UpgradeTracker {
    replica: Replica<Machine>,
    peers: PeerClient,
    builds: PeerVersions,
}

impl UpgradeTracker {
    /// The upgrade of a node that holds the cluster at its version while `is_held` is set.
    pub(crate) fn new(shared: &Shared, is_held: Arc<AtomicBool>) -> Self {
        let Shared { replica, peers, .. } = shared.clone();
        Self { replica, peers, builds: PeerVersions { is_held, said: Mutex::default() } }
    }

    /// The current version, and the reason why the next one waits.
    pub(crate) fn log_version(&self) -> LogUpgradeStatus {
        let in_force = self.in_force();
        let next = || self.next_from(in_force).err();
        let waits_for = if in_force < queue::VERSION { next() } else { None };
        LogUpgradeStatus { in_force, known: queue::VERSION, waits_for }
    }

    /// Records a peer's readiness, and returns this node's own.
    pub(crate) fn on_readiness(
        &self,
        peer: PeerId,
        readiness: UpgradeReadiness,
    ) -> UpgradeReadiness {
        self.builds.hear(peer, Some(readiness));
        self.builds.readiness()
    }

    /// Sends this node's readiness to the others again and again, until the future is dropped.
    pub(crate) async fn report(self: Arc<Self>) {
        loop {
            if self.in_force() < queue::VERSION {
                self.report_readiness().await;
            }
            sleep(REPORT_INTERVAL).await;
        }
    }

    /// The version that the state uses.
    pub(crate) fn in_force(&self) -> u32 {
        self.replica.look(raft::StateMachine::version)
    }

    /// The version to switch to; `None` if there is no later version, or if a replica isn't known to support it.
    pub(crate) fn next(&self) -> Option<u32> {
        let in_force = self.in_force();
        (in_force < queue::VERSION).then(|| self.next_from(in_force))?.ok()
    }

    fn next_from(&self, in_force: u32) -> Result<u32, String> {
        // The switch ends the way back, and makes the servers take their current logs to be the same.
        if !self.replica.divergence().differing.is_empty() {
            return Err("the servers to have the same data".to_owned());
        }
        self.builds.next(in_force, &self.peers.all())
    }

    /// Sends this node's readiness to the others, and records their responses.
    pub(crate) async fn report_readiness(&self) {
        let mut others = self.peers.all();
        others.retain(|peer| self.builds.is_report_due(peer.id));
        let request = Request::Readiness(self.builds.readiness()).encode();
        let mut told = self.peers.ask_each(others, &request, RESPONSE_TIMEOUT);
        while let Some(Ok((peer, response))) = told.join_next().await {
            match response {
                Ok(Response::Readiness(readiness)) => self.builds.hear(peer.id, Some(readiness)),
                Ok(_) | Err(NoResponse::Unreadable(_)) => self.builds.hear(peer.id, None),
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
    said: Mutex<BTreeMap<PeerId, PeerReadiness>>,
}

impl PeerVersions {
    /// This node's own readiness.
    fn readiness(&self) -> UpgradeReadiness {
        UpgradeReadiness { newest: queue::VERSION, is_held: self.is_held.load(Ordering::Relaxed) }
    }

    /// Records a peer's readiness; `None` if it declined.
    fn hear(&self, peer: PeerId, readiness: Option<UpgradeReadiness>) {
        let said = PeerReadiness {
            readiness: readiness.unwrap_or(UpgradeReadiness { newest: 1, is_held: false }),
            declined_at: readiness.is_none().then(Instant::now),
        };
        self.lock().insert(peer, said);
    }

    fn is_report_due(&self, peer: PeerId) -> bool {
        let declined_at = self.lock().get(&peer).and_then(|said| said.declined_at);
        declined_at.is_none_or(|at| at.elapsed() >= REPORT_RETRY_INTERVAL)
    }

    /// The version to switch to from `in_force`, or the reason why the switch has to wait.
    fn next(&self, in_force: u32, others: &[Peer]) -> Result<u32, String> {
        let mine = self.readiness();
        if mine.is_held {
            return Err("this node, where `hold_upgrade` is set".to_owned());
        }
        let said = self.lock();
        let mut next = mine.newest;
        for peer in others {
            let label = &peer.label;
            let Some(PeerReadiness { readiness, .. }) = said.get(&peer.id) else {
                return Err(format!("{label}, whose release is still unknown"));
            };
            if readiness.newest <= in_force {
                return Err(format!("{label}, which runs an earlier release"));
            }
            if readiness.is_held {
                return Err(format!("{label}, where `hold_upgrade` is set"));
            }
            next = next.min(readiness.newest);
        }
        Ok(next)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<PeerId, PeerReadiness>> {
        self.said.lock().expect("nothing panics while the builds are locked")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(id: PeerId) -> Peer {
        Peer { id, label: format!("n{id}"), address: String::new() }
    }

    fn ready() -> UpgradeReadiness {
        UpgradeReadiness { newest: queue::VERSION, is_held: false }
    }

    #[test]
    fn the_switch_waits_for_every_replica_and_says_for_which() {
        let builds = PeerVersions::default();
        let peers = [peer(2), peer(3)];
        let next = || builds.next(1, &peers);
        builds.hear(2, Some(ready()));
        assert_eq!(next().unwrap_err(), "n3, whose release is still unknown");
        builds.hear(3, None);
        assert_eq!(next().unwrap_err(), "n3, which runs an earlier release");
        builds.hear(3, Some(UpgradeReadiness { is_held: true, ..ready() }));
        assert_eq!(next().unwrap_err(), "n3, where `hold_upgrade` is set");
        builds.hear(3, Some(ready()));
        assert_eq!(next(), Ok(queue::VERSION));
        builds.is_held.store(true, Ordering::Relaxed);
        assert_eq!(next().unwrap_err(), "this node, where `hold_upgrade` is set");
    }

    #[test]
    fn all_switch_to_the_newest_that_each_knows() {
        let builds = PeerVersions::default();
        builds.hear(2, Some(UpgradeReadiness { newest: queue::VERSION + 1, ..ready() }));
        assert_eq!(builds.next(1, &[peer(2)]), Ok(queue::VERSION));
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_declined_is_told_again_after_a_minute() {
        let builds = PeerVersions::default();
        assert!(builds.is_report_due(2));
        builds.hear(2, None);
        assert!(!builds.is_report_due(2));
        tokio::time::advance(REPORT_RETRY_INTERVAL).await;
        assert!(builds.is_report_due(2));
        builds.hear(2, None);
        builds.hear(2, Some(ready()));
        assert!(builds.is_report_due(2));
    }
}
