//! Purges: cancelling all unfinished jobs of a queue at once, and clearing them in limited steps (guarantees, rule 9).
//!
//! A purge raises the revision by one, however many jobs it cancels. From then on each of these jobs *is* cancelled in every
//! reply, view and count. The rest of the work on a job is done later, when the job is *cleared*: removing it from the order
//! of claims, from its group and from the timers, and waking the jobs that depend on it. Clearing doesn't change the job's
//! state and doesn't raise the revision.

use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    AttemptEnd, CallEffect, Change, CommandReply, Job, JobNumber, JobState, QueueName, QueueRecord,
    Rejection, State,
    index::{by_number::JobRef, counts::UnfinishedJobs},
    model::job::{AttemptOutcome, EndState, JobEnd, Phase},
    read::weight::{EstimateFootprint, SPARED, StateFootprint},
};

/// A purge of a queue. It stays in the state until the last of its jobs is cleared.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Purge {
    /// The purge cancelled the unfinished jobs whose numbers are lower than this.
    pub(crate) below: JobNumber,
    /// The end of the cancelled jobs.
    pub(crate) job_end: JobEnd,
    /// How many jobs aren't cleared yet. Never 0 between entries.
    pub(crate) left: u64,
    /// Jobs with lower numbers that the purge doesn't cover, because they were put back after it.
    pub(crate) spared: BTreeSet<JobNumber>,
}

impl Purge {
    fn covers(&self, number: JobNumber) -> bool {
        number < self.below && !self.spared.contains(&number)
    }
}

/// The index of the oldest purge that covers a job. The purges are ordered by `below`.
fn covering(purges: &[Purge], number: JobNumber) -> Option<usize> {
    let first = purges.partition_point(|purge| purge.below <= number);
    purges[first..].iter().position(|purge| purge.covers(number)).map(|index| first + index)
}

fn end(job: &mut Job, ending: JobEnd) {
    if job.lease().is_some() {
        job.end_attempt(AttemptOutcome::without_error(AttemptEnd::Cancelled, ending.at));
    }
    job.phase = Phase::Ended(ending);
}

impl State {
    pub(crate) fn purge_queue(&mut self, queue: &QueueName) -> Result<CommandReply, Rejection> {
        self.existing_queue(queue)?;
        let count = self.indexes.counts.purge(queue);
        if count > 0 {
            let job_end = self.job_end(EndState::Cancelled);
            let purge =
                Purge { below: self.next_job, job_end, left: count, spared: BTreeSet::new() };
            self.indexes.size += purge.weigh();
            // This must happen before the queue may open, because no purged job may be claimed.
            self.indexes.deferred_drops.push(self.indexes.ready.take(queue));
            self.edit_queue(queue, |record| record.purges.push(purge));
            self.rev.0 += 1;
            self.effects.changes.push(Change::Purged { queue: queue.clone() });
        }
        Ok(CommandReply::Purged { effect: CallEffect::First, count })
    }

