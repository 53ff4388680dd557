//! S4: a job is recorded as completed at most once.
//!
//! For each job: at most one token has a `complete` with result `ok`; the attempt logs show at most one completed attempt,
//! under that token; and the stored result is that of the successful completion. An explicit `retry` opens the job
//! again, so such a job is left out and counted.
//!
//! An indeterminate complete may have been the successful one: the attempt log decides. A completion without a call is
//! a violation.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde_json::Value;

use super::{Checker, CheckerResult, Promise, verdict::CheckerResultBuilder};
use crate::{
    final_read::{FinalRead, JobView},
    hashed::NameMap,
    history::{Event, EventKind, Operation, OperationKind},
};

/// Checks S4.
#[derive(Debug, Default)]
pub struct CompletedOnceChecker {
    jobs: NameMap<Completions>,
    retried: BTreeSet<String>,
    finding: CheckerResultBuilder,
}

#[derive(Debug, Default)]
struct Completions {
    /// By token and invocation: the requested results, without the refused ones so far.
    asked: BTreeMap<u64, BTreeMap<u64, Value>>,
    /// The first acknowledged, by token.
    acknowledged: BTreeMap<u64, Operation>,
    /// The acknowledged one that was not a duplicate.
    first: Option<Operation>,
}

impl Checker for CompletedOnceChecker {
    fn on_invoke(&mut self, invoke: &Arc<Event>) {
        match (invoke.f, &invoke.job, invoke.tok) {
            // A retry without a job is a bulk retry. The history doesn't have its jobs.
            (OperationKind::Retry, Some(job), _) => {
                self.retried.insert(job.clone());
            }
            (OperationKind::Complete, Some(job), Some(token)) => {
                let asked = &mut self.jobs.entry(job.clone()).or_default().asked;
                asked.entry(token).or_default().insert(invoke.i, result_of(invoke));
            }
            _ => {}
        }
    }

    fn on_completion(&mut self, operation: &Operation) {
        if operation.invoke.f != OperationKind::Complete {
            return;
        }
        let (Some(job), Some(token)) = (&operation.invoke.job, operation.invoke.tok) else {
            return;
        };
        let completions = self.jobs.entry(job.clone()).or_default();
        match operation.kind() {
            EventKind::Fail => {
                completions.asked.entry(token).or_default().remove(&operation.invoke.i);
            }
            EventKind::Ok => {
                completions.acknowledged.entry(token).or_insert_with(|| operation.clone());
                if operation.completion.is_duplicate() {
                    self.finding.counts.add("repeated");
                } else {
                    self.finding.counts.add("completed");
                    completions.first.get_or_insert_with(|| operation.clone());
                }
            }
            EventKind::Info | EventKind::Invoke => {}
        }
    }

    fn is_violated(&self) -> bool {
        self.finding.is_violated()
    }

    fn finish(self: Box<Self>, read: &FinalRead) -> CheckerResult {
        let Self { mut jobs, retried, mut finding } = *self;
        for job in &retried {
            finding.counts.add("retried");
            jobs.remove(job);
        }
        for (job, completions) in &jobs {
            completions.judge_tokens(job, &mut finding);
        }
        let nobody = Completions::default();
        for (node, job) in read.jobs().filter(|(_, job)| !retried.contains(&job.work_id)) {
            let completions = jobs.get(&job.work_id).unwrap_or(&nobody);
            completions.judge_log(node, job, &mut finding);
        }
        let is_tested = jobs.values().any(|completions| !completions.acknowledged.is_empty());
        let untested = (!is_tested).then(|| "no complete was acknowledged".to_owned());
        finding.close(Promise::S4, untested)
    }
}

impl Completions {
    fn judge_tokens(&self, job: &str, finding: &mut CheckerResultBuilder) {
        let mut acknowledged = self.acknowledged.iter();
        if let (Some((one, a)), Some((other, b))) = (acknowledged.next(), acknowledged.next()) {
            finding.counts.add("completed_twice");
            finding.violate(
                &[&a.invoke, &a.completion, &b.invoke, &b.completion],
                format!("{job} was completed under token {one} and under token {other}"),
            );
        }
    }

    fn judge_log(&self, node: &str, job: &JobView, finding: &mut CheckerResultBuilder) {
        let id = &job.work_id;
        let winners: Vec<u64> = job.completed().map(|attempt| attempt.token).collect();
        if winners.len() > 1 {
            finding.counts.add("completed_twice");
            finding.violate(&[], format!("the log of {id} on {node} has two completed attempts"));
        }
        for winner in &winners {
            if self.asked.get(winner).is_none_or(BTreeMap::is_empty) {
                finding.violate(
                    &[],
                    format!("{node} has {id} completed under token {winner} without a call"),
                );
            }
        }
        for (token, operation) in &self.acknowledged {
            if !winners.contains(token) {
                finding.counts.add("completion_lost");
                finding.violate(
                    &[&operation.invoke, &operation.completion],
                    format!(
                        "{id} was completed under token {token}, but the log on {node} lacks it"
                    ),
                );
            }
        }
        if let [winner] = winners[..] {
            if !self.acknowledged.contains_key(&winner) {
                finding.counts.add("completed_by_an_unknown");
            }
            self.judge_result(node, job, winner, finding);
        }
    }

    fn judge_result(
        &self,
        node: &str,
        job: &JobView,
        winner: u64,
        finding: &mut CheckerResultBuilder,
    ) {
        let stored = job.result.as_ref().unwrap_or(&Value::Null);
        let first = self.first.as_ref().filter(|first| first.invoke.tok == Some(winner));
        let is_explained = match first {
            Some(first) => result_of(&first.invoke) == *stored,
            None => self
                .asked
                .get(&winner)
                .is_some_and(|asked| asked.values().any(|result| result == stored)),
        };
        if !is_explained {
            let events = first.map(|first| [&first.invoke, &first.completion]);
            finding.violate(
                events.as_ref().map_or(&[], |events| events.as_slice()),
                format!("{node} has a result of {} that its completion did not have", job.work_id),
            );
        }
    }
}

fn result_of(invoke: &Event) -> Value {
    invoke.args.get("result").cloned().unwrap_or(Value::Null)
}
