//! Datagrams that are lost at random.

use super::{ActiveFault, FaultEvidence, StartedFault};
use crate::{
    cluster::Cluster,
    exit::RunError,
    network::{Rule, RuleAction},
};

/// The share of lost datagrams, in percent.
const LOSS_PERCENT: u8 = 60;
/// How many datagrams must be lost as evidence.
const LOST_MIN: u64 = 20;

pub(super) fn begin(cluster: &mut Cluster) -> Result<StartedFault, RunError> {
    let all = cluster.addresses();
    let rules = Rule::between(&all, &all, RuleAction::LoseUdp(LOSS_PERCENT));
    cluster.network.set(rules)?;
    let nodes: Vec<usize> = (0..cluster.nodes.len()).collect();
    Ok(StartedFault::new(cluster, &nodes, PacketLossFault))
}

struct PacketLossFault;

impl ActiveFault for PacketLossFault {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<FaultEvidence, RunError> {
        let lost: u64 = cluster.network.packets()?.iter().map(|(_, packets)| packets).sum();
        cluster.network.heal()?;
        Ok(if lost >= LOST_MIN {
            FaultEvidence::InForce
        } else {
            FaultEvidence::None(format!("{lost} datagrams were lost"))
        })
    }
}
