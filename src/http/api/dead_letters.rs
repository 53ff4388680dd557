//! `POST /work/discard` and `/dead-letters`.

use crate::{
    http::{
        answer::{Failure, Reply},
        call::{Call, consistency},
    },
    node::Consistency,
    queue::{
        Action, DeadLettersView, DiscardJobs, JobState, LIMIT_MAX, Patch, QueueName, Rev,
        SetDeadLetterLimits, State,
    },
    wire::{
        DeadLettersResponse, DiscardRequest, DiscardResponse, Discarded, ReadQuery,
        SetDeadLettersRequest,
    },
};

pub(super) async fn discard(mut call: Call) -> Result<Reply, Failure> {
    let DiscardRequest { which, request_id } = DiscardRequest::parse(&call.body_alone()?)?;
    let (queue, action) = match which {
        Discarded::Job { work_id } => (None, Action::DiscardJob(work_id)),
        Discarded::Jobs(jobs) => {
            let discard = DiscardJobs { queue: jobs.queue.clone(), limit: jobs.limit };
            (Some(jobs.queue), Action::DiscardJobs(discard))
        }
    };
    let (done, rev) = call.operate(request_id, action).await?;
    let more = match queue {
        Some(queue) => has_more(&call, queue).await,
        None => false,
    };
    let status = "discarded".to_owned();
    let (count, duplicate) = (done.count.unwrap_or_default(), done.duplicate);
    Ok(Reply::ok(&DiscardResponse { status, count, more, duplicate, rev }).at(rev))
}

/// Whether failed jobs are left. `false` if that is unknown: the deletion is already done, so the
/// call must not fail.
async fn has_more(call: &Call, queue: QueueName) -> bool {
    let failed = |state: &State| {
        let by_status = state.queue(&queue).map(|queue| queue.totals.by_status);
        by_status.is_some_and(|by_status| by_status.contains_key(&JobState::Failed))
    };
    let view = call.server.handle.read(Consistency::Linearizable, call.hold, failed).await;
    view.is_ok_and(|view| view.value)
}

pub(super) async fn get(call: Call) -> Result<Reply, Failure> {
    let ReadQuery { freshness, .. } = ReadQuery::parse(call.query.as_deref())?;
    let consistency = consistency(freshness);
    let view = call.server.handle.read(consistency, call.hold, State::dead_letters).await?;
    Ok(Reply::ok(&response(view.value, view.rev)).at(view.rev))
}

pub(super) async fn set(mut call: Call) -> Result<Reply, Failure> {
    let request = SetDeadLettersRequest::parse(&call.body_alone()?)?;
    let bound = SetDeadLetterLimits {
        jobs_max: new_limit(request.max_jobs),
        bytes_max: new_limit(request.max_bytes),
    };
    call.operate(request.request_id, Action::BoundDeadLetters(bound)).await?;
    let seen = State::dead_letters;
    let view = call.server.handle.read(Consistency::Linearizable, call.hold, seen).await?;
    Ok(Reply::ok(&response(view.value, view.rev)).at(view.rev))
}

/// A limit as the log has it. `None` keeps the current limit.
fn new_limit(setting: Patch<u64>) -> Option<u64> {
    match setting {
        Patch::Keep => None,
        Patch::Clear => Some(LIMIT_MAX),
        Patch::Set(limit) => Some(limit),
    }
}

fn response(view: DeadLettersView, rev: Rev) -> DeadLettersResponse {
    let DeadLettersView { bounds, jobs, bytes, dropped } = view;
    let shown = |limit: u64| (limit != LIMIT_MAX).then_some(limit);
    let (max_jobs, max_bytes) = (shown(bounds.jobs_max), shown(bounds.bytes_max));
    DeadLettersResponse { max_jobs, max_bytes, jobs, bytes, dropped, rev }
}
