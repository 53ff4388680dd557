//! Turns requests into the queue's commands. Only this module fills in defaults and ids. Clients in
//! the same process (the simulation) use it, too.

use std::{
    collections::BTreeSet,
    sync::{Arc, LazyLock},
};

use bytes::Bytes;
use serde_json::value::RawValue;
use state::{
    Action, Add, AddUnique, AddWithConditions, Backoff, COST_TAG, Claim, ClaimWithCapacity,
    Command, Complete, CompleteUnique, CompleteWithConditions, Conditions, ConfigureQueue, Delay,
    Fail, Filter, Heartbeat, HeartbeatItem, JobChange, JobId, LeaseRef, MissedRunPolicy,
    NAME_DEFAULT, Need, Needs, NewJob, OnDuplicate, OverlapPolicy, PRIORITY_DEFAULT, Patch,
    PauseShare, Payload, QueueName, RATE_PERIOD_MS_DEFAULT, RankedClaim, Recurrence, Release,
    ReleaseWithDetails, RequestId, Resource, Retry, RetryJobs, ScheduleName, SetPlacement,
    SetQueue, SetRetryPolicy, SetSchedule, SetShareLimits, UNIQUE_TAG, WallMs, WorkType,
};

use super::present;

/// The most jobs that `claim_batch` grants, unless the request names a number.
const BATCH_MAX: u32 = 10;
static JSON: LazyLock<Arc<str>> = LazyLock::new(|| "application/json".into());
const IS_A_NAME: &str = "the constant and the fresh id are names";

/// A job to add, with its conditions.
#[derive(Debug, Clone)]
pub(crate) struct JobToAdd {
    pub(crate) job: NewJob,
    pub(crate) conditions: Conditions,
    /// Whether the job's queue becomes private if this job creates it.
    pub(crate) is_private: bool,
    /// When the add is merged into a job with the same tag `unique`; `None`: never.
    pub(crate) mode: Option<OnDuplicate>,
}

impl JobToAdd {
    /// The job that a request describes, with this id.
    pub(crate) fn new(id: JobId, mut request: wire::AddRequest) -> Self {
        let mut needs = Needs::new();
        for (name, need) in std::mem::take(&mut request.needs).into_iter().map(need) {
            needs.insert(name, need);
        }
        let conditions = Conditions {
            needs,
            depends_min: request.depends_min,
            run_max_ms: request.run_max_ms,
            share: request.share.take(),
        };

        let is_private = request.private.unwrap_or_default();
        let mut mode = None;
        if let Some(key) = request.unique.take() {
            request.tags.insert(UNIQUE_TAG.to_owned(), key);
            mode = Some(request.on_duplicate.unwrap_or_default());
        }
        if let Some(cost) = request.cost {
            request.tags.insert(COST_TAG.to_owned(), cost.to_string());
        }
        Self { job: new_job(id, request), conditions, is_private, mode }
    }

    /// Whether [`Command::Add`] can add the job.
    fn is_plain(&self) -> bool {
        self.conditions.is_empty() && !self.is_private && self.mode.is_none()
    }
}

pub(super) fn need((name, need): (String, wire::Need)) -> (Arc<str>, Need) {
    let need = match need {
        wire::Need::Amount(amount) => Need::Amount(amount),
        wire::Need::Kind(kind) => Need::Kind(kind.into()),
    };
    (name.into(), need)
}

fn resource((name, resource): (String, wire::Resource)) -> (Arc<str>, Resource) {
    let resource = match resource {
        wire::Resource::Amount(amount) => Resource::Amount(amount),
        wire::Resource::Kind(kind) => Resource::Kinds([kind.into()].into()),
        wire::Resource::Kinds(kinds) => Resource::Kinds(kinds.into_iter().map(Arc::from).collect()),
    };
    (name.into(), resource)
}

/// The command that adds the job of a request, with this id.
pub fn add_one(id: JobId, request: wire::AddRequest) -> Command {
    add([JobToAdd::new(id, request)])
}

/// The shortest command that can add these jobs.
pub(crate) fn add(jobs: impl AsRef<[JobToAdd]> + IntoIterator<Item = JobToAdd>) -> Command {
    if jobs.as_ref().iter().all(JobToAdd::is_plain) {
        let jobs = jobs.into_iter().map(|to_add| to_add.job).collect();
        return Command::Add(Add { jobs });
    }

    let modes = modes(jobs.as_ref());
    let add = with_conditions(jobs.into_iter().collect());
    match modes {
        Some(modes) => Command::AddUnique(Box::new(AddUnique { add, modes })),
        None => Command::AddWithConditions(add),
    }
}

