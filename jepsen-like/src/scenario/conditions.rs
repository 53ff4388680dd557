//! Counts the conditions that a run has met. A promise that held means little if the run never came near its limits.

use std::{collections::BTreeMap, fs};

use super::stressors::{Stressor, Stressors};
use crate::{
    cluster::Cluster,
    encryption::encryption,
    nemesis::FaultClass,
    network::DnsServer,
    report::{self, Results},
};

/// Something that a run should meet at least once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CoverageCondition {
    TlsCall,
    LongText,
    /// The longest accepted text of this field, bytes.
    Longest(&'static str),
    SnapshotWritten,
    SnapshotReceived,
    StartFromSnapshot,
    Compaction,
    DamageWhileRunning,
    DamageAtRest,
    Repaired,
    DiskFull,
    MemoryFull,
    ResultWhileFull,
    EveryCommandWhileFull,
    RestartWhileFull,
    AddAfterPurge,
    /// An accepted command of this kind.
    Command(&'static str),
}

/// Each condition, its name, and the stressors that it needs.
const CONDITIONS: [(CoverageCondition, &str, &[Stressor]); 21] = {
    use CoverageCondition as C;
    use Stressor as H;
    [
        (C::TlsCall, "calls over TLS", &[H::Encryption]),
        (C::LongText, "calls with long texts or tags during faults", &[H::LongTexts]),
        (C::Longest("payload"), "bytes of the longest payload", &[]),
        (C::Longest("result"), "bytes of the longest result", &[]),
        (C::Longest("progress"), "bytes of the longest progress", &[]),
        (C::Longest("error"), "bytes of the longest error", &[]),
        (C::Longest("saved"), "bytes of the longest saved value", &[]),
        (C::Longest("tags"), "bytes of the longest tags", &[]),
        (C::SnapshotWritten, "snapshots written", &[]),
        (C::SnapshotReceived, "snapshots received", &[H::SmallSettings, H::AbsentFollower]),
        (C::StartFromSnapshot, "starts from a snapshot", &[]),
        (C::Compaction, "compactions of payloads", &[H::DiskLimit]),
        (C::DamageWhileRunning, "payloads damaged while running", &[H::Damage]),
        (C::DamageAtRest, "payloads damaged at rest", &[H::Damage]),
        (C::Repaired, "payloads repaired", &[H::Damage]),
        (C::DiskFull, "refusals with disk_full", &[H::DiskLimit]),
        (C::MemoryFull, "refusals with memory_full", &[H::MemoryLimit]),
        (C::ResultWhileFull, "results while full", &[H::DiskLimit]),
        (C::EveryCommandWhileFull, "rounds of every command while full", &[H::DiskLimit]),
        (C::RestartWhileFull, "restarts of all nodes while full", &[H::DiskLimit]),
        (C::AddAfterPurge, "adds after a purge", &[]),
    ]
};

/// The kinds of commands that fill and empty the cluster. A run fails unless those of `filling/every_command.txt` pass, too.
const COMMANDS: [&str; 27] = [
    "add",
    "add_batch",
    "claim",
    "claim_batch",
    "start",
    "heartbeat",
    "complete",
    "complete with then",
    "complete_batch",
    "fail",
    "release",
    "save",
    "proceed",
    "send",
    "restart",
    "cancel",
    "retry",
    "change",
    "discard",
    "bulk change",
    "bulk cancel",
    "bulk retry",
    "bulk discard",
    "set queue",
    "purge queue",
    "set schedule",
    "run schedule",
];

/// The classes of faults that are conditions, and their names.
const FAULTS: [(FaultClass, &str); 4] = [
    (FaultClass::DnsSlow, "leader kills while DNS was slow"),
    (FaultClass::DnsDown, "leader kills while DNS was down"),
    (FaultClass::ClockStep, "steps of the leader's wall clock"),
    (FaultClass::ClockBoot, "boots with a wrong wall clock"),
];

/// The conditions that only the nodes' logs show.
const LOGGED: [(CoverageCondition, &str); 4] = [
    (CoverageCondition::SnapshotWritten, "wrote a snapshot"),
    (CoverageCondition::SnapshotReceived, "installed a snapshot"),
    (CoverageCondition::Compaction, "compacted files of payloads"),
    (CoverageCondition::Repaired, "repaired a payload"),
];

/// How often the run has met each condition.
#[derive(Debug, Default)]
pub(super) struct CoverageCounts(BTreeMap<CoverageCondition, u64>);

impl CoverageCounts {
    /// Notes that the run met a condition this many more times, or with a text of this length.
    pub(super) fn met(&mut self, condition: CoverageCondition, count: u64) {
        let known = self.0.entry(condition).or_default();
        *known = match condition {
            CoverageCondition::Longest(_) => count.max(*known),
            _ => count + *known,
        };
    }

    /// How often the run has met a condition so far.
    pub(super) fn count(&self, condition: CoverageCondition, cluster: &Cluster) -> u64 {
        if let Some((_, words)) = LOGGED.iter().find(|(logged, _)| *logged == condition) {
            let logs = cluster.logs().into_iter().filter_map(|(_, log)| fs::read(log).ok());
            return logs
                .map(|log| String::from_utf8_lossy(&log).matches(words).count() as u64)
                .sum();
        }
        match condition {
            CoverageCondition::TlsCall => encryption().map_or(0, |encryption| encryption.calls()),
            CoverageCondition::StartFromSnapshot => cluster.starts_from_snapshots,
            _ => self.0.get(&condition).copied().unwrap_or(0),
        }
    }

    /// All counts for the report. `results` has the run's faults.
    pub(super) fn report(
        &self,
        cluster: &Cluster,
        stressors: &Stressors,
        results: &Results,
    ) -> Vec<report::ConditionCount> {
        let row = |condition, name: String, needs: &[Stressor]| {
            let mut needs = [Stressor::Filling].into_iter().chain(needs.iter().copied());
            let left_out = needs.find_map(|needed| stressors.why_not(needed)).map(str::to_owned);
            report::ConditionCount { name, count: self.count(condition, cluster), left_out }
        };
        let commands = COMMANDS.map(|kind| {
            row(CoverageCondition::Command(kind), format!("{}{kind}", report::COMMAND), &[])
        });
        let others = CONDITIONS.map(|(condition, name, needs)| row(condition, name.into(), needs));
        let faults = [dns_queries(cluster)].into_iter().chain(faults_in_force(results));
        others.into_iter().chain(faults).chain(commands).collect()
    }
}

fn dns_queries(cluster: &Cluster) -> report::ConditionCount {
    let server = cluster.network.dns().filter(|_| cluster.nodes.len() > 1);
    report::ConditionCount {
        name: "DNS queries for the nodes' host names".to_owned(),
        count: server.map_or(0, DnsServer::queries),
        left_out: server.is_none().then(|| "needs namespaces, and 2 nodes".to_owned()),
    }
}

/// A short run draws only some classes of faults, so a class that it never injected isn't required.
fn faults_in_force(results: &Results) -> [report::ConditionCount; 4] {
    FAULTS.map(|(class, name)| {
        let class = class.name();
        let in_force = results.classes.get(&class).map(|[_, in_force]| *in_force);
        let why = results.left_out.get(&class).map_or("--faults doesn't name it", String::as_str);
        report::ConditionCount {
            name: name.to_owned(),
            count: in_force.unwrap_or(0),
            left_out: in_force.is_none().then(|| why.to_owned()),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_of_dns_is_required_only_if_the_run_injected_it() {
        let results = Results {
            classes: [("dns-slow".to_owned(), [2, 1])].into(),
            left_out: [("dns-down".to_owned(), "too short".to_owned())].into(),
            ..Results::default()
        };
        let [slow, down, ..] = faults_in_force(&results);
        assert_eq!((slow.count, slow.left_out.as_deref()), (1, None));
        assert_eq!((down.count, down.left_out.as_deref()), (0, Some("too short")));
        assert!(faults_in_force(&Results::default()).iter().all(|it| it.left_out.is_some()));
    }
}
