//! `/dead-letters`.

use state::{Action, DeadLettersView, LIMIT_MAX, Patch, Rev, SetDeadLetterLimits, State};
use wire::{DeadLettersResponse, ReadQuery, SetDeadLettersRequest};

use crate::{
    http::{
        call::{Call, consistency},
        reply::{Failure, Reply},
    },
    node::Consistency,
};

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
    call.operate(request.request_id, Action::SetDeadLetterLimits(bound)).await?;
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
    let unless_unlimited = |limit: u64| (limit != LIMIT_MAX).then_some(limit);
    let (max_jobs, max_bytes) =
        (unless_unlimited(bounds.jobs_max), unless_unlimited(bounds.bytes_max));
    DeadLettersResponse { max_jobs, max_bytes, jobs, bytes, dropped, rev }
}
