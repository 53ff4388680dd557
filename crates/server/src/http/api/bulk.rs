//! `POST /work/change`, `/work/bulk`, `GET /work/count`, `/work/errors`.
//!
//! Filters search this node's replica in several short reads, between which the state may change. The action is then
//! proposed with the numbers of the found jobs, and the queue's rules check each job again.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use state::{
    self, Action, BulkAction, BulkCommand, ChangeJob, Dependencies, EraseArchived, ErrorGroups,
    Filter, JOBS_AT_ONCE, JobChange, JobId, JobNumber, JobState, Rejection, RequestId, RetryHazard,
    Rev, State, Version,
};
use tokio::task::yield_now;
use wire::{
    ApiError, BulkRequest, BulkResponse, BulkSelection, BulkStatus, BulkSummary, BulkVerb,
    ChangeRequest, ChangeResponse, CountQuery, CountResponse, Cursor, ErrorGroup, ErrorGroupId,
    ErrorsResponse, ListQuery, StateCounts,
};

use super::{erase, list};
use crate::{
    http::{
        call::{
            Call, consistency,
            steps::{self, JobActionCost, MultiEntryCall, StepPlan},
        },
        convert::command,
        reply::{Failure, Reply},
    },
    node::{ArchivePosition, Consistency, ValueAtRevision},
};

/// The most reads for one search: enough for a million jobs.
const READS_MAX: usize = 100;
/// The most archived jobs that a count holds in memory.
const ARCHIVED_PER_READ: usize = 2_000;
/// The most jobs whose ids a dry run returns.
const NAMED_MAX: usize = 10;
/// The most different errors that a response distinguishes. Errors that come after that many are left out.
const GROUPS_MAX: usize = 10_000;
/// The most queues, and types, that a response names in a group of errors.
const NAMES_PER_GROUP: usize = 20;

pub(super) async fn change(mut call: Call) -> Result<Reply, Failure> {
    let request = ChangeRequest::parse(&call.body_alone()?)?;
    let job = request.work_id.clone();
    let by = request.by.map(Arc::from);
    let action = if request.changes.back {
        Action::MoveBack { job: request.work_id, by }
    } else {
        Action::ChangeJob(Box::new(ChangeJob {
            job: request.work_id,
            change: command::job_change(request.changes),
            by,
        }))
    };
    let (done, rev) = call.operate(request.request_id, action).await?;
    let (status, duplicate) = (BulkStatus::Changed, done.duplicate);
    let body = ChangeResponse { status, work_id: job, duplicate, rev };
    Ok(Reply::ok(&body).at(rev))
}

pub(super) async fn bulk(mut call: Call) -> Result<Reply, Failure> {
    let (mut among, retrying) = BulkSelection::parse_with_retrying(&call.body_alone()?)?;
    let request_id = among.request.request_id.take();
    // A retry sends the same request, even if its filter now finds other jobs.
    let mut filter_text = serde_json::to_string(&among).expect("plain data serializes");
    filter_text.extend(retrying.map(|retrying| format!(" retrying={retrying}")));
    let BulkSelection { request, work_ids } = among;
    call.filters_within(request.filter.queue.as_ref())?;
    let filter = Filter { restriction: call.restriction(), ..filter_of(&request, work_ids) }
        .retrying(retrying);

    let discards_more = request.verb == BulkVerb::Discard
        && filter.states.iter().any(|state| *state != JobState::Failed);
    let has_archives = request.filter.past.archived.unwrap_or(discards_more);
    if discards_more || has_archives {
        call.require_log_version(Version::TENTH).await?;
    }
    let has_archives = has_archives && filter.may_match_archived();

    let body = match request.after {
        _ if request.summary => summarize(&call, &request, filter, has_archives).await?,
        Some(Cursor::Archive(position)) if has_archives => {
            let after = ArchivePosition(position);
            in_archives(&call, &request, &filter, after, (request_id, filter_text)).await?
        }
        Some(Cursor::Archive(_)) => return Err(foreign_cursor().into()),
        Some(Cursor::Job(_)) | None => {
            let mut body = in_state(&call, request, filter, (request_id, filter_text)).await?;
            if has_archives && body.next.is_none() {
                body.next = Some(Cursor::Archive(erase::START.0).to_string());
            }
            body
        }
    };
    Ok(Reply::ok(&body).at(body.rev))
}

