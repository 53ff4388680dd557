//! Typed tasks: a job type with the types of its arguments and its result.

use std::{fmt, marker::PhantomData, time::Duration};

use serde::{Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;

use crate::{
    Client, ClientError,
    failed_attempts::first_line,
    is_terminal,
    wire::queue::{InvalidName, JobId, JobState, QueueName, WorkType},
    wire::{AddRequest, Job},
};

/// A type of job. Its name is the job's `work_type`, and its arguments are the payload, so other languages can add and run it too.
pub struct Task<Args, Output> {
    name: &'static str,
    queue: &'static str,
    types: PhantomData<fn(Args) -> Output>,
}

/// The reason why a task's job couldn't be added, or has no result.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TaskError {
    /// The call failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The task's name or queue is invalid.
    #[error("the name `{0}` {1}")]
    Name(&'static str, InvalidName),
    /// The arguments can't be written as JSON, or the result doesn't have the task's type.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// The job hasn't finished within the timeout.
    #[error("job {} is still {}{}", .0.work_id, .0.state.as_str(), last_error(.0))]
    Unfinished(Box<Job>),
    /// The job has failed, was cancelled or has expired.
    #[error("job {} ended as {}: {}", .0.work_id, .0.state.as_str(), .0.error.as_deref().unwrap_or("no error"))]
    Unsuccessful(Box<Job>),
    /// The job has completed, but its retention has ended, or its worker couldn't store the result.
    #[error("job {} completed, but its result is omitted: {}", .0.work_id, .0.result_omitted.as_deref().unwrap_or("its retention has ended"))]
    ResultLost(Box<Job>),
}

impl<Args, Output> Task<Args, Output> {
    /// Declares a task in the queue `default`.
    pub const fn new(name: &'static str) -> Self {
        Self { name, queue: "default", types: PhantomData }
    }

    /// Sets the queue of the task's jobs.
    #[must_use]
    pub const fn queue(self, queue: &'static str) -> Self {
        Self { queue, ..self }
    }

    /// The job with this id, to wait for its result.
    pub fn added(&self, client: &Client, work_id: JobId) -> Added<Output> {
        Added { work_id, client: client.clone(), output: PhantomData }
    }

    pub(crate) fn names(&self) -> Result<(WorkType, QueueName), TaskError> {
        let work_type = self.name.parse().map_err(|error| TaskError::Name(self.name, error))?;
        Ok((work_type, self.queue.parse().map_err(|error| TaskError::Name(self.queue, error))?))
    }
}

impl<Args: Serialize, Output> Task<Args, Output> {
    /// Describes a job of this task. Set its options, and pass it to [`Client::add`], to `then` or to an outbox.
    pub fn request(&self, args: &Args) -> Result<AddRequest, TaskError> {
        let (work_type, queue) = self.names()?;
        Ok(AddRequest { work_type: Some(work_type), queue: Some(queue), ..AddRequest::new(args)? })
    }

    /// Enqueues a job with the default options.
    pub async fn add(&self, client: &Client, args: &Args) -> Result<Added<Output>, TaskError> {
        Ok(self.added(client, client.add(self.request(args)?).await?.value.work_id))
    }
}

// Not derived, because that would require the same of the type parameters.
impl<Args, Output> Clone for Task<Args, Output> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<Args, Output> Copy for Task<Args, Output> {}

impl<Args, Output> fmt::Debug for Task<Args, Output> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Task({} in {})", self.name, self.queue)
    }
}

/// A task's job in the cluster.
#[derive(Debug, Clone)]
pub struct Added<Output> {
    /// The job's id.
    pub work_id: JobId,
    client: Client,
    output: PhantomData<fn() -> Output>,
}

impl<Output: DeserializeOwned> Added<Output> {
    /// Waits for the job's end, and returns its result. Meanwhile, [warns](Client::on_warning) of each failed attempt.
    pub async fn result(&self, timeout: Duration) -> Result<Output, TaskError> {
        let job = Box::new(self.client.get(&self.work_id, timeout).await?.value.job);
        let result = job.result.as_deref().unwrap_or(RawValue::NULL);
        match job.state {
            state if !is_terminal(state) => Err(TaskError::Unfinished(job)),
            JobState::Completed if is_result_lost(&job) => Err(TaskError::ResultLost(job)),
            JobState::Completed => Ok(serde_json::from_str(result.get())?),
            _ => Err(TaskError::Unsuccessful(job)),
        }
    }
}

fn last_error(job: &Job) -> String {
    let error = job.error.as_deref().map(first_line);
    error.map_or_else(String::new, |error| format!("; its last error: {error}"))
}

fn is_result_lost(job: &Job) -> bool {
    job.result_omitted.is_some() || (job.tombstone && job.result.is_none())
}
