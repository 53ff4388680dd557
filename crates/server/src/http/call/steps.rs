//! Operations on many jobs that would make too many bytes or too much work for one entry of the log.
//!
//! Such a call is split into steps. Each operation of a step has a request id that is derived from the call, and after the
//! last step an empty operation takes the call's own id. So the state remembers how far the call has come, on every server: a
//! repeat continues an unfinished call, and gets the response of a finished one. A call that fits one entry is a single
//! operation.

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};
use state::{
    Action, BulkAction, BulkCommand, Command, MADE_BYTES_MAX, Operation, Rejection, RequestId, Rev,
    State,
};
use wire::{ApiError, Code};

use super::request::Call;
use crate::{
    http::{
        convert::present::{self, OperationResult},
        reply::{Failure, SingleOrBatch, accepted},
    },
    node::Consistency,
};

/// The most dependencies that one step looks up. Each takes a few microseconds.
pub(crate) const DEPENDENCIES_A_STEP: usize = 10_000;

/// What an action costs for one job.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct JobActionCost {
    /// The bytes that it writes into the job.
    pub(crate) bytes: usize,
    /// The dependencies that it looks up.
    pub(crate) dependencies: usize,
}

/// Cuts jobs into steps, in their order. There is at least one step, and only the step of no jobs is empty.
pub(crate) fn cut<Job>(jobs: impl IntoIterator<Item = (Job, JobActionCost)>) -> Vec<Vec<Job>> {
    let (mut steps, mut step, mut sum) = (Vec::new(), Vec::new(), JobActionCost::default());
    for (job, cost) in jobs {
        sum.bytes += cost.bytes;
        sum.dependencies += cost.dependencies;
        let fits = sum.bytes <= MADE_BYTES_MAX && sum.dependencies <= DEPENDENCIES_A_STEP;
        if !fits && !step.is_empty() {
            steps.push(std::mem::take(&mut step));
            sum = cost;
        }
        step.push(job);
    }
    steps.push(step);
    steps
}

/// The work that is left of a call.
pub(crate) struct StepPlan {
    /// The call as a single operation, which is proposed if there is only one step or the call is a repeat.
    pub(crate) whole: Action,
    /// The actions of each step.
    pub(crate) steps: Vec<Vec<Action>>,
}

/// A call that may be split into several log entries.
pub(crate) struct MultiEntryCall<'call> {
    call: &'call Call,
    request_id: RequestId,
    /// The start of the request ids of the steps. Their numbers follow it.
    prefix: RequestId,
    /// The number and the response of each operation that was applied, as far as this call knows.
    done: Vec<(usize, OperationResult)>,
}

impl<'call> MultiEntryCall<'call> {
    /// `named` is the request id in the body, and `filter_text` is a text that only equal requests have.
    pub(crate) fn new(
        call: &'call Call,
        named: Option<RequestId>,
        filter_text: &str,
    ) -> Result<Self, ApiError> {
        let request_id = call.request_id(named)?;
        let stored_id = call.stored_request_id(&request_id);
        let hash =
            Sha256::new_with_prefix(format!("{stored_id} ")).chain_update(filter_text).finalize();
        let digits = HEXLOWER.encode(&hash[..16]);
        let prefix = RequestId::parse(&format!("step:{digits}:")).expect("it is a name");
        Ok(Self { call, request_id, prefix, done: Vec::new() })
    }

    /// The responses of the operations that were applied.
    pub(crate) fn done(&self) -> impl DoubleEndedIterator<Item = &OperationResult> {
        self.done.iter().map(|(_, done)| done)
    }

    /// The number of jobs that were affected.
    pub(crate) fn count(&self) -> u64 {
        self.done().map(|done| done.count.unwrap_or(done.jobs.len() as u64)).sum()
    }

    /// Executes a plan that was made after a linearizable read, and returns the response to the whole call. `None` if another
    /// attempt of the call has come further: then the caller must plan again for what is left after [`MultiEntryCall::done`].
    pub(crate) async fn execute_plan(
        &mut self,
        plan: StepPlan,
    ) -> Result<Option<(OperationResult, Rev)>, Failure> {
        let response = self.try_plan(plan).await;
        response.map_err(|failure| self.failed(failure))
    }

    /// Corrects a failure that says that nothing was applied, if earlier steps were.
    pub(crate) fn failed(&self, failure: Failure) -> Failure {
        after_steps(failure, self.count())
    }

    async fn try_plan(
        &mut self,
        plan: StepPlan,
    ) -> Result<Option<(OperationResult, Rev)>, Failure> {
        let stored_id = self.call.stored_request_id(&self.request_id);
        let looked = |state: &State| (self.remembered(state), state.remembers(&stored_id));
        let view = self.call.server.handle.read(Consistency::Stale, self.call.hold, looked).await?;
        let (done, is_finished) = view.value;
        let is_outdated = done.len() > self.done.len();
        if is_outdated {
            self.done = done;
        }
        if self.done.is_empty() && (is_finished || plan.steps.len() <= 1) {
            return self.call.operate(Some(self.request_id.clone()), plan.whole).await.map(Some);
        }
        if !is_finished && (is_outdated || !self.take_all(plan.steps).await?) {
            return Ok(None);
        }
        self.finish().await.map(Some)
    }

