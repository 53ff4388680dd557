//! S2: nothing comes out that was not put in.
//!
//! Every job seen by a claim, a get or the final read must come from an add that had been *invoked* before (also of
//! `then` in a `complete`) and wasn't refused, with the same payload. Every stored result must come from a `complete`
//! of that job that wasn't refused. If a job appears although its add was reported as "certainly not applied", that
//! response was wrong.
//!
//! Indeterminate adds and completes are legal origins.

use std::{collections::BTreeMap, sync::Arc};

use serde_json::Value;

use super::{Checker, CheckerResult, Promise, verdict::CheckerResultBuilder};
use crate::{
    final_read::{FinalRead, JobView},
    hashed::NameMap,
    history::{Event, EventKind, Operation, OperationKind},
};

/// Checks S2.
#[derive(Debug, Default)]
pub struct PhantomJobChecker {
    /// By job: the requested payloads by invocation, without the refused ones so far.
    adds: NameMap<BTreeMap<u64, Option<Value>>>,
    completes: NameMap<BTreeMap<u64, Value>>,
    /// By job: each distinct payload, with its first appearance.
    seen: NameMap<Vec<(Option<Value>, Operation)>>,
    finding: CheckerResultBuilder,
}

impl Checker for PhantomJobChecker {
    fn on_invoke(&mut self, invoke: &Arc<Event>) {
        for (job, content) in invoke.added_jobs() {
            let payload = content.get("payload").cloned();
            self.adds.entry(job.to_owned()).or_default().insert(invoke.i, payload);
        }
        if let (OperationKind::Complete, Some(job)) = (invoke.f, &invoke.job) {
            let result = result_of(invoke);
            self.completes.entry(job.clone()).or_default().insert(invoke.i, result);
        }
    }

    fn on_completion(&mut self, operation: &Operation) {
        match operation.kind() {
            EventKind::Ok => self.on_sight(operation),
            EventKind::Fail => self.on_refusal(&operation.invoke),
            EventKind::Info | EventKind::Invoke => {}
        }
    }

    fn finish(mut self: Box<Self>, read: &FinalRead) -> CheckerResult {
        let seen = std::mem::take(&mut self.seen);
        // Again, now that it is known which adds were refused.
        for (job, sights) in &seen {
            for (payload, operation) in sights {
                self.judge_sight(job, payload.as_ref(), operation);
            }
        }
        for (node, job) in read.jobs() {
            self.judge_final(node, job);
        }
        let untested =
            (seen.is_empty() && read.jobs().next().is_none()).then(|| "no job was seen".to_owned());
        self.finding.close(Promise::S2, untested)
    }
}

impl PhantomJobChecker {
    fn on_sight(&mut self, operation: &Operation) {
        let is_sight = operation.grant().is_some() || operation.invoke.f == OperationKind::Get;
        let (true, Some(job)) = (is_sight, operation.job()) else { return };
        let payload = operation.completion.res.get("payload").cloned();
        if !self.has_origin(job, payload.as_ref()) {
            self.judge_sight(job, payload.as_ref(), operation);
            return;
        }
        let sights = self.seen.entry(job.to_owned()).or_default();
        if sights.iter().all(|(known, _)| *known != payload) {
            sights.push((payload, operation.clone()));
        }
    }

    fn on_refusal(&mut self, invoke: &Event) {
        for (job, _) in invoke.added_jobs() {
            self.adds.entry(job.to_owned()).or_default().remove(&invoke.i);
        }
        if let (OperationKind::Complete, Some(job)) = (invoke.f, &invoke.job) {
            self.completes.entry(job.clone()).or_default().remove(&invoke.i);
        }
    }

    /// Whether an add explains the job. A missing payload on either side matches any.
    fn has_origin(&self, job: &str, payload: Option<&Value>) -> bool {
        self.adds.get(job).into_iter().flat_map(BTreeMap::values).any(|added| {
            match (added, payload) {
                (Some(added), Some(seen)) => added == seen,
                _ => true,
            }
        })
    }

    fn judge_sight(&mut self, job: &str, payload: Option<&Value>, operation: &Operation) {
        self.finding.counts.add("seen");
        if !self.has_origin(job, payload) {
            self.finding.counts.add("phantom");
            self.finding.violate(
                &[&operation.invoke, &operation.completion],
                format!("{job} has a payload that no accepted add had"),
            );
        }
    }

    fn judge_final(&mut self, node: &str, job: &JobView) {
        self.finding.counts.add("read");
        if !self.has_origin(&job.work_id, job.payload.as_ref()) {
            self.finding.counts.add("phantom");
            let id = &job.work_id;
            self.finding.violate(
                &[],
                format!("the final read of {node} has {id}, which no accepted add had created"),
            );
        }
        let Some(result) = job.result.as_ref().filter(|result| !result.is_null()) else { return };
        let mut completes = self.completes.get(&job.work_id).into_iter().flat_map(BTreeMap::values);
        if !completes.any(|completed| completed == result) {
            self.finding.counts.add("phantom_result");
            let id = &job.work_id;
            self.finding.violate(
                &[],
                format!("the final read of {node} has a result of {id} that no complete had"),
            );
        }
    }
}

fn result_of(invoke: &Event) -> Value {
    invoke.args.get("result").cloned().unwrap_or(Value::Null)
}
