//! Deletes the output of erased jobs, a few jobs between two requests.

use std::{sync::atomic::Ordering::Acquire, time::Instant};

use state::{ErasedJobs, JobId, JobNumber};

use super::{Budget, CHECK_INTERVAL, LogHeader, LogRequest, files::LogFiles};

/// The most jobs whose output is deleted between two requests.
const DELETIONS_MAX: usize = 64;

/// The progress of the deletions.
#[derive(Debug, Default)]
pub(super) struct Eraser {
    /// The erased jobs at the last search of the store.
    erased: ErasedJobs,
    searched_at: Option<Instant>,
    /// The [`Budget::removals_requested`] at that search.
    removals_requested: u64,
    /// The jobs that it has found, and that aren't deleted yet.
    found: Vec<(JobId, JobNumber)>,
    /// Whether the store may have output of these erased jobs that isn't in `found`.
    must_search: bool,
}

impl Eraser {
    /// Notes a request before the store handles it. A copy of a piece may arrive after its job was erased.
    pub(super) fn record(&mut self, request: &LogRequest) {
        if let LogRequest::Write(writes) = request {
            self.must_search |=
                writes.iter().any(|log_write| self.erased.contains(log_write.header.number));
        }
    }

    /// Deletes the output of some erased jobs. Returns whether more must go.
    pub(super) fn step(
        &mut self,
        files: &mut LogFiles,
        budget: &Budget,
        is_needed: &impl Fn(&LogHeader) -> bool,
    ) -> bool {
        if self.found.is_empty() {
            self.search(files, budget, is_needed);
        }

        let rest = self.found.len().saturating_sub(DELETIONS_MAX);
        for (id, number) in self.found.split_off(rest) {
            self.must_search |= !files.erase(&id, number);
        }

        let is_done = self.found.is_empty() && !self.must_search;
        if is_done && *budget.removals_done.borrow() < self.removals_requested {
            budget.removals_done.send_replace(self.removals_requested);
        }
        !self.found.is_empty()
    }

    /// Searches the store if something has changed. That visits all jobs, so it happens at most once per interval.
    fn search(
        &mut self,
        files: &LogFiles,
        budget: &Budget,
        is_needed: &impl Fn(&LogHeader) -> bool,
    ) {
        let requested = budget.removals_requested.load(Acquire);
        let is_due = self.searched_at.is_none_or(|at| at.elapsed() >= CHECK_INTERVAL);
        if !is_due && requested == self.removals_requested {
            return;
        }
        self.removals_requested = requested;

        let Some(erased) = budget.erased.get().map(|erased| erased.borrow().clone()) else {
            return;
        };
        if !self.must_search && self.erased.is_unchanged(&erased) {
            return;
        }

        // Once the set has forgotten its oldest numbers, it also has jobs that are still in the state.
        let headers = files
            .headers()
            .filter(|log_header| erased.contains(log_header.number) && !is_needed(log_header));
        self.found = headers.map(|header| (header.job.clone(), header.number)).collect();
        self.erased = erased;
        self.searched_at = Some(Instant::now());
        self.must_search = false;
    }
}
