//! Operations, which the state remembers by their request ids for a while, so that a retry changes nothing.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    Action, CallEffect, ClockMs, CommandReply, ConfigureQueue, Dependencies, Operation,
    Precondition, QueueRestriction, Rejection, RequestId, SetSchedule, State, Version,
    model::chain, read::weight::EstimateFootprint,
};

/// An operation that was executed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationRecord {
    pub(crate) request_id: RequestId,
    /// The hash of the operation's action. Another action with the same request id is a conflict.
    pub(crate) action: u64,
    /// The operation's reply. A repeat gets the same reply, marked as a duplicate.
    pub(crate) reply: CommandReply,
    /// The cluster clock at which the state forgets the operation.
    pub(crate) until: ClockMs,
}

/// The remembered operations in the order in which the state forgets them, and their total weight. Derived; rebuilt at load.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct OperationExpiries {
    by_until: BTreeSet<(ClockMs, RequestId)>,
    weight: u64,
}

impl OperationExpiries {
    pub(crate) fn enter(&mut self, remembered: &OperationRecord) {
        self.by_until.insert((remembered.until, remembered.request_id.clone()));
        self.weight += remembered.weight();
    }

    fn leave(&mut self, remembered: &OperationRecord) {
        self.by_until.remove(&(remembered.until, remembered.request_id.clone()));
        self.weight -= remembered.weight();
    }

    pub(crate) fn len(&self) -> usize {
        self.by_until.len()
    }

    /// The total weight: 1 for each operation, plus 1 for each job that it put back.
    pub(crate) fn weight(&self) -> u64 {
        self.weight
    }

    /// The time when the first operation is forgotten.
    pub(crate) fn next_until(&self) -> Option<ClockMs> {
        self.by_until.first().map(|first| first.0)
    }

    /// The first operation whose time is over.
    fn due(&self, clock: ClockMs) -> Option<&RequestId> {
        self.by_until.first().filter(|first| first.0 <= clock).map(|first| &first.1)
    }
}

impl State {
    /// Whether the state remembers an operation with this request id.
    pub fn remembers(&self, request_id: &RequestId) -> bool {
        self.recent_operations.contains_key(request_id)
    }

    /// The remembered operations whose request ids begin with `prefix`, in the order of these ids: the rest of each id, and the
    /// reply.
    pub fn operation_replies_under(
        &self,
        prefix: &RequestId,
    ) -> impl Iterator<Item = (&str, &CommandReply)> {
        self.recent_operations.range(prefix.clone()..).map_while(|(request_id, known)| {
            Some((request_id.as_str().strip_prefix(prefix.as_str())?, &known.reply))
        })
    }

    /// Executes an operation, unless it was executed before.
    pub(crate) fn operate(
        &mut self,
        operation: &Operation,
        precondition: Option<Precondition>,
    ) -> Result<CommandReply, Rejection> {
        let action = self.identity_of(&operation.action);
        if let Some(known) = self.recent_operations.get(&operation.request_id) {
            // Operations from before the switch to the fifth version are known by the hash of everything.
            let as_before = || chain::hash_of(&operation.action);
            return if known.action == action || known.action == as_before() {
                Ok(known.reply.repeated())
            } else {
                Err(Rejection::RequestIdConflict)
            };
        }

        if let Some(restriction) = &self.restriction {
            self.check_action_restriction(restriction, &operation.action)?;
        }
        if let Some(expected) = precondition {
            self.check_precondition(&operation.action, expected)?;
        }
        self.check_memory(&operation.action)?;

        // From here on, the rules must see the jobs of all queues, such as a retried job's dependencies.
        let restriction = self.restriction.take();
        let reply = self.apply_action(&operation.action, restriction.as_ref())?;
        let remembered = OperationRecord {
            request_id: operation.request_id.clone(),
            action,
            reply: reply.clone(),
            until: self.clock.after(self.limits.operation_retention_ms),
        };
        self.remember_operation(remembered);
        Ok(reply)
    }

