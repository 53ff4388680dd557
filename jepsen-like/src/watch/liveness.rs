//! L1 to L3 and L5 to L9, as far as the clients of a run can see them.
//!
//! These are only measurements, because the limits of the promises hold on an otherwise idle machine, where `failover`
//! measures them. Only a standstill of the cluster is a violation.

use super::{
    Fault, LeaseDrainRecord, WriteGapsByFaultRow,
    gaps::{self, FaultImpact, TimeSpan, WriteGaps, median},
};
use crate::{
    bounds::ms,
    checker::{CheckerResult, CheckerResultBuilder, Promise},
};

/// A longer time without an acknowledged write, ns, is a standstill if there is a majority. It is three times as long
/// as a node holds a request without a leader, and enough for some fifty elections.
const STANDSTILL: u64 = 15_000_000_000;

/// How long the job of a dead worker may have no worker, ns: its lease and a second.
const HANDOVER_MAX: u64 = 31_000_000_000;
/// How long a change of voters may take (L9), ns.
const VOTER_CHANGE_MAX: u64 = 30_000_000_000;

/// Checks the liveness promises.
#[derive(Debug, Default)]
pub(super) struct LivenessChecker {
    pub(super) pauses: WriteGaps,
    pub(super) faults: Vec<Fault>,
    pub(super) drained: Option<LeaseDrainRecord>,
}

impl LivenessChecker {
    /// Until when clients wrote.
    pub(super) fn end(&self) -> u64 {
        let stopped = self.drained.as_ref().map(|drained| drained.asked);
        stopped.or(self.pauses.last()).unwrap_or(0)
    }

    /// See [`WriteGapsByFaultRow`].
    pub(super) fn table(&self) -> Vec<WriteGapsByFaultRow> {
        gaps::table(&gaps::fault_impacts(&self.faults, &self.pauses, self.end()))
    }

    /// The verdicts on the promises that this run tested.
    pub(super) fn findings(&self) -> Vec<CheckerResult> {
        let passed = gaps::fault_impacts(&self.faults, &self.pauses, self.end());
        let gaps = |is: &dyn Fn(&Fault) -> bool| -> Vec<TimeSpan> {
            let those = passed.iter().filter(|passed| is(passed.fault));
            those.filter_map(|passed: &FaultImpact<'_>| passed.gap).collect()
        };
        let crashes = gaps(&|fault| fault.loses_leader() && fault.is_crash());
        let hangs = gaps(&|fault| fault.loses_leader() && !fault.is_crash());
        let others = gaps(&|fault| !fault.hits_leader && fault.nodes.len() == 1);
        let recoveries = passed.iter().map(|passed| passed.recovery).collect();
        let whole = gaps::longest(&self.faults, &self.pauses, self.end());
        let mut findings: Vec<CheckerResult> = [
            (Promise::L1, crashes),
            (Promise::L2, hangs),
            (Promise::L3, others),
            (Promise::L6, recoveries),
            (Promise::L7, whole.filter(|_| !passed.is_empty()).into_iter().collect()),
        ]
        .into_iter()
        .filter(|(_, silences)| !silences.is_empty())
        .map(|(promise, silences)| judge(promise, silences))
        .collect();
        findings.extend(self.judge_reactions(Promise::L5, "worker", HANDOVER_MAX));
        findings.extend(self.judge_reactions(Promise::L9, "membership", VOTER_CHANGE_MAX));
        findings.extend(self.drained.as_ref().map(judge_leases));
        findings.sort_by_key(|finding| finding.promise);
        findings
    }

    /// Judges how long the cluster took to react to faults of a class.
    fn judge_reactions(&self, promise: Promise, class: &str, limit: u64) -> Option<CheckerResult> {
        let of_class = self.faults.iter().filter(|fault| fault.class == class && fault.in_force);
        let mut all: Vec<u64> = of_class.filter_map(|fault| fault.took).collect();
        all.sort_unstable();
        let longest = *all.last()?;
        let mut finding = CheckerResultBuilder::default();
        finding.counts.set("ms at most", ms(longest));
        finding.counts.set("ms in the median", ms(median(&all)?));
        finding.counts.set("times", all.len() as u64);
        if longest > limit {
            let (longest, limit) = (ms(longest), ms(limit));
            finding.violate(&[], format!("it took {longest} ms, with a limit of {limit} ms"));
        }
        Some(finding.close(promise, None))
    }
}

fn judge(promise: Promise, mut silences: Vec<TimeSpan>) -> CheckerResult {
    silences.sort_unstable_by_key(|silence| silence.length());
    let mut finding = CheckerResultBuilder::default();
    let lengths: Vec<u64> = silences.iter().map(|silence| ms(silence.length())).collect();
    finding.counts.set("ms at most", lengths.last().copied().unwrap_or(0));
    if lengths.len() > 1 {
        finding.counts.set("ms in the median", median(&lengths).unwrap_or(0));
        finding.counts.set("times", lengths.len() as u64);
    }
    if let Some(longest) = silences.last().filter(|silence| silence.length() > STANDSTILL) {
        let sentence = format!(
            "from {} ms on no write was acknowledged for {} ms, although there was a majority",
            ms(longest.from),
            ms(longest.length())
        );
        finding.violate(&[], sentence);
    }
    finding.close(promise, None)
}

fn judge_leases(drained: &LeaseDrainRecord) -> CheckerResult {
    let mut finding = CheckerResultBuilder::default();
    let took = ms(drained.until.saturating_sub(drained.t));
    finding.counts.set("ms until no job was leased", took);
    if drained.leased > 0 {
        let leased = drained.leased;
        finding.violate(&[], format!("{leased} jobs were leased {took} ms after the last client"));
    }
    finding.close(Promise::L8, None)
}

#[cfg(test)]
mod tests {
    use super::{
        super::gaps::tests::{fault, pauses},
        *,
    };
    use crate::checker::Verdict;

