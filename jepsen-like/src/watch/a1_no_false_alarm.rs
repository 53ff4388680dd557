//! A1: every alarm has a cause. A false alarm stops a healthy server.
//!
//! | alarm | causes |
//! |---|---|
//! | `replicas_differ` | a rollback |
//! | `data_lost` | damage to the log of that node |
//! | `stalled` | a hung fsync or lost large packets at its subject; any fault under which clients couldn't write for ten seconds |
//! | `two_clusters` | none |
//!
//! The other faults last five seconds at most, so they stall nothing unless they add up.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Fault, TimeSpan, liveness::LivenessChecker};
use crate::{
    bounds::ms,
    checker::{CheckerResult, CheckerResultBuilder, Promise},
};

/// A part of the message with which a node refuses to start.
pub const DATA_LOST_TEXT: &str = "has lost data";
/// The shortest time without progress that justifies `stalled`, ns: ten samples are nine seconds apart.
const STALL_MIN: u64 = 9_000_000_000;
/// How long a node may report an alarm after its cause is gone, ns.
const CLEARING: u64 = 5_000_000_000;

/// The critical problems that take a server out of service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlarmCode {
    /// Voters have different data.
    ReplicasDiffer,
    /// Two clusters share a key.
    TwoClusters,
    /// Work waits, and nothing progresses.
    Stalled,
    /// A node refused to start, because it has lost synced data.
    DataLost,
}

impl fmt::Display for AlarmCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// An alarm in a node's status or log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlarmRecord {
    /// When it was found. Logs are read before the next fault.
    pub t: u64,
    /// The node that reported it.
    pub node: String,
    /// The kind of alarm.
    pub code: AlarmCode,
    /// The node that it is about; empty if it names none.
    pub subject: String,
}

/// Checks A1.
#[derive(Debug, Default)]
pub(super) struct FalseAlarmChecker {
    pub(super) alarms: Vec<AlarmRecord>,
}

impl FalseAlarmChecker {
    /// Whether this fault is a rollback that raised the alarm. Only then may replicas have differed during it.
    pub(super) fn is_detected_rollback(&self, fault: &Fault) -> bool {
        let is_alarm = |alarm: &AlarmRecord| alarm.code == AlarmCode::ReplicasDiffer;
        fault.class == "rollback" && self.alarms.iter().any(|it| is_alarm(it) && it.t >= fault.t)
    }

    pub(super) fn finish(self, liveness: &LivenessChecker) -> CheckerResult {
        let mut finding = CheckerResultBuilder::default();
        for alarm in &self.alarms {
            finding.counts.add("reports");
            if !has_cause(alarm, liveness) {
                let AlarmRecord { t, node, code, subject } = alarm;
                let about = if subject.is_empty() { "the cluster" } else { subject };
                let t = ms(*t);
                finding.violate(&[], format!("{node} reported `{code}` about {about} at {t} ms"));
            }
        }
        finding.close(Promise::A1, None)
    }
}

