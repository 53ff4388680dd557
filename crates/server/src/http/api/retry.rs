//! `POST /work/retry`.

use std::collections::BTreeSet;

use state::{
    Action, Dependencies, Discarded, JobId, Precondition, RecordName, RecordVersion, Rejection,
    RequestId, RetryJobs, RetrySearch, Rev, State, Version,
};
use tokio::task::yield_now;
use wire::{ApiError, Done, Retried, RetryRequest, RetryResponse};

use crate::{
    http::{
        call::{
            Call,
            steps::{self, JobActionCost, MultiEntryCall, StepPlan},
        },
        convert::{
            command,
            present::{
                OperationResult,
                path::{refused_repeat, refused_retry},
            },
        },
        reply::{Failure, Reply, refused},
    },
    node::{Consistency, Unavailable, ValueAtRevision},
};

pub(super) async fn retry(mut call: Call) -> Result<Reply, Failure> {
    let request = RetryRequest::parse(&call.body_alone()?)?;
    if let Retried::Jobs(jobs) = &request.which {
        call.filters_within(Some(&jobs.queue))?;
    }

    let dependencies =
        if request.ignore_dependencies { Dependencies::Ignore } else { Dependencies::Await };
    let body = if request.dry_run {
        dry_run_of(&call, &request, dependencies).await
    } else {
        retry_now(&mut call, request, dependencies).await
    };
    let body = body.map_err(|failure| without_dependency(&call, failure))?;
    let rev = body.rev;
    Ok(Reply::ok(&body).at(rev))
}

/// For a token with some queues, removes the id of a lost dependency from a refusal. Nobody may know its queue any more.
fn without_dependency(call: &Call, failure: Failure) -> Failure {
    let field = failure.error.details.get("field");
    if call.limits().is_none() || field.is_none_or(|field| field != "ignore_dependencies") {
        return failure;
    }

    let reason = "is required, because a dependency had expired or was a dead letter, and can't be retried any more";
    Failure { rev: failure.rev, ..ApiError::invalid("ignore_dependencies", reason).into() }
}

