//! Batches: jobs that consist of one set's wait. No worker runs them, so the rules end them.

use crate::{
    AddChildren, BATCH_TYPE, ChildCounts, Delay, Job, JobNumber, NewJob, QueueName, SetId, State,
    WAIT_TIMEOUT_MS_MAX, WorkType,
    model::{
        chain,
        job::{EndState, Phase},
    },
};

impl AddChildren {
    /// The job of a new batch. With its own number of attempts, it doesn't age.
    pub(super) fn batch_job(&self, queue: &QueueName) -> NewJob {
        let mut job = NewJob {
            queue: queue.clone(),
            work_type: WorkType::parse(BATCH_TYPE).expect("the constant is a name"),
            delay: Delay::For(WAIT_TIMEOUT_MS_MAX),
            max_attempts: Some(1),
            ..NewJob::plain(self.parent.clone())
        };
        job.payload.bytes = format!(r#"{{"total":{}}}"#, self.total).into();
        job
    }

    /// The content hash of a batch. It identifies repeats even when only a tombstone is left.
    pub(super) fn batch_hash(&self) -> u64 {
        chain::hash_of(&(BATCH_TYPE, self.total, &self.digest))
    }
}

impl State {
    #[inline]
    pub(crate) fn is_batch(&self, number: JobNumber) -> bool {
        self.families.get(&number).is_some_and(|family| family.is_batch)
    }

    /// Ends a waiting batch whose set is over. Otherwise it wakes only if its adder has left it without work.
    pub(super) fn settle_batch(&mut self, id: SetId) {
        let Some(set) = self.child_set(id) else { return };
        if !set.is_over() {
            let ms = if set.is_idle() { self.limits.retention_ms } else { WAIT_TIMEOUT_MS_MAX };
            let phase = self.phase_after(Delay::For(ms.max(1)));
            return self.edit_deadline(id.parent, |job| job.phase = phase);
        }
        let ChildCounts { total, completed, failed, cancelled, expired, .. } = set.counts;
        if completed < total {
            let parts = [(failed, "failed"), (cancelled, "cancelled"), (expired, "expired")];
            let parts = parts
                .iter()
                .filter(|entry| entry.0 > 0)
                .map(|(count, how)| format!("{count} {how}"));
            let parts = parts.collect::<Vec<_>>().join(", ");
            let error =
                format!("{} of {total} children were unsuccessful: {parts}", total - completed);
            return self.fail_batch(id.parent, &error);
        }
        let result = format!(
            r#"{{"total":{total},"added":{total},"unfinished":0,"completed":{total},"failed":0,"cancelled":0,"expired":0}}"#
        );
        let phase = self.ended_phase(EndState::Completed);
        self.transition(id.parent, |job| {
            job.output_mut().result = Some(result.into_bytes().into_boxed_slice().into());
            job.phase = phase;
        });
        self.drop_values(id.parent);
    }

    /// Fails a batch whose missing items haven't come.
    pub(crate) fn abandon_batch(&mut self, number: JobNumber) {
        let ChildCounts { total, added, .. } = self.families[&number].sets[0].counts;
        let error = format!(
            "only {added} of {total} children were added; to continue, retry the batch and repeat its add"
        );
        self.fail_batch(number, &error);
    }

    fn fail_batch(&mut self, number: JobNumber, error: &str) {
        let phase = self.ended_phase(EndState::Failed);
        self.transition(number, |job| {
            job.output_mut().failure = Some(error.into());
            job.phase = phase;
        });
    }

    /// Whether a finished job is a batch whose rows a caller may still be reading. Like results, they stay for 1/60 of the
    /// default retention, unless the cluster refuses new jobs.
    pub(crate) fn has_fresh_rows(&self, job: &Job) -> bool {
        let Phase::Ended(ending) = job.phase else { return false };
        !self.has_shortage
            && self.is_batch(job.number)
            && self.wall < ending.at.after(self.limits.retention_ms / 60)
    }
}
