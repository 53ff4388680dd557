//! A follower is cut off from the leader and falls behind, and then the leader is killed. The follower stays connected
//! to the other nodes, but must not win the election (Raft §5.4.1).

use std::time::Instant;

use super::{
    Begun, Drawn, Evidence, Fault, MemberFault,
    cuts::{self, Cut},
    leader,
};
use crate::{
    cluster::{Cluster, FaultTarget},
    exit::RunError,
};

pub(super) fn begin(cluster: &mut Cluster, drawn: &Drawn) -> Result<Begun, RunError> {
    let leads = cluster.eventually("somebody leads", || leader(cluster))?;
    let (count, any) = (cluster.nodes.len(), drawn.any_of(cluster));
    let behind = if any == leads { (any + 1) % count } else { any };
    cuts::part(cluster, leads, behind)?;
    Ok(Begun::new(cluster, &[behind, leads], Stale { leads, epoch: drawn.epoch }))
}

struct Stale {
    /// The leader at the start of the cut.
    leads: usize,
    epoch: Instant,
}

impl Fault for Stale {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<Evidence, RunError> {
        let leads = leader(cluster).unwrap_or(self.leads);
        let killed = MemberFault::Kill.inject(cluster, FaultTarget::Node(leads), self.epoch)?;
        let has_died = killed.evidence(cluster)?;
        let was_cut = Box::new(Cut).end(cluster)?;
        // The old leader returns after the election, with all of its data.
        cluster.eventually("another node leads", || leader(cluster).filter(|now| *now != leads))?;
        killed.heal(cluster)?;
        Ok(if was_cut == Evidence::InForce { has_died } else { was_cut })
    }
}
