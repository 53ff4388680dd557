//! Builds the API's views of the queue's state. The functions that take the state run under its lock, and
//! `apply` waits for them. So they only copy the data to show (payloads are shared, not copied),
//! and expensive steps come later.

use std::collections::BTreeMap;

use serde_json::value::{RawValue, to_raw_value};
use state::{
    AttemptView, Capacity, Conditions, Edit, EditedField, Filter, JobId, JobNumber, JobOrTombstone,
    JobOutline, JobState, JobView, Need, PayloadBytes, Placement, QueueName, QueueSettings,
    QueueTotals, QueueView, Resource, ShareLimits, State, TombstoneView, Totals, WallMs, WorkerId,
    WorkerView,
};
use wire::{
    self, Attempt, ErrorGroupId, Job, JobEdit, ListForm, Queue, QueueStatus, RelatedJob,
    WorkStatus, Worker,
};

use super::{json, lost, results};
use crate::node::{JobAndWorkerAges, PollingWorker};

/// The most jobs of one worker that a response shows.
const HELD_MAX: usize = 1000;
/// The most bytes of the jobs that one read returns; a single job may have more.
const READ_BYTES: usize = 8 << 20;
/// The longest progress in a brief list, bytes.
const BRIEF_PROGRESS_BYTES: usize = 1 << 10;
/// The part of a payload that a preview shows, bytes.
const PREVIEW_BYTES: u32 = 256;
/// The fields of a progress in which `queue worker` stores the output of a running command.
const OUTPUT_FIELDS: [&str; 2] = ["log", "output"];

/// A job or its tombstone, and the state's wall clock when it was read.
pub(crate) type JobAtTime = (JobOrTombstone, WallMs);

/// Finds a job or its tombstone.
pub(crate) fn found(state: &State, id: &JobId) -> Option<JobAtTime> {
    Some((state.job(id)?, state.wall()))
}

/// The queue of a job. `None` if the job left the state before version 6 of the log.
pub(crate) fn queue_of((found, _): &JobAtTime) -> Option<&QueueName> {
    match found {
        JobOrTombstone::Job(view) => Some(&view.queue),
        JobOrTombstone::Tombstone(view) => view.queue.as_ref(),
    }
}

/// Whether a job is in a terminal state.
pub(crate) fn has_ended((found, _): &JobAtTime) -> bool {
    match found {
        JobOrTombstone::Job(view) => view.state.is_terminal(),
        JobOrTombstone::Tombstone(_) => true,
    }
}

/// The payload of a job, which may have to be read from the disk before the job is shown.
pub(crate) fn payload_of(seen: &mut JobAtTime) -> Option<&mut PayloadBytes> {
    match &mut seen.0 {
        JobOrTombstone::Job(view) => Some(&mut view.payload.bytes),
        JobOrTombstone::Tombstone(_) => None,
    }
}

/// The number of jobs that a worker holds, and as many of these jobs as fit in one response, oldest
/// lease first.
pub(crate) fn held_by(state: &State, worker: &WorkerId) -> (usize, Vec<JobAtTime>) {
    let held = state.for_name(worker, HELD_MAX);
    let seen = fitting(held.jobs).map(|view| (JobOrTombstone::Job(Box::new(view)), state.wall()));
    (held.count, seen.collect())
}

/// The first jobs that fit in one response.
fn fitting(jobs: Vec<JobView>) -> impl Iterator<Item = JobView> {
    let mut bytes = 0;
    let fits = move |(index, view): &(usize, JobView)| {
        bytes += bytes_of(view);
        *index == 0 || bytes <= READ_BYTES
    };
    jobs.into_iter().enumerate().take_while(fits).map(|(_, view)| view)
}

/// One read for a list: jobs with their numbers, and the number to continue after.
pub(crate) fn listed(
    state: &State,
    filter: &Filter,
    after: Option<JobNumber>,
    limit: usize,
    form: ListForm,
) -> (Vec<(JobNumber, JobAtTime)>, Option<JobNumber>) {
    let mut page = state.list(filter, after, limit);
    if form.brief {
        page.items.iter_mut().for_each(|view| shorten(view, form));
    }
    let found = page.items.len();
    let seen = |view: JobView| (view.number, (JobOrTombstone::Job(Box::new(view)), state.wall()));
    let jobs: Vec<_> = fitting(page.items).map(seen).collect();
    let next = if jobs.len() < found { jobs.last().map(|last| last.0) } else { page.next };
    (jobs, next)
}

