//! Datagrams that are lost at random.

use super::{Begun, Evidence, Fault};
use crate::{
    cluster::Cluster,
    exit::RunError,
    network::{Effect, Rule},
};

/// The share of lost datagrams, in percent.
const LOSS_PERCENT: u8 = 60;
/// How many datagrams must be lost as evidence.
const LOST_MIN: u64 = 20;

pub(super) fn begin(cluster: &mut Cluster) -> Result<Begun, RunError> {
    let all = cluster.addresses();
    let rules = Rule::between(&all, &all, Effect::LoseUdp(LOSS_PERCENT));
    cluster.network.set(rules)?;
    let nodes: Vec<usize> = (0..cluster.nodes.len()).collect();
    Ok(Begun::new(cluster, &nodes, Loss))
}

struct Loss;

impl Fault for Loss {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<Evidence, RunError> {
        let lost: u64 = cluster.network.packets()?.iter().map(|(_, packets)| packets).sum();
        cluster.network.heal()?;
        Ok(if lost >= LOST_MIN {
            Evidence::InForce
        } else {
            Evidence::None(format!("{lost} datagrams were lost"))
        })
    }
}
