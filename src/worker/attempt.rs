//! One attempt at a job: runs its command or posts it, and reports the result.

use std::{
    ffi::{OsStr, OsString},
    future::pending,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use quorate_client::{Client, ClientError, Lease, Lost, known_hosts_variable};
use state::{AttemptEnd, StepName};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use wire::{ClaimRequest, Code, GrantedWork, SavedQuery, StartRequest, Work};

use super::{
    attempt_dir::{AttemptDir, Marker},
    breaker::CircuitBreaker,
    child::{Child, StdioMode},
    command_worker::{JobHandler, Observer, WorkerEvent, WorkerOptions},
    live_output,
    local_failure::{LocalFailure, ReleasedJobHistory},
    logs::JobLogs,
    output::SharedStdoutStderr,
    post::Endpoint,
    program::StartError,
    reply::PostOutcome,
    script::{History, LocalState, ScriptEnd, ScriptJob, WorkflowRun},
    settlement::{Diagnostics, Settlement, wait_for_deadline},
    stdio::{OUTPUT_TIMEOUT, StdioTasks},
};

/// How long a command may take to end after its lease is lost. It is short, because another worker may already run the
/// job.
const LOST_GRACE: Duration = Duration::from_millis(800);
const _: () = assert!(LOST_GRACE.as_millis() < Lease::MARGIN.as_millis());
/// How long a command may take to end when its worker stops, and how long the worker then waits for a server to accept
/// its results.
pub(super) const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);
/// How long the worker tries to report the result of a command. The job's token decides whether a late result still
/// counts.
const SETTLE_TIMEOUT: Duration = Duration::from_hours(1);
/// How long a job that this machine could not run is held back after it was returned. Other machines may then run it.
const RELEASE_DELAY: Duration = Duration::from_secs(5);
/// The same if the endpoint can't be reached, and the longest pause before the worker tries another job.
pub(super) const UNREACHABLE_DELAY: Duration = Duration::from_secs(4);
/// When a job that was posted is reported as running. Most requests end sooner, and save the servers a write.
const RUNNING_AFTER: Duration = Duration::from_millis(500);
/// How long the servers may take to say whether jobs are waiting behind a rejected job.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the servers may take to say how the attempt of a lost job has ended.
const ENDED_AS_TIMEOUT: Duration = Duration::from_secs(2);

/// The circuit breaker of a worker and its attempts. That of a worker with a command never opens.
#[derive(Clone)]
pub(super) struct SharedBreaker(Arc<Mutex<CircuitBreaker>>);

impl SharedBreaker {
    pub(super) fn new(options: &WorkerOptions) -> Self {
        Self(Arc::new(Mutex::new(CircuitBreaker::new(options.queues.clone(), options.slots))))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, CircuitBreaker> {
        self.0.lock().expect("nothing panics while it is locked")
    }
}

/// The data that an attempt needs.
pub(super) struct AttemptContext {
    pub(super) client: Client,
    pub(super) options: Arc<WorkerOptions>,
    pub(super) observer: Arc<dyn Observer>,
    pub(super) work: Arc<GrantedWork>,
    pub(super) lease: Lease,
    pub(super) outputs: SharedStdoutStderr,
    /// `None` if the worker sends no output.
    pub(super) logs: Option<JobLogs>,
    pub(super) record: Arc<ReleasedJobHistory>,
    pub(super) breaker: SharedBreaker,
    /// The session for claiming the next job when this job ends; `None` while the worker must not, or claims by itself.
    pub(super) next_session: watch::Receiver<Option<u64>>,
    pub(super) is_draining: watch::Receiver<bool>,
    /// The time at which the worker stops the command; `None` while the worker works.
    pub(super) stop_by: watch::Receiver<Option<Instant>>,
    /// The time at which the worker gives up results that no server has accepted; `None` while the worker works.
    pub(super) settle_by: watch::Receiver<Option<Instant>>,
}

/// The conclusion about this machine after an attempt.
#[derive(Debug)]
pub(super) enum HostHealthVerdict {
    /// The command did its work, successfully or not. The end of the job may have brought the next job.
    Worked { next: Option<Box<GrantedWork>> },
    /// The machine kept the command from working.
    LocalFailure(LocalFailure),
    /// The command was stopped, which says nothing about the machine.
    Nothing,
}

impl AttemptContext {
    /// Has the job done until it ends or must end, and reports the result. Returns when nothing runs any more, and the
    /// result was accepted or can't be reported.
    pub(super) async fn run(self) -> HostHealthVerdict {
        self.observe(&WorkerEvent::Started { work: Arc::clone(&self.work) });
        match &self.options.handler {
            JobHandler::Command { program, arguments } => {
                self.run_command(program, arguments).await
            }
            JobHandler::Post(endpoint) => self.post(endpoint).await,
        }
    }

