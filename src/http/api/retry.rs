//! `POST /work/retry`.

use std::collections::BTreeSet;

use crate::{
    http::{
        answer::{Failure, Reply, refused},
        call::{
            Call,
            steps::{self, JobActionCost, MultiEntryCall, StepPlan},
        },
        convert::{command, present::OperationResult},
    },
    node::{Consistency, ValueAtRevision},
    queue::{Action, Dependencies, JobId, Rejection, RequestId, RetryJobs, Rev, State},
    wire::{Done, Retried, RetriedJobs, RetryRequest, RetryResponse},
};

pub(super) async fn retry(mut call: Call) -> Result<Reply, Failure> {
    let request = RetryRequest::parse(&call.body_alone()?)?;
    let dependencies =
        if request.ignore_dependencies { Dependencies::Ignore } else { Dependencies::Await };
    let body = if request.dry_run {
        dry_run_of(&call, &request, dependencies).await?
    } else {
        retry_now(&call, request, dependencies).await?
    };
    let rev = body.rev;
    Ok(Reply::ok(&body).at(rev))
}

async fn retry_now(
    call: &Call,
    request: RetryRequest,
    dependencies: Dependencies,
) -> Result<RetryResponse, Failure> {
    let RetryRequest { which, fresh, from, request_id, .. } = request;
    let (done, rev) = match which.clone() {
        Retried::Job { work_id } if fresh || from.is_some() => {
            call.operate(request_id, Action::RetryFrom { job: work_id, from, dependencies }).await?
        }
        Retried::Job { work_id } if dependencies == Dependencies::Ignore => {
            call.operate(request_id, Action::RetryIgnoringDependencies(work_id)).await?
        }
        Retried::Job { work_id } => call.operate(request_id, Action::RetryJob(work_id)).await?,
        Retried::Jobs(jobs) => retry_jobs(call, command::retry_jobs(jobs), request_id).await?,
    };
    let (more, skipped) = left_after(call, which).await;
    Ok(RetryResponse {
        status: Done::Retried,
        count: done.jobs.len(),
        more,
        skipped,
        work_ids: done.jobs,
        dry_run: false,
        duplicate: done.duplicate,
        rev,
    })
}

/// Retries jobs of a queue. If they have very many dependencies, the call goes in steps. These name their jobs, because a job
/// of the first step may have failed again before the second.
async fn retry_jobs(
    call: &Call,
    retry: RetryJobs,
    request_id: Option<RequestId>,
) -> Result<(OperationResult, Rev), Failure> {
    let RetryJobs { queue, state, limit } = &retry;
    let mut steps = MultiEntryCall::new(
        call,
        request_id,
        &format!("retry {queue} {} {limit}", state.as_str()),
    )?;
    loop {
        let done: BTreeSet<&JobId> = steps.done().flat_map(|done| &done.jobs).collect();
        let looked = |state: &State| {
            let left = state.retriable(&retry).into_iter().filter(|job| !done.contains(job));
            // Before version 4, the log lacks the operation that ends a call in steps.
            let count =
                |job: &JobId| if state.version() < 4 { 0 } else { state.dependency_count(job) };
            let left = left.take((*limit as usize).saturating_sub(done.len())).map(|job| {
                let cost = JobActionCost { bytes: 0, dependencies: count(&job) };
                (Action::RetryJob(job), cost)
            });
            steps::cut(left)
        };
        let view = call.server.handle.read(Consistency::Linearizable, call.hold, looked).await;
        let view = view.map_err(|error| steps.failed(error.into()))?;
        let plan = StepPlan { whole: Action::RetryJobs(retry.clone()), steps: view.value };
        if let Some(done) = steps.carry_out(plan).await? {
            return Ok(done);
        }
    }
}

/// Whether another call could retry more jobs, or else how many it would skip. If that is unknown, the call must not fail,
/// because the retry is already done.
async fn left_after(call: &Call, which: Retried) -> (bool, Option<usize>) {
    let Retried::Jobs(jobs) = which else { return (false, None) };
    let looked = |state: &State| {
        let left = how_many(state, &jobs);
        let more = left > 0 && state.has_retriable(&command::retry_jobs(jobs));
        (more, (left > 0 && !more).then_some(left))
    };
    let view = call.server.handle.read(Consistency::Linearizable, call.hold, looked).await;
    view.map(|view| view.value).unwrap_or_default()
}

/// The number of the queue's jobs in the requested state.
fn how_many(state: &State, jobs: &RetriedJobs) -> usize {
    let counts = state.queue(&jobs.queue).map(|queue| queue.totals.by_status);
    let count = counts.and_then(|counts| counts.get(&jobs.state).copied()).unwrap_or(0);
    usize::try_from(count).unwrap_or(usize::MAX)
}

/// The response to a dry run. Proposes nothing.
async fn dry_run_of(
    call: &Call,
    request: &RetryRequest,
    dependencies: Dependencies,
) -> Result<RetryResponse, Failure> {
    let looked = |state: &State| jobs_to_retry(state, request, dependencies);
    let view = call.server.handle.read(Consistency::Linearizable, call.hold, looked).await?;
    let ValueAtRevision { value, rev } = view;
    let (work_ids, more) = value.map_err(|rejection| refused(rejection, rev))?;
    Ok(RetryResponse {
        status: Done::Retried,
        count: work_ids.len(),
        work_ids,
        dry_run: true,
        skipped: None,
        more,
        duplicate: false,
        rev,
    })
}

/// The jobs that a retry would affect, and whether the queue has more jobs in the same state.
fn jobs_to_retry(
    state: &State,
    request: &RetryRequest,
    dependencies: Dependencies,
) -> Result<(Vec<JobId>, bool), Rejection> {
    match &request.which {
        Retried::Job { work_id } => {
            state.can_retry(work_id, dependencies)?;
            state.can_forget(work_id, request.from.as_ref())?;
            Ok((vec![work_id.clone()], false))
        }
        Retried::Jobs(jobs) => {
            if state.queue(&jobs.queue).is_none() {
                return Err(Rejection::QueueNotFound { queue: jobs.queue.clone() });
            }
            let found = state.retriable(&command::retry_jobs(jobs.clone()));
            let is_more = how_many(state, jobs) > found.len();
            Ok((found, is_more))
        }
    }
}