/// The jobs, their conditions, and the queues that they make private.
pub(crate) fn with_conditions(jobs: Vec<JobToAdd>) -> AddWithConditions {
    let private = jobs.iter().filter(|to_add| to_add.is_private);
    let private_queues: BTreeSet<QueueName> =
        private.map(|to_add| to_add.job.queue.clone()).collect();
    let (jobs, conditions) = split_conditions(jobs);
    AddWithConditions { jobs, conditions, private_queues }
}

/// The mode of each job; `None` if no job has `unique`.
fn modes(jobs: &[JobToAdd]) -> Option<Vec<Option<OnDuplicate>>> {
    let modes = jobs.iter().map(|to_add| to_add.mode);
    if modes.clone().any(|mode| mode.is_some()) { Some(modes.collect()) } else { None }
}

/// Separates jobs from their conditions. The list of conditions is empty if no job has any.
fn split_conditions(jobs: Vec<JobToAdd>) -> (Vec<NewJob>, Vec<Conditions>) {
    let has_conditions = jobs.iter().any(|to_add| !to_add.conditions.is_empty());
    let (jobs, conditions) = jobs.into_iter().map(|to_add| (to_add.job, to_add.conditions)).unzip();
    (jobs, if has_conditions { conditions } else { Vec::new() })
}

/// Converts a job of a request to the queue's type, with this id and all defaults.
pub(crate) fn new_job(id: JobId, job: wire::AddRequest) -> NewJob {
    NewJob {
        id,
        queue: job.queue.unwrap_or_else(|| QueueName::parse(NAME_DEFAULT).expect(IS_A_NAME)),
        work_type: job.work_type.unwrap_or_else(|| WorkType::parse(NAME_DEFAULT).expect(IS_A_NAME)),
        payload: payload(job.payload),
        priority: job.priority.unwrap_or(PRIORITY_DEFAULT),
        delay: delay(job.delay_ms, job.run_at_ms),
        lease_ms: job.lease_ms,
        max_attempts: job.max_attempts,
        backoff: job.backoff.map_or_else(Backoff::default, backoff),
        expires_in_ms: job.expires_in_ms,
        depends_on: job.depends_on,
        on_dependency_failure: job.on_dependency_failure.unwrap_or_default(),
        group: job.group,
        tags: job.tags,
    }
}

fn payload(json: Option<Box<RawValue>>) -> Payload {
    let bytes = json.map_or_else(|| Bytes::from_static(b"{}"), json_bytes);
    Payload { bytes: bytes.into(), content_type: Arc::clone(&JSON) }
}

fn json_bytes(json: Box<RawValue>) -> Bytes {
    Box::<str>::from(json).into_boxed_bytes().into()
}

fn delay(delay_ms: Option<u64>, run_at_ms: Option<u64>) -> Delay {
    match (delay_ms, run_at_ms) {
        (_, Some(run_at_ms)) => Delay::Until(WallMs(run_at_ms)),
        (None | Some(0), None) => Delay::None,
        (Some(delay_ms), None) => Delay::For(delay_ms),
    }
}

fn backoff(backoff: wire::Backoff) -> Backoff {
    Backoff {
        initial_ms: backoff.initial_ms,
        factor_thousandths: thousandths(backoff.factor),
        max_ms: backoff.max_ms,
        jitter_thousandths: thousandths(backoff.jitter),
    }
}

/// Converts a factor to thousandths, because the queue's rules use no floats.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the wire holds factors and jitters to 0–1000, so this is at most a million"
)]
fn thousandths(factor: f64) -> u32 {
    (factor * 1000.0).round() as u32
}

/// The claim that a request describes.
pub fn claim(
    claim: wire::ClaimRequest,
    kind: wire::ClaimKind,
    request_id: RequestId,
) -> RankedClaim {
    let max = match kind {
        wire::ClaimKind::One => 1,
        wire::ClaimKind::Batch => claim.max.unwrap_or(BATCH_MAX),
    };
    let capacity = claim.capacity.into_iter().map(resource).collect();
    let rank = claim.rank.unwrap_or_default();
    let claim = Claim {
        worker: claim.node_id,
        session: claim.session,
        queues: claim.queues,
        work_types: claim.work_types,
        max,
        lease_ms: claim.lease_ms,
        request_id,
        labels: claim.labels,
    };
    RankedClaim { with: ClaimWithCapacity { claim, capacity }, rank }
}

