//! Copies hints from the jobs of a request to its response.

use crate::wire::{AddRequest, AddedItem};

/// The most jobs of a response that have a hint, because a thousand lines of a file may have the same mistake.
const HINTED_MAX: usize = 10;

/// The hints for a request's jobs, each with the index of its job.
#[derive(Debug, Default)]
pub(crate) struct Hints(Vec<(usize, String)>);

impl Hints {
    /// Collects the hints of jobs in their order; `None` is a refused job.
    pub(crate) fn of<'job>(jobs: impl Iterator<Item = Option<&'job AddRequest>>) -> Self {
        let hinted =
            jobs.enumerate().filter_map(|(position, job)| Some((position, job?.hint.clone()?)));
        Self(hinted.take(HINTED_MAX).collect())
    }

    /// Adds each hint to its job in the response, which has the jobs in the same order; `None` is a refused
    /// job.
    pub(crate) fn attach<'answer>(
        self,
        added: impl Iterator<Item = Option<&'answer mut AddedItem>>,
    ) {
        let mut hints = self.0.into_iter().peekable();
        for (position, added) in added.enumerate() {
            let hint = hints.next_if(|(at, _)| *at == position);
            if let (Some(added), Some((_, hint))) = (added, hint) {
                added.hint = Some(hint);
            }
        }
    }
}
