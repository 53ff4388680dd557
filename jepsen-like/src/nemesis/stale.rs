//! A follower is cut off from the leader and falls behind, and then the leader is killed. The follower stays connected
//! to the other nodes, but must not win the election (Raft §5.4.1).

use std::time::Instant;

use super::{
    ActiveFault, FaultEvidence, FaultParams, NodeOrWorkerFault, StartedFault, leader,
    partitions::{self, PartitionFault},
};
use crate::{
    cluster::{Cluster, FaultTarget},
    exit::RunError,
};

pub(super) fn begin(cluster: &mut Cluster, params: &FaultParams) -> Result<StartedFault, RunError> {
    let leads = cluster.eventually("somebody leads", || leader(cluster))?;
    let (count, any) = (cluster.nodes.len(), params.any_of(cluster));
    let behind = if any == leads { (any + 1) % count } else { any };
    partitions::part(cluster, leads, behind)?;
    Ok(StartedFault::new(
        cluster,
        &[behind, leads],
        StaleFollowerFault { leads, epoch: params.epoch },
    ))
}

struct StaleFollowerFault {
    /// The leader at the start of the cut.
    leads: usize,
    epoch: Instant,
}

impl ActiveFault for StaleFollowerFault {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<FaultEvidence, RunError> {
        let leads = leader(cluster).unwrap_or(self.leads);
        let killed =
            NodeOrWorkerFault::Kill.inject(cluster, FaultTarget::Node(leads), self.epoch)?;
        let has_died = killed.evidence(cluster)?;
        let was_cut = Box::new(PartitionFault).end(cluster)?;
        // The old leader returns after the election, with all of its data.
        cluster.eventually("another node leads", || leader(cluster).filter(|now| *now != leads))?;
        killed.heal(cluster)?;
        Ok(if was_cut == FaultEvidence::InForce { has_died } else { was_cut })
    }
}