/// The error for a position in the archive, in a call that leaves the archive out.
pub(super) fn foreign_cursor() -> ApiError {
    ApiError::invalid("after", "is the `next` of a call with other conditions")
}

/// The filter of a bulk action, with the action's default states.
fn filter_of(request: &BulkRequest, ids: Option<Vec<JobId>>) -> Filter {
    let mut filter = Filter {
        ids: ids.unwrap_or_default(),
        only_dead_letters: action_of(request).0 == BulkAction::MoveBack,
        only_retried_if_blocked: request.ignore_dependencies,
        ..command::filter_of(request.filter.clone())
    };
    let unblocks = filter.only_retried_if_blocked && selects_blocked(&filter);
    if filter.states.is_empty() {
        filter.states = request.verb.states(request.change.as_ref());
    }
    filter.states.extend(unblocks.then_some(JobState::Blocked));
    filter
}

/// The response of a call that has found no job.
fn response(request: &BulkRequest, rev: Rev) -> BulkResponse {
    BulkResponse {
        status: action_of(request).1,
        count: 0,
        work_ids: Vec::new(),
        next: None,
        stopped: None,
        skipped: None,
        unsearched: Vec::new(),
        summary: None,
        dry_run: request.dry_run,
        duplicate: false,
        rev,
    }
}

/// Erases the next matching jobs of the archives.
async fn in_archives(
    call: &Call,
    request: &BulkRequest,
    filter: &Filter,
    after: ArchivePosition,
    (request_id, filter_text): (Option<RequestId>, String),
) -> Result<BulkResponse, Failure> {
    let rev = call.rev_after(&[]).await?;
    let limit = request.limit.min(JOBS_AT_ONCE) as usize;
    let found = erase::find_page(call, filter, after, limit).await;
    let cursor = |position: ArchivePosition| Cursor::Archive(position.0).to_string();
    let mut body = response(request, rev);
    body.next = found.next.map(cursor);
    body.unsearched = found.unsearched;

    if request.dry_run {
        body.count = found.jobs.len() as u64;
        body.work_ids = found.jobs.into_iter().take(NAMED_MAX).map(|job| job.id).collect();
        return Ok(body);
    }

    let has_found_jobs = !found.jobs.is_empty();
    let erase = EraseArchived { filter_text: filter_text.into(), jobs: found.jobs };
    let (done, rev) = call.operate(request_id, Action::EraseArchived(Box::new(erase))).await?;
    // A repeat erases nothing, and has found the jobs after those of the first call. The next call must find them again.
    if done.duplicate && has_found_jobs {
        body.next = Some(cursor(after));
    }
    Ok(BulkResponse { count: done.count.unwrap_or(0), duplicate: done.duplicate, rev, ..body })
}