/// The heartbeat that a request describes.
pub fn heartbeat(heartbeat: wire::HeartbeatRequest) -> Heartbeat {
    let items = heartbeat.items.into_iter().map(|item| HeartbeatItem {
        lease: LeaseRef { job: item.work_id, token: item.token },
        lease_ms: item.lease_ms,
        progress: item.progress.map(json_bytes),
    });
    Heartbeat { worker: heartbeat.node_id, items: items.collect() }
}

/// The completion that a request describes. Jobs in `then` get a new id if they have none.
pub fn complete(complete: wire::CompleteRequest, fresh_id: impl Fn() -> JobId) -> Command {
    let then = complete.then.into_iter().map(|mut job| {
        let id = job.work_id.take().unwrap_or_else(&fresh_id);
        JobToAdd::new(id, job)
    });
    let then: Vec<JobToAdd> = then.collect();
    let modes = modes(&then);
    let (follow_ups, conditions) = split_conditions(then);

    let omitted = complete.result_omitted.as_deref().map(state::omitted_result);
    let complete = Complete {
        lease: LeaseRef { job: complete.work_id, token: complete.token },
        result: omitted.or_else(|| complete.result.map(json_bytes)),
        follow_ups,
    };

    if let Some(modes) = modes {
        let with = CompleteWithConditions { complete, conditions };
        Command::CompleteUnique(Box::new(CompleteUnique { with, modes }))
    } else if conditions.is_empty() {
        Command::Complete(complete)
    } else {
        Command::CompleteWithConditions(Box::new(CompleteWithConditions { complete, conditions }))
    }
}

/// The failure that a request describes.
pub fn fail(fail: wire::FailRequest) -> Fail {
    let retry = match (fail.retry, fail.retry_in_ms) {
        (Some(false), _) => Retry::Never,
        (_, Some(retry_in_ms)) => Retry::After(retry_in_ms),
        (_, None) => Retry::Backoff,
    };
    Fail {
        lease: LeaseRef { job: fail.work_id, token: fail.token },
        error: fail.error.map(Arc::from),
        retry,
    }
}

/// The release that a request describes.
pub fn release(request: wire::ReleaseRequest) -> ReleaseWithDetails {
    let lease = LeaseRef { job: request.work_id, token: request.token };
    ReleaseWithDetails {
        release: Release { lease, delay_ms: request.delay_ms.unwrap_or(0) },
        reason: request.reason.map(Arc::from),
        is_unstarted: request.unstarted,
    }
}

/// The command for `pause_share_ms`. It must come before the failure or release, while the token
/// still holds the job.
pub fn pause_share(lease: &LeaseRef, pause_share_ms: Option<u64>) -> Option<Command> {
    pause_share_ms.map(|ms| Command::PauseShare(PauseShare { lease: lease.clone(), ms }))
}

/// The same for `pause_queue_ms`.
pub fn pause_queue(lease: &LeaseRef, pause_queue_ms: Option<u64>) -> Option<Command> {
    pause_queue_ms.map(|ms| Command::PauseQueue(PauseShare { lease: lease.clone(), ms }))
}

pub(crate) fn set_queue(queue: QueueName, set: &wire::SetQueueRequest) -> Action {
    let placement = SetPlacement {
        is_private: match set.private {
            Patch::Keep => None,
            Patch::Clear => Some(false),
            Patch::Set(is_private) => Some(is_private),
        },
        reserve_after_ms: set.reserve_after_ms,
    };
    let sets_placement =
        placement.is_private.is_some() || placement.reserve_after_ms != Patch::Keep;
    let shares = SetShareLimits {
        max_leased: set.share_max_leased,
        rate: set.share_rate,
        period_ms: match (set.share_rate, set.share_rate_period_ms) {
            // Otherwise the next rate would get the period of this one.
            (Patch::Clear, Patch::Keep) => Patch::Clear,
            (_, period_ms) => period_ms,
        },
    };
    let retries = SetRetryPolicy {
        max_age_ms: set.max_age_ms,
        dead_letters_to: set.dead_letters_to.clone(),
        dead_letters_after: set.dead_letters_after,
    };
    let rate_period_ms = set.rate_period_ms;
    let set = SetQueue {
        queue,
        is_paused: match set.paused {
            Patch::Keep => None,
            Patch::Clear => Some(false),
            Patch::Set(is_paused) => Some(is_paused),
        },
        max_jobs: set.max_jobs,
        max_bytes: set.max_bytes,
        default_lease_ms: set.default_lease_ms,
        max_attempts: set.max_attempts,
        max_leased: set.max_leased,
        rate_per_second: if set.rate == Patch::Keep { set.rate_per_second } else { set.rate },
    };

    let configures = shares != SetShareLimits::default() || retries != SetRetryPolicy::default();
    let configure =
        |set: SetQueue| Box::new(ConfigureQueue { placement, shares, retries, ..set.into() });
    if let Patch::Set(period_ms) = rate_period_ms
        && period_ms != RATE_PERIOD_MS_DEFAULT
    {
        Action::ConfigureQueueWithPeriod(configure(set), period_ms)
    } else if configures {
        Action::ConfigureQueue(configure(set))
    } else if sets_placement {
        Action::PlaceQueue { set, placement }
    } else {
        Action::SetQueue(set)
    }
}

