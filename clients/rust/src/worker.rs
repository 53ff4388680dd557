//! Runs a function for each job that a claim gets.

use std::{
    error::Error,
    fmt, iter,
    ops::Deref,
    panic,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use serde::{Serialize, de::DeserializeOwned};
use serde_json::value::{RawValue, to_raw_value};
use tokio::{
    signal,
    sync::watch,
    task::{JoinError, JoinSet},
    time::sleep,
};

use crate::{
    Client, ClientError, Coalescing,
    calls::milliseconds,
    leases::{Lease, Leases, Lost},
    shared_claims::Grant,
    wire::{AddRequest, ClaimRequest, Code, CompleteRequest, FailRequest, GrantedWork, Work},
};

/// How long one claim waits for a job, ms, unless the claim says otherwise.
const CLAIM_WAITS_MS: u64 = 20_000;
/// The pause after a call that failed.
const PAUSE: Duration = Duration::from_secs(1);

/// Runs a function for each job, and keeps the jobs' leases meanwhile.
///
/// The function's return value is the job's result. After an error the job is retried, unless the [`Failure`] says
/// otherwise. If the job is lost, its function is dropped at the `await` where it waits.
#[derive(Debug, Clone)]
pub struct Worker {
    client: Coalescing,
    claim: ClaimRequest,
    concurrency: usize,
}

impl Worker {
    /// Creates a worker for the jobs that this claim asks for. It runs one job at a time.
    pub fn new(client: &Client, claim: ClaimRequest) -> Self {
        let wait_ms = claim.wait_ms.or(Some(CLAIM_WAITS_MS));
        let claim = ClaimRequest { wait_ms, ..claim };
        Self { client: Coalescing::new(client.clone()), claim, concurrency: 1 }
    }

    /// Sets how many jobs may run at once; at least one.
    #[must_use]
    pub fn concurrency(self, jobs: usize) -> Self {
        Self { concurrency: jobs.max(1), ..self }
    }

    /// Works until the process is told to end (SIGTERM, Ctrl-C), and finishes the running jobs.
    ///
    /// # Errors
    /// If the servers refuse a claim permanently.
    pub async fn run<Function, Doing, Output>(&self, function: Function) -> Result<(), ClientError>
    where
        Function: Fn(Claimed) -> Doing + Send + Sync + 'static,
        Doing: Future<Output = Result<Output, Failure>> + Send + 'static,
        Output: Serialize + Send + 'static,
    {
        self.run_until(function, told_to_end()).await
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
        let leases = Leases::new(self.client.client(), self.claim.node_id.clone());
        let (ending, is_ending) = watch::channel(false);
        let crew = Arc::new(Crew {
            worker: self.clone(),
            leases,
            is_ending,
            is_accepted: AtomicBool::new(false),
            function,
        });
        let mut places: JoinSet<_> =
            iter::repeat_n(crew, self.concurrency).map(Crew::work).collect();
        let (mut end, mut outcome) = (pin!(end), Ok(()));
        loop {
            let ended = tokio::select! {
                () = &mut end, if !*ending.borrow() => {
                    ending.send_replace(true);
                    continue;
                }
                ended = places.join_next() => ended,
            };
            match ended {
                None => return outcome,
                Some(Ok(Ok(()))) => {}
                Some(Ok(Err(refused))) => {
                    ending.send_replace(true);
                    outcome = Err(refused);
                }
                Some(Err(error)) => panic::resume_unwind(error.into_panic()),
            }
        }
    }
}

/// Waits for SIGTERM or Ctrl-C.
async fn told_to_end() {
    #[cfg(unix)]
    if let Ok(mut terminated) = signal::unix::signal(signal::unix::SignalKind::terminate()) {
        tokio::select! {
            _ = terminated.recv() => return,
            _ = signal::ctrl_c() => return,
        }
    }
    // If the process can't handle the signal, the signal ends it, like any other process.
    _ = signal::ctrl_c().await;
}

/// The data that the parallel tasks of a worker share.
struct Crew<Function> {
    worker: Worker,
    leases: Leases,
    is_ending: watch::Receiver<bool>,
    /// Whether a server has answered a claim. Until then, an answer of something else means a wrong address.
    is_accepted: AtomicBool,
    function: Function,
}

impl<Function, Doing, Output> Crew<Function>
where
    Function: Fn(Claimed) -> Doing + Send + Sync + 'static,
    Doing: Future<Output = Result<Output, Failure>> + Send + 'static,
    Output: Serialize + Send + 'static,
{
    /// Processes one job after the other. Reports a job's outcome and claims the next job in the same request.
    async fn work(self: Arc<Self>) -> Result<(), ClientError> {
        let (client, claim) = (&self.worker.client, &self.worker.claim);
        let mut is_ending = self.is_ending.clone();
        let mut next = Grant::new(client.client(), None);
        let mut report = JoinSet::new();
        let outcome = loop {
            let claimed = tokio::select! {
                biased;
                _ = is_ending.wait_for(|is_ending| *is_ending) => break Ok(()),
                claimed = next.or_claim(|| client.claim(claim.clone())) => claimed,
            };
            self.is_accepted.fetch_or(claimed.is_ok(), Ordering::Relaxed);
            match claimed {
                Ok(Some(Work::Granted(work))) => {
                    let job = Claimed::new(client.clone(), &self.leases, *work);
                    let ended = self.carry_out(&job).await;
                    while report.join_next().await.is_some() {}
                    let Some(ended) = ended else { continue };
                    let claim = (!*is_ending.borrow()).then(|| claim.clone());
                    match job.end(&ended, claim).await {
                        Ok(work) => next = Grant::new(client.client(), work),
                        Err(error) => {
                            report.spawn(async move { job.report_again(ended, error).await });
                        }
                    }
                }
                Ok(Some(Work::Lost(_)) | None) => {}
                Err(error)
                    if error.may_be_answered_yet()
                        || (self.is_accepted.load(Ordering::Relaxed) && is_of_proxy(&error)) =>
                {
                    tracing::warn!(%error, "can't claim jobs, trying again");
                    tokio::select! {
                        _ = is_ending.wait_for(|is_ending| *is_ending) => {}
                        () = sleep(PAUSE) => {}
                    }
                }
                Err(error) => break Err(error),
            }
        };
        while report.join_next().await.is_some() {}
        outcome
    }

    /// Runs the function for a job; `None` if there is nothing to report.
    async fn carry_out(&self, job: &Claimed) -> Option<Ended> {
        // A separate task, because the function may panic, and must be dropped if the job is lost.
        let mut doing = JoinSet::new();
        doing.spawn((self.function)(job.clone()));
        let done = tokio::select! {
            done = doing.join_next() => done?,
            why = job.lost() => {
                tracing::warn!(job = %job.work_id, ?why, "stopped the function, because the job is lost");
                return None;
            }
        };
        if job.claimed.is_settled.load(Ordering::Relaxed) {
            return None;
        }
        Some(done.map_or_else(panicked, |done| done.map_or_else(Ended::Failed, completed)))
    }
}

/// Whether something answered in the servers' place, as a proxy does while they restart.
const fn is_of_proxy(error: &ClientError) -> bool {
    matches!(error, ClientError::BadAnswer { .. })
}

/// The outcome of a job.
enum Ended {
    Completed(Option<Box<RawValue>>),
    Failed(Failure),
}

fn completed(result: impl Serialize) -> Ended {
    match to_raw_value(&result) {
        Ok(result) => Ended::Completed(Some(result).filter(|result| result.get() != "null")),
        Err(error) => {
            Ended::Failed(Failure::for_good(format!("its result isn't valid JSON: {error}")))
        }
    }
}

fn panicked(error: JoinError) -> Ended {
    let said = error.try_into_panic().ok();
    let said = said.as_deref().and_then(|said| {
        said.downcast_ref::<String>()
            .cloned()
            .or_else(|| Some((*said.downcast_ref::<&str>()?).into()))
    });
    Ended::Failed(Failure::new(format!("panicked: {}", said.unwrap_or_default())))
}

/// The reason why an attempt failed, and whether the job is retried. `?` converts any error to a `Failure`, after which
/// the job is retried with its backoff.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    error: String,
    retry: Option<bool>,
    retry_in: Option<Duration>,
}

