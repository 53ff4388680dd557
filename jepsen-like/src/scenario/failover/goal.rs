//! The limits for the gaps.

use std::{fmt, str::FromStr, time::Duration};

use serde::{Deserialize, Serialize};

use super::VictimRole;
use crate::{measure::Distribution, nemesis::NodeOrWorkerFault};

/// The value of `--gap-goal`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteGapGoal {
    /// The project's own limits, by fault.
    Table,
    /// The same limits for every fault.
    Given(WriteGapLimits),
    /// No limits, only measurements.
    None,
}

/// Limits for the gaps of one row; `None`: no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct WriteGapLimits {
    pub(crate) median: Option<Duration>,
    pub(crate) p99: Option<Duration>,
    pub(crate) max: Option<Duration>,
}

impl WriteGapGoal {
    /// The goal for nodes with this longest round trip: the table's limits are for one network.
    pub(crate) const fn at(self, round_trip: Duration) -> Self {
        match (self, round_trip.as_millis()) {
            (Self::Table, ..=80) => Self::Given(WriteGapLimits::at_most(1_000)),
            (Self::Table, ..=160) => Self::Given(WriteGapLimits::at_most(2_000)),
            (Self::Table, _) => Self::None,
            (given, _) => given,
        }
    }

    /// The limits for these trials, if any.
    pub(crate) const fn of(
        self,
        fault: NodeOrWorkerFault,
        target: VictimRole,
        is_loaded: bool,
    ) -> Option<WriteGapLimits> {
        match self {
            Self::Table => Some(of_table(fault, target, is_loaded)),
            Self::Given(goal) => Some(goal),
            Self::None => None,
        }
    }
}

/// The bounds of `docs/guarantees.md`. A test compares them with that page.
const fn of_table(fault: NodeOrWorkerFault, target: VictimRole, is_loaded: bool) -> WriteGapLimits {
    let (median, max) = match (target, fault) {
        (VictimRole::Worker, _) => {
            let p99 = Some(Duration::from_secs(1));
            return WriteGapLimits { median: None, p99, max: None };
        }
        (VictimRole::Follower, _) => return WriteGapLimits::at_most(50),
        (VictimRole::Leader, NodeOrWorkerFault::Kill) => (50, 250),
        (VictimRole::Leader, NodeOrWorkerFault::Term) if is_loaded => (50, 150),
        (VictimRole::Leader, NodeOrWorkerFault::Term) => (20, 100),
        (VictimRole::Leader, _) => (200, 500),
    };
    let [median, max] = [Some(Duration::from_millis(median)), Some(Duration::from_millis(max))];
    WriteGapLimits { median, p99: None, max }
}

impl WriteGapLimits {
    const fn at_most(max_ms: u64) -> Self {
        Self { median: None, p99: None, max: Some(Duration::from_millis(max_ms)) }
    }

    /// Whether these gaps are within the limits. Without gaps they aren't.
    pub(crate) fn is_met_by(&self, gaps: &Distribution) -> bool {
        let within = |value: Option<Duration>, bound: Option<Duration>| {
            value.is_some_and(|value| bound.is_none_or(|bound| value <= bound))
        };
        within(gaps.median(), self.median)
            && within(gaps.percentile(99), self.p99)
            && within(gaps.max(), self.max)
    }
}

impl fmt::Display for WriteGapLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bound = |bound: Option<Duration>| {
            bound.map_or("-".to_owned(), |bound| bound.as_millis().to_string())
        };
        match *self {
            Self { median: None, p99: Some(p99), max: None } => {
                write!(f, "p99 ≤ {} ms", p99.as_millis())
            }
            Self { median, max, .. } => write!(f, "≤ {} / {} ms", bound(median), bound(max)),
        }
    }
}

