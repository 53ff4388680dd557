//! For how long no write was acknowledged, by fault.
//!
//! ```text
//!            fault            healing  healed            next fault
//!  ack ack ack │                 │       │  ack ack ack ack  │
//!  ─┴───┴───┴──┼─────────────────┼───────┼───┴───┴───┴───┴───┼──▶
//!           ◀────── gap (when it overlaps the fault) ──▶
//!                                        ◀──▶ recovery
//! ```
//! A time counts only where a majority of the voters ran, unpaused, and could reach each other: it is cut off
//! where a fault that leaves none begins, and begins again where that is healed.

use serde::{Deserialize, Serialize};

use super::Fault;

/// Two acknowledgements closer than this are no pause, ns.
const PAUSE: u64 = 10_000_000;
const NS_PER_MS: f64 = 1e6;

/// How writes fared under one class of faults, on the leader or on others.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct WriteGapsByFaultRow {
    /// The class, as the command line says it.
    pub fault: String,
    /// Whether they hit the leader.
    pub hits_leader: bool,
    /// How many were in force.
    pub times: usize,
    /// The longest time without an acknowledged write that overlaps the fault: the median of all. None when it
    /// leaves no majority.
    pub gap_p50_ms: Option<f64>,
    /// The longest of all.
    pub gap_max_ms: Option<f64>,
    /// The longest time without an acknowledged write between a healing and the next fault: the longest of all.
    pub recovery_max_ms: f64,
}

/// A time of the history, such as what is between two acknowledgements; ns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimeSpan {
    /// When it begins.
    pub from: u64,
    /// When it is over.
    pub until: u64,
}

impl TimeSpan {
    /// The length of the period.
    pub const fn length(self) -> u64 {
        self.until.saturating_sub(self.from)
    }

    fn within(self, other: Self) -> Self {
        Self { from: self.from.max(other.from), until: self.until.min(other.until) }
    }

    const fn overlaps(self, other: Self) -> bool {
        self.from < other.until && other.from < self.until
    }
}

/// The gaps between acknowledged writes.
#[derive(Debug, Default)]
pub struct WriteGaps {
    last: Option<u64>,
    long: Vec<TimeSpan>,
}

impl WriteGaps {
    /// Every pause between acknowledgements at these times, however short.
    pub fn of(times: impl IntoIterator<Item = u64>) -> Self {
        let mut times: Vec<u64> = times.into_iter().collect();
        times.sort_unstable();
        let long =
            times.windows(2).map(|pair| TimeSpan { from: pair[0], until: pair[1] }).collect();
        Self { last: times.last().copied(), long }
    }

    /// The longest that overlaps this time, whole. One that still lasts at its end is as long as until then.
    pub fn longest(&self, during: TimeSpan) -> Option<TimeSpan> {
        let open = self.last.filter(|last| *last < during.until);
        let open = open.map(|from| TimeSpan { from, until: during.until });
        let all = self.long.iter().copied().chain(open);
        all.filter(|pause| pause.overlaps(during)).max_by_key(|pause| pause.length())
    }

    /// The longest part of this time without an acknowledgement.
    pub fn longest_part(&self, time: TimeSpan) -> u64 {
        self.before(time.until).map(|pause| pause.within(time).length()).max().unwrap_or(0)
    }

    /// A write was acknowledged at `t`; they come in the order of time.
    pub(super) fn on_acknowledged(&mut self, t: u64) {
        if let Some(from) = self.last.replace(t).filter(|last| t - last >= PAUSE) {
            self.long.push(TimeSpan { from, until: t });
        }
    }

    /// The last acknowledgement.
    pub const fn last(&self) -> Option<u64> {
        self.last
    }

    /// The pauses as far as clients wrote: until `end`.
    fn before(&self, end: u64) -> impl Iterator<Item = TimeSpan> {
        let open = self.last.map(|from| TimeSpan { from, until: end });
        let all = self.long.iter().copied().chain(open);
        all.filter(move |pause| pause.from < end)
            .map(move |pause| TimeSpan { until: pause.until.min(end), ..pause })
    }
}

/// The impact of one fault on writes.
#[derive(Debug, Clone)]
pub(super) struct FaultImpact<'a> {
    pub(super) fault: &'a Fault,
    /// None when it left no majority.
    pub(super) gap: Option<TimeSpan>,
    pub(super) recovery: TimeSpan,
}

