//! `POST /work/claim`, `/work/claim_batch`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use state::{ClaimedJob, Command, LeaseRef, Outcome, Rev, Version};
use wire::{ClaimBatchResponse, ClaimKind, ClaimRequest, ClaimResponse, Done, Work};

use super::dependencies;
use crate::http::{
    call::Call,
    connection::{Activity, UndeliveredJobs},
    convert::{command, present},
    reply::{Failure, Reply, SingleOrBatch, accepted, refusal},
};

pub(super) async fn claim(call: Call) -> Result<Reply, Failure> {
    let got = claimed(call, ClaimKind::One).await?;
    let work = got.work.into_iter().next();
    let body = ClaimResponse { status: status(work.is_some()), work, rev: got.rev };
    Ok(got.delivery.attach_to(Reply::ok(&body).at(got.rev)))
}

pub(super) async fn claim_batch(call: Call) -> Result<Reply, Failure> {
    let got = claimed(call, ClaimKind::Batch).await?;
    let (count, items) = (got.work.len(), got.work);
    let body = ClaimBatchResponse { status: status(count > 0), count, items, rev: got.rev };
    Ok(got.delivery.attach_to(Reply::ok(&body).at(got.rev)))
}

fn status(is_something: bool) -> Done {
    if is_something { Done::Claimed } else { Done::NoWorkAvailable }
}

struct ClaimedJobs {
    work: Vec<Work>,
    rev: Rev,
    delivery: JobDeliveryGuard,
}

/// The granted jobs to release if the response can't be written, and the response's connection.
#[derive(Default)]
struct JobDeliveryGuard(Option<(Arc<Activity>, UndeliveredJobs)>);

impl JobDeliveryGuard {
    fn attach_to(self, response: Reply) -> Reply {
        match self.0 {
            Some((activity, grants)) => response.delivering(activity, grants),
            None => response,
        }
    }
}

async fn claimed(mut call: Call, kind: ClaimKind) -> Result<ClaimedJobs, Failure> {
    let mut request = ClaimRequest::parse(kind, &call.take_body(), call.query.as_deref())?;
    request.node_id = call.worker(request.node_id);
    let wait = Duration::from_millis(request.wait_ms.unwrap_or(0));
    if !wait.is_zero() {
        call.activity.pass_end();
    }
    let named = request.request_id.clone().or_else(|| call.idempotency_key.clone());
    let is_ours = named.is_none();
    let request_id = named.unwrap_or_else(|| call.fresh_request_id());
    let wants_dependencies = request.dependencies;
    let claim = command::claim(request, kind, request_id);
    call.require_log_version(Version::OLDEST_SERVED).await?;
    // Granted jobs are always sent, however much memory the response takes. So the memory limit is checked before the
    // claim.
    call.activity.check_capacity(call.caller.id())?;
    call.claims_within(&claim.with.claim.queues)?;
    let handle = call.server.handle.for_caller(call.caller.id());
    let outcome = if is_ours {
        handle.claim(claim, wait, call.hold).await?
    } else {
        handle.claim_named(claim, wait, call.hold).await?
    };
    let (claimed, rev) = accepted(outcome, SingleOrBatch::Alone, present::claimed)?;
    // From here on no granted job gets lost: clients that named the request repeat it, and for all others the jobs are
    // released.
    let grants = is_ours.then(|| UndeliveredJobs::new(handle.clone(), leases_of(&claimed)));
    let mut known = None;
    if wants_dependencies {
        known = Some(Box::pin(dependencies::dependencies_of_claimed(&call, &claimed)).await?);
    }
    let delivery = grants.map(|grants| (call.activity, grants));
    let mut work: Vec<Work> = claimed.into_iter().map(present::work).collect();
    if let Some(known) = known {
        dependencies::attach(&mut work, known);
    }
    Ok(ClaimedJobs { work, rev, delivery: JobDeliveryGuard(delivery) })
}

/// The next jobs of a worker that has ended others. They are released if the response can't be written.
#[derive(Default)]
pub(super) struct NextJobs {
    pub(super) work: Vec<Work>,
    /// The revision after the claim.
    pub(super) rev: Rev,
    delivery: JobDeliveryGuard,
}

impl NextJobs {
    /// Sends the jobs with this response.
    pub(super) fn attach_to(self, response: Reply) -> Reply {
        self.delivery.attach_to(response)
    }
}

/// Ends jobs, and claims the worker's next jobs. A claim that can't be made now gets no jobs: the end of a job is never
/// refused because of it.
pub(super) async fn end_and_claim(
    call: &Call,
    ends: Vec<Command>,
    mut next: ClaimRequest,
    kind: ClaimKind,
) -> Result<(Vec<Outcome>, NextJobs), Failure> {
    let handle = &call.server.handle;
    next.node_id = call.worker(next.node_id);
    let is_named = next.request_id.is_some();
    let request_id = next.request_id.clone().unwrap_or_else(|| call.fresh_request_id());
    let wants_dependencies = next.dependencies;
    let claim = command::claim(next, kind, request_id);
    call.claims_within(&claim.with.claim.queues)?;
    let can_claim = !call.server.rate_limits.is_used_up(&call.caller);
    if ends.is_empty() || !can_claim || call.activity.check_capacity(call.caller.id()).is_err() {
        return Ok((Box::pin(call.submit(ends)).await?, NextJobs::default()));
    }
    call.require_log_version(Version::OLDEST_SERVED).await?;
    let ends = call.restrict(ends)?;
    let ended = handle.end_and_claim(ends, claim, call.hold, is_named).await;
    let (outcomes, claimed, rev) = ended.map_err(|error| refusal(handle, error))?;
    if claimed.is_empty() {
        call.server.turns.record_idle_worker();
    }
    let grants = (!is_named).then(|| UndeliveredJobs::new(handle.clone(), leases_of(&claimed)));
    let known = if wants_dependencies && !claimed.is_empty() {
        Box::pin(dependencies::dependencies_of_claimed(call, &claimed)).await
    } else {
        Ok(BTreeMap::new())
    };
    let delivery = JobDeliveryGuard(grants.map(|grants| (Arc::clone(&call.activity), grants)));
    let Ok(known) = known else {
        // The jobs are ended, so the call must not fail. The worker claims again.
        return Ok((outcomes, NextJobs::default()));
    };
    let mut work: Vec<Work> = claimed.into_iter().map(present::work).collect();
    if wants_dependencies {
        dependencies::attach(&mut work, known);
    }
    Ok((outcomes, NextJobs { work, rev, delivery }))
}

fn leases_of(claimed: &[ClaimedJob]) -> Vec<LeaseRef> {
    let granted = claimed.iter().filter_map(|claimed| match claimed {
        ClaimedJob::Granted(grant) => Some(LeaseRef { job: grant.job.clone(), token: grant.token }),
        ClaimedJob::Lost { .. } => None,
    });
    granted.collect()
}
