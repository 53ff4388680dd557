//! Child jobs and batches: `POST /work/children`, `GET /work/children/{work_id}`, and the value of a set's wait.

use state::{
    AddChildren, Command, CommandReply, Inheritance, JobId, LeaseRef, NAME_DEFAULT, QueueName,
    RowView, SET_RESULT_BYTES_MAX, SetOwner, SetView, State, StepName, Token,
};
use wire::{
    AddChildrenRequest, AddChildrenResponse, ApiError, ChildRow, ChildState, ChildrenQuery,
    ChildrenResponse, ChildrenValue, Code, Freshness, SET_NAME_DEFAULT,
};

use super::saved;
use crate::{
    http::{
        call::{
            Call, no_job,
            scopes::{ADD, CLAIM, READ},
        },
        convert::{command, present::results},
        reply::{Failure, Reply, SingleOrBatch, accepted, refused},
    },
    node::{Consistency, Unavailable, ValueAtRevision},
};

/// The default `limit`.
const LIMIT_DEFAULT: u32 = 100;
/// The most rows that one request searches. Writes wait meanwhile.
const ROWS_SEARCHED: u32 = 20_000;
/// A page ends with the row that takes its results beyond this size, bytes.
const PAGE_BYTES: usize = 4 << 20;
/// The value of a wait has all rows if they take at most this many bytes, each with about [`ROW_BYTES`] beside its outcome.
const INLINE_BYTES: usize = 1024;
const ROW_BYTES: usize = 100;

pub(super) async fn add(mut call: Call) -> Result<Reply, Failure> {
    let AddChildrenRequest { work_id, token, name, total, digest, offset, items, queue } =
        AddChildrenRequest::parse(&call.body_alone()?)?;
    call.caller.require_scope(if token.is_some() { CLAIM } else { ADD })?;
    let name =
        name.unwrap_or_else(|| StepName::parse(SET_NAME_DEFAULT).expect("the constant is a name"));
    let queue =
        || queue.unwrap_or_else(|| QueueName::parse(NAME_DEFAULT).expect("the constant is a name"));
    let jobs = items.into_iter().map(|item| call.new_job(item, 0, None));
    let mut page = AddChildren {
        parent: work_id.clone(),
        owner: token.map_or_else(|| SetOwner::Batch(queue()), SetOwner::Lease),
        name: name.clone(),
        total,
        digest: digest.map(Into::into),
        offset,
        add: command::with_conditions(jobs.collect::<Result<_, _>>()?),
    };
    if let Some(token) = token {
        inheritance(&call, &work_id, token).await?.apply_to(&mut page.add);
    }

    // A full queue would have the same items replicated again and again. With one too many, the rules still see a partial page.
    let capacity = |state: &State| state.page_capacity(&page);
    let capacity = call.server.handle.read(Consistency::Stale, call.hold, capacity).await;
    if let Some(capacity) = capacity.ok().and_then(|read| read.value) {
        page.add.jobs.truncate(capacity + 1);
        page.add.conditions.truncate(capacity + 1);
    }
    let outcome = call.submit_one(Command::AddChildren(Box::new(page))).await?;
    let (reply, rev) = match (accepted(outcome, SingleOrBatch::Batch("items"), Some), token) {
        (Err(failure), Some(token)) if failure.error.code == Code::PayloadTooLarge => {
            return saved::fail_job(&call, LeaseRef { job: work_id, token }, *failure.error).await;
        }
        (Err(failure), _)
            if failure.error.code == Code::IdConflict
                && failure.error.details.contains_key("index") =>
        {
            let error = format!(
                "The id {work_id} is taken by another job or batch; use another `work_id`."
            );
            let error = ApiError::new(Code::IdConflict, error).with("field", "work_id");
            return Err(Failure {
                rev: failure.rev,
                ..error.with("work_id", work_id.as_str()).into()
            });
        }
        (result, _) => result?,
    };
    let CommandReply::ChildrenAdded { total, added, digest, .. } = reply else {
        return Err(Unavailable::OutcomeUnknown.into());
    };
    let digest = digest.as_deref().map(str::to_owned);
    Ok(Reply::ok(&AddChildrenResponse { work_id, name, total, added, digest, rev }).at(rev))
}

/// What the children of a leased job inherit. That can't change during the lease, so any replica that has the grant knows it.
async fn inheritance(call: &Call, parent: &JobId, token: Token) -> Result<Inheritance, Failure> {
    let handle = &call.server.handle;
    let has_grant = handle.rev().0 >= token.0;
    let consistency = if has_grant { Consistency::Stale } else { Consistency::Linearizable };
    Ok(handle.read(consistency, call.hold, |state| state.inheritance(parent)).await?.value)
}

