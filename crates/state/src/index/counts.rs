//! The job counts that the status shows. They are updated with every change, so no request scans the jobs (S14).

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
};

use crate::{
    JobNumber, JobState, QueueName, WorkType,
    index::{bit_set::SparseBitSet, by_name::NameMap},
    model::job::Job,
};

/// The number of jobs by state, type and queue. Derived from the jobs; rebuilt at load.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) by_state: StateCounts,
    /// Without types that have no jobs.
    pub(crate) by_type: BTreeMap<WorkType, u64>,
    /// Without queues that have no jobs.
    pub(crate) queues: NameMap<QueueName, QueueCounts>,
}

/// The counts and the job numbers of one queue.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct QueueCounts {
    pub(crate) by_state: StateCounts,
    /// The payload bytes of the unfinished jobs.
    pub(crate) bytes: u64,
    /// The unfinished jobs that no purge covers.
    pub(crate) unfinished: UnfinishedJobs,
    /// The jobs that a purge covers and that aren't cleared yet. They count as cancelled. Each purge in the queue's
    /// record has its own set, in the same order, because merging the sets would cost time for every job.
    pub(crate) purged: Vec<UnfinishedJobs>,
    /// The finished jobs by state, in add order.
    ended: [SparseBitSet; STATES.len() - FIRST_TERMINAL],
}

/// Jobs whose phase isn't terminal, in add order.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct UnfinishedJobs {
    /// Separate from the others, because the status shows the oldest pending job.
    pending: SparseBitSet,
    others: SparseBitSet,
}

const STATES: [JobState; 9] = JobState::ALL;

/// The position of the first terminal state in `STATES`.
const FIRST_TERMINAL: usize = JobState::Completed as usize;

/// A count for each state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct StateCounts([u64; STATES.len()]);

impl StateCounts {
    pub(crate) fn get(&self, state: JobState) -> u64 {
        self.0[state as usize]
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.iter().sum()
    }

    /// Returns the counts that aren't 0.
    pub(crate) fn nonzero(&self) -> BTreeMap<JobState, u64> {
        let all = STATES.into_iter().map(|state| (state, self.get(state)));
        all.filter(|of_state| of_state.1 > 0).collect()
    }

    /// Returns the number of jobs that aren't in a terminal state.
    pub(crate) fn unfinished(&self) -> u64 {
        self.0[..FIRST_TERMINAL].iter().sum()
    }

    /// Returns the number of leased jobs.
    pub(crate) fn leased(&self) -> u64 {
        self.get(JobState::Claimed) + self.get(JobState::Running)
    }

    fn raise(&mut self, state: JobState) {
        self.0[state as usize] += 1;
    }

    fn lower(&mut self, state: JobState) {
        self.0[state as usize] -= 1;
    }

    fn shift(&mut self, from: JobState, to: JobState) {
        self.lower(from);
        self.raise(to);
    }

    /// Counts the unfinished jobs of `purged` as cancelled.
    fn cancel(&mut self, purged: &Self) {
        for (count, purged) in self.0[..FIRST_TERMINAL].iter_mut().zip(purged.0) {
            *count -= purged;
        }
        self.0[JobState::Cancelled as usize] += purged.unfinished();
    }
}

impl Counts {
    /// Counts a job that was added to the state. `purge` is the position of the purge that covers the job, if any,
    /// among the purges of its queue.
    pub(crate) fn add(&mut self, job: &Job, purge: Option<usize>) {
        match self.by_type.get_mut(&job.attributes.work_type) {
            Some(count) => *count += 1,
            None => {
                self.by_type.insert(job.attributes.work_type.clone(), 1);
            }
        }
        let state = purge.map_or(job.state(), |_| JobState::Cancelled);
        self.by_state.raise(state);
        let queue = self.queues.get_or_default(&job.attributes.queue);
        queue.by_state.raise(state);
        if let Some(position) = purge {
            let purges = queue.purged.len().max(position + 1);
            queue.purged.resize_with(purges, UnfinishedJobs::default);
            queue.purged[position].insert(job);
        } else {
            queue.jobs_in(state).insert(job.number.0);
            queue.bytes += unfinished_bytes(state, job);
        }
    }

