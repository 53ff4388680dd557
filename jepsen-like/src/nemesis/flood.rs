//! Sends forged datagrams to every node at a steady rate.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddrV4},
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use super::forgery::{CapturedDatagrams, ForgeryKind};
use crate::{
    background::BackgroundThread,
    exit::RunError,
    network::{Datagram, RawSocket, Tap},
};
use jepsen_like::random::SeededRng;

/// How often the flood takes new datagrams from the tap.
const REFRESH_EVERY: Duration = Duration::from_secs(1);
/// The least that the flood sleeps when it is ahead.
const NAP: Duration = Duration::from_millis(1);

/// How many datagrams of each kind were sent to each node, and how many the kernel refused.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FloodStats {
    pub(crate) by_kind: BTreeMap<ForgeryKind, u64>,
    pub(crate) by_node: BTreeMap<Ipv4Addr, u64>,
    pub(crate) refused: u64,
}

/// A running flood.
pub(crate) struct DatagramFlood(BackgroundThread<FloodStats>);

/// The settings of a flood.
pub(crate) struct FloodConfig {
    pub(crate) nodes: Vec<SocketAddrV4>,
    /// The address of the node with another key, if there is one.
    pub(crate) stranger: Option<Ipv4Addr>,
    /// Datagrams per second to each node.
    pub(crate) rate: u32,
    pub(crate) seed: u64,
}

impl DatagramFlood {
    pub(crate) fn start(config: FloodConfig, tap: Tap) -> Result<Self, RunError> {
        let socket = RawSocket::open()?;
        BackgroundThread::start("flood", move |is_over| run(&config, &tap, &socket, &is_over))
            .map(Self)
    }

    /// Ends it. What it sent is with the nodes.
    pub(crate) fn finish(self) -> FloodStats {
        self.0.finish().unwrap_or_default()
    }
}

fn run(config: &FloodConfig, tap: &Tap, socket: &RawSocket, is_over: &AtomicBool) -> FloodStats {
    let mut random = SeededRng::of(config.seed);
    let mut sent = FloodStats::default();
    let begun = Instant::now();
    // For each node: all get the same number.
    let mut count = 0_u64;
    let mut material = materials(config, tap);
    let mut refreshed = begun;
    while !is_over.load(Ordering::Relaxed) {
        if refreshed.elapsed() >= REFRESH_EVERY {
            material = materials(config, tap);
            refreshed = Instant::now();
        }
        let due = due(begun.elapsed(), config.rate);
        if count >= due {
            std::thread::sleep(NAP);
            continue;
        }
        let number = usize::try_from(count).expect("a run is not that long");
        let kind = ForgeryKind::ALL[number % ForgeryKind::ALL.len()];
        for material in &material {
            let Some(datagram) = material.forge(kind, &mut random) else { continue };
            if socket.send(&datagram) {
                *sent.by_kind.entry(kind).or_default() += 1;
                *sent.by_node.entry(*datagram.to.ip()).or_default() += 1;
            } else {
                sent.refused += 1;
            }
        }
        count += 1;
    }
    sent
}

/// How many datagrams each node should have got by now.
fn due(elapsed: Duration, rate: u32) -> u64 {
    u64::try_from(elapsed.as_micros() * u128::from(rate) / 1_000_000).unwrap_or(u64::MAX)
}

fn materials(config: &FloodConfig, tap: &Tap) -> Vec<CapturedDatagrams> {
    let strange = config.stranger.map(|stranger| tap.of(stranger)).unwrap_or_default();
    let heard: Vec<Datagram> = config.nodes.iter().flat_map(|node| tap.of(*node.ip())).collect();
    let material = |to: &SocketAddrV4| {
        // A kernel takes nothing from outside that names an address of its own as its sender.
        let of_another = heard.iter().filter(|datagram| datagram.from.ip() != to.ip()).cloned();
        let (own, of_others) = of_another.partition(|datagram| datagram.to == *to);
        let others = config.nodes.iter().copied().filter(|node| node != to).collect();
        CapturedDatagrams { to: *to, others, own, of_others, strange: strange.clone() }
    };
    config.nodes.iter().map(material).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_kept_on_the_whole() {
        assert_eq!(due(Duration::ZERO, 10_000), 0);
        assert_eq!(due(Duration::from_millis(1), 10_000), 10);
        assert_eq!(due(Duration::from_mins(1), 10_000), 600_000);
    }
}
