//! Wakes the calls that wait for a job to end, when this replica applies that end.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use tokio::sync::Notify;

use crate::{node::basics::NotAppliedReason, queue::JobId};

/// How long a client should wait when too many calls wait, ms.
const RETRY_AFTER_MS: u64 = 1_000;

/// The waiting calls, by job.
#[derive(Debug, Default)]
pub(crate) struct JobEndWatchers {
    watches: Mutex<WatchesByJob>,
}

#[derive(Debug, Default)]
struct WatchesByJob {
    next: u64,
    by_job: BTreeMap<(JobId, u64), Arc<Notify>>,
}

impl JobEndWatchers {
    /// Registers a waiting call, if fewer than `slots` calls wait. Check the job only after this
    /// call, so that an end in between isn't missed: it wakes the caller.
    pub(crate) fn watch(
        self: &Arc<Self>,
        job: &JobId,
        slots: usize,
    ) -> Result<JobEndWatch, NotAppliedReason> {
        let mut watches = self.lock();
        if watches.by_job.len() >= slots {
            return Err(NotAppliedReason::TooManyWaiters { retry_after_ms: RETRY_AFTER_MS });
        }
        watches.next += 1;
        let key = (job.clone(), watches.next);
        let notify = Arc::new(Notify::new());
        watches.by_job.insert(key.clone(), Arc::clone(&notify));
        Ok(JobEndWatch { ends: Arc::clone(self), key, notify })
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

    /// Wakes all calls, because any job may have ended: after a purge, or when a snapshot replaced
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
pub(crate) struct JobEndWatch {
    ends: Arc<JobEndWatchers>,
    key: (JobId, u64),
    notify: Arc<Notify>,
}

impl JobEndWatch {
    /// Waits until the call is woken. The job may not have ended yet: check it, and wait again if
    /// necessary.
    pub(crate) async fn woken(&self) {
        self.notify.notified().await;
    }
}

impl Drop for JobEndWatch {
    fn drop(&mut self) {
        self.ends.lock().by_job.remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(name: &str) -> JobId {
        JobId::parse(name).unwrap()
    }

    #[tokio::test]
    async fn a_jobs_end_wakes_only_those_who_wait_for_it() {
        let ends = Arc::new(JobEndWatchers::default());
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
        let ends = Arc::new(JobEndWatchers::default());
        let slot = ends.watch(&job("a"), 1).unwrap();
        assert!(matches!(ends.watch(&job("b"), 1), Err(NotAppliedReason::TooManyWaiters { .. })));
        drop(slot);
        ends.watch(&job("b"), 1).unwrap();
    }
}
