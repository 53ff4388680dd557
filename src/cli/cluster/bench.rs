//! `queue bench`: measures the speed of a cluster, and its use of CPU and disk.

use std::{pin::pin, time::Duration};

use clap::{Args, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use quorate_client::{ClientError, Trust};
use serde_json::{Map, Value, json};
use state::QueueName;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use ulid::Ulid;

use super::local_cluster::LocalCluster;
use crate::{
    bench::{self, BenchError, Latencies, Plan, Progress, RunResults, WorkloadKind},
    cli::{
        base::{Exit, Failure, signals::Signals},
        output::report::{CommandOutput, OutputStyle, Table, cannot_print},
        session::Credentials,
    },
    config::{self, ClientConfig, ProcessEnvironment},
};

const EXAMPLES: &str = "\
Examples:
  queue bench --spawn 3                          start and measure three servers on this machine
  queue bench --addr http://h1:8770,http://h2:8770,http://h3:8770
  queue bench --rate 1000 --duration 1m          measure latencies at 1000 jobs per second
  queue bench fill --jobs 1000000 --queue big    add a million jobs and keep them

Latency counts from when a request was due, even if a slow response delayed it. The benchmark uses
a new queue and removes it at the end, unless you name one with --queue. An access token needs the
work scope for all queues, and the manage scope to remove the queue. Every server in --addr must be
running at the start, because the benchmark reads the metrics of each.";

/// How long an interrupted run waits for the responses to its last adds.
const LAST_ADDS: Duration = Duration::from_secs(5);

/// Benchmark a cluster's throughput and latency.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct BenchArgs {
    /// Workload to run.
    #[arg(value_enum, default_value = "cycle")]
    work: Workload,
    /// Start this many servers (1 to 5) on this machine, in a temporary directory, and benchmark them.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=5))]
    spawn: Option<u8>,
    /// Number of clients that add jobs [default: 64; `fill`: 8].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    producers: Option<u16>,
    /// Number of clients that claim and complete jobs.
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    consumers: u16,
    /// Size of each payload in bytes.
    #[arg(long, value_name = "BYTES", default_value_t = 128, value_parser = clap::value_parser!(u32).range(18..=1_000_000))]
    payload: u32,
    /// Jobs per request, 1 to 1000 [default: 1; `fill`: up to 256 KiB].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1000))]
    batch: Option<u16>,
    /// Share one client among all callers, which sends their simultaneous calls in batches.
    #[arg(long, conflicts_with = "batch")]
    coalesce: bool,
    /// Connect all clients to the leader, as the client libraries do, instead of spreading them over the servers.
    #[arg(long)]
    at_leader: bool,
    /// Claim each job in a separate request, not with the completion of the previous job.
    #[arg(long)]
    claims_apart: bool,
    /// Add jobs for this long.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = config::duration)]
    duration: Duration,
    /// Add this many jobs per second [default: as many as possible].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    rate: Option<u32>,
    /// Number of jobs that `drain` processes or `fill` adds.
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    jobs: u64,
    /// Use this queue, and keep it and its jobs.
    #[arg(long, value_name = "QUEUE", value_parser = QueueName::parse)]
    queue: Option<QueueName>,
}

/// What to measure, as a word on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Workload {
    /// Add, claim and complete jobs, all at once.
    Cycle,
    /// Add jobs.
    Add,
    /// Claim and complete `--jobs` waiting jobs.
    Drain,
    /// Add `--jobs` in batches and keep them.
    Fill,
}