    /// Removes a job that no purge covers, because it left the state or is about to be counted again.
    pub(crate) fn remove(&mut self, job: &Job) {
        if let Some(count) = self.by_type.get_mut(&job.attributes.work_type) {
            *count -= 1;
            if *count == 0 {
                self.by_type.remove(&job.attributes.work_type);
            }
        }
        let state = job.state();
        self.by_state.lower(state);
        let queue = self.queue_of(job);
        queue.by_state.lower(state);
        queue.jobs_in(state).remove(job.number.0);
        queue.bytes -= unfinished_bytes(state, job);
        if queue.by_state.total() == 0 {
            self.queues.remove(&job.attributes.queue);
        }
    }

    /// Updates the counts after a job's change from the state `before`. If a purge covered the job, the job counted
    /// as cancelled.
    pub(crate) fn follow(&mut self, before: JobState, job: &Job) {
        let now = job.state();
        let queue = self.queue_of(job);
        let mut counted_as = before;
        if !are_kept_together(before, now) {
            if !queue.jobs_in(before).remove(job.number.0) {
                counted_as = JobState::Cancelled;
            }
            queue.jobs_in(now).insert(job.number.0);
            queue.bytes -= unfinished_bytes(counted_as, job);
            queue.bytes += unfinished_bytes(now, job);
        }
        queue.by_state.shift(counted_as, now);
        self.by_state.shift(counted_as, now);
    }

    /// Removes a job from the purge at this position before the job is cleared. Removes the purge after its last job.
    pub(crate) fn clear(&mut self, job: &Job, position: usize) {
        let purged = &mut self.queue_of(job).purged;
        purged[position].remove(job);
        if purged[position].len() == 0 {
            purged.remove(position);
        }
    }

    /// Counts every unfinished job of a queue as cancelled, and returns their number.
    ///
    /// The cost doesn't depend on the number of jobs.
    pub(crate) fn purge(&mut self, queue: &QueueName) -> u64 {
        let Some(queue) = self.queues.get_mut(queue) else { return 0 };
        let before = queue.by_state;
        queue.by_state.cancel(&before);
        self.by_state.cancel(&before);
        queue.bytes = 0;
        if before.unfinished() > 0 {
            queue.purged.push(std::mem::take(&mut queue.unfinished));
        }
        before.unfinished()
    }

    /// Whether a purge covers this unfinished job.
    pub(crate) fn is_purged(&self, job: &Job) -> bool {
        self.queues.get(&job.attributes.queue).is_some_and(|queue| !queue.unfinished.contains(job))
    }

    /// The newest unfinished jobs of a queue: up to `count` that are pending, and as many others.
    pub(crate) fn newest_unfinished(
        &self,
        queue: &QueueName,
        count: usize,
    ) -> impl Iterator<Item = JobNumber> {
        let parts = self.queues.get(queue).map(|queue_counts| {
            [&queue_counts.unfinished.pending, &queue_counts.unfinished.others]
        });
        parts.into_iter().flatten().flat_map(move |set| set.descending().take(count)).map(JobNumber)
    }

    /// Returns the counts of a queue by state, all 0 if the queue has no jobs.
    pub(crate) fn get(&self, queue: &QueueName) -> StateCounts {
        self.queues.get(queue).map_or_else(StateCounts::default, |queue| queue.by_state)
    }

    /// Returns the payload bytes of a queue's unfinished jobs.
    pub(crate) fn bytes_of(&self, queue: &QueueName) -> u64 {
        self.queues.get(queue).map_or(0, |queue| queue.bytes)
    }

    fn queue_of(&mut self, job: &Job) -> &mut QueueCounts {
        self.queues
            .get_mut(&job.attributes.queue)
            .expect("`add` created the queue with its first job")
    }
}

impl QueueCounts {
    /// Returns the jobs in a terminal state, in add order, including purged jobs that aren't cleared yet.
    pub(crate) fn in_terminal_state(&self, state: JobState) -> impl Iterator<Item = JobNumber> {
        let ended =
            (state as usize).checked_sub(FIRST_TERMINAL).map(|position| &self.ended[position]);
        let purged = if state == JobState::Cancelled { &self.purged[..] } else { &[] };
        let parts = purged.iter().flat_map(|purged| [&purged.pending, &purged.others]);
        in_order(ended.into_iter().chain(parts))
    }

