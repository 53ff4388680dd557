//! Keeps the operations of a token for some queues within these queues (guarantees, S26). Since log version 10.
//!
//! The checks come first. An action that passes them runs as it would for any token, because a retried job must still wait for
//! its dependencies in other queues (S20).

use crate::{
    Action, BulkAction, ConfigureQueue, Job, JobChange, JobId, JobNumber, JobState, Patch,
    QueueName, QueueRestriction, Rejection, SavedRefusal, ScheduleName, SetSchedule, State,
    queues::schedules::{self, OTHER_QUEUE},
    state::FoundJobOrTombstone,
};

const FOREIGN_QUEUE: &str = "isn't a queue of the access token";
const ALL_QUEUES_NEEDED: &str = "requires an access token for all queues";

impl State {
    /// Checks that an action stays within these queues. An action on many jobs skips those that fail their own check.
    pub fn check_action_restriction(
        &self,
        restriction: &QueueRestriction,
        action: &Action,
    ) -> Result<(), Rejection> {
        match action {
            Action::RetryJob(job) | Action::RetryIgnoringDependencies(job) => {
                self.check_id_within(restriction, job, &BulkAction::Retry)
            }
            Action::RetryFrom { job, .. } | Action::RetryOnly { job, .. } => {
                let moves = self.is_waiting_dead_letter(job);
                let action = if moves { BulkAction::MoveBack } else { BulkAction::Retry };
                self.check_id_within(restriction, job, &action)
            }
            Action::MoveBack { job, .. } => {
                self.check_id_within(restriction, job, &BulkAction::MoveBack)
            }
            Action::DiscardJob(job) => self.check_id_within(restriction, job, &BulkAction::Discard),
            Action::ChangeJob(one) => {
                check_change(restriction, &one.change)?;
                self.check_id_within(restriction, &one.job, &BulkAction::Change(one.change.clone()))
            }
            Action::Bulk(bulk) => match &bulk.action {
                BulkAction::Change(change) => check_change(restriction, change),
                _ => Ok(()),
            },
            // The state no longer knows the queues of these jobs. The node has checked them, and they can't move any more.
            Action::EraseArchived(_) => Ok(()),

            Action::RetryJobs(retry) => check_queue(restriction, &retry.queue),
            Action::DiscardJobs(discard) => check_queue(restriction, &discard.queue),
            Action::SetQueue(set) | Action::PlaceQueue { set, .. } => {
                check_queue(restriction, &set.queue)
            }
            Action::ConfigureQueue(configure) | Action::ConfigureQueueWithPeriod(configure, _) => {
                check_settings(restriction, configure)
            }
            Action::PauseQueue { queue, .. }
            | Action::PauseQueueFor { queue, .. }
            | Action::PauseShare { queue, .. }
            | Action::CreateProvisionalQueue(queue) => check_queue(restriction, queue),
            Action::PurgeQueue(queue) => {
                self.check_parents_in(restriction, queue, |state| !state.is_terminal())
            }
            // The failed jobs of a deleted queue are deleted too.
            Action::DeleteQueue(queue) => {
                self.check_parents_in(restriction, queue, |state| state == JobState::Failed)
            }

            Action::SetSchedule(set) => self.check_new_schedule(restriction, set),
            Action::PauseSchedule { schedule, .. }
            | Action::RunSchedule { schedule, .. }
            | Action::DeleteSchedule(schedule) => self.check_schedule(restriction, schedule),

            Action::DrainWorker { .. }
            | Action::SetDeadLetterLimits(_)
            | Action::SetRetention(_)
            | Action::CreateToken(_)
            | Action::RevokeToken(_)
            | Action::CloseCluster { .. }
            | Action::Audit(_)
            | Action::RecordTokenUse { .. } => Err(invalid("action", ALL_QUEUES_NEEDED)),
        }
    }

    /// Whether an action on many jobs may include this job.
    pub fn is_within(
        &self,
        restriction: Option<&QueueRestriction>,
        number: JobNumber,
        action: &BulkAction,
    ) -> bool {
        let Some(restriction) = restriction else { return true };
        self.jobs.get(number).is_some_and(|job| {
            restriction.has(&job.attributes.queue)
                && self.check_effects(restriction, &job, action).is_ok()
        })
    }

