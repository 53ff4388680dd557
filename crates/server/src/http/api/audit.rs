//! `GET /audit`: calls with which operators changed the cluster, and refused calls.

use std::sync::Arc;

use state::{AuditRecord, State, WallMs};
use wire::{AuditQuery, AuditResponse, AuditedCall};

use crate::http::{
    call::{OperatorCall, consistency},
    reply::{Failure, Reply},
};

pub(super) async fn list(OperatorCall(call): OperatorCall) -> Result<Reply, Failure> {
    let query = AuditQuery::parse(call.query.as_deref())?;
    let limit = usize::try_from(query.limit).expect("the range was checked");
    let since = WallMs(query.since_ms.unwrap_or(0));
    let looked = |state: &State| {
        let calls = state.audit().before(query.after.unwrap_or(u64::MAX));
        let calls = calls.filter(|(_, record)| record.at >= since);
        calls.take(limit + 1).map(|(number, record)| (number, Arc::clone(record))).collect()
    };
    let view = call.server.handle.read(consistency(query.freshness), call.hold, looked).await?;
    let records: Vec<_> = view.value;
    let page = records.iter().take(limit);
    let calls: Vec<_> = page.map(|(number, record)| present(*number, record)).collect();
    let next = calls.last().filter(|_| records.len() > limit).map(|last| last.number);
    let body = AuditResponse { count: calls.len(), calls, next, rev: view.rev };
    Ok(Reply::ok(&body).at(view.rev).seen(query.freshness))
}

/// A record as clients get it.
pub(super) fn present(number: u64, record: &AuditRecord) -> AuditedCall {
    let owned = |text: &Option<Box<str>>| text.as_deref().map(str::to_owned);
    let (method, path) = record.call.split_once(' ').unwrap_or(("", &record.call));
    let details = record.details.as_deref().and_then(|json| serde_json::from_str(json).ok());
    AuditedCall {
        number,
        at_ms: record.at.0,
        node_id: record.node.to_string(),
        caller: owned(&record.caller),
        from: record.from.to_string(),
        forwarded_for: owned(&record.forwarded_for),
        method: method.to_owned(),
        path: path.to_owned(),
        details: details.unwrap_or_default(),
        status: record.status,
        code: owned(&record.code),
        rev: record.rev,
        left_out: record.left_out,
    }
}