/// Removes the result and the earlier attempts of a job, and the part of its payload that the list doesn't show.
fn shorten(view: &mut JobView, form: ListForm) {
    // One more byte tells whether a preview is complete.
    view.payload.bytes.truncate(if form.preview { PREVIEW_BYTES + 1 } else { 0 });
    view.result = None;
    view.attempts.drain(..view.attempts.len().saturating_sub(1));
}

/// Converts an archived job for a list of this form.
pub(crate) fn listed_archived(mut view: JobView, form: ListForm) -> Job {
    if !form.brief {
        return archived(view);
    }
    shorten(&mut view, form);
    Job { archived: true, ..brief_job((JobOrTombstone::Job(Box::new(view)), WallMs::default())) }
}

/// Converts a job of a brief list for the wire.
pub(crate) fn brief_job(mut seen: JobAtTime) -> Job {
    let null = bytes::Bytes::from_static(b"null").into();
    let start = payload_of(&mut seen).map(|payload| std::mem::replace(payload, null));
    let payload_preview = start.and_then(|start| preview(start.inline_bytes()?));
    let job = job(seen);
    Job { payload: None, payload_preview, progress: job.progress.and_then(brief_progress), ..job }
}

/// The whole characters at the start of a payload, and `…` if it goes on. `None` without any bytes.
fn preview(start: &[u8]) -> Option<String> {
    let text = start[..start.len().min(PREVIEW_BYTES as usize)].utf8_chunks().next()?.valid();
    Some(format!("{text}{}", if text.len() < start.len() { "…" } else { "" }))
}

/// A progress without a command's output. `None` if nothing is left, or too much.
fn brief_progress(progress: Box<RawValue>) -> Option<Box<RawValue>> {
    let fields = serde_json::from_str::<BTreeMap<String, Box<RawValue>>>(progress.get());
    let rest = match fields {
        Ok(mut fields) if OUTPUT_FIELDS.iter().any(|name| fields.contains_key(*name)) => {
            fields.retain(|name, _| !OUTPUT_FIELDS.contains(&name.as_str()));
            to_raw_value(&fields).ok().filter(|_| !fields.is_empty())?
        }
        _ => progress,
    };
    Some(rest).filter(|rest| rest.get().len() <= BRIEF_PROGRESS_BYTES)
}

/// Converts the outline of a job for the wire.
pub(crate) fn related(job: JobOutline) -> RelatedJob {
    let ended_at_ms = job.finished_at.map(|ended| ended.0);
    RelatedJob { work_id: job.id, state: job.state, ended_at_ms }
}

/// The approximate size of a job in a response, bytes: everything that clients wrote in it.
pub(crate) fn bytes_of(view: &JobView) -> usize {
    let errors = view.attempts.iter().filter_map(|attempt| attempt.error.as_ref());
    let errors = errors.chain(&view.error).map(|error| error.len());
    let tags = view.tags.iter().map(|(key, value)| key.len() + value.len());
    let depends_on = view.depends_on.iter().map(|job| job.as_str().len());
    let reported = view.progress.iter().chain(&view.result).map(bytes::Bytes::len).sum::<usize>();
    let keys = view
        .group
        .iter()
        .map(|group_name| group_name.as_str().len())
        .chain(view.conditions.share.iter().map(|share| share.as_str().len()));
    let texts = errors.chain(keys).chain(tags).chain(depends_on).sum::<usize>();
    view.payload.bytes.len() + reported + texts
}

/// Converts a job for the wire. Checks that its payload is JSON, so it must not run under the
/// state's lock.
pub(crate) fn job((found, now): JobAtTime) -> Job {
    match found {
        JobOrTombstone::Job(view) => full_job(*view, now),
        JobOrTombstone::Tombstone(view) => left_over(view),
    }
}

/// The state's counts of jobs. The caller fills in the leader and the revision.
pub(crate) fn totals(totals: Totals, wall: WallMs, ages: &JobAndWorkerAges) -> WorkStatus {
    let now = ages.now(wall);
    let queues = totals.queues.into_iter();
    WorkStatus {
        total_items: totals.total,
        by_status: totals.by_status,
        by_type: totals.by_type,
        queues: queues.map(|(name, totals)| (name, queue_status(totals, now))).collect(),
        ..WorkStatus::default()
    }
}

