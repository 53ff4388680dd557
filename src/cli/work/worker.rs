//! `queue worker`: runs a command for each job, or posts each job to a URL.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io,
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use clap::Args;
use quorate_client::Client;
use state::{QueueName, WorkType, WorkerId};
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};
use wire::{Resource, Worker};

use super::{
    child,
    event_printer::EventPrinter,
    gossiping::{GossipArgs, WorkerGossip},
    liveness::LivenessFile,
    names::generated_name,
    post::PostArgs,
};
use crate::{
    cli::{
        base::{Exit, Failure, signals::Signals},
        input::{self, needs, tag},
        output::report::for_people,
        session::{self, Session},
    },
    config::{self, ClientConfig, ProcessEnvironment},
    worker::{
        CommandWorker, JobHandler, OrphanReaper, Secrets, ShutdownMode, WorkerError, WorkerOptions,
        find,
    },
};

/// How long a server may take to say whether an earlier worker had this name.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for the last messages to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

const EXAMPLES: &str = "\
Examples:
  queue worker -- ./convert.sh
  queue worker urgent default --concurrency 4 --worker gpu-7 -- python3 train.py
  queue worker mail --concurrency 16 --post https://example.org/jobs --post-secret-file webhook.key

The command gets the payload on stdin, and QUEUE_ADDR, QUEUE_WORK_ID, QUEUE_TOKEN, QUEUE_ATTEMPT,
QUEUE_NAME (the queue), QUEUE_WORK_TYPE, QUEUE_SHARE and QUEUE_WORKER in its environment.
The job's result is the command's stdout if that is JSON, or else its last line that is JSON. An
exit status other than 0 fails the attempt, with the end of stderr as the error. If the job is
cancelled or its lease lost, the command and its child processes are stopped. If this machine
can't run a job, another worker gets it, and the attempt isn't counted.
The servers keep the command's stdout and stderr: see `queue logs`.
A long computation can resume from a `queue checkpoint`. A script can also be a workflow: see
`queue step`, `sleep`, `receive`, `gather`, `changed` and `continue-as-new`, which counts up
QUEUE_RESTARTS.

With --post, the URL gets each job as JSON. A status of 2xx completes the job, with a JSON body as
its result. 429 or 503 with Retry-After delays the job for that long and pauses its share. 410 and
422 fail it permanently. While the URL is unreachable or responds with a status of --post-breaker,
jobs are released without using an attempt, and requests are throttled. Such a status uses an
attempt if other jobs succeed, or after 15 minutes. Any other response fails the attempt.

After SIGTERM or Ctrl-C, the worker takes no new jobs and finishes the running ones; a second
signal releases them, or fails those with only one attempt. Exit codes: 0 after a signal, 4 if a
newer worker took over the name, 6 if its access token is refused, 127 if the command doesn't exist,
126 if it can't be executed.";

/// Run a command or call a URL for each job, until stopped.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct WorkerArgs {
    /// Claim from these queues, in strict order [default: all queues, highest
    /// priority first].
    #[arg(value_name = "QUEUE", value_parser = QueueName::parse)]
    queues: Vec<QueueName>,
    /// The queues as a flag, as in other commands.
    #[arg(long = "queue", value_name = "QUEUE", value_parser = QueueName::parse, hide = true,
          conflicts_with = "queues")]
    named_queues: Vec<QueueName>,
    /// Name of the worker. A newer worker of the same name takes over [default: the host's name, the process id
    /// and a random part].
    #[arg(long, value_name = "NAME", env = "QUEUE_WORKER", value_parser = WorkerId::parse)]
    worker: Option<WorkerId>,
    /// Run this many jobs at once, 1 to 1000.
    #[arg(long, visible_alias = "concurrency", value_name = "N", default_value = "1", value_parser = clap::value_parser!(u16).range(1..=1000))]
    slots: u16,
    /// Exit once no job is ready and none is running.
    #[arg(long)]
    burst: bool,
    /// Claim only jobs of this type; may be repeated.
    #[arg(long = "type", value_name = "TYPE", value_parser = WorkType::parse)]
    work_types: Vec<WorkType>,
    /// Lease each job for this long; heartbeats extend the lease while the command runs [default: each
    /// job's own lease; 2 minutes while the servers would notice this worker's death at once].
    #[arg(long, value_name = "DURATION", value_parser = config::duration)]
    lease: Option<Duration>,
    /// Wait this long for running jobs to finish after SIGTERM.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = config::duration)]
    drain: Duration,
    /// Add a label, shown by `queue workers`; may be repeated.
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = tag)]
    labels: Vec<(String, String)>,
    /// Declare the total resources for the worker's jobs, such as `cores=8,gpu=a100`. `cores` and `memory_mb` are
    /// measured if you give no value.
    #[arg(long, value_name = "NAME=VALUE,…", value_delimiter = ',', value_parser = needs::has)]
    capacity: Vec<(String, Resource)>,
    /// Set the rank, from 0 to 100; when several workers wait, the highest rank gets a job first [default: 0].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(0..=100))]
    rank: Option<u8>,
    /// Don't send the commands' stdout and stderr to the servers. `queue logs` then shows only their last 2 KiB.
    #[arg(long)]
    no_logs: bool,
    /// Has no effect, because every script may be a workflow.
    #[arg(long = "workflow", hide = true, conflicts_with = "post")]
    _workflow: bool,
    /// Touch this file every second, for a liveness probe. That stops if the worker's process hangs, but not if the servers do.
    #[arg(long, value_name = "PATH")]
    liveness_file: Option<PathBuf>,
    #[command(flatten)]
    post: PostArgs,
    #[command(flatten)]
    gossip: GossipArgs,
    /// The command and its arguments.
    #[arg(last = true, required_unless_present = "post", value_name = "CMD")]
    command: Vec<OsString>,
}

