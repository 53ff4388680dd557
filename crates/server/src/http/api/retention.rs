//! `GET` and `PUT /retention`.

use state::{Action, RetentionView, SetRetention, State};
use wire::{ReadQuery, RetentionResponse, SetRetentionRequest};

use crate::{
    http::{
        call::{Call, consistency},
        reply::{Failure, Reply},
    },
    node::Consistency,
};

pub(super) async fn get(call: Call) -> Result<Reply, Failure> {
    let ReadQuery { freshness, .. } = ReadQuery::parse(call.query.as_deref())?;
    read_retention(&call, consistency(freshness)).await
}

pub(super) async fn set(mut call: Call) -> Result<Reply, Failure> {
    let SetRetentionRequest { retention_ms, shorten_ids, request_id } =
        SetRetentionRequest::parse(&call.body_alone()?)?;
    let set = SetRetention { retention_ms, shortens_ids: shorten_ids };
    call.operate(request_id, Action::SetRetention(set)).await?;
    read_retention(&call, Consistency::Linearizable).await
}

async fn read_retention(call: &Call, consistency: Consistency) -> Result<Reply, Failure> {
    let view = call.server.handle.read(consistency, call.hold, State::retention).await?;
    let RetentionView { retention_ms, id_retention_ms, tombstones, tombstone_bytes, .. } =
        view.value;
    let rev = view.rev;
    let response =
        RetentionResponse { retention_ms, id_retention_ms, tombstones, tombstone_bytes, rev };
    Ok(Reply::ok(&response).at(rev))
}
