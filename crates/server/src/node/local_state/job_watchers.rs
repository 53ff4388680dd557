//! Wakes the calls that wait for a job to end or to change, when this replica applies that.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use state::{Command, Entry, JobId, State};
use tokio::sync::Notify;

use crate::node::common::NotAppliedReason;

/// How long a client should wait when too many calls wait, ms.
const RETRY_AFTER_MS: u64 = 1_000;

/// The waiting calls, by job.
#[derive(Debug, Default)]
pub(crate) struct JobWatchers {
    watches: Mutex<WatchesByJob>,
}

#[derive(Debug, Default)]
struct WatchesByJob {
    next: u64,
    by_job: BTreeMap<(JobId, u64), Arc<Notify>>,
}

impl JobWatchers {
    /// Registers a waiting call, if fewer than `slots` calls wait. Check the job only after this
    /// call, so that a change in between isn't missed: it wakes the caller.
    pub(crate) fn watch(
        self: &Arc<Self>,
        job: &JobId,
        slots: usize,
    ) -> Result<JobWatch, NotAppliedReason> {
        let mut watches = self.lock();
        if watches.by_job.len() >= slots {
            return Err(NotAppliedReason::TooManyWaiters { retry_after_ms: RETRY_AFTER_MS });
        }
        watches.next += 1;
        let key = (job.clone(), watches.next);
        let notify = Arc::new(Notify::new());
        watches.by_job.insert(key.clone(), Arc::clone(&notify));
        Ok(JobWatch { watchers: Arc::clone(self), key, notify })
    }

    /// Wakes all calls that wait for this job.
    pub(crate) fn wake(&self, job: &JobId) {
        let watches = self.lock();
        if watches.by_job.is_empty() {
            return;
        }
        for (_, notify) in watches.by_job.range((job.clone(), 0)..=(job.clone(), u64::MAX)) {
            notify.notify_one();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lock().by_job.is_empty()
    }

    /// Wakes the calls that wait for these jobs, or for their parents, whose counts of children may have changed.
    pub(super) fn wake_with_parents<'id>(
        &self,
        jobs: impl Iterator<Item = &'id JobId>,
        state: &State,
    ) {
        for job in jobs {
            self.wake(job);
            if let Some(parent) = state.parent_of(job) {
                self.wake(&parent);
            }
        }
    }

    /// Wakes all calls, because any job may have changed: after a purge, or when a snapshot replaced
    /// the state.
    pub(super) fn wake_all(&self) {
        self.lock().by_job.values().for_each(|notify| notify.notify_one());
    }

    fn lock(&self) -> MutexGuard<'_, WatchesByJob> {
        self.watches.lock().expect("nothing panics while the watches are locked")
    }
}

/// A waiting call. Dropping it frees its slot.
#[derive(Debug)]
pub(crate) struct JobWatch {
    watchers: Arc<JobWatchers>,
    key: (JobId, u64),
    notify: Arc<Notify>,
}

impl JobWatch {
    /// Waits until the call is woken. The job may be as before: check it, and wait again if
    /// necessary.
    pub(crate) async fn woken(&self) {
        self.notify.notified().await;
    }
}

impl Drop for JobWatch {
    fn drop(&mut self) {
        self.watchers.lock().by_job.remove(&self.key);
    }
}

/// The jobs whose progress an entry reports. That causes no transition.
pub(super) fn progress_reports(entry: &Entry) -> Vec<JobId> {
    let items = entry.commands.iter().flat_map(|command| match command.inner() {
        Command::Heartbeat(heartbeat) => &heartbeat.items[..],
        _ => &[],
    });
    items.filter(|item| item.progress.is_some()).map(|item| item.lease.job.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(name: &str) -> JobId {
        JobId::parse(name).unwrap()
    }

    #[tokio::test]
    async fn a_jobs_end_wakes_only_those_who_wait_for_it() {
        let ends = Arc::new(JobWatchers::default());
        let [first, second] = [(); 2].map(|()| ends.watch(&job("a"), 9).unwrap());
        let other = ends.watch(&job("ab"), 9).unwrap();
        ends.wake(&job("a"));
        first.woken().await;
        second.woken().await;
        assert!(tokio::time::timeout(std::time::Duration::ZERO, other.woken()).await.is_err());
        ends.wake_all();
        other.woken().await;
    }

    #[test]
    fn slots_are_bounded_and_freed() {
        let ends = Arc::new(JobWatchers::default());
        let slot = ends.watch(&job("a"), 1).unwrap();
        assert!(matches!(ends.watch(&job("b"), 1), Err(NotAppliedReason::TooManyWaiters { .. })));
        drop(slot);
        ends.watch(&job("b"), 1).unwrap();
    }
}
