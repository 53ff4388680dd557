//! S20: a job is handed out only after its dependencies, and a retried job waits again for those that failed.
//!
//! The dependencies of a job must have completed before its grant, or at least `depends_min` of them. There are two
//! exceptions: the job runs anyway (`on_dependency_failure`), or a `retry` put it back, which drops cancelled
//! dependencies. Before log version 7 it drops expired ones, too. No workload has those, so they always count as cancelled.
//!
//! Any call that may have ended a job counts as its end, also an indeterminate one, but not a refused one.

use std::sync::Arc;

use serde_json::Value;

use super::{
    CheckerResult, Promise,
    verdict::{CheckerResultBuilder, Counts},
};
use crate::{
    hashed::NameMap,
    history::{Event, EventKind, Operation, OperationKind},
};

/// Checks S20.
#[derive(Debug, Default)]
pub struct DependencyChecker {
    jobs: NameMap<JobDependencyFacts>,
    /// Whether there was a purge, or a retry without a job.
    is_purged: bool,
    is_retried: bool,
    /// Whether to skip jobs that were retried.
    is_lenient: bool,
    handed_out: u64,
    first: CheckerResultBuilder,
    put_back: CheckerResultBuilder,
}

/// The dependencies of a job.
#[derive(Debug, Default, PartialEq)]
struct Dependencies {
    depends_on: Vec<String>,
    /// How many of them must have ended.
    least: usize,
    runs_anyway: bool,
}

/// The known facts about a job.
#[derive(Debug, Default)]
struct JobDependencyFacts {
    /// `None` until it is added.
    terms: Option<Dependencies>,
    /// Whether there were adds with different contents.
    is_mixed: bool,
    is_retried: bool,
    /// How many calls may have completed it.
    completes: u64,
    /// How many calls may have cancelled it. Its expiry counts as one.
    cancels: u64,
    /// Whether it was ever handed out, or depends on jobs that may fail.
    may_have_failed: bool,
}

impl DependencyChecker {
    /// Stops checking retried jobs, including earlier ones. Use this if not every purge is in the history, or after a
    /// change of builds: in earlier builds a retried job didn't wait again.
    pub(crate) const fn be_lenient(&mut self) {
        self.is_lenient = true;
    }

    /// Purges are not in the history: one may have ended any job.
    pub(crate) const fn expect_purges(&mut self) {
        self.is_purged = true;
    }

    /// An operation begins.
    pub(crate) fn on_invoke(&mut self, invoke: &Arc<Event>) {
        for (id, content) in invoke.added_jobs() {
            self.add(id, content);
        }
        match (invoke.f, &invoke.job) {
            (OperationKind::Complete, Some(id)) => self.job(id).completes += 1,
            (OperationKind::Cancel, Some(id)) => self.job(id).cancels += 1,
            (OperationKind::Retry, Some(id)) => self.job(id).is_retried = true,
            (OperationKind::Retry, None) => self.is_retried = true,
            (OperationKind::Purge, _) => self.is_purged = true,
            _ => {}
        }
    }

    /// An operation ends.
    pub(crate) fn on_completion(&mut self, operation: &Operation) {
        if let Some((id, _)) = operation.grant() {
            self.judge(id, operation);
            self.job(id).may_have_failed = true;
        } else if operation.kind() == EventKind::Fail
            && let Some(id) = &operation.invoke.job
        {
            match operation.invoke.f {
                OperationKind::Complete => self.job(id).completes -= 1,
                OperationKind::Cancel => self.job(id).cancels -= 1,
                _ => {}
            }
        }
    }

    pub(crate) const fn is_violated(&self) -> bool {
        self.first.is_violated()
    }

    /// `None` when no job that waited for another was handed out.
    pub(crate) fn finish(self) -> Option<CheckerResult> {
        let Self { mut first, put_back, is_lenient, handed_out, .. } = self;
        let mut counts = Counts::default();
        counts.set("handed_out", handed_out);
        counts.set("put_back", put_back.counts.get("put_back"));
        if !is_lenient && !first.is_violated() {
            first = put_back;
        }
        first.counts = counts;
        (handed_out > 0).then(|| first.close(Promise::S20, None))
    }

    fn job(&mut self, id: &str) -> &mut JobDependencyFacts {
        self.jobs.entry(id.to_owned()).or_default()
    }

    fn add(&mut self, id: &str, content: &Value) {
        let listed = content.get("depends_on").and_then(Value::as_array);
        let depends_on: Vec<String> =
            listed.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect();
        let runs_anyway =
            content.get("on_dependency_failure").and_then(Value::as_str) == Some("run");
        let least = content.get("depends_min").and_then(Value::as_u64);
        let least = least.and_then(|least| least.try_into().ok()).unwrap_or(depends_on.len());
        let terms = Dependencies { depends_on, least, runs_anyway };
        let job = self.job(id);
        job.cancels += u64::from(content.get("expires_in_ms").is_some());
        job.may_have_failed |= !terms.depends_on.is_empty();
        job.is_mixed |= job.terms.as_ref().is_some_and(|known| *known != terms);
        job.terms.get_or_insert(terms);
    }

    fn judge(&mut self, id: &str, grant: &Operation) {
        let Some(job) = self.jobs.get(id).filter(|job| !job.is_mixed) else { return };
        let Some(Dependencies { depends_on, least, runs_anyway }) = &job.terms else { return };
        if depends_on.is_empty() {
            return;
        }
        let is_retried = job.is_retried || self.is_retried;
        self.handed_out += 1;
        let finding = if is_retried { &mut self.put_back } else { &mut self.first };
        if is_retried {
            finding.counts.add("put_back");
        }
        let known = depends_on.iter().filter_map(|other| Some((other, self.jobs.get(other)?)));
        let is_over = |other: &JobDependencyFacts| {
            let is_off = other.cancels > 0 || self.is_purged;
            other.completes > 0
                || is_off && (is_retried || *runs_anyway)
                || other.may_have_failed && *runs_anyway
        };
        let open: Vec<&String> =
            known.filter(|(_, other)| !is_over(other)).map(|(name, _)| name).collect();
        if let Some(name) = open.first().filter(|_| depends_on.len() - open.len() < *least) {
            let sentence = if is_retried {
                format!("{id} was put back and handed out, and {name} had not completed")
            } else {
                format!("{id} was handed out, and {name}, which it waits for, had not ended")
            };
            finding.violate(&[&grant.invoke, &grant.completion], sentence);
        }
    }
}
