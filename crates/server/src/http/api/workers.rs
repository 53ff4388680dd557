//! `GET /workers`, `GET /workers/{node_id}`, `POST /workers/{node_id}/drain`, `…/resume`, `POST /work/announce`.

use state::{Action, Announcement, Command, WorkerId};
use wire::{
    AnnounceRequest, AnnounceResponse, ApiError, Code, Done, Freshness, NamesQuery,
    OperationRequest, WorkerOperated, WorkerResponse, WorkersResponse,
};

use crate::{
    http::{
        call::{Call, consistency},
        convert::present::views,
        reply::{Failure, Reply},
    },
    node::{PollingWorker, ValueAtRevision},
};

pub(super) async fn list(call: Call) -> Result<Reply, Failure> {
    let query = NamesQuery::parse(call.query.as_deref(), WorkerId::parse)?;
    let (after, limit) = (query.after.as_ref(), query.limit as usize);
    let (ages, pollers) = (call.server.handle.ages(), pollers(&call, query.freshness).await);
    let looked = |state: &state::State| views::workers(state, after, limit, &ages, &pollers);
    let view = call.server.handle.read(consistency(query.freshness), call.hold, looked).await?;
    let (rev, (workers, next)) = (view.rev, view.value);
    let body = WorkersResponse { count: workers.len(), workers, next, rev };
    Ok(Reply::ok(&body).at(rev).seen(query.freshness))
}

pub(super) async fn get(call: Call) -> Result<Reply, Failure> {
    let id = call.named("node_id", WorkerId::parse)?;
    let freshness = Freshness::parse(call.query.as_deref())?;
    let (ages, pollers) = (call.server.handle.ages(), pollers(&call, freshness).await);
    let looked = |state: &state::State| views::worker(state, &id, &ages, &pollers);
    let view = call.server.handle.read(consistency(freshness), call.hold, looked).await?;
    let ValueAtRevision { value: Some(worker), rev } = view else {
        let error = ApiError::new(Code::NotFound, format!("There is no worker {id}."));
        let error = error.with("node_id", id.as_str());
        return Err(Failure { rev: Some(view.rev), ..error.into() });
    };
    Ok(Reply::ok(&WorkerResponse { worker, rev }).at(rev).seen(freshness))
}

/// The workers that ask for jobs, or did so before they got busy, through any voter.
async fn pollers(call: &Call, freshness: Freshness) -> Vec<PollingWorker> {
    call.server.handle.pollers_everywhere(consistency(freshness)).await
}

pub(super) async fn announce(mut call: Call) -> Result<Reply, Failure> {
    let AnnounceRequest { node_id, concurrency, stopped } =
        AnnounceRequest::parse(&call.body_alone()?)?;
    let worker = call.worker(node_id.clone());
    let announcement = Announcement { worker, concurrency, is_stopped: stopped };
    let rev = call.submit_one(Command::Announce(announcement)).await?.rev;
    Ok(Reply::ok(&AnnounceResponse { node_id, rev }).at(rev))
}

pub(super) async fn drain(call: Call) -> Result<Reply, Failure> {
    operate(call, Done::Draining, |worker| Action::DrainWorker { worker, is_draining: true }).await
}

pub(super) async fn resume(call: Call) -> Result<Reply, Failure> {
    operate(call, Done::Resumed, |worker| Action::DrainWorker { worker, is_draining: false }).await
}

async fn operate(
    mut call: Call,
    status: Done,
    action: fn(WorkerId) -> Action,
) -> Result<Reply, Failure> {
    let id = call.named("node_id", WorkerId::parse)?;
    let request = OperationRequest::parse(&call.body_alone()?)?;
    let (done, rev) = call.operate(request.request_id, action(id.clone())).await?;
    let body = WorkerOperated { status, node_id: id, duplicate: done.duplicate, rev };
    Ok(Reply::ok(&body).at(rev))
}
