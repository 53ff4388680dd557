//! `queue run`: runs a command as a job.
//!
//! ```text
//!   a server? ── no ──▶ embed one
//!       │ yes                │
//!       └──────┬─────────────┘
//!            add ─▶ claim ─▶ start ─▶ command ∥ heartbeats ∥ signals ─▶ complete / fail ─▶ its status
//! ```

use std::{ffi::OsString, io, path::PathBuf, time::Duration};

use clap::Args;
use quorate_client::{
    Answer, Client, ClientError, Options, fresh_job_id, known_hosts_variable, resolve_names,
};
use serde_json::{
    json,
    value::{RawValue, to_raw_value},
};
use state::{JobId, QueueName, WorkType, WorkerId};
use tokio::time::{Instant, sleep, timeout};
use ulid::Ulid;
use wire::{
    AddRequest, ClaimRequest, CompleteRequest, ERROR_BYTES_MAX, FailRequest, GrantedWork,
    ReleaseRequest, RestartRequest, StartRequest, Work,
};

use super::{
    child::{self, exit_of},
    lease::{self, LeaseDeadline, LeaseEndReason},
};
use crate::{
    cli::{
        base::{Exit, Failure, signals::Signals},
        input,
        output::report::{for_people, print_stderr},
        server::embedded::EmbeddedServer,
        session::{self, Credentials},
    },
    config::{self, ClientConfig, ProcessEnvironment},
    worker::{
        AttemptDir, Child, Marker, OrphanReaper, STDIN_VARIABLE, Secrets, file_id, find,
        script::{AbortKind, LocalState, ScriptEnd, ScriptJob, WorkflowRun},
    },
};

/// How quickly a server has to respond to be used: at the default address, and at one that the user named.
const PROBE: Duration = Duration::from_millis(500);
const PROBE_OF_NAMED: Duration = Duration::from_secs(3);
/// How long claiming the new job may take, including an election.
const CLAIM_WAIT: Duration = Duration::from_secs(10);
/// How long a command may take to end after SIGTERM, before it is killed.
const GRACE: Duration = Duration::from_secs(5);
/// The same for a workflow that has ended. A shell that traps SIGTERM waits for its call, which doesn't return.
const WORKFLOW_GRACE: Duration = Duration::from_millis(800);
/// The pause between two attempts to report the result; within each, the client has tried every server.
const SETTLE_PAUSE: Duration = Duration::from_millis(500);
/// Time limit for cancelling the job, and for deleting its queue, at the end.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(1);

const EXAMPLES: &str = "\
Examples:
  queue run -- make test
  queue run --addr http://n1:8770 -- ./nightly.sh

The command gets QUEUE_ADDR, QUEUE_WORK_ID, QUEUE_TOKEN and QUEUE_ATTEMPT in its
environment. The exit code is the command's (128 plus the signal's number if a signal
ended it, 127 if it wasn't found), 4 if the job was cancelled or its lease lost,
130 after Ctrl-C.

A script can use `queue step` and the other commands of workflows. Its waits block instead of
releasing the job.";

/// Run a command as a job and exit with its status.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct RunArgs {
    /// Type of the job.
    #[arg(long = "type", value_name = "TYPE", default_value = "run", value_parser = WorkType::parse)]
    work_type: WorkType,
    /// Keep the command running this long if no server responds.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = config::duration)]
    lease: Duration,
    /// Always start an embedded server, and keep its data in this directory [default: a folder that is removed at
    /// the end].
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The command and its arguments.
    #[arg(last = true, required = true, value_name = "CMD")]
    command: Vec<OsString>,
    /// What to mask in the job's payload and error.
    #[arg(skip)]
    secrets: Secrets,
}

impl RunArgs {
    pub(crate) fn run(
        mut self,
        config: &ClientConfig,
        access: &Credentials,
        environment: &ProcessEnvironment,
    ) -> Result<Exit, Failure> {
        self.secrets = Secrets::default().with_environment(&environment.variables);
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        let no_threads =
            |error: io::Error| Failure::new(Exit::FAILED, "threads", error.to_string());
        runtime.map_err(no_threads)?.block_on(self.find_server_and_run(config, access, environment))
    }

