//! Confines the calls of a queue-scoped token to the token's queues.
//!
//! The state machine enforces this ([`state::Command::Restricted`]).

use std::sync::Arc;

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};
use state::{
    Action, BulkAction, Command, JobId, NewJob, Patch, Permission, QueueName, QueuePattern,
    QueueRestriction, RequestId, Version, WorkerId,
};
use wire::{ApiError, Code};

use super::request::Call;

/// Whether the state machine can keep a command within a token's queues.
fn is_restrictable(command: &Command) -> bool {
    match command {
        Command::CancelByToken(_)
        | Command::SendMessage(_)
        | Command::Signal(_)
        | Command::Cancel(_)
        | Command::Heartbeat(_)
        | Command::AddChildren(_)
        | Command::Operate(_)
        | Command::OperateIf(..)
        | Command::Announce(_) => true,
        Command::Restricted(_) => false,
        _ => command.added().is_some() || command.leases().next().is_some(),
    }
}

impl Call {
    /// Whether the caller may see a job of this queue. `None` stands for a queue that is no longer known.
    pub(crate) fn may_see_queue(&self, queue: Option<&QueueName>) -> bool {
        self.limits().is_none_or(|limits| queue.is_some_and(|queue| limits.has_queue(queue)))
    }

    /// The caller's permission, if it is for some queues.
    pub(crate) fn limits(&self) -> Option<&Permission> {
        self.caller.permission().filter(|permission| !permission.has_all_queues())
    }

    /// The caller's queues, if it has only some.
    pub(crate) fn restriction(&self) -> Option<QueueRestriction> {
        self.limits().map(|limits| QueueRestriction(Arc::new(limits.queues.clone())))
    }

    /// The worker that calls under this name.
    pub(crate) fn worker(&self, name: WorkerId) -> WorkerId {
        self.restriction().map(|restriction| restriction.worker(&name)).unwrap_or(name)
    }

    /// The id under which the state remembers an operation of this caller. Tokens with the same queues have the same request
    /// ids, so a token can be replaced. They can neither take nor probe those of other tokens.
    pub(crate) fn stored_request_id(&self, given: &RequestId) -> RequestId {
        let Some(limits) = self.limits() else { return given.clone() };
        let queues: Vec<&str> = limits.queues.iter().map(QueuePattern::as_str).collect();
        let hash = Sha256::digest(format!("{} {given}", queues.join(" ")));
        let digits = HEXLOWER.encode(&hash[..16]);
        RequestId::parse(&format!("within:{digits}")).expect("it is a name")
    }

    /// Parses the queue's name in the path. Fails if it isn't one of the caller's queues.
    pub(crate) fn own_queue(&self) -> Result<QueueName, ApiError> {
        let queue = self.named("queue", QueueName::parse)?;
        self.filters_within(Some(&queue))?;
        Ok(queue)
    }

    /// Limits an operation of the SQS API, which checks its queues itself, as soon as the log's version allows that.
    pub(crate) fn restrict_if_supported(&self, command: Command) -> Command {
        match self.restriction() {
            Some(restriction) if self.server.handle.has_log_version(Version::TENTH) => {
                restriction.limit(command)
            }
            _ => command,
        }
    }

    /// Limits commands to the caller's queues. Fails if one of them names another queue.
    pub(crate) fn restrict(&self, commands: Vec<Command>) -> Result<Vec<Command>, ApiError> {
        let Some(restriction) = self.restriction() else { return Ok(commands) };
        if !commands.iter().all(is_restrictable) {
            return Err(all_queues_needed());
        }
        for operation in commands.iter().filter_map(Command::operation) {
            self.acts_within(&operation.action)?;
        }

        let new_jobs = commands.iter().flat_map(|command| command.new_jobs().jobs);
        let batches = commands.iter().filter_map(|command| match command {
            Command::AddChildren(page) => page.batch_queue(),
            _ => None,
        });
        let mut queues = new_jobs.map(|job| &job.queue).chain(batches);
        if let Some(queue) = queues.find(|queue| !self.may_see_queue(Some(queue))) {
            return Err(foreign_queue(queue.as_str()));
        }

        Ok(commands.into_iter().map(|command| restriction.limit(command)).collect())
    }

    /// Fails if an action's body names another queue. The state machine would refuse that too, but not as `forbidden`.
    fn acts_within(&self, action: &Action) -> Result<(), ApiError> {
        match action {
            Action::SetSchedule(set) => self.schedules_within(&set.job),
            Action::RetryJobs(retry) => self.filters_within(Some(&retry.queue)),
            Action::DiscardJobs(discard) => self.filters_within(Some(&discard.queue)),
            Action::ChangeJob(one) => self.filters_within(one.change.queue.as_ref()),
            Action::Bulk(bulk) => match &bulk.action {
                BulkAction::Change(change) => self.filters_within(change.queue.as_ref()),
                _ => Ok(()),
            },
            Action::ConfigureQueue(configure) | Action::ConfigureQueueWithPeriod(configure, _) => {
                match &configure.retries.dead_letters_to {
                    Patch::Set(target) if !self.may_see_queue(Some(target)) => {
                        Err(foreign_queue_in("dead_letters_to", target.as_str()))
                    }
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    /// Fails if a schedule of this job could affect other queues. The state machine doesn't let it replace one of another queue.
    fn schedules_within(&self, job: &NewJob) -> Result<(), ApiError> {
        if !self.may_see_queue(Some(&job.queue)) {
            return Err(foreign_queue(job.queue.as_str()));
        }
        if job.group.is_some() {
            let error = "group: a schedule's group spans all queues, so it requires an access token for all queues. Use `overlap` instead.";
            return Err(ApiError::new(Code::Forbidden, error).with("field", "group"));
        }
        Ok(())
    }

    /// Fails if a request names a queue that the caller may not see. A filter without a queue needs [`Call::restriction`].
    pub(crate) fn filters_within(&self, queue: Option<&QueueName>) -> Result<(), ApiError> {
        match queue {
            Some(queue) if !self.may_see_queue(Some(queue)) => Err(foreign_queue(queue.as_str())),
            _ => Ok(()),
        }
    }

    /// Fails if a claim could bring jobs of queues that the caller's token isn't for.
    pub(crate) fn claims_within(&self, queues: &[QueueName]) -> Result<(), ApiError> {
        let Some(permission) = self.limits() else { return Ok(()) };
        if !queues.is_empty() && queues.iter().all(|queue| permission.has_queue(queue)) {
            return Ok(());
        }
        let own: Vec<_> = permission.queues.iter().map(|queue| format!("`{queue}`")).collect();
        let error = format!(
            "queues: your access token is for {} only, so name the queues to claim from, and no others.",
            own.join(", ")
        );
        Err(ApiError::new(Code::Forbidden, error).with("field", "queues"))
    }
}

pub(crate) fn foreign_queue(name: &str) -> ApiError {
    foreign_queue_in("queue", name)
}

fn foreign_queue_in(field: &str, name: &str) -> ApiError {
    let error = format!("{field}: `{name}` isn't a queue of your access token.");
    ApiError::new(Code::Forbidden, error).with("field", field)
}

pub(crate) fn no_job(id: &JobId) -> ApiError {
    let error = format!("There is no job {id}. Finished jobs are removed after their retention.");
    ApiError::new(Code::NotFound, error).with("work_id", id.as_str())
}

pub(crate) fn all_queues_needed() -> ApiError {
    let error = "This call requires an access token for all queues; yours is for some of them.";
    ApiError::new(Code::Forbidden, error).with("queues", "all")
}
