//! `POST /work/claim`, `/work/claim_batch`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use state::{ClaimedJob, Command, LeaseRef, Outcome, RequestId, Rev, Version};
use wire::{ClaimBatchResponse, ClaimKind, ClaimRequest, ClaimResponse, Done, Work};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::dependencies;
use crate::{
    http::{
        call::Call,
        connection::{Activity, UndeliveredJobs},
        convert::{command, present},
        reply::{Failure, Reply, SingleOrBatch, accepted, refusal},
    },
    node::Unavailable,
};

pub(super) async fn claim(call: Call) -> Result<Reply, Failure> {
    let claimed = claim_jobs(call, ClaimKind::One).await?;
    let work = claimed.work.into_iter().next();
    let body = ClaimResponse { status: status(work.is_some()), work, rev: claimed.rev };
    Ok(claimed.delivery.attach_to(Reply::ok(&body).at(claimed.rev)))
}

pub(super) async fn claim_batch(call: Call) -> Result<Reply, Failure> {
    let claimed = claim_jobs(call, ClaimKind::Batch).await?;
    let count = claimed.work.len();
    let items = claimed.work;
    let body = ClaimBatchResponse { status: status(count > 0), count, items, rev: claimed.rev };
    Ok(claimed.delivery.attach_to(Reply::ok(&body).at(claimed.rev)))
}

fn status(has_jobs: bool) -> Done {
    if has_jobs { Done::Claimed } else { Done::NoWorkAvailable }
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

async fn claim_jobs(mut call: Call, kind: ClaimKind) -> Result<ClaimedJobs, Failure> {
    let mut request = ClaimRequest::parse(kind, &call.take_body(), call.query.as_deref())?;
    request.node_id = call.worker(request.node_id);
    let wait = Duration::from_millis(request.wait_ms.unwrap_or(0));
    if !wait.is_zero() {
        call.activity.pass_end();
    }

    let client_request_id = request.request_id.clone().or_else(|| call.idempotency_key.clone());
    let client_may_retry = client_request_id.is_some();
    let request_id = client_request_id.unwrap_or_else(|| call.fresh_request_id());
    let wants_dependencies = request.dependencies;
    let claim = command::claim(request, kind, request_id);

    call.require_log_version(Version::OLDEST_SERVED).await?;
    // Granted jobs are always sent, however much memory the response takes. So the memory limit is
    // checked before the claim.
    call.activity.check_capacity(call.caller.id())?;
    call.claims_within(&claim.with.claim.queues)?;

    let handle = call.server.handle.for_caller(call.caller.id());
    let outcome = if client_may_retry {
        handle.claim_named(claim, wait, call.hold).await?
    } else {
        handle.claim(claim, wait, call.hold).await?
    };
    let (claimed, rev) = accepted(outcome, SingleOrBatch::Alone, present::claimed)?;

    // From here on, no granted job gets lost. A client that chose the request id retries with it.
    // For any other client, the guard releases the jobs.
    let grants = if client_may_retry {
        None
    } else {
        Some(UndeliveredJobs::new(handle.clone(), leases_of(&claimed)))
    };
    let mut job_dependencies = None;
    if wants_dependencies {
        job_dependencies =
            Some(Box::pin(dependencies::dependencies_of_claimed(&call, &claimed)).await?);
    }

    let delivery = grants.map(|grants| (call.activity, grants));
    let mut work: Vec<Work> = claimed.into_iter().map(present::work).collect();
    if let Some(job_dependencies) = job_dependencies {
        dependencies::attach(&mut work, job_dependencies);
    }
    Ok(ClaimedJobs { work, rev, delivery: JobDeliveryGuard(delivery) })
}

/// The claim in a request that ends jobs.
pub(super) struct NextClaim {
    request: Box<ClaimRequest>,
    request_id: RequestId,
}

impl NextClaim {
    /// Unless the claim has a request id, only a repeat of the same `verb` and `body` gets the same
    /// one. The body has fencing tokens, so no call for other attempts equals it.
    pub(super) fn new(request: Box<ClaimRequest>, verb: &str, body: &[u8]) -> Self {
        let request_id = request.request_id.clone().unwrap_or_else(|| {
            let hash = xxh3_64_with_seed(body, xxh3_64(verb.as_bytes()));
            RequestId::parse(&format!("next:{hash:x}")).expect("hex digits are a name")
        });
        Self { request, request_id }
    }
}

/// The next jobs of a worker that has ended others.
#[derive(Default)]
pub(super) struct NextJobs {
    pub(super) work: Vec<Work>,
    /// The revision after the claim.
    pub(super) rev: Rev,
}

/// Ends jobs, and claims the worker's next jobs. A claim that can't be made now gets no jobs: the
/// end of a job is never refused because of it.
///
/// A worker that gets no response repeats the call, and then gets the same jobs. So they stay
/// leased even if the response can't be written.
pub(super) async fn end_and_claim(
    call: &Call,
    ends: Vec<Command>,
    next: NextClaim,
    kind: ClaimKind,
) -> Result<(Vec<Outcome>, NextJobs), Failure> {
    let handle = &call.server.handle;
    let NextClaim { mut request, request_id } = next;
    request.node_id = call.worker(request.node_id);
    let has_request_id = request.request_id.is_some();
    let wants_dependencies = request.dependencies;
    let claim = command::claim(*request, kind, request_id);
    call.claims_within(&claim.with.claim.queues)?;

    let can_claim = !call.server.rate_limits.is_used_up(&call.caller);
    if ends.is_empty() || !can_claim || call.activity.check_capacity(call.caller.id()).is_err() {
        return Ok((Box::pin(call.submit(ends)).await?, NextJobs::default()));
    }

    call.require_log_version(Version::OLDEST_SERVED).await?;
    let ends = call.restrict(ends)?;
    let ended = handle.end_and_claim(ends, claim, call.hold).await;
    let (outcomes, mut claimed, rev) = ended.map_err(|error| refusal(handle, error))?;
    if !has_request_id {
        // Only a worker that names its claims expects to hear of lost jobs.
        claimed.retain(|job| matches!(job, ClaimedJob::Granted(_)));
    }
    if claimed.is_empty() {
        call.server.turns.record_idle_worker();
    }

    let job_dependencies = if wants_dependencies && !claimed.is_empty() {
        Box::pin(dependencies::dependencies_of_claimed(call, &claimed)).await
    } else {
        Ok(BTreeMap::new())
    };
    let Ok(job_dependencies) = job_dependencies else {
        if !has_request_id {
            // Only a repeat of this call can get the claimed jobs.
            return Err(refusal(handle, Unavailable::OutcomeUnknown));
        }
        // The jobs are ended, so the call must not fail. The worker claims again with its id.
        return Ok((outcomes, NextJobs::default()));
    };

    let mut work: Vec<Work> = claimed.into_iter().map(present::work).collect();
    if wants_dependencies {
        dependencies::attach(&mut work, job_dependencies);
    }
    Ok((outcomes, NextJobs { work, rev }))
}

fn leases_of(claimed: &[ClaimedJob]) -> Vec<LeaseRef> {
    let granted = claimed.iter().filter_map(|claimed| match claimed {
        ClaimedJob::Granted(grant) => Some(LeaseRef { job: grant.job.clone(), token: grant.token }),
        ClaimedJob::Lost { .. } => None,
    });
    granted.collect()
}
