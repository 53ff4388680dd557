//! `results.json`: everything about a run except its single operations.
//!
//! New fields keep the version. A field that changes its meaning needs a new version.

use std::{collections::BTreeMap, fmt};

use jepsen_like::{
    checker::{CheckerResult, Verdict as Judged},
    watch::{Fault, WriteGapsByFaultRow, is_change},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::check::GoalCheck;
use crate::{
    exit::RunError,
    measure::as_number,
    nemesis::{EnabledFaultClasses, FaultEvidence},
    recorder::Recorder,
    scenario::TrialSeries,
    setup::RunEnvironment,
    verdict::GoalVerdict,
};

/// The version of the file's format.
pub(super) const VERSION: u32 = 1;

/// The start of the name of a condition that is a kind of command.
pub(crate) const COMMAND: &str = "command: ";

/// The content of the file.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Results {
    pub(crate) version: u32,
    /// The worst verdict of all.
    pub(crate) verdict: GoalVerdict,
    /// The name, goals and trials of a scenario that measures.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) name: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) checks: Vec<GoalCheck>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) rows: Vec<TrialSeries>,
    pub(crate) promises: Vec<PromiseReport>,
    /// By function.
    pub(crate) operations: BTreeMap<String, OperationStats>,
    /// The share of writes with an unknown outcome.
    pub(crate) indeterminate_percent: f64,
    /// By class of faults: how often it was made, and how often it was in force.
    pub(crate) classes: BTreeMap<String, [u64; 2]>,
    /// By class of faults: why it was not made.
    pub(crate) left_out: BTreeMap<String, String>,
    pub(crate) terms_begun: u64,
    /// How long the clients worked.
    pub(crate) seconds: f64,
    pub(crate) faults: Vec<FaultReport>,
    /// The steps of an upgrade, or of the filling in `run`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) steps: Vec<ScenarioStepReport>,
    /// The leaders that the samples show, by term.
    pub(crate) leaders: Vec<LeaderTerm>,
    /// How clients fared under each class of faults.
    pub(crate) gaps: Vec<WriteGapStats>,
    /// How often the run tested each thing; 0: never.
    pub(crate) coverage: BTreeMap<String, u64>,
    /// The conditions of `run`, and whether it is unknown unless it met all that it could.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) conditions: Vec<ConditionCount>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) requires_conditions: bool,
    /// `None` for a bare history.
    #[serde(flatten)]
    pub(crate) circumstances: Option<RunEnvironment>,
}

/// How often a run met one condition.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConditionCount {
    pub(crate) name: String,
    pub(crate) count: u64,
    /// The reason why the run didn't set it up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) left_out: Option<String>,
}

impl ConditionCount {
    /// Whether the run should have met it, and didn't.
    pub(super) const fn is_missing(&self) -> bool {
        self.count == 0 && self.left_out.is_none()
    }
}

/// The verdict on one promise.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PromiseReport {
    pub(crate) id: String,
    pub(crate) verdict: GoalVerdict,
    /// Its public wording.
    pub(crate) sentence: String,
    /// The reason for a bad verdict.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) why: String,
    pub(crate) counts: BTreeMap<String, u64>,
    /// As `check` prints it.
    pub(crate) finding: String,
    /// The events that prove a violation.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) witness: Vec<Value>,
}

/// How the operations of one kind ended.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct OperationStats {
    pub(crate) ok: u64,
    pub(crate) fail: u64,
    pub(crate) info: u64,
    /// The times of the successful ones.
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) max_ms: f64,
}

/// How clients fared under one class of faults.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct WriteGapStats {
    #[serde(flatten)]
    pub(crate) row: WriteGapsByFaultRow,
    /// How many operations clients sent under these faults.
    #[serde(default)]
    pub(crate) operations: u64,
    /// The share that no node took.
    #[serde(default)]
    pub(crate) failed_percent: f64,
    /// The share with an unknown outcome.
    #[serde(default)]
    pub(crate) indeterminate_percent: f64,
}

/// One fault that was injected.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FaultReport {
    pub(crate) class: String,
    pub(crate) nodes: Vec<String>,
    /// Times count from the start of the run.
    pub(crate) from_ms: u64,
    pub(crate) until_ms: u64,
    pub(crate) in_force: bool,
    /// Whether the node did something forbidden.
    pub(crate) misbehaved: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) note: Option<String>,
}

