//! The states and results of the jobs that claimed jobs depend on.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::OnceLock,
    time::Duration,
};

use state::{ClaimedJob, DependencyView, Grant, JobId, JobOrTombstone, JobState, State, WallMs};
use tokio::time::{Instant, timeout_at};
use wire::{Dependency, Work};

use crate::{
    http::{
        call::{Call, steps::DEPENDENCIES_A_STEP},
        convert::present::results,
    },
    node::{Consistency, Unavailable},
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
    Forgotten(Gone, WallMs),
}

/// A dependency of which neither the state nor the archive has a trace.
struct Gone {
    id: JobId,
    /// Whether the caller sees a later job with this id.
    is_reused: bool,
    /// Whether the dependent job requires it to complete. Otherwise nothing is known of its state.
    is_required: bool,
    /// Whether it is known to have ended without completing. Then only a retry that ignores dependencies has let the job run.
    is_lost: bool,
}

impl Gone {
    /// Lists it as failed, or as a completed job whose result is omitted, so that the job doesn't run as if it had no such input.
    ///
    /// It gets a made-up id if its own would mislead or reveal something: clients read an omitted result by its id, and nobody
    /// knows any more which tenant it belonged to.
    fn listed(self, call: &Call, may_name: impl FnOnce(&JobId) -> bool) -> Dependency {
        let work_id = if !self.is_reused && may_name(&self.id) {
            self.id
        } else {
            let made_up = format!("unknown-{}", call.server.handle.fresh_id());
            JobId::parse(&made_up).expect("a fresh id is a name")
        };
        let state = if self.is_lost { JobState::Failed } else { JobState::Completed };
        Dependency { work_id, state, result: None, omitted: !self.is_lost, omitted_reason: None }
    }
}

/// The dependencies of the claimed jobs, as far as the caller may see them.
pub(super) async fn dependencies_of_claimed(
    call: &Call,
    claimed: &[ClaimedJob],
) -> Result<BTreeMap<JobId, Vec<Dependency>>, Unavailable> {
    let grants = grants(claimed);
    let known = read_state(call, &grants).await?;
    let (mut all, mut bytes, deadline) = (BTreeMap::new(), 0, Instant::now() + ARCHIVE_TIMEOUT);
    for (grant, known) in grants.into_iter().zip(known) {
        let dependencies: &mut Vec<_> = all.entry(grant.job.clone()).or_default();
        // The caller knows the ids in the payload anyway. Python needs them to recognize the results among a task's arguments.
        let in_payload = OnceLock::new();
        let may_name = |id: &JobId| {
            call.may_see_queue(None)
                || in_payload.get_or_init(|| texts_in(grant)).contains(id.as_str().as_bytes())
        };
        for known in known {
            let (view, is_removed) = match complete(call, known, deadline).await {
                Ok(found) if call.may_see_queue(found.0.queue.as_ref()) => found,
                Ok(_) => continue,
                Err(gone) => {
                    dependencies.extend(gone.is_required.then(|| gone.listed(call, may_name)));
                    continue;
                }
            };
            bytes += view.result.as_ref().map_or(0, bytes::Bytes::len);
            let omitted_reason = results::omission(view.result.as_ref(), false);
            let is_left_out = view.result.is_some() && bytes > RESULTS_BYTES_MAX;
            let omitted = is_removed || is_left_out || omitted_reason.is_some();
            let result = results::value(view.result.as_ref().filter(|_| !omitted));
            let (work_id, state) = (view.id, view.state);
            dependencies.push(Dependency { work_id, state, result, omitted, omitted_reason });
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

fn grants(claimed: &[ClaimedJob]) -> Vec<&Grant> {
    let granted = claimed.iter().filter_map(|claimed| match claimed {
        ClaimedJob::Granted(grant) => Some(grant),
        ClaimedJob::Lost { .. } => None,
    });
    granted.collect()
}

/// The parts of a job's payload between quotation marks.
fn texts_in(grant: &Grant) -> BTreeSet<&[u8]> {
    grant
        .payload
        .bytes
        .inline_bytes()
        .into_iter()
        .flat_map(|bytes| bytes.split(|byte| *byte == b'"'))
        .collect()
}

/// The dependencies of each granted job.
async fn read_state(call: &Call, grants: &[&Grant]) -> Result<Vec<Vec<Known>>, Unavailable> {
    let jobs: Vec<JobId> = grants.iter().map(|grant| grant.job.clone()).collect();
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
                known.push(known_in(call, state, &job));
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
fn known_in(call: &Call, state: &State, job: &JobId) -> Vec<Known> {
    let classify = |mut view: DependencyView| {
        if view.result.is_some() && state.has_changed_result(&view.id) {
            view.result = Some(results::changed());
        }
        let is_removed = view.state == JobState::Completed
            && view.result.is_none()
            && state.outline(&view.id).is_some_and(|job_outline| job_outline.finished_at.is_none());
        if is_removed { Known::WithoutResult(view) } else { Known::Whole(view) }
    };
    let views = state.dependencies(job).unwrap_or_default();
    let incomplete = (views.len() < state.dependency_count(job)).then(|| state.job(job));
    let Some(JobOrTombstone::Job(job)) = incomplete.flatten() else {
        return views.into_iter().map(classify).collect();
    };
    let (mut views, is_required) =
        (views.into_iter().peekable(), state.needs_all_dependencies(&job.id));
    let is_reused =
        |id| state.outline(id).is_some_and(|later| call.may_see_queue(later.queue.as_ref()));
    let known = job.depends_on.iter().map(|id| {
        let is_lost = state.has_lost_dependency(&job.id, id);
        let gone = || Gone { id: id.clone(), is_reused: is_reused(id), is_required, is_lost };
        views
            .next_if(|dependency| dependency.id == *id)
            .map_or_else(|| Known::Forgotten(gone(), job.added_at), classify)
    });
    known.collect()
}

/// Completes a dependency from the archive. Also returns whether its result may have been removed.
async fn complete(
    call: &Call,
    known: Known,
    deadline: Instant,
) -> Result<(DependencyView, bool), Gone> {
    let archived = async |id: &JobId| {
        let reading = (Instant::now() < deadline).then(|| call.server.handle.archived(id))?;
        timeout_at(deadline, reading).await.ok()?.ok()?
    };
    match known {
        Known::Whole(view) => Ok((view, false)),
        Known::WithoutResult(view) => {
            let job = archived(&view.id).await;
            let job = job.filter(|job| {
                job.state == view.state
                    && view.queue.as_ref().is_none_or(|queue| *queue == job.queue)
            });
            let is_removed = job.is_none();
            Ok((
                DependencyView { result: job.and_then(results::archived_result), ..view },
                is_removed,
            ))
        }
        Known::Forgotten(mut gone, added_at) => {
            // A later job may have reused the id.
            let mut found = archived(&gone.id).await;
            let Some(job) = found.take_if(|job| job.added_at <= added_at) else {
                gone.is_reused |= found.is_some_and(|later| call.may_see_queue(Some(&later.queue)));
                return Err(gone);
            };
            let queue = Some(job.queue.clone());
            let (state, result) = match job.dead_letter_of {
                Some(_) => (JobState::Failed, None),
                None => (job.state, results::archived_result(job)),
            };
            Ok((DependencyView { id: gone.id, state, queue, result }, false))
        }
    }
}
