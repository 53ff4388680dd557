//! What the clients of a run know about their jobs: which ones they can use, and how many are unfinished.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Mutex, MutexGuard},
};

use super::call::Call;
use crate::random::SeededRng;

/// How many adds of each workload are remembered.
const RECENT: usize = 100;

/// The recent jobs and the counts that all clients share.
#[derive(Debug, Default)]
pub struct SharedJobs(Mutex<SharedJobsState>);

#[derive(Debug, Default)]
struct SharedJobsState {
    /// By workload: its last adds, whatever their outcome.
    recent: BTreeMap<&'static str, VecDeque<Call>>,
    /// By queue: how many of its jobs are unfinished, as far as the clients know.
    open: BTreeMap<String, u64>,
}

impl SharedJobs {
    fn inner(&self) -> MutexGuard<'_, SharedJobsState> {
        self.0.lock().expect("nobody panics under this lock")
    }

    /// A job is about to be added.
    pub fn on_add(&self, workload: &'static str, add: &Call) {
        let mut inner = self.inner();
        let recent = inner.recent.entry(workload).or_default();
        if recent.len() == RECENT {
            recent.pop_front();
        }
        recent.push_back(add.clone());
        if let Some(queue) = &add.queue {
            *inner.open.entry(queue.clone()).or_default() += 1;
        }
    }

    /// The add of one of the last `depth` jobs of a workload.
    pub fn one_of(&self, workload: &str, depth: usize, random: &mut SeededRng) -> Option<Call> {
        let inner = self.inner();
        let recent = inner.recent.get(workload)?;
        let back = random.below(recent.len().min(depth) as u64);
        recent.iter().rev().nth(usize::try_from(back).expect("it was a length")).cloned()
    }

    /// How many jobs of a queue are unfinished, as far as the clients know.
    pub fn open(&self, queue: &str) -> u64 {
        self.inner().open.get(queue).copied().unwrap_or(0)
    }

    /// The cluster has counted them.
    pub fn on_counts(&self, open: BTreeMap<String, u64>) {
        self.inner().open = open;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_last_jobs_are_remembered_and_counted() {
        let (shared_jobs, mut random) = (SharedJobs::default(), SeededRng::of(3));
        assert!(shared_jobs.one_of("hot", 10, &mut random).is_none());
        for number in 0..=RECENT {
            shared_jobs.on_add("hot", &Call::add("q", &number.to_string(), json!({})));
        }
        assert_eq!(shared_jobs.open("q"), RECENT as u64 + 1);
        let latest = shared_jobs.one_of("hot", 1, &mut random).unwrap();
        assert_eq!(latest.job, Some(RECENT.to_string()));
        assert_eq!(shared_jobs.inner().recent["hot"].len(), RECENT);
        shared_jobs.on_counts(BTreeMap::new());
        assert_eq!(shared_jobs.open("q"), 0);
    }
}