/// One step of an upgrade or of the filling.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ScenarioStepReport {
    pub(crate) name: String,
    pub(crate) from_ms: u64,
    pub(crate) until_ms: u64,
    pub(crate) verdict: GoalVerdict,
    /// The result in words.
    pub(crate) note: String,
    /// Whether clients worked during the step. Without them the fields below are 0.
    pub(crate) has_clients: bool,
    pub(crate) requests: u64,
    /// How many requests no node took, or have an unknown outcome.
    pub(crate) failed: u64,
    /// The longest time without an acknowledged write.
    pub(crate) gap_max_ms: f64,
}

/// A leader and its term.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaderTerm {
    pub(crate) term: u64,
    pub(crate) leader: String,
    /// When the node first and last reported itself as the leader.
    pub(crate) from_ms: u64,
    pub(crate) until_ms: u64,
}

impl Results {
    /// The results of a run that judges promises, without the counts that [`super::write`] reads from the history.
    pub(crate) fn judged_of(
        recorder: &Recorder,
        choice: &EnabledFaultClasses,
        faults: Vec<FaultReport>,
    ) -> Result<Self, RunError> {
        let mut classes: BTreeMap<String, [u64; 2]> =
            choice.classes.iter().map(|class| (class.name(), [0, 0])).collect();
        for fault in faults.iter().filter(|fault| !is_change(&fault.class)) {
            let [made, in_force] = classes.entry(fault.class.clone()).or_default();
            (*made, *in_force) = (*made + 1, *in_force + u64::from(fault.in_force));
        }
        let mut left_out = choice.left_out.clone();
        if !choice.are_named {
            for (class, _) in classes.extract_if(.., |_, [made, _]| *made == 0) {
                left_out.insert(class, "the run was too short for it".to_owned());
            }
        }
        Ok(Self { classes, left_out, faults, ..Self::observed(recorder)? })
    }

    /// Ends the history: the promises, and the times without a write.
    pub(crate) fn observed(recorder: &Recorder) -> Result<Self, RunError> {
        let gaps = recorder.gaps().into_iter().map(WriteGapStats::from).collect();
        let promises = recorder.finish()?.iter().map(PromiseReport::from).collect();
        Ok(Self { promises, gaps, ..Self::default() })
    }

    /// Whether it is of a scenario that measures.
    pub(super) const fn has_measurements(&self) -> bool {
        !self.checks.is_empty() || !self.rows.is_empty()
    }

    /// The worst verdict of all. Without any, the run proves nothing.
    pub(crate) fn judged(&self) -> GoalVerdict {
        let verdicts = self.verdicts().into_iter().map(|(verdict, _)| verdict);
        verdicts.max().unwrap_or(GoalVerdict::Unknown)
    }

    /// Everything with this verdict, in words.
    pub(super) fn because(&self, verdict: GoalVerdict) -> String {
        let reasons = self.verdicts().into_iter().filter(|(given, _)| *given == verdict);
        reasons.map(|(_, reason)| reason).collect::<Vec<_>>().join(", ")
    }

    /// Everything that has a verdict, with the reason for a bad one.
    fn verdicts(&self) -> Vec<(GoalVerdict, String)> {
        let promises = self.promises.iter().map(|promise| (promise.verdict, promise.id.clone()));
        let steps = self.steps.iter();
        let steps = steps.map(|step| (step.verdict, format!("{}: {}", step.name, step.note)));
        let checks = self.checks.iter();
        let checks = checks.map(|check| (check.verdict, format!("{}: {}", check.what, check.seen)));
        let rows = self.rows.iter().map(|row| (row.verdict(), row.name()));
        let classes = self.classes.iter().map(|(class, [_, in_force])| {
            let verdict = if *in_force > 0 { GoalVerdict::Met } else { GoalVerdict::Unknown };
            (verdict, format!("{class} was never in force"))
        });
        let faults = self.faults.iter();
        let faults = faults.map(|fault| (GoalVerdict::when(!fault.misbehaved), fault.to_string()));
        let missing =
            self.conditions.iter().filter(|it| self.requires_conditions && it.is_missing());
        let missing = missing.map(|it| (GoalVerdict::Unknown, format!("never met: {}", it.name)));
        let all = promises.chain(steps).chain(checks).chain(rows).chain(classes).chain(faults);
        all.chain(missing).collect()
    }
}

