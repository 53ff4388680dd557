//! Keeps the calls of a token for some queues within these queues.
//!
//! A job's queue is looked up before the command is proposed. A job of another queue is answered as if it didn't exist, so
//! that neither ids nor fencing tokens, which can be guessed, help anybody.

use std::collections::BTreeMap;

use super::{answer::Failure, call::Call};
use crate::{
    node::Consistency,
    queue::{Command, Complete, Found, Holding, JobId, NewJob, Permission, QueueName, State},
    wire::{ApiError, Code},
};

/// Whether a token for some queues allows this route at all. All other routes concern jobs of all queues.
pub(super) fn is_about_single_jobs(path: &str) -> bool {
    [
        "/openapi.json",
        "/work/add",
        "/work/add_batch",
        "/work/cancel",
        "/work/claim",
        "/work/claim_batch",
        "/work/complete",
        "/work/complete_batch",
        "/work/fail",
        "/work/get/{work_id}",
        "/work/heartbeat",
        "/work/release",
        "/work/start",
    ]
    .contains(&path)
}

/// The jobs that a command concerns.
#[derive(Default)]
struct Concerned<'command> {
    /// New jobs.
    new: Vec<&'command NewJob>,
    /// Jobs that must exist.
    known: Vec<&'command JobId>,
}

impl<'command> Concerned<'command> {
    /// Returns `None` if the command isn't about single jobs.
    fn by(command: &'command Command) -> Option<Self> {
        let complete = |complete: &'command Complete| Self {
            new: complete.then.iter().collect(),
            known: vec![&complete.holding.job],
        };
        let held = |holding: &'command Holding| Self { new: vec![], known: vec![&holding.job] };
        Some(match command {
            Command::Add(add) => Self { new: add.jobs.iter().collect(), known: vec![] },
            Command::AddWith(add) => Self { new: add.jobs.iter().collect(), known: vec![] },
            Command::Complete(it) => complete(it),
            Command::CompleteWith(it) => complete(&it.complete),
            Command::Start(holding) => held(holding),
            Command::Fail(fail) => held(&fail.holding),
            Command::Release(release) => held(&release.holding),
            Command::Cancel(cancel) => Self { new: vec![], known: vec![&cancel.job] },
            Command::Heartbeat(heartbeat) => {
                let known = heartbeat.items.iter().map(|beat| &beat.holding.job).collect();
                Self { new: vec![], known }
            }
            _ => return None,
        })
    }
}

impl Call {
    /// Whether the caller may see a job of this queue.
    pub(super) fn sees(&self, queue: &QueueName) -> bool {
        self.caller.permission().is_none_or(|permission| permission.has_queue(queue))
    }

    /// Whether the caller may see jobs of all queues.
    pub(super) fn sees_all(&self) -> bool {
        self.caller.permission().is_none_or(Permission::has_all_queues)
    }

    /// Fails if the caller's token is for some queues, and one of the commands concerns another queue.
    pub(super) async fn stay_within(&self, commands: &[Command]) -> Result<(), Failure> {
        if self.sees_all() {
            return Ok(());
        }
        let all = commands.iter().map(Concerned::by).collect::<Option<Vec<_>>>();
        let all = all.ok_or_else(all_queues_needed)?;
        let new = || all.iter().flat_map(|one| one.new.iter().copied());
        let ids = new().flat_map(|job| job.depends_on.iter().chain([&job.id]));
        let ids = ids.chain(all.iter().flat_map(|one| one.known.iter().copied()));
        let queues = self.queues_of(ids.cloned().collect()).await?;
        // A tombstone doesn't say in which queue its job was.
        let is_foreign = |id: &JobId| {
            queues.get(id).is_some_and(|queue| !queue.as_ref().is_some_and(|it| self.sees(it)))
        };
        for job in new() {
            if !self.sees(&job.queue) {
                let reason = format!("`{}` isn't a queue of your access token", job.queue);
                return Err(ApiError::new(Code::Forbidden, format!("queue: {reason}."))
                    .with("field", "queue")
                    .into());
            }
            if is_foreign(&job.id) {
                let error = format!("The id {} is taken by another job.", job.id);
                let error = ApiError::new(Code::IdConflict, error);
                return Err(error.with("work_id", job.id.as_str()).into());
            }
            if let Some(foreign) = job.depends_on.iter().find(|id| is_foreign(id)) {
                return Err(no_job(foreign).into());
            }
        }
        let mut known = all.iter().flat_map(|one| &one.known);
        match known.find(|id| is_foreign(id)) {
            Some(foreign) => Err(no_job(foreign).into()),
            None => Ok(()),
        }
    }

    /// Fails if a claim could bring jobs of queues that the caller's token isn't for.
    pub(super) fn claims_within(&self, queues: &[QueueName]) -> Result<(), ApiError> {
        let Some(permission) = self.caller.permission() else { return Ok(()) };
        if permission.has_all_queues()
            || !queues.is_empty() && queues.iter().all(|queue| permission.has_queue(queue))
        {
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
        ids: Vec<JobId>,
    ) -> Result<BTreeMap<JobId, Option<QueueName>>, Failure> {
        let looked = |state: &State| {
            let queue_of = |id: &JobId| match state.job(id)? {
                Found::Job(job) => Some((id.clone(), Some(job.queue))),
                Found::Tombstone(_) => Some((id.clone(), None)),
            };
            ids.iter().filter_map(queue_of).collect::<BTreeMap<_, _>>()
        };
        let handle = &self.site.handle;
        let here = handle.read(Consistency::Stale, self.hold, looked).await?.value;
        if ids.iter().all(|id| here.contains_key(id)) {
            return Ok(here);
        }
        // This node may not have applied the job yet.
        Ok(handle.read(Consistency::Linearizable, self.hold, looked).await?.value)
    }
}

pub(super) fn no_job(id: &JobId) -> ApiError {
    ApiError::new(Code::NotFound, format!("There is no job {id}.")).with("work_id", id.as_str())
}

pub(super) fn all_queues_needed() -> ApiError {
    let error = "This call requires an access token for all queues; yours is for some of them.";
    ApiError::new(Code::Forbidden, error).with("queues", "all")
}
