//! The parts of a history that the replay needs.

use std::{collections::BTreeMap, sync::Arc};

use serde_json::Value;

use super::{
    job::{JobFacts, JobSpec, NameTables},
    names::NameInterner,
    pause_state::QueueControlCalls,
    queue::ClaimFilter,
    replayer,
};
use crate::{
    checker::CheckerResult,
    final_read::FinalRead,
    history::{Event, EventKind, Operation, OperationKind, PairedEvent},
};

/// A run takes at most this many revisions before its history begins, for tokens and settings. They are no past with jobs.
const SET_UP_REVS: u64 = 8;

/// Collects a history, and checks the promises that concern the whole queue: S7, S11 and S14.
#[derive(Debug, Default)]
pub(crate) struct ReplayChecker {
    pub(super) names: NameInterner,
    pub(super) labels: NameTables,
    /// By the number of the job's name.
    pub(super) jobs: Vec<JobFacts>,
    /// Calls that are under way about a job whose add comes later.
    early: Vec<(String, OperationKind)>,
    /// By the number of the queue's name.
    pub(super) queues: BTreeMap<u32, QueueControlCalls>,
    /// The greatest revision that a call returned.
    latest: u64,
    pub(super) claims: Vec<Claim>,
    pub(super) uses: Vec<LeaseHolderCall>,
    /// By token: the position in the history at which a report was first refused as stale.
    pub(super) stale_reports: BTreeMap<u64, u64>,
    /// The responses with the counts, and their revisions.
    pub(super) counts: Vec<(u64, Operation)>,
    /// How many changes the calls could have made when the first revision was returned.
    asked: u64,
    /// Whether the cluster had revisions before this history.
    pub(super) has_past: bool,
    /// Whether the counts include jobs of others.
    pub(super) counts_others: bool,
}

/// A claim that got a response, by the first one.
#[derive(Debug)]
pub(super) struct Claim {
    /// The revision of the grant, or of the response without a job.
    pub(super) rev: u64,
    pub(super) job: Option<u32>,
    pub(super) operation: Operation,
}

/// An accepted call of a holder.
#[derive(Debug)]
pub(super) struct LeaseHolderCall {
    pub(super) job: u32,
    pub(super) token: u64,
    pub(super) rev: u64,
    pub(super) operation: Operation,
}

impl ReplayChecker {
    /// Takes what has happened next.
    pub(crate) fn on_steps(&mut self, steps: &[PairedEvent]) {
        for step in steps {
            match step {
                PairedEvent::Invoked(invoke) => self.on_invoke(invoke),
                PairedEvent::Completed(operation) => self.on_completion(operation),
            }
        }
    }

    fn on_invoke(&mut self, invoke: &Arc<Event>) {
        let added = invoke.added_jobs();
        self.asked += 1 + added.len() as u64;
        for (job, content) in added {
            let queue = invoke.q.as_deref().filter(|_| invoke.f == OperationKind::Add);
            let content = JobSpec::of(queue, content, &mut self.labels);
            let number = self.names.number(job) as usize;
            if let Some(notes) = self.jobs.get_mut(number) {
                notes.ask_again(content, invoke);
                continue;
            }
            let mut notes = JobFacts::new(content, invoke, self.latest);
            self.early.retain(|(about, f)| {
                if about == job {
                    notes.on_invoke(*f);
                }
                about != job
            });
            self.jobs.push(notes);
        }
        match (invoke.f, &invoke.q, &invoke.job) {
            (
                OperationKind::Pause | OperationKind::Resume | OperationKind::Purge,
                Some(queue),
                _,
            ) => {
                let queue = self.labels.queues.number(queue);
                self.queues.entry(queue).or_default().on_invoke(invoke, self.latest);
            }
            (OperationKind::Cancel | OperationKind::Retry, _, Some(job)) => {
                match self.names.known(job) {
                    Some(number) => self.jobs[number as usize].on_invoke(invoke.f),
                    None => self.early.push((job.clone(), invoke.f)),
                }
            }
            (OperationKind::Release, _, Some(job))
                if invoke.args["delay_ms"].as_u64() > Some(0) =>
            {
                if let Some(number) = self.names.known(job) {
                    self.jobs[number as usize].on_snooze();
                }
            }
            _ => {}
        }
    }