    async fn find_server_and_run(
        self,
        config: &ClientConfig,
        access: &Credentials,
        environment: &ProcessEnvironment,
    ) -> Result<Exit, Failure> {
        let mut signals = Signals::new()?;
        // Check this before adding a job that can't run.
        if let Some(program) = self.command.first() {
            find(program).map_err(|error| child::cannot_start(&error))?;
        }
        let orphans = OrphanReaper::new()
            .map_err(|error| Failure::new(Exit::FAILED, "signals", error.to_string()))?;
        tokio::spawn(orphans.collect());
        let without_token = Credentials { access_token: None, ..access.clone() };
        let within = if config.is_addressed { PROBE_OF_NAMED } else { PROBE };
        let probe =
            |credentials| session::client(&config.addresses, within, Duration::ZERO, credentials);
        let (plain, pinned) = (probe(&without_token)?, probe(access)?);
        // At an `https://` address, only the token's pin may vouch for the server.
        let has_pin = access.access_token.as_ref().is_some_and(|token| token.pin().is_some());
        if self.data_dir.is_none() {
            // A slow resolver must not look like a missing server.
            let urls: Vec<_> = config.addresses.iter().filter_map(|url| url.parse().ok()).collect();
            tokio::select! {
                biased;
                _ = resolve_names(&urls, config.timeout) => {}
                () = signals.next() => return Err(interrupted("interrupted")),
            }
        }
        if self.data_dir.is_none()
            && (plain.health().await.is_ok() || (has_pin && pinned.health().await.is_ok()))
        {
            let client = session::client(
                &config.addresses,
                config.timeout,
                Options::DEFAULT_PATIENCE,
                access,
            )?;
            return self
                .run_as_job(&client, session::for_commands(config, access), &mut signals)
                .await;
        }
        if config.is_addressed && self.data_dir.is_none() {
            let addresses = access.with_scheme(&config.addresses.join(", "));
            print_stderr(&format!("no server answers at {addresses}: starting a temporary one\n"));
        }
        let embedded = EmbeddedServer::start(self.data_dir.as_deref(), environment).await?;
        let address = embedded.address.clone();
        let client = session::client(
            std::slice::from_ref(&address),
            config.timeout,
            Options::DEFAULT_PATIENCE,
            &Credentials::default(),
        )?;
        let mut servers = vec![("QUEUE_ADDR", address)];
        if access.access_token.is_some() {
            // With the token of another cluster, the command's steps wouldn't trust this server.
            let names = ["QUEUE_ACCESS_TOKEN", "QUEUE_ACCESS_TOKEN_FILE", "QUEUE_CLUSTER_KEY_FILE"];
            servers.extend(names.map(|name| (name, String::new())));
        }
        let ended = tokio::select! {
            biased;
            ended = self.run_as_job(&client, servers, &mut signals) => ended,
            reason = embedded.failed() => {
                Err(Failure::new(Exit::FAILED, "replica_failed", format!("the temporary server failed: {reason}")))
            }
        };
        let stopped = embedded.stop().await;
        ended.and_then(|exit| stopped.map(|()| exit))
    }