    /// The time per start of a rate limit under which other jobs are waiting. `None` also if the servers don't report it in time.
    async fn backlog_interval(&self) -> Option<Duration> {
        // Any name keeps the other saved values out of the response.
        let query = SavedQuery {
            token: Some(self.work.token),
            name: StepName::parse("none").ok(),
            ..SavedQuery::default()
        };
        let saved = timeout(BACKLOG_TIMEOUT, self.client.saved(&self.work.work_id, &query)).await;
        saved.ok()?.ok()?.value.backlog_interval_ms.map(Duration::from_millis)
    }

    /// Tells the circuit breaker how a request has ended.
    async fn settlement_of(&self, outcome: PostOutcome, sent: Instant) -> Settlement {
        let interval = match outcome {
            PostOutcome::AboutJob(_) | PostOutcome::RetryAfter(_) => None,
            _ => self.backlog_interval().await,
        };
        let mut breaker = self.breaker.lock();
        let was_open = breaker.is_open();
        let settlement = breaker.settlement(&self.work, outcome, (sent, Instant::now()), interval);
        if breaker.is_open() != was_open {
            self.observe(&WorkerEvent::CircuitBreaker { is_open: !was_open });
        }
        settlement
    }

    async fn post(&self, endpoint: &Endpoint) -> HostHealthVerdict {
        let (request, sent) = (endpoint.request(&self.work), Instant::now());
        let body = request.body().clone();
        let say_so = async {
            sleep(RUNNING_AFTER).await;
            // After `start`, the job could no longer be released as unstarted.
            while !body.is_taken() {
                sleep(RUNNING_AFTER).await;
            }
            let request = StartRequest::new(self.work.work_id.clone(), self.work.token);
            drop(self.client.start(&request).await);
            pending::<()>().await;
        };
        let ended = tokio::select! {
            biased;
            posted = self.unless_stopped(endpoint.post(request, &self.options.secrets)) => posted,
            () = say_so => unreachable!("it never returns"),
        };
        match ended {
            Ok(Ok(outcome)) => self.settle_and_claim(self.settlement_of(outcome, sent).await).await,
            Ok(Err(local_failure)) => self.release(local_failure, true).await,
            Err(why) => self.on_stopped(why, body.take().is_some()).await,
        }
    }