/// Applies the action to the next matching jobs of the replicated state.
async fn in_state(
    call: &Call,
    request: BulkRequest,
    mut filter: Filter,
    (request_id, filter_text): (Option<RequestId>, String),
) -> Result<BulkResponse, Failure> {
    let (action, _) = action_of(&request);
    let after = match request.after {
        Some(Cursor::Job(number)) => Some(number),
        _ => None,
    };
    let limit = request.limit.min(JOBS_AT_ONCE) as usize;
    let mut found = find(call, &mut filter, (&action, request.dry_run), after, limit).await?;
    let has_key = request_id.is_some() || call.idempotency_key.is_some();
    if request.dry_run || found.jobs.is_empty() && !has_key {
        let refused = found.refused as u64;
        return Ok(BulkResponse {
            count: found.jobs.len() as u64 - refused,
            work_ids: if request.dry_run { found.named } else { Vec::new() },
            next: found.next.map(|number| Cursor::Job(number).to_string()),
            skipped: (refused > 0).then_some(refused),
            ..response(&request, found.rev)
        });
    }

    let mut steps = MultiEntryCall::new(call, request_id, &filter_text)?;
    let on = BulkCommand {
        filter_text: filter_text.into(),
        jobs: Vec::new(),
        states: filter.states.clone(),
        action,
        by: request.by.as_deref().map(Arc::from),
        next: None,
    };
    let (mut plan, matched) = (plan_of(&on, &found), found.jobs.len() as u64);
    let (done, rev) = loop {
        if let Some(done) = steps.execute_plan(plan).await? {
            break done;
        }
        let left = limit.saturating_sub(usize::try_from(steps.count()).unwrap_or(usize::MAX));
        let (after, is_over) = match steps.done().next_back() {
            Some(last) => (last.next, last.next.is_none() || last.stopped.is_some() || left == 0),
            None => (after, false),
        };
        if is_over {
            plan = StepPlan { steps: Vec::new(), ..plan_of(&on, &found) };
        } else {
            found = find(call, &mut filter, (&on.action, false), after, left)
                .await
                .map_err(|failure| steps.failed(failure))?;
            plan = plan_of(&on, &found);
        }
    };

    let count = done.count.unwrap_or_default();
    let is_whole = done.stopped.is_none() && !done.duplicate;
    Ok(BulkResponse {
        count,
        skipped: (is_whole && matched > count).then(|| matched - count),
        next: done.next.map(|number| Cursor::Job(number).to_string()),
        stopped: done.stopped.map(|reason| reason.to_string()),
        duplicate: done.duplicate,
        ..response(&request, rev)
    })
}

/// The response to a dry run that counts all matching jobs.
async fn summarize(
    call: &Call,
    request: &BulkRequest,
    filter: Filter,
    has_archives: bool,
) -> Result<BulkResponse, Failure> {
    let (action, _) = action_of(request);
    let mut found = state::BulkSummary::default();
    let mut counted_at = None;
    let rev = scan_all(call, Consistency::Linearizable, filter.clone(), |state, filter, after| {
        // No later entry has an earlier time than the last one of the first read.
        counted_at.get_or_insert(state.wall());
        state.summarize(filter, &action, after, &mut found)
    });
    let mut body = response(request, rev.await?);

    body.count = found.count;
    body.skipped = Some(found.skipped).filter(|count| *count > 0);
    body.work_ids = found.jobs;
    body.summary = Some(BulkSummary {
        counted_at_ms: counted_at.expect("there is at least one read").0,
        dependents: found.dependents.len() as u64,
        dependent_ids: found.dependents.into_values().take(NAMED_MAX).collect(),
        children: found.children,
    });

    if has_archives {
        let (count, first) = erase::count_archived(call, &filter).await;
        body.count += count;
        body.work_ids.extend(first.jobs.into_iter().map(|job| job.id));
        body.work_ids.truncate(NAMED_MAX);
        body.unsearched = first.unsearched;
    }
    Ok(body)
}

/// Whether a retry that ignores dependencies also applies to the jobs that an earlier retry left blocked. It does unless the
/// caller has narrowed the states. With several ids, the command line names all unsuccessful states.
fn selects_blocked(filter: &Filter) -> bool {
    let unsuccessful = [JobState::Failed, JobState::Cancelled, JobState::Expired];
    let is_any_state = filter.states.is_empty()
        || !filter.ids.is_empty() && unsuccessful.iter().all(|state| filter.states.contains(state));
    is_any_state || filter.states.contains(&JobState::Blocked)
}

