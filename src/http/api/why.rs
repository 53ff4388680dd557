//! `GET /work/why/{work_id}`, `GET /queues/{name}/why`.

use crate::{
    http::{
        answer::{Failure, Reply, refused},
        call::{Call, consistency},
        convert::present::{error_of, why},
    },
    node::{Consistency, ValueAtRevision},
    queue::{JobId, JobOrTombstone, JobState, QueueName, Rejection, State, WaitExplanation},
    wire::{Freshness, WhyResponse},
};

/// What the state says about the job in question.
enum JobLookup {
    /// The job, and its error if it has failed.
    Job(WaitExplanation, Option<String>),
    /// The job has ended and left the state.
    Left(JobId, JobState),
    /// The queue has no unfinished job.
    Nothing,
}

pub(super) async fn of_job(call: Call) -> Result<Reply, Failure> {
    let job = call.named("work_id", JobId::parse)?;
    let looked = |state: &State| match state.job(&job)? {
        JobOrTombstone::Job(view) => Some(JobLookup::Job(state.why(&job)?, error_of(&view))),
        JobOrTombstone::Tombstone(left) => Some(JobLookup::Left(left.id, left.state)),
    };
    respond(&call, looked, || Rejection::JobNotFound { job: job.clone() }, None).await
}

/// Explains why no worker is processing the next job of a queue.
pub(super) async fn of_queue(call: Call) -> Result<Reply, Failure> {
    let queue = call.named("queue", QueueName::parse)?;
    let looked = |state: &State| {
        let next = || state.next_of(&queue).and_then(|job| state.why(&job));
        state
            .queue(&queue)
            .map(|_| next().map_or(JobLookup::Nothing, |it| JobLookup::Job(it, None)))
    };
    let unknown = || Rejection::QueueNotFound { queue: queue.clone() };
    respond(&call, looked, unknown, Some(&queue)).await
}

async fn respond(
    call: &Call,
    looked: impl FnOnce(&State) -> Option<JobLookup> + Send,
    unknown: impl FnOnce() -> Rejection + Send,
    queue: Option<&QueueName>,
) -> Result<Reply, Failure> {
    let freshness = Freshness::parse(call.query.as_deref())?;
    let (handle, consistency) = (&call.server.handle, consistency(freshness));
    let looked = |state: &State| {
        let found = looked(state);
        let (attempt, saved) = match &found {
            Some(JobLookup::Job(waits, _)) => {
                (state.last_unsuccessful_attempt(&waits.job), state.saved(&waits.job))
            }
            _ => (None, None),
        };
        (found, attempt, saved, state.clock())
    };
    let ValueAtRevision { value: (found, mut attempt, saved, clock), rev } =
        handle.read(consistency, call.hold, looked).await?;
    let (queue, job, reasons) = match found {
        None => return Err(refused(unknown(), rev)),
        Some(JobLookup::Nothing) => (queue.cloned(), None, vec![why::nothing_to_do(queue)]),
        Some(JobLookup::Left(job, state)) => {
            (None, Some((job, state)), vec![why::ended(state, None)])
        }
        Some(JobLookup::Job(waits, error)) => {
            let pollers = match consistency {
                Consistency::Linearizable => handle.pollers().await,
                Consistency::Stale => handle.pollers_here(),
            };
            let now = why::ClockReadings { clock, wall_ms: handle.wall_ms() };
            let shortage = handle.shortage_for_claims();
            let mut reasons = why::reasons(&waits, error.as_deref(), &pollers, shortage, now);
            if let Some(saved) = saved {
                if let Some(stop) = &saved.stop {
                    reasons.insert(0, why::saved::stopped(&waits.job, stop));
                    attempt = None;
                }
                reasons.extend(why::saved::reasons(&waits, &saved));
            }
            if let Some(attempt) = attempt {
                why::add_last_attempt(&mut reasons, &attempt, &waits.job, now);
            }
            (Some(waits.queue), Some((waits.job, waits.state)), reasons)
        }
    };
    let (work_id, state) = job.unzip();
    let body = WhyResponse { work_id, queue, state, reasons, rev };
    Ok(Reply::ok(&body).at(rev).seen(freshness))
}
