//! Moved dead letters, which version 7 of the log marks with their source queue.

use std::sync::Arc;

use state::{
    CallEffect, CommandReply, Dependencies, EditedField, JobChange, JobId, JobState, LeaseRef,
    NewJob, QueueName, Rejection,
};

use super::{Attempt, Job, Marks, Model, Rule, invalid};

/// Who moved a dead letter, according to its history.
pub(super) const MOVER: &str = "dead_letters_to";

impl Job {
    /// The queue that it last left, if that queue gave up on it.
    fn given_up_by(&self) -> Option<&QueueName> {
        for edit in self.edits.iter().rev() {
            if let EditedField::Queue(from) = &edit.fields[0] {
                return (edit.by.as_deref() == Some(MOVER)).then_some(from);
            }
        }
        None
    }

    /// For a move of version 6, only the history tells.
    pub(super) fn dead_letter_of(&self) -> Option<&QueueName> {
        self.marks.source.as_ref().or_else(|| self.given_up_by())
    }
}

pub(super) fn can_move_back(state: JobState) -> bool {
    use JobState::{Blocked, Expired, Failed, Pending, Scheduled};
    [Scheduled, Blocked, Pending, Failed, Expired].contains(&state)
}

impl Model {
    /// Whether the job's mark suspends the setting that this rule is about.
    pub(super) fn suspends(&self, job: &Job, rule: Rule) -> bool {
        job.marks.source.is_some() && !self.ignores(rule)
    }

    pub(super) fn source_of(&self, id: &JobId) -> Option<&QueueName> {
        match self.position_of(id) {
            Some(at) => self.jobs[at].dead_letter_of(),
            None => self.grave_of(id)?.dead_letter_of.as_ref(),
        }
    }

    /// Like [`Model::known`], but a dead letter that has left the caller's queues shows as failed.
    pub(super) fn known_or_moved(&self, id: &JobId) -> Option<(&NewJob, JobState)> {
        self.known(id).or_else(|| Some((self.moved_out_of_reach(id)?, JobState::Failed)))
    }

    pub(super) fn moved_out_of_reach(&self, id: &JobId) -> Option<&NewJob> {
        if !self.follows(Rule::AddsRepeatAfterMove)
            || !self.is_hidden(id)
            || !self.reaches(self.source_of(id)?)
        {
            return None;
        }
        match self.position_of(id).map(|at| &self.jobs[at]) {
            Some(job) => (!self.is_outdated(job)).then_some(&job.as_added),
            None => self.grave_of(id).map(|grave| &grave.new),
        }
    }

    /// The attempt with this token and its queue, if that is one of the caller's queues and has given up on the job.
    pub(super) fn attempt_before_move(&self, lease: &LeaseRef) -> Option<(&Attempt, &QueueName)> {
        let source = self.source_of(&lease.job)?;
        let is_meant = |attempt: &&Attempt| attempt.token == lease.token.0;
        let found = if let Some(job) = self.position_of(&lease.job).map(|at| &self.jobs[at]) {
            let attempt = job.attempts.iter().find(is_meant)?;
            let second = job.given_up_by().filter(|queue| *queue != source);
            (attempt, if attempt.is_of_dead_letter { second? } else { source })
        } else {
            let last = self.grave_of(&lease.job)?.last.as_ref().filter(is_meant);
            (last.filter(|attempt| attempt.end.as_ref().unwrap().run_at.is_some())?, source)
        };
        self.reaches(found.1).then_some(found)
    }

    /// Moves a job that has just begun anew, with all its settings.
    pub(super) fn move_with_mark(&mut self, at: usize, target: QueueName) {
        let job = &self.jobs[at];
        let first = job
            .dead_letter_of()
            .filter(|queue| **queue != target && self.follows(Rule::MarkNamesFirstSource));
        let source = Some(first.unwrap_or(&job.new.queue).clone());
        let edits =
            (self.is_short && self.follows(Rule::ShortageAddsNoEdit)).then(|| job.edits.clone());
        self.encounter_if(first.is_some(), "dead letter moved a second time");
        let change = JobChange { queue: Some(target), ..JobChange::default() };
        self.make_change_and(at, &change, Some(&MOVER.into()), true, |job| {
            job.marks = Marks { source, ..Marks::default() }
        });
        if let Some(edits) = edits {
            self.encounter("dead letter moved in a shortage");
            self.jobs[at].edits = edits;
        }
        self.restart_age(at, "age from the move of a dead letter");
        self.reopen_sets(at);
    }

