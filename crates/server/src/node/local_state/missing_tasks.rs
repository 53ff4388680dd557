//! Notes the jobs that workers release because they don't have the task. Such jobs never fail, so nothing else reports them.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
};

use state::{JobId, JobOrTombstone, QueueName, State, WallMs, WorkType};

/// The words that the clients' reasons for such a release contain.
pub(super) const REASON: &str = "has no task";
/// Fewer releases are usual during a deploy.
const RELEASES_MIN: u64 = 3;
/// A task is no longer missing after this long without a release, ms. Workers delay such a job by up to a minute.
const QUIET_MS: u64 = 90_000;
/// The maximum number of queues that are tracked.
const QUEUES_MAX: usize = 100;

/// The recent releases of a queue's jobs.
#[derive(Debug, Clone)]
pub(crate) struct MissingTask {
    /// The type of the last released job.
    pub(crate) work_type: WorkType,
    /// The time of the first release.
    pub(crate) since: WallMs,
    /// The time of the last release.
    pub(crate) at: WallMs,
    releases: u64,
}

impl MissingTask {
    pub(crate) fn is_lasting(&self, now: WallMs) -> bool {
        self.releases >= RELEASES_MIN && self.is_recent(now)
    }

    fn is_recent(&self, now: WallMs) -> bool {
        now.0.saturating_sub(self.at.0) < QUIET_MS
    }
}

/// The last missing task of each queue.
#[derive(Debug, Default)]
pub(crate) struct MissingTasks(Mutex<BTreeMap<QueueName, MissingTask>>);

impl MissingTasks {
    pub(super) fn record_release(&self, job: &JobId, state: &State) {
        let Some(JobOrTombstone::Job(job)) = state.job(job) else { return };
        let (mut queues, at) = (self.lock(), state.wall());
        queues.retain(|_, task| task.is_recent(at));
        let (since, releases) = queues
            .remove(&job.queue)
            .map_or((at, 1), |missing_task| (missing_task.since, missing_task.releases + 1));
        if queues.len() < QUEUES_MAX {
            queues.insert(job.queue, MissingTask { work_type: job.work_type, since, at, releases });
        }
    }

    pub(crate) fn by_queue(&self) -> Vec<(QueueName, MissingTask)> {
        self.lock().clone().into_iter().collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<QueueName, MissingTask>> {
        self.0.lock().expect("nothing panics while the missing tasks are locked")
    }
}
