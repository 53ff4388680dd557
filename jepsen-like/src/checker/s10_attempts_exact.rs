//! S10: attempts are counted exactly; never above `max_attempts`; never before the backoff.
//!
//! In the attempt log of each job the numbers grow by one, and stay the same after a release, which doesn't count. An
//! returned grant is in the log with its token and number. A grant in the log either was returned, or belongs to an
//! indeterminate claim of its worker: no worker has more such grants than such claims. If the worker was declared down
//! meanwhile, its repeated claim is refused as stale. This explains a grant that ended that way, too. No number exceeds
//! the job's `max_attempts`. After a `fail` with `retry_in_ms`, no grant is returned sooner than that after its
//! invocation, less 200 ppm and 100 ms.
//!
//! A `retry` restarts the count, so a retried job is skipped. So are attempts that a full attempt log or a shortage
//! has dropped. An attempt that ended in a shortage names no worker, so it needs no claim.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde_json::Value;

use super::{
    Checker, CheckerResult, Promise, requested_delay::RequestedDelay, verdict::CheckerResultBuilder,
};
use crate::{
    final_read::{Attempt, AttemptOutcome, FinalRead, JobView},
    hashed::{NameMap, StableHashMap},
    history::{Event, EventKind, Operation, OperationKind},
};

/// Checks S10.
#[derive(Debug, Default)]
pub struct AttemptCountChecker {
    /// By job and token: the first response with that grant.
    grants: NameMap<BTreeMap<u64, Operation>>,
    /// The tokens in responses to claims, of grants and of lost jobs.
    answered: BTreeSet<u64>,
    /// By worker: its claims with no response yet, or an indeterminate one.
    unanswered: NameMap<u64>,
    /// By worker: its claims that were refused because its session had ended.
    stale: NameMap<u64>,
    /// By job: the greatest `max_attempts` of its adds; `None` if an add has none.
    most: NameMap<Option<u64>>,
    /// By job and token: the backoff that the holder requested.
    backoffs: StableHashMap<(String, u64), RequestedDelay>,
    retried: BTreeSet<String>,
    finding: CheckerResultBuilder,
}

impl Checker for AttemptCountChecker {
    fn on_invoke(&mut self, invoke: &Arc<Event>) {
        for (id, content) in invoke.added_jobs() {
            let asked = content.get("max_attempts").and_then(Value::as_u64);
            let most = self.most.entry(id.to_owned()).or_insert(asked);
            *most = most.zip(asked).map(|(one, other)| one.max(other));
        }
        match (invoke.f, &invoke.job, invoke.tok) {
            (OperationKind::Claim, ..) => {
                *self.unanswered.entry(worker_of(invoke)).or_default() += 1;
            }
            (OperationKind::Retry, Some(id), _) => {
                self.retried.insert(id.clone());
            }
            (OperationKind::Fail, Some(id), Some(token)) => {
                // A `fail` that names no time leaves it to the job's own backoff.
                let asked = invoke.args.get("retry_in_ms").and_then(Value::as_u64).unwrap_or(0);
                let wait = self.backoffs.entry((id.clone(), token));
                wait.or_insert_with(|| RequestedDelay::new(invoke, asked)).ask_again(asked);
            }
            _ => {}
        }
    }

    fn on_completion(&mut self, operation: &Operation) {
        let (invoke, kind) = (&operation.invoke, operation.kind());
        match invoke.f {
            OperationKind::Claim => {
                if kind != EventKind::Info {
                    let unanswered = self.unanswered.entry(worker_of(invoke)).or_default();
                    *unanswered = unanswered.saturating_sub(1);
                }
                let failure = operation.completion.err.as_ref();
                if failure.is_some_and(|failure| failure.kind == "stale_session") {
                    *self.stale.entry(worker_of(invoke)).or_default() += 1;
                }
                self.answered.extend(operation.completion.tok);
                if let Some((job, token)) = operation.grant() {
                    let known = self.grants.entry(job.to_owned()).or_default().entry(token);
                    known.or_insert_with(|| operation.clone());
                }
            }
            OperationKind::Fail => {
                let key = invoke.job.clone().zip(invoke.tok);
                if let Some(wait) = key.and_then(|key| self.backoffs.get_mut(&key)) {
                    wait.on_completion(kind);
                }
            }
            _ => {}
        }
    }