    /// Makes a user's change that is allowed. A move acts on an unfinished dead letter like a retry.
    pub(super) fn make_change(&mut self, at: usize, change: &JobChange, by: Option<&Arc<str>>) {
        let job = &self.jobs[at];
        let moves = change.queue.as_ref().is_some_and(|queue| *queue != job.new.queue);
        let source = job.dead_letter_of().filter(|_| self.version >= 7).cloned();
        let leaves = moves && source.is_some();
        let restarts = leaves && job.is_unfinished() && self.follows(Rule::MovingOutRestarts);
        let stays_marked = leaves && self.follows(Rule::RetryAfterMoveUnmarks);
        let by = by.filter(|by| &***by != MOVER || !self.follows(Rule::UsersMoveNoLetters));
        self.encounter_all(&[
            (leaves && job.marks.source.is_none(), "dead letter of version 6 moved out"),
            (leaves && !restarts, "finished dead letter moved out"),
            (restarts && job.new.group.is_some(), "dead letter returns to its group"),
        ]);
        let kept = self.kept_names();
        self.make_change_and(at, change, by, false, |job| {
            job.marks.source = source;
            job.marks.is_moved_out |= stays_marked;
            if restarts {
                job.marks = Marks::default();
                job.begin_anew(kept);
            }
        });
        if restarts && change.delay.is_none() && self.jobs[at].phase == JobState::Scheduled {
            self.encounter("move ends a dead letter's backoff");
            self.make_ready(at);
        }
        if moves && self.follows(Rule::AgeAfterMove) {
            self.restart_age(at, "age from a move");
        } else if change.delay.is_some() && self.follows(Rule::AgeAfterChangedDelay) {
            self.restart_age(at, "age from a changed delay");
        }
        if restarts && !self.ignores(Rule::MovingOutReopensSets) {
            self.encounter_if(!self.sets_at(at).is_empty(), "parent leaves a dead-letter queue");
            self.reopen_sets(at);
        }
    }

    pub(super) fn check_move_back(
        &mut self,
        id: &JobId,
    ) -> Result<(usize, JobState, QueueName), Rejection> {
        let Some(at) = self.position_of(id) else {
            return Err(Rejection::JobNotFound { job: id.clone() });
        };
        let Some(source) = self.jobs[at].dead_letter_of().cloned() else {
            let reason = format!(
                "is only for jobs that moved to a dead-letter queue, and {id} didn't: retry it, or name a queue"
            );
            return Err(invalid(0, "back", &reason));
        };
        let state = self.jobs[at].state_seen();
        if !can_move_back(state) {
            return Err(Rejection::WrongState { job: id.clone(), state });
        }
        self.encounter_if(self.existing(&source).is_err(), "no move back to a deleted queue");
        self.existing(&source)?;
        self.may_move(at, &source, "back")?;
        self.fits(&source, 0, self.jobs[at].new.payload.bytes.len() as u64)?;
        self.check_headroom(&source, 1, self.jobs[at].new.payload.bytes.len() as u64)?;
        Ok((at, state, source))
    }

    pub(super) fn move_back(
        &mut self,
        id: &JobId,
        by: Option<&Arc<str>>,
    ) -> Result<CommandReply, Rejection> {
        let (at, state, source) = self.check_move_back(id)?;
        self.make_change(at, &JobChange { queue: Some(source), ..JobChange::default() }, by);
        self.encounter(if state.is_terminal() { "moved back and retried" } else { "moved back" });
        if state.is_terminal() && self.follows(Rule::MoveBackRetries) {
            self.jobs[at].marks.source = None;
            self.put_back(at, Dependencies::Await);
        }
        Ok(CommandReply::JobChanged(CallEffect::First))
    }
}
