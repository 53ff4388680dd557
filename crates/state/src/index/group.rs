//! Groups: the jobs of a group run one at a time, in add order.
//!
//! A group has one FIFO in each queue, with all of its jobs there, and one FIFO across queues, without its local jobs. A job
//! runs when it is first in each of its FIFOs.

use std::collections::{BTreeMap, BTreeSet};

use crate::{GroupName, JobId, JobNumber, QueueName, model::job::Job};

/// A group, and the queue of one of its FIFOs; `None` for the FIFO across queues.
pub(crate) type FifoKey = (GroupName, Option<QueueName>);
/// The first jobs of the FIFOs that a job belongs to: across queues, and in its queue.
pub(crate) type FifoHeads = [Option<JobNumber>; 2];

/// The FIFOs that have unfinished jobs. Derived from the jobs; rebuilt at load.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Groups {
    lines: BTreeMap<FifoKey, GroupFifo>,
    /// The lines that wait for cancelled jobs to stop, with the number of each job's holds.
    held: BTreeMap<FifoKey, BTreeMap<JobId, u32>>,
}

/// A FIFO of jobs. Its *head* is the first unfinished job. Only the head can be claimed, and only while no job of the FIFO
/// is leased. A head that is delayed, backing off or blocked holds back the jobs behind it. If a retry or a move puts a job in
/// front of a leased one, the new head waits until that lease ends.
#[derive(Debug, PartialEq, Eq)]
struct GroupFifo {
    head: JobNumber,
    /// The other unfinished jobs in add order. Apart from the head, because an empty set takes no memory.
    behind: BTreeSet<JobNumber>,
    /// The leased job, if there is one.
    leased: Option<JobNumber>,
}

impl Job {
    /// The lines that the job belongs to.
    pub(crate) fn lines(&self) -> impl Iterator<Item = FifoKey> + use<> {
        self.keys().into_iter().flatten()
    }

    fn keys(&self) -> [Option<FifoKey>; 2] {
        let Some(group) = self.group() else { return [None, None] };
        // A dead letter would hold up its group in all queues. A local group, as of a FIFO queue, keeps its order there.
        if self.marks().dead_letter_of.is_some() && !self.attributes.is_local {
            return [None, None];
        }
        let across = (!self.attributes.is_local).then(|| (group.clone(), None));
        [across, Some((group.clone(), Some(self.attributes.queue.clone())))]
    }
}

impl Groups {
    /// The number of lines.
    pub(crate) fn len(&self) -> usize {
        self.lines.len()
    }

    #[inline]
    pub(crate) fn enter(&mut self, job: &Job) {
        if job.group().is_some() && !job.state().is_terminal() {
            job.lines().for_each(|key| self.enter_line(key, job));
        }
    }

    fn enter_line(&mut self, key: FifoKey, job: &Job) {
        let alone = || GroupFifo { head: job.number, behind: BTreeSet::new(), leased: None };
        let line = self.lines.entry(key).or_insert_with(alone);
        if line.head != job.number {
            line.behind.insert(line.head.max(job.number));
            line.head = line.head.min(job.number);
        }
        if job.lease().is_some() {
            line.leased = Some(job.number);
        }
    }

    #[inline]
    pub(crate) fn leave(&mut self, job: &Job) {
        if job.group().is_some() {
            job.lines().for_each(|key| self.leave_line(&key, job.number));
        }
    }

    fn leave_line(&mut self, key: &FifoKey, job: JobNumber) {
        let Some(line) = self.lines.get_mut(key) else { return };
        line.leased = line.leased.filter(|leased| *leased != job);
        if line.head != job {
            line.behind.remove(&job);
        } else if let Some(next) = line.behind.pop_first() {
            line.head = next;
        } else {
            self.lines.remove(key);
        }
    }

    /// Returns the first unfinished job of each of a job's lines.
    pub(crate) fn heads(&self, job: &Job) -> FifoHeads {
        job.keys().map(|key| Some(self.lines.get(&key?)?.head))
    }

    /// Returns another job that this one waits for: the leased job of one of its lines, or else the job that is next there.
    pub(crate) fn ahead_of(&self, job: &Job) -> Option<JobNumber> {
        let lines = job.lines().filter_map(|key| self.lines.get(&key));
        lines.map(|line| line.leased.unwrap_or(line.head)).find(|first| *first != job.number)
    }

    /// Whether the job's group allows a claim now. Always true for jobs without a group.
    #[inline]
    pub(crate) fn allows_claim(&self, job: &Job) -> bool {
        let allows_claim = |line: &GroupFifo| line.head == job.number && line.leased.is_none();
        let is_free =
            |key| self.lines.get(&key).is_some_and(allows_claim) && !self.held.contains_key(&key);
        job.group().is_none() || job.lines().all(is_free)
    }

    /// Lets no job of a line start, because this cancelled job or its descendants may still run.
    pub(crate) fn hold(&mut self, line: &FifoKey, cancelled: &JobId) {
        let holds = self.held.entry(line.clone()).or_default();
        *holds.entry(cancelled.clone()).or_default() += 1;
    }

    /// Undoes one [`Groups::hold`].
    pub(crate) fn release_hold(&mut self, line: &FifoKey, cancelled: &JobId) {
        let Some(holds) = self.held.get_mut(line) else { return };
        match holds.get_mut(cancelled) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = holds.remove(cancelled),
        }
        if holds.is_empty() {
            self.held.remove(line);
        }
    }

    /// A cancelled job that holds one of this job's lines.
    pub(crate) fn cancelled_ahead_of(&self, job: &Job) -> Option<&JobId> {
        job.lines().find_map(|key| self.held.get(&key)?.keys().next())
    }

    pub(crate) fn head_of(&self, line: &FifoKey) -> Option<JobNumber> {
        self.lines.get(line).map(|line| line.head)
    }

    /// Returns the heads that wait because a later job of their line is leased.
    pub(crate) fn heads_held_back(&self) -> impl Iterator<Item = JobNumber> {
        let held_back = |line: &GroupFifo| {
            let leased = line.leased?;
            (line.head != leased).then_some(line.head)
        };
        self.lines.values().filter_map(held_back)
    }
}
