//! What a workflow reports before it does anything new, and the record of a job that has left its path. Since log version 10.

use serde::{Deserialize, Serialize};

use crate::{LeaseRef, StepName, WallMs};

/// The most names in [`RunReport::changed`].
pub const CHANGED_NAMES_MAX: usize = 100;

/// What an outcome belongs to. Each kind has its own names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OutcomeKind {
    /// A step.
    Step,
    /// A sleep, a receive or a child set.
    Wait,
}

/// A lease holder asks whether its run may make a call (guarantees, S34).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Proceed {
    /// The job and its token.
    pub lease: LeaseRef,
    /// What the run wants to do.
    pub next: NextCall,
    /// `None` once a reply has said that the run is caught up. It stays so, because all later calls are its own.
    pub report: Option<RunReport>,
    /// Whether the job stays leased after a refusal, because other branches may still make calls.
    pub keeps_lease: bool,
}

/// The call that a run wants to make.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum NextCall {
    /// A step, which is recorded as started if it is allowed.
    Step {
        /// The step's name.
        name: StepName,
        /// The step's own limit of attempts, if it has one.
        max_attempts: Option<u32>,
    },
    /// A sleep, a receive or a child set.
    Wait(StepName),
    /// The job's completion or restart.
    End,
}

/// What a run has done so far.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RunReport {
    /// The run's calls, replayed or not.
    pub called: Vec<(OutcomeKind, StepName)>,
    /// The names that a deploy has added or removed. A final `*` matches any ending.
    pub changed: Vec<StepName>,
}

/// The reply to [`Proceed`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Verdict {
    /// The run may make the call.
    Allowed {
        /// Whether the run has called everything that the job has begun, apart from changed names.
        is_caught_up: bool,
    },
    /// The run must not make the call now. Nothing has changed.
    Held(PathObstacle),
    /// The run must not make the call, and its attempt has ended.
    Stopped(PathObstacle),
}

/// The reason why a run must not make a call.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PathObstacle {
    /// An earlier run has begun this step or wait, and this run hasn't called it.
    Missed(StepName),
    /// This step has one attempt, which an earlier run has started and not finished.
    Interrupted(StepName),
}

/// An unfinished job whose last run left its path. The job is tried again until a run keeps to the path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stop {
    /// The step or wait that the run didn't call.
    pub missed: StepName,
    /// The call that was refused. `None` for the job's end.
    pub call: Option<StepName>,
    /// When the first of these runs was stopped.
    pub since: WallMs,
    /// The number of these runs, which sets the delay before the next.
    pub runs: u32,
}

impl NextCall {
    /// The name of the step or wait.
    pub fn name(&self) -> Option<&StepName> {
        match self {
            Self::Step { name, .. } | Self::Wait(name) => Some(name),
            Self::End => None,
        }
    }
}

impl RunReport {
    /// Whether the rule ignores this name.
    pub(crate) fn is_changed(&self, name: &StepName) -> bool {
        self.changed.iter().any(|pattern| match pattern.as_str().strip_suffix('*') {
            Some(prefix) => name.as_str().starts_with(prefix),
            None => pattern == name,
        })
    }
}