/// One queue; `None` when it does not exist.
pub(crate) fn queue(state: &State, name: &QueueName, ages: &JobAndWorkerAges) -> Option<Queue> {
    Some(queue_waiting(state.queue(name)?, ages.now(state.wall())))
}

/// Describes a queue that doesn't exist (any more), with default settings and without jobs.
pub(crate) fn no_queue(name: QueueName) -> Queue {
    let (settings, totals) = (QueueSettings::default(), QueueTotals::default());
    let (placement, share_limits) = (Placement::default(), ShareLimits::default());
    let (retry_policy, notes) = Default::default();
    queue_to_wire(
        QueueView {
            name,
            settings,
            rate_period_ms: None,
            paused_until: None,
            totals,
            bytes: 0,
            placement,
            share_limits,
            retry_policy,
            notes,
            is_claimable: false,
        },
        None,
    )
}

/// At most `limit` queues after `after`, and the name to continue after.
pub(crate) fn queues(
    state: &State,
    restriction: Option<&state::QueueRestriction>,
    after: Option<&QueueName>,
    limit: usize,
    ages: &JobAndWorkerAges,
) -> (Vec<Queue>, Option<QueueName>) {
    let queues = state.queues_within(restriction, after, limit + 1).into_iter();
    let now = ages.now(state.wall());
    let views = queues.map(|queue| queue_waiting(queue, now));
    page(views.collect(), limit, |queue| &queue.queue)
}

fn queue_waiting(view: QueueView, now: WallMs) -> Queue {
    let oldest_pending_ms = waited(&view.totals, now);
    queue_to_wire(view, oldest_pending_ms)
}

fn queue_to_wire(view: QueueView, oldest_pending_ms: Option<u64>) -> Queue {
    let (settings, totals) = (view.settings, view.totals);
    let in_state = |state| totals.by_status.get(&state).copied().unwrap_or(0);
    Queue {
        queue: view.name,
        paused: settings.is_paused,
        paused_until_ms: view.paused_until.map(|until| until.0),
        max_jobs: settings.max_jobs,
        max_bytes: settings.max_bytes,
        default_lease_ms: settings.default_lease_ms,
        max_attempts: settings.max_attempts,
        max_leased: settings.max_leased,
        rate: settings.rate_per_second,
        rate_period_ms: view.rate_period_ms,
        rate_per_second: settings.rate_per_second.filter(|_| view.rate_period_ms.is_none()),
        private: view.placement.is_private,
        reserve_after_ms: view.placement.reserve_after_ms,
        share_max_leased: view.share_limits.max_leased,
        share_rate: view.share_limits.rate,
        share_rate_period_ms: view.share_limits.period_ms,
        max_age_ms: view.retry_policy.max_age_ms,
        dead_letters_to: view.retry_policy.dead_letters_to,
        dead_letters_after: view.retry_policy.dead_letters_after,
        jobs: totals.unfinished,
        bytes: view.bytes,
        leased: in_state(JobState::Claimed) + in_state(JobState::Running),
        demand: Some(totals.demand),
        oldest_pending_ms,
        by_status: totals.by_status,
    }
}

/// One worker; `None` if it wasn't seen recently.
pub(crate) fn worker(
    state: &State,
    id: &WorkerId,
    ages: &JobAndWorkerAges,
    pollers: &[PollingWorker],
) -> Option<Worker> {
    let poller = by_name(pollers).remove(id.as_str());
    let now = ages.now(state.wall());
    let known = state.worker(id).map(|known| worker_to_wire(known, ages, now, poller));
    known
        .or_else(|| poller.filter(|poller| poller.is_waiting).map(|poller| new_worker(poller, now)))
}

/// At most `limit` workers after `after`, and the name to continue after.
pub(crate) fn workers(
    state: &State,
    after: Option<&WorkerId>,
    limit: usize,
    ages: &JobAndWorkerAges,
    pollers: &[PollingWorker],
) -> (Vec<Worker>, Option<WorkerId>) {
    let now = ages.now(state.wall());
    let by_name = by_name(pollers);
    let known = state.workers(after, limit + 1).into_iter().map(|known| {
        let poller = by_name.get(known.id.as_str()).copied();
        worker_to_wire(known, ages, now, poller)
    });
    let is_new = |id: &WorkerId| {
        after.is_none_or(|after| id.as_str() > after.as_str()) && state.worker(id).is_none()
    };
    let newcomers = by_name.values().filter(|poller| poller.is_waiting && is_new(&poller.worker));
    let mut views: Vec<Worker> =
        known.chain(newcomers.map(|poller| new_worker(poller, now))).collect();
    views.sort_by(|one, other| one.node_id.cmp(&other.node_id));
    views.truncate(limit + 1);
    page(views, limit, |worker| &worker.node_id)
}

