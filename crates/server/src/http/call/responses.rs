//! The parts of a response about jobs that depend on the call: hints, and what the caller may see.

use std::{collections::BTreeSet, time::Duration};

use state::{JobId, JobOrTombstone, JobView, PARENT_TAG, Rev, State, without_dependency};
use tokio::{
    task::yield_now,
    time::{Instant, timeout_at},
};
use wire::{AddedItem, Job};

use super::{request::Call, steps::DEPENDENCIES_A_STEP};
use crate::{
    http::{convert::JobHint, reply::Failure},
    node::Consistency,
};

/// The most jobs of a response that have a hint, because a thousand lines of a file may have the same mistake.
const HINTED_MAX: usize = 10;
/// How long one response may search the archive for the queues of dependencies. It hides those that are left.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Replaces an error that names a dependency in another queue.
const HIDDEN_DEPENDENCY: &str = "a dependency that your token can't see didn't complete";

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
            JobOrTombstone::Job(job) if self.may_see_queue(Some(&job.queue)) => Some(job),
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
        let read = |consistency| self.server.handle.read(consistency, Duration::ZERO, &find);
        // Boxed, because few responses need this.
        let mut found = Box::pin(read(Consistency::Stale)).await.ok()?;
        if found.value.is_none() && awaited.take().is_some_and(|rev| found.rev < rev) {
            found = Box::pin(read(Consistency::Linearizable)).await.ok()?;
        }
        found.value
    }

    /// A job as this caller gets it: without the names of other tokens' queues.
    pub(crate) fn redact_job(&self, mut job: Job) -> Job {
        for queue in
            job.changes.iter_mut().map(|change| &mut change.queue).chain([&mut job.dead_letter_of])
        {
            queue.take_if(|former| !self.may_see_queue(Some(former)));
        }
        job
    }

    /// Like [`Call::redact_job`], and also removes the parent and the dependencies in other queues, and the errors that name them.
    pub(crate) async fn redact_job_and_relations(
        &self,
        jobs: Vec<Job>,
    ) -> Result<Vec<Job>, Failure> {
        if self.limits().is_none() {
            return Ok(jobs);
        }

        let dependencies = jobs.iter().flat_map(|job| &job.depends_on).cloned();
        let named: BTreeSet<JobId> =
            dependencies.chain(jobs.iter().filter_map(parent_of)).collect();
        let foreign = self.foreign_among(named.into_iter().collect()).await?;

        let mut visible_jobs = Vec::with_capacity(jobs.len());
        for mut job in jobs {
            if parent_of(&job).is_some_and(|id| foreign.contains(&id)) {
                job.tags.remove(PARENT_TAG);
            }
            job.depends_on.retain(|id| !foreign.contains(id));
            if job.error.as_deref().and_then(dependency_in).is_some_and(|id| foreign.contains(&id))
            {
                job.error = Some(HIDDEN_DEPENDENCY.to_owned());
                job.error_group = None;
            }
            visible_jobs.push(self.redact_job(job));
        }
        Ok(visible_jobs)
    }

    /// An error as this caller gets it, if the queue of the dependency that it may name is unknown.
    pub(crate) fn redact_error<'text>(&self, error: &'text str) -> &'text str {
        if self.limits().is_some() { without_dependency(error) } else { error }
    }

    /// The jobs that the caller may not see. A job may outlast its dependencies, so that includes those whose queue neither the
    /// state nor the archive knows.
    async fn foreign_among(&self, ids: Vec<JobId>) -> Result<BTreeSet<JobId>, Failure> {
        let handle = &self.server.handle;
        let deadline = Instant::now() + ARCHIVE_TIMEOUT;
        let mut foreign = BTreeSet::new();

        // Writes wait during a read, and a thousand jobs may have a million dependencies.
        for step in ids.chunks(DEPENDENCIES_A_STEP) {
            let looked =
                |state: &State| step.iter().map(|id| state.outline(id)?.queue).collect::<Vec<_>>();
            let queues = handle.read(Consistency::Stale, self.hold, looked).await?.value;

            for (id, mut queue) in step.iter().zip(queues) {
                if queue.is_none()
                    && Instant::now() < deadline
                    && let Ok(Ok(Some(archived))) = timeout_at(deadline, handle.archived(id)).await
                {
                    queue = Some(archived.queue);
                }
                if !self.may_see_queue(queue.as_ref()) {
                    foreign.insert(id.clone());
                }
            }
            yield_now().await;
        }
        Ok(foreign)
    }
}

fn parent_of(job: &Job) -> Option<JobId> {
    JobId::parse(job.tags.get(PARENT_TAG)?).ok()
}

/// The dependency with which a job has failed, if this is the job's error.
fn dependency_in(error: &str) -> Option<JobId> {
    let (id, _) = error.strip_prefix("its dependency ")?.split_once(' ')?;
    JobId::parse(id).ok()
}
