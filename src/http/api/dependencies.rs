//! The states and results of the jobs that claimed jobs depend on.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::{Instant, timeout_at};

use crate::{
    http::{
        call::{Call, steps::DEPENDENCIES_A_STEP},
        convert::present,
    },
    node::{Consistency, Unavailable},
    queue::{ClaimedJob, DependencyView, JobId, JobOrTombstone, JobState, State, WallMs},
    wire::{Dependency, Work},
};

/// The most bytes of dependencies' results in one response.
const RESULTS_BYTES_MAX: usize = 1 << 20;
/// How long one response may read the archive. The leases are already running.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(1);

/// A dependency, as far as the replicated state knows it.
enum Known {
    Whole(DependencyView),
    /// A completed job of which only a tombstone is left. It may have had a result.
    WithoutResult(DependencyView),
    /// Not even a tombstone is left. With the time at which the dependent job was added.
    Forgotten(JobId, WallMs),
}

/// The dependencies of the claimed jobs, as far as the caller may see them.
pub(super) async fn of_claimed(
    call: &Call,
    claimed: &[ClaimedJob],
) -> Result<BTreeMap<JobId, Vec<Dependency>>, Unavailable> {
    let known = read_state(call, claimed).await?;
    let (mut all, mut bytes, deadline) = (BTreeMap::new(), 0, Instant::now() + ARCHIVE_TIMEOUT);
    for (job, known) in known {
        let dependencies: &mut Vec<_> = all.entry(job).or_default();
        for known in known {
            let completed = complete(call, known, deadline).await;
            let Some((view, is_removed)) = completed.filter(|it| call.sees(it.0.queue.as_ref()))
            else {
                continue;
            };
            bytes += view.result.as_ref().map_or(0, bytes::Bytes::len);
            let omitted = is_removed || view.result.is_some() && bytes > RESULTS_BYTES_MAX;
            let result = view.result.filter(|_| !omitted).as_ref().map(present::json);
            dependencies.push(Dependency { work_id: view.id, state: view.state, result, omitted });
        }
    }
    Ok(all)
}

/// Gives each granted job its list of dependencies, which may be empty.
pub(super) fn attach(work: &mut [Work], mut known: BTreeMap<JobId, Vec<Dependency>>) {
    for work in work {
        if let Work::Granted(job) = work {
            job.dependencies = Some(known.remove(&job.work_id).unwrap_or_default());
        }
    }
}

async fn read_state(
    call: &Call,
    claimed: &[ClaimedJob],
) -> Result<Vec<(JobId, Vec<Known>)>, Unavailable> {
    let jobs: Vec<JobId> = claimed
        .iter()
        .filter_map(|claimed| match claimed {
            ClaimedJob::Granted(grant) => Some(grant.job.clone()),
            ClaimedJob::Lost { .. } => None,
        })
        .collect();
    let (mut known, mut jobs) = (Vec::new(), jobs.into_iter());
    let mut consistency = Consistency::Linearizable;
    // Writes wait during a read, and a thousand jobs may have a million dependencies.
    while jobs.len() > 0 {
        let looked = |state: &State| {
            let mut count = 0;
            while count < DEPENDENCIES_A_STEP
                && let Some(job) = jobs.next()
            {
                count += state.dependency_count(&job);
                let dependencies = known_in(state, &job);
                known.push((job, dependencies));
            }
        };
        // The jobs are already granted, so the error "certainly not applied" would be wrong.
        let read = call.server.handle.read(consistency, call.hold, looked).await;
        read.map_err(|_| Unavailable::OutcomeUnknown)?;
        consistency = Consistency::Stale;
        tokio::task::yield_now().await;
    }
    Ok(known)
}

/// A job's dependencies, in the job's order.
fn known_in(state: &State, job: &JobId) -> Vec<Known> {
    let classify = |view: DependencyView| {
        let is_removed = view.state == JobState::Completed
            && view.result.is_none()
            && state.outline(&view.id).is_some_and(|it| it.finished_at.is_none());
        if is_removed { Known::WithoutResult(view) } else { Known::Whole(view) }
    };
    let views = state.dependencies(job).unwrap_or_default();
    let incomplete = (views.len() < state.dependency_count(job)).then(|| state.job(job));
    let Some(JobOrTombstone::Job(job)) = incomplete.flatten() else {
        return views.into_iter().map(classify).collect();
    };
    let mut views = views.into_iter().peekable();
    let known = job.depends_on.iter().filter_map(|id| match views.next_if(|it| it.id == *id) {
        Some(view) => Some(classify(view)),
        None => state.outline(id).is_none().then(|| Known::Forgotten(id.clone(), job.added_at)),
    });
    known.collect()
}

/// Completes a dependency from the archive. Also returns whether its result may have been removed.
async fn complete(call: &Call, known: Known, deadline: Instant) -> Option<(DependencyView, bool)> {
    let archived = async |id: &JobId| {
        let reading = (Instant::now() < deadline).then(|| call.server.handle.archived(id))?;
        timeout_at(deadline, reading).await.ok()?.ok()?
    };
    match known {
        Known::Whole(view) => Some((view, false)),
        Known::WithoutResult(view) => {
            let job = archived(&view.id).await;
            let job = job.filter(|it| {
                it.state == view.state && view.queue.as_ref().is_none_or(|queue| *queue == it.queue)
            });
            let is_removed = job.is_none();
            Some((DependencyView { result: job.and_then(|it| it.result), ..view }, is_removed))
        }
        Known::Forgotten(id, added_at) => {
            // A later job may have reused the id.
            let job = archived(&id).await.filter(|it| it.added_at <= added_at)?;
            let (state, result) = match job.dead_letter_of {
                Some(_) => (JobState::Failed, None),
                None => (job.state, job.result),
            };
            Some((DependencyView { id, state, queue: Some(job.queue), result }, false))
        }
    }
}