/// The latest request under each name.
fn by_name(pollers: &[PollingWorker]) -> BTreeMap<&str, &PollingWorker> {
    let mut pollers: Vec<&PollingWorker> = pollers.iter().collect();
    pollers.sort_by_key(|poller| (poller.is_waiting, std::cmp::Reverse(poller.asked_ms_ago)));
    pollers.into_iter().map(|poller| (poller.worker.as_str(), poller)).collect()
}

fn worker_to_wire(
    view: WorkerView,
    ages: &JobAndWorkerAges,
    now: WallMs,
    poller: Option<&PollingWorker>,
) -> Worker {
    let waiting = poller.filter(|poller| poller.is_waiting);
    let seen_at = if waiting.is_some() { now } else { ages.seen_at(&view, now) };
    Worker {
        node_id: view.id,
        labels: view.labels,
        session: view.session,
        down: view.is_down,
        draining: view.is_draining,
        held: view.held,
        concurrency: view.concurrency,
        stopped: view.is_stopped && waiting.is_none() && view.held == 0,
        waiting: waiting.is_some(),
        queues: waiting.map(|poller| poller.queues.clone()).unwrap_or_default(),
        capacity: poller.map(|poller| capacity(&poller.capacity)).unwrap_or_default(),
        last_seen_at_ms: seen_at.0,
        last_seen_ms_ago: now.0.saturating_sub(seen_at.0),
    }
}

/// A worker that waits for its first job.
fn new_worker(poller: &PollingWorker, now: WallMs) -> Worker {
    Worker {
        node_id: poller.worker.plain(),
        labels: poller.labels.clone(),
        session: poller.session,
        down: false,
        draining: false,
        held: 0,
        concurrency: None,
        stopped: false,
        waiting: true,
        queues: poller.queues.clone(),
        capacity: capacity(&poller.capacity),
        last_seen_at_ms: now.0,
        last_seen_ms_ago: 0,
    }
}

fn capacity(capacity: &Capacity) -> wire::Capacity {
    let views = capacity.iter().map(|(name, has)| {
        let has = match has {
            Resource::Amount(amount) => wire::Resource::Amount(*amount),
            Resource::Kinds(kinds) => {
                wire::Resource::Kinds(kinds.iter().map(ToString::to_string).collect())
            }
        };
        (name.to_string(), has)
    });
    views.collect()
}

/// Cuts a list to `limit` items. If it was longer, also returns the name of the last remaining
/// item.
pub(crate) fn page<T, Name: Clone>(
    mut items: Vec<T>,
    limit: usize,
    name: impl Fn(&T) -> &Name,
) -> (Vec<T>, Option<Name>) {
    let is_more = items.len() > limit;
    items.truncate(limit);
    let last = items.last().filter(|_| is_more).map(|last| name(last).clone());
    (items, last)
}

fn queue_status(totals: QueueTotals, now: WallMs) -> QueueStatus {
    QueueStatus {
        oldest_pending_ms: waited(&totals, now),
        by_state: totals.by_status,
        paused: totals.is_paused,
    }
}

/// How long the oldest pending job could have run already, ms.
fn waited(totals: &QueueTotals, now: WallMs) -> Option<u64> {
    totals.oldest_pending.map(|since| now.0.saturating_sub(since.0))
}

/// Converts an archived job for the wire. Checks that its payload is JSON.
pub(crate) fn archived(view: JobView) -> Job {
    // A finished job has no remaining times, so the current time doesn't matter.
    Job { archived: true, ..full_job(view, WallMs::default()) }
}

