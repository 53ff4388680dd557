//! Disks that are slow or fail, in the server's test build.

use std::time::Duration;

use super::{Begun, Drawn, Evidence, Fault};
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
pub(super) fn slow(cluster: &mut Cluster, drawn: &Drawn) -> Result<Begun, RunError> {
    let node = drawn.victim(cluster);
    let before = cluster.effects(node, FaultSetting::SyncDelay).unwrap_or(0);
    cluster.order(
        node,
        FaultSetting::SyncDelay,
        *SeededRng::of(drawn.number).one_of(&DELAYS_MS),
    )?;
    Ok(Begun::new(cluster, &[node], Slow { node, before }))
}

struct Slow {
    node: usize,
    before: u64,
}

impl Fault for Slow {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<Evidence, RunError> {
        let delayed = cluster.effects(self.node, FaultSetting::SyncDelay).unwrap_or(0);
        cluster.withdraw(self.node, FaultSetting::SyncDelay);
        Ok(if delayed > self.before {
            Evidence::InForce
        } else {
            Evidence::None("no sync was delayed".to_owned())
        })
    }
}

/// An fsync fails: the node must stop by itself and say why.
pub(super) fn error(cluster: &mut Cluster, drawn: &Drawn) -> Result<Begun, RunError> {
    let node = drawn.victim(cluster);
    let address = cluster.nodes[node].http;
    cluster.eventually("a node is ready before its disk fails", || {
        cluster.control.get(address, "/ready")
    })?;
    cluster.process_of(FaultTarget::Node(node))?.may_stop();
    cluster.order(node, FaultSetting::FailSync, 1)?;
    Ok(Begun::new(cluster, &[node], Failed(node)))
}

struct Failed(usize);

impl Fault for Failed {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<Evidence, RunError> {
        let node = FaultTarget::Node(self.0);
        let status = cluster.process_of(node)?.wait_exit(STOP_LIMIT);
        let was_told =
            cluster.effects(self.0, FaultSetting::FailSync).is_some_and(|times| times > 0);
        let said = cluster.last_lines_of(&cluster.nodes[self.0].label, 5);
        let evidence = match status {
            _ if !was_told => Evidence::None("no sync failed".to_owned()),
            Some(status) if status.code().is_some_and(|code| code != 0) => {
                if said.contains("sync") {
                    Evidence::InForce
                } else {
                    Evidence::Misbehaved(format!("a sync failed, and it ended saying: {said}"))
                }
            }
            Some(status) => {
                Evidence::Misbehaved(format!("a sync failed, and it ended with {status}"))
            }
            None => Evidence::Misbehaved("a sync failed, and it goes on".to_owned()),
        };
        cluster.withdraw(self.0, FaultSetting::FailSync);
        cluster.restart(node)?;
        Ok(evidence)
    }
}