async fn retry_now(
    call: &mut Call,
    request: RetryRequest,
    dependencies: Dependencies,
) -> Result<RetryResponse, Failure> {
    if let Retried::Job { work_id } = &request.which {
        call.require_log_version(Version::OLDEST_SERVED).await?;
        let request_id = call.stored_request_id(&call.request_id(request.request_id.clone())?);
        let checked = check_job(call, work_id, &request, dependencies, Some(&request_id)).await?;
        // The job could run again and complete between the check and the retry.
        if !request.force {
            call.precondition = call.precondition.or(checked.value.map(Precondition::Has));
        }
    }

    let RetryRequest { which, fresh, from, only, request_id, .. } = request;
    let (done, rev) = match which.clone() {
        Retried::Job { work_id } if fresh || from.is_some() => {
            call.operate(request_id, Action::RetryFrom { job: work_id, from, dependencies }).await?
        }
        Retried::Job { work_id: job } if !only.is_empty() => {
            call.operate(request_id, Action::RetryOnly { job, names: only, dependencies }).await?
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

/// Retries jobs of a queue. If they, or the jobs that it skips, have very many dependencies, the call goes in steps. These name
/// their jobs, because a job of the first step may have failed again before the second.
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
        let found = find(call, &retry).await.map_err(|error| steps.failed(error.into()))?;
        let done: BTreeSet<&JobId> = steps.done().flat_map(|done| &done.jobs).collect();
        let left = found.jobs.into_iter().filter(|(job, _)| !done.contains(job));
        let left = left.take((*limit as usize).saturating_sub(done.len()));
        let mut cut = steps::cut(left.map(|(job, dependencies)| {
            (Action::RetryJob(job), JobActionCost { bytes: 0, dependencies })
        }));
        // A plan of one step would be proposed as a whole, and the rules would stop at the skipped jobs.
        if found.has_skipped_many && !cut[0].is_empty() {
            cut.push(Vec::new());
        }
        let plan = StepPlan { whole: Action::RetryJobs(retry.clone()), steps: cut };
        if let Some(done) = steps.execute_plan(plan).await? {
            return Ok(done);
        }
    }
}

/// Whether another call could retry more jobs, or else how many it would skip. If that is unknown, the call must not fail,
/// because the retry is already done.
async fn left_after(call: &Call, which: Retried) -> (bool, Option<usize>) {
    let Retried::Jobs(jobs) = which else { return (false, None) };
    let first = RetryJobs { limit: 1, ..command::retry_jobs(jobs) };
    let Ok(found) = find(call, &first).await else { return (false, None) };
    let more = found.is_full || !found.jobs.is_empty();
    (more, found.in_state.filter(|left| *left > 0 && !more))
}

/// The jobs that a retry of a queue would put back.
struct RetriableJobs {
    /// Each with the number of its dependencies.
    jobs: Vec<(JobId, usize)>,
    /// Whether the queue has no capacity for the next job.
    is_full: bool,
    /// Whether the search took more than one step.
    has_skipped_many: bool,
    /// The number of the queue's jobs in the requested state; `None` if the queue doesn't exist.
    in_state: Option<usize>,
    rev: Rev,
}

/// Searches in short reads, each of which begins after the last, until it has enough jobs or none is left.
async fn find(call: &Call, retry: &RetryJobs) -> Result<RetriableJobs, Unavailable> {
    let (mut search, mut has_skipped_many) = (RetrySearch::restricted(call.restriction()), false);
    loop {
        let consistency =
            if has_skipped_many { Consistency::Stale } else { Consistency::Linearizable };
        let looked = |state: &State| {
            state.search_retriable(retry, &mut search);
            search.next.is_none().then(|| (named(state, &search), count_retriable(state, retry)))
        };
        let ValueAtRevision { value, rev } =
            call.server.handle.read(consistency, call.hold, looked).await?;
        if let Some((jobs, in_state)) = value {
            let is_full = search.is_full;
            return Ok(RetriableJobs { jobs, is_full, has_skipped_many, in_state, rev });
        }
        has_skipped_many = true;
        yield_now().await;
    }
}

/// The ids of the jobs that were found, each with the number of its dependencies.
fn named(state: &State, search: &RetrySearch) -> Vec<(JobId, usize)> {
    let ids = search.jobs.iter().filter_map(|number| state.id_of(*number));
    ids.map(|job| (job.clone(), state.dependency_count(&job))).collect()
}

fn count_retriable(state: &State, retry: &RetryJobs) -> Option<usize> {
    let count = state.queue(&retry.queue)?.totals.by_status.get(&retry.state).copied().unwrap_or(0);
    Some(usize::try_from(count).unwrap_or(usize::MAX))
}

/// Checks that one job can be retried, and that this undoes no compensation and repeats no finished workflow by accident.
/// The repeat of an applied request passes. Returns the job's version.
async fn check_job(
    call: &Call,
    job: &JobId,
    request: &RetryRequest,
    dependencies: Dependencies,
    request_id: Option<&RequestId>,
) -> Result<ValueAtRevision<Option<RecordVersion>>, Failure> {
    let restriction = call.restriction();
    let action = if request.fresh || request.from.is_some() || !request.only.is_empty() {
        Action::RetryFrom { job: job.clone(), from: None, dependencies }
    } else {
        Action::RetryJob(job.clone())
    };

    let check = |state: &State| {
        if request_id.is_some_and(|id| state.remembers_operation(id)) {
            return Ok(None);
        }
        if let Some(queue_restriction) = &restriction {
            state.check_action_restriction(queue_restriction, &action)?;
        }
        if let Some(expected) = call.precondition.filter(|_| state.version() >= Version::TENTH.0) {
            state.check_precondition(&action, expected)?;
        }

        let discarded = if !request.only.is_empty() {
            state.check_retry_only(job, &request.only, dependencies)?;
            Some(Discarded::Only(&request.only))
        } else if request.fresh || request.from.is_some() {
            state.check_retry_from(job, dependencies)?;
            Some(Discarded::From(state.can_forget(job, request.from.as_ref())?))
        } else {
            state.can_retry(job, dependencies)?;
            None
        };

        if let Some(hazard) = state.retry_hazard(job) {
            return Ok(Some(refused_repeat(job, hazard)));
        }
        let outcome = discarded.and_then(|discarded| state.handled_outcome(job, discarded));
        Ok(outcome.map(|outcome| refused_retry(job, &outcome)))
    };
    let record = RecordName::Job(job.clone());
    let looked = |state: &State| (check(state), state.version_of(&record));
    let ValueAtRevision { value: (verdict, version), rev } =
        call.server.handle.read(Consistency::Linearizable, call.hold, looked).await?;

    match verdict.map_err(|rejection| refused(rejection, rev))? {
        Some(error) if !request.force => Err(Failure { rev: Some(rev), ..error.into() }),
        _ => Ok(ValueAtRevision { value: version, rev }),
    }
}

/// The response to a dry run. Proposes nothing.
async fn dry_run_of(
    call: &Call,
    request: &RetryRequest,
    dependencies: Dependencies,
) -> Result<RetryResponse, Failure> {
    let mut skipped = None;
    let (work_ids, more, rev) = match &request.which {
        Retried::Job { work_id } => {
            let rev = check_job(call, work_id, request, dependencies, None).await?.rev;
            (vec![work_id.clone()], false, rev)
        }
        Retried::Jobs(selection) => {
            let retry = command::retry_jobs(selection.clone());
            let RetriableJobs { jobs, in_state, is_full, rev, .. } = find(call, &retry).await?;
            let Some(in_state) = in_state else {
                return Err(refused(Rejection::QueueNotFound { queue: retry.queue }, rev));
            };
            let more = in_state > jobs.len();
            let is_whole = !is_full && jobs.len() < selection.limit as usize;
            skipped = (more && is_whole).then(|| in_state - jobs.len());
            (jobs.into_iter().map(|(job, _)| job).collect(), more, rev)
        }
    };
    Ok(RetryResponse {
        status: Done::Retried,
        count: work_ids.len(),
        work_ids,
        dry_run: true,
        skipped,
        more,
        duplicate: false,
        rev,
    })
}
