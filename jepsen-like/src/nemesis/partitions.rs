//! Network partitions between groups of nodes, and flapping links.

use std::{
    net::Ipv4Addr,
    time::{Duration, Instant},
};

use super::{ActiveFault, FaultEvidence, FaultParams, StartedFault};
use crate::{
    cluster::Cluster,
    exit::RunError,
    network::{Rule, RuleAction},
};
use jepsen_like::random::SeededRng;

/// How long a flapping node is cut off, and how long it is connected in between.
const FLAP: Duration = Duration::from_millis(150);
/// The least number of cuts.
const FLAPS_MIN: usize = 3;

/// Two nodes that can't reach each other, by their numbers.
type NodePair = (usize, usize);

/// Two halves that can't reach each other. With an odd number of nodes, one half is larger.
pub(super) fn split(cluster: &mut Cluster, params: &FaultParams) -> Result<StartedFault, RunError> {
    cut(cluster, params, |order| {
        let (few, many) = order.split_at(order.len() / 2);
        (few.to_vec(), between(few, many))
    })
}

/// Two halves that can't reach each other, and one node that reaches both.
pub(super) fn bridge(
    cluster: &mut Cluster,
    params: &FaultParams,
) -> Result<StartedFault, RunError> {
    cut(cluster, params, |order| {
        let (few, many) = order[1..].split_at((order.len() - 1) / 2);
        (few.to_vec(), between(few, many))
    })
}

/// Every node reaches a majority, and no two the same one.
pub(super) fn ring(cluster: &mut Cluster, params: &FaultParams) -> Result<StartedFault, RunError> {
    cut(cluster, params, |order| (order.to_vec(), far_in_a_ring(order)))
}

/// Cuts two nodes off from each other, but from no other node.
pub(super) fn part(cluster: &mut Cluster, one: usize, other: usize) -> Result<(), RunError> {
    lose(cluster, &[(one, other)], RuleAction::Drop)
}

/// Cuts a node off from all others.
pub(super) fn isolate(cluster: &mut Cluster, node: usize) -> Result<(), RunError> {
    let pairs = with_others(cluster, node);
    lose(cluster, &pairs, RuleAction::Drop)
}

/// The datagrams of a node are lost, or all datagrams: gossip stops, Raft goes on.
pub(super) fn gossip(
    cluster: &mut Cluster,
    params: &FaultParams,
) -> Result<StartedFault, RunError> {
    let (victim, count) = (params.victim(cluster), cluster.nodes.len());
    let (nodes, pairs) = if params.coin() {
        ((0..count).collect(), every_pair(count).collect())
    } else {
        (vec![victim], with_others(cluster, victim))
    };
    lose(cluster, &pairs, RuleAction::DropUdp)?;
    Ok(StartedFault::new(cluster, &nodes, PartitionFault))
}

/// A node is cut off and reconnected in quick succession.
pub(super) fn flap(cluster: &Cluster, params: &FaultParams) -> StartedFault {
    let victim = params.victim(cluster);
    let pairs = with_others(cluster, victim);
    StartedFault::new(cluster, &[victim], FlappingFault { pairs, turns: 0, felt: 0 })
}

/// Cuts the pairs that a shape selects from the nodes in random order. The shape also names the nodes that it hits.
fn cut(
    cluster: &mut Cluster,
    params: &FaultParams,
    shape: impl FnOnce(&[usize]) -> (Vec<usize>, Vec<NodePair>),
) -> Result<StartedFault, RunError> {
    let (mut random, mut order) = (SeededRng::of(params.number), vec![]);
    for node in 0..cluster.nodes.len() {
        let place = random.below(order.len() as u64 + 1);
        order.insert(usize::try_from(place).expect("few"), node);
    }
    let (nodes, pairs) = shape(&order);
    lose(cluster, &pairs, RuleAction::Drop)?;
    Ok(StartedFault::new(cluster, &nodes, PartitionFault))
}

fn with_others(cluster: &Cluster, node: usize) -> Vec<NodePair> {
    every_pair(cluster.nodes.len()).filter(|(one, other)| *one == node || *other == node).collect()
}

