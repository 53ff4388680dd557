//! A row of the table: the trials of one fault on one target under one load.

use std::{collections::BTreeMap, time::Duration};

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use super::{Outcome, TrialResult, WriteGapGoal, goal::WriteGapLimits, table::target};
use crate::{
    client::RequestCounts, measure::Distribution, nemesis::NodeOrWorkerFault, network::DnsHealth,
    report::GoalCheck, verdict::GoalVerdict,
};

/// Above this share of void trials, in percent, the result is unknown.
pub(super) const VOID_PERCENT_MAX: usize = 10;
/// The longest gap after healing (L6).
const AFTER_HEAL_MAX: Duration = Duration::from_secs(1);
/// The limit for the median gap under a fault of DNS, as a multiple of the median with healthy DNS.
const DNS_RATIO_MAX: f64 = 1.5;
/// With fewer trials, medians vary too much for that limit.
const DNS_TRIALS_MIN: usize = 20;

/// The victim of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum VictimRole {
    /// The leader.
    Leader,
    /// A random follower.
    Follower,
    /// The command worker that holds the job, for faults of workers.
    #[value(skip)]
    Worker,
}

/// Whether there are no trials, or too many void ones.
pub(crate) fn prove_nothing(trials: &[TrialResult]) -> bool {
    trials.is_empty() || voids(trials) * 100 > trials.len() * VOID_PERCENT_MAX
}

pub(super) fn voids(trials: &[TrialResult]) -> usize {
    trials.iter().filter(|trial| matches!(trial.outcome, Outcome::Void(_))).count()
}

/// A row with its trials.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TrialSeries {
    /// The faults that the trials take in turn: one, or the two one-way cuts.
    pub(crate) faults: Vec<NodeOrWorkerFault>,
    pub(crate) target: VictimRole,
    /// Clients of the load; 0: idle.
    pub(crate) load: u16,
    /// The state of DNS from before each fault until its healing.
    #[serde(default)]
    pub(crate) dns: DnsHealth,
    pub(crate) trials: Vec<TrialResult>,
    /// How many jobs of the load were completed twice.
    pub(crate) load_completed_twice: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) goal: Option<WriteGapLimits>,
}

impl TrialSeries {
    /// A row without trials.
    pub(super) fn new(
        faults: &[NodeOrWorkerFault],
        target: VictimRole,
        load: u16,
        goal: WriteGapGoal,
    ) -> Self {
        let goal = goal.of(faults[0], target, load > 0);
        let (faults, trials) = (faults.to_vec(), vec![]);
        Self {
            faults,
            target,
            load,
            dns: DnsHealth::Healthy,
            trials,
            load_completed_twice: 0,
            goal,
        }
    }

    /// The fault and its victim.
    pub(crate) fn name(&self) -> String {
        format!("{} of the {}", self.fault_name(), target(self.target))
    }

    /// The name of the fault on the command line, and that of a fault of DNS.
    pub(super) fn fault_name(&self) -> String {
        let fault = match (self.target, &self.faults[..]) {
            (VictimRole::Worker, [NodeOrWorkerFault::Kill]) => "worker-kill",
            (VictimRole::Worker, [NodeOrWorkerFault::Stop]) => "worker-stop",
            (VictimRole::Worker, [NodeOrWorkerFault::Restart]) => "worker-restart",
            (VictimRole::Worker, [NodeOrWorkerFault::Twin]) => "worker-twin",
            (VictimRole::Worker, _) => "worker-cut",
            (_, [fault]) => fault.name(),
            _ => "oneway",
        };
        match self.dns {
            DnsHealth::Healthy => fault.to_owned(),
            DnsHealth::Slow => format!("{fault}+dns-slow"),
            DnsHealth::Down => format!("{fault}+dns-down"),
        }
    }

    /// Compares the median gap under a fault of DNS with that of the same row with healthy DNS, if `rows` has one.
    pub(super) fn compare_with_healthy_dns(&self, rows: &[Self]) -> Option<GoalCheck> {
        let is_same = |row: &&Self| {
            (&row.faults, row.target, row.load) == (&self.faults, self.target, self.load)
        };
        let healthy = rows.iter().filter(is_same).find(|row| row.dns == DnsHealth::Healthy);
        let healthy = healthy.filter(|_| self.dns != DnsHealth::Healthy)?;
        let ratio = self.gaps().median()?.div_duration_f64(healthy.gaps().median()?);
        let what = format!("median gap of {}, relative to healthy DNS", self.fault_name());
        let seen = format!("{ratio:.2}");
        Some(if self.goal.is_some() && self.trials.len() >= DNS_TRIALS_MIN {
            GoalCheck::must(what, seen, format!("≤ {DNS_RATIO_MAX}"), ratio <= DNS_RATIO_MAX)
                .valued(ratio)
        } else {
            GoalCheck::measurement(what, ratio, seen)
        })
    }

    fn measured(&self) -> impl Iterator<Item = &TrialResult> {
        self.trials.iter().filter(|trial| trial.outcome == Outcome::Measured)
    }

    /// One measurement of all measured trials.
    pub(super) fn of_trials(
        &self,
        measurement: impl Fn(&TrialResult) -> Option<f64>,
    ) -> Distribution {
        let seconds = |ms: f64| Duration::from_secs_f64(ms / 1000.0);
        self.measured().filter_map(|trial| measurement(trial).map(seconds)).collect()
    }

    pub(super) fn gaps(&self) -> Distribution {
        self.of_trials(|trial| trial.gap_ms)
    }

