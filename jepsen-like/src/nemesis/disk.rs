//! Disks that are slow or fail, in the server's test build.

use std::time::Duration;

use super::{ActiveFault, FaultEvidence, FaultParams, StartedFault};
use crate::{
    cluster::{Cluster, FaultSetting, FaultTarget},
    exit::RunError,
};
use jepsen_like::random::SeededRng;

/// The delays of an fsync, ms.
const DELAYS_MS: [i64; 4] = [20, 100, 300, 1_000];
/// How long a node may run after a failed fsync.
const STOP_LIMIT: Duration = Duration::from_secs(10);

/// Each fsync takes longer.
pub(super) fn slow(cluster: &mut Cluster, params: &FaultParams) -> Result<StartedFault, RunError> {
    let node = params.victim(cluster);
    let before = cluster.effects(node, FaultSetting::SyncDelay).unwrap_or(0);
    cluster.order(
        node,
        FaultSetting::SyncDelay,
        *SeededRng::of(params.number).one_of(&DELAYS_MS),
    )?;
    Ok(StartedFault::new(cluster, &[node], SlowDiskFault { node, before }))
}

struct SlowDiskFault {
    node: usize,
    before: u64,
}

impl ActiveFault for SlowDiskFault {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<FaultEvidence, RunError> {
        let delayed = cluster.effects(self.node, FaultSetting::SyncDelay).unwrap_or(0);
        cluster.withdraw(self.node, FaultSetting::SyncDelay);
        Ok(if delayed > self.before {
            FaultEvidence::InForce
        } else {
            FaultEvidence::None("no sync was delayed".to_owned())
        })
    }
}

/// An fsync fails: the node must stop by itself and say why.
pub(super) fn error(cluster: &mut Cluster, params: &FaultParams) -> Result<StartedFault, RunError> {
    let node = params.victim(cluster);
    let address = cluster.nodes[node].http;
    cluster.eventually("a node is ready before its disk fails", || {
        cluster.control.get(address, "/ready")
    })?;
    cluster.process_of(FaultTarget::Node(node))?.may_stop();
    cluster.order(node, FaultSetting::FailSync, 1)?;
    Ok(StartedFault::new(cluster, &[node], FsyncErrorFault(node)))
}

struct FsyncErrorFault(usize);

impl ActiveFault for FsyncErrorFault {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<FaultEvidence, RunError> {
        let node = FaultTarget::Node(self.0);
        let status = cluster.process_of(node)?.wait_exit(STOP_LIMIT);
        let was_told =
            cluster.effects(self.0, FaultSetting::FailSync).is_some_and(|times| times > 0);
        let said = cluster.last_lines_of(&cluster.nodes[self.0].label, 5);
        let evidence = match status {
            _ if !was_told => FaultEvidence::None("no sync failed".to_owned()),
            Some(status) if status.code().is_some_and(|code| code != 0) => {
                if said.contains("sync") {
                    FaultEvidence::InForce
                } else {
                    FaultEvidence::Misbehaved(format!("a sync failed, and it ended saying: {said}"))
                }
            }
            Some(status) => {
                FaultEvidence::Misbehaved(format!("a sync failed, and it ended with {status}"))
            }
            None => FaultEvidence::Misbehaved("a sync failed, and it goes on".to_owned()),
        };
        cluster.withdraw(self.0, FaultSetting::FailSync);
        cluster.restart(node)?;
        Ok(evidence)
    }
}
