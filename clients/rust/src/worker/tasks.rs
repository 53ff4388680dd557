//! Runs the jobs of typed tasks, each with its own function.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use serde::{Serialize, Serializer, de::DeserializeOwned, ser::Error as _};
use serde_json::{Value, value::RawValue};

use super::{Claimed, Failure, Worker, shutdown_signals, workflow::parse_changed};
use crate::{
    ClientError, Task,
    wire::queue::{QueueName, StepName, WorkType},
    wire::{CLAIM_NAMES_MAX, Code, to_json},
};

/// How long a job that this worker can't start is left to other workers.
const RELEASE_DELAY: Duration = Duration::from_secs(5);

type Running = Pin<Box<dyn Future<Output = Result<EncodedOutput, Failure>> + Send>>;
type Handler = Arc<dyn Fn(Claimed) -> Result<Running, Failure> + Send + Sync>;

/// The output of any task. It serializes, or fails to, like the value itself.
struct EncodedOutput(serde_json::Result<Box<RawValue>>);

impl Serialize for EncodedOutput {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.as_ref().map_err(S::Error::custom)?.serialize(serializer)
    }
}

/// The tasks of a worker, and their functions.
#[derive(Clone, Default)]
pub struct Tasks {
    handlers: BTreeMap<WorkType, Handler>,
    queues: BTreeSet<QueueName>,
    changed: BTreeMap<WorkType, Arc<[StepName]>>,
}

impl Tasks {
    /// Creates an empty set.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a task with the function that runs its jobs. Arguments of another type fail the attempt.
    ///
    /// # Panics
    /// If the task's name or queue is invalid, or the name already has a function.
    #[must_use]
    pub fn on<Args, Output, Doing>(
        mut self,
        task: Task<Args, Output>,
        function: impl Fn(Args, Claimed) -> Doing + Send + Sync + 'static,
    ) -> Self
    where
        Args: DeserializeOwned,
        Output: Serialize,
        Doing: Future<Output = Result<Output, Failure>> + Send + 'static,
    {
        let (work_type, queue) = task.names().unwrap_or_else(|error| panic!("{error}"));
        let handler = move |job: Claimed| -> Result<Running, Failure> {
            let invalid = |error| Failure::new(format!("invalid arguments: {error}"));
            // Other clients send `{}` for no arguments, which serde doesn't read as `()`.
            let args = job.read().or_else(|error| match job.payload.get() {
                "{}" => serde_json::from_str("null").map_err(|_| error),
                _ => Err(error),
            });
            let doing = function(args.map_err(invalid)?, job);
            Ok(Box::pin(async move { Ok(EncodedOutput(to_json(&doing.await?))) }))
        };
        let earlier = self.handlers.insert(work_type, Arc::new(handler));
        assert!(earlier.is_none(), "{task:?} already has a function");
        self.queues.insert(queue);
        self
    }

    /// Like [`Worker::changed`], for one task. For its jobs, these names replace those of the worker.
    ///
    /// # Panics
    /// If the task has no function yet, a name is invalid, or there are too many.
    #[must_use]
    pub fn changed<Args, Output>(mut self, task: Task<Args, Output>, names: &[&str]) -> Self {
        let (work_type, _) = task.names().unwrap_or_else(|error| panic!("{error}"));
        assert!(
            self.handlers.contains_key(&work_type),
            "{task:?} has no function: call `on` first"
        );
        self.changed.insert(work_type, parse_changed(names).into());
        self
    }

    async fn dispatch(self: Arc<Self>, job: Claimed) -> Result<EncodedOutput, Failure> {
        let Some(handler) = self.handlers.get(&job.work_type) else {
            tracing::warn!("released the job, because this worker has no task of its type");
            return Err(Failure::release(RELEASE_DELAY));
        };
        if let Some(names) = self.changed.get(&job.work_type) {
            job.claimed.task_changed.get_or_init(|| Arc::clone(names));
        }
        refuse_references(&job).await?;
        handler(job)?.await
    }
}

impl fmt::Debug for Tasks {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_set().entries(self.handlers.keys()).finish()
    }
}

impl Worker {
    /// Like [`Worker::run`], for typed tasks. Unless the claim names types and queues, the worker claims those of the tasks, and
    /// the queues take turns.
    pub async fn run_tasks(&self, tasks: Tasks) -> Result<(), ClientError> {
        self.work_on(tasks, shutdown_signals(1), shutdown_signals(2)).await
    }

    /// Like [`Worker::run_tasks`], until `end` is ready.
    ///
    /// # Panics
    /// If `tasks` is empty.
    pub async fn run_tasks_until(
        &self,
        tasks: Tasks,
        end: impl Future<Output = ()>,
    ) -> Result<(), ClientError> {
        self.work_on(tasks, end, std::future::pending()).await
    }

    async fn work_on(
        &self,
        tasks: Tasks,
        end: impl Future<Output = ()>,
        interrupt: impl Future<Output = ()>,
    ) -> Result<(), ClientError> {
        assert!(!tasks.handlers.is_empty(), "the worker has no tasks: add them with `Tasks::on`");
        let mut worker = self.clone();
        if worker.claim.work_types.is_empty() && tasks.handlers.len() <= CLAIM_NAMES_MAX {
            worker.claim.work_types = tasks.handlers.keys().cloned().collect();
        }
        if worker.claim.queues.is_empty() {
            worker.claim.queues = tasks.queues.iter().cloned().collect();
            worker.rotation = Some(Arc::default());
        }
        let tasks = Arc::new(tasks);
        worker.work(move |job| Arc::clone(&tasks).dispatch(job), end, interrupt).await
    }
}

/// Fails a job whose argument, or an item of it, is `{"$result": ID}` for one of its dependencies. The function would get a wrong value.
async fn refuse_references(job: &Claimed) -> Result<(), Failure> {
    if !job.payload.get().contains("$result") {
        return Ok(());
    }
    let arguments: BTreeMap<String, Value> = job.read().unwrap_or_default();
    let items = arguments.values().flat_map(|argument| {
        argument.as_array().map_or(std::slice::from_ref(argument), Vec::as_slice)
    });
    let objects = items.filter_map(Value::as_object).filter(|object| object.len() == 1);
    let mut ids: Vec<&str> = objects.filter_map(|object| object.get("$result")?.as_str()).collect();
    if !ids.is_empty() {
        match job.claimed.client.client().get(&job.work_id, Duration::ZERO).await {
            Ok(found) => {
                ids.retain(|id| {
                    found.value.job.depends_on.iter().any(|job_id| job_id.as_str() == *id)
                });
            }
            Err(ClientError::Api(error)) if error.code == Code::Forbidden => {}
            Err(_) => return Err(Failure::release(RELEASE_DELAY)),
        }
    }
    ids.first().map_or(Ok(()), |id| {
        Err(Failure::for_good(format!(
            "an argument refers to the result of job {id} (`$result`), which only Python workers resolve. Pass the value, or the job's id"
        )))
    })
}