    fn on_completion(&mut self, operation: &Operation) {
        let (invoke, completion) = (&operation.invoke, &operation.completion);
        if let (OperationKind::Pause | OperationKind::Resume | OperationKind::Purge, Some(queue)) =
            (invoke.f, &invoke.q)
        {
            let queue = self.labels.queues.number(queue);
            self.queues.entry(queue).or_default().on_completion(operation);
        }
        if completion.kind == EventKind::Info {
            return;
        }
        if completion.kind == EventKind::Ok {
            self.on_ok(operation);
        } else {
            self.note_stale_report(operation);
            for (job, _) in invoke.added_jobs() {
                let number = self.names.number(job) as usize;
                self.jobs[number].on_refused();
            }
        }
        let is_about_one = !matches!(invoke.f, OperationKind::Add | OperationKind::Claim);
        let Some(job) = invoke.job.as_deref().filter(|_| is_about_one) else { return };
        if let Some(number) = self.names.known(job) {
            self.jobs[number as usize].on_response(operation);
        } else if let Some(call) =
            self.early.iter().position(|(about, f)| about == job && *f == invoke.f)
        {
            self.early.swap_remove(call);
        }
    }

    fn note_stale_report(&mut self, Operation { invoke, completion }: &Operation) {
        let is_report = matches!(
            invoke.f,
            OperationKind::Complete | OperationKind::Fail | OperationKind::Release
        );
        let is_stale = completion.err.as_ref().is_some_and(|error| error.kind == "stale_token");
        if let Some(token) = invoke.tok.filter(|_| is_report && is_stale) {
            self.stale_reports.entry(token).or_insert(completion.i);
        }
    }

    fn on_ok(&mut self, operation: &Operation) {
        let (invoke, completion) = (&operation.invoke, &operation.completion);
        let Some(rev) = completion.rev else { return };
        self.has_past |= self.latest == 0 && rev > self.asked + SET_UP_REVS;
        self.latest = self.latest.max(rev);
        for (job, content) in invoke.added_jobs() {
            let queue = invoke.q.as_deref().or_else(|| text(&completion.res, "queue"));
            let is_alone = invoke.f == OperationKind::Add;
            let content = JobSpec::of(queue.filter(|_| is_alone), content, &mut self.labels);
            let number = self.names.number(job) as usize;
            self.jobs[number].on_added(content, operation, is_alone);
        }
        match invoke.f {
            OperationKind::Claim if !completion.is_lost() => self.on_claim(operation, rev),
            OperationKind::Status => {
                self.counts_others |= invoke.args.get("prefix").is_none();
                self.counts.push((rev, operation.clone()));
            }
            _ => {
                if let (Some(job), Some(token)) = (invoke.job.as_deref(), invoke.tok)
                    && let Some(job) = self.names.known(job)
                    && !completion.is_duplicate()
                {
                    self.uses.push(LeaseHolderCall {
                        job,
                        token,
                        rev,
                        operation: operation.clone(),
                    });
                }
            }
        }
    }

    fn on_claim(&mut self, operation: &Operation, rev: u64) {
        let Some((name, token)) = operation.grant() else {
            self.claims.push(Claim { rev, job: None, operation: operation.clone() });
            return;
        };
        let Some(job) = self.names.known(name) else { return };
        if token < rev {
            self.jobs[job as usize].on_held(&operation.completion);
        }
        self.claims.push(Claim { rev: token, job: Some(job), operation: operation.clone() });
    }

    /// The history is over.
    pub(crate) fn finish(self, read: &FinalRead) -> Vec<CheckerResult> {
        replayer::judge(self, read)
    }
}

/// The conditions of a claim.
pub(super) fn claim_filter(claim: &Claim, labels: &mut NameTables) -> ClaimFilter {
    let Operation { invoke, completion } = &claim.operation;
    // A repeat returns the grant of an earlier invocation.
    let is_repeat = completion.rev != Some(claim.rev);
    let listed = |field: &str, names: &mut NameInterner| -> Vec<u32> {
        let listed = invoke.args.get(field).and_then(Value::as_array);
        listed.into_iter().flatten().filter_map(Value::as_str).map(|it| names.number(it)).collect()
    };
    ClaimFilter {
        queues: listed("queues", &mut labels.queues),
        work_types: listed("work_types", &mut labels.work_types),
        worker: labels.workers.number(invoke.args["node_id"].as_str().unwrap_or_default()),
        cores: invoke.args["capacity"]["cores"].as_u64().unwrap_or(0),
        invoked: if is_repeat { 0 } else { invoke.i },
        zones: {
            let zones = invoke.args["capacity"]["zone"].as_array().into_iter().flatten();
            zones.filter_map(Value::as_str).map(|zone| labels.zones.number(zone)).collect()
        },
    }
}

fn text<'a>(res: &'a Value, field: &str) -> Option<&'a str> {
    res.get(field).and_then(Value::as_str)
}