    fn finish(mut self: Box<Self>, read: &FinalRead) -> CheckerResult {
        self.judge_backoffs();
        let retried = std::mem::take(&mut self.retried);
        let mut has_second = false;
        for (node, read) in read.distinct() {
            // By worker: grants that no response shows.
            let mut unexplained: BTreeMap<&str, u64> = BTreeMap::new();
            // By worker: those that ended with its session.
            let mut orphaned: BTreeMap<&str, u64> = BTreeMap::new();
            for job in read.jobs.values().filter(|job| !retried.contains(&job.work_id)) {
                has_second |= job.attempts.len() > 1;
                self.judge_log(node, job);
                let silent = job.attempts.iter().filter(|log| !self.answered.contains(&log.token));
                for log in silent.filter(|log| !log.is_shortened()) {
                    *unexplained.entry(&log.node_id).or_default() += 1;
                    let is_orphaned = log.end == Some(AttemptOutcome::WorkerDown);
                    *orphaned.entry(&log.node_id).or_default() += u64::from(is_orphaned);
                }
            }
            for (worker, count) in unexplained {
                let claims = self.unanswered.get(worker).copied().unwrap_or(0);
                let stale = self.stale.get(worker).copied().unwrap_or(0).min(orphaned[worker]);
                if count > claims + stale {
                    let sentence = format!(
                        "{node} has {count} grants of {worker} that it was not answered with; \
                         {claims} of its claims are indeterminate"
                    );
                    self.finding.violate(&[], sentence);
                }
            }
        }
        let untested = (!has_second).then(|| "no job had a second attempt".to_owned());
        self.finding.close(Promise::S10, untested)
    }
}

impl AttemptCountChecker {
    fn judge_backoffs(&mut self) {
        for ((job, token), wait) in &self.backoffs {
            let grants = self.grants.get(job).filter(|_| !self.retried.contains(job));
            let next = grants.and_then(|grants| grants.range(token + 1..).next());
            let Some((_, grant)) = next else { continue };
            if wait.judge(job, &grant.completion, &mut self.finding) {
                self.finding.counts.add("backed_off");
            }
        }
    }

    fn judge_log(&mut self, node: &str, job: &JobView) {
        let id = &job.work_id;
        if let Some(first) =
            job.attempts.first().filter(|log| log.attempt != 1 && !job.is_truncated())
        {
            let number = first.attempt;
            self.finding.violate(&[], format!("{node} has {id} begin with attempt {number}"));
        }
        for pair in job.attempts.windows(2) {
            if pair[1].attempt != number_after(&pair[0]) {
                let (older, newer) = (pair[0].attempt, pair[1].attempt);
                let sentence = format!("{node} has attempt {newer} of {id} after attempt {older}");
                self.finding.violate(&[], sentence);
            }
        }
        if let Some(most) = self.most.get(id).copied().flatten()
            && let Some(over) = job.attempts.iter().find(|log| u64::from(log.attempt) > most)
        {
            let number = over.attempt;
            let sentence = format!("{node} has attempt {number} of {id}, which may have {most}");
            self.finding.violate(&[], sentence);
        }
        self.judge_grants(node, job);
    }

    /// Each grant that was returned is in the log.
    fn judge_grants(&mut self, node: &str, job: &JobView) {
        let id = &job.work_id;
        for (token, grant) in self.grants.get(id).into_iter().flatten() {
            self.finding.counts.add("grants");
            let numbered = grant.completion.res.get("attempt").and_then(Value::as_u64);
            let log = job.attempts.iter().find(|log| log.token == *token);
            let wrong = match log {
                None if job.may_lack(*token) => continue,
                None => format!("{node} has no attempt of {id} under token {token}"),
                Some(log) if numbered.is_none_or(|number| number == u64::from(log.attempt)) => {
                    continue;
                }
                Some(log) => {
                    let number = log.attempt;
                    format!("{node} has the grant of {id} under token {token} as attempt {number}")
                }
            };
            self.finding.violate(&[&grant.invoke, &grant.completion], wrong);
        }
    }
}

/// The number of the attempt that follows.
fn number_after(log: &Attempt) -> u32 {
    if log.end == Some(AttemptOutcome::Released) { log.attempt } else { log.attempt + 1 }
}

fn worker_of(invoke: &Event) -> String {
    invoke.args.get("node_id").and_then(Value::as_str).unwrap_or_default().to_owned()
}