    async fn run_command(&self, program: &OsStr, arguments: &[OsString]) -> HostHealthVerdict {
        let dir = AttemptDir::new(self.work.token);
        let job = ScriptJob {
            client: &self.client,
            id: self.work.work_id.clone(),
            token: self.work.token,
            local: LocalState { dir: Some(dir.shared()), depth: 0 },
            // The heartbeats report an outage.
            warn: |_| (),
        };
        let workflow = WorkflowRun(&job);
        let history = match self.unless_stopped(Box::pin(workflow.begin(&self.work))).await {
            Ok(Ok(history)) => history,
            Ok(Err(release)) => return self.settle_and_claim(release).await,
            Err(why) => return self.on_stopped(why, true).await,
        };

        let mut variables = dir.variables(false).to_vec();
        variables.push(("QUEUE_RESTARTS", history.restarts.to_string()));
        let mut child = match self.start(program, arguments, variables) {
            Ok(child) => child,
            Err(error) => return self.release(LocalFailure::from_start(&error), true).await,
        };
        let streams = StdioTasks::new(
            &mut child,
            self.work.payload.clone(),
            &self.outputs,
            &self.options.secrets,
            self.logs.as_ref().map(|logs| logs.begin(&self.work, &self.options.secrets)),
        );
        let say_so = async {
            // A heartbeat says the same, so a lost `start` does no harm.
            let request = StartRequest::new(self.work.work_id.clone(), self.work.token);
            drop(self.client.start(&request).await);
            let output = || self.options.secrets.masked(&streams.output());
            live_output::report(&self.client, &self.work, &self.lease, output).await;
        };
        let script = workflow.ended(&mut child, dir.announced(&[Marker::StopRequested]));
        let ended = tokio::select! {
            biased;
            ended = self.unless_stopped(script) => ended,
            () = dir.announced(&[Marker::Released, Marker::Ended]) => Err(Some(Lost::Taken)),
            () = self.announce_drain(&dir) => unreachable!("it never returns"),
            () = say_so => unreachable!("it never returns"),
        };

        // A command without steps may leave processes behind.
        if !matches!(&ended, Ok(Ok(end)) if !end.is_workflow()) {
            dir.set(Marker::Ended, true);
            child.end(if matches!(ended, Err(None)) { SHUTDOWN_GRACE } else { LOST_GRACE }).await;
            if dir.has(Marker::Released) {
                self.observe(&self.released());
                return HostHealthVerdict::Worked { next: None };
            }
        }
        match ended {
            Ok(Ok(end)) => self.on_end(workflow, history, end, streams, arguments).await,
            Ok(Err(error)) => {
                let error = format!("can't wait for the command: {error}");
                self.report_result(Settlement::fail(error), None, SETTLE_TIMEOUT).await;
                HostHealthVerdict::Nothing
            }
            Err(why) => {
                if why.is_none() {
                    drop(timeout(SHUTDOWN_GRACE, Box::pin(workflow.flush())).await);
                }
                self.on_stopped(why, false).await
            }
        }
    }

    /// Awaits `work`, unless the job is lost first, or with `None` the worker ends.
    async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Result<T, Option<Lost>> {
        tokio::select! {
            biased;
            why = self.lease.lost() => Err(Some(why)),
            () = wait_for_deadline(self.stop_by.clone()) => Err(None),
            done = work => Ok(done),
        }
    }

    /// Tells the command's steps whether the worker drains. Never returns.
    async fn announce_drain(&self, dir: &AttemptDir) {
        let marker = if self.work.max_attempts == 1 { Marker::Finishing } else { Marker::Draining };
        let (mut is_draining, mut announced) = (self.is_draining.clone(), false);
        while is_draining.wait_for(|is_draining| *is_draining != announced).await.is_ok() {
            announced = !announced;
            dir.set(marker, announced);
        }
        pending::<()>().await;
    }

    /// The event for a refusal which shows that the command or the receiver has ended the attempt itself, as a wait does.
    fn own_end(&self, refusal: &ClientError) -> Option<WorkerEvent> {
        let ClientError::Api(error) = refusal else { return None };
        match serde_json::from_value(error.details.get("ended_as")?.clone()).ok()? {
            AttemptEnd::Released => Some(self.released()),
            AttemptEnd::Failed => Some(self.settled("failed", "`queue get` shows its error")),
            _ => None,
        }
    }

    fn released(&self) -> WorkerEvent {
        self.settled("released", "it resumes later")
    }

    fn settled(&self, how: &'static str, detail: &str) -> WorkerEvent {
        WorkerEvent::Settled { work: Arc::clone(&self.work), how, detail: Some(detail.to_owned()) }
    }