impl BenchArgs {
    pub(crate) async fn run(
        self,
        config: &ClientConfig,
        environment: &ProcessEnvironment,
        style: OutputStyle,
    ) -> Result<Exit, Failure> {
        let mut signals = Signals::new()?;
        let cluster = match self.spawn {
            Some(voters) => {
                match until_interrupted(&mut signals, LocalCluster::start(voters, environment))
                    .await
                {
                    Some(cluster) => Some(cluster?),
                    None => return Ok(Exit::INTERRUPTED),
                }
            }
            None => None,
        };
        let addresses = cluster.as_ref().map_or(&config.addresses, |cluster| &cluster.addresses);
        // Servers that it starts itself require no token.
        let credentials = if cluster.is_some() {
            Credentials::default()
        } else {
            Credentials::from_config(config)?
        };
        let Credentials { access_token, trust, .. } = credentials;
        let plan = Plan { access_token, trust, ..self.plan(addresses)? };
        let stays = self.queue.is_some() || self.work == Workload::Fill || cluster.is_some();
        if !stays {
            match until_interrupted(&mut signals, bench::check_clean_up(&plan)).await {
                Some(checked) => checked?,
                None => return Ok(Exit::INTERRUPTED),
            }
        }
        let bar = progress_bar();
        let on_progress = |moment| bar.set_message(progress_text(moment));
        let measured = {
            let stop = CancellationToken::new();
            let mut running = pin!(bench::run(plan.clone(), stop.clone(), on_progress));
            let measured = until_interrupted(&mut signals, &mut running).await;
            if measured.is_none() && !stays {
                // An add that arrived after the removal of the queue would create it again.
                stop.cancel();
                until_interrupted(&mut signals, timeout(LAST_ADDS, running)).await;
            }
            measured
        };
        bar.finish_and_clear();
        let cleared = if stays { Ok(()) } else { bench::clean_up(&plan).await };
        let Some(outcome) = measured else {
            cleared?;
            return Ok(Exit::INTERRUPTED);
        };
        let outcome = outcome?;
        report(self.work, &plan, &outcome).print(style).map_err(|error| cannot_print(&error))?;
        cleared?;
        let Progress { added, completed, .. } = outcome.total;
        let is_done = match plan.jobs {
            Some(jobs) => added.max(completed) >= jobs,
            None => outcome.failures.is_empty(),
        };
        Ok(if is_done { Exit::OK } else { Exit::FAILED })
    }

    fn plan(&self, addresses: &[String]) -> Result<Plan, Failure> {
        let parse = |url: &String| {
            let of_http = url.parse().ok().filter(|url: &hyper::Uri| url.host().is_some());
            of_http.ok_or_else(|| Failure::usage(format!("addr: `{url}` is not a URL")))
        };
        let is_fill = self.work == Workload::Fill;
        let name = || {
            let name = format!("bench-{}", Ulid::generate());
            QueueName::parse(&name).expect("letters, digits and a dash")
        };
        let producers = self.producers.unwrap_or(if is_fill { 8 } else { 64 });
        let fill_batch = ((256 << 10) / self.payload).clamp(1, 1000) as u16;
        let batch = self.batch.unwrap_or(if is_fill { fill_batch } else { 1 });
        let has_count = matches!(self.work, Workload::Drain | Workload::Fill);
        Ok(Plan {
            access_token: None,
            trust: Trust::default(),
            servers: addresses.iter().map(parse).collect::<Result<_, _>>()?,
            at_leader: self.at_leader,
            work: match self.work {
                Workload::Cycle => WorkloadKind::Cycle,
                Workload::Add | Workload::Fill => WorkloadKind::Add,
                Workload::Drain => WorkloadKind::Drain,
            },
            queue: self.queue.clone().unwrap_or_else(name),
            producers: producers.into(),
            consumers: self.consumers.into(),
            payload_bytes: usize::try_from(self.payload).unwrap_or(usize::MAX),
            batch: batch.into(),
            coalesces: self.coalesce,
            claims_apart: self.claims_apart,
            duration: if is_fill { Duration::MAX } else { self.duration },
            jobs: has_count.then_some(self.jobs),
            rate: self.rate,
        })
    }
}

impl From<BenchError> for Failure {
    fn from(error: BenchError) -> Self {
        let code = match error {
            BenchError::Denied(error) => return ClientError::Api(error).into(),
            BenchError::Unreachable { .. } => "unreachable",
            BenchError::Left { .. } => "queue_left",
        };
        Self::new(Exit::UNAVAILABLE, code, error.to_string())
    }
}

/// Runs `work` until a signal arrives; then drops it and returns `None`. Servers that it started end with it.
async fn until_interrupted<T>(signals: &mut Signals, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        done = work => Some(done),
        () = signals.next() => None,
    }
}

fn progress_bar() -> ProgressBar {
    let bar = ProgressBar::new_spinner();
    match ProgressStyle::with_template("{spinner} {msg}") {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}

fn progress_text(moment: Progress) -> String {
    let Progress { elapsed, added, completed } = moment;
    format!("{} s: {added} jobs added, {completed} completed", elapsed.as_secs())
}

/// Results that all output formats share.
struct BenchResults<'a> {
    outcome: &'a RunResults,
    /// The number of jobs that went through all steps.
    jobs: f64,
    servers: f64,
}

