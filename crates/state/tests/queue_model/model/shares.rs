//! Whose turn it is: within a queue and a priority, shares take turns, as version 3 of the log has it.

use state::{QueueName, ShareName};

use super::{Model, Rule};

/// The line of ready jobs, and the turns of their shares.
#[derive(Default)]
pub(crate) struct Line {
    /// The numbers of the jobs that are ready.
    ready: Vec<u64>,
    /// (queue, priority, share): its turn. Of the jobs without a share once one of them was served beside others.
    turns: Vec<(Of, u64)>,
    next: u64,
}

type Of = (QueueName, u8, Option<ShareName>);

impl Model {
    fn share_of(&self, at: usize) -> Of {
        let job = &self.jobs[at];
        (job.new.queue.clone(), job.new.priority, job.held_to.share.clone())
    }

    pub(super) fn has_shares(&self, queue: &QueueName) -> bool {
        let has_one = |job: &super::Job| {
            job.new.queue == *queue
                && job.held_to.share.is_some()
                && self.line.ready.contains(&job.number)
        };
        self.jobs.iter().any(has_one)
    }

    pub(super) fn enter_line(&mut self, at: usize) {
        let (number, of) = (self.jobs[at].number, self.share_of(at));
        if self.line.ready.contains(&number) {
            return;
        }
        self.line.ready.push(number);
        if of.2.is_some() && !self.line.turns.iter().any(|turn| turn.0 == of) {
            self.end_of_line(of);
        }
    }

    pub(super) fn leave_line(&mut self, at: usize) {
        let number = self.jobs[at].number;
        self.line.ready.retain(|ready| *ready != number);
        self.forget_turns();
    }

    /// A share without ready jobs has no position, and nobody has one in a queue without shares.
    pub(super) fn forget_turns(&mut self) {
        let turns = std::mem::take(&mut self.line.turns);
        let stays = |of: &Of| {
            let is_its = |at: &usize| {
                self.share_of(*at) == *of && self.line.ready.contains(&self.jobs[*at].number)
            };
            self.has_shares(&of.0) && (of.2.is_none() || (0..self.jobs.len()).any(|at| is_its(&at)))
        };
        self.line.turns = turns.into_iter().filter(|(of, _)| stays(of)).collect();
    }

    /// All of a queue that was purged is ready no more.
    pub(super) fn leave_line_as_purged(&mut self) {
        let purged = self.jobs.iter().filter(|job| job.purge.is_some()).map(|job| job.number);
        let purged: Vec<u64> = purged.collect();
        self.line.ready.retain(|ready| !purged.contains(ready));
        self.forget_turns();
    }

    fn end_of_line(&mut self, of: Of) {
        self.line.turns.retain(|turn| turn.0 != of);
        self.line.turns.push((of, self.line.next));
        self.line.next += 1;
    }

    pub(super) fn record_served(&mut self, at: usize) {
        let of = self.share_of(at);
        let has_turn = self.line.turns.iter().any(|turn| turn.0 == of);
        if self.has_shares(&of.0) && (of.2.is_none() || has_turn) {
            self.end_of_line(of);
        }
    }

    fn turn_of(&self, at: usize) -> u64 {
        let of = self.share_of(at);
        let turn = self.line.turns.iter().find(|turn| turn.0 == of);
        turn.filter(|_| !self.ignores(Rule::Shares)).map_or(0, |turn| turn.1)
    }

    /// Of these jobs of one queue, the next: by priority, then by its share's turn, then by age.
    pub(super) fn next_of(&self, jobs: &[usize]) -> Option<usize> {
        let position_of = |at: &usize| {
            let job = &self.jobs[*at];
            (100 - job.new.priority.min(100), self.turn_of(*at), job.number)
        };
        jobs.iter().copied().min_by_key(position_of)
    }
}
