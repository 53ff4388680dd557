//! Confines the calls of a queue-scoped token to the token's queues.
//!
//! The state machine enforces this ([`crate::queue::Command::Within`]). Until the cluster has switched to version 6 of the log,
//! a job's queue is looked up before the command is proposed, and workers, groups and schedules aren't kept apart.

use std::{collections::BTreeMap, sync::Arc};

use hyper::Method;

use super::{Route, request::Call};
use crate::{
    http::answer::Failure,
    node::Consistency,
    queue::{
        Command, JobId, NewJob, Permission, QueueName, QueueRestriction, State, Version, WorkerId,
    },
    wire::{ApiError, Code},
};

/// Whether a token for some queues allows this route at all. All other routes concern jobs of all queues.
pub(crate) fn allows_restricted_tokens(Route { method, path, .. }: &Route) -> bool {
    // The SQS API checks the queues of its calls itself.
    path.starts_with("/sqs/")
        || (method == Method::GET && *path == "/queues/{name}")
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
            "/work/signal",
            "/work/wait",
        ]
        .contains(path)
}

/// The jobs that a command concerns.
#[derive(Default)]
struct AffectedJobs<'command> {
    /// New jobs.
    new: Vec<&'command NewJob>,
    /// Jobs that must exist.
    known: Vec<&'command JobId>,
}

impl<'command> AffectedJobs<'command> {
    /// Returns `None` if the command isn't about single jobs.
    fn by(command: &'command Command) -> Option<Self> {
        let named = match command {
            Command::CancelLate(it) => Some(&it.holding.job),
            Command::Send(it) => Some(&it.job),
            Command::Signal(it) | Command::SignalWith { signal: it, .. } => Some(&it.job),
            Command::Cancel(it) => Some(&it.job),
            Command::Heartbeat(_) | Command::AddChildren(_) | Command::Announce(_) => None,
            Command::Within(_) => return None,
            _ if command.added().is_some() || command.holdings().next().is_some() => None,
            _ => return None,
        };
        let known = command.holdings().map(|it| &it.job).chain(named).collect();
        Some(Self { new: command.new_jobs().jobs.iter().collect(), known })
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

    /// The caller's queues, if it has only some and the rules can keep it within them.
    fn reach(&self) -> Option<QueueRestriction> {
        let limits = self.limits()?;
        let is_known = self.server.handle.log_version().in_force >= Version::SIXTH.0;
        is_known.then(|| QueueRestriction(Arc::new(limits.queues.clone())))
    }

    /// The worker that calls under this name.
    pub(crate) fn worker(&self, name: WorkerId) -> WorkerId {
        self.reach().map(|reach| reach.worker(&name)).unwrap_or(name)
    }

    /// Limits commands to the caller's queues. Fails if one of them adds a job to another queue.
    pub(crate) async fn within(&self, commands: Vec<Command>) -> Result<Vec<Command>, Failure> {
        if self.limits().is_none() {
            return Ok(commands);
        }
        let all = commands.iter().map(AffectedJobs::by).collect::<Option<Vec<_>>>();
        let all = all.ok_or_else(all_queues_needed)?;
        let batches = commands.iter().filter_map(|command| match command {
            Command::AddChildren(page) => page.batch_queue(),
            _ => None,
        });
        let mut queues = all.iter().flat_map(|one| &one.new).map(|job| &job.queue).chain(batches);
        if let Some(queue) = queues.find(|queue| !self.sees(Some(queue))) {
            return Err(foreign_queue(queue.as_str()).into());
        }
        if let Some(reach) = self.reach() {
            return Ok(commands.into_iter().map(|command| reach.limit(command)).collect());
        }
        self.look_up(&all, matches!(commands[..], [Command::Cancel(_)])).await?;
        Ok(commands)
    }

    /// Fails if one of the jobs is in another queue now. With `must_exist` also if it is unknown, because it may be on its way.
    async fn look_up(&self, all: &[AffectedJobs<'_>], must_exist: bool) -> Result<(), Failure> {
        let new: Vec<&JobId> = all.iter().flat_map(|one| &one.new).map(|job| &job.id).collect();
        let awaited = all.iter().flat_map(|one| &one.new).flat_map(|job| &job.depends_on);
        let named: Vec<&JobId> =
            awaited.chain(all.iter().flat_map(|one| one.known.clone())).collect();
        let queues = self.queues_of([&new[..], &named].concat()).await?;
        let is_foreign =
            |id: &&JobId| queues.get(id).map_or(must_exist, |queue| !self.sees(queue.as_ref()));
        if let Some(taken) = new.into_iter().find(is_foreign) {
            let error = format!("The id {taken} is taken by another job.");
            return Err(ApiError::new(Code::IdConflict, error)
                .with("work_id", taken.as_str())
                .into());
        }
        named.into_iter().find(is_foreign).map_or(Ok(()), |foreign| Err(no_job(foreign).into()))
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

    /// The queue of each job that exists; `None` for jobs that have left the state.
    async fn queues_of(
        &self,
        ids: Vec<&JobId>,
    ) -> Result<BTreeMap<JobId, Option<QueueName>>, Failure> {
        let looked = |state: &State| {
            let queue_of = |id: &&JobId| state.outline(id).map(|job| (job.id, job.queue));
            ids.iter().filter_map(queue_of).collect::<BTreeMap<_, _>>()
        };
        let handle = &self.server.handle;
        let here = handle.read(Consistency::Stale, self.hold, looked).await?.value;
        if ids.iter().all(|id| here.contains_key(id)) {
            return Ok(here);
        }
        // This node may not have applied the job yet.
        Ok(handle.read(Consistency::Linearizable, self.hold, looked).await?.value)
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
