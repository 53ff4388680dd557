//! The output of jobs: `POST /work/logs`, and `GET` and `DELETE /work/logs/{work_id}`.

use std::{collections::BTreeMap, time::Duration};

use state::{AttemptOrigin, AttemptView, JobId, JobOrTombstone, JobState, JobView, Rev, State};
use tokio::time::timeout;
use wire::{
    ApiError, Code, DeleteLogsResponse, Freshness, Item, LogAttempt, LogGap, LogItem, LogPiece,
    LogPosition, LogReceipt, LogStatus, LogsQuery, LogsResponse, WriteLogsRequest,
    WriteLogsResponse,
};

use crate::{
    http::{
        call::{Call, no_job},
        reply::{Failure, Reply},
    },
    node::{
        Consistency, DropReason, LogCopies, LogHeader, LogWrite, PageStart, StoredLog,
        ValueAtRevision,
    },
};

/// How long a write waits for this server to learn of its tokens. The worker then tries another server.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a read waits for the leader, before it uses this server's copy of the job.
const FRESHNESS_TIMEOUT: Duration = Duration::from_millis(200);
/// For this long after the end of an attempt, its worker may still be sending output, ms.
const LATE_OUTPUT_MS: u64 = 3000;

pub(super) async fn write(mut call: Call) -> Result<Reply, Failure> {
    let WriteLogsRequest { items } = WriteLogsRequest::parse(&call.body_alone()?)?;
    let (handle, logs) = (&call.server.handle, call.server.handle.logs());
    let (newest, rev) = (items.iter().map(|item| item.token.0).max(), handle.rev());
    let consistency =
        if newest > Some(rev.0) { Consistency::Linearizable } else { Consistency::Stale };
    let origins = |state: &State| -> Vec<_> {
        items.iter().map(|item| state.attempt_origin(&item.work_id, item.token)).collect()
    };
    let ValueAtRevision { value: origins, rev } =
        handle.read(consistency, call.hold.min(CATCH_UP_TIMEOUT), origins).await?;
    let (mut writes, mut checked) = (Vec::new(), Vec::new());
    for (item, origin) in items.into_iter().zip(origins) {
        let bytes = item.text.len();
        let write = checked_write(&call, item, origin);
        let cost = write.as_ref().map_or(bytes as u64, LogWrite::cost_bytes);
        let is_allowed = call.server.rate_limits.take_logs(&call.caller, cost);
        checked.push(write.map(|write| {
            writes.extend(is_allowed.then_some(write));
            (is_allowed, bytes)
        }));
    }
    let mut results = logs.write(writes).await.into_iter();
    let items = checked.into_iter().map(|checked| {
        let (is_allowed, bytes) = match checked {
            Ok(checked) => checked,
            Err(error) => return Item::Refused(error),
        };
        let result = if is_allowed { results.next() } else { None };
        let reason = result.unwrap_or(Err(DropReason::TokenRate)).err();
        logs.count_dropped(reason.map_or(0, |_| bytes));
        let status = reason.map_or(LogStatus::Stored, |_| LogStatus::Dropped);
        Item::Done(LogReceipt { status, reason: reason.map(|reason| reason.to_string()) })
    });
    Ok(Reply::ok(&WriteLogsResponse { items: items.collect(), rev }).at(rev))
}

/// Checks that the job has or had the item's token, in a queue of the caller.
fn checked_write(
    call: &Call,
    item: LogItem,
    origin: Option<AttemptOrigin>,
) -> Result<LogWrite, ApiError> {
    let LogItem { work_id: job, token, offset, text, last } = item;
    let Some(AttemptOrigin { number, added_at, state, queue, attempt }) =
        origin.filter(|origin| call.may_see_queue(Some(&origin.queue)))
    else {
        return Err(no_job(&job));
    };
    let Some(AttemptView { attempt, worker, claimed_at, .. }) = attempt else {
        let error = format!("No recent attempt of job {job} has this token.");
        let error = ApiError::new(Code::StaleToken, error).with("work_id", job.as_str());
        return Err(error.with("state", state.as_str()));
    };
    let header = LogHeader { job, number, added_at, queue, token, attempt, worker, claimed_at };
    Ok(LogWrite { header, offset, text: text.into(), is_last: last })
}

pub(super) async fn get(call: Call) -> Result<Reply, Failure> {
    let work_id = call.named("work_id", JobId::parse)?;
    let LogsQuery { token, offset, tail_bytes } = LogsQuery::parse(call.query.as_deref())?;
    let VisibleJob { state, history, mut copies, rev, freshness, .. } =
        find(&call, &work_id).await?;
    if state.is_none() && copies.merged().is_empty() {
        if copies.may_lack_all() {
            let servers = copies.unreachable.join(", ");
            let error = format!(
                "There is no job {work_id}. Its output may be on servers that don't respond: {servers}."
            );
            return Err(ApiError::new(Code::NotReady, error).with("retry_after_ms", 1000).into());
        }
        return Err(Failure { rev: Some(rev), ..no_job(&work_id).into() });
    }
    let attempts = attempts(history, copies.merged(), call.server.handle.wall_ms());
    let start = tail_bytes.map_or(PageStart::Offset(offset.unwrap_or(0)), PageStart::Tail);
    let page = call.server.handle.logs().read(&mut copies, token, start).await;
    let pieces =
        page.pieces.into_iter().map(|(token, offset, text)| LogPiece { token, offset, text });
    let gaps = page.gaps.into_iter();
    let gaps = gaps.map(|(token, gaps)| LogGap {
        token,
        offset: gaps.start,
        bytes: gaps.end - gaps.start,
    });
    let body = LogsResponse {
        work_id,
        state,
        attempts,
        pieces: pieces.collect(),
        gaps: gaps.collect(),
        unreachable: copies.unreachable,
        next: page.next.map(|(token, offset)| LogPosition { token, offset }),
        rev,
    };
    Ok(Reply::ok(&body).at(rev).seen(freshness))
}

