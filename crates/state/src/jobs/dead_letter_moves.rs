//! Moves of jobs to a dead-letter queue, and back (guarantees, S29).
//!
//! A moved dead letter keeps its id and its settings, and is marked with its source queue. For dependencies, a marked job has
//! failed, however it ends. Its unique key, its schedule and its group across queues are suspended.

use std::sync::Arc;

use crate::{
    ATTEMPTS_UNLIMITED, CallEffect, CommandReply, Delay, Dependencies, Edit, EditedField, Job,
    JobChange, JobId, JobMarks, JobNumber, JobState, JobView, QueueName, Rejection, State, Token,
    Version,
    model::{attributes::SharedAttributes, job::AttemptFlags},
    queues::schedules,
    state::FoundJobOrTombstone,
};

/// The caller's name in the history of a job that was moved as a dead letter.
pub(crate) const MOVED_BY: &str = "dead_letters_to";

/// The last queue that gave up on a job with this history, unless the job has moved again since.
pub fn dead_letter_of(edits: &[Edit]) -> Option<&QueueName> {
    let mut moves = edits.iter().filter_map(|edit| match edit.fields.first()? {
        EditedField::Queue(from) => Some((from, edit.by.as_deref())),
        _ => None,
    });
    moves.next_back().filter(|(_, by)| *by == Some(MOVED_BY)).map(|(from, _)| from)
}

impl Job {
    /// The job as the archive stores it. A dead letter of version 6 has no source there, so that builds of that version can read it.
    pub fn archived_view(&self) -> JobView {
        JobView { dead_letter_of: self.marks().dead_letter_of.clone(), ..self.view() }
    }

    /// The source queue of a moved dead letter. Version 6 recorded it only in the job's history.
    #[inline]
    pub(crate) fn dead_letter_of(&self) -> Option<&QueueName> {
        self.marks().dead_letter_of.as_ref().or_else(|| dead_letter_of(self.edits()))
    }
}

impl FoundJobOrTombstone<'_> {
    pub(crate) fn dead_letter_of(&self) -> Option<&QueueName> {
        match self {
            Self::Job(job) => job.dead_letter_of(),
            Self::Tombstone(_, tombstone) => tombstone.dead_letter_of.as_ref(),
        }
    }
}

impl State {
    /// The queue to which a dead letter would move back. `None` for other jobs, and if that queue was deleted.
    pub fn source_of(&self, number: JobNumber) -> Option<&QueueName> {
        let source = self.jobs.stored(number)?.attributes().marks.as_ref()?.dead_letter_of.as_ref();
        source.filter(|source| self.existing_queue(source).is_ok())
    }

    /// Whether a job is a dead letter from a matching queue. With a token, that attempt must not be one of the dead letter.
    pub(crate) fn has_moved_from(
        &self,
        found: &FoundJobOrTombstone<'_>,
        token: Option<Token>,
        matches: impl Fn(&QueueName) -> bool,
    ) -> bool {
        let Some(source) = found.dead_letter_of().filter(|_| self.version >= Version::SEVENTH)
        else {
            return false;
        };
        match (found, token) {
            (FoundJobOrTombstone::Job(job), Some(token))
                if job
                    .attempt_under(token)
                    .is_some_and(|attempt| attempt.has(AttemptFlags::DEAD_LETTER)) =>
            {
                // The dead-letter queue may have a dead-letter queue of its own.
                dead_letter_of(job.edits()).is_some_and(|last| last != source && matches(last))
            }
            _ => matches(source),
        }
    }

    /// Moves a job that has just begun anew. The target's limits don't apply, because the job has nowhere else to go.
    pub(crate) fn move_dead_letter(&mut self, number: JobNumber, target: QueueName) {
        if self.version < Version::SEVENTH {
            return self.move_without_mark(number, target);
        }
        self.clear_stop(number);
        let job = self.job_by_number(number);
        // A job can't move back to the queue that it is in.
        let source = job
            .dead_letter_of()
            .filter(|queue| **queue != target)
            .unwrap_or(&job.attributes.queue)
            .clone();
        let edit = Edit {
            at: self.wall,
            by: Some(MOVED_BY.into()),
            fields: vec![EditedField::Queue(job.attributes.queue.clone())],
        };
        let marks = JobMarks { dead_letter_of: Some(source), ..JobMarks::default() };
        let (change, is_short) =
            (JobChange { queue: Some(target), ..JobChange::default() }, self.has_shortage);
        self.apply_change(number, &change, marks, |job| {
            if !is_short {
                job.add_edit(edit);
            }
        });
        self.restart_age(number);
        self.reopen_sets(number);
    }

