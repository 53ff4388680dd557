//! The steps of an upgrade, with the cluster and the recorder.

use std::time::{Duration, Instant};

use super::log_version::LogVersionStatus;
use crate::{
    cluster::Cluster, exit::RunError, monitor::ExitAndLogMonitor, nemesis::Nemesis,
    recorder::Recorder, report::ScenarioStepReport, setup::print_progress, verdict::GoalVerdict,
};
use jepsen_like::random::SeededRng;

/// How long clients work after a change without faults.
const QUIET: Duration = Duration::from_secs(1);

/// The context of the steps of an upgrade.
pub(super) struct UpgradeContext<'a> {
    pub(super) cluster: &'a mut Cluster,
    pub(super) recorder: &'a Recorder,
    pub(super) begun: Instant,
    pub(super) nemesis: Nemesis<'a>,
    pub(super) processes: ExitAndLogMonitor,
    /// Decides whether a fault comes during a change or after it.
    pub(super) random: SeededRng,
    /// Whether clients work.
    pub(super) has_clients: bool,
    pub(super) steps: Vec<ScenarioStepReport>,
}

/// The result of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum StepResult {
    /// It succeeded.
    Done(String),
    /// It failed.
    Wrong(String),
}

impl UpgradeContext<'_> {
    /// Does a step unless a promise is already broken: it would only blur that.
    pub(super) fn step_if_sound(
        &mut self,
        name: &str,
        act: impl FnOnce(&mut Self) -> Result<StepResult, RunError>,
    ) -> Result<(), RunError> {
        if self.recorder.is_violated() {
            self.leave_out(name, "a promise is already broken", GoalVerdict::Unknown);
            return Ok(());
        }
        self.step(name, act)
    }

    /// Runs a step, and prints its result.
    pub(super) fn step(
        &mut self,
        name: &str,
        act: impl FnOnce(&mut Self) -> Result<StepResult, RunError>,
    ) -> Result<(), RunError> {
        print_progress(&format!("{}. {name}", self.steps.len() + 1));
        let (from, has_clients) = (self.begun.elapsed(), self.has_clients);
        let result = act(self);
        let (verdict, note) = match &result {
            Ok(StepResult::Done(what)) => (GoalVerdict::Met, what.clone()),
            Ok(StepResult::Wrong(what)) => (GoalVerdict::Missed, what.clone()),
            // The lines after the first are the ends of the logs.
            Err(failure) => {
                let failure = failure.to_string();
                (GoalVerdict::Missed, failure.lines().next().unwrap_or_default().to_owned())
            }
        };
        let until = self.begun.elapsed();
        print_progress(&format!("   {:.1} s: {note}", until.saturating_sub(from).as_secs_f64()));
        let (name, from_ms, until_ms) = (name.to_owned(), in_ms(from), in_ms(until));
        let step = ScenarioStepReport {
            name,
            from_ms,
            until_ms,
            verdict,
            note,
            has_clients,
            ..ScenarioStepReport::default()
        };
        self.steps.push(step);
        result.map(drop)
    }

    /// Adds a step to the report that isn't needed or possible.
    pub(super) fn leave_out(&mut self, name: &str, why: &str, verdict: GoalVerdict) {
        print_progress(&format!("{}. {name}\n   left out: {why}", self.steps.len() + 1));
        let (name, note, now) =
            (name.to_owned(), format!("left out: {why}"), in_ms(self.begun.elapsed()));
        let step = ScenarioStepReport {
            name,
            note,
            verdict,
            from_ms: now,
            until_ms: now,
            ..ScenarioStepReport::default()
        };
        self.steps.push(step);
    }

    /// Lets clients work for a moment, and injects the next fault, if any.
    pub(super) fn go_on(&mut self) -> Result<(), RunError> {
        if self.nemesis.is_wanted() {
            self.cluster.wait_up("every node serves before the next fault")?;
            let rest = self.nemesis.next(self.cluster, None)?;
            std::thread::sleep(rest);
        } else {
            std::thread::sleep(QUIET);
        }
        self.processes.inspect(self.cluster, self.recorder)
    }

    /// The log version that each node follows, and the newest that it knows.
    pub(super) fn rules(&self) -> Result<Vec<LogVersionStatus>, RunError> {
        self.cluster.eventually("every node says which rules it follows", || {
            let nodes = self.cluster.nodes.iter();
            nodes
                .map(|node| {
                    Some(LogVersionStatus::of(&self.cluster.control.get(node.http, "/status")?))
                })
                .collect()
        })
    }

    /// The result, unless a node follows a newer log version than `held`.
    pub(super) fn unless_strayed(&self, done: String, held: u64) -> Result<StepResult, RunError> {
        let rules = self.rules()?;
        let stray = rules.iter().zip(&self.cluster.nodes).find(|(rules, _)| rules.in_force != held);
        Ok(stray.map_or(StepResult::Done(done), |(rules, node)| {
            let (label, in_force) = (&node.label, rules.in_force);
            StepResult::Wrong(format!("{label} follows rules {in_force} instead of {held}"))
        }))
    }
}

/// Whole milliseconds.
pub(super) fn in_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
