//! What is known again by its request id.

use state::{
    Action, CallEffect, CommandReply, ConfigureQueue, Dependencies, Operation, Precondition,
    Rejection, SetSchedule,
};

use super::{Memory, Model};

impl Model {
    pub(super) fn operate(
        &mut self,
        operation: &Operation,
        precondition: Option<Precondition>,
    ) -> Result<CommandReply, Rejection> {
        let Operation { request_id, action } = operation;
        if let Some(memory) = self.memories.iter().find(|memory| memory.request_id == *request_id) {
            if !is_same(&memory.action, action, self.version) {
                self.encounter("conflict of operations");
                return Err(Rejection::RequestIdConflict);
            }
            return Ok(again(memory.added_reply.clone()));
        }
        self.check_operator(action)?;
        if let Some(expected) = precondition {
            self.check_precondition(action, expected)?;
        }
        let needed = match action {
            Action::RetryJobs(retry) => 1 + u64::from(retry.limit),
            Action::RetryJob(_)
            | Action::RetryFrom { .. }
            | Action::RetryOnly { .. }
            | Action::RetryIgnoringDependencies(_) => 2,
            _ => 1,
        };
        let leaves_reserve = match action {
            Action::ConfigureQueue(_) => true,
            Action::SetSchedule(_) => self.version >= 10,
            _ => self.operator_reach.is_some(),
        };
        let needed = needed + if leaves_reserve { self.limits.operations_max / 10 } else { 0 };
        let held: u64 = self.memories.iter().map(|memory| weight(&memory.added_reply)).sum();
        if held + needed > self.limits.operations_max {
            self.encounter("full memory of operations");
            let oldest = self.memories.iter().map(|memory| memory.until).min();
            return Err(Rejection::Full {
                reason: "too many operations are remembered by their request ids".into(),
                retry_after_ms: oldest.map_or(1, |until| until.saturating_sub(self.clock).max(1)),
            });
        }
        let reply = self.act(action)?;
        self.memories.push(Memory {
            request_id: request_id.clone(),
            action: action.clone(),
            added_reply: reply.clone(),
            until: self.clock + self.limits.operation_retention_ms,
        });
        Ok(reply)
    }

    fn act(&mut self, action: &Action) -> Result<CommandReply, Rejection> {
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
            Action::RetryJobs(retry) => self.retry_jobs(retry),
            Action::SetQueue(set) => self.set_queue(&set.clone().into(), None),
            Action::PauseQueue { queue, is_paused } => self.pause(queue, *is_paused),
            Action::CreateProvisionalQueue(queue) => Ok(self.create_provisional(queue)),
            Action::PurgeQueue(queue) => self.purge(queue),
            Action::DeleteQueue(queue) => self.delete(queue),
            Action::DrainWorker { worker, is_draining } => self.drain(worker, *is_draining),
            Action::DiscardJob(job) => self.discard(job),
            Action::DiscardJobs(discard) => self.discard_some(discard),
            Action::SetRetention(set) => self.set_retention(*set),
            Action::SetDeadLetterLimits(bound) => self.bound_letters(bound),
            Action::PlaceQueue { set, placement } => {
                let configure = ConfigureQueue { placement: *placement, ..set.clone().into() };
                self.set_queue(&configure, None)
            }
            Action::ConfigureQueue(configure) => self.set_queue(configure, None),
            Action::ConfigureQueueWithPeriod(configure, ms) => self.set_queue(configure, Some(*ms)),
            Action::PauseQueueFor { queue, ms } => self.pause_queue_for(queue, *ms),
            Action::EraseArchived(erase) => Ok(self.erase_archived(erase)),
            Action::PauseShare { queue, share, ms } => {
                self.pause_share((queue.clone(), share.clone()), *ms)
            }
            Action::ChangeJob(change_job) => {
                self.change_job(&change_job.job, &change_job.change, change_job.by.as_ref())
            }
            Action::Bulk(on) => Ok(self.on_jobs(on)),
            Action::SetSchedule(set) => self.set_schedule(set),
            Action::PauseSchedule { schedule, is_paused, next } => {
                self.pause_schedule(schedule, *is_paused, *next)
            }
            Action::DeleteSchedule(schedule) => self.delete_schedule(schedule),
            Action::RunSchedule { schedule, job } => self.run_schedule(schedule, job),
            Action::CreateToken(create) => self.create_token(create),
            Action::RevokeToken(token) => self.revoke_token(token),
            Action::CloseCluster { is_closed } => Ok(self.close(*is_closed)),
            Action::Audit(records) => Ok(self.enter_audit(records)),
            Action::RecordTokenUse { secret, is_exposed } => {
                Ok(self.record_token_use(secret, *is_exposed))
            }
        }
    }

    pub(super) fn one_memory_gone(&mut self) -> bool {
        let due = self.memories.iter().filter(|memory| memory.until <= self.clock);
        let first = due.map(|memory| (memory.until, memory.request_id.clone())).min();
        let Some((_, request_id)) = first else { return false };
        self.memories.retain(|memory| memory.request_id != request_id);
        true
    }
}

/// Whoever asks again for something to be done to many jobs may have found others.
fn is_same(one: &Action, other: &Action, version: u32) -> bool {
    match (one, other) {
        (Action::SetSchedule(one), Action::SetSchedule(other)) if version >= 5 => {
            let same_next = SetSchedule { next: one.next, ..SetSchedule::clone(other) };
            **one == same_next
        }
        (
            Action::PauseSchedule { schedule: one, is_paused: pauses, .. },
            Action::PauseSchedule { schedule: other, is_paused, .. },
        ) if version >= 5 => (one, pauses) == (other, is_paused),
        (Action::Bulk(one), Action::Bulk(other)) => one.filter_text == other.filter_text,
        (Action::EraseArchived(one), Action::EraseArchived(other)) => {
            one.filter_text == other.filter_text
        }
        _ => one == other,
    }
}

fn weight(reply: &CommandReply) -> u64 {
    match reply {
        CommandReply::Retried { jobs, .. } => 1 + jobs.len() as u64,
        _ => 1,
    }
}

fn again(reply: CommandReply) -> CommandReply {
    let effect = CallEffect::Duplicate;
    match reply {
        CommandReply::Retried { jobs, .. } => CommandReply::Retried { effect, jobs },
        CommandReply::QueueSet { is_new, .. } => CommandReply::QueueSet { effect, is_new },
        CommandReply::Purged { count, .. } => CommandReply::Purged { effect, count },
        CommandReply::QueueDeleted(_) => CommandReply::QueueDeleted(effect),
        CommandReply::DrainSet(_) => CommandReply::DrainSet(effect),
        CommandReply::Discarded { count, .. } => CommandReply::Discarded { effect, count },
        CommandReply::RetentionSet(_) => CommandReply::RetentionSet(effect),
        CommandReply::DeadLetterLimitsSet(_) => CommandReply::DeadLetterLimitsSet(effect),
        CommandReply::BulkApplied { count, next, stopped, .. } => {
            CommandReply::BulkApplied { effect, count, next, stopped }
        }
        CommandReply::JobChanged(_) => CommandReply::JobChanged(effect),
        CommandReply::AccessChanged(_) => CommandReply::AccessChanged(effect),
        CommandReply::Audited(_) => CommandReply::Audited(effect),
        CommandReply::ScheduleChanged { is_new, jobs, .. } => {
            CommandReply::ScheduleChanged { effect, is_new, jobs }
        }
        other => panic!("{other:?} is not the answer to an operation"),
    }
}