    fn remembered(&self, state: &State) -> Vec<(usize, OperationResult)> {
        let responses = state.operation_replies_under(&self.prefix);
        let read = responses.filter_map(|(number, response)| {
            Some((number.parse().ok()?, present::operated(response.clone())?))
        });
        read.collect()
    }

    /// Proposes the steps one after the other. Returns `false` if another attempt of the call has taken one of them.
    async fn take_all(&mut self, steps: Vec<Vec<Action>>) -> Result<bool, Failure> {
        let mut first = self.done.last().map_or(0, |(number, _)| number + 1);
        for step in steps {
            let commands = (first..).zip(step).map(|(number, action)| {
                let request_id = RequestId::parse(&format!("{}{number:06}", self.prefix));
                Command::Operate(Operation {
                    request_id: request_id.expect("it is a name"),
                    action,
                })
            });
            let outcomes = self.call.submit(commands.collect()).await?;
            let numbers = first..first + outcomes.len();
            first = numbers.end;
            let (mut is_overtaken, mut refusal) = (false, None);
            for (number, outcome) in numbers.zip(outcomes) {
                match outcome.result {
                    Err(Rejection::RequestIdConflict) => is_overtaken = true,
                    // The job has changed since it was chosen.
                    Err(Rejection::WrongState { .. } | Rejection::JobNotFound { .. }) => {}
                    _ => match accepted(outcome, SingleOrBatch::Alone, present::operated) {
                        Ok((done, _)) => {
                            is_overtaken |= done.duplicate;
                            self.done.push((number, done));
                        }
                        Err(failure) => refusal = Some(failure),
                    },
                }
            }
            if let Some(failure) = refusal {
                return Err(failure);
            }
            if is_overtaken || self.done().next_back().is_some_and(|last| last.stopped.is_some()) {
                return Ok(!is_overtaken);
            }
        }
        Ok(true)
    }

    /// Takes the call's own request id, and adds up the responses of the steps.
    async fn finish(&self) -> Result<(OperationResult, Rev), Failure> {
        let nothing = BulkCommand {
            filter_text: self.prefix.as_str().into(),
            jobs: Vec::new(),
            states: Vec::new(),
            action: BulkAction::Cancel,
            by: None,
            next: None,
        };
        let action = Action::Bulk(Box::new(nothing));
        let (end, rev) = self.call.operate(Some(self.request_id.clone()), action).await?;
        let last = self.done().next_back();
        let whole = OperationResult {
            count: Some(self.count()),
            jobs: self.done().flat_map(|done| &done.jobs).cloned().collect(),
            next: last.and_then(|last| last.next),
            stopped: last.and_then(|last| last.stopped.clone()),
            ..end
        };
        Ok((whole, rev))
    }
}

/// The failure of a call whose earlier steps have affected `count` jobs.
fn after_steps(failure: Failure, count: u64) -> Failure {
    if count == 0 {
        return failure;
    }
    let cause = failure.error.code.as_str();
    let error = format!(
        "This call goes in steps. It was applied to at least {count} jobs, and then a step failed with `{cause}`. Retry \
             with the same `request_id` to do the rest."
    );
    let error =
        ApiError::new(Code::OutcomeUnknown, error).with("count", count).with("cause", cause);
    match failure.error.retry_after_ms() {
        Some(retry_after_ms) => error.with("retry_after_ms", retry_after_ms).into(),
        None => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::{NotAppliedReason, Unavailable};

    #[test]
    fn a_step_ends_at_either_limit() {
        let lengths = |count, bytes, dependencies| {
            let jobs = (0..count).map(|job| (job, JobActionCost { bytes, dependencies }));
            cut(jobs).iter().map(Vec::len).collect::<Vec<_>>()
        };
        assert_eq!(lengths(0, 0, 0), [0]);
        assert_eq!(lengths(1000, 100, 10), [1000]);
        assert_eq!(lengths(17, 1 << 20, 0), [8, 8, 1]);
        assert_eq!(lengths(25, 0, 1000), [10, 10, 5]);
        assert_eq!(lengths(2, MADE_BYTES_MAX + 1, 0), [1, 1]);
    }

    #[test]
    fn a_refused_step_does_not_hide_the_steps_before_it() {
        let after = |count| {
            after_steps(Unavailable::NotApplied(NotAppliedReason::DiskFull).into(), count).error
        };
        assert_eq!(after(0).code, Code::DiskFull);
        let error = after(8);
        assert_eq!(
            (error.code, error.retry_after_ms()),
            (Code::OutcomeUnknown, after(0).retry_after_ms())
        );
        assert_eq!(
            (&error.details["count"], &error.details["cause"]),
            (&8.into(), &"disk_full".into())
        );
    }
}