/// Converts a complete job, which was read when the wall clock showed `now`.
pub(crate) fn full_job(view: JobView, now: WallMs) -> Job {
    let (error, run_max_ms) = (lost::error_of(&view), view.conditions.run_max_ms);
    let error_group = view.error_group().map(ErrorGroupId);
    let result_omitted = results::omission(view.result.as_ref(), results::is_changed(&view));
    let (holder, lease) = view.lease.map_or((None, None), |lease| {
        (Some(lease.holder), Some((lease.token, lease.lease_expires_in_ms)))
    });
    Job {
        work_id: view.id,
        state: view.state,
        queue: Some(view.queue),
        work_type: Some(view.work_type),
        waiting_for: view.waiting_for,
        dead_letter_of: view.dead_letter_of,
        // A damaged payload without a good copy is left out.
        payload: view.payload.bytes.inline_bytes().map(json),
        payload_preview: None,
        priority: Some(view.priority),
        attempt: Some(view.attempts_used),
        max_attempts: Some(view.max_attempts),
        attempts_lost: Some(view.attempts_lost),
        attempts: view
            .attempts
            .into_iter()
            .map(|attempt_view| attempt(attempt_view, run_max_ms))
            .collect(),
        token: lease.map(|(token, _)| token),
        node_id: holder,
        lease_expires_in_ms: lease.map(|(_, left)| left),
        lease_ms: Some(view.lease_ms),
        added_at_ms: Some(view.added_at.0),
        run_at_ms: view.run_at.map(|run_at| run_at.0),
        ready_in_ms: view.run_at.map(|run_at| run_at.0.saturating_sub(now.0)),
        ended_at_ms: view.finished_at.map(|ended| ended.0),
        result: results::value(view.result.as_ref()),
        result_omitted,
        error,
        error_group,
        progress: view.progress.as_ref().map(json),
        depends_on: view.depends_on,
        group: view.group,
        tags: view.tags,
        needs: needs(&view.conditions),
        depends_min: view.conditions.depends_min,
        run_max_ms,
        share: view.conditions.share,
        changes: view.edits.into_iter().map(edit).collect(),
        tombstone: false,
        archived: false,
    }
}

fn left_over(view: TombstoneView) -> Job {
    Job {
        work_id: view.id,
        state: view.state,
        token: view.token,
        tombstone: true,
        waiting_for: None,
        dead_letter_of: view.dead_letter_of,
        archived: false,
        queue: None,
        work_type: None,
        payload: None,
        payload_preview: None,
        priority: None,
        attempt: None,
        max_attempts: None,
        attempts_lost: None,
        attempts: Vec::new(),
        node_id: None,
        lease_expires_in_ms: None,
        lease_ms: None,
        added_at_ms: None,
        run_at_ms: None,
        ready_in_ms: None,
        ended_at_ms: None,
        result: results::value(view.result.as_ref()),
        result_omitted: results::omission(view.result.as_ref(), false),
        error: None,
        error_group: None,
        progress: None,
        depends_on: Vec::new(),
        group: None,
        tags: BTreeMap::new(),
        needs: wire::Needs::new(),
        depends_min: None,
        run_max_ms: None,
        share: None,
        changes: Vec::new(),
    }
}

fn needs(conditions: &Conditions) -> wire::Needs {
    let needs = conditions.needs.iter().map(|(name, need)| {
        let need = match need {
            Need::Amount(amount) => wire::Need::Amount(*amount),
            Need::Kind(kind) => wire::Need::Kind(kind.to_string()),
        };
        (name.to_string(), need)
    });
    needs.collect()
}

fn edit(edit: Edit) -> JobEdit {
    let name = |edited: &EditedField| match edited {
        EditedField::Queue(_) => "queue",
        EditedField::Priority(_) => "priority",
        EditedField::Delay => "delay",
        EditedField::Tags => "tags",
        EditedField::Payload => "payload",
    };
    let queue = |edited: &EditedField| match edited {
        EditedField::Queue(queue) => Some(queue.clone()),
        _ => None,
    };
    let priority = |edited: &EditedField| match edited {
        EditedField::Priority(priority) => Some(*priority),
        _ => None,
    };
    JobEdit {
        at_ms: edit.at.0,
        by: edit.by.map(|by| by.to_string()),
        fields: edit.fields.iter().map(name).map(str::to_owned).collect(),
        queue: edit.fields.iter().find_map(queue),
        priority: edit.fields.iter().find_map(priority),
    }
}

fn attempt(view: AttemptView, run_max_ms: Option<u64>) -> Attempt {
    let limit = lost::time_limit(&view, run_max_ms);
    let mut error = view.error.map(|error| error.to_string());
    let reason = error.take_if(|_| view.end == Some(state::AttemptEnd::Released));
    Attempt {
        attempt: view.attempt,
        token: view.token,
        node_id: view.worker,
        claimed_at_ms: view.claimed_at.0,
        ended_at_ms: view.ended_at.map(|ended| ended.0),
        end: view.end,
        reason,
        error: limit.or(error),
        waited_for: None,
        slept: false,
    }
}