    /// The calls of all trials, also of void ones.
    pub(super) fn calls(&self) -> RequestCounts {
        let mut sum = RequestCounts::default();
        self.trials.iter().for_each(|trial| sum.add(&trial.calls));
        sum
    }

    /// The causes of new leaders that the surviving nodes reported, with their counts.
    pub(super) fn causes(&self) -> BTreeMap<&str, usize> {
        let mut causes = BTreeMap::new();
        for cause in self.measured().filter_map(|trial| trial.cause.as_deref()) {
            *causes.entry(cause).or_default() += 1;
        }
        causes
    }

    /// The longest gap after healing, if it exceeds the limit.
    pub(super) fn late_after_heal(&self) -> Option<Duration> {
        let longest = self.of_trials(|trial| trial.gap_after_heal_ms).max();
        longest.filter(|gap| *gap > AFTER_HEAL_MAX)
    }

    /// How many jobs were completed twice, of the load and of the trials.
    pub(super) fn completed_twice(&self) -> u64 {
        let trials = self.trials.iter().filter(|trial| trial.completed_twice).count();
        self.load_completed_twice + trials as u64
    }

    pub(super) fn failed_trials(&self) -> usize {
        self.trials.iter().filter(|trial| matches!(trial.outcome, Outcome::Failed(_))).count()
    }

    /// Missed when a gap exceeds its limit, a request or a trial failed, or a job was completed twice. Unknown when too
    /// many trials are void.
    pub(crate) fn verdict(&self) -> GoalVerdict {
        let misses_goal = self.goal.is_some_and(|goal| {
            let is_measured = self.measured().next().is_some();
            let is_late = !goal.is_met_by(&self.gaps()) || self.late_after_heal().is_some();
            is_measured && is_late || self.calls().failures() > 0
        });
        if self.failed_trials() > 0 || self.completed_twice() > 0 || misses_goal {
            GoalVerdict::Missed
        } else if prove_nothing(&self.trials) {
            GoalVerdict::Unknown
        } else {
            GoalVerdict::Met
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trial(outcome: Outcome, gap_ms: f64) -> TrialResult {
        let calls = RequestCounts { ok: 10, ..RequestCounts::default() };
        TrialResult { outcome, gap_ms: Some(gap_ms), calls, ..TrialResult::default() }
    }

    fn row(trials: Vec<TrialResult>) -> TrialSeries {
        TrialSeries {
            trials,
            ..TrialSeries::new(
                &[NodeOrWorkerFault::Kill],
                VictimRole::Leader,
                0,
                WriteGapGoal::Table,
            )
        }
    }

    fn void() -> TrialResult {
        trial(Outcome::Void("state S".to_owned()), 9999.0)
    }

    #[test]
    fn void_trials_are_not_measured_and_too_many_prove_nothing() {
        let mut trials = vec![trial(Outcome::Measured, 20.0); 9];
        trials.push(void());
        let tenth = row(trials.clone());
        assert_eq!(tenth.gaps().max(), Some(Duration::from_millis(20)));
        assert_eq!(tenth.calls().ok, 100, "a request is one whatever came of the fault");
        assert_eq!(tenth.verdict(), GoalVerdict::Met);
        trials.push(void());
        assert_eq!(row(trials).verdict(), GoalVerdict::Unknown);
        assert_eq!(row(vec![void()]).verdict(), GoalVerdict::Unknown);
    }

    #[test]
    fn a_miss_outranks_what_is_unknown() {
        let slow = trial(Outcome::Measured, 300.0);
        assert_eq!(row(vec![void(), slow.clone()]).verdict(), GoalVerdict::Missed);
        let stalled = trial(Outcome::Failed("stalled".to_owned()), 30_000.0);
        assert_eq!(row(vec![void(), stalled]).verdict(), GoalVerdict::Missed);
        let mut without_goal = TrialSeries { goal: None, ..row(vec![slow]) };
        assert_eq!(without_goal.verdict(), GoalVerdict::Met);
        without_goal.load_completed_twice = 1;
        assert_eq!(without_goal.verdict(), GoalVerdict::Missed);
    }

    #[test]
    fn one_failed_request_misses_the_goal_in_a_void_trial_too() {
        let mut trials = vec![trial(Outcome::Measured, 20.0); 19];
        trials.push(void());
        assert_eq!(row(trials.clone()).verdict(), GoalVerdict::Met);
        trials[19].calls.count(Some("503 no_leader".to_owned()));
        assert_eq!(row(trials).verdict(), GoalVerdict::Missed);
    }

    #[test]
    fn a_fault_of_dns_may_lengthen_the_median_gap_by_half() {
        let verdict = |gap_ms: f64, trials: usize| {
            let of = |gap_ms| row(vec![trial(Outcome::Measured, gap_ms); trials]);
            let rows = [of(20.0), TrialSeries { dns: DnsHealth::Down, ..of(gap_ms) }];
            assert!(rows[0].compare_with_healthy_dns(&rows).is_none());
            rows[1].compare_with_healthy_dns(&rows).unwrap().verdict
        };
        assert_eq!(verdict(29.0, 20), GoalVerdict::Met);
        assert_eq!(verdict(31.0, 20), GoalVerdict::Missed);
        assert_eq!(verdict(31.0, 3), GoalVerdict::Met, "three trials only measure it");
    }

    #[test]
    fn writes_flow_within_a_second_of_the_healing() {
        let healed =
            |ms| TrialResult { gap_after_heal_ms: Some(ms), ..trial(Outcome::Measured, 20.0) };
        assert_eq!(row(vec![healed(1000.0)]).verdict(), GoalVerdict::Met);
        assert_eq!(row(vec![healed(1001.0)]).verdict(), GoalVerdict::Missed);
    }
}
