//! `GET /queues`, `GET|PUT|DELETE /queues/{name}`, `GET /queues/{name}/shares`, `POST /queues/{name}/pause`, `…/resume`, `…/purge`.

use hyper::StatusCode;
use state::{
    Action, ClockMs, Command, NAME_DEFAULT, Operation, QueueName, Rejection, RequestId, ShareName,
    Version,
};
use wire::{
    Code, Done, Freshness, LimitedShare, NamesQuery, OperationRequest, PauseQueueRequest, Queue,
    QueueOperated, QueueResponse, QueuesResponse, ResumeQueueRequest, SetQueueRequest,
    SetQueueResponse, SharesResponse,
};

use crate::{
    http::{
        call::{Call, consistency},
        convert::{
            command,
            present::{OperationResult, views},
        },
        reply::{Failure, Reply, refused},
    },
    node::{Consistency, Unavailable, ValueAtRevision},
};

pub(super) async fn list(call: Call) -> Result<Reply, Failure> {
    let query = NamesQuery::parse(call.query.as_deref(), QueueName::parse)?;
    let (after, limit) = (query.after.as_ref(), query.limit as usize);
    let ages = call.server.handle.ages();
    let restriction = call.restriction();
    let looked =
        |state: &state::State| views::queues(state, restriction.as_ref(), after, limit, &ages);
    let view = call.server.handle.read(consistency(query.freshness), call.hold, looked).await?;
    let (rev, (queues, next)) = (view.rev, view.value);
    let queues: Vec<Queue> = queues.into_iter().map(|queue| redact_queue(&call, queue)).collect();
    let body = QueuesResponse { count: queues.len(), queues, next, rev };
    Ok(Reply::ok(&body).at(rev).seen(query.freshness))
}

pub(super) async fn get(call: Call) -> Result<Reply, Failure> {
    let name = call.own_queue()?;
    let freshness = Freshness::parse(call.query.as_deref())?;
    let ages = call.server.handle.ages();
    let record = state::RecordName::Queue(name.clone());
    let looked =
        |state: &state::State| (views::queue(state, &name, &ages), state.version_of(&record));
    let view = call.server.handle.read(consistency(freshness), call.hold, looked).await?;
    let ValueAtRevision { value: (Some(queue), version), rev } = view else {
        return Err(refused(Rejection::QueueNotFound { queue: name }, view.rev));
    };
    let queue = redact_queue(&call, queue);
    Ok(Reply::ok(&QueueResponse { queue, rev }).at(rev).seen(freshness).with_version(version))
}

/// A queue as the caller gets it: without the name of another token's queue.
fn redact_queue(call: &Call, mut queue: Queue) -> Queue {
    queue.dead_letters_to.take_if(|other| !call.may_see_queue(Some(other)));
    queue
}

pub(super) async fn shares(call: Call) -> Result<Reply, Failure> {
    let name = call.own_queue()?;
    let NamesQuery { limit, after, freshness } =
        NamesQuery::parse(call.query.as_deref(), ShareName::parse)?;
    let (handle, limit) = (&call.server.handle, limit as usize);
    let wall_ms = handle.wall_ms();
    let looked = |state: &state::State| {
        // The cluster clock stands still between entries.
        let now = state.clock().0 + wall_ms.saturating_sub(state.wall().0);
        let left_ms = |end: Option<ClockMs>| end.map(|end| end.0.saturating_sub(now));
        let shares =
            state.limited_shares(&name, after.as_ref()).take(limit + 1).map(|limited_share| {
                LimitedShare {
                    share: limited_share.share,
                    paused_for_ms: left_ms(limited_share.paused_until),
                    rate_resets_in_ms: left_ms(limited_share.rate_until),
                    max_leased: limited_share.max_leased,
                }
            });
        state.queue(&name).map(|_| shares.collect())
    };
    let ValueAtRevision { value, rev } =
        handle.read(consistency(freshness), call.hold, looked).await?;
    let shares = value.ok_or_else(|| refused(Rejection::QueueNotFound { queue: name }, rev))?;
    let (shares, next) = views::page(shares, limit, |limited_share| &limited_share.share);
    Ok(Reply::ok(&SharesResponse { count: shares.len(), shares, next, rev })
        .at(rev)
        .seen(freshness))
}

