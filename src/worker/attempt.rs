//! One attempt at a job: runs its command or posts it, and reports the result.

use std::{
    ffi::{OsStr, OsString},
    future::pending,
    process::ExitStatus,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use serde_json::value::RawValue;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::{
    attempt_dir::AttemptDir,
    breaker::CircuitBreaker,
    child::{Child, StdioMode},
    command_worker::{JobHandler, Observer, WorkerEvent, WorkerOptions},
    live_output,
    local_failure::{LocalFailure, ReleasedJobHistory},
    logs::{JobLogs, LogSource},
    output::{self, Inspector, SharedStdoutStderr, SharedWriter, StdoutCapture, Tee},
    post::Endpoint,
    program::StartError,
    reply::PostOutcome,
    result::ScanResult,
    secrets::{Secrets, StreamMasker},
    settlement::{Diagnostics, Settlement, last_moment},
    terminal::OutputTail,
};
use crate::{
    client::{Client, ClientError, Lease, Lost},
    queue::{AttemptEnd, StepName},
    wire::{ClaimRequest, GrantedWork, SavedQuery, Work},
};

/// How long a command may take to end after its lease is lost. It is short, because another worker may already run the
/// job.
const LOST_GRACE: Duration = Duration::from_millis(800);
const _: () = assert!(LOST_GRACE.as_millis() < Lease::MARGIN.as_millis());
/// How long a command may take to end when its worker stops, and how long the worker then waits for a server to accept
/// its results.
pub(super) const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);
/// How long a command's output is passed on after the command has ended. It may have no reader, and processes that the
/// command started may keep it open forever.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);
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
        let query = SavedQuery { token: Some(self.work.token), name: StepName::parse("none").ok() };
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
            drop(self.client.start(self.work.work_id.clone(), self.work.token).await);
            pending::<()>().await;
        };
        let ended = tokio::select! {
            biased;
            why = self.lease.lost() => Err(Some(why)),
            () = last_moment(self.stop_by.clone()) => Err(None),
            posted = endpoint.post(request, &self.options.secrets) => Ok(posted),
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
        let mut child = match self.start(program, arguments, &dir) {
            Ok(child) => child,
            Err(error) => return self.release(LocalFailure::of_start(&error), true).await,
        };
        let streams = StdioTasks::of(
            &mut child,
            self.work.payload.clone(),
            &self.outputs,
            &self.options.secrets,
            self.logs.as_ref().map(|logs| logs.begin(&self.work, &self.options.secrets)),
        );
        let say_so = async {
            // A heartbeat says the same, so a lost `start` does no harm.
            drop(self.client.start(self.work.work_id.clone(), self.work.token).await);
            let output = || self.options.secrets.masked(&streams.output());
            live_output::report(&self.client, &self.work, &self.lease, output).await;
        };
        let ended = tokio::select! {
            biased;
            why = self.lease.lost() => Err(Some(why)),
            () = last_moment(self.stop_by.clone()) => Err(None),
            status = child.ended() => Ok(status),
            () = dir.ended() => Err(Some(Lost::Taken)),
            () = self.announce_drain(&dir) => unreachable!("it never returns"),
            () = say_so => unreachable!("it never returns"),
        };
        match ended {
            Ok(Ok(status)) => self.on_end(status, streams, arguments).await,
            Ok(Err(error)) => {
                let error = format!("can't wait for the command: {error}");
                self.settle(Settlement::fail(error), None, SETTLE_TIMEOUT).await;
                HostHealthVerdict::Nothing
            }
            Err(why) => {
                child.end(if why.is_some() { LOST_GRACE } else { SHUTDOWN_GRACE }).await;
                if dir.is_released() {
                    self.observe(&self.released());
                    return HostHealthVerdict::Worked { next: None };
                }
                self.on_stopped(why, false).await
            }
        }
    }

    /// Tells the command's steps whether the worker drains, unless the job must not start twice. Never returns.
    async fn announce_drain(&self, dir: &AttemptDir) {
        let (mut is_draining, mut announced) = (self.is_draining.clone(), false);
        while self.work.max_attempts != 1
            && is_draining.wait_for(|it| *it != announced).await.is_ok()
        {
            announced = !announced;
            dir.set_draining(announced);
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
        let query = SavedQuery { token: Some(self.work.token), name: None };
        if why == Some(Lost::Taken)
            && let Ok(Err(refusal)) =
                timeout(ENDED_AS_TIMEOUT, self.client.saved(&self.work.work_id, &query)).await
            && let Some(event) = self.own_end(&refusal)
        {
            self.observe(&event);
            return HostHealthVerdict::Worked { next: None };
        }
        if let Some(why) = why {
            self.observe(&WorkerEvent::LeaseLost { work: Arc::clone(&self.work), why });
        } else {
            let why = "the worker is stopping".to_owned();
            let release = Settlement::Release { delay: Duration::ZERO, why, is_unstarted };
            self.settle(release, None, SHUTDOWN_GRACE).await;
        }
        HostHealthVerdict::Nothing
    }

    fn start(
        &self,
        program: &OsStr,
        arguments: &[OsString],
        dir: &AttemptDir,
    ) -> Result<Child, StartError> {
        let work = &self.work;
        let mut variables = self.options.servers.clone();
        variables.extend([
            ("QUEUE_WORK_ID", work.work_id.to_string()),
            ("QUEUE_TOKEN", work.token.0.to_string()),
            ("QUEUE_ATTEMPT", work.attempt.to_string()),
            ("QUEUE_NAME", work.queue.to_string()),
            ("QUEUE_WORK_TYPE", work.work_type.to_string()),
            ("QUEUE_SHARE", work.share.as_ref().map(ToString::to_string).unwrap_or_default()),
            ("QUEUE_WORKER", self.options.worker.to_string()),
        ]);
        variables.extend(dir.variables(false));
        Child::start(program, arguments, &variables, StdioMode::Pipes)
    }

    async fn on_end(
        &self,
        status: ExitStatus,
        streams: StdioTasks,
        arguments: &[OsString],
    ) -> HostHealthVerdict {
        let both = Arc::clone(&streams.both);
        let (found, output, stderr) = streams.end().await;
        let log = both.lock().expect("nothing panics while it is locked").end();
        let [output, stderr, log] =
            [output, stderr, log].map(|text| self.options.secrets.masked(&text));
        let payload = self.work.payload.get();
        let local_failure = LocalFailure::of_end(status, &stderr, arguments, payload);
        if let Some(local_failure) = local_failure
            && self.record.may_be_local(&self.work.work_id)
        {
            return self.release(local_failure, false).await;
        }
        self.record.note_work();
        // The error has only stderr, or else stdout.
        if !(status.success() || output.is_empty() || stderr.is_empty()) {
            let remark = Diagnostics::of_log(&log);
            drop(timeout(OUTPUT_TIMEOUT, remark.leave(&self.client, &self.work)).await);
        }
        self.settle_and_claim(Settlement::of(status, found, [&output, &stderr, &log])).await
    }

    /// Reports the outcome of work that was done, and claims the worker's next job if the worker allows that.
    async fn settle_and_claim(&self, settlement: Settlement) -> HostHealthVerdict {
        let queues = self.breaker.lock().claim_limits(Instant::now()).queues;
        let claim = self
            .next_session
            .borrow()
            .zip(queues)
            .map(|(session, queues)| ClaimRequest { queues, ..self.options.claim(session) });
        HostHealthVerdict::Worked { next: self.settle(settlement, claim, SETTLE_TIMEOUT).await }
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
        self.settle(release, None, SETTLE_TIMEOUT).await;
        HostHealthVerdict::LocalFailure(local_failure)
    }

    /// Reports a result to the servers, repeatedly while that may help. This doesn't depend on the job's lease: the
    /// command has ended, and the servers refuse its token if another worker has the job. With a claim, returns the
    /// worker's next job, if there is one.
    async fn settle(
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
            () = last_moment(self.settle_by.clone()) => None,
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

/// The tasks that write a command's stdin and read its output.
struct StdioTasks {
    feed: JoinHandle<()>,
    stdout: OutputStream<Tee<StdoutCapture>>,
    stderr: OutputStream<Tee<OutputTail>>,
    both: Arc<Mutex<OutputTail>>,
}

impl StdioTasks {
    fn of(
        child: &mut Child,
        payload: Box<RawValue>,
        outputs: &SharedStdoutStderr,
        secrets: &Secrets,
        logs: Option<[LogSource; 2]>,
    ) -> Self {
        let [stdout_log, stderr_log] = logs.map_or([None, None], |logs| logs.map(Some));
        let (mut stdin, stdout, stderr) = child.pipes().expect("they were asked for");
        let both = Arc::new(Mutex::new(output::tail()));
        let (printed, tail) = (StdoutCapture::new(), output::tail());
        Self {
            // Ignores errors, because a command may leave its payload unread.
            feed: tokio::spawn(async move {
                drop(stdin.write_all(payload.get().as_bytes()).await);
            }),
            stdout: OutputStream::pass(
                stdout,
                &outputs.stdout,
                Tee { inspector: printed, both: both.clone(), log: stdout_log },
                secrets.mask(),
            ),
            stderr: OutputStream::pass(
                stderr,
                &outputs.stderr,
                Tee { inspector: tail, both: both.clone(), log: stderr_log },
                secrets.mask(),
            ),
            both,
        }
    }

    /// The end of stdout and stderr together, as printed so far.
    fn output(&self) -> String {
        self.both.lock().expect("nothing panics while it is locked").end()
    }

    /// The result in the command's stdout, and the ends of its stdout and its stderr.
    async fn end(self) -> (ScanResult, String, String) {
        let Self { feed, stdout, stderr, .. } = self;
        feed.abort();
        let printed = stdout.taken(|it| (it.inspector.found(), it.inspector.tail.end()));
        let ((found, output), stderr) =
            tokio::join!(printed, stderr.taken(|it| it.inspector.end()));
        (found, output, stderr)
    }
}

/// An output stream that is both passed on and inspected.
struct OutputStream<L> {
    passing: JoinHandle<()>,
    inspector: Arc<Mutex<L>>,
    /// Dropping this ends the passing on.
    goes_on: watch::Sender<()>,
}

impl<L: Inspector + Send + 'static> OutputStream<L> {
    fn pass(
        from: impl AsyncRead + Send + Unpin + 'static,
        to: &SharedWriter<impl AsyncWrite + Send + Unpin + 'static>,
        inspector: L,
        mask: StreamMasker,
    ) -> Self {
        let inspector = Arc::new(Mutex::new(inspector));
        let (looking, to) = (Arc::clone(&inspector), Arc::clone(to));
        let (goes_on, over) = watch::channel(());
        let passing =
            tokio::spawn(async move { output::pass(from, to, &looking, mask, over).await });
        Self { passing, inspector, goes_on }
    }

    /// Waits for the stream's end, and returns what `take` reads from the inspected output. Stops waiting if the stream
    /// is held open or its copy isn't read for too long.
    async fn taken<T>(self, take: impl FnOnce(&mut L) -> T) -> T {
        let Self { mut passing, inspector, goes_on } = self;
        if timeout(OUTPUT_TIMEOUT, &mut passing).await.is_err() {
            drop(goes_on);
            // The stream then ends at once, unless processes that the command started keep printing.
            drop(timeout(OUTPUT_TIMEOUT, &mut passing).await);
        }
        passing.abort();
        take(&mut inspector.lock().expect("nothing panics while it is locked"))
    }
}
