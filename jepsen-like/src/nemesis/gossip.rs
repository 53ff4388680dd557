//! Sends forged and old datagrams to every node.

use std::{net::SocketAddrV4, time::Duration};

use super::{ActiveFault, DatagramFlood, FaultEvidence, FaultParams, FloodConfig, StartedFault};
use crate::{
    cluster::{Cluster, FaultTarget},
    exit::RunError,
    monitor::metrics,
    network::Tap,
};

/// Datagrams per second to each node.
const RATE: u32 = 500;
/// How long to record datagrams before the flood.
const LISTEN: Duration = Duration::from_secs(1);
/// How many datagrams every node must have rejected.
const REJECTED_MIN: f64 = 20.0;
/// The node's names for rejected datagrams.
const REJECTION_LABELS: [&str; 6] =
    ["malformed", "unopened", "stale", "replayed", "copies", "refused"];

pub(super) fn begin(cluster: &mut Cluster, params: &FaultParams) -> Result<StartedFault, RunError> {
    let all: Vec<usize> = (0..cluster.nodes.len()).collect();
    let address = |index: &usize| {
        let port = cluster.nodes[*index].peer.port();
        SocketAddrV4::new(cluster.address_of(FaultTarget::Node(*index)), port)
    };
    let nodes: Vec<SocketAddrV4> = all.iter().map(address).collect();
    let tap = Tap::start(nodes[0].port())?;
    std::thread::sleep(LISTEN);
    let before = rejected_counts(cluster);
    let config = FloodConfig { nodes, stranger: None, rate: RATE, seed: params.number };
    let flood = DatagramFlood::start(config, tap)?;
    Ok(StartedFault::new(cluster, &all, ForgedGossipFault { flood, before }))
}

struct ForgedGossipFault {
    flood: DatagramFlood,
    before: Vec<f64>,
}

impl ActiveFault for ForgedGossipFault {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<FaultEvidence, RunError> {
        drop(self.flood.finish());
        let after = rejected_counts(cluster);
        let spared = self.before.iter().zip(&after).position(|(b, a)| a - b < REJECTED_MIN);
        Ok(spared.map_or(FaultEvidence::InForce, |node| {
            let (label, count) = (&cluster.nodes[node].label, after[node] - self.before[node]);
            FaultEvidence::None(format!("{label} rejected {count} datagrams"))
        }))
    }
}

/// How many datagrams each node rejected.
fn rejected_counts(cluster: &Cluster) -> Vec<f64> {
    let of_node = |node: &crate::cluster::Node| {
        let text = cluster.control.text(node.http, "/metrics").unwrap_or_default();
        let fate = |fate| metrics::sum(&text, "queue_gossip_datagrams_total", &[("fate", fate)]);
        REJECTION_LABELS.into_iter().filter_map(fate).sum()
    };
    cluster.nodes.iter().map(of_node).collect()
}