pub(crate) fn retry_jobs(jobs: wire::RetriedJobs) -> RetryJobs {
    RetryJobs { queue: jobs.queue, state: jobs.state, limit: jobs.limit }
}

pub(crate) fn filter(list: wire::ListQuery) -> Filter {
    let wire::ListQuery { queue, states, work_type, tags, past, .. } = list;
    let receive = past.waiting_for.clone();
    Filter { queue, states, work_type, tags, ..past_filter(past) }.waiting_for(receive)
}

/// The filter that selects the jobs of a bulk action.
pub(crate) fn filter_of(filter: wire::JobFilter) -> Filter {
    let wire::JobFilter { queue, states, work_type, tags, past } = filter;
    let tags = tags.into_iter().collect();
    let receive = past.waiting_for.clone();
    Filter { queue, states, work_type, tags, ..past_filter(past) }.waiting_for(receive)
}

fn past_filter(past: wire::Past) -> Filter {
    Filter {
        worker: past.node_id,
        share: past.share,
        is_paused: past.paused,
        is_stopped: past.stopped,
        error: past.error,
        error_group: past.error_group.map(|group| group.0),
        text: past.text,
        added_before: past.added_before_ms.map(WallMs),
        added_since: past.added_since_ms.map(WallMs),
        ended_since: past.ended_since_ms.map(WallMs),
        ended_before: past.ended_before_ms.map(WallMs),
        unchanged_since: past.unchanged_since_ms.map(WallMs),
        ..Filter::default()
    }
}

/// The changes to a job that a request describes.
pub(crate) fn job_change(changes: wire::JobChanges) -> JobChange {
    let is_delayed = changes.delay_ms.is_some() || changes.run_at_ms.is_some();
    JobChange {
        queue: changes.queue,
        priority: changes.priority,
        delay: is_delayed.then(|| delay(changes.delay_ms, changes.run_at_ms)),
        tags: changes.tags,
        payload: changes.payload.map(|json| payload(Some(json))),
    }
}

/// The times of a schedule.
pub(crate) fn times(set: &wire::SetScheduleRequest) -> Recurrence {
    match (&set.cron, set.every_ms) {
        (Some(expression), _) => Recurrence::Cron {
            expression: expression.as_str().into(),
            time_zone: set.time_zone.as_deref().unwrap_or("UTC").into(),
        },
        (None, every_ms) => Recurrence::Every(every_ms.unwrap_or(u64::MAX)),
    }
}

/// The new settings of a schedule, whose first time is `next`.
pub(crate) fn set_schedule(
    schedule: ScheduleName,
    set: wire::SetScheduleRequest,
    next: Option<WallMs>,
) -> SetSchedule {
    let id = JobId::parse(schedule.as_str()).expect("a schedule's name is a job's, too");
    let recurrence = times(&set);
    let JobToAdd { job, conditions, .. } = JobToAdd::new(id, set.job);
    SetSchedule {
        schedule,
        recurrence,
        job,
        conditions,
        missed: match set.missed {
            wire::MissedTimes::None => MissedRunPolicy::None,
            wire::MissedTimes::Last => MissedRunPolicy::Last,
            wire::MissedTimes::All => MissedRunPolicy::All(set.missed_max),
        },
        overlap: match set.overlap {
            wire::Overlapping::Add => OverlapPolicy::Add,
            wire::Overlapping::Skip => OverlapPolicy::Skip,
        },
        is_paused: set.paused,
        next,
    }
}