pub(super) async fn delete(call: Call) -> Result<Reply, Failure> {
    let work_id = call.named("work_id", JobId::parse)?;
    call.no_query()?;
    let VisibleJob { state, copies, is_whole, rev, .. } = find(&call, &work_id).await?;
    let unreachable = if state.is_none() && copies.merged().is_empty() {
        // A server that is down may have the only copy.
        if copies.unreachable.is_empty() {
            return Err(Failure { rev: Some(rev), ..no_job(&work_id).into() });
        }
        copies.unreachable
    } else if call.may_see_queue(None) {
        call.server.handle.logs().delete(&work_id).await
    } else if is_whole || copies.merged().is_empty() {
        call.server.handle.logs().delete_listed(copies).await
    } else {
        let error = "The job has moved to a queue that your access token isn't for.";
        return Err(ApiError::new(Code::Forbidden, error).with("field", "queue").into());
    };
    let body = DeleteLogsResponse { status: "deleted".to_owned(), work_id, unreachable, rev };
    Ok(Reply::ok(&body).at(rev))
}

/// The newest job with an id and its output, as far as the caller may see them.
struct VisibleJob {
    state: Option<JobState>,
    history: Vec<AttemptView>,
    copies: LogCopies,
    /// Whether the caller may see the job, if it still exists, and all of its output.
    is_whole: bool,
    rev: Rev,
    freshness: Freshness,
}

async fn find(call: &Call, id: &JobId) -> Result<VisibleJob, Failure> {
    let handle = &call.server.handle;
    let read = |consistency| handle.read(consistency, call.hold, |state| state.job(id));
    if let Ok(Ok(job)) = timeout(FRESHNESS_TIMEOUT, read(Consistency::Linearizable)).await {
        return Ok(with_copies(call, id, job, Freshness::Linearizable).await);
    }
    let found = with_copies(call, id, read(Consistency::Stale).await?, Freshness::Stale).await;
    if found.state.is_some() || !found.copies.merged().is_empty() {
        return Ok(found);
    }
    // Only the leader can confirm that there is no such job.
    Ok(with_copies(call, id, read(Consistency::Linearizable).await?, Freshness::Linearizable).await)
}

async fn with_copies(
    call: &Call,
    id: &JobId,
    job: ValueAtRevision<Option<JobOrTombstone>>,
    freshness: Freshness,
) -> VisibleJob {
    let mut copies = call.server.handle.logs().list(id).await;
    if !matches!(job.value, Some(JobOrTombstone::Job(_))) {
        // The stores delete the output of an erased job a moment later.
        let erased = call.server.handle.logs().erased();
        copies.retain(|header| !erased.contains(header.number));
    }
    let mut newest = copies.merged().iter().map(|log| log.header.generation()).max();
    if newest.is_some() && !matches!(job.value, Some(JobOrTombstone::Job(_))) {
        // A later job with this id may have left no output.
        let archived = call.server.handle.archived(id).await.ok().flatten();
        newest = newest.max(archived.map(|job| (job.added_at, job.number)));
    }
    let (state, queue, history, generation) = match job.value {
        Some(JobOrTombstone::Job(job)) => {
            let JobView { state, queue, attempts, added_at, number, .. } = *job;
            (Some(state), Some(queue), attempts, Some((added_at, number)))
        }
        // A tombstone doesn't name its generation, so the stored output may be an earlier job's. Its headers decide who sees it.
        Some(JobOrTombstone::Tombstone(tombstone)) => {
            (Some(tombstone.state), tombstone.queue, Vec::new(), tombstone.token.and(newest))
        }
        None => (None, None, Vec::new(), newest),
    };
    let sees_job = call.may_see_queue(queue.as_ref());
    let sees_all = sees_job && !history.is_empty();
    copies.retain(|header| Some(header.generation()) == generation);
    let stored = copies.merged().len();
    copies.retain(|header| sees_all || call.may_see_queue(Some(&header.queue)));
    VisibleJob {
        state: state.filter(|_| sees_job),
        history: if sees_job { history } else { Vec::new() },
        is_whole: copies.merged().len() == stored && (sees_job || state.is_none()),
        copies,
        rev: job.rev,
        freshness,
    }
}

/// The attempts of a job's history, and those that only its output still has.
fn attempts(history: Vec<AttemptView>, logs: Vec<StoredLog>, now_ms: u64) -> Vec<LogAttempt> {
    let mut attempts = BTreeMap::new();
    for AttemptView { attempt, token, worker: node_id, claimed_at, ended_at, end, .. } in history {
        let live = ended_at.is_none_or(|ended| ended.0.abs_diff(now_ms) < LATE_OUTPUT_MS);
        let claimed_at_ms = claimed_at.0;
        attempts.insert(
            token,
            LogAttempt { attempt, token, node_id, claimed_at_ms, end, bytes: 0, live },
        );
    }
    for StoredLog { header, ranges, end } in logs {
        let LogHeader { attempt, token, worker: node_id, claimed_at, .. } = header;
        let claimed_at_ms = claimed_at.0;
        let only_stored =
            LogAttempt { attempt, token, node_id, claimed_at_ms, end: None, bytes: 0, live: false };
        let attempt = attempts.entry(token).or_insert(only_stored);
        attempt.bytes = ranges.last().map_or(0, |range| range.end);
        let is_complete = matches!(&ranges[..], [all] if all.start == 0 && Some(all.end) == end);
        attempt.live &= !is_complete || attempt.end.is_none();
    }
    attempts.into_values().collect()
}
