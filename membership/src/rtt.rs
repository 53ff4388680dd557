//! The round-trip times to the members that this one probes. Only a distant member gets longer timeouts.

use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
};

/// The most probes whose responses are awaited, also after they have failed.
const PROBES_MAX: usize = 16;
/// A round trip is the shortest of this many. A member that was paused answers only a few probes late.
const SAMPLES: usize = 8;
/// The greatest factor for a member's timers, and the greatest after a single sample, which may include a pause.
const STRETCH_MAX: u64 = 30;
const FIRST_STRETCH_MAX: u64 = 5;

/// The round-trip times from one member to the others.
#[derive(Debug)]
pub(crate) struct RoundTripTimes {
    /// The profile's time for a response, µs.
    allowed_us: u64,
    /// The address, number and time of the last probes, µs.
    probes: VecDeque<(SocketAddr, u8, u64)>,
    /// The last round trips to each address, µs.
    samples: BTreeMap<SocketAddr, VecDeque<u64>>,
}

impl RoundTripTimes {
    /// Creates the state for a profile that allows `allowed_ms` for a response, which must not be zero.
    pub(crate) fn new(allowed_ms: u64) -> Self {
        Self { allowed_us: 1_000 * allowed_ms, probes: VecDeque::new(), samples: BTreeMap::new() }
    }

    /// Records that a probe was sent.
    pub(crate) fn on_probe(&mut self, to: SocketAddr, number: u8, now_us: u64) {
        self.probes.truncate(PROBES_MAX - 1);
        self.probes.push_front((to, number, now_us));
    }

    /// Records a response, which may be too late for its probe.
    pub(crate) fn on_response(&mut self, from: SocketAddr, number: u8, now_us: u64) {
        let probe = self.probes.iter().find(|probe| (probe.0, probe.1) == (from, number));
        if let Some((.., sent_us)) = probe {
            let trips = self.samples.entry(from).or_default();
            trips.truncate(SAMPLES - 1);
            trips.push_front(now_us - sent_us);
        }
    }

    /// Forgets the round trips to an address.
    pub(crate) fn forget(&mut self, address: SocketAddr) {
        self.samples.remove(&address);
    }

    /// Returns the factor for the timers that wait for this member. It leaves a quarter of the round trip for jitter.
    pub(crate) fn timeout_factor(&self, of: SocketAddr) -> u64 {
        let Some(trips) = self.samples.get(&of) else { return 1 };
        let trip_us = trips.iter().min().unwrap_or(&0);
        let most = if trips.len() > 1 { STRETCH_MAX } else { FIRST_STRETCH_MAX };
        (trip_us + trip_us / 4).div_ceil(self.allowed_us).clamp(1, most)
    }
}
