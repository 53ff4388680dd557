//! Operations, which the state remembers by their request ids for a while, so that a retry changes nothing.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    Action, CallEffect, Change, ClockMs, CommandReply, ConfigureQueue, Dependencies, Operation,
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
    pub(crate) answer: CommandReply,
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
        self.memory.contains_key(request_id)
    }

    /// The remembered operations whose request ids begin with `prefix`, in the order of these ids: the rest of each id, and the
    /// reply.
    pub fn answers_under(&self, prefix: &RequestId) -> impl Iterator<Item = (&str, &CommandReply)> {
        self.memory.range(prefix.clone()..).map_while(|(request_id, known)| {
            Some((request_id.as_str().strip_prefix(prefix.as_str())?, &known.answer))
        })
    }

    /// Executes an operation, unless it was executed before.
    pub(crate) fn operate(
        &mut self,
        operation: &Operation,
        precondition: Option<Precondition>,
        changes: &mut Vec<Change>,
    ) -> Result<CommandReply, Rejection> {
        let action = self.identity_of(&operation.action);
        if let Some(known) = self.memory.get(&operation.request_id) {
            // Operations from before the switch to the fifth version are known by the hash of everything.
            let as_before = || chain::hash_of(&operation.action);
            return if known.action == action || known.action == as_before() {
                Ok(known.answer.repeated())
            } else {
                Err(Rejection::RequestIdConflict)
            };
        }

        if let Some(reach) = &self.reach {
            self.check_within(reach, &operation.action)?;
        }
        if let Some(expected) = precondition {
            self.check_precondition(&operation.action, expected)?;
        }
        self.check_memory(&operation.action)?;

        // From here on, the rules must see the jobs of all queues, such as a retried job's dependencies.
        let reach = self.reach.take();
        let reply = self.act(&operation.action, reach.as_ref(), changes)?;
        let remembered = OperationRecord {
            request_id: operation.request_id.clone(),
            action,
            answer: reply.clone(),
            until: self.clock.after(self.limits.memory_ms),
        };
        self.remember_operation(remembered);
        Ok(reply)
    }

    /// Returns the hash of what the caller asked for. A repeat may come with other jobs or times that the node has found.
    fn identity_of(&self, action: &Action) -> u64 {
        match action {
            Action::OnJobs(on) => chain::hash_of(&on.asked),
            Action::EraseArchived(erase) => chain::hash_of(&erase.asked),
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
        self.indexes.memories.enter(&remembered);
        self.indexes.size += remembered.weigh();
        self.memory.insert(remembered.request_id.clone(), remembered)
    }

    fn act(
        &mut self,
        action: &Action,
        reach: Option<&QueueRestriction>,
        changes: &mut Vec<Change>,
    ) -> Result<CommandReply, Rejection> {
        match action {
            Action::RetryJob(job) => self.retry_job(job, Dependencies::Await, changes),
            Action::RetryIgnoringDependencies(job) => {
                self.retry_job(job, Dependencies::Ignore, changes)
            }
            Action::RetryFrom { job, from, dependencies } => {
                self.retry_from(job, from.as_ref(), *dependencies, changes)
            }
            Action::RetryOnly { job, names, dependencies } => {
                self.retry_only(job, names, *dependencies, changes)
            }
            Action::MoveBack { job, by } => self.move_back(job, by.as_ref(), changes),
            Action::RetryJobs(retry) => self.retry_jobs(retry, reach, changes),
            Action::SetQueue(set) => self.set_queue(&set.clone().into(), None, changes),
            Action::PauseQueue { queue, is_paused } => self.pause_queue(queue, *is_paused, changes),
            Action::CreateProvisionalQueue(queue) => Ok(self.create_provisional_queue(queue)),
            Action::PurgeQueue(queue) => self.purge_queue(queue, changes),
            Action::DeleteQueue(queue) => self.delete_queue(queue),
            Action::DrainWorker { worker, is_draining } => self.drain_worker(worker, *is_draining),
            Action::DiscardJob(job) => self.discard_job(job, changes),
            Action::DiscardJobs(discard) => self.discard_jobs(discard, reach),
            Action::BoundDeadLetters(bound) => self.bound_dead_letters(bound),
            Action::SetRetention(set) => self.set_retention(*set),
            Action::PlaceQueue { set, placement } => {
                let configure = ConfigureQueue { placement: *placement, ..set.clone().into() };
                self.set_queue(&configure, None, changes)
            }
            Action::ConfigureQueue(it) => self.set_queue(it, None, changes),
            Action::ConfigureQueueWithPeriod(it, ms) => self.set_queue(it, Some(*ms), changes),
            Action::PauseQueueFor { queue, ms } => self.pause_queue_for(queue, *ms),
            Action::EraseArchived(erase) => self.erase_archived(erase, reach),
            Action::PauseShare { queue, share, ms } => {
                self.pause_share(&(queue.clone(), share.clone()), *ms, changes)
            }
            Action::ChangeJob(it) => self.change_job(&it.job, &it.change, it.by.as_ref(), changes),
            Action::OnJobs(on) => self.on_jobs(on, reach, changes),
            Action::SetSchedule(set) => self.set_schedule(set),
            Action::PauseSchedule { schedule, is_paused, next } => {
                self.pause_schedule(schedule, *is_paused, *next)
            }
            Action::DeleteSchedule(schedule) => self.delete_schedule(schedule),
            Action::RunSchedule { schedule, job } => self.run_schedule(schedule, job, changes),
            Action::CreateToken(create) => self.create_token(create),
            Action::RevokeToken(token) => self.revoke_token(token),
            Action::CloseCluster { is_closed } => Ok(self.close_cluster(*is_closed)),
            Action::Audit(records) => Ok(self.record(records)),
            Action::NoteTokenUse { secret, is_exposed } => {
                Ok(self.note_token_use(secret, *is_exposed))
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
        let leaves_reserve = self.reach.is_some()
            || matches!(action, Action::ConfigureQueue(_))
            || matches!(action, Action::SetSchedule(_)) && self.version >= Version::TENTH;
        let kept_free = retried + if leaves_reserve { self.limits.memory_max / 10 } else { 0 };

        let memories = &self.indexes.memories;
        if memories.weight() + 1 + kept_free <= self.limits.memory_max {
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
        let Some(due) = self.indexes.memories.due(self.clock).cloned() else { return false };
        let forgotten = self.memory.remove(&due).expect("the operation is remembered");
        self.indexes.memories.leave(&forgotten);
        self.indexes.size -= forgotten.weigh();
        true
    }
}

impl OperationRecord {
    fn weight(&self) -> u64 {
        match &self.answer {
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
            Self::Started(once)
            | Self::Completed { once, .. }
            | Self::Retrying { once, .. }
            | Self::Failed(once)
            | Self::Released(once)
            | Self::Cancelled(once)
            | Self::Retried { once, .. }
            | Self::QueueSet { once, .. }
            | Self::Purged { once, .. }
            | Self::QueueDeleted(once)
            | Self::DrainSet(once)
            | Self::WorkerDown(once)
            | Self::Switched(once)
            | Self::TakenOver(once)
            | Self::Discarded { once, .. }
            | Self::DeadLettersBound(once)
            | Self::RetentionSet(once)
            | Self::OnJobs { once, .. }
            | Self::JobChanged(once)
            | Self::AccessChanged(once)
            | Self::Audited(once)
            | Self::Saved { once, .. }
            | Self::ErrorSaved { once, .. }
            | Self::Waited { once, .. }
            | Self::Signalled(once)
            | Self::AddedTo { once, .. }
            | Self::ChildrenAdded { once, .. }
            | Self::OnSchedule { once, .. } => *once = CallEffect::Duplicate,
            Self::Added(_)
            | Self::Proceeded(_)
            | Self::Claimed(_)
            | Self::Heartbeat { .. }
            | Self::RoomMade(_)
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