/// Divides an action among the jobs that were found.
fn plan_of(on: &BulkCommand, found: &SearchResult) -> StepPlan {
    let bytes = if let BulkAction::Change(change) = &on.action { bytes_of(change) } else { 0 };
    let cost = |dependencies| JobActionCost { bytes, dependencies };
    let cut = steps::cut(found.jobs.iter().map(|(job, dependencies)| (*job, cost(*dependencies))));
    let step = |position: usize, filter_text: &Arc<str>| {
        let jobs = cut[position].clone();
        let next = if position + 1 == cut.len() { found.next } else { jobs.last().copied() };
        Action::Bulk(Box::new(BulkCommand {
            filter_text: Arc::clone(filter_text),
            jobs,
            next,
            ..on.clone()
        }))
    };
    // The request id of a step already depends on the request, whose text has the payload a second time.
    let steps = (0..cut.len()).map(|position| vec![step(position, &Arc::default())]).collect();
    StepPlan { whole: step(0, &on.filter_text), steps }
}

/// The number of dependencies that an action on this job looks at.
fn visited_dependencies(state: &State, action: &BulkAction, job: JobNumber) -> usize {
    let own = || state.id_of(job).map_or(0, |id| state.dependency_count(&id));
    match action {
        BulkAction::Change(JobChange { queue: None, .. }) => 0,
        BulkAction::Change(_) => state.move_cost(job),
        BulkAction::MoveBack => own() + state.move_cost(job),
        BulkAction::Retry
        | BulkAction::RetryIgnoringDependencies
        | BulkAction::Cancel
        | BulkAction::Discard => own(),
    }
}

/// Whether a retry or a discard would skip this job. At a full queue a retry stops instead, and can be continued.
fn is_skipped(state: &State, action: &BulkAction, job: &JobId) -> bool {
    let dependencies = match action {
        BulkAction::Retry => Dependencies::Await,
        BulkAction::RetryIgnoringDependencies => Dependencies::Ignore,
        BulkAction::Discard => return state.is_kept_for_dependents(job),
        _ => return false,
    };
    state.retry_hazard(job).is_some_and(|hazard| hazard != RetryHazard::Completed)
        || state
            .can_retry(job, dependencies)
            .is_err_and(|rejection| !matches!(rejection, Rejection::Full { .. }))
}

/// The bytes that a change writes into each job.
fn bytes_of(change: &JobChange) -> usize {
    let tags =
        change.tags.iter().map(|(name, value)| name.len() + value.as_deref().map_or(0, str::len));
    change.payload.as_ref().map_or(0, |payload| payload.bytes.len()) + tags.sum::<usize>()
}

fn action_of(request: &BulkRequest) -> (BulkAction, BulkStatus) {
    let change = || request.change.clone().map(command::job_change).unwrap_or_default();
    match request.verb {
        BulkVerb::Retry if request.ignore_dependencies => {
            (BulkAction::RetryIgnoringDependencies, BulkStatus::Retried)
        }
        BulkVerb::Retry => (BulkAction::Retry, BulkStatus::Retried),
        BulkVerb::Cancel => (BulkAction::Cancel, BulkStatus::Cancelled),
        BulkVerb::Discard => (BulkAction::Discard, BulkStatus::Discarded),
        BulkVerb::Change if request.change.as_ref().is_some_and(|job_changes| job_changes.back) => {
            (BulkAction::MoveBack, BulkStatus::Changed)
        }
        BulkVerb::Change => (BulkAction::Change(change()), BulkStatus::Changed),
    }
}

/// The result of a search.
struct SearchResult {
    /// The jobs, each with its [`visited_dependencies`].
    jobs: Vec<(JobNumber, usize)>,
    /// How many of them the action would skip.
    refused: usize,
    /// The ids of the first of the others.
    named: Vec<JobId>,
    next: Option<JobNumber>,
    rev: Rev,
}

