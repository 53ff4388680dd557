//! The clock that leases depend on. It is replicated with the entries. A new leader continues from the replicated
//! value plus its own monotonic time (guarantees, rule 4), so that no wall clock ever ends a lease.

use std::sync::{Arc, Mutex, MutexGuard};

use state::{ClockMs, Stamp, WallMs};

use crate::node::common::Clock;

/// Stamps the entries that this node proposes while it leads.
#[derive(Debug)]
pub(crate) struct ClusterClock {
    machine: Arc<dyn Clock>,
    base: Mutex<Option<ClockBase>>,
}

/// The start of a leader's clock: the replicated value, and the time at which this leader saw it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ClockBase {
    term: u64,
    clock: ClockMs,
    since_ms: u64,
    lost: TimeBetweenTerms,
}

/// The time between the last entry of earlier terms and the start of a term, which no cluster clock has counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimeBetweenTerms {
    /// The node was running and counted the time, ms.
    Counted(u64),
    /// The node wasn't running. The present was this far ahead of the last entry's time, ms.
    ByWall(i64),
}

impl ClockBase {
    /// The cluster clock at a time of this node's monotonic clock. It never runs ahead of real time, because `clock`
    /// was reached no later than `since_ms`.
    fn at(&self, monotonic_ms: u64) -> ClockMs {
        ClockMs(self.clock.0.saturating_add(monotonic_ms.saturating_sub(self.since_ms)))
    }
}

impl ClusterClock {
    pub(crate) fn new(machine: Arc<dyn Clock>) -> Self {
        Self { machine, base: Mutex::new(None) }
    }

    /// Starts a term, only once. `replicated` is the stamp in a state that has applied every entry of earlier terms.
    /// `idle_ms` is how long ago this node applied the last of them, if it was running. So time without a leader
    /// counts against no holder. A second start in the same term would set the clock back behind stamps that are in
    /// flight.
    pub(crate) fn begin(&self, term: u64, replicated: Stamp, idle_ms: Option<u64>) {
        let since_ms = self.machine.monotonic_ms();
        let by_wall = || {
            TimeBetweenTerms::ByWall(lost_since(replicated.wall, WallMs(self.machine.wall_ms())))
        };
        let lost = idle_ms.map_or_else(by_wall, TimeBetweenTerms::Counted);
        let mut base = self.lock();
        if base.is_none_or(|base| base.term < term) {
            *base = Some(ClockBase { term, clock: replicated.clock, since_ms, lost });
        }
    }

    /// The time that was lost before this term, if this node has started the term.
    pub(crate) fn lost(&self, term: u64) -> Option<TimeBetweenTerms> {
        let base = (*self.lock()).filter(|base| base.term == term)?;
        Some(base.lost)
    }

    /// The stamp of an entry that is proposed now; `None` unless this node has started the term.
    pub(crate) fn stamp(&self, term: u64) -> Option<Stamp> {
        let base = (*self.lock()).filter(|base| base.term == term)?;
        let clock = base.at(self.machine.monotonic_ms());
        Some(Stamp { clock, wall: WallMs(self.machine.wall_ms()) })
    }

    fn lock(&self) -> MutexGuard<'_, Option<ClockBase>> {
        self.base.lock().expect("nothing panics while the base is locked")
    }
}

/// The time since the last entry, ms. Rounds down, so that nothing comes due before its time.
fn lost_since(last: WallMs, now: WallMs) -> i64 {
    if last == WallMs::default() {
        return 0; // There was no entry.
    }
    let lost_ms = i128::from(now.0) - i128::from(last.0);
    i64::try_from(lost_ms - 1).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::*;
    use crate::node::common::ManualClock;

    fn at(monotonic: u64, wall: u64) -> (Arc<ManualClock>, ClusterClock) {
        let machine = Arc::new(ManualClock { monotonic: monotonic.into(), wall: wall.into() });
        (machine.clone(), ClusterClock::new(machine))
    }

    fn last(clock: u64) -> Stamp {
        Stamp { clock: ClockMs(clock), wall: WallMs(600) }
    }

    #[test]
    fn a_new_leader_knows_how_much_time_was_lost() {
        let (_, clock) = at(500_000, 1_000);
        clock.begin(3, last(70), None);
        let almost_400 = Some(TimeBetweenTerms::ByWall(399));
        assert_eq!((clock.lost(3), clock.lost(4)), (almost_400, None));
        clock.begin(4, Stamp::default(), None);
        assert_eq!(clock.lost(4), Some(TimeBetweenTerms::ByWall(0)), "nothing was before it");
        clock.begin(5, last(70), Some(30));
        assert_eq!(
            clock.lost(5),
            Some(TimeBetweenTerms::Counted(30)),
            "whoever was there needs no wall clock"
        );
    }

    #[test]
    fn a_new_leader_goes_on_from_the_replicated_clock() {
        let (machine, clock) = at(500_000, 1_000);
        clock.begin(3, last(70), None);
        machine.monotonic.fetch_add(25, Ordering::Relaxed);
        assert_eq!(clock.stamp(3), Some(Stamp { clock: ClockMs(95), wall: WallMs(1_000) }));
    }

    #[test]
    fn no_wall_clock_moves_the_cluster_clock() {
        let (machine, clock) = at(10, 1_000);
        clock.begin(1, last(0), None);
        for wall in [0, 5_000_000_000, 7] {
            machine.wall.store(wall, Ordering::Relaxed);
            assert_eq!(clock.stamp(1), Some(Stamp { clock: ClockMs(0), wall: WallMs(wall) }));
        }
    }

    #[test]
    fn nothing_is_stamped_before_the_term_has_begun() {
        let (_, clock) = at(10, 1_000);
        assert_eq!(clock.stamp(1), None);
        clock.begin(1, last(5), None);
        assert_eq!(clock.stamp(2), None, "the base of an earlier term is not this term's");
    }

    #[test]
    fn a_term_begins_once() {
        let (machine, clock) = at(0, 0);
        clock.begin(2, last(100), None);
        machine.monotonic.store(50, Ordering::Relaxed);
        clock.begin(2, last(100), None);
        clock.begin(1, last(0), None);
        assert_eq!(clock.stamp(2).map(|stamp| stamp.clock), Some(ClockMs(150)));
    }

    #[test]
    fn the_cluster_clock_never_goes_back() {
        let (machine, clock) = at(0, 0);
        clock.begin(1, last(100), None);
        machine.monotonic.store(50, Ordering::Relaxed);
        clock.begin(3, last(130), None);
        assert_eq!(clock.stamp(3).map(|stamp| stamp.clock), Some(ClockMs(130)));
    }
}