    /// Returns the hash of what the caller asked for. A repeat may come with other jobs or times that the node has found.
    fn identity_of(&self, action: &Action) -> u64 {
        match action {
            Action::Bulk(on) => chain::hash_of(&on.filter_text),
            Action::EraseArchived(erase) => chain::hash_of(&erase.filter_text),
            Action::SetSchedule(set) if self.version >= Version::FIFTH => {
                let set = SetSchedule { next: None, ..SetSchedule::clone(set) };
                chain::hash_of(&Action::SetSchedule(Box::new(set)))
            }
            Action::PauseSchedule { schedule, is_paused, .. } if self.version >= Version::FIFTH => {
                let (schedule, is_paused) = (schedule.clone(), *is_paused);
                chain::hash_of(&Action::PauseSchedule { schedule, is_paused, next: None })
            }
            action => chain::hash_of(action),
        }
    }

    /// Remembers an operation. Returns the operation that had the same request id, if any.
    pub(crate) fn remember_operation(
        &mut self,
        remembered: OperationRecord,
    ) -> Option<OperationRecord> {
        self.indexes.operation_expiries.enter(&remembered);
        self.indexes.size += remembered.weigh();
        self.recent_operations.insert(remembered.request_id.clone(), remembered)
    }

    fn apply_action(
        &mut self,
        action: &Action,
        restriction: Option<&QueueRestriction>,
    ) -> Result<CommandReply, Rejection> {
        match action {
            Action::RetryJob(job) => self.retry_job(job, Dependencies::Await),
            Action::RetryIgnoringDependencies(job) => self.retry_job(job, Dependencies::Ignore),
            Action::RetryFrom { job, from, dependencies } => {
                self.retry_from(job, from.as_ref(), *dependencies)
            }
            Action::RetryOnly { job, names, dependencies } => {
                self.retry_only(job, names, *dependencies)
            }
            Action::MoveBack { job, by } => self.move_back(job, by.as_ref()),
            Action::RetryJobs(retry) => self.retry_jobs(retry, restriction),
            Action::SetQueue(set) => self.set_queue(&set.clone().into(), None),
            Action::PauseQueue { queue, is_paused } => self.pause_queue(queue, *is_paused),
            Action::CreateProvisionalQueue(queue) => Ok(self.create_provisional_queue(queue)),
            Action::PurgeQueue(queue) => self.purge_queue(queue),
            Action::DeleteQueue(queue) => self.delete_queue(queue),
            Action::DrainWorker { worker, is_draining } => self.drain_worker(worker, *is_draining),
            Action::DiscardJob(job) => self.discard_job(job),
            Action::DiscardJobs(discard) => self.discard_jobs(discard, restriction),
            Action::SetDeadLetterLimits(bound) => self.set_dead_letter_limits(bound),
            Action::SetRetention(set) => self.set_retention(*set),
            Action::PlaceQueue { set, placement } => {
                let configure = ConfigureQueue { placement: *placement, ..set.clone().into() };
                self.set_queue(&configure, None)
            }
            Action::ConfigureQueue(configure) => self.set_queue(configure, None),
            Action::ConfigureQueueWithPeriod(configure, ms) => self.set_queue(configure, Some(*ms)),
            Action::PauseQueueFor { queue, ms } => self.pause_queue_for(queue, *ms),
            Action::EraseArchived(erase) => self.erase_archived(erase, restriction),
            Action::PauseShare { queue, share, ms } => {
                self.pause_share(&(queue.clone(), share.clone()), *ms)
            }
            Action::ChangeJob(change_job) => {
                self.change_job(&change_job.job, &change_job.change, change_job.by.as_ref())
            }
            Action::Bulk(on) => self.on_jobs(on, restriction),
            Action::SetSchedule(set) => self.set_schedule(set),
            Action::PauseSchedule { schedule, is_paused, next } => {
                self.pause_schedule(schedule, *is_paused, *next)
            }
            Action::DeleteSchedule(schedule) => self.delete_schedule(schedule),
            Action::RunSchedule { schedule, job } => self.run_schedule(schedule, job),
            Action::CreateToken(create) => self.create_token(create),
            Action::RevokeToken(token) => self.revoke_token(token),
            Action::CloseCluster { is_closed } => Ok(self.close_cluster(*is_closed)),
            Action::Audit(records) => Ok(self.record(records)),
            Action::RecordTokenUse { secret, is_exposed } => {
                Ok(self.record_token_use(secret, *is_exposed))
            }
        }
    }

