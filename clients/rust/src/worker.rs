//! Runs a function for each job that a claim gets.

use std::{
    fmt,
    future::pending,
    ops::Deref,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    runtime::Handle,
    signal,
    sync::{Mutex, watch},
    time::{sleep, timeout},
};

use self::result::JobResult;
use crate::{
    Client, ClientError, Coalescing,
    calls::milliseconds,
    leases::{Lease, Leases, Lost},
    wire::queue::{QueueName, StepName},
    wire::{
        AccessToken, AddRequest, ClaimRequest, Code, CompleteRequest, Done, FailRequest,
        GrantedWork, ReleaseRequest, Work, to_json,
    },
};

mod failure;
mod result;
pub(crate) mod resume;
mod slots;
mod tasks;
mod workflow;

pub use failure::{Failure, StepError};
use slots::SlotContext;
pub use tasks::Tasks;
pub use workflow::{Children, Message};

/// How long one claim waits for a job, ms, unless the claim says otherwise.
const CLAIM_WAITS_MS: u64 = 20_000;
/// The pause after a call that failed.
const PAUSE: Duration = Duration::from_secs(1);
/// How long a reported loss waits for the response to the function's own completion.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(5);

const STOPPING: &str = "the worker was stopping";

/// Runs a function for each job, and keeps the jobs' leases meanwhile.
///
/// The function's return value is the job's result. After an error the job is retried, unless the [`Failure`] says
/// otherwise. If the job is lost, its function is dropped at the `await` where it waits. A job whose function can't
/// begin within a second, because all threads of the runtime are blocked, goes back, and its attempt doesn't count.
#[derive(Debug, Clone)]
pub struct Worker {
    /// The client for the calls that functions make.
    client: Coalescing,
    claim: ClaimRequest,
    concurrency: usize,
    drain: Duration,
    /// The position of the queue that the next claim names first, if the queues take turns.
    rotation: Option<Arc<AtomicUsize>>,
    changed: Vec<StepName>,
}

impl Worker {
    /// Creates a worker for the jobs that this claim asks for. It runs one job at a time.
    pub fn new(client: &Client, claim: ClaimRequest) -> Self {
        let wait_ms = claim.wait_ms.or(Some(CLAIM_WAITS_MS));
        let claim = ClaimRequest { wait_ms, ..claim };
        let client = Coalescing::new(client.clone());
        Self {
            client,
            claim,
            concurrency: 1,
            drain: Duration::MAX,
            rotation: None,
            changed: Vec::new(),
        }
    }

    /// Sets how many jobs may run at once; at least one.
    #[must_use]
    pub fn concurrency(self, jobs: usize) -> Self {
        Self { concurrency: jobs.max(1), ..self }
    }

    /// Sets how long running jobs may continue at a shutdown. Their functions are then dropped, and the jobs are requeued
    /// without using an attempt. A job with only one attempt fails instead. By default, there is no limit.
    #[must_use]
    pub fn drain(self, timeout: Duration) -> Self {
        Self { drain: timeout, ..self }
    }

    /// Names up to 100 steps, waits and sets of children that a deploy has added, removed or renamed. A job that began with the
    /// earlier code may then skip or make these calls, instead of stopping. A final `*` matches any ending. For one task of
    /// several, use [`Tasks::changed`].
    ///
    /// # Panics
    /// If a name is invalid, or there are too many.
    #[must_use]
    pub fn changed(self, names: &[&str]) -> Self {
        Self { changed: workflow::parse_changed(names), ..self }
    }

    /// Works until the process gets a signal (SIGTERM, Ctrl-C), and finishes the running jobs. A second signal ends the
    /// [drain](Worker::drain) at once.
    ///
    /// # Errors
    /// If the servers refuse a claim permanently.
    pub async fn run<Function, Doing, Output>(&self, function: Function) -> Result<(), ClientError>
    where
        Function: Fn(Claimed) -> Doing + Send + Sync + 'static,
        Doing: Future<Output = Result<Output, Failure>> + Send + 'static,
        Output: Serialize + Send + 'static,
    {
        self.work(function, shutdown_signals(1), shutdown_signals(2)).await
    }

    /// Works until `end` is ready, and finishes the running jobs.
    ///
    /// # Errors
    /// If the servers refuse a claim permanently.
    pub async fn run_until<Function, Doing, Output>(
        &self,
        function: Function,
        end: impl Future<Output = ()>,
    ) -> Result<(), ClientError>
    where
        Function: Fn(Claimed) -> Doing + Send + Sync + 'static,
        Doing: Future<Output = Result<Output, Failure>> + Send + 'static,
        Output: Serialize + Send + 'static,
    {
        self.work(function, end, pending()).await
    }

