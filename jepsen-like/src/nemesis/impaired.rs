//! Impaired links: they deliver packets late, out of order, twice, corrupted or slowly.

use std::time::Duration;

use super::{ActiveFault, FaultEvidence, FaultParams, StartedFault};
use crate::{
    cluster::Cluster,
    exit::RunError,
    network::{Impairment, PacketStats, Rule, RuleAction},
};

/// The least and the greatest delay of a packet.
const LATE: [Duration; 2] = [Duration::from_millis(30), Duration::from_millis(70)];
/// The same for links that reorder packets.
const OVERTAKEN: [Duration; 2] = [Duration::from_millis(2), Duration::from_millis(10)];
/// Bytes per second of a slow link: 1 Mbit/s.
const SLOW: u32 = 125_000;
/// How many packets must pass the link as evidence.
const PACKETS_MIN: usize = 20;

/// Packets are late: on all links, or on those of one node, both ways or one way.
pub(super) fn delay(cluster: &mut Cluster, params: &FaultParams) -> Result<StartedFault, RunError> {
    let victim = params.victim(cluster);
    let all = cluster.addresses();
    let node = [all[victim]];
    let (out, into) = (
        Rule::between(&node, &all, RuleAction::Drop),
        Rule::between(&all, &node, RuleAction::Drop),
    );
    let (nodes, rules) = match params.number >> 32 & 3 {
        0 => (every_node(cluster), Rule::between(&all, &all, RuleAction::Drop)),
        1 => (vec![victim], [out, into].concat()),
        2 => (vec![victim], out),
        _ => (vec![victim], into),
    };
    let impairment = Impairment { late: LATE, ..Impairment::default() };
    begin(cluster, params, &nodes, rules, impairment, |handled| {
        let median = handled.median_held();
        (median < LATE[0]).then(|| format!("half of the packets were late by {median:?} at most"))
    })
}

/// On all links, packets overtake each other, come twice, or come with one bit changed.
pub(super) fn jumble(
    cluster: &mut Cluster,
    params: &FaultParams,
) -> Result<StartedFault, RunError> {
    let impairment = Impairment {
        late: OVERTAKEN,
        overtaking: 20,
        doubled: 10,
        corrupted: 2,
        ..Impairment::default()
    };
    everywhere(cluster, params, impairment, |handled| {
        let PacketStats { overtaking, doubled, corrupted, .. } = handled;
        (*overtaking.min(doubled).min(corrupted) == 0).then(|| {
            format!("{overtaking} packets overtook, {doubled} came twice, {corrupted} were damaged")
        })
    })
}

/// All links are slow.
pub(super) fn slow(cluster: &mut Cluster, params: &FaultParams) -> Result<StartedFault, RunError> {
    let impairment = Impairment { rate: Some(SLOW), ..Impairment::default() };
    everywhere(cluster, params, impairment, |handled| {
        // 1500 bytes take 12 ms.
        let longest = handled.held.iter().max().copied().unwrap_or_default();
        (longest < Duration::from_millis(12)).then(|| format!("no packet took over {longest:?}"))
    })
}

/// Checks the packet counts. Returns the reason if they don't prove that the fault was in force.
type EvidenceCheck = fn(&PacketStats) -> Option<String>;

/// Command workers have addresses too, but aren't nodes.
fn every_node(cluster: &Cluster) -> Vec<usize> {
    (0..cluster.nodes.len()).collect()
}

fn everywhere(
    cluster: &mut Cluster,
    params: &FaultParams,
    impairment: Impairment,
    doubt: EvidenceCheck,
) -> Result<StartedFault, RunError> {
    let all = cluster.addresses();
    let nodes = every_node(cluster);
    begin(cluster, params, &nodes, Rule::between(&all, &all, RuleAction::Drop), impairment, doubt)
}

fn begin(
    cluster: &mut Cluster,
    params: &FaultParams,
    nodes: &[usize],
    rules: Vec<Rule>,
    impairment: Impairment,
    doubt: EvidenceCheck,
) -> Result<StartedFault, RunError> {
    cluster.network.impair(rules, impairment, params.number)?;
    Ok(StartedFault::new(cluster, nodes, ImpairedLinkFault(doubt)))
}

struct ImpairedLinkFault(EvidenceCheck);

impl ActiveFault for ImpairedLinkFault {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<FaultEvidence, RunError> {
        let handled = cluster.network.handled();
        cluster.network.heal()?;
        let few = (handled.held.len() < PACKETS_MIN)
            .then(|| format!("only {} packets passed", handled.held.len()));
        Ok(few.or_else(|| (self.0)(&handled)).map_or(FaultEvidence::InForce, FaultEvidence::None))
    }
}
