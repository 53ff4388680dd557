//! `POST /work/discard`, and the part of a bulk discard that erases archived jobs.
//!
//! Archives can differ, so all servers search theirs. The log then takes the numbers of the jobs to every server.

use std::time::Duration;

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};
use state::{
    Action, ArchivedJob, DiscardJobs, EraseArchived, Filter, JOBS_AT_ONCE, JobId, JobState, Order,
    QueueName, RequestId, Rev, State, Version,
};
use tokio::time::Instant;
use wire::{Code, DiscardRequest, DiscardResponse, Discarded};

use crate::{
    http::{
        call::Call,
        convert::present::OperationResult,
        reply::{Failure, Reply},
    },
    node::{ArchivePosition, ArchiveSearch, Consistency},
};

/// How long one call of a bulk discard searches, before it responds with what it has found.
const PAGE_TIME: Duration = Duration::from_secs(2);
/// The most jobs that a server reports in one step of a count.
const COUNTED_PER_STEP: usize = 2_000;

/// The position before all archived jobs.
pub(super) const START: ArchivePosition = ArchivePosition::start(Order::OldestFirst);

/// Jobs to erase, from the archives of all servers.
#[derive(Debug, Default)]
pub(super) struct FoundInArchives {
    pub(super) jobs: Vec<ArchivedJob>,
    /// The position to continue after; `None` at the end.
    pub(super) next: Option<ArchivePosition>,
    /// The servers that didn't respond.
    pub(super) unsearched: Vec<String>,
}

pub(super) async fn discard(mut call: Call) -> Result<Reply, Failure> {
    let DiscardRequest { which, request_id } = DiscardRequest::parse(&call.body_alone()?)?;
    let mut unsearched = Vec::new();
    let (done, rev, more) = match which {
        Discarded::Job { work_id } => {
            let (done, rev) = discard_job(&call, work_id, request_id, &mut unsearched).await?;
            (done, rev, false)
        }
        Discarded::Jobs(jobs) => {
            call.filters_within(Some(&jobs.queue))?;
            let discard = DiscardJobs { queue: jobs.queue.clone(), limit: jobs.limit };
            let (done, rev) = call.operate(request_id, Action::DiscardJobs(discard)).await?;
            // The jobs that are left may be beyond the token's reach.
            let more = done.count != Some(0) && has_failed_jobs(&call, jobs.queue).await;
            (done, rev, more)
        }
    };

    let body = DiscardResponse {
        status: "discarded".to_owned(),
        count: done.count.unwrap_or_default(),
        more,
        unsearched,
        duplicate: done.duplicate,
        rev,
    };
    Ok(Reply::ok(&body).at(rev))
}

/// Erases the job with this id in the state. If it has left the state, erases the archived jobs with the id.
async fn discard_job(
    call: &Call,
    id: JobId,
    request_id: Option<RequestId>,
    unsearched: &mut Vec<String>,
) -> Result<(OperationResult, Rev), Failure> {
    let request_id = call.request_id(request_id)?;
    let in_state = call.operate_as(&request_id, Action::DiscardJob(id.clone())).await;
    let has_left = match &in_state {
        Ok((done, _)) => done.count == Some(0),
        Err(failure) => failure.error.code == Code::NotFound,
    };
    let can_erase = call.server.handle.has_log_version(Version::TENTH);
    if !has_left || !can_erase || call.precondition.is_some() {
        return in_state;
    }

    let filter =
        Filter { ids: vec![id.clone()], restriction: call.restriction(), ..Filter::default() };
    let mut found = find_archived(call, &filter, START, JOBS_AT_ONCE as usize, None).await;
    *unsearched = found.unsearched;
    // Output may outlast a job's rows in the archives.
    for log in call.server.handle.logs().list(&id).await.merged() {
        let number = log.header.number;
        if call.may_see_queue(Some(&log.header.queue))
            && !found.jobs.iter().any(|archived_job| archived_job.number == number)
        {
            found.jobs.push(ArchivedJob { number, id: id.clone(), parent: None });
        }
    }

    // Also without jobs, because a repeat finds none.
    let erase = EraseArchived { filter_text: id.as_str().into(), jobs: found.jobs };
    let action = Action::EraseArchived(Box::new(erase));
    let (done, rev) = call.operate_as(&second_request_id(&request_id), action).await?;
    if done.count == Some(0) { in_state } else { Ok((done, rev)) }
}

/// The request id of a call's second operation.
fn second_request_id(first: &RequestId) -> RequestId {
    let digits = HEXLOWER.encode(&Sha256::digest(first.as_str())[..16]);
    RequestId::parse(&format!("erase:{digits}")).expect("it is a name")
}

/// Whether failed jobs are left. `false` if that is unknown: the deletion is already done, so the call must not fail.
async fn has_failed_jobs(call: &Call, queue: QueueName) -> bool {
    let failed = |state: &State| {
        let by_status = state.queue(&queue).map(|queue| queue.totals.by_status);
        by_status.is_some_and(|by_status| by_status.contains_key(&JobState::Failed))
    };
    let view = call.server.handle.read(Consistency::Linearizable, call.hold, failed).await;
    view.is_ok_and(|view| view.value)
}

/// Finds the next archived jobs of a bulk discard.
pub(super) async fn find_page(
    call: &Call,
    filter: &Filter,
    after: ArchivePosition,
    limit: usize,
) -> FoundInArchives {
    find_archived(call, filter, after, limit, Some(Instant::now() + PAGE_TIME)).await
}

/// Counts the archived jobs that a bulk discard would erase. Also returns the first of them.
pub(super) async fn count_archived(call: &Call, filter: &Filter) -> (u64, FoundInArchives) {
    let mut first = FoundInArchives { next: Some(START), ..FoundInArchives::default() };
    let mut count = 0;
    while let Some(after) = first.next {
        let search = ArchiveSearch { filter: filter.clone(), after, limit: COUNTED_PER_STEP };
        let page = call.server.handle.search_all_archives(search, &mut first.unsearched).await;
        count += page.jobs.len() as u64;
        first.next = page.next;
        if first.jobs.is_empty() {
            first.jobs.extend(page.jobs.into_iter().map(|(_, job)| job));
        }
    }
    (count, first)
}

/// Searches all archives until it has `limit` jobs, or the deadline has passed.
async fn find_archived(
    call: &Call,
    filter: &Filter,
    after: ArchivePosition,
    limit: usize,
    deadline: Option<Instant>,
) -> FoundInArchives {
    let mut found = FoundInArchives { next: Some(after), ..FoundInArchives::default() };
    while let Some(after) = found.next {
        let limit = limit - found.jobs.len();
        let search = ArchiveSearch { filter: filter.clone(), after, limit };
        let page = call.server.handle.search_all_archives(search, &mut found.unsearched).await;
        found.next = page.next;
        let is_full = page.jobs.len() >= limit;
        found.jobs.extend(page.jobs.into_iter().map(|(_, job)| job));

        if is_full || deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            break;
        }
    }
    found
}
