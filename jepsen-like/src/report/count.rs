//! Counts the operations of a history: by function, under each class of faults, and in each step of an upgrade.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use jepsen_like::{
    history::OperationKind,
    watch::{TimeSpan, WriteGaps},
};

use super::{
    results::{FaultReport, OperationStats, Results},
    trace::{HistorySummary, Operation, Outcome},
};
use crate::measure::{Distribution, as_number, in_ms, percent};

/// Adds the counts to the results.
pub(super) fn add(results: &mut Results, trace: &HistorySummary) {
    let operations = &trace.operations;
    results.leaders.clone_from(&trace.leaders);
    if results.faults.is_empty() {
        results.faults = trace.faults.iter().map(FaultReport::from).collect();
    }
    let functions: BTreeSet<OperationKind> =
        operations.iter().map(|operation| operation.f).collect();
    let ends = |f: OperationKind| {
        let all: Vec<_> = operations.iter().filter(|operation| operation.f == f).collect();
        (f.to_string(), ends(&all))
    };
    results.operations = functions.into_iter().map(ends).collect();
    let writes: Vec<_> = operations.iter().filter(|operation| !operation.f.is_read()).collect();
    results.indeterminate_percent = share(&writes, Outcome::Unknown);
    add_to_gaps(results, trace);
    add_to_steps(results, operations);
    results.coverage = coverage(results, trace);
}

fn count(operations: &[&Operation], outcome: Outcome) -> u64 {
    operations.iter().filter(|operation| operation.outcome == outcome).count() as u64
}

fn share(operations: &[&Operation], outcome: Outcome) -> f64 {
    percent(count(operations, outcome), operations.len() as u64)
}

/// The operations that were sent in one of these periods, ms.
fn sent_in<'a>(operations: &'a [Operation], periods: &[(f64, f64)]) -> Vec<&'a Operation> {
    let is_in = |sent: f64| periods.iter().any(|(from, until)| (*from..*until).contains(&sent));
    operations.iter().filter(|operation| is_in(operation.sent)).collect()
}

fn ends(operations: &[&Operation]) -> OperationStats {
    let ok = operations.iter().filter(|operation| operation.outcome == Outcome::Ok);
    let took = ok.map(|operation| Duration::from_secs_f64(operation.took().max(0.0) / 1_000.0));
    let took: Distribution = took.collect();
    let ms = |time: Option<Duration>| time.map_or(0.0, |time| time.as_secs_f64() * 1_000.0);
    OperationStats {
        ok: count(operations, Outcome::Ok),
        fail: count(operations, Outcome::Refused) + count(operations, Outcome::Failed),
        info: count(operations, Outcome::Unknown),
        p50_ms: ms(took.median()),
        p99_ms: ms(took.percentile(99)),
        max_ms: ms(took.max()),
    }
}

/// How the operations ended that clients sent under each class of faults.
fn add_to_gaps(results: &mut Results, trace: &HistorySummary) {
    for gap in &mut results.gaps {
        let is_of_row = |fault: &&jepsen_like::watch::Fault| {
            (fault.in_force, &fault.class, fault.hits_leader)
                == (true, &gap.row.fault, gap.row.hits_leader)
        };
        let faults = trace.faults.iter().filter(is_of_row);
        let periods: Vec<_> = faults.map(|fault| (in_ms(fault.t), in_ms(fault.until))).collect();
        let sent = sent_in(&trace.operations, &periods);
        gap.operations = sent.len() as u64;
        gap.failed_percent = share(&sent, Outcome::Failed);
        gap.indeterminate_percent = share(&sent, Outcome::Unknown);
    }
}

/// Counts the requests in each step of an upgrade, and finds the longest time without an acknowledged write.
fn add_to_steps(results: &mut Results, operations: &[Operation]) {
    // A claim may have found nothing, and then it wrote nothing.
    let is_write = |f: OperationKind| !f.is_read() && f != OperationKind::Claim;
    let writes = operations.iter().filter(|one| one.outcome == Outcome::Ok && is_write(one.f));
    let ended = writes.map(|one| Duration::from_secs_f64(one.ended / 1_000.0).as_nanos());
    let ended = ended.map(|ns| u64::try_from(ns).unwrap_or(u64::MAX));
    // Before the first write there was none either.
    let pauses = WriteGaps::of(ended.chain([0]));
    for step in results.steps.iter_mut().filter(|step| step.has_clients) {
        let sent = sent_in(operations, &[(as_number(step.from_ms), as_number(step.until_ms))]);
        step.requests = sent.len() as u64;
        step.failed = count(&sent, Outcome::Failed) + count(&sent, Outcome::Unknown);
        let [from, until] = [step.from_ms, step.until_ms].map(|ms| ms * 1_000_000);
        step.gap_max_ms = in_ms(pauses.longest_part(TimeSpan { from, until }));
    }
}