impl WorkerArgs {
    pub(crate) fn run(
        self,
        config: &ClientConfig,
        session: &Session,
        environment: &ProcessEnvironment,
    ) -> Result<Exit, Failure> {
        let no_threads =
            |error: io::Error| Failure::new(Exit::FAILED, "threads", error.to_string());
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let runtime = runtime.map_err(no_threads)?;
        let ended = runtime.block_on(self.work(config, session, environment));
        // A child process may keep a stream open; reading it must not keep this process alive.
        runtime.shutdown_background();
        ended
    }

    async fn work(
        self,
        config: &ClientConfig,
        session: &Session,
        environment: &ProcessEnvironment,
    ) -> Result<Exit, Failure> {
        let mut signals = Signals::new()?;
        if let Some(program) = self.command.first() {
            find(program).map_err(|error| child::cannot_start(&error))?;
        }
        let mut liveness = LivenessFile::new(self.liveness_file.clone())?;
        let orphans = OrphanReaper::new()
            .map_err(|error| Failure::new(Exit::FAILED, "signals", error.to_string()))?;
        tokio::spawn(orphans.collect());
        let (gossip, is_named) = (self.gossip.clone(), self.worker.is_some());
        let mut options = self.options(config, session, environment)?;
        let (printer, is_flushed) = EventPrinter::start(&options.handler);
        let client = session.client.clone().on_warning(printer.warner());
        if is_named && let Some(earlier) = predecessor(&client, &options.worker).await {
            // This worker is the newer one, even if the clocks of two machines disagree.
            options.session = options.session.max(earlier.session.unwrap_or(0).saturating_add(1));
            printer.print(takeover_warning(&earlier));
        }
        let addresses = session.credentials.with_scheme(&config.addresses.join(","));
        let (worker, started) = (options.worker.clone(), startup_line(&options, &addresses));
        let (labels, slots) = (options.labels.clone(), options.slots);
        let (watching, is_watched) = watch::channel(false);
        let command_worker =
            CommandWorker::new(client.clone(), options, Arc::new(printer.clone()), is_watched);
        let sessions = command_worker.session();
        let gossiping = WorkerGossip::start(
            &gossip,
            client.clone(),
            &worker,
            sessions,
            labels,
            watching,
            printer.clone(),
        )?;
        printer.print(started);
        let (order, orders) = mpsc::channel(2);
        let mut is_draining = false;
        let mut command_worker =
            Box::pin(client.announcing(worker.clone(), slots, command_worker.run(orders)));
        let ended = loop {
            tokio::select! {
                biased;
                ended = &mut command_worker => break ended,
                () = liveness.touch_when_due() => {}
                () = signals.next() => {
                    let (mode, what) = if is_draining {
                        (ShutdownMode::Stop, "requeueing the running jobs\n")
                    } else {
                        (ShutdownMode::Drain, "taking no new jobs; a second signal stops the running ones\n")
                    };
                    is_draining = true;
                    // A third signal has no further effect.
                    if order.try_send(mode).is_ok() {
                        printer.print(what.to_owned());
                    }
                }
            }
        };
        if let Some(gossiping) = gossiping {
            gossiping.end().await;
        }
        drop(printer);
        drop(timeout(FLUSH_TIMEOUT, is_flushed).await);
        match ended {
            Ok(()) => Ok(Exit::OK),
            Err(WorkerError::Superseded(error)) => Err(Failure::from(error).map_message(|error| {
                format!("another worker has taken over as {worker}: {error}")
            })),
            Err(WorkerError::Refused(error)) if error.is_unauthorized() => {
                Err(Failure::from(error).map_message(|error| {
                    format!("{error}. This worker ends: start it again with a valid access token")
                }))
            }
            Err(WorkerError::Refused(error)) => Err(error.into()),
            Err(WorkerError::LocalFailure(why)) => {
                let message = format!("this machine cannot run the command: {why}");
                Err(Failure::new(child::exit_of_missing(why.is_not_found()), "command", message))
            }
        }
    }