fn has_cause(alarm: &AlarmRecord, liveness: &LivenessChecker) -> bool {
    let mut begun = liveness.faults.iter().filter(|fault| fault.t <= alarm.t);
    let is_recent = |fault: &Fault| alarm.t <= fault.healed + CLEARING;
    let hits = |fault: &Fault, classes: &[&str]| {
        classes.contains(&fault.class.as_str()) && fault.nodes.contains(&alarm.subject)
    };
    match alarm.code {
        AlarmCode::TwoClusters => false,
        AlarmCode::ReplicasDiffer => {
            begun.any(|fault| fault.class == "rollback" && is_recent(fault))
        }
        AlarmCode::DataLost => begun
            .next_back()
            .is_some_and(|fault| hits(fault, &["lost-log-tail", "deleted-log", "bit-flip"])),
        AlarmCode::Stalled => {
            let from = alarm.t.saturating_sub(STALL_MIN + CLEARING);
            let before = TimeSpan { from, until: alarm.t.min(liveness.end()) };
            let stood_still = liveness.pauses.longest_part(before) >= STALL_MIN;
            begun.any(|fault| {
                let stalls = hits(fault, &["hung-fsync", "large-packet-loss"]);
                (stalls && alarm.t >= fault.t + STALL_MIN && is_recent(fault))
                    || (stood_still && fault.healed >= from)
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{
            Record, RecordCheckers, StatusSample,
            gaps::tests::{fault, pauses},
            record::tests::sample,
        },
        AlarmCode::{DataLost, ReplicasDiffer, Stalled, TwoClusters},
        *,
    };
    use crate::checker::Verdict;

    fn alarm(code: AlarmCode, subject: &str, seconds: u64) -> AlarmRecord {
        let (node, subject) = ("n2".to_owned(), subject.to_owned());
        AlarmRecord { t: seconds * 1_000_000_000, node, code, subject }
    }

    /// A fault of n1 from 10 s to 25 s.
    fn fault_of(class: &str) -> Fault {
        let nodes = vec!["n1".to_owned()];
        Fault { class: class.to_owned(), nodes, ..fault(10_000, 25_000, 25_000) }
    }

    #[test]
    fn an_alarm_needs_a_matching_fault_at_that_time_and_node() {
        for (class, silence_ms, alarm, expected) in [
            ("rollback", 0, alarm(ReplicasDiffer, "n3", 20), true),
            ("rollback", 0, alarm(ReplicasDiffer, "n3", 9), false),
            ("rollback", 0, alarm(ReplicasDiffer, "n3", 31), false),
            ("rollback", 0, alarm(TwoClusters, "", 20), false),
            ("lost-log-tail", 0, alarm(ReplicasDiffer, "n1", 20), false),
            ("lost-log-tail", 0, alarm(DataLost, "n1", 40), true),
            ("lost-log-tail", 0, alarm(DataLost, "n2", 20), false),
            ("power", 0, alarm(DataLost, "n1", 20), false),
            ("hung-fsync", 0, alarm(Stalled, "n1", 21), true),
            ("hung-fsync", 0, alarm(Stalled, "n1", 15), false),
            ("hung-fsync", 0, alarm(Stalled, "n2", 21), false),
            ("slow", 6_000, alarm(Stalled, "n1", 21), false),
            ("slow", 11_000, alarm(Stalled, "n1", 21), true),
            ("slow", 11_000, alarm(Stalled, "n1", 50), false),
        ] {
            let pauses = pauses(&[(10_000, 10_000 + silence_ms)], 40_000);
            let liveness = LivenessChecker { pauses, faults: vec![fault_of(class)], drained: None };
            assert_eq!(has_cause(&alarm, &liveness), expected, "{class}: {alarm:?}");
        }
    }

    #[test]
    fn only_a_rollback_with_the_alarm_excuses_replicas_that_differed() {
        let verdicts = |class: &str, is_raised: bool, seconds: u64| {
            let mut checkers = RecordCheckers::default();
            for node in ["n1", "n2"] {
                let (t, leader) = (seconds * 1_000_000_000, Some(node.to_owned()));
                let own = StatusSample { t, leader, hash: node.to_owned(), ..sample(node) };
                checkers.on_record(Record::Sample(own));
            }
            if is_raised {
                checkers.on_record(Record::Alarm(alarm(ReplicasDiffer, "n2", 21)));
            }
            checkers.on_record(Record::Fault(fault_of(class)));
            for node in ["n1", "n2"] {
                let (leader, is_final) = (Some("n1".to_owned()), true);
                let last = StatusSample { term: 2, applied: 9, leader, is_final, ..sample(node) };
                checkers.on_record(Record::Sample(last));
            }
            let findings = checkers.finish();
            [Promise::S16, Promise::S17].map(|promise| {
                findings.iter().any(|it| it.promise == promise && it.verdict == Verdict::Valid)
            })
        };
        assert_eq!(verdicts("rollback", true, 20), [true; 2]);
        assert_eq!(verdicts("rollback", false, 20), [false; 2]);
        assert_eq!(verdicts("rollback", true, 5), [false; 2]);
        assert_eq!(verdicts("kill", true, 20), [false; 2]);
    }
}