/// Converts a schedule's job back to the request that describes it.
pub(crate) fn request_of(job: &NewJob, conditions: &Conditions) -> wire::AddRequest {
    let is_default = |name: &str| name == NAME_DEFAULT;
    let needs = conditions.needs.iter().map(|(name, need)| {
        let need = match need {
            Need::Amount(amount) => wire::Need::Amount(*amount),
            Need::Kind(kind) => wire::Need::Kind(kind.to_string()),
        };
        (name.to_string(), need)
    });
    let (delay_ms, run_at_ms) = match job.delay {
        Delay::None => (None, None),
        Delay::For(ms) => (Some(ms), None),
        Delay::Until(at) => (None, Some(at.0)),
    };
    wire::AddRequest {
        payload: Some(present::payload(&job.payload)),
        queue: Some(job.queue.clone()).filter(|queue| !is_default(queue.as_str())),
        work_type: Some(job.work_type.clone()).filter(|kind| !is_default(kind.as_str())),
        priority: Some(job.priority).filter(|priority| *priority != PRIORITY_DEFAULT),
        delay_ms,
        run_at_ms,
        lease_ms: job.lease_ms,
        max_attempts: job.max_attempts,
        backoff: (job.backoff != Backoff::default()).then(|| wire::Backoff {
            initial_ms: job.backoff.initial_ms,
            factor: f64::from(job.backoff.factor_thousandths) / 1000.0,
            max_ms: job.backoff.max_ms,
            jitter: f64::from(job.backoff.jitter_thousandths) / 1000.0,
        }),
        expires_in_ms: job.expires_in_ms,
        group: job.group.clone(),
        tags: job.tags.clone(),
        needs: needs.collect(),
        run_max_ms: conditions.run_max_ms,
        share: conditions.share.clone(),
        ..wire::AddRequest::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(body: &str) -> NewJob {
        let request = wire::AddRequest::parse(body.as_bytes()).unwrap();
        new_job(JobId::parse("j").unwrap(), request)
    }

    #[test]
    fn what_is_not_said_has_the_tables_default() {
        let job = job("{}");
        assert_eq!((job.queue.as_str(), job.work_type.as_str()), ("default", "default"));
        assert_eq!((job.priority, job.delay, job.backoff), (50, Delay::None, Backoff::default()));
        assert_eq!(job.payload.bytes, Bytes::from_static(b"{}").into());
        assert_eq!(&*job.payload.content_type, "application/json");
    }

    #[test]
    fn what_is_said_arrives() {
        let job =
            job(r#"{"payload":[1, 2],"delay_ms":"1s","backoff":{"factor":1.5,"jitter":0.333}}"#);
        assert_eq!((job.id.as_str(), job.delay), ("j", Delay::For(1000)));
        assert_eq!(job.payload.bytes, Bytes::from_static(b"[1, 2]").into());
        let thousandths = (job.backoff.factor_thousandths, job.backoff.jitter_thousandths);
        assert_eq!(thousandths, (1500, 333));
    }

    #[test]
    fn a_queue_whose_pause_is_cleared_is_let_on() {
        let set = |body: &str| {
            let request = wire::SetQueueRequest::parse(body.as_bytes()).unwrap();
            match set_queue(QueueName::parse("q").unwrap(), &request) {
                Action::SetQueue(set) => set,
                other => panic!("{other:?} is more than was asked for"),
            }
        };
        let paused = |body| set(body).is_paused;
        assert_eq!((paused("{}"), paused(r#"{"paused":null}"#)), (None, Some(false)));
        assert_eq!(paused(r#"{"paused":true}"#), Some(true));
        let one = set(r#"{"max_jobs":7,"max_leased":null}"#);
        assert_eq!((one.max_jobs, one.max_leased), (Patch::Set(7), Patch::Clear));
    }

    #[test]
    fn fail_says_when_to_try_again() {
        let retry = |body: &str| fail(wire::FailRequest::parse(body.as_bytes()).unwrap()).retry;
        assert_eq!(retry(r#"{"work_id":"j","token":1}"#), Retry::Backoff);
        assert_eq!(retry(r#"{"work_id":"j","token":1,"retry_in_ms":5}"#), Retry::After(5));
        assert_eq!(retry(r#"{"work_id":"j","token":1,"retry":false}"#), Retry::Never);
    }
}
