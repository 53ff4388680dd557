//! Refuses moves that would deadlock a group.
//!
//! A job may depend on a later job of its batch. If both are local, they may even have the same group, as long as they are in
//! different queues. A move into one queue would make each of them wait for the other. If one of them has ended, a
//! later retry would run the job without its dependency instead, so that move is refused too.

use std::{
    cmp::Ordering,
    collections::{BTreeSet, VecDeque},
    ops::Bound,
};

use crate::{
    Job, JobId, JobNumber, JobState, QueueName, Rejection, State, Version, index::group::FifoKey,
    state::FoundJobOrTombstone,
};

/// How many links between jobs a search follows, the nearest first. A bulk move searches for each of its jobs.
const LINKS_MAX: usize = 200;

impl State {
    /// Checks that a job can move to a queue. `field` is the field of the request that asked for the move.
    pub(crate) fn check_deadlock(
        &self,
        number: JobNumber,
        queue: &QueueName,
        field: &str,
    ) -> Result<(), Rejection> {
        let job = self.job_numbered(number);
        let is_checked = self.version >= Version::EIGHTH && job.attributes.is_local;
        let Some(group) = job.group().filter(|_| is_checked) else { return Ok(()) };
        let line = (group.clone(), Some(queue.clone()));
        let awaits_later =
            self.reaches(number, &line, Ordering::Greater, |it| self.awaited_by(it, number));
        if awaits_later
            || self.reaches(number, &line, Ordering::Less, |it| self.waiting_for(it, number))
            || self.is_ahead_of_dependency(job, &line)
        {
            let reason = "would deadlock the job's group: a job would come before its dependency. \
                          Move the job to another queue, or let the dependency complete";
            return Err(Rejection::Invalid {
                index: 0,
                field: field.into(),
                reason: reason.into(),
            });
        }
        Ok(())
    }

    /// Whether a job of this line would come before its own dependency, which hasn't succeeded. The indexes lack finished jobs, so
    /// this checks the moved job's batch.
    fn is_ahead_of_dependency(&self, moved: &Job, line: &FifoKey) -> bool {
        let is_in_line = |job: &Job| job.lines().any(|it| it == *line);
        let is_unmet =
            |job: &Job| job.state() != JobState::Completed || job.dead_letter_of().is_some();
        let is_behind = |id: &JobId| {
            let Some(FoundJobOrTombstone::Job(other)) = self.find_anywhere(id) else {
                return false;
            };
            other.number > moved.number
                && other.added_at == moved.added_at
                && is_in_line(&other)
                && is_unmet(&other)
        };
        let earlier = self.jobs.before(Bound::Excluded(moved.number)).take(LINKS_MAX);
        let ahead = earlier.take_while(|it| it.added_at == moved.added_at);
        let named = ahead.filter(|it| is_in_line(it)).flat_map(|it| it.depends_on().iter());
        moved.depends_on().iter().take(LINKS_MAX).any(is_behind)
            || is_unmet(moved) && named.take(LINKS_MAX).any(|id| *id == moved.id)
    }

    /// Whether `links` lead from the moved job to a job of this line that is on this side of it.
    fn reaches(
        &self,
        moved: JobNumber,
        line: &FifoKey,
        side: Ordering,
        links: impl Fn(&Job) -> Vec<JobNumber>,
    ) -> bool {
        let (mut seen, mut open) = (BTreeSet::from([moved]), VecDeque::from([moved]));
        let mut followed = 0;
        while let Some(number) = open.pop_front().filter(|_| followed < LINKS_MAX) {
            for other in links(self.job_numbered(number)) {
                followed += 1;
                let is_in_line = || self.job_numbered(other).lines().any(|it| it == *line);
                if other.cmp(&moved) == side && is_in_line() {
                    return true;
                }
                if seen.insert(other) {
                    open.push_back(other);
                }
            }
        }
        false
    }

    /// The jobs that a job waits for, once the moved job has left its line.
    fn awaited_by(&self, job: &Job, moved: JobNumber) -> Vec<JobNumber> {
        let number_of = |id: &JobId| match self.find_anywhere(id)? {
            FoundJobOrTombstone::Job(job) => Some(job.number),
            FoundJobOrTombstone::Tombstone(..) => None,
        };
        let mut awaited = Vec::new();
        if job.state() == JobState::Blocked {
            awaited.extend(job.unmet().take(LINKS_MAX).filter_map(number_of));
        }
        if job.number != moved && !job.state().is_terminal() {
            awaited.extend(self.indexes.groups.predecessors(job, moved));
        }
        awaited
    }

    /// The jobs that wait for a job, once the moved job has left its line.
    fn waiting_for(&self, job: &Job, moved: JobNumber) -> Vec<JobNumber> {
        let mut waiting: Vec<_> = self.indexes.dependents.of(&job.id).take(LINKS_MAX).collect();
        if job.number != moved {
            waiting.extend(self.indexes.groups.successors(job, moved));
        }
        waiting
    }
}