    fn verdicts(liveness: &LivenessChecker) -> Vec<(Promise, bool)> {
        let is_valid = |finding: &CheckerResult| finding.verdict == Verdict::Valid;
        liveness.findings().iter().map(|finding| (finding.promise, is_valid(finding))).collect()
    }

    #[test]
    fn a_gap_is_reported_and_only_a_standstill_is_a_violation() {
        let slow = LivenessChecker {
            pauses: pauses(&[(1_000, 4_000)], 30_000),
            faults: vec![fault(1_000, 2_000, 2_000)],
            drained: None,
        };
        let expected = [(Promise::L1, true), (Promise::L6, true), (Promise::L7, true)];
        assert_eq!(verdicts(&slow), expected);
        assert_eq!(slow.findings()[0].counts.get("ms at most"), 3_000);
        let dead = LivenessChecker { pauses: pauses(&[(1_000, 20_000)], 30_000), ..slow };
        let expected = [(Promise::L1, false), (Promise::L6, false), (Promise::L7, false)];
        assert_eq!(verdicts(&dead), expected);
    }

    #[test]
    fn a_leader_kill_under_a_fault_of_dns_counts_for_l1() {
        for class in ["dns-slow", "dns-down"] {
            let liveness = LivenessChecker {
                pauses: pauses(&[(1_000, 20_000)], 30_000),
                faults: vec![Fault { class: class.to_owned(), ..fault(1_000, 20_000, 20_000) }],
                drained: None,
            };
            assert_eq!(verdicts(&liveness)[0], (Promise::L1, false), "{class}");
        }
    }

    #[test]
    fn a_run_without_faults_claims_nothing_of_them() {
        let quiet = LivenessChecker {
            pauses: pauses(&[(1_000, 4_000)], 9_000),
            ..LivenessChecker::default()
        };
        assert_eq!(verdicts(&quiet), []);
    }

    #[test]
    fn a_change_of_voters_that_takes_too_long_is_a_violation() {
        let of = |seconds: u64| {
            let took = Some(seconds * 1_000_000_000);
            let fault =
                Fault { class: "membership".to_owned(), took, ..fault(1_000, 2_000, 2_000) };
            let liveness = LivenessChecker { faults: vec![fault], ..LivenessChecker::default() };
            verdicts(&liveness).into_iter().find(|(promise, _)| *promise == Promise::L9)
        };
        assert_eq!(of(29), Some((Promise::L9, true)));
        assert_eq!(of(31), Some((Promise::L9, false)));
    }

    #[test]
    fn a_job_that_stays_leased_is_a_violation() {
        let drained = |leased| LeaseDrainRecord { asked: 1, t: 2, until: 3, leased };
        let of = |leased| LivenessChecker {
            drained: Some(drained(leased)),
            ..LivenessChecker::default()
        };
        assert_eq!(verdicts(&of(0)), [(Promise::L8, true)]);
        assert_eq!(verdicts(&of(1)), [(Promise::L8, false)]);
    }
}
