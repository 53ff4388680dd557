//! S13: each job ends in exactly one terminal state, and stays there until an explicit retry.
//!
//! No two nodes' final reads show a job in different terminal states, and a finished job has no open attempt. A job
//! whose `complete` or `cancel` was acknowledged is in that state in every read, and granting it to a claim invoked
//! after that acknowledgement is a violation.
//!
//! An indeterminate completion or cancel may or may not have happened: the reads decide, and must agree. The checks
//! based on acknowledgements skip a job that was retried, or that an add five minutes later may have recreated.

use std::{collections::BTreeSet, sync::Arc};

use super::{Checker, CheckerResult, Promise, verdict::CheckerResultBuilder};
use crate::{
    bounds::may_make_anew,
    final_read::{FinalRead, JobView},
    hashed::{NameMap, StableHashMap},
    history::{Event, EventKind, Operation, OperationKind},
};

const TERMINAL: [&str; 4] = ["completed", "failed", "cancelled", "expired"];

/// Checks S13.
#[derive(Debug, Default)]
pub struct TerminalStateChecker {
    /// By job: the first response that shows its end, and the state in it.
    ended: NameMap<(Operation, &'static str)>,
    /// The jobs that were retried or recreated.
    reopened: BTreeSet<String>,
    finding: CheckerResultBuilder,
}

impl Checker for TerminalStateChecker {
    fn on_invoke(&mut self, invoke: &Arc<Event>) {
        if invoke.f == OperationKind::Retry {
            self.reopened.extend(invoke.job.clone());
        }
        for (job, _) in invoke.added_jobs() {
            let ended = self.ended.get(job);
            if ended.is_some_and(|(end, _)| may_make_anew(invoke.t, end.invoke.t)) {
                self.reopened.insert(job.to_owned());
            }
        }
    }

    fn on_completion(&mut self, operation: &Operation) {
        if let Some((job, _)) = operation.grant() {
            self.on_grant(job, operation);
            return;
        }
        let (EventKind::Ok, Some(job)) = (operation.kind(), &operation.invoke.job) else { return };
        match operation.invoke.f {
            OperationKind::Complete => self.on_end(job, operation, "completed"),
            OperationKind::Cancel => self.on_end(job, operation, "cancelled"),
            _ => {}
        }
    }

    fn is_violated(&self) -> bool {
        self.finding.is_violated()
    }

    fn finish(self: Box<Self>, read: &FinalRead) -> CheckerResult {
        let Self { ended, reopened, mut finding } = *self;
        let mut states: StableHashMap<&str, (&str, &str)> = StableHashMap::default();
        for (node, job) in read.jobs() {
            if is_over(job) {
                let known = *states.entry(&job.work_id).or_insert((node, &job.state));
                judge_end(known, (node, job), &mut finding);
            }
            let Some((operation, state)) = ended.get(&job.work_id) else { continue };
            if job.state != *state && !reopened.contains(&job.work_id) {
                let (id, other) = (&job.work_id, &job.state);
                finding.violate(
                    &[&operation.invoke, &operation.completion],
                    format!("{id} was {state}, and {node} has it {other}"),
                );
            }
        }
        let untested = states.is_empty().then(|| "no job has ended".to_owned());
        finding.close(Promise::S13, untested)
    }
}

impl TerminalStateChecker {
    fn on_end(&mut self, job: &str, operation: &Operation, state: &'static str) {
        self.finding.counts.add(state);
        self.ended.entry(job.to_owned()).or_insert_with(|| (operation.clone(), state));
    }

    fn on_grant(&mut self, job: &str, operation: &Operation) {
        let Some((end, state)) = self.ended.get(job) else { return };
        if end.completion.i < operation.invoke.i && !self.reopened.contains(job) {
            self.finding.violate(
                &[&end.completion, &operation.invoke, &operation.completion],
                format!("{job} was handed out after it was {state}"),
            );
        }
    }
}

/// Judges a job that has ended on `node`, and as `first` has it.
fn judge_end(
    first: (&str, &str),
    (node, job): (&str, &JobView),
    finding: &mut CheckerResultBuilder,
) {
    let (id, state) = (&job.work_id, &job.state);
    if job.attempts.iter().any(|attempt| attempt.end.is_none()) {
        finding.violate(&[], format!("{node} has {id} {state} and an attempt under way"));
    }
    if first.1 != state {
        let (one, other) = first;
        finding.violate(&[], format!("{one} has {id} {other} and {node} has it {state}"));
    }
}

fn is_over(job: &JobView) -> bool {
    TERMINAL.contains(&job.state.as_str())
}
