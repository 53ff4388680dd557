//! S12: every operation and read on a job is linearizable; revisions respect real time.
//!
//! There are two checks. First, the `rev` of a response is not below that of any response, about any job, that arrived
//! before its operation was invoked. Second, the operations on each job have an order that real time allows and in
//! which each response is correct ([`crate::linear`]), regardless of revisions.
//!
//! An indeterminate operation may take effect at any point after its invocation, or never. A job is skipped and counted
//! if its search would take too long, if an add five minutes later may have recreated it, if a completion was repeated
//! that a `retry` may have undone, if its attempt log is missing or full, or if it was retried and a shortage has
//! shortened its log.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    Checker, CheckerResult, Promise, claim_identity::ClaimIdentity, verdict::CheckerResultBuilder,
};
use crate::{
    bounds::may_make_anew,
    final_read::FinalRead,
    hashed::{NameMap, StableHashMap},
    history::{Event, EventKind, Operation, OperationKind},
    linear::{Call, JobOperation, SearchResult, calls, search},
};

/// Checks S12.
#[derive(Debug, Default)]
pub struct LinearizabilityChecker {
    latest: Option<LatestRevision>,
    /// By process: its open operation, and the latest response before it.
    open: BTreeMap<u64, (Arc<Event>, Option<LatestRevision>)>,
    /// The first invocation of each claim.
    claims: StableHashMap<ClaimIdentity, Arc<Event>>,
    jobs: NameMap<Vec<JobOperation>>,
    /// Left out.
    unclear: BTreeSet<String>,
    finding: CheckerResultBuilder,
}

/// The greatest revision in any response, and that response.
type LatestRevision = (u64, Arc<Event>);

impl Checker for LinearizabilityChecker {
    fn on_invoke(&mut self, invoke: &Arc<Event>) {
        self.open.insert(invoke.process, (Arc::clone(invoke), self.latest.clone()));
        if invoke.f == OperationKind::Claim {
            self.claims.entry(ClaimIdentity::of(invoke)).or_insert_with(|| Arc::clone(invoke));
        }
        for (job, _) in invoke.added_jobs() {
            let first = self.jobs.get(job).and_then(|known| known.first());
            if first.is_some_and(|first| may_make_anew(invoke.t, first.invoke.t)) {
                self.unclear.insert(job.to_owned());
            }
        }
    }

    fn on_completion(&mut self, operation: &Operation) {
        let completion = &operation.completion;
        let before = self.open.remove(&completion.process).and_then(|(_, before)| before);
        if let (EventKind::Ok, Some(rev)) = (completion.kind, completion.rev) {
            self.judge_rev(operation, rev, before);
        }
        let response = (completion.kind != EventKind::Info).then(|| Arc::clone(completion));
        self.know(&operation.invoke, response, operation.job());
    }

    fn finish(mut self: Box<Self>, read: &FinalRead) -> CheckerResult {
        for (_, (invoke, _)) in std::mem::take(&mut self.open) {
            let job = invoke.job.clone();
            self.know(&invoke, None, job.as_deref());
        }
        let Self { jobs, unclear, mut finding, .. } = *self;
        for (job, known) in jobs.iter().filter(|(job, _)| !unclear.contains(*job)) {
            // One of several equal reads is enough. S13 checks that they are equal.
            let log = read.nodes.values().find_map(|node| node.jobs.get(job));
            let is_retried = known.iter().any(|known| known.invoke.f == OperationKind::Retry);
            // The log of a retried job may have lost a completion, whose repeat is then refused.
            match log.filter(|log| !(log.is_full() || is_retried && log.is_truncated())) {
                Some(log) => judge(job, known, &calls(job, known, log), &mut finding),
                None => finding.counts.add("jobs_left_out"),
            }
        }
        let untested = if finding.counts.get("jobs_with_overlap") == 0 {
            Some("no two operations on one job overlapped".to_owned())
        } else {
            None
        };
        finding.close(Promise::S12, untested)
    }
}

impl LinearizabilityChecker {
    fn judge_rev(&mut self, operation: &Operation, rev: u64, before: Option<LatestRevision>) {
        let completion = &operation.completion;
        self.finding.counts.add("revisions");
        if let Some((earlier, response)) = before.filter(|(earlier, _)| *earlier > rev) {
            let sentence = format!(
                "revision {rev} was answered to what was asked after revision {earlier} was"
            );
            self.finding.violate(&[&response, &operation.invoke, completion], sentence);
        }
        if self.latest.as_ref().is_none_or(|(latest, _)| *latest < rev) {
            self.latest = Some((rev, Arc::clone(completion)));
        }
    }

    /// Files an operation under the jobs that it affects.
    fn know(&mut self, invoke: &Arc<Event>, answer: Option<Arc<Event>>, job: Option<&str>) {
        let first = match invoke.f {
            OperationKind::Claim => self.claims.get(&ClaimIdentity::of(invoke)).unwrap_or(invoke),
            _ => invoke,
        };
        let known = JobOperation { invoke: Arc::clone(invoke), answer, first: Arc::clone(first) };
        let then = match invoke.f {
            OperationKind::Complete => invoke.added_jobs(),
            _ => vec![],
        };
        for (job, _) in then {
            self.jobs.entry(job.to_owned()).or_default().push(known.clone());
        }
        if let Some(job) = job {
            self.jobs.entry(job.to_owned()).or_default().push(known);
        }
    }
}

fn judge(
    job: &str,
    known: &[JobOperation],
    calls: &[(Call, Option<usize>)],
    finding: &mut CheckerResultBuilder,
) {
    let is_retried = known.iter().any(|known| known.invoke.f == OperationKind::Retry);
    let is_repeated = known.iter().any(|known| {
        let response = known.answer.as_ref();
        known.invoke.f == OperationKind::Complete
            && response.is_some_and(|response| response.is_duplicate())
    });
    // A repeated completion after a retry gets the old response.
    if is_retried && is_repeated {
        finding.counts.add("jobs_left_out");
        return;
    }
    let only: Vec<_> = calls.iter().map(|(call, _)| *call).collect();
    let overlaps = calls.iter().filter(|(_, whose)| whose.is_some()).any(|(one, _)| {
        let lasts_beyond = |other: &Call| one.answered.is_none_or(|end| end > other.invoked);
        only.iter().any(|other| one.invoked < other.invoked && lasts_beyond(other))
    });
    match search(&only) {
        SearchResult::Found if overlaps => finding.counts.add("jobs_with_overlap"),
        SearchResult::Found => finding.counts.add("jobs"),
        SearchResult::Unknown => finding.counts.add("jobs_too_hard"),
        SearchResult::None { blocked } => {
            let events = calls[blocked].1.map(|place| &known[place]).map(|known| {
                let response = known.answer.as_ref().unwrap_or(&known.invoke);
                [&known.invoke, response]
            });
            finding.violate(
                events.as_ref().map_or(&[], |events| events.as_slice()),
                format!("no order of the operations on {job} explains every answer"),
            );
        }
    }
}
