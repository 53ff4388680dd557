//! The round-trip times to the other voters. The lifelines measure them, and all timers scale with them.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use tokio::time::Instant;

use crate::PeerId;

/// The round-trip time is the minimum over the last one or two periods of this length. Longer samples indicate a busy
/// machine rather than network latency, and must not slow down the next failover.
const PERIOD: Duration = Duration::from_secs(2);
/// A voter that hasn't responded for this long no longer counts, once another responds.
const KNOWN_FOR: Duration = Duration::from_secs(30);
/// Timers scale with round-trip times up to this length.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
/// The factor falls by one in this time. After a sudden fall, a leader would take the long pause before its next heartbeat for
/// a lost quorum.
const DECAY_INTERVAL: Duration = Duration::from_secs(1);

/// The round-trip times from one replica to the other voters. Without lifelines they are always zero.
#[derive(Debug)]
pub(crate) struct RoundTripTimes {
    heartbeat: Duration,
    peers: Mutex<BTreeMap<PeerId, RttWindow>>,
    timeout_factor: AtomicU32,
    /// When the factor last changed.
    changed: Mutex<Instant>,
}

/// The shortest round trips to one voter.
#[derive(Debug, Clone, Copy)]
struct RttWindow {
    /// The start of the current period.
    since: Instant,
    current: Duration,
    before: Duration,
    /// Whether there was more than one sample. A single sample may include a pause.
    is_known: bool,
}

impl RttWindow {
    fn least(&self) -> Option<Duration> {
        self.is_known.then(|| self.current.min(self.before).min(ROUND_TRIP_MAX))
    }
}

impl RoundTripTimes {
    /// Creates the state for a replica with this time between heartbeats, which must not be zero.
    pub(crate) fn new(heartbeat: Duration) -> Self {
        let (timeout_factor, changed) = (AtomicU32::new(1), Mutex::new(Instant::now()));
        Self { heartbeat, peers: Mutex::default(), timeout_factor, changed }
    }

    /// Records how long a response of this voter took. Returns the round-trip time to it, from its second response on.
    pub(crate) fn record(&self, peer: PeerId, took: Duration, now: Instant) -> Option<Duration> {
        let mut peers = self.peers();
        let first = RttWindow { since: now, current: took, before: took, is_known: false };
        let trips = peers.entry(peer).and_modify(|trips| trips.is_known = true).or_insert(first);
        if now >= trips.since + PERIOD {
            *trips = RttWindow { before: trips.current, is_known: true, ..first };
        }
        trips.current = trips.current.min(took);
        let round_trip = trips.least();
        peers.retain(|_, trips| now < trips.since + KNOWN_FOR);
        // openraft abandons a heartbeat when the next is due. So that interval must cover the round trip, a quarter
        // more for jitter, and most of what it allows for a disk.
        let needed = farthest(&peers) * 5 / 4 + self.heartbeat / 2;
        let stretch = 1 + needed.as_micros() / self.heartbeat.as_micros();
        let (needed, known) =
            (u32::try_from(stretch).expect("at most 1251"), self.timeout_factor());
        let mut changed = self.changed.lock().expect("no holder of this lock panics");
        if needed > known || (needed < known && now >= *changed + DECAY_INTERVAL) {
            self.timeout_factor.store(needed.max(known - 1), Ordering::Relaxed);
            *changed = now;
        }
        round_trip
    }

    /// Returns the round trip to a voter; zero if it isn't known.
    pub(crate) fn to(&self, peer: PeerId) -> Duration {
        self.peers().get(&peer).and_then(RttWindow::least).unwrap_or_default()
    }

    /// Returns the round trip to the farthest voter.
    pub(crate) fn farthest(&self) -> Duration {
        farthest(&self.peers())
    }

    /// Returns the factor for the timers of [`crate::Timing`]. It is 1 while all voters are near.
    pub(crate) fn timeout_factor(&self) -> u32 {
        self.timeout_factor.load(Ordering::Relaxed)
    }

    fn peers(&self) -> MutexGuard<'_, BTreeMap<PeerId, RttWindow>> {
        self.peers.lock().expect("no holder of this lock panics")
    }
}

impl Default for RoundTripTimes {
    fn default() -> Self {
        Self::new(Duration::from_millis(50))
    }
}

fn farthest(peers: &BTreeMap<PeerId, RttWindow>) -> Duration {
    peers.values().filter_map(RttWindow::least).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Returns the state of a replica that just got two responses of voter 1, each after `took`.
    fn after(took: Duration, now: Instant) -> RoundTripTimes {
        let distance = RoundTripTimes::default();
        assert_eq!((distance.record(1, took, now), distance.timeout_factor()), (None, 1));
        distance.record(1, took, now);
        distance
    }

    #[test]
    fn timers_stretch_with_the_round_trip() {
        for (ms, stretch) in [(0, 1), (19, 1), (30, 2), (80, 3), (160, 5), (60_000, 26)] {
            assert_eq!(after(ms * MS, Instant::now()).timeout_factor(), stretch, "{ms} ms");
        }
    }

    #[test]
    fn a_pause_is_no_distance_but_a_lasting_delay_is() {
        let now = Instant::now();
        let distance = after(MS, now);
        assert_eq!(distance.record(1, 900 * MS, now + 9 * PERIOD), Some(MS));
        assert_eq!(distance.record(1, 80 * MS, now + 9 * PERIOD), Some(MS));
        assert_eq!(distance.record(1, 90 * MS, now + 10 * PERIOD), Some(80 * MS));
        assert_eq!(distance.record(1, MS, now + 10 * PERIOD), Some(MS));
    }

    #[test]
    fn a_far_voter_that_is_gone_is_forgotten_and_the_timers_shrink_in_steps() {
        let now = Instant::now();
        let distance = after(160 * MS, now);
        let stretch_at = |later: Duration| {
            distance.record(2, MS, now + later);
            distance.timeout_factor()
        };
        assert_eq!([KNOWN_FOR / 3, KNOWN_FOR / 2].map(stretch_at), [5, 5]);
        let steps = [0, 0, 1, 2, 3, 4].map(|falls| stretch_at(KNOWN_FOR + falls * DECAY_INTERVAL));
        assert_eq!((steps, distance.farthest()), ([4, 4, 3, 2, 1, 1], MS));
    }
}
