//! Finished jobs that were evicted from the state early, because a voter was short of memory or disk space.
//!
//! All hosts share this archive, so it has every such job, also for a host that got only the tombstone in a snapshot. The
//! final read takes a job from here only if the host has a tombstone that agrees with it. So the checkers still see every
//! job with its attempts, and a job that is lost is missing.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
};

use quorate::node::{
    Archive, ArchiveQuery, ArchiveStatus, ArchiveUnavailable, NoArchive, RemovedJob,
};
use state::{JobId, JobOrTombstone, JobView, State};

use crate::workload::is_checked;

/// The evicted jobs of the checked history.
#[derive(Debug, Default)]
pub struct EvictedJobs(Mutex<BTreeMap<JobId, JobView>>);

impl EvictedJobs {
    /// Returns how many jobs have left.
    pub fn count(&self) -> u64 {
        self.jobs().len() as u64
    }

    /// Returns the jobs that have a tombstone in this state, as they were when they left. Long payloads are gone.
    ///
    /// # Errors
    /// A tombstone contradicts its job.
    pub fn buried_in(&self, state: &State) -> Result<Vec<JobView>, String> {
        let mut buried = Vec::new();
        for (id, job) in self.jobs().iter() {
            let Some(JobOrTombstone::Tombstone(tombstone)) = state.job(id) else { continue };
            let token = job.attempts.last().map(|attempt| attempt.token);
            let has_other_result = tombstone.result.is_some() && tombstone.result != job.result;
            if (tombstone.state, tombstone.token) != (job.state, token) || has_other_result {
                return Err(format!("{tombstone:?} isn't the tombstone of {job:?}"));
            }
            buried.push(job.clone());
        }
        Ok(buried)
    }

    fn jobs(&self) -> MutexGuard<'_, BTreeMap<JobId, JobView>> {
        self.0.lock().expect("nothing panics in here")
    }
}

/// Nodes can't read it, because they would do so on a thread.
impl Archive for EvictedJobs {
    fn offer(&self, evicted: Vec<RemovedJob>) {
        let jobs = evicted.iter().map(|evicted| evicted.job.view());
        let checked = jobs.filter(|job| is_checked(&job.queue));
        self.jobs().extend(checked.map(|job| (job.id.clone(), job)));
    }

    fn find(&self, id: &JobId) -> Result<Option<JobView>, ArchiveUnavailable> {
        NoArchive.find(id)
    }

    fn history(&self, wanted: &ArchiveQuery) -> Result<Vec<JobView>, ArchiveUnavailable> {
        NoArchive.history(wanted)
    }

    fn status(&self) -> ArchiveStatus {
        NoArchive.status()
    }
}