impl Failure {
    /// Fails the attempt. The job is retried after its backoff.
    pub fn new(error: impl Into<String>) -> Self {
        Self { error: error.into(), retry: None, retry_in: None }
    }

    /// Fails the attempt. The job is retried after this time.
    pub fn retry_in(error: impl Into<String>, pause: Duration) -> Self {
        Self { retry_in: Some(pause), ..Self::new(error) }
    }

    /// Fails the job, even if it has attempts left.
    pub fn for_good(error: impl Into<String>) -> Self {
        Self { retry: Some(false), ..Self::new(error) }
    }
}

impl<E: Error> From<E> for Failure {
    fn from(error: E) -> Self {
        let causes =
            iter::successors(error.source(), |cause: &&(dyn Error + 'static)| (*cause).source());
        Self::new(causes.fold(error.to_string(), |said, cause| format!("{said}: {cause}")))
    }
}

/// A job that a [`Worker`]'s function got. It has all fields of [`GrantedWork`]; `job.token` is the fencing token.
/// Clones stand for the same job; cheap to clone.
#[derive(Clone)]
pub struct Claimed {
    claimed: Arc<Inner>,
}

struct Inner {
    work: GrantedWork,
    lease: Lease,
    client: Coalescing,
    is_settled: AtomicBool,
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
    fn new(client: Coalescing, leases: &Leases, work: GrantedWork) -> Self {
        let lease = leases.hold(&work);
        Self {
            claimed: Arc::new(Inner { work, lease, client, is_settled: AtomicBool::new(false) }),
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
        self.claimed.lease.progress(to_raw_value(progress)?);
        Ok(())
    }

    /// Waits until the job is lost. The function itself is then dropped, but tasks that it has started may need to
    /// know.
    pub async fn lost(&self) -> Lost {
        self.claimed.lease.lost().await
    }

    /// Completes the job before the function ends, and adds the jobs in `then` in the same step, so that no job is lost
    /// or added twice. The function's return value is then ignored.
    ///
    /// # Errors
    /// The errors of [`Client::complete`], and an error if the result can't be written as JSON.
    pub async fn complete(
        &self,
        result: &(impl Serialize + Sync),
        then: Vec<AddRequest>,
    ) -> Result<(), Failure> {
        let result = to_raw_value(result)?;
        let request = CompleteRequest { then, ..self.completion(Some(result)) };
        self.claimed.client.complete(request).await?;
        self.settled();
        Ok(())
    }

    fn completion(&self, result: Option<Box<RawValue>>) -> CompleteRequest {
        CompleteRequest { work_id: self.work_id.clone(), token: self.token, result, then: vec![] }
    }

    /// Reports the job's outcome. With a claim, returns the next job, if there is one.
    async fn end(
        &self,
        ended: &Ended,
        claim: Option<ClaimRequest>,
    ) -> Result<Option<Work>, ClientError> {
        let client = &self.claimed.client;
        let next = match ended {
            Ended::Completed(result) => {
                let request = self.completion(result.clone());
                match claim {
                    Some(claim) => client.complete_and_claim(request, claim).await?.1,
                    None => client.complete(request).await.map(|_| None)?,
                }
            }
            Ended::Failed(failure) => {
                let request = FailRequest {
                    work_id: self.work_id.clone(),
                    token: self.token,
                    error: Some(failure.error.clone()),
                    retry: failure.retry,
                    retry_in_ms: failure.retry_in.map(milliseconds),
                };
                match claim {
                    Some(claim) => client.client().fail_and_claim(&request, claim).await?.1,
                    None => client.client().fail(&request).await.map(|_| None)?,
                }
            }
        };
        self.settled();
        Ok(next)
    }

    fn settled(&self) {
        self.claimed.is_settled.store(true, Ordering::Relaxed);
        self.claimed.lease.end();
    }

    /// Repeats a report that got this error, until a server accepts it or the job is lost.
    async fn report_again(&self, mut ended: Ended, mut error: ClientError) {
        loop {
            tracing::warn!(job = %self.work_id, %error, "can't report the end of the job");
            if error.may_be_answered_yet() || is_of_proxy(&error) {
                tokio::select! {
                    _ = self.lost() => return,
                    () = sleep(PAUSE) => {}
                }
            } else {
                let is_lost =
                    matches!(&error, ClientError::Api(error) if error.code == Code::StaleToken);
                // A refused access token says nothing about the result, so the job must not fail for it.
                if is_lost || error.is_unauthorized() || matches!(ended, Ended::Failed(_)) {
                    return;
                }
                ended = Ended::Failed(Failure::for_good(format!(
                    "the servers refuse its result: {error}"
                )));
            }
            match self.end(&ended, None).await {
                Ok(_) => return,
                Err(again) => error = again,
            }
        }
    }
}
