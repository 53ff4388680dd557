//! `GET /schedules`, `GET|PUT|DELETE /schedules/{name}`, `POST /schedules/{name}/pause`, `…/resume`, `…/run`.

use hyper::StatusCode;
use serde_json::value::to_raw_value;
use state::{
    self, Action, JobId, JobOutline, MissedRunPolicy, OverlapPolicy, Recurrence, Rejection,
    RequestId, ScheduleName, State, WallMs,
};
use tokio::task::yield_now;
use wire::{
    ApiError, Done, GetScheduleQuery, MissedTimes, OperationRequest, Overlapping, Schedule,
    ScheduleOperated, ScheduleResponse, SchedulesQuery, SchedulesResponse, SetScheduleRequest,
    hint_of_cron, hint_of_time_zone,
};

use crate::{
    http::{
        call::{Call, consistency},
        convert::{
            command,
            present::{OperationResult, views},
        },
        reply::{Failure, Reply, refused},
    },
    node::{Calendar, Consistency, InvalidRecurrence, Unavailable, ValueAtRevision},
};

/// A page ends before its schedules have more bytes than this. One schedule has little more than 1 MiB.
const PAGE_BYTES_MAX: usize = 32 << 20;

pub(super) async fn list(call: Call) -> Result<Reply, Failure> {
    let SchedulesQuery { names: query, shown: expected, .. } =
        SchedulesQuery::parse(call.query.as_deref())?;
    let (after, limit) = (query.after.clone(), query.limit as usize);
    let looked = |state: &State| {
        let is_later = |schedule: &&state::Schedule| {
            after.as_ref().is_none_or(|after| schedule.name > *after)
                && call.may_see_queue(Some(&schedule.job.queue))
        };
        let (mut later, mut page, mut bytes) =
            (state.schedules().filter(is_later).peekable(), Vec::new(), 0);
        while let Some(schedule) = later.next_if(|schedule| {
            page.len() < limit && bytes + schedule.job_bytes() <= PAGE_BYTES_MAX
        }) {
            bytes += schedule.job_bytes();
            page.push(with_last(&call, state, schedule));
        }
        (page, later.peek().is_some())
    };
    let view = call.server.handle.read(consistency(query.freshness), call.hold, looked).await?;
    let ValueAtRevision { value: (found, is_more), rev } = view;
    let next = found.last().filter(|_| is_more).map(|(last, _)| last.name.clone());
    let now = WallMs(call.server.handle.wall_ms());
    let mut schedules = Vec::with_capacity(found.len());
    for schedule in found {
        schedules.push(schedule_to_wire(schedule, now, expected.times));
        // A hundred times of a thousand schedules would keep other requests waiting.
        if expected.times > 1 {
            yield_now().await;
        }
    }
    let body = SchedulesResponse { count: schedules.len(), schedules, next, rev };
    Ok(Reply::ok(&body).at(rev).seen(query.freshness))
}

pub(super) async fn get(call: Call) -> Result<Reply, Failure> {
    let name = call.named("schedule", ScheduleName::parse)?;
    let query = GetScheduleQuery::parse(call.query.as_deref())?;
    let record = state::RecordName::Schedule(name.clone());
    let looked = |state: &State| {
        let found = own_schedule(&call, state, &name)?;
        Some((with_last(&call, state, found), state.version_of(&record)))
    };
    let view = call.server.handle.read(consistency(query.freshness), call.hold, looked).await?;
    let ValueAtRevision { value: Some((found, version)), rev } = view else {
        return Err(refused(Rejection::ScheduleNotFound { schedule: name }, view.rev));
    };
    let schedule = schedule_to_wire(found, WallMs(call.server.handle.wall_ms()), query.shown.times);
    let body = ScheduleResponse { status: None, schedule, duplicate: false, hint: None, rev };
    Ok(Reply::ok(&body).at(rev).seen(query.freshness).with_version(version))
}

