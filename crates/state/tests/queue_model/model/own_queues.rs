//! Operations of a token for some queues, as version 10 of the log has them (guarantees, S26).

use state::{
    Action, BulkAction, ConfigureQueue, JobChange, JobId, JobState, Patch, QueueName, Rejection,
    SavedRefusal, ScheduleName, SetSchedule,
};

use super::{Job, Model, Rule, invalid, restricted::is_among, schedules::OTHER_QUEUE};

const FOREIGN_QUEUE: &str = "isn't a queue of the access token";
const ALL_QUEUES_NEEDED: &str = "requires an access token for all queues";

/// What an operation would do to a job, as far as that can reach other queues.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Effect {
    Edit,
    End,
    Restart,
    MoveBack,
}

impl Effect {
    pub(super) fn from_action(action: &BulkAction) -> Self {
        match action {
            BulkAction::Cancel | BulkAction::Discard => Self::End,
            BulkAction::Retry | BulkAction::RetryIgnoringDependencies => Self::Restart,
            BulkAction::MoveBack => Self::MoveBack,
            BulkAction::Change(change) => Self::from_change(change),
        }
    }

    fn from_change(change: &JobChange) -> Self {
        if change.queue.is_some() { Self::Restart } else { Self::Edit }
    }
}

impl Model {
    /// Whether the caller of the current operation has this queue.
    pub(super) fn owns(&self, queue: &QueueName) -> bool {
        self.operator_reach.as_ref().is_none_or(|patterns| is_among(patterns, queue))
    }

    /// Whether an operation on many jobs leaves this one alone.
    pub(super) fn is_left_to_others(&self, job: &Job, effect: Effect) -> bool {
        (!self.owns(&job.new.queue) || self.check_effect(job, effect).is_err())
            && !self.ignores(Rule::BulkActionsSkipForeignJobs)
    }

    /// Refuses an operation that would show or change anything outside the caller's queues.
    pub(super) fn check_operator(&mut self, action: &Action) -> Result<(), Rejection> {
        if self.operator_reach.is_none() {
            return Ok(());
        }
        let checked = self.check_action(action);
        self.encounter(match &checked {
            Ok(()) => "operation within a token's queues",
            Err(Rejection::JobNotFound { .. }) => "operation on a foreign or unknown job",
            Err(Rejection::QueueNotFound { .. }) => "operation on a foreign queue",
            Err(Rejection::ScheduleNotFound { .. }) => "operation on a foreign or unknown schedule",
            Err(Rejection::Saved { .. }) => "operation on a parent of foreign children",
            Err(_) => "operation that needs further queues",
        });
        checked
    }

    fn check_action(&self, action: &Action) -> Result<(), Rejection> {
        match action {
            Action::RetryJob(id) | Action::RetryIgnoringDependencies(id) => {
                self.check_job(id, Effect::Restart)
            }
            Action::RetryFrom { job: id, .. } | Action::RetryOnly { job: id, .. } => {
                let moves_back = self.position_of(id).map(|at| &self.jobs[at]).is_some_and(|job| {
                    matches!(job.phase, JobState::Pending | JobState::Scheduled)
                        && job.dead_letter_of().is_some()
                });
                self.check_job(id, if moves_back { Effect::MoveBack } else { Effect::Restart })
            }
            Action::MoveBack { job, .. } => self.check_job(job, Effect::MoveBack),
            Action::DiscardJob(id) => self.check_job(id, Effect::End),
            Action::ChangeJob(one) => {
                self.check_new_fields(&one.change)?;
                self.check_job(&one.job, Effect::from_change(&one.change))
            }
            Action::Bulk(bulk) => match &bulk.action {
                BulkAction::Change(change) => self.check_new_fields(change),
                _ => Ok(()),
            },
            Action::EraseArchived(_) => Ok(()),
            Action::RetryJobs(state::RetryJobs { queue, .. })
            | Action::DiscardJobs(state::DiscardJobs { queue, .. })
            | Action::PauseQueue { queue, .. }
            | Action::PauseQueueFor { queue, .. }
            | Action::PauseShare { queue, .. }
            | Action::CreateProvisionalQueue(queue) => self.check_queue(queue),
            Action::SetQueue(set) | Action::PlaceQueue { set, .. } => self.check_queue(&set.queue),
            Action::ConfigureQueue(configure) | Action::ConfigureQueueWithPeriod(configure, _) => {
                self.check_settings(configure)
            }
            Action::PurgeQueue(queue) => self.check_end_of(queue, Job::is_unfinished),
            Action::DeleteQueue(queue) => {
                self.check_end_of(queue, |job| job.state_seen() == JobState::Failed)
            }
            Action::SetSchedule(set) => self.check_new_schedule(set),
            Action::PauseSchedule { schedule, .. }
            | Action::RunSchedule { schedule, .. }
            | Action::DeleteSchedule(schedule) => match self.owns_schedule(schedule) {
                Some(true) => Ok(()),
                _ => Err(Rejection::ScheduleNotFound { schedule: schedule.clone() }),
            },
            Action::DrainWorker { .. }
            | Action::SetDeadLetterLimits(_)
            | Action::SetRetention(_)
            | Action::CreateToken(_)
            | Action::RevokeToken(_)
            | Action::CloseCluster { .. }
            | Action::Audit(_)
            | Action::RecordTokenUse { .. } => Err(invalid(0, "action", ALL_QUEUES_NEEDED)),
        }
    }

