//! The steps and waits of one run of a workflow, and which of their errors the script has acted on.

use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use state::{OutcomeKind, StepName};

use super::proceed::RunPath;
use crate::worker::secrets::Secrets;

/// Identifies a step or a wait in its job.
pub type CallName = (OutcomeKind, StepName);

/// What the processes of a workflow know about each other.
#[derive(Default, Serialize, Deserialize)]
pub struct WorkflowCalls {
    /// What the servers compare with the job's earlier runs.
    #[serde(default)]
    pub path: RunPath,
    /// The calls that haven't returned.
    pub(super) pending: Vec<PendingCall>,
    /// The steps with a final error and the sets that failed or timed out, oldest first.
    pub(super) failed: Vec<FailedCall>,
    /// The steps that read from a pipeline, and so perhaps from another call.
    pub(super) piped: Vec<CallName>,
    /// A call that ended after the script.
    unawaited: Option<StepName>,
    /// The reason why the script must not continue.
    pub abort: Option<Abort>,
    /// The state with which the script has asked to restart. The tuple tells `null` from no request.
    pub restart: Option<(Box<RawValue>,)>,
    /// Whether a failed command has printed JSON to the script's stdout, which must not become the job's result.
    pub has_false_result: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct PendingCall {
    pub(super) name: CallName,
    /// When the step's backoff ends.
    retry: Option<SystemTime>,
    /// Whether the servers hold the call back until other branches have caught up.
    #[serde(default)]
    is_held: bool,
    /// Whether another call has returned since this one began, and whether with an error or the end of a wait.
    follows_outcome: bool,
    follows_decision: bool,
    reliance: Reliance,
}

#[derive(Serialize, Deserialize)]
pub(super) struct FailedCall {
    pub(super) name: CallName,
    pub(super) code: u8,
    pub(super) reliance: Reliance,
    /// Whether the script has made no call since it got this error.
    pub(super) is_last: bool,
}

/// How far later calls may depend on a step not having succeeded.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Reliance {
    None,
    /// The step may have lost a race.
    Overtaken,
    /// The step must not run again.
    Pinned,
}

/// How a call has ended.
#[derive(Debug, Clone, Copy)]
pub enum CallOutcome {
    /// A step or a set of children has succeeded.
    Value,
    /// A step or a set of children has failed for good, with this exit code.
    Error(u8),
    /// A wait is over.
    WaitEnd,
}

/// The reason why a script must not continue.
#[derive(Debug, Serialize, Deserialize)]
pub struct Abort {
    /// The attempt's error.
    pub error: String,
    /// What follows for the job.
    pub kind: AbortKind,
    /// Whether a running step waits for the call that failed, and so will never finish.
    pub is_in_step: bool,
}

/// What follows an [`Abort`]. If there are several, the greatest applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AbortKind {
    /// A process was killed. The attempt is free after progress, or in a shutdown.
    Killed,
    /// The attempt fails.
    Error,
    /// The job fails permanently.
    Misuse,
}

impl Abort {
    /// The abort after the process of a call or of the script was killed.
    pub fn killed(error: String) -> Self {
        Self { error, kind: AbortKind::Killed, is_in_step: false }
    }
}

impl WorkflowCalls {
    /// Notes a new call.
    pub fn begin(&mut self, name: CallName, is_piped: bool) {
        for failed in &mut self.failed {
            (failed.reliance, failed.is_last) = (Reliance::Pinned, false);
        }
        for call in self.pending.iter_mut().filter(|call| call.follows_outcome) {
            call.reliance =
                if call.follows_decision { Reliance::Pinned } else { Reliance::Overtaken };
        }
        self.piped.extend(is_piped.then(|| name.clone()));
        self.path.called.push(name.clone());
        self.pending.push(PendingCall {
            name,
            retry: None,
            is_held: false,
            follows_outcome: false,
            follows_decision: false,
            reliance: Reliance::None,
        });
    }

