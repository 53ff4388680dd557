//! The parts of a response about jobs that depend on the call: hints, and what the caller may see.

use super::request::Call;
use crate::{
    http::convert::JobHint,
    node::Consistency,
    queue::{JobId, JobOrTombstone, JobView, Rev, State},
    wire::{AddedItem, Job},
};

/// The most jobs of a response that have a hint, because a thousand lines of a file may have the same mistake.
const HINTED_MAX: usize = 10;

impl Call {
    /// Gives hints to the jobs that were added up to this revision.
    pub(crate) async fn attach_hints(&self, jobs: Vec<(JobHint, &mut AddedItem)>, rev: Rev) {
        let (mut hinted, mut awaited) = (0, Some(rev));
        for (JobHint { text, options }, added) in jobs {
            let mut of_merge = None;
            if let Some(options) = options.filter(|_| added.duplicate) {
                of_merge = self
                    .merged_into(&added.work_id, &mut awaited)
                    .await
                    .and_then(|job| options.hint(&job));
            }
            added.hint =
                text.into_iter().chain(of_merge).reduce(|one, other| format!("{one} {other}"));
            hinted += usize::from(added.hint.is_some());
            if hinted == HINTED_MAX {
                return;
            }
        }
    }

    async fn merged_into(&self, id: &JobId, awaited: &mut Option<Rev>) -> Option<Box<JobView>> {
        match self.read_after_write(awaited, |state| state.job(id)).await? {
            JobOrTombstone::Job(job) if self.sees(Some(&job.queue)) => Some(job),
            _ => None,
        }
    }

    /// Reads a detail for the response to a write. If `find` finds nothing, waits for the revision `awaited` at most once, and
    /// never for a leader: the write has succeeded.
    pub(crate) async fn read_after_write<T: Send>(
        &self,
        awaited: &mut Option<Rev>,
        find: impl Fn(&State) -> Option<T> + Sync,
    ) -> Option<T> {
        let read =
            |consistency| self.server.handle.read(consistency, std::time::Duration::ZERO, &find);
        let mut found = read(Consistency::Stale).await.ok()?;
        if found.value.is_none() && awaited.take().is_some_and(|rev| found.rev < rev) {
            found = read(Consistency::Linearizable).await.ok()?;
        }
        found.value
    }

    /// A job as this caller gets it: without the names of other tokens' queues.
    pub(crate) fn shown(&self, mut job: Job) -> Job {
        for queue in
            job.changes.iter_mut().map(|change| &mut change.queue).chain([&mut job.dead_letter_of])
        {
            queue.take_if(|former| !self.sees(Some(former)));
        }
        job
    }
}