    fn check_queue(&self, queue: &QueueName) -> Result<(), Rejection> {
        if self.owns(queue) || self.ignores(Rule::OperationsSpareForeignQueues) {
            return Ok(());
        }
        Err(Rejection::QueueNotFound { queue: queue.clone() })
    }

    fn check_settings(&self, configure: &ConfigureQueue) -> Result<(), Rejection> {
        self.check_queue(&configure.set.queue)?;
        if matches!(&configure.retries.dead_letters_to, Patch::Set(to) if !self.owns(to)) {
            return Err(invalid(0, "dead_letters_to", FOREIGN_QUEUE));
        }
        Ok(())
    }

    fn check_job(&self, id: &JobId, effect: Effect) -> Result<(), Rejection> {
        let is_own = |queue| self.owns(queue) || self.ignores(Rule::OperationsSpareForeignJobs);
        if !self.queue_of(id).is_some_and(is_own) {
            return Err(Rejection::JobNotFound { job: id.clone() });
        }
        self.position_of(id).map_or(Ok(()), |at| self.check_effect(&self.jobs[at], effect))
    }

    fn check_effect(&self, job: &Job, effect: Effect) -> Result<(), Rejection> {
        if effect == Effect::MoveBack && job.dead_letter_of().is_some_and(|from| !self.owns(from)) {
            return Err(invalid(0, "back", "requires an access token for the job's source queue"));
        }

        let mut affected = self.sets_of(job).filter(|(set, _)| match effect {
            Effect::Edit => false,
            Effect::End => set.may_have_work(),
            Effect::Restart | Effect::MoveBack => true,
        });
        if affected.any(|(set, _)| set.queues.iter().any(|queue| !self.owns(queue)))
            && !self.ignores(Rule::OperationsSpareForeignChildren)
        {
            return self.refuse(self.numbered(job.number).unwrap(), SavedRefusal::ForeignChildren);
        }
        Ok(())
    }

    /// A purge or a deletion is about to end these jobs of a queue.
    fn check_end_of(&self, queue: &QueueName, ends: fn(&Job) -> bool) -> Result<(), Rejection> {
        self.check_queue(queue)?;
        let mut ended = self.jobs.iter().filter(|job| job.new.queue == *queue && ends(job));
        ended.try_for_each(|job| self.check_effect(job, Effect::End))
    }

    fn check_new_fields(&self, change: &JobChange) -> Result<(), Rejection> {
        if change.queue.as_ref().is_some_and(|queue| !self.owns(queue))
            && !self.ignores(Rule::MovesStayInReach)
        {
            return Err(invalid(0, "queue", FOREIGN_QUEUE));
        }
        if matches!(change.tags.get("schedule"), Some(Some(_))) {
            let reason = "can set `schedule` only with an access token for all queues";
            return Err(invalid(0, "tags", reason));
        }
        Ok(())
    }

    /// `None` if there is no such schedule.
    fn owns_schedule(&self, name: &ScheduleName) -> Option<bool> {
        let schedule = self.schedules.iter().find(|schedule| schedule.name == *name)?;
        Some(self.owns(&schedule.job.queue) || self.ignores(Rule::OperationsSpareForeignSchedules))
    }

    fn check_new_schedule(&self, set: &SetSchedule) -> Result<(), Rejection> {
        if !self.owns(&set.job.queue) {
            return Err(invalid(0, "queue", FOREIGN_QUEUE));
        }
        if set.job.group.is_some() {
            return Err(invalid(0, "group", ALL_QUEUES_NEEDED));
        }
        if self.owns_schedule(&set.schedule) == Some(false) {
            return Err(invalid(0, "queue", OTHER_QUEUE));
        }
        Ok(())
    }
}