impl BenchResults<'_> {
    fn per_second(&self) -> f64 {
        self.jobs / self.outcome.total.elapsed.as_secs_f64().max(1e-6)
    }

    /// CPU time of the listed servers together, µs.
    fn cpu_per_job(&self) -> f64 {
        self.outcome.spent.cpu_seconds * 1e6 / self.jobs.max(1.0)
    }

    /// Average for one server.
    fn fsyncs_per_job(&self) -> f64 {
        self.outcome.spent.log_fsyncs / self.servers / self.jobs.max(1.0)
    }

    /// Average for one server.
    fn log_bytes_per_job(&self) -> f64 {
        self.outcome.spent.log_bytes / self.servers / self.jobs.max(1.0)
    }

    /// How many requests one log entry carries.
    #[expect(clippy::cast_precision_loss, reason = "a count of requests")]
    fn requests_per_entry(&self) -> f64 {
        let count = |latencies: Option<Latencies>| latencies.map_or(0, |some| some.count);
        let requests =
            count(self.outcome.adds) + count(self.outcome.completes) + self.outcome.claims;
        requests as f64 / self.outcome.spent.entries.max(1.0)
    }
}

#[expect(clippy::cast_precision_loss, reason = "counts of jobs")]
fn report(workload: Workload, plan: &Plan, outcome: &RunResults) -> CommandOutput {
    let Progress { elapsed, added, completed } = outcome.total;
    let jobs = if plan.work == WorkloadKind::Add { added } else { completed };
    let results = BenchResults { outcome, jobs: jobs as f64, servers: plan.servers.len() as f64 };
    let latencies = [
        ("add", outcome.adds),
        ("add_to_claimed", outcome.deliveries),
        ("complete", outcome.completes),
    ];
    let latencies = latencies.into_iter().filter_map(|(name, some)| Some((name, some?)));
    let in_json: Map<String, Value> =
        latencies.clone().map(|(name, some)| (name.to_owned(), to_json(some))).collect();
    let json = json!({
        "work": workload.to_possible_value().map(|word| word.get_name().to_owned()),
        "queue": plan.queue,
        "seconds": elapsed.as_secs_f64(),
        "added": added,
        "completed": completed,
        "jobs_per_second": results.per_second(),
        "latency_us": in_json,
        "failures": outcome.failures,
        "servers": plan.servers.len(),
        "cpu_us_per_job": results.cpu_per_job(),
        "log_syncs_per_job": results.fsyncs_per_job(),
        "log_bytes_per_job": results.log_bytes_per_job(),
        "requests_per_entry": results.requests_per_entry(),
    });
    let mut pairs = vec![(
        "jobs per second",
        format!("{:.0} ({jobs} in {:.1} s)", results.per_second(), elapsed.as_secs_f64()),
    )];
    pairs.extend(latencies.map(|(name, some)| (title(name), for_people(some))));
    let measured = if results.servers < outcome.spent.voters {
        format!("only {} of {} servers", results.servers, outcome.spent.voters)
    } else {
        "all servers together".to_owned()
    };
    pairs.extend([
        ("CPU", format!("{:.0} µs per job, {measured}", results.cpu_per_job())),
        (
            "log",
            format!(
                "{:.0} bytes and {:.2} syncs per job on each server, {:.1} requests per entry",
                results.log_bytes_per_job(),
                results.fsyncs_per_job(),
                results.requests_per_entry()
            ),
        ),
    ]);
    let failures = outcome.failures.iter().map(|(why, count)| format!("{count} {why}"));
    let failures: Vec<String> = failures.collect();
    if !failures.is_empty() {
        pairs.push(("failed requests", failures.join(", ")));
    }
    CommandOutput {
        json: json.to_string().into(),
        items: None,
        plain: vec![format!("{:.0}", results.per_second())],
        table: Table::from_pairs(pairs.into_iter().map(|(name, value)| (name, value.into()))),
    }
}

fn title(name: &str) -> &'static str {
    match name {
        "add" => "add",
        "complete" => "complete",
        _ => "add to claimed",
    }
}

fn to_json(latencies: Latencies) -> Value {
    let Latencies { count, p50, p99, p999, max } = latencies;
    json!({"count": count, "p50": p50, "p99": p99, "p99.9": p999, "max": max})
}

#[expect(clippy::cast_precision_loss, reason = "microseconds of at most some minutes")]
fn for_people(latencies: Latencies) -> String {
    let Latencies { p50, p99, p999, max, .. } = latencies;
    let [p50, p99, p999, max] = [p50, p99, p999, max].map(|us| us as f64 / 1000.0);
    format!("p50 {p50:.2} ms, p99 {p99:.2}, p99.9 {p999:.2}, max {max:.2}")
}
