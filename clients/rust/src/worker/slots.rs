//! The slots of a worker: each claims a job, has its function run, and reports the outcome.
//!
//! The slots run in a thread of their own, with their own connections. The functions run on the program's runtime. If
//! they block all its threads, a job that arrives is still noticed, and is released before its lease costs it an attempt.

use std::{
    future::pending,
    iter, panic,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use serde::Serialize;
use tokio::{
    runtime::{Builder, Handle},
    sync::{Mutex, OwnedMutexGuard, oneshot, watch},
    task::JoinSet,
    time::{sleep, timeout},
};
use tracing::Instrument as _;

use super::{Claimed, Failure, JobOutcome, PAUSE, SharedByJobs, Worker, completed, is_of_proxy};
use crate::{
    Client, ClientError, Coalescing,
    leases::{Leases, Lost},
    wire::Work,
};

/// How long a job may wait for a thread of the program's runtime before it is released.
const BEGIN_WITHIN: Duration = Duration::from_millis(750);
/// How long a free slot waits for a thread of the program's runtime before it warns.
const BLOCKED_AFTER: Duration = Duration::from_secs(5);
/// How long an ending worker waits to learn whether its last claim got a job, and for jobs that no slot got to be released.
const WITHDRAW_WITHIN: Duration = Duration::from_secs(2);

/// The data that the slots of a worker share.
pub(super) struct SlotContext<Function> {
    worker: Worker,
    /// The client of the slots. The connections of the worker's own client depend on the program's runtime.
    client: Coalescing,
    leases: Leases,
    /// The program's runtime.
    runtime: Handle,
    is_ending: watch::Sender<bool>,
    /// Whether the drain is over. Then the functions stop.
    is_interrupted: watch::Sender<bool>,
    /// Slots whose last job couldn't begin claim one at a time. Otherwise each thread that comes free would bring a job for all.
    turn: Arc<Mutex<()>>,
    /// Whether a server has responded to a claim. Until then, a response of something else means a wrong address.
    is_accepted: AtomicBool,
    function: Function,
}

impl<Function, Doing, Output> SlotContext<Function>
where
    Function: Fn(Claimed) -> Doing + Send + Sync + 'static,
    Doing: Future<Output = Result<Output, Failure>> + Send + 'static,
    Output: Serialize + Send + 'static,
{
    /// Creates a pool that runs the function on the current runtime.
    pub(super) fn new(worker: &Worker, function: Function) -> Arc<Self> {
        let client = worker.client.client();
        let own = Client::trusting(client.transport.options(), client.transport.trust.clone());
        Arc::new(Self {
            worker: worker.clone(),
            client: Coalescing::new(own),
            leases: Leases::new(client, worker.claim.node_id.clone()),
            runtime: Handle::current(),
            is_ending: watch::Sender::default(),
            is_interrupted: watch::Sender::default(),
            turn: Arc::default(),
            is_accepted: AtomicBool::new(false),
            function,
        })
    }

    /// Starts the slots. The receiver gets the outcome when all have ended; dropping it stops the functions at once, and
    /// leaves the slots a moment for their last reports.
    pub(super) fn start(self: &Arc<Self>) -> oneshot::Receiver<Result<(), ClientError>> {
        let (pool, (mut sender, outcome)) = (Arc::clone(self), oneshot::channel());
        let run = move || {
            let runtime = Builder::new_current_thread().enable_all().build();
            runtime.expect("the system has descriptors left").block_on(async {
                let Worker { claim, concurrency, drain, .. } = &pool.worker;
                let (client, running) = (pool.client.client(), Arc::clone(&pool).run());
                let running = client.announcing(claim.node_id.clone(), *concurrency, running);
                // This timer also runs while functions block the program's runtime.
                let drained = async {
                    pool.until_ending().await;
                    _ = timeout(*drain, pool.until_interrupted()).await;
                };
                let given_up = async {
                    tokio::select! {
                        () = sender.closed() => pool.end(),
                        () = drained => {}
                    }
                    pool.interrupt();
                    sleep(2 * WITHDRAW_WITHIN).await;
                };
                let outcome = tokio::select! {
                    outcome = running => outcome,
                    () = given_up => {
                        tracing::warn!("stopped without the last reports; those jobs may lose an attempt");
                        Ok(())
                    }
                };
                drop(sender.send(outcome));
            });
        };
        let thread = thread::Builder::new().name("worker".to_owned());
        thread.spawn(run).expect("the system has a thread left");
        outcome
    }

    /// Claims no more jobs. The slots end when their running jobs have ended.
    pub(super) fn end(&self) {
        self.is_ending.send_replace(true);
        self.client.withdraw_claims();
    }

    /// Drops the running functions, and requeues their jobs.
    pub(super) fn interrupt(&self) {
        self.is_interrupted.send_replace(true);
    }

    async fn until_interrupted(&self) {
        _ = self.is_interrupted.subscribe().wait_for(|is_interrupted| *is_interrupted).await;
    }

    fn is_ending(&self) -> bool {
        *self.is_ending.borrow()
    }

    async fn until_ending(&self) {
        _ = self.is_ending.subscribe().wait_for(|is_ending| *is_ending).await;
    }

    async fn run(self: Arc<Self>) -> Result<(), ClientError> {
        let (claim, concurrency) = (&self.worker.claim, self.worker.concurrency);
        let servers = self.client.client().transport.listed();
        tracing::info!(worker = %claim.node_id, %servers, queues = ?claim.queues, types = ?claim.work_types, concurrency, "worker started");
        let shared = Arc::new(SharedByJobs {
            thread: Handle::current(),
            own_client: self.client.client().clone(),
            changed: self.worker.changed.clone(),
        });
        let slot = || Arc::clone(&self).work(Arc::clone(&shared));
        let mut slots: JoinSet<_> = iter::repeat_with(slot).take(concurrency).collect();
        let mut outcome = Ok(());
        while let Some(ended) = slots.join_next().await {
            if let Err(refused) =
                ended.unwrap_or_else(|error| panic::resume_unwind(error.into_panic()))
            {
                self.end();
                outcome = Err(refused);
            }
        }
        _ = timeout(WITHDRAW_WITHIN, self.client.client().releasing.closed()).await;
        outcome
    }

    /// Processes one job after the other. Reports a job's outcome and claims the next job in the same request.
    async fn work(self: Arc<Self>, shared: Arc<SharedByJobs>) -> Result<(), ClientError> {
        let (mut next, mut was_late) = (None, false);
        let mut report = JoinSet::new();
        let outcome = loop {
            let turn = if was_late { self.turn().await } else { None };
            let claimed = match next.take() {
                Some(work) => Ok(Some(work)),
                None if self.is_ending() => break Ok(()),
                None => self.claim().await,
            };
            self.is_accepted.fetch_or(claimed.is_ok(), Ordering::Relaxed);
            match claimed {
                Ok(Some(Work::Granted(work))) => {
                    self.worker.rotate_past(&work.queue);
                    let job = Claimed::new(
                        self.worker.client.clone(),
                        Arc::clone(&shared),
                        &self.leases,
                        *work,
                        self.is_ending.subscribe(),
                    );
                    let ended = self.execute(&job, turn).await;
                    job.save_deferred().await;
                    was_late = matches!(ended, Some(JobOutcome::NotBegun));
                    while report.join_next().await.is_some() {}
                    let Some(ended) = ended else { continue };
                    let claim = (!self.is_ending()).then(|| self.worker.next_claim());
                    match job.end(&self.client, &ended, claim).await {
                        Ok(work) => next = work,
                        Err(error) => {
                            let client = self.client.clone();
                            report.spawn(async move {
                                job.report_again(&client, ended, error).await;
                            });
                        }
                    }
                }
                Ok(Some(Work::Lost(_)) | None) => {}
                Err(_) if self.is_ending() => break Ok(()),
                Err(error)
                    if error.may_still_get_response()
                        || (self.is_accepted.load(Ordering::Relaxed) && is_of_proxy(&error)) =>
                {
                    tracing::warn!(%error, "can't claim jobs, trying again");
                    _ = timeout(PAUSE, self.until_ending()).await;
                }
                Err(error) => break Err(error),
            }
        };
        while report.join_next().await.is_some() {}
        outcome
    }

    /// Waits for a slot's turn; `None` if the worker ends.
    async fn turn(&self) -> Option<OwnedMutexGuard<()>> {
        tokio::select! {
            () = self.until_ending() => None,
            turn = Arc::clone(&self.turn).lock_owned() => Some(turn),
        }
    }

    /// Claims a job as soon as its function could begin; `None` if no job came.
    async fn claim(&self) -> Result<Option<Work>, ClientError> {
        let claimed = async {
            self.leases.expect_jobs().await;
            tokio::select! {
                () = self.until_ending() => Ok(None),
                () = self.until_thread_is_free() => self.client.claim(self.worker.next_claim()).await,
            }
        };
        let too_late = async {
            self.until_ending().await;
            sleep(WITHDRAW_WITHIN).await;
        };
        tokio::select! {
            claimed = claimed => claimed,
            () = too_late => Ok(None),
        }
    }

    /// Waits until the program's runtime runs a new task. Ends the worker if that runtime has shut down.
    async fn until_thread_is_free(&self) {
        let mut probe = self.runtime.spawn(async {});
        let probed = if let Ok(probed) = timeout(BLOCKED_AFTER, &mut probe).await {
            probed
        } else {
            tracing::warn!(
                "claims no jobs while all threads of the runtime are blocked; use `spawn_blocking` for long computations"
            );
            probe.await
        };
        if probed.is_err() {
            self.end();
        }
    }

    /// Runs the function for a job; `None` if there is nothing to report. The turn ends when a thread has come for the job.
    async fn execute(
        self: &Arc<Self>,
        job: &Claimed,
        turn: Option<OwnedMutexGuard<()>>,
    ) -> Option<JobOutcome> {
        if self.is_ending() {
            return Some(JobOutcome::NotBegun);
        }
        // A separate task, because the function may panic, and must be dropped if the job is lost.
        let mut doing = JoinSet::new();
        let (pool, claimed) = (Arc::clone(self), job.clone());
        let function = async move {
            drop(turn);
            if !claimed.is_first_to_decide() {
                return JobOutcome::NotBegun;
            }
            let doing = (pool.function)(claimed.clone());
            let ended = super::resume::CURRENT_JOB.scope(claimed.clone(), doing).await;
            claimed.end_run(ended).await.map_or_else(JobOutcome::Failed, completed)
        };
        let span = tracing::info_span!("job", job = %job.work_id, work_type = %job.work_type, attempt = job.attempt);
        doing.spawn_on(function.instrument(span), &self.runtime);
        let not_begun = async {
            sleep(BEGIN_WITHIN).await;
            if !job.is_first_to_decide() {
                pending::<()>().await;
            }
        };
        let done = tokio::select! {
            biased;
            done = doing.join_next() => done?,
            () = self.until_interrupted() => {
                tracing::warn!(job = %job.work_id, "stopping the function, because the worker is shutting down");
                doing.abort_all();
                // The function should have ended before another worker gets the job.
                let Ok(done) = timeout(BEGIN_WITHIN, doing.join_next()).await else { return Some(job.interrupted()) };
                done?
            }
            () = not_begun => return Some(JobOutcome::NotBegun),
            why = job.lost() => {
                log_loss(job, why);
                self.stop(job, doing);
                return None;
            }
        };
        match done {
            _ if job.claimed.is_settled.load(Ordering::Relaxed) => {
                self.stop(job, doing);
                None
            }
            Ok(ended) => Some(ended),
            Err(error) if error.is_panic() => {
                Some(JobOutcome::Failed(Failure::from_panic(&*error.into_panic())))
            }
            // The worker or the program's runtime has shut down.
            Err(_) => Some(job.interrupted()),
        }
    }

    /// Drops the function of a job that is no longer held. After a cancel, tells the servers when the function has ended. The slot
    /// doesn't wait for that, because the function may block its thread.
    fn stop(&self, job: &Claimed, mut doing: JoinSet<JobOutcome>) {
        doing.abort_all();
        if !job.may_be_cancelled() {
            return;
        }

        let (job, releasing) = (job.clone(), self.client.client().releasing.subscribe());
        tokio::spawn(async move {
            doing.shutdown().await;
            job.claimed.lease.confirm_stop().await;
            drop(releasing);
        });
    }
}

fn log_loss(claimed: &Claimed, why: Lost) {
    let (job, work_type, attempt) = (&claimed.work_id, &claimed.work_type, claimed.attempt);
    let is_set = |flag: &AtomicBool| flag.load(Ordering::Relaxed);
    let state = &claimed.claimed;
    if is_set(&state.is_settled) || (why == Lost::Taken && is_set(&state.is_in_wait)) {
        return;
    }
    // A lost attempt that saved something doesn't count.
    let is_free = is_set(&state.has_saved) && claimed.max_attempts > 1;
    if attempt >= claimed.max_attempts && why != Lost::Cancelled && !is_free {
        tracing::error!(%job, %work_type, attempt, ?why, "lease lost in the last attempt; stopped the function");
    } else {
        tracing::warn!(%job, %work_type, attempt, ?why, "lease lost; stopped the function");
    }
}