    /// Drains once `end` is ready, and stops the functions once `interrupt` is ready, too.
    async fn work<Function, Doing, Output>(
        &self,
        function: Function,
        end: impl Future<Output = ()>,
        interrupt: impl Future<Output = ()>,
    ) -> Result<(), ClientError>
    where
        Function: Fn(Claimed) -> Doing + Send + Sync + 'static,
        Doing: Future<Output = Result<Output, Failure>> + Send + 'static,
        Output: Serialize + Send + 'static,
    {
        let pool = SlotContext::new(self, function);
        let drain = async {
            end.await;
            tracing::info!(worker = %self.claim.node_id, "shutting down after the running jobs");
            pool.end();
        };
        let shutdown = async {
            tokio::join!(drain, interrupt);
            pool.interrupt();
            pending().await
        };
        let outcome = tokio::select! {
            outcome = pool.start() => outcome,
            never = shutdown => never,
        };
        outcome.expect("the worker's thread doesn't panic")
    }

    fn next_claim(&self) -> ClaimRequest {
        let mut claim = self.claim.clone();
        claim.queues.rotate_left(
            self.rotation.as_ref().map_or(0, |rotation| rotation.load(Ordering::Relaxed)),
        );
        claim
    }

    /// Puts a queue that was just served last, because the servers look at a queue only when those before it are empty.
    fn rotate_past(&self, served: &QueueName) {
        let at = self.claim.queues.iter().position(|queue| queue == served);
        if let Some((first, at)) = self.rotation.as_ref().zip(at) {
            first.store(at + 1, Ordering::Relaxed);
        }
    }
}

/// Waits until SIGTERM or Ctrl-C has come this many times.
async fn shutdown_signals(count: usize) {
    #[cfg(unix)]
    if let [Ok(mut terminated), Ok(mut interrupted)] =
        [signal::unix::SignalKind::terminate(), signal::unix::SignalKind::interrupt()]
            .map(signal::unix::signal)
    {
        for _ in 0..count {
            tokio::select! {
                _ = terminated.recv() => {}
                _ = interrupted.recv() => {}
            }
        }
        return;
    }
    for _ in 0..count {
        // If the process can't handle the signal, the signal ends it, like any other process.
        _ = signal::ctrl_c().await;
    }
}

/// Whether something responded instead of the servers, as a proxy does while they restart.
const fn is_of_proxy(error: &ClientError) -> bool {
    matches!(error, ClientError::BadAnswer { .. })
}

/// The outcome of a job.
enum JobOutcome {
    Completed(JobResult),
    Failed(Failure),
    /// The function wasn't called. The job goes back, and its attempt doesn't count.
    NotBegun,
    /// A shutdown has dropped the function. The job goes back likewise.
    Interrupted,
}

fn completed(result: impl Serialize) -> JobOutcome {
    JobOutcome::Completed(match JobResult::from_value(&result) {
        JobResult::Value(json) if json.get() == "null" => JobResult::None,
        result => result,
    })
}

/// A job that a [`Worker`]'s function got. It has all fields of [`GrantedWork`]; `job.token` is the fencing token.
/// Clones stand for the same job; cheap to clone.
#[derive(Clone)]
pub struct Claimed {
    claimed: Arc<ClaimedJobInner>,
}

/// What the jobs of a running worker share.
struct SharedByJobs {
    /// The runtime of the worker's own thread, and the client whose connections it drives.
    thread: Handle,
    own_client: Client,
    changed: Vec<StepName>,
}

struct ClaimedJobInner {
    work: GrantedWork,
    lease: Lease,
    client: Coalescing,
    worker: Arc<SharedByJobs>,
    /// The changed steps of the job's task, which replace those of the worker.
    task_changed: OnceLock<Arc<[StepName]>>,
    /// Whether the function has been called, or never will be.
    is_decided: AtomicBool,
    is_settled: AtomicBool,
    /// Whether a server has rejected the token in a call of the workflow.
    is_stale: AtomicBool,
    /// Whether the function has completed the job. Locked while that call is in flight.
    is_completed: Mutex<bool>,
    /// Whether the function has called `wait`, and has no response yet.
    is_in_wait: AtomicBool,
    /// Whether the function has saved a step or a checkpoint.
    has_saved: AtomicBool,
    /// Whether the function has read or changed what the job has saved.
    has_made_calls: AtomicBool,
    /// Whether the worker is shutting down.
    is_ending: watch::Receiver<bool>,
    /// Exists once the function has called a step or a wait.
    run: OnceLock<Box<workflow::Run>>,
}

