//! Reads of the queue's state: `GET /work/get/{work_id}`, `/work/status`,
//! `/work/for-node/{node_id}`.

use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use state::{
    JobId, JobOrTombstone, JobOutline, RecordName, RecordVersion, Rev, SavedView, State, Totals,
    WallMs, WorkerId,
};
use tokio::{task::yield_now, time::Instant};
use wire::{
    ChildCounts, ChildrenSummary, ForNodeResponse, Freshness, GetQuery, GetResponse, Job,
    RelatedJob, WorkStatus,
};

use super::history::found_in_archive;
use crate::{
    http::{
        call::{Call, consistency, no_job},
        convert::present::views,
        reply::{Failure, Reply},
    },
    node::{Consistency, ValueAtRevision},
};

/// How many queues and types monitoring reads at a time.
pub(super) const QUEUES_A_READ: usize = 1000;
/// The most dependents in a response.
const DEPENDENTS_MAX: usize = 100;
/// The most dependents that are checked for that, because the caller may not see all of them.
const DEPENDENTS_CHECKED_MAX: usize = 10_000;

pub(super) async fn get(call: Call) -> Result<Reply, Failure> {
    let job = call.named("work_id", JobId::parse)?;
    let query = GetQuery::parse(call.query.as_deref())?;
    let ValueAtRevision { value: seen, rev } = read_after_wait(&call, &job, &query).await?;
    let version = seen.as_ref().and_then(|seen| seen.version);
    let cursor = query.after.is_some().then(|| cursor_of(seen.as_ref()));
    let (seen, saved) = seen.map(|seen| (seen.job, seen.saved)).unzip();
    let queue = seen.as_ref().and_then(views::queue_of).cloned();
    let found = match seen.map(views::job) {
        Some(whole) if !whole.tombstone => Some(whole),
        left => found_in_archive(&call, &job, left).await,
    };
    let is_seen = |found: &Job| call.may_see_queue(found.queue.as_ref().or(queue.as_ref()));
    let own: Vec<Job> = found.into_iter().filter(is_seen).collect();
    let Some(mut found) = call.redact_job_and_relations(own).await?.pop() else {
        return Err(Failure { rev: Some(rev), ..no_job(&job).into() });
    };

    if query.omit_payload {
        found.payload = None;
    }
    let relatives = if query.related { Some(relatives(&call, &found).await?) } else { None };
    let (dependencies, dependents) = relatives.unzip();
    for attempt in &mut found.attempts {
        if let Some((name, is_sleep)) =
            saved.as_ref().and_then(|saved| saved.wait_after(attempt.token))
        {
            (attempt.waited_for, attempt.slept) = (Some(name.clone()), is_sleep);
        }
    }
    let children = saved.as_ref().and_then(SavedView::newest_set);
    let children = children
        .map(|(name, counts)| ChildrenSummary { name: name.clone(), counts: counts.into() });
    let saved = saved.as_ref().and_then(|saved| super::saved::summary(&found.work_id, saved));
    let body = GetResponse { job: found, dependencies, dependents, saved, children, cursor, rev };
    Ok(Reply::ok(&body).at(rev).seen(query.read.freshness).with_version(version))
}

/// The dependencies of a job and the jobs that wait for it, as far as the caller may see them.
async fn relatives(call: &Call, job: &Job) -> Result<(Vec<RelatedJob>, Vec<RelatedJob>), Failure> {
    let is_seen = |other: &JobOutline| call.may_see_queue(other.queue.as_ref());
    let looked = |state: &State| {
        let dependencies = state.dependencies(&job.work_id).into_iter().flatten();
        let dependencies =
            dependencies.filter_map(|dependency| state.outline(&dependency.id)).filter(is_seen);
        let dependents = state.dependents(&job.work_id).take(DEPENDENTS_CHECKED_MAX);
        let dependents = dependents.filter(|other| !other.state.is_terminal() && is_seen(other));
        let dependents = dependents.take(DEPENDENTS_MAX);
        (dependencies.map(views::related).collect(), dependents.map(views::related).collect())
    };
    // This replica's state never goes back in time, so this read is at least as fresh as that of the job.
    Ok(call.server.handle.read(Consistency::Stale, call.hold, looked).await?.value)
}

/// What one read shows of a job.
struct JobRead {
    job: views::JobAtTime,
    saved: SavedView,
    version: Option<RecordVersion>,
}

fn read_job(state: &State, id: &JobId) -> Option<JobRead> {
    Some(JobRead {
        job: views::found(state, id)?,
        saved: state.saved(id)?,
        version: state.version_of(&RecordName::Job(id.clone())),
    })
}

/// Identifies what a watcher of the job has seen. It is the same on every server.
fn cursor_of(seen: Option<&JobRead>) -> String {
    let Some(JobRead { job: (JobOrTombstone::Job(job), _), saved, .. }) = seen else {
        return "ended".to_owned();
    };
    let token = job.attempts.last().map(|attempt| attempt.token.0);
    let children = saved.newest_set().map(|(name, counts)| (name, ChildCounts::from(counts)));
    let summary = json!([job.state, token, job.waiting_for, children]);

    let mut checksum = crc32fast::Hasher::new();
    checksum.update(summary.to_string().as_bytes());
    checksum.update(job.progress.as_deref().unwrap_or_default());
    format!("{:08x}", checksum.finalize())
}