fn every_pair(count: usize) -> impl Iterator<Item = NodePair> {
    (0..count).flat_map(move |one| (one + 1..count).map(move |other| (one, other)))
}

fn between(some: &[usize], others: &[usize]) -> Vec<NodePair> {
    some.iter().flat_map(|one| others.iter().map(move |other| (*one, *other))).collect()
}

/// The pairs that can't reach each other in a ring. Each node reaches as many neighbours on both sides as a majority
/// needs.
fn far_in_a_ring(order: &[usize]) -> Vec<NodePair> {
    let count = order.len();
    let reach = (count / 2).div_ceil(2);
    every_pair(count)
        .filter(|(one, other)| (other - one).min(count + one - other) > reach)
        .map(|(one, other)| (order[one], order[other]))
        .collect()
}

/// Makes a rule for each direction of each pair. Those of the first direction come first.
fn lose(cluster: &mut Cluster, pairs: &[NodePair], effect: RuleAction) -> Result<(), RunError> {
    let addresses: Vec<Ipv4Addr> = cluster.addresses();
    let rule = |from: usize, to: usize| Rule { from: addresses[from], to: addresses[to], effect };
    let there = pairs.iter().map(|(one, other)| rule(*one, *other));
    let back = pairs.iter().map(|(one, other)| rule(*other, *one));
    let rules = there.chain(back).collect();
    cluster.network.set(rules)
}

/// Heals all, and returns how many packets were lost in each direction.
fn heal(cluster: &mut Cluster) -> Result<[u64; 2], RunError> {
    let packets = cluster.network.packets()?;
    cluster.network.heal()?;
    let lost: Vec<u64> = packets.into_iter().map(|(_, packets)| packets).collect();
    let (there, back) = lost.split_at(lost.len() / 2);
    Ok([there.iter().sum(), back.iter().sum()])
}

/// A partition. At its end, the dropped packets are counted and the links healed.
pub(super) struct PartitionFault;

impl ActiveFault for PartitionFault {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<FaultEvidence, RunError> {
        let [there, back] = heal(cluster)?;
        Ok(if there > 0 && back > 0 {
            FaultEvidence::InForce
        } else {
            FaultEvidence::None(format!(
                "the cut dropped {there} packets one way and {back} the other"
            ))
        })
    }
}

struct FlappingFault {
    pairs: Vec<NodePair>,
    /// How often the node was cut off.
    turns: usize,
    /// How many cuts dropped a packet.
    felt: usize,
}

impl ActiveFault for FlappingFault {
    fn last(&mut self, cluster: &mut Cluster, time: Duration) -> Result<(), RunError> {
        let begun = Instant::now();
        while begun.elapsed() < time || self.turns < FLAPS_MIN {
            lose(cluster, &self.pairs, RuleAction::Drop)?;
            std::thread::sleep(FLAP);
            self.turns += 1;
            self.felt += usize::from(heal(cluster)?.iter().sum::<u64>() > 0);
            std::thread::sleep(FLAP);
        }
        Ok(())
    }

    fn end(self: Box<Self>, _: &mut Cluster) -> Result<FaultEvidence, RunError> {
        Ok(if self.felt >= FLAPS_MIN {
            FaultEvidence::InForce
        } else {
            FaultEvidence::None(format!("{} of {} cuts dropped a packet", self.felt, self.turns))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn in_a_ring_every_node_hears_a_majority_and_no_two_the_same() {
        for count in 4..=9 {
            let order: Vec<usize> = (0..count).collect();
            let far = far_in_a_ring(&order);
            let heard = |node: usize| -> BTreeSet<usize> {
                let is_cut = |other| far.contains(&(node, other)) || far.contains(&(other, node));
                (0..count).filter(|other| !is_cut(*other)).collect()
            };
            let all: BTreeSet<_> = (0..count).map(heard).collect();
            assert_eq!(all.len(), count, "no two the same");
            assert!(all.iter().all(|heard| heard.len() > count / 2 && heard.len() < count));
        }
    }
}