    /// Runs the command as a job in a queue that no other worker knows, then deletes the queue.
    async fn run_as_job(
        self,
        client: &Client,
        servers: Vec<(&'static str, String)>,
        signals: &mut Signals,
    ) -> Result<Exit, Failure> {
        let queue = format!("run.{}", Ulid::generate());
        let queue = QueueName::parse(&queue).expect("a ULID is 26 letters and digits");
        let ended = self.run_in(&queue, client, servers, signals).await;
        // The job itself is kept as long as any other. A leftover queue does no harm.
        drop(timeout(CLEAN_UP_TIMEOUT, client.delete_queue(&queue)).await);
        ended
    }

    async fn run_in(
        self,
        queue: &QueueName,
        client: &Client,
        servers: Vec<(&'static str, String)>,
        signals: &mut Signals,
    ) -> Result<Exit, Failure> {
        let worker = worker_of_this_process();
        let id = fresh_job_id();
        let mut restarts = 0_u64;
        loop {
            let claim = async {
                if restarts == 0 {
                    self.add(&id, queue, client).await?;
                }
                claim(&id, queue, client, &worker).await
            };
            let claimed = tokio::select! {
                biased;
                claimed = claim => claimed,
                () = signals.next() => Err(interrupted("interrupted")),
            };
            let claimed = match claimed {
                Ok(claimed) => claimed,
                Err(failure) => {
                    // No other process should run it, and this one may have claimed it after all.
                    drop(timeout(CLEAN_UP_TIMEOUT, client.cancel(id)).await);
                    return Err(failure);
                }
            };

            let mut variables = servers.clone();
            variables.push(("QUEUE_RESTARTS", restarts.to_string()));
            match self.run_once(client, &worker, claimed, variables, signals).await? {
                RunEnd::Exit(exit) => return Ok(exit),
                RunEnd::Restart => restarts += 1,
            }
        }
    }

    /// Runs the command until it ends or restarts its job.
    async fn run_once(
        &self,
        client: &Client,
        worker: &WorkerId,
        (work, mut term): (GrantedWork, LeaseDeadline),
        mut variables: Vec<(&'static str, String)>,
        signals: &mut Signals,
    ) -> Result<RunEnd, Failure> {
        let started = Instant::now();
        let dir = AttemptDir::new(work.token);
        variables.extend(dir.variables(true));
        variables.extend([
            ("QUEUE_WORK_ID", work.work_id.to_string()),
            ("QUEUE_TOKEN", work.token.0.to_string()),
            ("QUEUE_ATTEMPT", work.attempt.to_string()),
            (STDIN_VARIABLE, file_id(io::stdin()).unwrap_or_default()),
            known_hosts_variable(),
        ]);
        let secrets = &self.secrets;
        let job = RunningJob { client, work: &work, secrets, started, settle_until: started };
        let mut running = match child::start(&self.command, &variables) {
            Ok(running) => running,
            Err(failure) => {
                job.fail(&failure.render(false)).await?;
                return Err(failure);
            }
        };

        let script = ScriptJob {
            client,
            id: work.work_id.clone(),
            token: work.token,
            local: LocalState { dir: Some(dir.shared()), depth: 0 },
            warn: |_| (),
        };
        let script_end =
            WorkflowRun(&script).ended(&mut running, dir.announced(&[Marker::StopRequested]));
        let ended = tokio::select! {
            biased;
            () = dir.announced(&[Marker::Ended]) => StopReason::Stopped,
            end = script_end => StopReason::Command(Box::new(end)),
            ended = hold(client, worker, &work, &mut term) => StopReason::Lease(ended),
            () = signals.next() => StopReason::Signal,
        };
        match ended {
            StopReason::Command(end) => {
                let end = *end;
                let job = RunningJob { settle_until: term.until(), ..job };
                let settle = async {
                    if end.as_ref().is_ok_and(ScriptEnd::is_workflow) {
                        end_workflow(&script, running).await;
                    }
                    job.report_result(end).await
                };
                tokio::select! {
                    biased;
                    ended = Box::pin(settle) => ended,
                    () = signals.next() => {
                        let id = &work.work_id;
                        Err(interrupted(&format!("interrupted while reporting the result of job {id}")))
                    }
                }
            }
            StopReason::Stopped => {
                running.end(WORKFLOW_GRACE).await;
                // No worker would resume it.
                drop(timeout(CLEAN_UP_TIMEOUT, client.cancel(work.work_id.clone())).await);
                Box::pin(job.confirm_stop()).await;
                let message = format!("the servers have stopped job {}", work.work_id);
                Err(Failure::new(Exit::CONFLICT, "stopped", message))
            }
            StopReason::Lease(ended) => {
                running.end(GRACE).await;
                if ended == LeaseEndReason::Cancelled {
                    Box::pin(job.confirm_stop()).await;
                }
                let message =
                    format!("job {} {}; its command was stopped", work.work_id, ended.reason());
                Err(Failure::new(Exit::CONFLICT, "lost_lease", message))
            }
            StopReason::Signal => {
                // The command may clean up for longer than its lease.
                let keep = async {
                    lease::keep(client, worker, &work, &mut term).await;
                    std::future::pending::<()>().await;
                };
                tokio::select! {
                    () = running.end(GRACE) => {}
                    () = keep => {}
                }
                job.fail("interrupted").await?;
                job.print_note("failed", "interrupted");
                Ok(RunEnd::Exit(Exit::INTERRUPTED))
            }
        }
    }

    async fn add(&self, id: &JobId, queue: &QueueName, client: &Client) -> Result<(), Failure> {
        let words: Vec<_> =
            self.command.iter().map(|word| self.secrets.masked(&word.to_string_lossy())).collect();
        let payload = to_raw_value(&json!({ "command": words }));
        client
            .add(AddRequest {
                work_id: Some(id.clone()),
                payload: payload.ok(),
                queue: Some(queue.clone()),
                work_type: Some(self.work_type.clone()),
                lease_ms: Some(input::milliseconds(self.lease)),
                // It runs only here, so no other worker could retry it.
                max_attempts: Some(1),
                ..AddRequest::default()
            })
            .await?;
        Ok(())
    }
}

async fn claim(
    id: &JobId,
    queue: &QueueName,
    client: &Client,
    worker: &WorkerId,
) -> Result<(GrantedWork, LeaseDeadline), Failure> {
    let requested_at = Instant::now();
    let claim = ClaimRequest {
        queues: vec![queue.clone()],
        wait_ms: Some(input::milliseconds(CLAIM_WAIT)),
        ..ClaimRequest::new(worker.clone())
    };
    match client.claim(claim).await?.value.work {
        Some(Work::Granted(work)) => {
            let term = LeaseDeadline::from(requested_at, work.lease_expires_in_ms);
            Ok((*work, term))
        }
        Some(Work::Lost(_)) | None => {
            let message = format!("job {id} could not be claimed");
            Err(Failure::new(Exit::CONFLICT, "not_claimed", message))
        }
    }
}

/// Stops the remaining processes of a workflow, and saves what a shortage has left unsaved.
async fn end_workflow(script: &ScriptJob<'_>, running: Child) {
    script.local.set(Marker::Ended, true);
    running.end(WORKFLOW_GRACE).await;
    drop(timeout(CLEAN_UP_TIMEOUT, WorkflowRun(script).flush()).await);
}

/// How one run of the command has ended.
enum RunEnd {
    Exit(Exit),
    Restart,
}

/// The reason why the command stopped running.
enum StopReason {
    Command(Box<io::Result<ScriptEnd>>),
    /// The servers have refused a step or a wait, and ended the attempt.
    Stopped,
    Lease(LeaseEndReason),
    Signal,
}

/// Reports that the job runs, and extends its lease until it ends.
async fn hold(
    client: &Client,
    worker: &WorkerId,
    work: &GrantedWork,
    term: &mut LeaseDeadline,
) -> LeaseEndReason {
    let say_so = async {
        // A heartbeat reports the same, so a lost `start` does no harm.
        drop(client.start(&StartRequest::new(work.work_id.clone(), work.token)).await);
        std::future::pending().await
    };
    tokio::select! {
        ended = lease::keep(client, worker, work, term) => ended,
        never = say_so => never,
    }
}

fn interrupted(message: &str) -> Failure {
    Failure::new(Exit::INTERRUPTED, "interrupted", message)
}

fn worker_of_this_process() -> WorkerId {
    let name = format!("run-{}-{}", std::process::id(), Ulid::generate());
    WorkerId::parse(&name).expect("digits, a ULID and dashes are a worker's name")
}

/// The job while its command runs.
struct RunningJob<'a> {
    client: &'a Client,
    work: &'a GrantedWork,
    secrets: &'a Secrets,
    started: Instant,
    /// When to stop trying to report the result.
    settle_until: Instant,
}

impl RunningJob<'_> {
    /// Reports how the command ended.
    async fn report_result(&self, end: io::Result<ScriptEnd>) -> Result<RunEnd, Failure> {
        let ScriptEnd { status, mut calls } = match end {
            Ok(end) => end,
            Err(error) => {
                let message = format!("cannot wait for the command: {error}");
                self.fail(&message).await?;
                return Err(Failure::new(Exit::FAILED, "command", message));
            }
        };
        if !calls.is_aborted()
            && let Some((state,)) = calls.restart.take()
        {
            return self.restart(state).await;
        }

        // A killed script keeps its own status.
        let abort = calls.abort.take().filter(|abort| {
            abort.kind != AbortKind::Killed || status.is_none_or(|status| status.success())
        });
        let (exit, error) = match (abort, status) {
            (Some(abort), _) if abort.kind == AbortKind::Misuse => (Exit::USAGE, Some(abort.error)),
            (Some(abort), _) => (Exit::FAILED, Some(abort.error)),
            (None, None) => (Exit::FAILED, Some("a call has stopped the script".to_owned())),
            (None, Some(status)) if !status.success() => {
                (exit_of(status), Some(format!("the command ended with {status}")))
            }
            (None, Some(_)) => match calls.unawaited_error() {
                Some(error) => {
                    print_stderr(&format!("error: {error}\n"));
                    (Exit::FAILED, Some(error))
                }
                None => (Exit::OK, None),
            },
        };
        if let Some(error) = error {
            self.fail(&error).await?;
            self.print_note("failed", &format!("exit {}", exit.0));
            return Ok(RunEnd::Exit(exit));
        }

        let request = CompleteRequest {
            work_id: self.work.work_id.clone(),
            token: self.work.token,
            result: to_raw_value(&json!({ "exit_code": exit.0 })).ok(),
            result_omitted: None,
            then: vec![],
        };
        self.report(async || self.client.complete(&request).await).await?;
        self.print_note("completed", &format!("exit {}", exit.0));
        Ok(RunEnd::Exit(exit))
    }

    async fn restart(&self, value: Box<RawValue>) -> Result<RunEnd, Failure> {
        let request =
            RestartRequest { work_id: self.work.work_id.clone(), token: self.work.token, value };
        if let Err(failure) = self.report(async || self.client.restart(&request).await).await {
            // Otherwise the job would stay in its queue until its lease ends.
            drop(timeout(CLEAN_UP_TIMEOUT, self.fail(failure.message())).await);
            return Err(failure);
        }
        Ok(RunEnd::Restart)
    }

    async fn fail(&self, error: &str) -> Result<(), Failure> {
        let error = self.secrets.masked(error);
        let error: String = error.trim_end().chars().take(ERROR_BYTES_MAX / 4).collect();
        let request = FailRequest {
            retry: Some(false),
            ..FailRequest::new(self.work.work_id.clone(), self.work.token, Some(error))
        };
        self.report(async || self.client.fail(&request).await).await
    }

    /// Reports that the command of a cancelled job has ended, so that the job's dependents needn't wait for the lease's end.
    async fn confirm_stop(&self) {
        let request = ReleaseRequest::new(self.work.work_id.clone(), self.work.token);
        drop(timeout(CLEAN_UP_TIMEOUT, self.client.release(&request)).await);
    }

    /// Reports the result to the server; retries while that may help and the lease may still be valid.
    async fn report<T>(
        &self,
        call: impl AsyncFn() -> Result<Answer<T>, ClientError>,
    ) -> Result<(), Failure> {
        let id = &self.work.work_id;
        let mut failure: Option<Failure> = None;
        loop {
            let error = match call().await {
                Ok(_) => return Ok(()),
                Err(error) if error.may_still_get_response() => error,
                Err(error) => return Err(error.into()),
            };
            let is_first = failure.is_none();
            // If an earlier attempt may have been applied, the outcome stays unknown, even if later ones reach
            // no server.
            let unknown = failure.take().filter(Failure::is_unknown);
            let latest = unknown.unwrap_or_else(|| {
                Failure::from(error)
                    .map_message(|error| format!("can't report the result of job {id}: {error}"))
            });
            if Instant::now() >= self.settle_until {
                return Err(latest);
            }
            if is_first {
                let error = latest.render(false);
                print_stderr(&format!("{error}trying again until its lease ends\n"));
            }
            failure = Some(latest);
            sleep(SETTLE_PAUSE).await;
        }
    }

    /// Prints a line to stderr, because stdout belongs to the command.
    fn print_note(&self, how: &str, detail: &str) {
        let took_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let GrantedWork { work_id, attempt, .. } = self.work;
        let took = for_people(took_ms);
        print_stderr(&format!("job {work_id} {how} in {took} (attempt {attempt}, {detail})\n"));
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use crate::cli::args::{Cli, Command};

    #[test]
    fn everything_after_the_dashes_is_the_command() {
        let words = ["queue", "run", "--lease", "5s", "--", "make", "-o", "x", "--addr", "y"];
        let cli = Cli::try_parse_from(words).unwrap();
        let Command::Run(args) = cli.command else { panic!("it is a run") };
        assert_eq!(args.command, ["make", "-o", "x", "--addr", "y"]);
        assert!(cli.global.settings.flags.is_empty());
        assert!(Cli::try_parse_from(["queue", "run"]).is_err());
        assert!(Cli::try_parse_from(["queue", "run", "make"]).is_err(), "the dashes are needed");
    }
}
