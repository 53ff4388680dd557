//! Confines the calls of a queue-scoped token to the token's queues.
//!
//! The state machine enforces this ([`crate::queue::Command::Within`]).

use std::sync::Arc;

use hyper::Method;

use super::{Route, request::Call};
use crate::{
    queue::{
        Action, Command, JobId, NewJob, Operation, Permission, QueueName, QueueRestriction,
        WorkerId,
    },
    wire::{ApiError, Code},
};

/// Whether a token for some queues allows this route at all. All other routes concern jobs of all queues.
pub(crate) fn allows_restricted_tokens(Route { method, path, .. }: &Route) -> bool {
    // The SQS API checks the queues of its calls itself.
    path.starts_with("/sqs/")
        || (method == Method::GET && *path == "/queues/{name}")
        || (method == Method::PUT && *path == "/schedules/{name}")
        || [
            "/aws-key",
            "/openapi.json",
            "/work/add",
            "/work/add_batch",
            "/work/announce",
            "/work/cancel",
            "/work/children",
            "/work/children/{work_id}",
            "/work/claim",
            "/work/claim_batch",
            "/work/complete",
            "/work/complete_batch",
            "/work/count",
            "/work/fail",
            "/work/get/{work_id}",
            "/work/heartbeat",
            "/work/logs",
            "/work/logs/{work_id}",
            "/work/release",
            "/work/start",
            "/work/save",
            "/work/saved/{work_id}",
            "/work/restart",
            "/work/send",
            "/work/proceed",
            "/work/wait",
            "/work/wake",
        ]
        .contains(path)
}

/// Whether a command concerns single jobs, so that the state machine can keep it within a token's queues.
fn is_about_single_jobs(command: &Command) -> bool {
    match command {
        Command::CancelLate(_)
        | Command::Send(_)
        | Command::Signal(_)
        | Command::Cancel(_)
        | Command::Heartbeat(_)
        | Command::AddChildren(_)
        | Command::Announce(_) => true,
        Command::Within(_) => false,
        _ => command.added().is_some() || command.holdings().next().is_some(),
    }
}

impl Call {
    /// Whether the caller may see a job of this queue. `None` stands for a queue that is no longer known.
    pub(crate) fn sees(&self, queue: Option<&QueueName>) -> bool {
        self.limits().is_none_or(|limits| queue.is_some_and(|queue| limits.has_queue(queue)))
    }

    /// The caller's permission, if it is for some queues.
    pub(crate) fn limits(&self) -> Option<&Permission> {
        self.caller.permission().filter(|permission| !permission.has_all_queues())
    }

    /// The caller's queues, if it has only some.
    fn reach(&self) -> Option<QueueRestriction> {
        self.limits().map(|limits| QueueRestriction(Arc::new(limits.queues.clone())))
    }

    /// The worker that calls under this name.
    pub(crate) fn worker(&self, name: WorkerId) -> WorkerId {
        self.reach().map(|reach| reach.worker(&name)).unwrap_or(name)
    }

    /// Limits commands to the caller's queues. Fails if one of them adds a job to another queue.
    pub(crate) fn within(&self, commands: Vec<Command>) -> Result<Vec<Command>, ApiError> {
        let Some(restriction) = self.reach() else { return Ok(commands) };
        if let [command] = &*commands
            && let Some(Operation { action: Action::SetSchedule(set), .. }) = command.operation()
        {
            self.schedules_within(&set.job)?;
            return Ok(commands);
        }
        if !commands.iter().all(is_about_single_jobs) {
            return Err(all_queues_needed());
        }

        let new_jobs = commands.iter().flat_map(|command| command.new_jobs().jobs);
        let batches = commands.iter().filter_map(|command| match command {
            Command::AddChildren(page) => page.batch_queue(),
            _ => None,
        });
        let mut queues = new_jobs.map(|job| &job.queue).chain(batches);
        if let Some(queue) = queues.find(|queue| !self.sees(Some(queue))) {
            return Err(foreign_queue(queue.as_str()));
        }

        Ok(commands.into_iter().map(|command| restriction.limit(command)).collect())
    }

    /// Fails if a schedule of this job could affect other queues. The state machine doesn't let it replace one of another queue.
    fn schedules_within(&self, job: &NewJob) -> Result<(), ApiError> {
        if !self.sees(Some(&job.queue)) {
            return Err(foreign_queue(job.queue.as_str()));
        }
        if job.group.is_some() {
            let error = "group: a schedule's group spans all queues, so it requires an access token for all queues. Use `overlap` instead.";
            return Err(ApiError::new(Code::Forbidden, error).with("field", "group"));
        }
        Ok(())
    }

    /// Fails if a filter for this queue, or with `None` for all queues, could match jobs that the caller may not see.
    pub(crate) fn filters_within(&self, queue: Option<&QueueName>) -> Result<(), ApiError> {
        if self.sees(queue) {
            return Ok(());
        }
        Err(queue.map_or_else(all_queues_needed, |queue| foreign_queue(queue.as_str())))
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
    let error = format!("queue: `{name}` isn't a queue of your access token.");
    ApiError::new(Code::Forbidden, error).with("field", "queue")
}

pub(crate) fn no_job(id: &JobId) -> ApiError {
    let error = format!("There is no job {id}. Finished jobs are removed after their retention.");
    ApiError::new(Code::NotFound, error).with("work_id", id.as_str())
}

pub(crate) fn all_queues_needed() -> ApiError {
    let error = "This call requires an access token for all queues; yours is for some of them.";
    ApiError::new(Code::Forbidden, error).with("queues", "all")
}