async fn find(
    call: &Call,
    filter: &mut Filter,
    (action, is_dry): (&BulkAction, bool),
    mut after: Option<JobNumber>,
    limit: usize,
) -> Result<SearchResult, Failure> {
    let (mut jobs, mut named, mut refused) = (Vec::new(), Vec::new(), 0);
    let mut consistency = Consistency::Linearizable;
    let mut first = None;
    for _ in 0..READS_MAX {
        let left = limit - jobs.len();
        let unnamed = NAMED_MAX - named.len();
        let looked = |state: &State, filter: &Filter| {
            let (mut found, mut next) = state.numbers(filter, after, left);
            let count = |job| visited_dependencies(state, action, job);
            // A dry run checks the dependencies within this read, which holds up writes.
            if is_dry && *action == BulkAction::Retry {
                let cost = |job| JobActionCost { bytes: 0, dependencies: count(job) };
                let mut cut = steps::cut(found.iter().map(|job| (*job, cost(*job))));
                if cut.len() > 1 {
                    found = cut.swap_remove(0);
                    next = found.last().copied();
                }
            }
            let is_refused = |(number, id): &(JobNumber, JobId)| {
                is_skipped(state, action, id)
                    || state.affects_foreign_queue(filter, *number, action)
            };
            let jobs = found.iter().filter_map(|number| Some((*number, state.id_of(*number)?)));
            let (skipped, jobs): (Vec<_>, Vec<_>) = jobs.partition(|job| is_dry && is_refused(job));
            let ids: Vec<JobId> = jobs.into_iter().take(unnamed).map(|(_, id)| id).collect();
            let found: Vec<_> = found.into_iter().map(|job| (job, count(job))).collect();
            (found, skipped.len(), ids, next)
        };
        let handle = &call.server.handle;
        let looked = handle.search(consistency, call.hold, filter, after, looked).await?;
        let ValueAtRevision { value: (found, skipped, ids, next), rev } = looked;
        // This replica's state never goes back in time, so later reads are at least as fresh as the first.
        consistency = Consistency::Stale;
        first.get_or_insert(rev);
        jobs.extend(found);
        refused += skipped;
        named.extend(ids);
        after = next;
        if after.is_none() || jobs.len() >= limit {
            break;
        }
        yield_now().await;
    }
    let rev = first.expect("there is at least one read");
    Ok(SearchResult { jobs, refused, named, next: after, rev })
}

/// Goes through all jobs that match, in several reads. Returns the revision of the first read.
async fn scan_all(
    call: &Call,
    mut consistency: Consistency,
    mut filter: Filter,
    mut look: impl FnMut(&State, &Filter, Option<JobNumber>) -> Option<JobNumber> + Send,
) -> Result<Rev, Failure> {
    let (mut after, mut first) = (None, None);
    loop {
        let looked = |state: &State, filter: &Filter| look(state, filter, after);
        let handle = &call.server.handle;
        let looked = handle.search(consistency, call.hold, &mut filter, after, looked).await?;
        let ValueAtRevision { value: next, rev } = looked;
        consistency = Consistency::Stale;
        let first = *first.get_or_insert(rev);
        if next.is_none() {
            return Ok(first);
        }
        after = next;
        yield_now().await;
    }
}

pub(super) async fn count(call: Call) -> Result<Reply, Failure> {
    let CountQuery { list: query, by, retrying, .. } = CountQuery::parse(call.query.as_deref())?;
    call.filters_within(query.queue.as_ref())?;
    let (freshness, mut states) = (query.freshness, StateCounts::new());
    let has_archive = query.past.archived == Some(true);
    let filter =
        Filter { restriction: call.restriction(), ..command::filter(query) }.retrying(retrying);
    let rev = scan_all(&call, consistency(freshness), filter.clone(), |state, filter, after| {
        state.count(filter, after, &mut states)
    });
    let rev = rev.await?;

    let mut next = Some(erase::START).filter(|_| has_archive);
    while let Some(after) = next {
        let page = list::search_archive(&call, &filter, after, ARCHIVED_PER_READ).await?;
        for (_, job) in page.jobs {
            *states.entry(job.state).or_default() += 1;
        }
        next = page.next;
    }

    let body = CountResponse { count: states.values().sum(), states: by.map(|_| states), rev };
    Ok(Reply::ok(&body).at(rev).seen(freshness))
}