pub(super) async fn set(mut call: Call) -> Result<Reply, Failure> {
    let name = call.named("schedule", ScheduleName::parse)?;
    let mut request = SetScheduleRequest::parse(&call.body_alone()?)?;
    let request_id = request.request_id.take();
    let times = command::times(&request);
    let next = next_of(&times, call.server.handle.wall_ms())?;
    if next.is_none() {
        return Err(ApiError::invalid("cron", "has no future times").into());
    }
    // An unchanged schedule keeps its next time.
    let stays_paused = request.paused != Some(false);
    let looked = |state: &State| {
        let known =
            own_schedule(&call, state, &name).filter(|schedule| schedule.recurrence == times);
        known
            .filter(|schedule| !schedule.is_paused || stays_paused)
            .and_then(|schedule| schedule.next)
    };
    let known = call.server.handle.read(Consistency::Stale, call.hold, looked).await?.value;
    let set = command::set_schedule(name.clone(), request, known.or(next));
    let (done, _) = call.operate(request_id, Action::SetSchedule(Box::new(set))).await?;
    let OperationResult { is_new, duplicate, .. } = done;
    let looked = |state: &State| {
        own_schedule(&call, state, &name).map(|found| with_last(&call, state, found))
    };
    let view = call.server.handle.read(Consistency::Linearizable, call.hold, looked).await;
    // The change is already applied, so if the read fails, the error "certainly not applied" would be wrong.
    let ValueAtRevision { value, rev } = view.map_err(|_| Unavailable::OutcomeUnknown)?;
    let found =
        value.ok_or_else(|| refused(Rejection::ScheduleNotFound { schedule: name }, rev))?;
    let schedule = schedule_to_wire(found, WallMs(call.server.handle.wall_ms()), 1);
    let status = Some(if is_new { Done::Created } else { Done::Updated });
    let code = if is_new && !duplicate { StatusCode::CREATED } else { StatusCode::OK };
    let hint = schedule.cron.as_deref().and_then(hint_of_cron);
    let hint = hint.or_else(|| schedule.time_zone.as_deref().and_then(hint_of_time_zone));
    let body = ScheduleResponse { status, schedule, duplicate, hint, rev };
    Ok(Reply::ok(&body).with_status(code).at(rev))
}

pub(super) async fn pause(call: Call) -> Result<Reply, Failure> {
    let pause = |schedule| Action::PauseSchedule { schedule, is_paused: true, next: None };
    operate(call, Done::Paused, pause).await
}

pub(super) async fn resume(mut call: Call) -> Result<Reply, Failure> {
    let (schedule, request_id) = named(&mut call)?;
    let looked = |state: &State| {
        own_schedule(&call, state, &schedule).map(|schedule| schedule.recurrence.clone())
    };
    let view = call.server.handle.read(Consistency::Linearizable, call.hold, looked).await?;
    let Some(times) = view.value else {
        return Err(refused(Rejection::ScheduleNotFound { schedule }, view.rev));
    };
    let next = next_of(&times, call.server.handle.wall_ms())?;
    let action = Action::PauseSchedule { schedule: schedule.clone(), is_paused: false, next };
    submit_schedule_action(&call, Done::Resumed, schedule, request_id, action).await
}

pub(super) async fn run(mut call: Call) -> Result<Reply, Failure> {
    let (schedule, request_id) = named(&mut call)?;
    // A retry with the same request id adds the same job.
    let key = request_id.unwrap_or_else(|| call.fresh_request_id());
    let job = JobId::parse(&format!("{schedule}:{key}")).map_err(|_| {
        let reason = "is too long: the job's id is the schedule's name and this text";
        ApiError::invalid("request_id", reason)
    })?;
    let action = Action::RunSchedule { schedule: schedule.clone(), job };
    submit_schedule_action(&call, Done::Added, schedule, Some(key), action).await
}

pub(super) async fn delete(call: Call) -> Result<Reply, Failure> {
    operate(call, Done::Deleted, Action::DeleteSchedule).await
}