/// The impact of every fault that was in force. Clients wrote until `end`.
pub(super) fn fault_impacts<'a>(
    faults: &'a [Fault],
    pauses: &WriteGaps,
    end: u64,
) -> Vec<FaultImpact<'a>> {
    let healthy = healthy(faults, end);
    let longest = |spans: &mut dyn Iterator<Item = TimeSpan>, from| {
        spans.max_by_key(|span| span.length()).unwrap_or(TimeSpan { from, until: from })
    };
    let of = |(place, fault): (usize, &'a Fault)| {
        let next = faults.get(place + 1).map_or(end, |next| next.t);
        let during = TimeSpan { from: fault.t, until: fault.until };
        let gap = fault.has_majority.then(|| {
            let mut gaps = pauses
                .before(end)
                .filter(|pause| pause.overlaps(during))
                .flat_map(|pause| healthy.iter().map(move |window| pause.within(*window)));
            longest(&mut gaps, fault.t)
        });
        let rest = TimeSpan { from: fault.healed, until: next };
        let mut recoveries = pauses.before(end).filter(|pause| pause.overlaps(rest)).map(|pause| {
            // Until something is acknowledged it has not recovered, whatever comes next.
            let until = if pause.from <= fault.healed { end_of(&healthy, next) } else { next };
            pause.within(TimeSpan { from: fault.healed, until })
        });
        FaultImpact { fault, gap, recovery: longest(&mut recoveries, fault.healed) }
    };
    faults.iter().enumerate().filter(|(_, fault)| fault.in_force).map(of).collect()
}

/// When a majority was there.
fn healthy(faults: &[Fault], end: u64) -> Vec<TimeSpan> {
    let mut windows = vec![];
    let mut from = 0;
    for fault in faults.iter().filter(|fault| !fault.has_majority) {
        windows.push(TimeSpan { from, until: fault.t });
        from = fault.healed;
    }
    windows.push(TimeSpan { from, until: end });
    windows
}

/// The end of the window in which `t` is, or at whose end.
fn end_of(windows: &[TimeSpan], t: u64) -> u64 {
    windows
        .iter()
        .find(|window| window.from <= t && t <= window.until)
        .map_or(t, |window| window.until)
}

/// The longest time without an acknowledged write while a majority was there.
pub(super) fn longest(faults: &[Fault], pauses: &WriteGaps, end: u64) -> Option<TimeSpan> {
    let healthy = healthy(faults, end);
    let parts = pauses
        .before(end)
        .flat_map(|pause| healthy.iter().map(move |window| pause.within(*window)));
    parts.max_by_key(|part| part.length())
}

