//! Checks that paused and purged queues hand out no jobs.
//!
//! A claim must not return a job of a queue whose `pause` was acknowledged, unless a `resume` was invoked since. Nor
//! may it return a job whose add was acknowledged before an acknowledged `purge` of its queue was invoked, unless a
//! `retry` was ever invoked. A claim counts as later if it was invoked after that acknowledgement, or if its token is
//! greater than the acknowledgement's revision: a long poll may have waited through it.
//!
//! An indeterminate pause or purge forbids nothing. An indeterminate resume allows everything from then on, until a
//! repeat with the same request id gets a response.

use std::{collections::HashMap, sync::Arc};

use serde_json::Value;

use super::Counts;
use crate::history::{Event, EventKind, Operation, OperationKind};

/// Tracks the pauses, resumes and purges of all queues.
#[derive(Debug, Default)]
pub(super) struct PauseAndPurgeTracker {
    queues: HashMap<String, PauseAndPurgeCalls>,
    /// By job: its queue, and the position of the response to its add in the history.
    jobs: HashMap<String, (String, u64)>,
}

#[derive(Debug, Default)]
struct PauseAndPurgeCalls {
    paused: Option<Operation>,
    purged: Option<Operation>,
    /// The resumes that may yet take effect.
    resumes: Vec<Arc<Event>>,
}

impl PauseAndPurgeTracker {
    pub(super) fn on_invoke(&mut self, invoke: &Arc<Event>) {
        if let (OperationKind::Resume, Some(name)) = (invoke.f, &invoke.q) {
            let queue = self.queues.entry(name.clone()).or_default();
            queue.paused = None;
            queue.resumes.push(Arc::clone(invoke));
        }
    }

    pub(super) fn on_completion(&mut self, operation: &Operation, counts: &mut Counts) {
        let (invoke, completion) = (&operation.invoke, &operation.completion);
        if let (OperationKind::Add, EventKind::Ok, Some(job)) =
            (invoke.f, completion.kind, &invoke.job)
        {
            if let Some(queue) = queue_of(operation)
                && !self.jobs.contains_key(job)
            {
                self.jobs.insert(job.clone(), (queue.to_owned(), completion.i));
            }
            return;
        }
        let Some(name) = &invoke.q else { return };
        let is_new = completion.kind == EventKind::Ok && !completion.is_duplicate();
        match invoke.f {
            OperationKind::Pause if is_new => {
                let queue = self.queues.entry(name.clone()).or_default();
                if queue.resumes.is_empty() {
                    counts.add("paused");
                    queue.paused = Some(operation.clone());
                }
            }
            OperationKind::Purge if is_new => {
                counts.add("purged");
                self.queues.entry(name.clone()).or_default().purged = Some(operation.clone());
            }
            OperationKind::Resume => {
                let queue = self.queues.entry(name.clone()).or_default();
                queue.resumes.retain(|resume| match completion.kind {
                    EventKind::Ok => {
                        resume.i != invoke.i && (resume.req != invoke.req || resume.req.is_none())
                    }
                    EventKind::Fail => resume.i != invoke.i,
                    EventKind::Info | EventKind::Invoke => true,
                });
            }
            _ => {}
        }
    }

    /// The call that had closed a job's queue before the grant, and its kind.
    pub(super) fn closing_before(
        &self,
        job: &str,
        grant: &Operation,
        is_retried: bool,
    ) -> Option<(&Operation, &'static str)> {
        if self.queues.is_empty() {
            return None;
        }
        let (queue, added) = self.jobs.get(job)?;
        let queue = self.queues.get(queue)?;
        let is_before = |closing: &&Operation| {
            let response = &closing.completion;
            let is_greater =
                grant.completion.tok.zip(response.rev).is_some_and(|(tok, rev)| tok > rev);
            response.i < grant.invoke.i || is_greater
        };
        // A repeated claim returns an earlier grant.
        let is_repeat = grant.completion.tok < grant.completion.rev;
        let paused = queue.paused.as_ref().filter(is_before).filter(|_| !is_repeat);
        let purged = queue.purged.as_ref().filter(is_before);
        let purged = purged.filter(|purge| *added < purge.invoke.i && !is_retried);
        paused.map(|pause| (pause, "paused")).or(purged.map(|purge| (purge, "purged")))
    }
}

/// The queue that a job was added to, if the history says.
fn queue_of(add: &Operation) -> Option<&str> {
    fn named(fields: &Value) -> Option<&str> {
        fields.get("queue").and_then(Value::as_str)
    }
    let Operation { invoke, completion } = add;
    invoke.q.as_deref().or_else(|| named(&completion.res)).or_else(|| named(&invoke.args))
}
