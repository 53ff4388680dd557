//! S6: once a newer grant exists, nothing new succeeds under the older token.
//!
//! For each job: an operation with token t that was invoked after a grant of a token t′ > t had returned must not be
//! `ok`. The repeat of an earlier success is allowed: `"duplicate": true`, when the same call with the same token had
//! been invoked before that grant returned and wasn't refused. A claim that returns an older token as still held is a
//! violation, too.
//!
//! Indeterminate operations prove nothing by themselves. The attempt log does: a completed attempt
//! with another after it took effect under a newer grant, or failed to end the job (a job with an
//! explicit `retry` is left out).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{Checker, CheckerResult, Promise, verdict::CheckerResultBuilder};
use crate::{
    final_read::{AttemptOutcome, FinalRead, JobView},
    hashed::{NameMap, StableHashMap},
    history::{Event, EventKind, Operation, OperationKind},
};

/// Checks S6.
#[derive(Debug, Default)]
pub struct StaleTokenChecker {
    /// By job and token: the first claim that returned that grant.
    grants: NameMap<BTreeMap<u64, Operation>>,
    /// By function, job and token: how many timely calls were invoked, without the refused ones so far.
    timely: StableHashMap<(OperationKind, String, u64), u64>,
    retried: BTreeSet<String>,
    finding: CheckerResultBuilder,
}

impl Checker for StaleTokenChecker {
    fn on_invoke(&mut self, invoke: &Arc<Event>) {
        let Some(job) = &invoke.job else { return };
        if invoke.f == OperationKind::Retry {
            self.retried.insert(job.clone());
        }
        let Some(token) = invoke.tok else { return };
        if self.newer_grant(job, token, invoke).is_none() {
            *self.timely.entry((invoke.f, job.clone(), token)).or_default() += 1;
        }
    }

    fn on_completion(&mut self, operation: &Operation) {
        if let Some((job, token)) = operation.grant() {
            self.on_grant(job, token, operation);
        } else if let (Some(job), Some(token)) = (&operation.invoke.job, operation.invoke.tok) {
            self.on_use(job, token, operation);
        }
    }

    fn is_violated(&self) -> bool {
        self.finding.is_violated()
    }

    fn finish(self: Box<Self>, read: &FinalRead) -> CheckerResult {
        let Self { retried, mut finding, .. } = *self;
        for (node, job) in read.jobs().filter(|(_, job)| !retried.contains(&job.work_id)) {
            judge_log(node, job, &mut finding);
        }
        let counts = &finding.counts;
        let untested = if counts.get("second_grants") == 0 {
            Some("no job was granted a second time")
        } else if counts.get("stale_refused") + counts.get("stale_repeats") == 0 {
            Some("no call used a stale token")
        } else {
            None
        };
        finding.close(Promise::S6, untested.map(str::to_owned))
    }
}

impl StaleTokenChecker {
    /// The grant that made `token` stale before `invoke`, if one had returned by then.
    fn newer_grant(&self, job: &str, token: u64, invoke: &Event) -> Option<&Operation> {
        let newer = self.grants.get(job)?.range(token + 1..);
        newer.map(|(_, grant)| grant).find(|grant| grant.completion.i < invoke.i)
    }

    fn on_grant(&mut self, job: &str, token: u64, operation: &Operation) {
        if let Some(newer) = self.newer_grant(job, token, &operation.invoke).cloned() {
            self.finding.violate(
                &[&newer.completion, &operation.invoke, &operation.completion],
                format!("{job} was handed out under token {token} after a newer grant"),
            );
        }
        let grants = self.grants.entry(job.to_owned()).or_default();
        if !grants.is_empty() && !grants.contains_key(&token) {
            self.finding.counts.add("second_grants");
        }
        grants.entry(token).or_insert_with(|| operation.clone());
    }

    fn on_use(&mut self, job: &str, token: u64, operation: &Operation) {
        let newer = self.newer_grant(job, token, &operation.invoke).cloned();
        let call = (operation.invoke.f, job.to_owned(), token);
        match (operation.kind(), newer) {
            (EventKind::Fail, None) => {
                self.timely.entry(call).and_modify(|count| *count -= 1);
            }
            (EventKind::Fail, Some(_)) => self.finding.counts.add("stale_refused"),
            (EventKind::Ok, None) => self.finding.counts.add("used"),
            (EventKind::Ok, Some(newer)) => {
                let had_succeeded = self.timely.get(&call).is_some_and(|count| *count > 0);
                if operation.completion.is_duplicate() && had_succeeded {
                    self.finding.counts.add("stale_repeats");
                } else {
                    self.finding.counts.add("stale_accepted");
                    self.finding.violate(
                        &[&newer.completion, &operation.invoke, &operation.completion],
                        format!("{} of {job} succeeded under stale token {token}", call.0),
                    );
                }
            }
            (EventKind::Info | EventKind::Invoke, _) => {}
        }
    }
}

fn judge_log(node: &str, job: &JobView, finding: &mut CheckerResultBuilder) {
    let Some((_, older)) = job.attempts.split_last() else { return };
    if let Some(attempt) =
        older.iter().find(|attempt| attempt.end == Some(AttemptOutcome::Completed))
    {
        let (id, token) = (&job.work_id, attempt.token);
        finding.violate(
            &[],
            format!("{node} has {id} granted again after it was completed under token {token}"),
        );
    }
}