pub(super) async fn set(mut call: Call) -> Result<Reply, Failure> {
    let name = call.own_queue()?;
    let mut request = SetQueueRequest::parse(&call.body_alone()?)?;
    let request_id = request.request_id.take();
    let action = command::set_queue(name.clone(), &request);
    if matches!(action, Action::ConfigureQueueWithPeriod(..)) {
        call.require_log_version(Version::TENTH).await?;
    }
    let (OperationResult { is_new, duplicate, .. }, _) = call.operate(request_id, action).await?;
    let ages = call.server.handle.ages();
    let looked = |state: &state::State| views::queue(state, &name, &ages);
    let view = call.server.handle.read(Consistency::Linearizable, call.hold, looked).await;
    // The change is already applied, so if the read fails, the error "certainly not applied" would be
    // wrong.
    let ValueAtRevision { value: queue, rev } = view.map_err(|_| Unavailable::OutcomeUnknown)?;
    let body = SetQueueResponse {
        status: if is_new { Done::Created } else { Done::Updated },
        queue: redact_queue(&call, queue.unwrap_or_else(|| views::no_queue(name))),
        duplicate,
        rev,
    };
    let has_created = is_new && !duplicate;
    let status = if has_created { StatusCode::CREATED } else { StatusCode::OK };
    Ok(Reply::ok(&body).with_status(status).at(rev))
}

pub(super) async fn pause(mut call: Call) -> Result<Reply, Failure> {
    let name = call.own_queue()?;
    let request = PauseQueueRequest::parse(&call.body_alone()?)?;
    let action = match (request.share, request.for_ms) {
        (Some(share), Some(ms)) => Action::PauseShare { queue: name.clone(), share, ms },
        (None, Some(ms)) => {
            call.require_log_version(Version::TENTH).await?;
            Action::PauseQueueFor { queue: name.clone(), ms }
        }
        (_, None) => Action::PauseQueue { queue: name.clone(), is_paused: true },
    };
    let pause =
        || respond(&call, name.clone(), Done::Paused, request.request_id.clone(), action.clone());
    match pause().await {
        Err(failure) if failure.error.code == Code::NotFound && has_worker(&call, &name).await => {
            // The queue's first add decides whether it is private.
            let action = Action::CreateProvisionalQueue(name.clone());
            let create = Operation { request_id: call.fresh_request_id(), action };
            call.submit_one(Command::Operate(create)).await?;
            pause().await
        }
        paused => paused,
    }
}

/// Whether a worker asks for the jobs of a queue. Then its name is no typo, even if the queue has had no job yet.
async fn has_worker(call: &Call, queue: &QueueName) -> bool {
    let workers = call.server.handle.pollers_everywhere(Consistency::Linearizable).await;
    workers.iter().any(|polling_worker| {
        polling_worker.queues.contains(queue)
            || polling_worker.queues.is_empty() && queue.as_str() == NAME_DEFAULT
    })
}

pub(super) async fn resume(mut call: Call) -> Result<Reply, Failure> {
    let name = call.own_queue()?;
    let request = ResumeQueueRequest::parse(&call.body_alone()?)?;
    let action = match request.share {
        Some(share) => Action::PauseShare { queue: name.clone(), share, ms: 0 },
        None => Action::PauseQueue { queue: name.clone(), is_paused: false },
    };
    respond(&call, name, Done::Resumed, request.request_id, action).await
}

pub(super) async fn purge(call: Call) -> Result<Reply, Failure> {
    operate(call, Done::Purged, Action::PurgeQueue).await
}

pub(super) async fn delete(call: Call) -> Result<Reply, Failure> {
    operate(call, Done::Deleted, Action::DeleteQueue).await
}

async fn operate(
    mut call: Call,
    status: Done,
    action: fn(QueueName) -> Action,
) -> Result<Reply, Failure> {
    let name = call.own_queue()?;
    let request = OperationRequest::parse(&call.body_alone()?)?;
    respond(&call, name.clone(), status, request.request_id, action(name)).await
}

/// Applies an action on a queue, and responds with its result.
async fn respond(
    call: &Call,
    queue: QueueName,
    status: Done,
    request_id: Option<RequestId>,
    action: Action,
) -> Result<Reply, Failure> {
    let share = match &action {
        Action::PauseShare { share, .. } => Some(share.clone()),
        _ => None,
    };
    let (OperationResult { count, duplicate, .. }, rev) = call.operate(request_id, action).await?;
    Ok(Reply::ok(&QueueOperated { status, queue, share, count, duplicate, rev }).at(rev))
}