/// The table, by class, the leader's first.
pub(super) fn table(passed: &[FaultImpact<'_>]) -> Vec<WriteGapsByFaultRow> {
    let key = |passed: &FaultImpact<'_>| (passed.fault.class.clone(), !passed.fault.hits_leader);
    let mut keys: Vec<_> = passed.iter().map(key).collect();
    keys.sort_unstable();
    keys.dedup();
    keys.into_iter()
        .map(|group| {
            let all: Vec<_> = passed.iter().filter(|passed| key(passed) == group).collect();
            let mut gaps: Vec<u64> = all.iter().filter_map(|one| Some(one.gap?.length())).collect();
            gaps.sort_unstable();
            WriteGapsByFaultRow {
                times: all.len(),
                gap_p50_ms: median(&gaps).map(as_ms),
                gap_max_ms: gaps.last().copied().map(as_ms),
                recovery_max_ms: all
                    .iter()
                    .map(|one| as_ms(one.recovery.length()))
                    .fold(0.0, f64::max),
                fault: group.0,
                hits_leader: !group.1,
            }
        })
        .collect()
}

/// The middle of sorted values, or the lower of two.
pub(super) fn median(sorted: &[u64]) -> Option<u64> {
    sorted.get(sorted.len().saturating_sub(1) / 2).copied()
}

#[expect(clippy::cast_precision_loss, reason = "a time of a run, told to people")]
fn as_ms(ns: u64) -> f64 {
    ns as f64 / NS_PER_MS
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// A kill of the leader that left a majority.
    pub(in super::super) fn fault(from_ms: u64, until_ms: u64, healed_ms: u64) -> Fault {
        Fault {
            t: from_ms * MS,
            until: until_ms * MS,
            healed: healed_ms * MS,
            class: "kill".to_owned(),
            nodes: vec!["n1".to_owned()],
            hits_leader: true,
            has_majority: true,
            in_force: true,
            took: None,
        }
    }

    /// Acknowledgements every 5 ms, but for these times.
    pub(in super::super) fn pauses(silent: &[(u64, u64)], end_ms: u64) -> WriteGaps {
        let mut pauses = WriteGaps::default();
        for t in (0..=end_ms).step_by(5) {
            if !silent.iter().any(|(from, until)| (*from + 1..*until).contains(&t)) {
                pauses.on_acknowledged(t * MS);
            }
        }
        pauses
    }

    fn lengths(passed: &FaultImpact<'_>) -> (Option<u64>, u64) {
        (passed.gap.map(|gap| gap.length() / MS), passed.recovery.length() / MS)
    }

    #[test]
    fn the_gap_is_the_fault_s_and_the_recovery_begins_when_all_is_healed() {
        let faults = [fault(1_000, 2_000, 2_100)];
        let pauses = pauses(&[(995, 1_200), (1_500, 1_550), (2_050, 2_400), (2_500, 2_600)], 4_000);
        let passed = fault_impacts(&faults, &pauses, 4_000 * MS);
        assert_eq!(lengths(&passed[0]), (Some(205), 300));
    }

    #[test]
    fn where_nothing_stopped_there_is_no_gap() {
        let faults = [fault(1_000, 2_000, 2_100)];
        let pauses = pauses(&[], 4_000);
        assert_eq!(lengths(&fault_impacts(&faults, &pauses, 4_000 * MS)[0]), (Some(0), 0));
    }

    // Situation: all die for a second, and nobody writes for it and half a second more. Claim: only that half
    // second counts, as a recovery.
    #[test]
    fn the_time_without_a_majority_does_not_count() {
        let many = Fault { has_majority: false, ..fault(1_000, 2_000, 2_000) };
        let pauses = pauses(&[(1_000, 2_500)], 4_000);
        let faults = [many];
        assert_eq!(lengths(&fault_impacts(&faults, &pauses, 4_000 * MS)[0]), (None, 500));
        assert_eq!(longest(&faults, &pauses, 4_000 * MS).unwrap().length(), 500 * MS);
    }

    // Situation: nothing is acknowledged from one fault's healing on through the next. Claim: the first has
    // not recovered until something is.
    #[test]
    fn a_recovery_goes_on_through_the_next_fault() {
        let faults = [fault(1_000, 2_000, 2_000), fault(2_700, 3_000, 3_000)];
        let pauses = pauses(&[(1_900, 3_500)], 5_000);
        let passed = fault_impacts(&faults, &pauses, 5_000 * MS);
        assert_eq!(
            passed.iter().map(lengths).collect::<Vec<_>>(),
            [(Some(1_600), 1_500), (Some(1_600), 500)]
        );
    }

    #[test]
    fn silence_to_the_end_counts_and_what_comes_after_the_clients_does_not() {
        let faults = [fault(1_000, 2_000, 2_000)];
        let mut silent = pauses(&[], 2_500);
        assert_eq!(longest(&faults, &silent, 4_000 * MS).unwrap().length(), 1_500 * MS);
        silent.on_acknowledged(9_000 * MS);
        assert_eq!(longest(&faults, &silent, 4_000 * MS).unwrap().length(), 1_500 * MS);
    }

    #[test]
    fn the_table_has_a_row_for_the_leader_and_one_for_the_others() {
        let mut faults = vec![
            fault(1_000, 2_000, 2_000),
            fault(3_000, 4_000, 4_000),
            fault(5_000, 6_000, 6_000),
        ];
        faults[1].hits_leader = false;
        let pauses = pauses(&[(1_000, 1_100), (5_000, 5_300)], 7_000);
        let table = table(&fault_impacts(&faults, &pauses, 7_000 * MS));
        assert_eq!((table[0].hits_leader, table[0].times), (true, 2));
        assert_eq!((table[0].gap_p50_ms, table[0].gap_max_ms), (Some(100.0), Some(300.0)));
        assert_eq!((table[1].hits_leader, table[1].gap_max_ms), (false, Some(0.0)));
    }
}