    /// The move of version 6. It erases the settings that the mark now suspends.
    fn move_without_mark(&mut self, number: JobNumber, target: QueueName) {
        let too_old_at = self.too_old_at(self.queues.get(&target), Delay::None);
        if too_old_at.is_some() {
            let former = Arc::clone(&self.job_by_number(number).attributes);
            let ageing = SharedAttributes { max_attempts: ATTEMPTS_UNLIMITED, ..(*former).clone() };
            self.job_mut(number).attributes = self.attributes.share(ageing);
            self.attributes.release(&former);
        }
        let mut change = JobChange { queue: Some(target), ..JobChange::default() };
        if self.job_by_number(number).tags().is_some_and(|tags| tags.get(schedules::TAG).is_some())
        {
            change.tags.insert(schedules::TAG.to_owned(), None);
        }
        let Some(edit) = self.edit_of(number, &change, Some(&MOVED_BY.into())) else { return };
        self.apply_change(number, &change, JobMarks::default(), |job| {
            job.add_edit(edit);
            job.expire_at(too_old_at);
            let is_local = job.attributes.is_local;
            if let Some(relations) = job.relations_mut().filter(|_| !is_local) {
                relations.group = None;
            }
        });
    }

    /// The dry run of a move back. Returns the job's number, its state and its source queue.
    pub(crate) fn check_move_back(
        &self,
        id: &JobId,
    ) -> Result<(JobNumber, JobState, QueueName), Rejection> {
        let Some(FoundJobOrTombstone::Job(job)) = self.find(id) else {
            return Err(Rejection::JobNotFound { job: id.clone() });
        };
        let Some(source) = job.dead_letter_of().cloned() else {
            let reason = format!(
                "is only for jobs that moved to a dead-letter queue, and {id} didn't: retry it, or name a queue"
            );
            return Err(Rejection::Invalid {
                index: 0,
                field: "back".into(),
                reason: reason.into(),
            });
        };
        let (number, state) = (job.number, job.state());
        if !can_move_back(state) {
            return Err(Rejection::WrongState { job: id.clone(), state });
        }
        // A move would create the queue again, public and without its settings.
        self.existing_queue(&source)?;
        self.check_deadlock(number, &source, "back")?;
        self.headroom(&source).take(job.size())?;
        self.check_needs(&job, &source)?;
        Ok((number, state, source))
    }

    /// Returns a dead letter to its source queue. If it has failed or expired in the dead-letter queue, also retries it.
    pub(crate) fn move_back(
        &mut self,
        id: &JobId,
        by: Option<&Arc<str>>,
    ) -> Result<CommandReply, Rejection> {
        let (number, state, source) = self.check_move_back(id)?;
        self.edit_job(number, &JobChange { queue: Some(source), ..JobChange::default() }, by);
        if state.is_terminal() {
            self.mark(number, |marks| marks.is_moved_out = true);
            self.requeue(number, Dependencies::Await);
        }
        Ok(CommandReply::JobChanged(CallEffect::First))
    }
}

/// Whether a dead letter in this state can return to its source. One that was deleted or cancelled can't.
pub(crate) fn can_move_back(state: JobState) -> bool {
    !matches!(
        state,
        JobState::Claimed | JobState::Running | JobState::Completed | JobState::Cancelled
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Action, Command, ConfigureQueue, Patch, Retry, SetQueue,
        state::tests::{Fixture, job},
    };

    #[test]
    fn the_archive_gets_a_source_queue_only_from_version_7_on() {
        for version in [Version::SIXTH, Version::SEVENTH] {
            let mut fixture = Fixture::new();
            fixture.run(Command::SwitchVersion(version)).unwrap();
            let mut configure =
                ConfigureQueue::from(SetQueue::unchanged("default".parse().unwrap()));
            configure.retries.dead_letters_to = Patch::Set("dead".parse().unwrap());
            fixture.act(Action::ConfigureQueue(Box::new(configure))).unwrap();
            fixture.add(job("a")).unwrap();
            let grant = fixture.claim();
            fixture.fail(&grant, Retry::Never).unwrap();
            let moved = fixture.state.jobs.values().next().unwrap();
            assert!(moved.dead_letter_of().is_some());
            assert_eq!(moved.archived_view().dead_letter_of.is_some(), version == Version::SEVENTH);
        }
    }
}
