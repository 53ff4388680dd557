//! A move must not deadlock a group, as version 8 of the log has it (docs/jobs.md, "FIFO groups").

use std::mem;

use state::{JobState, QueueName, Rejection};

use super::{Job, Model, Rule, invalid};

impl Model {
    /// Refuses to move a local job before a job that it waits for, or behind one that waits for it. A job that would wait
    /// after a retry counts too.
    pub(super) fn may_move(
        &mut self,
        at: usize,
        queue: &QueueName,
        field: &str,
    ) -> Result<(), Rejection> {
        let job = &self.jobs[at];
        if !self.follows_8(Rule::MovesDontDeadlock) || !job.is_local || job.new.group.is_none() {
            return Ok(());
        }
        let came_with = |other: &&Job| other.added_at == job.added_at;
        let first = at - self.jobs[..at].iter().rev().take_while(came_with).count();
        let end = at + self.jobs[at..].iter().take_while(came_with).count();
        let source = mem::replace(&mut self.jobs[at].new.queue, queue.clone());
        let (batch, moved) = (&self.jobs[first..end], &self.jobs[at]);
        let depends = |one: &Job, other: &Job| {
            one.new.depends_on.contains(&other.new.id)
                && (other.phase != JobState::Completed || other.dead_letter_of().is_some())
        };
        let is_in_cycle = |spans_groups: bool, counts_finished: bool| {
            let waits = |one: &Job, other: &Job| {
                let is_behind = other.number < one.number
                    && self.are_in_line(one, other)
                    && (spans_groups || [one.number, other.number].contains(&moved.number));
                (depends(one, other) || is_behind) && (counts_finished || !one.phase.is_terminal())
            };
            linked(batch, moved, waits).into_iter().any(|job| waits(job, moved))
        };
        let is_refused = is_in_cycle(
            !self.ignores(Rule::DeadlocksSpanGroups),
            !self.ignores(Rule::FinishedJobsCanDeadlock),
        );
        let cases = [
            (batch.iter().any(|job| depends(moved, job)), "move before a dependency refused"),
            (batch.iter().any(|job| depends(job, moved)), "move behind a dependent refused"),
            (!is_in_cycle(false, true), "move refused because of another group"),
            (!is_in_cycle(true, false), "move refused because of a later retry"),
        ];
        self.jobs[at].new.queue = source;
        if !is_refused {
            return Ok(());
        }
        self.encounter_all(&cases);
        let reason = "would deadlock the job's group: a job would come before its dependency. \
                      Move the job to another queue, or let the dependency complete";
        Err(invalid(0, field, reason))
    }
}

/// A job, and all jobs to which a chain of links leads from it.
fn linked<'job>(
    jobs: &'job [Job],
    job: &'job Job,
    is_link: impl Fn(&Job, &Job) -> bool,
) -> Vec<&'job Job> {
    let (mut found, mut next) = (vec![job], 0);
    while let Some(from) = found.get(next).copied() {
        for other in jobs.iter().filter(|other| is_link(from, other)) {
            if found.iter().all(|job| job.number != other.number) {
                found.push(other);
            }
        }
        next += 1;
    }
    found
}