    fn check_id_within(
        &self,
        restriction: &QueueRestriction,
        id: &JobId,
        action: &BulkAction,
    ) -> Result<(), Rejection> {
        match self.find_anywhere(id).filter(|found| restriction.has_job(found)) {
            None => Err(Rejection::JobNotFound { job: id.clone() }),
            Some(FoundJobOrTombstone::Job(job)) => self.check_effects(restriction, &job, action),
            Some(FoundJobOrTombstone::Tombstone(..)) => Ok(()),
        }
    }

    /// Checks that an action neither moves a job out of reach, nor cancels or retries descendants there.
    fn check_effects(
        &self,
        restriction: &QueueRestriction,
        job: &Job,
        action: &BulkAction,
    ) -> Result<(), Rejection> {
        let has_foreign_source =
            job.dead_letter_of().is_some_and(|source| !restriction.has(source));
        if has_foreign_source && matches!(action, BulkAction::MoveBack) {
            return Err(invalid("back", "requires an access token for the job's source queue"));
        }

        let reaches_descendants = match action {
            BulkAction::Cancel | BulkAction::Discard => {
                self.cancels_outside(restriction, job.number)
            }
            BulkAction::Retry | BulkAction::RetryIgnoringDependencies | BulkAction::MoveBack => {
                self.has_descendants_outside(restriction, job.number)
            }
            // A dead letter that moves starts again, with its children.
            BulkAction::Change(change) => {
                change.queue.is_some() && self.has_descendants_outside(restriction, job.number)
            }
        };
        if reaches_descendants {
            return Err(job.refusal(SavedRefusal::ForeignChildren));
        }
        Ok(())
    }

    /// Checks that ending a queue's jobs in these states cancels nothing out of reach. Looks at each parent in the state.
    fn check_parents_in(
        &self,
        restriction: &QueueRestriction,
        queue: &QueueName,
        is_affected: impl Fn(JobState) -> bool,
    ) -> Result<(), Rejection> {
        check_queue(restriction, queue)?;

        let parent = self
            .families
            .keys()
            .filter_map(|number| self.jobs.get(*number))
            .filter(|job| job.attributes.queue == *queue && is_affected(self.state_now(job)))
            .find(|job| self.cancels_outside(restriction, job.number));
        parent.map_or(Ok(()), |job| Err(job.refusal(SavedRefusal::ForeignChildren)))
    }

    fn check_schedule(
        &self,
        restriction: &QueueRestriction,
        name: &ScheduleName,
    ) -> Result<(), Rejection> {
        if self.schedule(name).is_some_and(|schedule| restriction.has(&schedule.job.queue)) {
            return Ok(());
        }
        Err(Rejection::ScheduleNotFound { schedule: name.clone() })
    }

    fn check_new_schedule(
        &self,
        restriction: &QueueRestriction,
        set: &SetSchedule,
    ) -> Result<(), Rejection> {
        if !restriction.has(&set.job.queue) {
            return Err(invalid("queue", FOREIGN_QUEUE));
        }
        // A schedule's jobs aren't local, so their group would span all queues.
        if set.job.group.is_some() {
            return Err(invalid("group", ALL_QUEUES_NEEDED));
        }
        if self.schedule(&set.schedule).is_some_and(|known| !restriction.has(&known.job.queue)) {
            return Err(invalid("queue", OTHER_QUEUE));
        }
        Ok(())
    }
}

fn check_queue(restriction: &QueueRestriction, queue: &QueueName) -> Result<(), Rejection> {
    if restriction.has(queue) {
        Ok(())
    } else {
        Err(Rejection::QueueNotFound { queue: queue.clone() })
    }
}

fn check_settings(
    restriction: &QueueRestriction,
    configure: &ConfigureQueue,
) -> Result<(), Rejection> {
    check_queue(restriction, &configure.set.queue)?;
    match &configure.retries.dead_letters_to {
        Patch::Set(target) if !restriction.has(target) => {
            Err(invalid("dead_letters_to", FOREIGN_QUEUE))
        }
        _ => Ok(()),
    }
}

fn check_change(restriction: &QueueRestriction, change: &JobChange) -> Result<(), Rejection> {
    if change.queue.as_ref().is_some_and(|queue| !restriction.has(queue)) {
        return Err(invalid("queue", FOREIGN_QUEUE));
    }
    // On a job that isn't local, this tag makes a schedule of any queue skip its times.
    if change.tags.get(schedules::TAG).is_some_and(Option::is_some) {
        return Err(invalid("tags", "can set `schedule` only with an access token for all queues"));
    }
    Ok(())
}

fn invalid(field: &str, reason: &str) -> Rejection {
    Rejection::Invalid { index: 0, field: field.into(), reason: reason.into() }
}
