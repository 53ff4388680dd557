//! Sends forged and old datagrams to every node.

use std::{net::SocketAddrV4, time::Duration};

use super::{Begun, Drawn, Evidence, Fault, Flood, FloodOrders};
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
const TURNED_AWAY_MIN: f64 = 20.0;
/// The node's names for rejected datagrams.
const FATES: [&str; 6] = ["malformed", "unopened", "stale", "replayed", "copies", "refused"];

pub(super) fn begin(cluster: &mut Cluster, drawn: &Drawn) -> Result<Begun, RunError> {
    let all: Vec<usize> = (0..cluster.nodes.len()).collect();
    let address = |index: &usize| {
        let port = cluster.nodes[*index].peer.port();
        SocketAddrV4::new(cluster.address_of(FaultTarget::Node(*index)), port)
    };
    let nodes: Vec<SocketAddrV4> = all.iter().map(address).collect();
    let tap = Tap::start(nodes[0].port())?;
    std::thread::sleep(LISTEN);
    let before = turned_away(cluster);
    let orders = FloodOrders { nodes, stranger: None, rate: RATE, seed: drawn.number };
    let flood = Flood::start(orders, tap)?;
    Ok(Begun::new(cluster, &all, Forged { flood, before }))
}

struct Forged {
    flood: Flood,
    before: Vec<f64>,
}

impl Fault for Forged {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<Evidence, RunError> {
        drop(self.flood.finish());
        let after = turned_away(cluster);
        let spared = self.before.iter().zip(&after).position(|(b, a)| a - b < TURNED_AWAY_MIN);
        Ok(spared.map_or(Evidence::InForce, |node| {
            let (label, count) = (&cluster.nodes[node].label, after[node] - self.before[node]);
            Evidence::None(format!("{label} rejected {count} datagrams"))
        }))
    }
}

/// How many datagrams each node rejected.
fn turned_away(cluster: &Cluster) -> Vec<f64> {
    let of_node = |node: &crate::cluster::Node| {
        let text = cluster.control.text(node.http, "/metrics").unwrap_or_default();
        let fate = |fate| metrics::sum(&text, "queue_gossip_datagrams_total", &[("fate", fate)]);
        FATES.into_iter().filter_map(fate).sum()
    };
    cluster.nodes.iter().map(of_node).collect()
}