impl Deref for Claimed {
    type Target = GrantedWork;

    fn deref(&self) -> &GrantedWork {
        &self.claimed.work
    }
}

impl fmt::Debug for Claimed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.claimed.work.fmt(formatter)
    }
}

impl Claimed {
    fn new(
        client: Coalescing,
        worker: Arc<SharedByJobs>,
        leases: &Leases,
        work: GrantedWork,
        is_ending: watch::Receiver<bool>,
    ) -> Self {
        let lease = leases.hold_running(&work);
        let (is_decided, is_settled, is_in_wait, has_saved, has_made_calls) = Default::default();
        Self {
            claimed: Arc::new(ClaimedJobInner {
                work,
                lease,
                client,
                worker,
                task_changed: OnceLock::new(),
                is_decided,
                is_settled,
                is_stale: AtomicBool::new(false),
                is_completed: Mutex::default(),
                is_in_wait,
                has_saved,
                has_made_calls,
                is_ending,
                run: OnceLock::new(),
            }),
        }
    }

    fn changed(&self) -> &[StepName] {
        self.claimed.task_changed.get().map_or(&self.claimed.worker.changed, |names| names)
    }

    /// Returns `true` once: either to the task that calls the function, or to the task that releases the job. So a
    /// job that has begun is never released as unstarted.
    fn is_first_to_decide(&self) -> bool {
        !self.claimed.is_decided.swap(true, Ordering::Relaxed)
    }

    /// The outcome of a job whose function won't go on. A job with a single attempt must not run twice.
    fn interrupted(&self) -> JobOutcome {
        match (self.is_first_to_decide(), self.max_attempts) {
            (true, _) => JobOutcome::NotBegun,
            (false, 1) => JobOutcome::Failed(Failure::new(STOPPING)),
            (false, _) => JobOutcome::Interrupted,
        }
    }

    /// Parses the payload as a type.
    ///
    /// # Errors
    /// If the payload doesn't match the type.
    pub fn read<Payload: DeserializeOwned>(&self) -> Result<Payload, serde_json::Error> {
        serde_json::from_str(self.claimed.work.payload.get())
    }

    /// Reports the job's progress: any value of up to 256 KiB of JSON.
    ///
    /// # Errors
    /// If the value can't be written as JSON.
    pub fn progress(&self, progress: &impl Serialize) -> Result<(), serde_json::Error> {
        self.claimed.lease.progress(to_json(progress)?);
        Ok(())
    }

    /// Waits until the job is lost. The function itself is then dropped, but tasks that it has started may need to
    /// know.
    pub async fn lost(&self) -> Lost {
        let why = self.claimed.lease.lost().await;
        // A heartbeat can overtake the response to a completion.
        let is_completed = timeout(COMPLETION_TIMEOUT, self.claimed.is_completed.lock());
        if why == Lost::Taken && is_completed.await.is_ok_and(|is_completed| *is_completed) {
            pending::<()>().await;
        }
        why
    }

    /// Completes the job before the function ends, and adds the jobs in `then` in the same step, so that no job is lost
    /// or added twice. The function's return value is then ignored.
    ///
    /// # Errors
    /// The errors of [`Client::complete`], and an error if the workflow is stopped.
    pub async fn complete(
        &self,
        result: &(impl Serialize + Sync),
        then: Vec<AddRequest>,
    ) -> Result<(), Failure> {
        let request = CompleteRequest { then, ..self.completion(JobResult::from_value(result)) };
        if self.may_be_workflow() {
            self.proceed_to_end().await?;
        }

        let mut is_completed = self.claimed.is_completed.lock().await;
        self.claimed.client.complete(request).await?;
        *is_completed = true;
        self.settled();
        Ok(())
    }

    /// Hides the worker's access token in a text that the cluster will store.
    fn masked(&self, text: &str) -> String {
        let token = self.claimed.client.client().access_token();
        // The token of an access file may be an ordinary word.
        let secret = token.as_ref().map(AccessToken::secret).filter(|secret| secret.len() >= 8);
        secret.map_or_else(|| text.to_owned(), |secret| text.replace(secret, "***"))
    }

    fn completion(&self, result: JobResult) -> CompleteRequest {
        let mut request = CompleteRequest::new(self.work_id.clone(), self.token);
        match result {
            JobResult::None => {}
            JobResult::Value(json) => request.result = Some(json),
            JobResult::Omitted(reason) => {
                tracing::warn!(job = %self.work_id, "the job's result is omitted: {reason}");
                request.result_omitted = Some(self.masked(&reason));
            }
        }
        request
    }

