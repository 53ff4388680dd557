//! S15: after an acknowledged cancel, pause or purge no later claim returns the job.
//!
//! A claim that was invoked after a job's `cancel` was acknowledged must not return the job, unless a `retry` may have
//! requeued it meanwhile, or an add five minutes later may have recreated it. [`PauseAndPurgeTracker`] checks pauses and purges
//! of the job's queue.
//!
//! An indeterminate cancel forbids nothing, and neither does one during which a retry returned: that may have come
//! after it. An indeterminate retry allows everything from then on.

use std::sync::Arc;

use super::{
    Checker, CheckerResult, Promise, pause_and_purge::PauseAndPurgeTracker,
    verdict::CheckerResultBuilder,
};
use crate::{
    bounds::may_make_anew,
    final_read::FinalRead,
    hashed::NameMap,
    history::{Event, EventKind, Operation, OperationKind},
};

/// Checks S15.
#[derive(Debug, Default)]
pub struct CancellationChecker {
    /// By job: the acknowledged cancel.
    cancelled: NameMap<Operation>,
    /// By job: its retries with no response yet, or an indeterminate one.
    retries: NameMap<u64>,
    /// By job: the position of the response to its last retry in the history.
    retried_at: NameMap<u64>,
    queues: PauseAndPurgeTracker,
    claims_since: bool,
    finding: CheckerResultBuilder,
}

impl Checker for CancellationChecker {
    fn on_invoke(&mut self, invoke: &Arc<Event>) {
        self.queues.on_invoke(invoke);
        if let (OperationKind::Retry, Some(job)) = (invoke.f, &invoke.job) {
            self.cancelled.remove(job);
            *self.retries.entry(job.clone()).or_default() += 1;
        }
        for (job, _) in invoke.added_jobs() {
            let cancel = self.cancelled.get(job);
            if cancel.is_some_and(|cancel| may_make_anew(invoke.t, cancel.invoke.t)) {
                self.cancelled.remove(job);
            }
        }
    }

    fn on_completion(&mut self, operation: &Operation) {
        if let Some((job, _)) = operation.grant() {
            self.on_grant(job, operation);
            return;
        }
        self.queues.on_completion(operation, &mut self.finding.counts);
        let Some(job) = &operation.invoke.job else { return };
        match (operation.invoke.f, operation.kind()) {
            (OperationKind::Cancel, EventKind::Ok) if !self.may_be_put_back(job, operation) => {
                self.finding.counts.add("cancelled");
                self.cancelled.insert(job.clone(), operation.clone());
            }
            (OperationKind::Retry, EventKind::Ok | EventKind::Fail) => {
                let open = self.retries.entry(job.clone()).or_default();
                *open = open.saturating_sub(1);
                self.retried_at.insert(job.clone(), operation.completion.i);
            }
            _ => {}
        }
    }

    fn is_violated(&self) -> bool {
        self.finding.is_violated()
    }

    fn finish(self: Box<Self>, _: &FinalRead) -> CheckerResult {
        let untested =
            (!self.claims_since).then(|| "nothing was claimed after a cancel".to_owned());
        self.finding.close(Promise::S15, untested)
    }
}

impl CancellationChecker {
    /// Whether a retry may have taken effect after this cancel.
    fn may_be_put_back(&self, job: &str, cancel: &Operation) -> bool {
        let is_open = self.retries.get(job).is_some_and(|open| *open > 0);
        is_open || self.retried_at.get(job).is_some_and(|at| *at > cancel.invoke.i)
    }

    fn on_grant(&mut self, job: &str, operation: &Operation) {
        self.claims_since |= !self.cancelled.is_empty();
        let is_retried = self.retries.contains_key(job);
        if let Some((closing, how)) = self.queues.closing_before(job, operation, is_retried) {
            self.finding.violate(
                &[&closing.completion, &operation.invoke, &operation.completion],
                format!("{job} was handed out after its queue had been {how}"),
            );
        }
        let Some(cancel) = self.cancelled.get(job) else { return };
        if cancel.completion.i < operation.invoke.i {
            self.finding.violate(
                &[&cancel.completion, &operation.invoke, &operation.completion],
                format!("{job} was handed out after it had been cancelled"),
            );
        }
    }
}