async fn operate(
    mut call: Call,
    status: Done,
    action: fn(ScheduleName) -> Action,
) -> Result<Reply, Failure> {
    let (schedule, request_id) = named(&mut call)?;
    let action = action(schedule.clone());
    submit_schedule_action(&call, status, schedule, request_id, action).await
}

fn named(call: &mut Call) -> Result<(ScheduleName, Option<RequestId>), Failure> {
    let schedule = call.named("schedule", ScheduleName::parse)?;
    let request = OperationRequest::parse(&call.body_alone()?)?;
    Ok((schedule, request.request_id.or_else(|| call.idempotency_key.take())))
}

async fn submit_schedule_action(
    call: &Call,
    status: Done,
    schedule: ScheduleName,
    request_id: Option<RequestId>,
    action: Action,
) -> Result<Reply, Failure> {
    let (done, rev) = call.operate(request_id, action).await?;
    let work_id = done.jobs.into_iter().next();
    let body = ScheduleOperated { status, schedule, work_id, duplicate: done.duplicate, rev };
    Ok(Reply::ok(&body).at(rev))
}

/// The first time after `now_ms`.
fn next_of(times: &Recurrence, now_ms: u64) -> Result<Option<WallMs>, ApiError> {
    let calendar = Calendar::from_recurrence(times)
        .map_err(|InvalidRecurrence { field, reason }| ApiError::invalid(field, reason))?;
    Ok(calendar.next_after(WallMs(now_ms)))
}

/// A schedule, and its last job if the state still knows that job.
type ScheduleWithLastJob = (state::Schedule, Option<JobOutline>);

fn with_last(call: &Call, state: &State, schedule: &state::Schedule) -> ScheduleWithLastJob {
    let last = schedule.last.as_ref().and_then(|last| state.outline(last));
    (schedule.clone(), last.filter(|job| call.may_see_queue(job.queue.as_ref())))
}

/// The schedule with this name, if its jobs are for one of the caller's queues.
fn own_schedule<'state>(
    call: &Call,
    state: &'state State,
    name: &ScheduleName,
) -> Option<&'state state::Schedule> {
    state.schedule(name).filter(|schedule| call.may_see_queue(Some(&schedule.job.queue)))
}

/// Describes a schedule, with its next `count` times.
fn schedule_to_wire((schedule, last): ScheduleWithLastJob, now: WallMs, count: usize) -> Schedule {
    let (cron, time_zone, every_ms) = match &schedule.recurrence {
        Recurrence::Cron { expression, time_zone } => {
            (Some(expression.to_string()), Some(time_zone.to_string()), None)
        }
        Recurrence::Every(period_ms) => (None, None, Some(*period_ms)),
    };
    // Another node may know a time zone that this node doesn't.
    let calendar = Calendar::from_recurrence(&schedule.recurrence).ok();
    let first = schedule.next.filter(|_| !schedule.is_paused);
    let first = first.or_else(|| calendar.as_ref()?.next_after(now));
    let next = |at: &WallMs| calendar.as_ref()?.next_after(*at);
    let job = command::request_of(&schedule.job, &schedule.conditions);
    Schedule {
        schedule: schedule.name.clone(),
        cron,
        time_zone,
        every_ms,
        job: to_raw_value(&job).expect("a job has string keys"),
        missed: match schedule.missed {
            MissedRunPolicy::None => MissedTimes::None,
            MissedRunPolicy::Last => MissedTimes::Last,
            MissedRunPolicy::All(_) => MissedTimes::All,
        },
        missed_max: match schedule.missed {
            MissedRunPolicy::All(most) => Some(most),
            MissedRunPolicy::None | MissedRunPolicy::Last => None,
        },
        overlap: match schedule.overlap {
            OverlapPolicy::Add => Overlapping::Add,
            OverlapPolicy::Skip => Overlapping::Skip,
        },
        paused: schedule.is_paused,
        times_ms: std::iter::successors(first, next).take(count).map(|at| at.0).collect(),
        last_work_id: schedule.last.clone(),
        last: last.map(views::related),
        added: schedule.added,
        skipped: schedule.skipped,
    }
}