    fn release(&self) -> ReleaseRequest {
        ReleaseRequest::new(self.work_id.clone(), self.token)
    }

    /// Reports the job's outcome. With a claim, returns the next job, if there is one.
    async fn end(
        &self,
        client: &Coalescing,
        ended: &JobOutcome,
        claim: Option<ClaimRequest>,
    ) -> Result<Option<Work>, ClientError> {
        let next = match ended {
            JobOutcome::Completed(result) => {
                let request = self.completion(result.clone());
                match claim {
                    Some(claim) => client.complete_and_claim(request, claim).await?.1,
                    None => client.complete(request).await.map(|_| None)?,
                }
            }
            JobOutcome::Failed(failure) if failure.is_release => {
                let request = ReleaseRequest {
                    delay_ms: failure.retry_in.map(milliseconds),
                    pause_share_ms: failure.pauses.share_ms,
                    pause_queue_ms: failure.pauses.queue_ms,
                    ..self.release()
                };
                client.client().release(&request).await.map(|_| None)?
            }
            JobOutcome::Failed(failure) => {
                let (error, forget) = (self.masked(&failure.error), self.forgettable(failure));
                let request = FailRequest {
                    work_id: self.work_id.clone(),
                    token: self.token,
                    error: Some(error.clone()),
                    retry: failure.retry,
                    retry_in_ms: failure.retry_in.map(milliseconds),
                    min_backoff_ms: None,
                    pause_share_ms: failure.pauses.share_ms,
                    pause_queue_ms: failure.pauses.queue_ms,
                    forget,
                    interrupted: false,
                };
                let (response, next) = match claim {
                    Some(claim) => client.client().fail_and_claim(&request, claim).await?,
                    None => (client.client().fail(&request).await?.value, None),
                };
                let (job, work_type, attempt) = (&self.work_id, &self.work_type, self.attempt);
                if response.status == Done::Failed || response.last_attempt {
                    tracing::error!(%job, %work_type, attempt, error, "job failed permanently");
                } else {
                    tracing::warn!(%job, %work_type, attempt, error, "attempt failed; the job will be retried");
                }
                next
            }
            JobOutcome::NotBegun => {
                let request = self.release().unstarted("the worker couldn't start it in time");
                client.client().release(&request).await.map(|_| None)?
            }
            JobOutcome::Interrupted => {
                let request =
                    ReleaseRequest { reason: Some(STOPPING.to_owned()), ..self.release() };
                client.client().release(&request).await.map(|_| None)?
            }
        };
        self.settled();
        Ok(next)
    }

    fn settled(&self) {
        self.claimed.is_settled.store(true, Ordering::Relaxed);
        self.claimed.lease.end();
    }

    /// Whether the servers have taken the job from its function, so that other jobs may be waiting for the function's end.
    fn may_be_cancelled(&self) -> bool {
        let is_set = |flag: &AtomicBool| flag.load(Ordering::Relaxed);
        let state = &self.claimed;
        match state.lease.is_lost() {
            Some(Lost::Cancelled) => true,
            Some(Lost::Taken) if !is_set(&state.is_settled) => !is_set(&state.is_in_wait),
            _ => is_set(&state.is_stale),
        }
    }

    /// Repeats a report that got this error, until a server accepts it or the job is lost.
    async fn report_again(
        &self,
        client: &Coalescing,
        mut ended: JobOutcome,
        mut error: ClientError,
    ) {
        loop {
            tracing::warn!(job = %self.work_id, %error, "can't report the job's outcome");
            if error.may_still_get_response() || is_of_proxy(&error) {
                tokio::select! {
                    why = self.lost() => {
                        if why == Lost::Cancelled {
                            self.claimed.lease.confirm_stop().await;
                        }
                        return;
                    }
                    () = sleep(PAUSE) => {}
                }
            } else {
                let is_lost =
                    matches!(&error, ClientError::Api(error) if error.code == Code::StaleToken);
                // A refused access token says nothing about the result, so that must not be omitted.
                let has_result = matches!(ended, JobOutcome::Completed(JobResult::Value(_)));
                if is_lost || error.is_unauthorized() || !has_result {
                    self.claimed.lease.end();
                    return;
                }
                let reason = format!("the servers rejected it: {error}");
                ended = JobOutcome::Completed(JobResult::Omitted(reason));
            }
            match self.end(client, &ended, None).await {
                Ok(_) => return,
                Err(again) => error = again,
            }
        }
    }
}