    /// Ends an attempt whose work was stopped: because the job is lost, or with `None` because the worker ends.
    async fn on_stopped(&self, why: Option<Lost>, is_unstarted: bool) -> HostHealthVerdict {
        let Some(why) = why else {
            self.report_result(self.interruption(is_unstarted), None, SHUTDOWN_GRACE).await;
            return HostHealthVerdict::Nothing;
        };

        let query = SavedQuery { token: Some(self.work.token), ..SavedQuery::default() };
        let mut is_stale = matches!(self.lease.is_lost(), Some(Lost::Cancelled | Lost::Taken));
        if why == Lost::Taken
            && let Ok(Err(refusal)) =
                timeout(ENDED_AS_TIMEOUT, self.client.saved(&self.work.work_id, &query)).await
        {
            if let Some(event) = self.own_end(&refusal) {
                self.observe(&event);
                return HostHealthVerdict::Worked { next: None };
            }
            is_stale |=
                matches!(refusal, ClientError::Api(error) if error.code == Code::StaleToken);
        }

        self.observe(&WorkerEvent::LeaseLost { work: Arc::clone(&self.work), why });
        if is_stale {
            Box::pin(self.lease.confirm_stop()).await;
        }
        HostHealthVerdict::Nothing
    }

    /// The settlement of a job that the worker's shutdown has stopped. A job with a single attempt must not run twice.
    fn interruption(&self, is_unstarted: bool) -> Settlement {
        if self.work.max_attempts == 1 && !is_unstarted {
            return Settlement::fail("the worker was stopping".to_owned());
        }
        let why = "the worker is stopping".to_owned();
        Settlement::Release { delay: Duration::ZERO, why, is_unstarted }
    }