/// Counts everything that the run could test. 0: it tested nothing of this kind.
fn coverage(results: &Results, trace: &HistorySummary) -> BTreeMap<String, u64> {
    let classes = results.classes.iter();
    let classes = classes.map(|(class, [_, count])| (format!("fault in force: {class}"), *count));
    let operations = results.operations.iter();
    let operations = operations.map(|(f, ends)| (format!("operation acknowledged: {f}"), ends.ok));
    let mut coverage: BTreeMap<String, u64> = classes.chain(operations).collect();
    if let [replaced @ .., _] = &results.leaders[..] {
        let hit = trace.faults.iter().filter(|fault| fault.in_force && fault.hits_leader).count();
        let under_way = |end: f64| {
            let spans = |one: &&Operation| one.sent < end && one.ended > end;
            trace.operations.iter().filter(spans).count()
        };
        let under_way = replaced.iter().map(|reign| under_way(as_number(reign.until_ms))).sum();
        for (what, count) in [
            ("fault that hit the leader", hit),
            ("change of leader", replaced.len()),
            ("operation under way as a leader went", under_way),
        ] {
            coverage.insert(what.to_owned(), count as u64);
        }
    }
    coverage
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::report::results::{LeaderTerm, ScenarioStepReport, WriteGapStats};

    fn one(f: OperationKind, outcome: Outcome, sent: f64, ended: f64) -> Operation {
        Operation { f, outcome, sent, ended }
    }

    fn fault(hits_leader: bool, from_ms: u64) -> jepsen_like::watch::Fault {
        let [t, until, healed] = [0, 100, 150].map(|ms| (from_ms + ms) * 1_000_000);
        let fault = json!({
            "t": t, "until": until, "healed": healed, "class": "kill", "nodes": [],
            "hits_leader": hits_leader, "has_majority": true, "in_force": true,
        });
        serde_json::from_value(fault).unwrap()
    }

    // Situation: the leader is killed from 100 to 200 ms, another node from 300 to 400. Claim: each row counts what was
    // sent meanwhile, whenever it ended, and what the rules refuse is no failure of the cluster.
    #[test]
    fn a_row_counts_what_was_sent_under_its_own_faults() {
        let row = |hits_leader: bool| -> WriteGapStats {
            let row = json!({
                "fault": "kill", "hits_leader": hits_leader, "times": 1, "recovery_max_ms": 0.0,
            });
            serde_json::from_value(row).unwrap()
        };
        let sent = |sent, outcome| one(OperationKind::Add, outcome, sent, 900.0);
        let operations = vec![
            sent(350.0, Outcome::Ok),
            sent(99.0, Outcome::Unknown),
            sent(100.0, Outcome::Unknown),
            sent(120.0, Outcome::Failed),
            sent(130.0, Outcome::Refused),
            sent(199.0, Outcome::Ok),
            sent(200.0, Outcome::Failed),
        ];
        let faults = vec![fault(true, 100), fault(false, 300)];
        let mut results = Results { gaps: vec![row(true), row(false)], ..Results::default() };
        add(&mut results, &HistorySummary { operations, faults, leaders: vec![] });
        let shares =
            |gap: &WriteGapStats| (gap.operations, gap.failed_percent, gap.indeterminate_percent);
        assert_eq!(shares(&results.gaps[0]), (4, 25.0, 25.0));
        assert_eq!(shares(&results.gaps[1]), (1, 0.0, 0.0));
        let add = &results.operations["add"];
        assert_eq!((add.ok, add.fail, add.info), (2, 3, 2));
    }

    // Situation: a step from 100 to 900 ms, an add under way as it begins, one that nobody takes, and an empty claim.
    // Claim: it has what was sent in it, and the time without a write reaches from its last write to its end.
    #[test]
    fn a_step_has_what_was_sent_in_it_and_its_longest_time_without_a_write() {
        let operations = [
            one(OperationKind::Add, Outcome::Ok, 90.0, 150.0),
            one(OperationKind::Add, Outcome::Ok, 200.0, 300.0),
            one(OperationKind::Add, Outcome::Failed, 400.0, 410.0),
            one(OperationKind::Claim, Outcome::Ok, 500.0, 510.0),
            one(OperationKind::Cancel, Outcome::Refused, 600.0, 610.0),
            one(OperationKind::Add, Outcome::Ok, 950.0, 960.0),
        ];
        let step = ScenarioStepReport {
            from_ms: 100,
            until_ms: 900,
            has_clients: true,
            ..ScenarioStepReport::default()
        };
        let mut results = Results { steps: vec![step], ..Results::default() };
        add_to_steps(&mut results, &operations);
        let step = &results.steps[0];
        assert_eq!((step.requests, step.failed), (4, 1));
        assert!((step.gap_max_ms - 600.0).abs() < 1e-9);
    }

    // Situation: n1 leads and is killed at 1 s, n2 leads after it. Claim: that is one change of leader, one fault that
    // hit a leader, and one operation under way; a class that was never in force stands there with 0.
    #[test]
    fn what_happened_is_counted_and_what_did_not_is_named() {
        let reign = |term, leader: &str, from_ms, until_ms| LeaderTerm {
            term,
            leader: leader.to_owned(),
            from_ms,
            until_ms,
        };
        let mut results = Results {
            classes: [("kill".to_owned(), [1, 1]), ("loss".to_owned(), [1, 0])].into(),
            ..Results::default()
        };
        let operations = vec![
            one(OperationKind::Add, Outcome::Ok, 980.0, 1_310.0),
            one(OperationKind::Add, Outcome::Ok, 1_400.0, 1_405.0),
        ];
        let leaders = vec![reign(1, "n1", 0, 990), reign(2, "n2", 1_300, 9_000)];
        let faults = vec![fault(true, 0), fault(false, 0)];
        add(&mut results, &HistorySummary { operations, leaders, faults });
        let coverage = &results.coverage;
        assert_eq!(coverage["fault that hit the leader"], 1);
        assert_eq!(coverage["change of leader"], 1);
        assert_eq!(coverage["operation under way as a leader went"], 1);
        assert_eq!(coverage["fault in force: loss"], 0);
    }
}