    /// Returns a job with its current state. The stored job is outdated if a purge covers it.
    pub(crate) fn current<'job>(&self, job: JobRef<'job>) -> JobRef<'job> {
        match self.purged_as(&job) {
            None => job,
            Some(ending) => {
                let mut job = Job::clone(&job);
                end(&mut job, ending);
                Cow::Owned(Arc::new(job))
            }
        }
    }

    /// The current state of a job, even if a purge covers it.
    pub(crate) fn state_now(&self, job: &Job) -> JobState {
        self.purged_as(job).map_or_else(|| job.state(), |ending| ending.end_state.state())
    }

    /// The end of a job that a purge covers, if the job isn't cleared yet. If several purges cover it, the oldest counts.
    pub(crate) fn purged_as(&self, job: &Job) -> Option<JobEnd> {
        self.purge_over(job).map(|purge| purge.job_end)
    }

    /// The oldest purge that covers a job.
    #[inline]
    pub(crate) fn purge_over(&self, job: &Job) -> Option<&Purge> {
        self.purge_of(job).map(|index| &self.queues[&job.attributes.queue].purges[index])
    }

    /// The index of the oldest purge that covers the job, among the purges of the job's queue.
    #[inline]
    fn purge_of(&self, job: &Job) -> Option<usize> {
        let purging = &self.indexes.limited_queues.purging;
        if purging.is_empty()
            || job.state().is_terminal()
            || !purging.contains(&job.attributes.queue)
        {
            return None;
        }
        self.queues.get(&job.attributes.queue)?.purge_of(job.number)
    }

    /// Clears the next purged job: queues in the order of their names, and the jobs of a queue in the order in which they were
    /// added. Returns `false` if there is none.
    pub(crate) fn clear_next(&mut self) -> bool {
        let Some(queue) = self.indexes.limited_queues.purging.first() else { return false };
        let first = self.first_purged(queue);
        self.clear(first.expect("a purging queue has purged jobs"))
    }

    fn first_purged(&self, queue: &QueueName) -> Option<JobNumber> {
        let oldest = self.queues.get(queue)?.purges.first()?;
        let purged = &self.indexes.counts.queues.get(queue)?.purged;
        // Later purges cover later jobs, except for the jobs that were put back after the oldest purge.
        let looked_at = if oldest.spared.is_empty() { 1 } else { purged.len() };
        purged.iter().take(looked_at).filter_map(UnfinishedJobs::first).min()
    }

    /// Clears a job that a purge covers: frees its group and wakes the jobs that depend on it. Doesn't raise the revision,
    /// because the job was already cancelled. Returns `false` if no purge covers the job.
    pub(crate) fn clear(&mut self, number: JobNumber) -> bool {
        let job = self.job_by_number(number).into_owned();
        let Some(index) = self.purge_of(&job) else { return false };
        let ending = self.queues[&job.attributes.queue].purges[index].job_end;
        self.indexes.counts.clear(&job, index);
        let queue = job.attributes.queue.clone();
        drop(job); // It is not copied if nobody shares it.
        self.record_cancelled_run(number);
        self.edit_phase(number, |job| end(job, ending));
        self.edit_purges(&queue, |purges, size| {
            purges[index].left -= 1;
            if purges[index].left == 0 {
                *size -= purges.remove(index).weigh();
            }
        });
        true
    }

    /// Prepares a job for being put back: clears it if a purge covers it, and exempts it from all earlier purges.
    pub(crate) fn exempt_from_purge(&mut self, number: JobNumber) {
        self.clear(number);
        let queue = self.job_by_number(number).attributes.queue.clone();
        self.exempt(number, &queue);
    }

    /// Exempts a job from all earlier purges of a queue. The job is in this queue or is about to be moved there.
    pub(crate) fn exempt(&mut self, number: JobNumber, queue: &QueueName) {
        if self.indexes.limited_queues.purging.contains(queue) {
            self.edit_purges(queue, |purges, size| {
                for purge in purges.iter_mut().filter(|purge| number < purge.below) {
                    *size += SPARED * usize::from(purge.spared.insert(number));
                }
            });
        }
    }

    /// Edits the purges of a queue and the size of the state. Removes the queue from the purging queues if no purge is left.
    fn edit_purges(
        &mut self,
        queue: &QueueName,
        edit: impl FnOnce(&mut Vec<Purge>, &mut StateFootprint),
    ) {
        let record = self.queues.get_mut(queue).expect("a purging queue has a record");
        edit(&mut record.purges, &mut self.indexes.size);
        if record.purges.is_empty() {
            self.indexes.limited_queues.purging.remove(queue);
        }
    }
}

impl QueueRecord {
    /// The index of the oldest purge that covers an unfinished job of the queue.
    pub(crate) fn purge_of(&self, number: JobNumber) -> Option<usize> {
        covering(&self.purges, number)
    }
}

#[cfg(test)]
mod tests;