pub(super) async fn list(call: Call) -> Result<Reply, Failure> {
    let work_id = call.named("work_id", JobId::parse)?;
    let query = ChildrenQuery::parse(call.query.as_deref())?;
    if query.token.is_none() {
        call.caller.require_scope(READ)?;
    }
    let look = |state: &State| {
        state.outline(&work_id).filter(|job| call.may_see_queue(job.queue.as_ref()))?;
        let lease = query.token.map(|token| LeaseRef { job: work_id.clone(), token });
        Some(lease.map_or(Ok(()), |lease| state.check_lease(&lease)).map(|()| {
            let set = state.children(&work_id)?.set(query.name.as_ref())?;
            Some((
                set.name.clone(),
                set.counts,
                set.digest.map(str::to_owned),
                page(&call, &set, &query),
            ))
        }))
    };
    let ValueAtRevision { value, rev } =
        call.server.handle.read(Consistency::Linearizable, call.hold, look).await?;
    let missing = |error: ApiError| Failure { rev: Some(rev), ..error.into() };
    let set = value
        .ok_or_else(|| missing(no_job(&work_id)))?
        .map_err(|rejection| refused(rejection, rev))?;
    let (name, counts, digest, (rows, next)) =
        set.ok_or_else(|| missing(no_set(&work_id, query.name.as_ref())))?;
    let items = rows.into_iter().map(row).collect();
    let body = ChildrenResponse { work_id, name, counts: counts.into(), digest, items, next, rev };
    Ok(Reply::ok(&body).at(rev).seen(Freshness::Linearizable))
}

fn no_set(id: &JobId, name: Option<&StepName>) -> ApiError {
    let named = name.map_or_else(String::new, |name| format!(" named {name}"));
    let error = format!(
        "Job {id} has no children{named}. A job drops them when it completes or restarts, and a batch when it is removed after \
         its retention. The tag `quorate.parent={id}` finds those that are left."
    );
    ApiError::new(Code::NotFound, error).with("work_id", id.as_str())
}

/// The rows that a query asks for, and the index to continue after.
fn page(call: &Call, set: &SetView<'_>, query: &ChildrenQuery) -> (Vec<RowView>, Option<u32>) {
    let is_wanted = |end| query.states.is_empty() || query.states.contains(&ChildState::from(end));
    if !ChildState::ALL
        .iter()
        .any(|state| is_wanted(state.end()) && set.counts.count_for(state.end()) > 0)
    {
        return (Vec::new(), None);
    }
    let start = query.after.map_or(0, |after| after + 1);
    let mut end = start + ROWS_SEARCHED;
    let (mut rows, mut bytes) = (Vec::new(), 0);
    for row in set.rows(start..end, is_wanted).filter(|row| is_visible(call, row)) {
        let index = row.index;
        bytes += outcome_bytes(&row);
        rows.push(row);
        if bytes > PAGE_BYTES || rows.len() >= query.limit.unwrap_or(LIMIT_DEFAULT) as usize {
            end = index + 1;
            break;
        }
    }
    (rows, (end < set.counts.added).then(|| end - 1))
}

/// The value of a finished set's wait. With its few rows, replaying a call of one child needs no further request.
pub(super) fn wait_value(call: &Call, set: &SetView<'_>) -> ChildrenValue {
    let total = set.counts.total;
    let rows = (total as usize * ROW_BYTES <= INLINE_BYTES)
        .then(|| set.rows(0..total, |_| true).collect::<Vec<_>>());
    let fits = |rows: &Vec<RowView>| {
        rows.iter().all(|row| is_visible(call, row))
            && rows.iter().map(|row| ROW_BYTES + outcome_bytes(row)).sum::<usize>() <= INLINE_BYTES
    };
    let items = rows.filter(fits).map(|rows| rows.into_iter().map(row).collect());
    ChildrenValue { counts: set.counts.into(), digest: set.digest.map(str::to_owned), items }
}

/// An evicted row says no more than the counts do.
fn is_visible(call: &Call, row: &RowView) -> bool {
    row.job.as_ref().is_none_or(|(_, queue)| call.may_see_queue(Some(queue)))
}

fn outcome_bytes(row: &RowView) -> usize {
    row.result.as_ref().map_or(0, bytes::Bytes::len) + row.error.as_ref().map_or(0, String::len)
}

fn row(row: RowView) -> ChildRow {
    // The limit comes first, because a shortage cuts a job's error to 64 bytes.
    let dropped_reason = row.is_omitted.then(|| {
        let limit = if row.job.is_some() {
            format!("the child was discarded, or its set had {} MiB of results", SET_RESULT_BYTES_MAX >> 20)
        } else {
            "`memory_max_bytes` or a disk was nearly full".to_owned()
        };
        format!("{limit}, so the result of child {} was dropped; store large results elsewhere, and return their address", row.index)
    });
    let unstored_reason = results::omission(row.result.as_ref(), row.is_text)
        .map(|reason| format!("the result of child {} is omitted: {reason}", row.index));
    let omitted_reason = dropped_reason.or(unstored_reason);

    ChildRow {
        index: row.index,
        work_id: row.job.map(|(id, _)| id),
        state: row.state.into(),
        result: results::value(row.result.as_ref()).unwrap_or_default(),
        error: row.error,
        omitted: omitted_reason.is_some(),
        omitted_reason,
    }
}
