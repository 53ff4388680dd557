//! Refuses moves that would deadlock a group.
//!
//! A job may depend on a later job of its batch. If both are local, they may even have the same group, as long as they are in
//! different queues. A move into one queue would make each of them wait for the other.

use std::{
    cmp::Ordering,
    collections::{BTreeSet, VecDeque},
};

use crate::{
    Job, JobId, JobNumber, JobState, QueueName, Rejection, State, Version, index::group::FifoKey,
    state::FoundJobOrTombstone,
};

/// How many links between jobs a search follows, the nearest first. A bulk move has two searches for each of its jobs.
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
        {
            let reason = "would deadlock the job's group: a job would come before one that it \
                          waits for. Move the job to another queue, or let its dependency finish";
            return Err(Rejection::Invalid {
                index: 0,
                field: field.into(),
                reason: reason.into(),
            });
        }
        Ok(())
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