impl FaultReport {
    /// Adds the evidence for the fault.
    pub(crate) fn with(self, evidence: FaultEvidence) -> Self {
        let misbehaved = matches!(evidence, FaultEvidence::Misbehaved(_));
        let (in_force, note) = match evidence {
            FaultEvidence::InForce => (true, None),
            FaultEvidence::Misbehaved(what) => (true, Some(what)),
            FaultEvidence::None(what) => (false, Some(what)),
        };
        Self { in_force, misbehaved, note, ..self }
    }
}

impl fmt::Display for FaultReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { class, nodes, from_ms, until_ms, in_force, note, .. } = self;
        let [from, until] = [from_ms, until_ms].map(|ms| as_number(*ms) / 1_000.0);
        let note = note.as_deref().unwrap_or(if *in_force { "in force" } else { "not in force" });
        write!(f, "{class} of {}, {from:.1} to {until:.1} s: {note}", nodes.join(", "))
    }
}

impl From<&Fault> for FaultReport {
    fn from(fault: &Fault) -> Self {
        Self {
            class: fault.class.clone(),
            nodes: fault.nodes.clone(),
            from_ms: fault.t / 1_000_000,
            until_ms: fault.healed / 1_000_000,
            in_force: fault.in_force,
            misbehaved: false,
            note: None,
        }
    }
}

impl From<WriteGapsByFaultRow> for WriteGapStats {
    /// [`super::write`] adds the counts.
    fn from(row: WriteGapsByFaultRow) -> Self {
        Self { row, operations: 0, failed_percent: 0.0, indeterminate_percent: 0.0 }
    }
}

impl From<&CheckerResult> for PromiseReport {
    fn from(finding: &CheckerResult) -> Self {
        let (verdict, why, witness) = match &finding.verdict {
            Judged::Valid => (GoalVerdict::Met, String::new(), vec![]),
            Judged::Unknown { why } => (GoalVerdict::Unknown, why.clone(), vec![]),
            Judged::Violated(witness) => {
                let events = witness.events.iter().map(|event| serde_json::json!(event));
                (GoalVerdict::Missed, witness.sentence.clone(), events.collect())
            }
        };
        Self {
            id: format!("{:?}", finding.promise),
            verdict,
            sentence: finding.promise.sentence().to_owned(),
            why,
            counts: finding.counts.iter().map(|(name, count)| (name.to_owned(), count)).collect(),
            finding: finding.to_string(),
            witness,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_that_was_never_in_force_leaves_a_run_unknown_and_a_miss_outranks_it() {
        let promise = |verdict| PromiseReport { verdict, ..PromiseReport::default() };
        let mut results = Results {
            promises: vec![promise(GoalVerdict::Met)],
            classes: [("kill".to_owned(), [1, 1])].into(),
            ..Results::default()
        };
        assert_eq!(results.judged(), GoalVerdict::Met);
        results.classes.insert("loss".to_owned(), [2, 0]);
        assert_eq!(results.judged(), GoalVerdict::Unknown);
        results.faults.push(FaultReport { misbehaved: true, ..FaultReport::default() });
        assert_eq!(results.judged(), GoalVerdict::Missed);
        assert_eq!(Results::default().judged(), GoalVerdict::Unknown);
    }

    #[test]
    fn a_zero_count_matters_only_if_required_and_possible() {
        let judged = |requires_conditions, count, left_out: Option<&str>| {
            let left_out = left_out.map(str::to_owned);
            let conditions = vec![ConditionCount { count, left_out, ..ConditionCount::default() }];
            let promises =
                vec![PromiseReport { verdict: GoalVerdict::Met, ..PromiseReport::default() }];
            Results { promises, conditions, requires_conditions, ..Results::default() }.judged()
        };
        assert_eq!(judged(true, 0, None), GoalVerdict::Unknown);
        assert_eq!(judged(true, 1, None), GoalVerdict::Met);
        assert_eq!(judged(true, 0, Some("needs root")), GoalVerdict::Met);
        assert_eq!(judged(false, 0, None), GoalVerdict::Met);
    }

    // A page is made again from files that an older harness wrote, or that lack a field.
    #[test]
    fn what_is_missing_in_the_file_is_left_out() {
        let text =
            r#"{"version":1,"verdict":"met","promises":[{"id":"S1","verdict":"met"}],"new":7}"#;
        let results: Results = serde_json::from_str(text).unwrap();
        assert_eq!((results.promises.len(), results.faults.len()), (1, 0));
        assert!(results.circumstances.is_none());
    }
}
