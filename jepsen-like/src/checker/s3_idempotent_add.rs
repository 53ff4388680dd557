//! S3: adding again under the same id gives the same job, once.
//!
//! For each id: every `ok` names that id; at most one says that it created the job; none is accepted with different
//! content; and the final read has it once. It may be created again only when the tombstone may be gone, at least 5
//! minutes after the job's end.
//!
//! When no `ok` says that it created the job, nothing is wrong: an indeterminate add did, or the node repeated a call
//! by itself, as every node may, and the response is that of the repeat. Counted.

use std::sync::Arc;

use super::{Checker, CheckerResult, Promise, verdict::CheckerResultBuilder};
use crate::{
    bounds::may_make_anew,
    final_read::FinalRead,
    hashed::NameMap,
    history::{Event, EventKind, Operation, OperationKind},
};

/// Checks S3.
#[derive(Debug, Default)]
pub struct IdempotentAddChecker {
    keys: NameMap<AddsOfJobId>,
    finding: CheckerResultBuilder,
}

#[derive(Debug, Default)]
struct AddsOfJobId {
    accepted: u64,
    created: Option<Operation>,
    first_accepted: Option<Operation>,
}

impl Checker for IdempotentAddChecker {
    fn on_invoke(&mut self, _invoke: &Arc<Event>) {}

    fn on_completion(&mut self, operation: &Operation) {
        // The history doesn't have the responses for each job of `then` in a `complete`.
        let (OperationKind::Add, Some(job)) = (operation.invoke.f, &operation.invoke.job) else {
            return;
        };
        match operation.kind() {
            EventKind::Ok => {
                let key = self.keys.entry(job.clone()).or_default();
                key.on_accepted(job, operation, &mut self.finding);
            }
            EventKind::Fail => {
                let kind = operation.completion.err.as_ref().map(|error| error.kind.as_str());
                if kind == Some("id_conflict") {
                    self.finding.counts.add("conflicts_refused");
                }
            }
            EventKind::Info | EventKind::Invoke => {}
        }
    }

    fn is_violated(&self) -> bool {
        self.finding.is_violated()
    }

    fn finish(self: Box<Self>, read: &FinalRead) -> CheckerResult {
        let Self { keys, mut finding } = *self;
        for _ in keys.values().filter(|key| key.created.is_none()) {
            finding.counts.add("created_unseen");
        }
        for (node, read) in &read.nodes {
            for job in &read.repeated {
                finding.violate(&[], format!("the final read of {node} has {job} more than once"));
            }
        }
        let is_tested = keys.values().any(|key| key.accepted >= 2)
            || finding.counts.get("conflicts_refused") > 0;
        let untested = (!is_tested).then(|| "no job was added again".to_owned());
        finding.close(Promise::S3, untested)
    }
}

impl AddsOfJobId {
    fn on_accepted(
        &mut self,
        job: &str,
        operation: &Operation,
        finding: &mut CheckerResultBuilder,
    ) {
        self.accepted += 1;
        if operation.job() != Some(job) {
            finding.violate(
                &[&operation.invoke, &operation.completion],
                format!("the add of {job} was answered with another job"),
            );
        }
        match &self.first_accepted {
            Some(first) if first.invoke.args != operation.invoke.args => finding.violate(
                &[&first.invoke, &first.completion, &operation.invoke, &operation.completion],
                format!("{job} was accepted with two contents"),
            ),
            Some(_) => {}
            None => self.first_accepted = Some(operation.clone()),
        }
        if operation.completion.is_duplicate() {
            finding.counts.add("deduplicated");
        } else {
            self.on_created(job, operation, finding);
        }
    }

    fn on_created(&mut self, job: &str, operation: &Operation, finding: &mut CheckerResultBuilder) {
        finding.counts.add("created");
        // The job cannot have ended before its add was sent.
        let may_be_new = |first: &&Operation| may_make_anew(operation.completion.t, first.invoke.t);
        let is_twice = self.created.as_ref().filter(|first| !may_be_new(first));
        if let Some(first) = is_twice {
            finding.violate(
                &[&first.invoke, &first.completion, &operation.invoke, &operation.completion],
                format!("{job} was created twice"),
            );
        }
        self.created = Some(operation.clone());
    }
}
