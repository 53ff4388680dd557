//! A move must not deadlock a group, as version 8 of the log has it (docs/jobs.md, "FIFO groups").

use queue::{JobState, QueueName, Rejection};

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
        let is_in_line = |other: &Job| {
            job.is_of_group_of(other)
                && other.new.queue == *queue
                && (other.is_local || other.marks.source.is_none())
        };
        let conflicts = |spans_groups: bool| {
            let waits = |one: &Job, other: &Job| {
                let stays = |it: &Job| it.number != job.number && !it.phase.is_terminal();
                let is_behind = other.number < one.number && self.are_in_line(one, other);
                one.phase == JobState::Blocked && one.unmet.contains(&other.new.id)
                    || spans_groups && is_behind && stays(one) && stays(other)
            };
            let awaited = self.linked(job, waits);
            let waiting = self.linked(job, |one, other| waits(other, one));
            (
                awaited.into_iter().any(|it| it.number > job.number && is_in_line(it)),
                waiting.into_iter().any(|it| it.number < job.number && is_in_line(it)),
            )
        };
        let (is_before, is_behind) = conflicts(!self.ignores(Rule::DeadlocksSpanGroups));
        let is_ahead_of_own = |one: &Job, other: &Job| {
            one.number < other.number
                && one.added_at == other.added_at
                && one.new.depends_on.contains(&other.new.id)
                && (other.phase != JobState::Completed || other.dead_letter_of().is_some())
        };
        let is_waiting = is_before || is_behind;
        let would_wait = self.follows_8(Rule::FinishedJobsCanDeadlock)
            && self.jobs.iter().any(|other| {
                is_in_line(other) && (is_ahead_of_own(job, other) || is_ahead_of_own(other, job))
            });
        if !is_waiting && !would_wait {
            return Ok(());
        }
        let is_indirect = is_waiting && conflicts(false) == (false, false);
        self.encounter_all(&[
            (is_before, "move before a dependency refused"),
            (is_behind, "move behind a dependent refused"),
            (is_indirect, "move refused because of another group"),
            (!is_waiting, "move refused because of a later retry"),
        ]);
        let reason = "would deadlock the job's group: a job would come before its dependency. \
                      Move the job to another queue, or let the dependency complete";
        Err(invalid(0, field, reason))
    }

    /// A job, and all jobs to which a chain of links leads from it.
    fn linked<'job>(
        &'job self,
        job: &'job Job,
        is_link: impl Fn(&Job, &Job) -> bool,
    ) -> Vec<&'job Job> {
        let (mut found, mut next) = (vec![job], 0);
        while let Some(from) = found.get(next).copied() {
            for other in self.jobs.iter().filter(|other| is_link(from, other)) {
                if found.iter().all(|it| it.number != other.number) {
                    found.push(other);
                }
            }
            next += 1;
        }
        found
    }
}