/// Reads a job that the caller may see. If the job hasn't ended, waits for its end or its next change, and reads it again.
async fn read_after_wait(
    call: &Call,
    job: &JobId,
    query: &GetQuery,
) -> Result<ValueAtRevision<Option<JobRead>>, Failure> {
    let handle = &call.server.handle;
    let consistency = consistency(query.read.freshness);
    let deadline = Instant::now() + Duration::from_millis(query.read.wait_ms.unwrap_or(0));
    let has_changed = |seen: Option<&JobRead>| {
        query.after.as_ref().is_some_and(|cursor| *cursor != cursor_of(seen))
    };
    loop {
        // Reads before it waits, because only then the local replica is known to have the job.
        let mut view = handle.read(consistency, call.hold, |state| read_job(state, job)).await?;
        // The queue of an old tombstone may be known to the archive.
        view.value.take_if(|seen| {
            views::queue_of(&seen.job).is_some_and(|queue| !call.may_see_queue(Some(queue)))
        });
        let is_over = view.value.as_ref().is_none_or(|seen| views::has_ended(&seen.job));
        let remaining = deadline.saturating_duration_since(Instant::now());
        if is_over
            || has_changed(view.value.as_ref())
            || remaining.is_zero()
            || !handle.allows_long_polls()
        {
            let payload = view.value.as_mut().and_then(|seen| views::payload_of(&mut seen.job));
            match payload {
                Some(payload) if query.omit_payload => {
                    *payload = Bytes::from_static(b"null").into();
                }
                payload => handle.fill_payloads(payload.into_iter()).await?,
            }
            return Ok(view);
        }
        // Frees the job's memory during the wait: a job may have 1 MiB, and tens of thousands of
        // calls may wait.
        drop(view);
        call.activity.pass_end();
        let _slot = call.server.wait_limits.ended.take(&call.caller)?;
        if query.after.is_some() {
            handle
                .changed(job, remaining, |state| has_changed(read_job(state, job).as_ref()))
                .await?;
        } else {
            handle.ended(job, remaining).await?;
        }
    }
}

pub(super) async fn status(call: Call) -> Result<Reply, Failure> {
    let freshness = Freshness::parse(call.query.as_deref())?;
    // These counts must add up (S14), so they come from one read.
    let (body, rev) = totals(&call, consistency(freshness), usize::MAX).await?;
    Ok(Reply::ok(&body).at(rev).seen(freshness))
}

/// The counts of the jobs in the caller's queues, with the leader's name.
pub(super) async fn totals(
    call: &Call,
    consistency: Consistency,
    at_a_time: usize,
) -> Result<(WorkStatus, Rev), Failure> {
    let ValueAtRevision { value: (totals, wall), rev } =
        count_all(call, consistency, at_a_time).await?;
    let totals = if call.limits().is_some() { own_totals(call, totals) } else { totals };
    let raft = call.server.handle.status().raft;
    let body = WorkStatus {
        is_leader: raft.leader.as_ref().is_some_and(|leader| leader.id == raft.me.id),
        leader_id: raft.leader.map(|leader| leader.label),
        rev,
        ..views::totals(totals, wall, &call.server.handle.ages())
    };
    Ok((body, rev))
}

/// Adds up the caller's queues. The state counts types only across all queues, so they are left out.
fn own_totals(call: &Call, all: Totals) -> Totals {
    let mut own = Totals { queues: all.queues, ..Totals::default() };
    own.queues.retain(|name, _| call.may_see_queue(Some(name)));

    for (state, count) in own.queues.values().flat_map(|queue| &queue.by_status) {
        *own.by_status.entry(*state).or_default() += count;
        own.total += count;
    }
    own
}

/// Reads the counts of jobs, and the state's wall clock. Writes wait during a read, so each takes at most `at_a_time` queues and
/// types. The revision is that of the last read.
pub(super) async fn count_all(
    call: &Call,
    consistency: Consistency,
    at_a_time: usize,
) -> Result<ValueAtRevision<(Totals, WallMs)>, Failure> {
    let mut totals = Totals::default();
    loop {
        let looked = |state: &State| (state.totals_after(&totals, at_a_time), state.wall());
        let ValueAtRevision { value: (page, wall), rev } =
            call.server.handle.read(consistency, call.hold, looked).await?;
        if totals.add(page) < at_a_time {
            return Ok(ValueAtRevision { value: (totals, wall), rev });
        }
        yield_now().await;
    }
}

pub(super) async fn for_node(call: Call) -> Result<Reply, Failure> {
    let worker = call.named("node_id", WorkerId::parse)?;
    let freshness = Freshness::parse(call.query.as_deref())?;
    let looked = |state: &State| views::held_by(state, &worker);
    let view = call.server.handle.read(consistency(freshness), call.hold, looked).await?;
    let (rev, (count, mut held)) = (view.rev, view.value);
    call.server.handle.fill_payloads(held.iter_mut().filter_map(views::payload_of)).await?;
    let work_items: Vec<Job> =
        held.into_iter().map(|job| call.redact_job(views::job(job))).collect();
    let body = ForNodeResponse { node_id: worker, work_items, count, rev };
    Ok(Reply::ok(&body).at(rev).seen(freshness))
}