impl FromStr for WriteGapGoal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bound = |text: &str| match text {
            "-" => Ok(None),
            text => text.parse().map(|ms| Some(Duration::from_millis(ms))),
        };
        match text {
            "table" => Ok(Self::Table),
            "none" => Ok(Self::None),
            text => text
                .split_once('/')
                .and_then(|(median, max)| {
                    let (median, max) = (bound(median).ok()?, bound(max).ok()?);
                    Some(Self::Given(WriteGapLimits { median, p99: None, max }))
                })
                .ok_or_else(|| "`table`, `none`, or `MEDIAN/MAX` in ms, `-` for no bound".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gaps(values: &[u64]) -> Distribution {
        values.iter().copied().map(Duration::from_millis).collect()
    }

    /// Asserts that the line of `docs/guarantees.md` with this start contains the text.
    fn assert_documented(start: &str, text: &str) {
        let page = include_str!("../../../../docs/guarantees.md");
        let line = page.lines().find(|line| line.starts_with(start)).expect(start);
        assert!(line.contains(text), "the harness has `{text}`, but the guarantees say: {line}");
    }

    #[test]
    fn the_goals_are_the_documented_bounds() {
        use NodeOrWorkerFault::{Kill, OneWayIn, OneWayOut, Partition, Stop, TcpCut, Term};
        use VictimRole::{Follower, Leader, Worker};

        for (is_loaded, term_line) in [(false, "  - idle:"), (true, "  - under load:")] {
            let bounds = |fault, target| {
                let WriteGapLimits { median, p99, max } = of_table(fault, target, is_loaded);
                let named = [("p50", median), ("p99", p99), ("max", max)].into_iter();
                let texts = named.filter_map(|(name, bound)| {
                    Some(format!("{name} ≤ {} ms", bound?.as_millis()))
                });
                texts.collect::<Vec<_>>().join(", ")
            };
            assert_documented(term_line, &bounds(Term, Leader));
            for fault in [Kill, Stop, Partition, OneWayOut, OneWayIn, TcpCut] {
                let row = if fault == Kill { "| L1 |" } else { "| L2 |" };
                assert_documented(row, &format!("| {} |", bounds(fault, Leader)));
                assert_documented("| L3 |", &format!("| {} |", bounds(fault, Follower)));
                assert_documented("| L5 |", &format!("| {},", bounds(fault, Worker)));
            }
        }
        let [near, far] = [80, 160].map(|ms| {
            let goal = WriteGapGoal::Table.at(Duration::from_millis(ms));
            goal.of(Kill, Leader, false).unwrap().max.unwrap().as_secs_f64()
        });
        let distant = format!("| {near} s up to a round trip of 80 ms, {far} s up to 160 ms;");
        assert_documented("| L10 |", &distant);
    }

    #[test]
    fn median_and_maximum_are_both_asked() {
        let goal =
            WriteGapGoal::Table.of(NodeOrWorkerFault::Kill, VictimRole::Leader, false).unwrap();
        assert_eq!(goal.to_string(), "≤ 50 / 250 ms");
        assert!(goal.is_met_by(&gaps(&[10, 50, 250])));
        assert!(!goal.is_met_by(&gaps(&[51, 51, 60])));
        assert!(!goal.is_met_by(&gaps(&[1, 1, 251])));
        assert!(!goal.is_met_by(&gaps(&[])), "nothing measured is no success");
    }

    #[test]
    fn a_followers_loss_has_one_bound() {
        let goal =
            WriteGapGoal::Table.of(NodeOrWorkerFault::Stop, VictimRole::Follower, true).unwrap();
        assert_eq!(goal.to_string(), "≤ - / 50 ms");
        assert!(goal.is_met_by(&gaps(&[49, 50])));
    }

    #[test]
    fn a_handover_is_asked_of_99_in_100() {
        let goal =
            WriteGapGoal::Table.of(NodeOrWorkerFault::Stop, VictimRole::Worker, false).unwrap();
        assert_eq!(goal.to_string(), "p99 ≤ 1000 ms");
        let hundred = |slow: usize| gaps(&[&[400; 100][slow..], &[1500; 100][..slow]].concat());
        assert!(goal.is_met_by(&hundred(1)));
        assert!(!goal.is_met_by(&hundred(2)));
    }

    #[test]
    fn goals_are_read_as_they_are_written() {
        assert_eq!("table".parse(), Ok(WriteGapGoal::Table));
        assert_eq!("none".parse(), Ok(WriteGapGoal::None));
        assert_eq!("-/50".parse(), Ok(WriteGapGoal::Given(WriteGapLimits::at_most(50))));
        for wrong in ["", "50", "50/", "a/b", "50/60/70"] {
            assert!(wrong.parse::<WriteGapGoal>().is_err(), "{wrong}");
        }
    }
}
