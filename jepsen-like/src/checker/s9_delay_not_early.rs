//! S9: a delayed job is not handed out early, with a tolerance of 200 ppm and 100 ms.
//!
//! A delay of D counts from the invocation of the add, of the `complete` with the job in its `then`, or of the
//! `release` that requested the delay: it began then or later. No response may grant the job before D has passed; after
//! a release, this applies to grants with a newer token.
//!
//! If a job has several adds, any of them may have created it, also an indeterminate one. So the job has the least
//! delay of all adds that weren't refused, from the earliest invocation. A job with `run_at_ms` is left out, because no
//! client knows the cluster's wall clock. So is a job that a `retry` requeued: it waits for that clock, too.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde_json::Value;

use super::{
    Checker, CheckerResult, Promise,
    requested_delay::{RequestedDelay, judge},
    verdict::CheckerResultBuilder,
};
use crate::{
    final_read::FinalRead,
    hashed::NameMap,
    history::{Event, EventKind, Operation, OperationKind},
};

/// Checks S9.
#[derive(Debug, Default)]
pub struct DelayChecker {
    jobs: NameMap<JobDelays>,
    retried: BTreeSet<String>,
    finding: CheckerResultBuilder,
}

#[derive(Debug, Default)]
struct JobDelays {
    /// By invocation: the adds of the job with their delay, ms, without the refused ones so far.
    adds: BTreeMap<u64, (Arc<Event>, u64)>,
    has_run_at: bool,
    /// By token.
    releases: BTreeMap<u64, RequestedDelay>,
    /// By token: the first response with that grant.
    grants: BTreeMap<u64, Arc<Event>>,
}

impl Checker for DelayChecker {
    fn on_invoke(&mut self, invoke: &Arc<Event>) {
        for (id, content) in invoke.added_jobs() {
            let job = self.jobs.entry(id.to_owned()).or_default();
            job.has_run_at |= content.get("run_at_ms").is_some();
            job.adds.insert(invoke.i, (Arc::clone(invoke), delay_of(content)));
        }
        match (invoke.f, &invoke.job, invoke.tok) {
            (OperationKind::Retry, Some(id), _) => {
                self.retried.insert(id.clone());
            }
            (OperationKind::Release, Some(id), Some(token)) => {
                let delay = delay_of(&invoke.args);
                let releases = &mut self.jobs.entry(id.clone()).or_default().releases;
                let wait =
                    releases.entry(token).or_insert_with(|| RequestedDelay::new(invoke, delay));
                wait.ask_again(delay);
            }
            _ => {}
        }
    }

    fn on_completion(&mut self, operation: &Operation) {
        let (invoke, kind) = (&operation.invoke, operation.kind());
        if let Some((id, token)) = operation.grant() {
            let grants = &mut self.jobs.entry(id.to_owned()).or_default().grants;
            grants.entry(token).or_insert_with(|| Arc::clone(&operation.completion));
            return;
        }
        if kind == EventKind::Fail {
            for (id, _) in invoke.added_jobs() {
                if let Some(job) = self.jobs.get_mut(id) {
                    job.adds.remove(&invoke.i);
                }
            }
        }
        if let (OperationKind::Release, Some(id), Some(token)) = (invoke.f, &invoke.job, invoke.tok)
            && let Some(job) = self.jobs.get_mut(id)
            && let Some(wait) = job.releases.get_mut(&token)
        {
            wait.on_completion(kind);
        }
    }

    fn is_violated(&self) -> bool {
        self.finding.is_violated()
    }

    fn finish(self: Box<Self>, _: &FinalRead) -> CheckerResult {
        let Self { jobs, retried, mut finding } = *self;
        for (id, job) in jobs.iter().filter(|(id, _)| !retried.contains(*id)) {
            job.judge_add(id, &mut finding);
            job.judge_releases(id, &mut finding);
        }
        let is_tested = finding.counts.get("delayed") > 0;
        let untested = (!is_tested).then(|| "no delayed job was handed out".to_owned());
        finding.close(Promise::S9, untested)
    }
}

impl JobDelays {
    fn judge_add(&self, id: &str, finding: &mut CheckerResultBuilder) {
        let least = self.adds.values().map(|(_, delay)| *delay).min().unwrap_or(0);
        let first = self.adds.values().next();
        let (Some((add, _)), Some(grant)) = (first, self.grants.values().next()) else { return };
        if least > 0 && !self.has_run_at {
            finding.counts.add("delayed");
            judge(id, add, least, grant, finding);
        }
    }

    fn judge_releases(&self, id: &str, finding: &mut CheckerResultBuilder) {
        for (token, release) in &self.releases {
            let next = self.grants.range(token + 1..).next();
            if next.is_some_and(|(_, grant)| release.judge(id, grant, finding)) {
                finding.counts.add("delayed");
            }
        }
    }
}

fn delay_of(content: &Value) -> u64 {
    content.get("delay_ms").and_then(Value::as_u64).unwrap_or(0)
}