    fn start(
        &self,
        program: &OsStr,
        arguments: &[OsString],
        mut variables: Vec<(&'static str, String)>,
    ) -> Result<Child, StartError> {
        let work = &self.work;
        variables.extend_from_slice(&self.options.servers);
        variables.extend([
            ("QUEUE_WORK_ID", work.work_id.to_string()),
            ("QUEUE_TOKEN", work.token.0.to_string()),
            ("QUEUE_ATTEMPT", work.attempt.to_string()),
            known_hosts_variable(),
            ("QUEUE_NAME", work.queue.to_string()),
            ("QUEUE_WORK_TYPE", work.work_type.to_string()),
            ("QUEUE_SHARE", work.share.as_ref().map(ToString::to_string).unwrap_or_default()),
            ("QUEUE_WORKER", self.options.worker.to_string()),
        ]);
        Child::start(program, arguments, &variables, StdioMode::Pipes)
    }

    /// Reports how a command has ended.
    async fn on_end(
        &self,
        workflow: WorkflowRun<'_>,
        history: History,
        end: ScriptEnd,
        streams: StdioTasks,
        arguments: &[OsString],
    ) -> HostHealthVerdict {
        let (code, status) =
            (end.status.and_then(|status| status.code()), end.status.unwrap_or_default());
        let both = Arc::clone(&streams.both);
        let (found, output, stderr) = streams.end().await;
        let log = both.lock().expect("nothing panics while it is locked").end();
        let [output, stderr, log] =
            [output, stderr, log].map(|text| self.options.secrets.masked(&text));
        let payload = self.work.payload.get();
        let local_failure = LocalFailure::from_end(status, &stderr, arguments, payload);
        if let Some(local_failure) = local_failure
            && !end.calls.has_error(code)
            && self.record.may_be_local(&self.work.work_id)
            && (!end.is_workflow()
                || self.unless_stopped(Box::pin(workflow.flush())).await == Ok(true))
        {
            return self.release(local_failure, false).await;
        }
        self.record.record_work();
        // The error has only stderr, or else stdout.
        if !(status.success() || output.is_empty() || stderr.is_empty()) {
            let remark = Diagnostics::from_log(&log);
            drop(timeout(OUTPUT_TIMEOUT, remark.leave(&self.client, &self.work)).await);
        }

        let plain = Settlement::new(status, found, [&output, &stderr, &log]);
        let settlement = tokio::select! {
            biased;
            settlement = Box::pin(self.script_settlement(workflow, history, end, plain)) => settlement,
            () = wait_for_deadline(self.settle_by.clone()) => return self.on_stopped(None, false).await,
        };
        match settlement {
            Some(settlement) => self.settle_and_claim(settlement).await,
            None => HostHealthVerdict::Worked { next: None },
        }
    }

    /// Applies the rules of workflows to `plain`. `None` if the servers have stopped the job.
    async fn script_settlement(
        &self,
        workflow: WorkflowRun<'_>,
        history: History,
        mut end: ScriptEnd,
        plain: Settlement,
    ) -> Option<Settlement> {
        match workflow.check_path(history, &end).await {
            Ok(None) if end.is_workflow() => {
                end.calls.mask(&self.options.secrets);
                let code = end.status.and_then(|status| status.code());
                Some(workflow.settlement(code, end.calls, plain).await)
            }
            Ok(None) => Some(plain),
            Ok(Some(reason)) => {
                let reason = self.options.secrets.masked(&reason);
                self.observe(&WorkerEvent::Stopped { work: Arc::clone(&self.work), reason });
                None
            }
            Err(release) => Some(release),
        }
    }

    /// Reports the outcome of work that was done, and claims the worker's next job if the worker allows that.
    async fn settle_and_claim(&self, settlement: Settlement) -> HostHealthVerdict {
        let queues = self.breaker.lock().claim_limits(Instant::now()).queues;
        let claim = self
            .next_session
            .borrow()
            .zip(queues)
            .map(|(session, queues)| ClaimRequest { queues, ..self.options.claim(session) });
        HostHealthVerdict::Worked {
            next: self.report_result(settlement, claim, SETTLE_TIMEOUT).await,
        }
    }

    /// Releases the job. Its attempt doesn't count, because the failure was local.
    async fn release(&self, local_failure: LocalFailure, is_unstarted: bool) -> HostHealthVerdict {
        let release = Settlement::Release {
            delay: match self.options.handler {
                JobHandler::Command { .. } => RELEASE_DELAY,
                JobHandler::Post(_) => UNREACHABLE_DELAY,
            },
            why: local_failure.to_string(),
            is_unstarted,
        };
        self.report_result(release, None, SETTLE_TIMEOUT).await;
        HostHealthVerdict::LocalFailure(local_failure)
    }

    /// Reports a result to the servers, repeatedly while that may help. This doesn't depend on the job's lease: the
    /// command has ended, and the servers refuse its token if another worker has the job. With a claim, returns the
    /// worker's next job, if there is one.
    async fn report_result(
        &self,
        mut settlement: Settlement,
        claim: Option<ClaimRequest>,
        timeout: Duration,
    ) -> Option<Box<GrantedWork>> {
        let (how, work) = (settlement.name(), Arc::clone(&self.work));
        let retrying = |settlement: &Settlement, error: &_| {
            let (work, error) = (Arc::clone(&self.work), ClientError::clone(error));
            self.observe(&WorkerEvent::NotSettledYet { work, how: settlement.name(), error });
        };
        let reported = tokio::select! {
            biased;
            reported = settlement.report(&self.client, &self.work, claim, retrying) => Some(reported),
            () = wait_for_deadline(self.settle_by.clone()) => None,
            () = sleep(timeout) => None,
        };
        let (next, event) = match reported {
            Some(Ok(next)) => {
                (next, WorkerEvent::Settled { work, how, detail: settlement.detail() })
            }
            Some(Err(error)) => {
                (None, self.own_end(&error).unwrap_or(WorkerEvent::NotSettled { work, how, error }))
            }
            None => (None, WorkerEvent::GivenUp { work, how }),
        };
        self.observe(&event);
        match next {
            Some(Work::Granted(work)) => Some(work),
            Some(Work::Lost(_)) | None => None,
        }
    }

    fn observe(&self, event: &WorkerEvent) {
        self.observer.observe(event);
    }
}
