//! `GET /work/why/{work_id}`, `GET /queues/{name}/why`.

use std::collections::BTreeSet;

use state::{
    ClockMs, JobId, JobOrTombstone, JobState, QueueName, Rejection, State, WaitExplanation,
    WaitReason, WorkerId,
};
use wire::{Freshness, Reason, WhyResponse};

use crate::{
    http::{
        call::{Call, consistency},
        convert::present::{error_of, why},
        reply::{Failure, Reply, refused},
    },
    node::{Consistency, PollingWorker, ValueAtRevision},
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

pub(super) async fn explain_job(call: Call) -> Result<Reply, Failure> {
    let job = call.named("work_id", JobId::parse)?;
    let looked = |state: &State| {
        if !may_see_job(&call, state, &job) {
            return None;
        }
        match state.job(&job)? {
            JobOrTombstone::Job(view) => {
                let error = error_of(&view).map(|error| call.redact_error(&error).to_owned());
                Some(JobLookup::Job(state.explain_wait(&job)?, error))
            }
            JobOrTombstone::Tombstone(left) => Some(JobLookup::Left(left.id, left.state)),
        }
    };
    respond(&call, looked, || Rejection::JobNotFound { job: job.clone() }, None).await
}

/// Explains why no worker is processing the next job of a queue.
pub(super) async fn explain_queue(call: Call) -> Result<Reply, Failure> {
    let queue = call.own_queue()?;
    let looked = |state: &State| {
        let next = || state.next_of(&queue).and_then(|job| state.explain_wait(&job));
        state.queue(&queue).map(|_| {
            next().map_or(JobLookup::Nothing, |wait_explanation| {
                JobLookup::Job(wait_explanation, None)
            })
        })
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
        let (attempt, saved, foreign) = match &found {
            Some(JobLookup::Job(waits, _)) => (
                state.last_unsuccessful_attempt(&waits.job),
                state.saved(&waits.job),
                foreign_jobs(call, state, waits),
            ),
            _ => (None, None, BTreeSet::new()),
        };
        // The state's clock stands still between two entries.
        let idle_ms = handle.wall_ms().saturating_sub(state.wall().0);
        (found, attempt, saved, foreign, ClockMs(state.clock().0.saturating_add(idle_ms)))
    };
    let ValueAtRevision { value: (found, mut attempt, saved, foreign, clock), rev } =
        handle.read(consistency, call.hold, looked).await?;
    let (queue, job, reasons) = match found {
        None => return Err(refused(unknown(), rev)),
        Some(JobLookup::Nothing) => (queue.cloned(), None, vec![why::nothing_to_do(queue)]),
        Some(JobLookup::Left(job, state)) => {
            (None, Some((job, state)), vec![why::ended(state, None)])
        }
        Some(JobLookup::Job(mut waits, error)) => {
            let mut pollers = match consistency {
                Consistency::Linearizable => handle.pollers().await,
                Consistency::Stale => handle.pollers_here(),
            };
            hide_foreign_workers(call, &mut pollers);
            waits.obstacles.retain(|obstacle| !is_past_wait_for_cost(obstacle, clock));
            waits.dead_letter_of.take_if(|source| !call.may_see_queue(Some(source)));

            let now = why::ClockReadings { clock, wall_ms: handle.wall_ms() };
            let shortage = handle.shortage_for_claims();
            let mut reasons = why::reasons(&waits, error.as_deref(), &pollers, shortage, now);
            hide_foreign_obstacles(call, &waits, &foreign, &mut reasons);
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

fn may_see_job(call: &Call, state: &State, job: &JobId) -> bool {
    call.may_see_queue(state.outline(job).and_then(|outline| outline.queue).as_ref())
}

/// Whether the caller may learn a worker's name: it sees all queues, or the worker's token has the same queues.
fn may_see_worker(call: &Call, worker: &WorkerId) -> bool {
    call.limits().is_none() || call.worker(worker.plain()) == *worker
}

/// Whether a job's cost fits by now. No entry marks that time unless a claim has found the job.
fn is_past_wait_for_cost(obstacle: &WaitReason, now: ClockMs) -> bool {
    match obstacle {
        WaitReason::Rate { needed: 2.., until, .. }
        | WaitReason::ShareRate { needed: 2.., until, .. } => *until <= now,
        _ => false,
    }
}

/// The jobs that a job waits for, and that the caller may not see.
fn foreign_jobs(call: &Call, state: &State, waits: &WaitExplanation) -> BTreeSet<JobId> {
    let mut named = BTreeSet::new();
    for obstacle in &waits.obstacles {
        match obstacle {
            WaitReason::Dependencies { open, .. } => {
                named.extend(open.iter().map(|(job, _)| job.clone()));
            }
            WaitReason::Group { job, .. } => _ = named.insert(job.clone()),
            _ => {}
        }
    }

    named.retain(|job| !may_see_job(call, state, job));
    named
}

/// The workers of other tokens still count, because they may take the caller's jobs.
fn hide_foreign_workers(call: &Call, pollers: &mut [PollingWorker]) {
    for poller in pollers.iter_mut().filter(|poller| !may_see_worker(call, &poller.worker)) {
        poller.worker = WorkerId::parse("another-worker").expect("it is a name");
    }
}

/// Replaces the texts that name a job or a worker of another token. `reasons` begins with one for each obstacle.
fn hide_foreign_obstacles(
    call: &Call,
    waits: &WaitExplanation,
    foreign: &BTreeSet<JobId>,
    reasons: &mut [Reason],
) {
    for (obstacle, reason) in waits.obstacles.iter().zip(reasons) {
        let text = match obstacle {
            WaitReason::Dependencies { open, .. }
                if open.iter().any(|(job, _)| foreign.contains(job)) =>
            {
                "it waits for its dependencies, including one that your token can't see"
            }
            WaitReason::Group { job, .. } if foreign.contains(job) => {
                "a job of the same group that your token can't see runs first"
            }
            WaitReason::Reserved { worker } if !may_see_worker(call, worker) => {
                "a worker is reserved for it, and starts it after its current jobs"
            }
            _ => continue,
        };
        text.clone_into(&mut reason.text);
    }
}