    /// Checks that the state can remember an operation with this action, however many jobs it puts back.
    fn check_memory(&self, action: &Action) -> Result<(), Rejection> {
        let retried = match action {
            Action::RetryJob(_)
            | Action::RetryFrom { .. }
            | Action::RetryOnly { .. }
            | Action::RetryIgnoringDependencies(_) => 1,
            Action::RetryJobs(retry) => u64::from(retry.limit),
            _ => 0,
        };

        // Tokens for some queues must leave capacity for their own revocation. So must those that only add jobs, which may
        // create queues and schedules.
        let leaves_reserve = self.restriction.is_some()
            || matches!(action, Action::ConfigureQueue(_))
            || matches!(action, Action::SetSchedule(_)) && self.version >= Version::TENTH;
        let kept_free = retried + if leaves_reserve { self.limits.operations_max / 10 } else { 0 };

        let memories = &self.indexes.operation_expiries;
        if memories.weight() + 1 + kept_free <= self.limits.operations_max {
            return Ok(());
        }
        let room_at = memories.next_until().unwrap_or(self.clock);
        Err(Rejection::Full {
            reason: "too many operations are remembered by their request ids".into(),
            retry_after_ms: room_at.0.saturating_sub(self.clock.0).max(1),
        })
    }

    /// Forgets the first operation whose time is over. Returns `false` if there is none.
    pub(crate) fn forget_operation(&mut self) -> bool {
        let Some(due) = self.indexes.operation_expiries.due(self.clock).cloned() else {
            return false;
        };
        let forgotten = self.recent_operations.remove(&due).expect("the operation is remembered");
        self.indexes.operation_expiries.leave(&forgotten);
        self.indexes.size -= forgotten.weigh();
        true
    }
}

impl OperationRecord {
    fn weight(&self) -> u64 {
        match &self.reply {
            CommandReply::Retried { jobs, .. } => 1 + jobs.len() as u64,
            _ => 1,
        }
    }
}

impl CommandReply {
    /// The reply to a repeat of the operation that got this reply.
    fn repeated(&self) -> Self {
        let mut repeated = self.clone();
        match &mut repeated {
            Self::Started(effect)
            | Self::Completed { effect, .. }
            | Self::Retrying { effect, .. }
            | Self::Failed(effect)
            | Self::Released(effect)
            | Self::Cancelled(effect)
            | Self::Retried { effect, .. }
            | Self::QueueSet { effect, .. }
            | Self::Purged { effect, .. }
            | Self::QueueDeleted(effect)
            | Self::DrainSet(effect)
            | Self::WorkerDown(effect)
            | Self::Switched(effect)
            | Self::TermBegun(effect)
            | Self::Discarded { effect, .. }
            | Self::DeadLetterLimitsSet(effect)
            | Self::RetentionSet(effect)
            | Self::BulkApplied { effect, .. }
            | Self::JobChanged(effect)
            | Self::AccessChanged(effect)
            | Self::Audited(effect)
            | Self::Saved { effect, .. }
            | Self::ErrorSaved { effect, .. }
            | Self::Waited { effect, .. }
            | Self::Signalled(effect)
            | Self::AddedTo { effect, .. }
            | Self::ChildrenAdded { effect, .. }
            | Self::ScheduleChanged { effect, .. } => *effect = CallEffect::Duplicate,
            Self::Added(_)
            | Self::Proceeded(_)
            | Self::Claimed(_)
            | Self::Heartbeat { .. }
            | Self::Evicted(_)
            | Self::SharePaused
            | Self::LeaseSet
            | Self::Announced
            | Self::ShortageSet => {}
        }
        repeated
    }
}

#[cfg(test)]
mod tests;