pub(super) async fn errors(call: Call) -> Result<Reply, Failure> {
    let query = ListQuery::parse(call.query.as_deref())?;
    call.filters_within(query.queue.as_ref())?;
    if query.past.archived == Some(true) {
        return Err(ApiError::invalid("archived", "is only for lists, counts and discards").into());
    }
    let (freshness, limit) = (query.freshness, query.limit as usize);
    let query = ListQuery {
        states: if query.states.is_empty() { vec![JobState::Failed] } else { query.states },
        ..query
    };
    let (mut groups, mut count) = (ErrorGroups::new(), 0);
    let filter = Filter { restriction: call.restriction(), ..command::filter(query) };
    let rev = scan_all(&call, consistency(freshness), filter, |state, filter, after| {
        let page = state.errors(filter, after);
        for (id, group) in page.groups {
            count += group.count;
            let has_space = groups.len() < GROUPS_MAX;
            match groups.get_mut(&id) {
                Some(known) => known.join(group),
                None if has_space => _ = groups.insert(id, group),
                None => {}
            }
        }
        page.next
    });
    let rev = rev.await?;
    let mut errors: Vec<ErrorGroup> =
        groups.into_values().map(|group| error_group(&call, group)).collect();
    errors.sort_by_key(|group| (Reverse(group.count), group.id));
    errors.truncate(limit);
    Ok(Reply::ok(&ErrorsResponse { errors, count, rev }).at(rev).seen(freshness))
}

/// The error that the queue's rules record for each attempt whose lease ended.
const LEASE_ENDED: &str = "the lease ran out: nothing was heard from the worker";

fn error_group(call: &Call, group: state::ErrorGroup) -> ErrorGroup {
    let in_full = |error: String| match &*error {
        LEASE_ENDED => error + ", or its time limit was reached",
        _ => call.redact_error(&error).to_owned(),
    };
    ErrorGroup {
        id: ErrorGroupId(group.id),
        label: Some(in_full(group.label())),
        error: in_full(group.pattern),
        count: group.count,
        queues: most_frequent(group.queues),
        work_types: most_frequent(group.work_types),
        first_at_ms: group.first_at.0,
        last_at_ms: group.last_at.0,
        work_id: group.job,
        example: in_full(group.error.to_string()),
    }
}

fn most_frequent<Name: Ord>(counts: BTreeMap<Name, u64>) -> BTreeMap<Name, u64> {
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|(_, count)| Reverse(*count));
    counts.into_iter().take(NAMES_PER_GROUP).collect()
}

#[cfg(test)]
mod tests {
    use state::{Add, ClockMs, Command, Entry, QueueName, Stamp, WallMs};
    use wire::AddRequest;

    use super::*;

    // One step of a search checks 10,000 jobs.
    #[test]
    fn a_count_by_queue_and_state_needs_no_search() {
        let mut state = State::default();
        for batch in 0..11 {
            let jobs = (0..1_000).map(|number| {
                let request = AddRequest::parse(br#"{"queue":"mail"}"#).unwrap();
                command::new_job(JobId::parse(&format!("j{batch}-{number}")).unwrap(), request)
            });
            let stamp = Stamp { clock: ClockMs(1), wall: WallMs(1) };
            state
                .apply(Entry { stamp, commands: vec![Command::Add(Add { jobs: jobs.collect() })] });
        }
        let count = |queue: &str, states: &[JobState], is_paused| {
            let (queue, states) = (Some(QueueName::parse(queue).unwrap()), states.to_vec());
            let filter = Filter { queue, states, is_paused, ..Filter::default() };
            let mut counts = StateCounts::new();
            assert_eq!(state.count(&filter, None, &mut counts), None, "one step is enough");
            counts.values().sum::<u64>()
        };
        assert_eq!(count("mail", &[], None), 11_000);
        assert_eq!(count("mail", &[JobState::Pending, JobState::Running], Some(false)), 11_000);
        assert_eq!(count("mail", &[JobState::Pending], Some(true)), 0);
        assert_eq!(count("mail", &[JobState::Failed], None), 0);
        assert_eq!(count("other", &[], Some(false)), 0);
    }
}
