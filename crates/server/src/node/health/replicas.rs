//! Asks the other replicas for their condition once a second: it compares their data with this node's, and learns which are stalled or
//! called by another cluster. So every node reports these problems, whichever one has them.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use raft::{Divergence, LagReason, LogIndex, Peer, PeerId, Replica, SnapshotTransfer};
use tokio::time::{Instant, sleep};

use super::{HealthMonitor, stall::StallDetector};
use crate::node::{
    local_state::Machine,
    peers::{PeerClient, ReplicaCondition, Request, Response, Stage},
    shared::Shared,
};

/// How often to ask and to sample the progress, and how long each node may take to respond.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a node's response counts.
const REPORT_TTL: Duration = Duration::from_secs(4);

/// Knows the condition of this replica and of the others.
#[derive(Debug)]
pub(crate) struct ReplicaMonitor {
    replica: Replica<Machine>,
    peers: PeerClient,
    state: Mutex<MonitorState>,
    /// [`Divergence::lacks_majority`] after the last comparison. Every write reads it.
    stops_writes: AtomicBool,
}

#[derive(Debug, Default)]
struct MonitorState {
    stall: Option<Stage>,
    /// The applied index at the last comparison. The others have applied it by the next.
    applied: LogIndex,
    /// The last response of each node and its time.
    reports: BTreeMap<PeerId, (Instant, ReplicaCondition)>,
}

impl ReplicaMonitor {
    pub(super) fn new(shared: &Shared) -> Self {
        Self {
            replica: shared.replica.clone(),
            peers: shared.peers.clone(),
            state: Mutex::default(),
            stops_writes: AtomicBool::new(false),
        }
    }

    /// This node's condition, with its hash at this index.
    pub(crate) fn own(&self, index: LogIndex) -> ReplicaCondition {
        ReplicaCondition {
            summary: self.replica.summary(index),
            stall: self.own_stall(),
            other_cluster: self.own_other_cluster(),
            transfers: self.replica.transfers(),
        }
    }

    /// Whether this node refuses all writes, because the voters' data differs and no majority has this node's.
    pub(crate) fn stops_writes(&self) -> bool {
        self.stops_writes.load(Ordering::Relaxed)
    }

    /// The stage in which this node is stalled.
    pub(crate) fn own_stall(&self) -> Option<Stage> {
        self.lock().stall
    }

    /// The nodes that are stalled, this one included.
    pub(crate) fn stalled(&self) -> Vec<(Peer, Stage)> {
        let own = self.own_stall().map(|stage| (self.replica.status().borrow().me.clone(), stage));
        let others = self.peers.all().into_iter();
        let others = others.filter_map(|peer| Some((self.get(peer.id)?.stall?, peer)));
        own.into_iter().chain(others.map(|(stage, peer)| (peer, stage))).collect()
    }

    /// A node of another cluster that this node or another has met in the last seconds.
    pub(crate) fn other_cluster(&self) -> Option<Peer> {
        let reported = || self.peers.all().iter().find_map(|peer| self.get(peer.id)?.other_cluster);
        self.own_other_cluster().or_else(reported)
    }

    fn own_other_cluster(&self) -> Option<Peer> {
        let lagging = self.replica.lagging().borrow().clone();
        let found = lagging.into_iter().find_map(|lag| match lag.lag {
            LagReason::OtherCluster { label } => Some(Peer { label, ..lag.voter }),
            _ => None,
        });
        found.or_else(|| self.replica.other_cluster())
    }

    /// The snapshot that this voter is catching up from, as the leader reports it.
    pub(crate) fn transfer_to(&self, voter: PeerId) -> Option<SnapshotTransfer> {
        let reported = self.peers.leader().and_then(|leader| self.get(leader.id));
        let transfers = reported.map_or_else(
            || self.replica.transfers(),
            |replica_condition| replica_condition.transfers,
        );
        transfers.into_iter().find(|transfer| transfer.peer == voter)
    }

    /// The nodes that can't help to commit, because they are stalled or outvoted.
    pub(crate) fn unfit(&self) -> Vec<Peer> {
        let stalled = self.stalled().into_iter().map(|(peer, _)| peer);
        stalled.chain(self.replica.divergence().outvoted).collect()
    }

    /// Asks all other nodes now, and compares their data with this node's.
    pub(crate) async fn compare(&self) {
        self.lock().reports.retain(|_, (at, _)| at.elapsed() < REPORT_TTL);
        let applied = self.replica.status_now().applied_index;
        let before = std::mem::replace(&mut self.lock().applied, applied);
        let index = if applied.abs_diff(before) < raft::HASHES_MAX / 2 && before > 0 {
            before
        } else {
            applied
        };
        let request = Request::Condition { index }.encode();
        let mut requests =
            self.peers.request_from_each(self.peers.all(), &request, RESPONSE_TIMEOUT);
        let mut summaries = Vec::new();
        while let Some(Ok((peer, response))) = requests.join_next().await {
            let Ok(Response::Condition(condition)) = response else { continue };
            summaries.push((peer.id, condition.summary.clone()));
            self.lock().reports.insert(peer.id, (Instant::now(), condition));
        }
        self.replica.compare(summaries).await;
        self.stops_writes.store(self.replica.divergence().lacks_majority, Ordering::Relaxed);
    }

    fn get(&self, peer: PeerId) -> Option<ReplicaCondition> {
        let (at, condition) = self.lock().reports.get(&peer).cloned()?;
        (at.elapsed() < REPORT_TTL).then_some(condition)
    }

    fn lock(&self) -> MutexGuard<'_, MonitorState> {
        self.state.lock().expect("nothing panics while the reports are locked")
    }
}

/// Compares the replicas until the future is dropped, and logs each change.
pub(super) async fn watch(health: Arc<HealthMonitor>) {
    let monitor = health.replicas();
    let (mut divergence, mut had_other) = (Divergence::default(), false);
    let names =
        |peers: &[Peer]| peers.iter().map(|peer| &*peer.label).collect::<Vec<_>>().join(",");
    loop {
        sleep(CHECK_INTERVAL).await;
        monitor.compare().await;
        let before = std::mem::replace(&mut divergence, monitor.replica.divergence());
        if divergence.differing.is_empty() && divergence != before {
            tracing::info!("the servers no longer have different data");
        } else if divergence != before {
            let (servers, outvoted) = (names(&divergence.differing), names(&divergence.outvoted));
            let stops_writes = divergence.lacks_majority;
            tracing::error!(
                servers,
                outvoted,
                stops_writes,
                "servers have different data: run `queue status`"
            );
        }
        let other = monitor.other_cluster();
        if let Some(Peer { label, address, .. }) = other.as_ref().filter(|_| !had_other) {
            tracing::error!(label, address, "a server is in another cluster: run `queue status`");
        }
        had_other = other.is_some();
    }
}

/// Samples this node's progress until the future is dropped, and logs each change. It waits for nothing but its timer.
pub(super) async fn watch_progress(health: Arc<HealthMonitor>) {
    let (monitor, mut detector) = (health.replicas(), StallDetector::default());
    loop {
        sleep(CHECK_INTERVAL).await;
        let stall = detector.sample(monitor.replica.progress(), health.majority_waits_for_space());
        if std::mem::replace(&mut monitor.lock().stall, stall) == stall {
            continue;
        }
        if let Some(stage) = stall {
            tracing::error!(?stage, "this server is stalled: {}", stage.symptom());
        } else {
            tracing::info!("this server is no longer stalled");
        }
    }
}