    /// Notes the end of a call, and returns whether its caller may continue. `is_late`: the script has ended.
    pub fn end(&mut self, name: &CallName, outcome: CallOutcome, is_late: bool) -> bool {
        let call = self.pending.extract_if(.., |call| call.name == *name).next();
        if let (Some(PendingCall { reliance, .. }), CallOutcome::Error(code)) = (call, outcome) {
            self.failed.push(FailedCall { name: name.clone(), code, reliance, is_last: !is_late });
        }
        if is_late {
            self.unawaited = Some(name.1.clone());
        }
        let continues = !self.is_aborted() && (!is_late || self.has_piped_step());
        for other in self.pending.iter_mut().filter(|_| continues) {
            other.follows_outcome = true;
            other.follows_decision |= !matches!(outcome, CallOutcome::Value);
        }
        continues
    }

    /// Notes that a step waits for its next attempt, or no longer does.
    pub fn set_retry(&mut self, name: &CallName, retry: Option<SystemTime>) {
        if let Some(call) = self.pending.iter_mut().find(|call| call.name == *name) {
            call.retry = retry;
        }
    }

    /// Notes that the servers hold a call back, or no longer do.
    pub fn set_held(&mut self, name: &CallName, is_held: bool) {
        if let Some(call) = self.pending.iter_mut().find(|call| call.name == *name) {
            call.is_held = is_held;
        }
    }

    /// Whether the servers hold a call back.
    pub fn has_held_call(&self) -> bool {
        self.pending.iter().any(|call| call.is_held)
    }

    /// Whether a step runs or replays, as opposed to waiting for its retry or for the servers' permission.
    pub fn has_running_step(&self) -> bool {
        let mut steps = self.pending.iter().filter(|call| call.name.0 == OutcomeKind::Step);
        steps.any(|step| !step.is_held && step.retry.is_none())
    }

    /// The error of a script that has ended before one of its calls.
    pub fn unawaited_error(&self) -> Option<String> {
        let name = self.unawaited.as_ref()?;
        Some(format!("the script ended before `{name}` did; `wait` for its background jobs"))
    }

    /// The time until the earliest retry of a step.
    pub fn next_retry_in(&self) -> Option<Duration> {
        let earliest = self.pending.iter().filter_map(|call| call.retry).min()?;
        Some(earliest.duration_since(SystemTime::now()).unwrap_or_default())
    }

    /// The name of the wait that hasn't returned, if any.
    pub fn pending_wait(&self) -> Option<&StepName> {
        self.pending.iter().find(|call| call.name.0 == OutcomeKind::Wait).map(|call| &call.name.1)
    }

    /// Whether a running step reads from a pipeline.
    pub fn has_piped_step(&self) -> bool {
        self.pending.iter().any(|call| self.piped.contains(&call.name) && call.retry.is_none())
    }

    /// Keeps all calls from returning.
    pub fn abort(&mut self, abort: Abort) {
        if self.abort.as_ref().is_none_or(|earlier| earlier.kind < abort.kind) {
            self.abort = Some(abort);
        }
    }

    /// Whether the script must not continue.
    pub fn is_aborted(&self) -> bool {
        self.abort.is_some()
    }

    pub(in crate::worker) fn mask(&mut self, secrets: &Secrets) {
        if let Some(abort) = &mut self.abort {
            abort.error = secrets.masked(&abort.error);
        }
    }

    /// Whether a step has failed with this exit code.
    pub(in crate::worker) fn has_error(&self, code: Option<i32>) -> bool {
        self.failed.iter().any(|step| step.has_code(code))
    }

    /// Whether a script that exits with this code passes on the error of its last call.
    pub(super) fn is_uncaught(&self, code: Option<i32>) -> bool {
        self.failed.iter().any(|step| step.is_last && step.has_code(code))
    }
}

impl FailedCall {
    pub(super) fn has_code(&self, code: Option<i32>) -> bool {
        code == Some(self.code.into())
    }
}