    fn options(
        self,
        config: &ClientConfig,
        session: &Session,
        environment: &ProcessEnvironment,
    ) -> Result<WorkerOptions, Failure> {
        let secrets = session.secrets(environment);
        let handler = self.handler(&secrets)?;
        let name = || generated_name(environment.host_name.as_deref(), std::process::id());
        // Larger with every start of a worker, unless the machine's clock was set back.
        let number = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let mut variables = session::for_commands(config, &session.credentials);
        if !environment.variables.contains_key("PYTHONUNBUFFERED") {
            // Python buffers its output to a pipe, so the log would be late, and a crash would lose it.
            variables.push(("PYTHONUNBUFFERED", "1".to_owned()));
        }
        Ok(WorkerOptions {
            worker: self.worker.unwrap_or_else(name),
            session: u64::try_from(number).unwrap_or(u64::MAX),
            queues: [self.queues, self.named_queues].concat(),
            work_types: self.work_types,
            lease_ms: self.lease.map(input::milliseconds),
            slots: self.slots.into(),
            labels: self.labels.into_iter().collect::<BTreeMap<_, _>>(),
            capacity: needs::capacity(self.capacity),
            rank: self.rank,
            drain: self.drain,
            servers: variables,
            is_burst: self.burst,
            secrets,
            sends_logs: !self.no_logs && matches!(handler, JobHandler::Command { .. }),
            handler,
        })
    }

    fn handler(&self, secrets: &Secrets) -> Result<JobHandler, Failure> {
        if let Some(endpoint) = self.post.endpoint(secrets)? {
            return Ok(JobHandler::Post(Box::new(endpoint)));
        }
        let missing = || Failure::usage("name a command to run after `--`, or a URL with --post");
        let (program, arguments) = self.command.split_first().ok_or_else(missing)?;
        Ok(JobHandler::Command { program: program.clone(), arguments: arguments.to_vec() })
    }
}

fn startup_line(options: &WorkerOptions, addresses: &str) -> String {
    let WorkerOptions { worker, session, slots, .. } = options;
    let or_all =
        |names: Vec<&str>| if names.is_empty() { "all".to_owned() } else { names.join(", ") };
    let queues = or_all(options.queues.iter().map(QueueName::as_str).collect());
    let types = or_all(options.work_types.iter().map(WorkType::as_str).collect());
    format!(
        "worker {worker} (session {session}) of {addresses}; queues: {queues}; types: {types}; concurrency: {slots}\n"
    )
}

/// Returns the earlier worker with this name, if a server knows one and responds soon.
async fn predecessor(client: &Client, name: &WorkerId) -> Option<Worker> {
    let lookup = timeout(PREDECESSOR_TIMEOUT, client.worker(name)).await;
    let worker = lookup.ok()?.ok()?.value.worker;
    worker.session.is_some().then_some(worker)
}

fn takeover_warning(earlier: &Worker) -> String {
    let Worker { node_id, held, last_seen_ms_ago, .. } = earlier;
    let seen = for_people(*last_seen_ms_ago);
    let jobs = match held {
        0 => String::new(),
        1 => ", and held a job, which another worker gets".to_owned(),
        held => format!(", and held {held} jobs, which other workers get"),
    };
    format!(
        "taking over as {node_id} from an earlier worker, which was last seen {seen} ago{jobs}; if it still runs, it stops\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    // Two containers: the same host name, and each worker is process 1.
    #[test]
    fn names_that_are_made_up_differ_and_any_host_has_one() {
        let name = || generated_name(Some("HOST"), 1);
        assert!(name().as_str().starts_with("HOST-1-"));
        assert_ne!(name(), name());
        for host in ["büro 3", &"h".repeat(300), ""] {
            assert!(generated_name(Some(host), u32::MAX).as_str().len() <= 128);
        }
    }
}