    /// Returns sets that contain all jobs in these states, and perhaps more jobs. Without states, all sets.
    pub(crate) fn sets_with(&self, states: &[JobState]) -> impl Iterator<Item = &SparseBitSet> {
        let wants = move |state| states.is_empty() || states.contains(&state);
        let wants_others = STATES[..FIRST_TERMINAL]
            .iter()
            .any(|state| *state != JobState::Pending && wants(*state));
        let UnfinishedJobs { pending, others } = &self.unfinished;
        let ended = self
            .ended
            .iter()
            .zip(&STATES[FIRST_TERMINAL..])
            .map(move |(set, state)| (set, wants(*state)));
        let purged = self.purged.iter().flat_map(|purged| [&purged.pending, &purged.others]);
        let purged = purged.map(move |set| (set, wants(JobState::Cancelled)));
        let all = [(pending, wants(JobState::Pending)), (others, wants_others)]
            .into_iter()
            .chain(ended)
            .chain(purged);
        all.filter_map(|(set, is_wanted)| is_wanted.then_some(set))
    }

    /// Returns the failed jobs.
    pub(crate) fn failed(&self) -> &SparseBitSet {
        &self.ended[JobState::Failed as usize - FIRST_TERMINAL]
    }

    /// Returns the set for jobs in this state that no purge covers.
    fn jobs_in(&mut self, state: JobState) -> &mut SparseBitSet {
        match (state as usize).checked_sub(FIRST_TERMINAL) {
            Some(position) => &mut self.ended[position],
            None => self.unfinished.part_of(state),
        }
    }
}

/// Whether the jobs of both states are in the same set.
fn are_kept_together(one: JobState, other: JobState) -> bool {
    let is_apart = |state: JobState| state == JobState::Pending || state.is_terminal();
    one == other || !(is_apart(one) || is_apart(other))
}

/// Returns the bytes that a job in this state adds to the unfinished bytes of its queue.
fn unfinished_bytes(state: JobState, job: &Job) -> u64 {
    if state.is_terminal() { 0 } else { job.size() }
}

/// Merges sorted sets of job numbers, smallest number first.
fn in_order<'parts>(
    parts: impl Iterator<Item = &'parts SparseBitSet>,
) -> impl Iterator<Item = JobNumber> {
    let mut parts: Vec<_> = parts.map(SparseBitSet::iter).collect();
    let firsts = parts.iter_mut().enumerate();
    let firsts = firsts.filter_map(|(position, part)| Some(Reverse((part.next()?, position))));
    let mut firsts: BinaryHeap<_> = firsts.collect();
    std::iter::from_fn(move || {
        let Reverse((least, position)) = firsts.pop()?;
        firsts.extend(parts[position].next().map(|next| Reverse((next, position))));
        Some(JobNumber(least))
    })
}

impl UnfinishedJobs {
    fn part_of(&mut self, state: JobState) -> &mut SparseBitSet {
        if state == JobState::Pending { &mut self.pending } else { &mut self.others }
    }

    fn insert(&mut self, job: &Job) {
        self.part_of(job.state()).insert(job.number.0);
    }

    fn contains(&self, job: &Job) -> bool {
        let part = if job.phase.is_pending() { &self.pending } else { &self.others };
        part.contains(job.number.0)
    }

    fn remove(&mut self, job: &Job) {
        self.part_of(job.state()).remove(job.number.0);
    }

    pub(crate) fn len(&self) -> usize {
        self.pending.len() + self.others.len()
    }

    pub(crate) fn first(&self) -> Option<JobNumber> {
        self.pending.first().into_iter().chain(self.others.first()).min().map(JobNumber)
    }

    /// The oldest jobs: up to `count` that are pending, and as many others.
    pub(crate) fn oldest(&self, count: usize) -> impl Iterator<Item = JobNumber> {
        self.pending.iter().take(count).chain(self.others.iter().take(count)).map(JobNumber)
    }

    /// Returns the oldest pending job.
    pub(crate) fn first_pending(&self) -> Option<JobNumber> {
        self.pending.first().map(JobNumber)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_match_the_states() {
        for (position, state) in STATES.into_iter().enumerate() {
            assert_eq!(state as usize, position);
        }
    }
}
