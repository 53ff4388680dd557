//! `GET /metrics`: everything that deserves an alert or a graph, as `OpenMetrics` text.
//! `docs/metrics.md` describes each metric, and a test compares the two.

use std::{collections::BTreeMap, fmt, sync::atomic::AtomicU64};

use prometheus_client::{
    encoding::{EncodeMetric, MetricEncoder, NoLabelSet, text::encode},
    metrics::{MetricType, counter::Counter, family::Family, gauge::Gauge},
    registry::{Registry, Unit},
};
use state::{DeadLettersView, JobState, QueueName, QueueTotals, Rev, State, Totals, WallMs};

use super::{process, read};
use crate::{
    http::{
        call::Call,
        reply::{self, Failure, Response},
        shared::Tls,
    },
    node::{
        Consistency, EventMetrics, GossipMetrics, Handle, HistogramSnapshot, JobEventCounts,
        JobMetrics, MemberRole, MemberState, MemoryUse, Metrics, Problem, ProblemCode,
        QueueMetrics, Status, TokenExpiry,
    },
};

/// The media type of `GET /metrics`.
pub(super) const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// The most queues that have their own series, in the order of their names. The jobs of all other
/// queues are summed under [`OTHER_QUEUES`].
const QUEUES_MAX: usize = 1000;
/// The label for the queues beyond [`QUEUES_MAX`], and for a queue of that name.
const OTHER_QUEUES: &str = "other";

/// Takes one counter out of those of a queue.
type CountGetter = fn(&JobEventCounts) -> u64;
type Labels<const N: usize> = [(&'static str, String); N];
/// A gauge that may have a fraction.
type FloatGauge = Gauge<f64, AtomicU64>;

pub(super) async fn metrics(call: Call) -> Result<Response, Failure> {
    call.no_query()?;
    let handle = &call.server.handle;
    let view = read::count_all(&call, Consistency::Stale, read::QUEUES_A_READ).await?;
    let dead_letters = handle.read(Consistency::Stale, call.hold, State::dead_letters).await?.value;
    let mut registry = Registry::with_prefix("queue");
    register_node(&mut registry, handle);
    let (totals, wall) = view.value;
    register_jobs(&mut registry, totals, handle.ages().now(wall), view.rev);
    register_dead_letters(&mut registry, &dead_letters);
    register_problems(&mut registry, &call.server.overview().problems);
    register_ends(&mut registry, handle, call.server.tls.as_ref());
    call.server.http_metrics.register(&mut registry);
    let mut text = process::metrics();
    encode(&mut text, &registry).expect("a string takes everything");
    Ok(reply::text(OPEN_METRICS, text))
}

/// Converts milliseconds to seconds. A float is exact up to 2^53 ms, far beyond any time here.
#[expect(clippy::cast_precision_loss, reason = "a graph shows 53 bits")]
fn seconds(milliseconds: u64) -> f64 {
    milliseconds as f64 / 1000.0
}

/// The durations that the node has counted, as a histogram.
#[derive(Debug)]
struct Histogram(HistogramSnapshot);

impl EncodeMetric for Histogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let Self(timings) = self;
        let bounds = timings.bounds_ms.iter().map(|bound_ms| seconds(*bound_ms));
        let bounds = bounds.chain([f64::INFINITY]);
        let buckets: Vec<_> = bounds.zip(timings.counts).collect();
        let sum = timings.sum.as_secs_f64();
        encoder.encode_histogram::<NoLabelSet>(sum, timings.count(), &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

/// A histogram with the label `queue`.
#[derive(Debug, Default)]
struct HistogramsByQueue(BTreeMap<String, HistogramSnapshot>);

impl HistogramsByQueue {
    /// A queue may have the name [`OTHER_QUEUES`], so a label can come twice.
    fn add(&mut self, queue: &str, timings: &HistogramSnapshot) {
        let all = self.0.entry(queue.to_owned()).or_default();
        all.bounds_ms = timings.bounds_ms;
        all.sum += timings.sum;
        for (total, count) in all.counts.iter_mut().zip(timings.counts) {
            *total += count;
        }
    }
}

impl EncodeMetric for HistogramsByQueue {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        for (queue, timings) in &self.0 {
            let labels = [("queue", queue.as_str())];
            Histogram(*timings).encode(encoder.encode_family(&labels)?)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

/// A gauge that is described even while it has no series.
#[derive(Debug)]
struct OptionalGauge<M>(Option<M>);

impl<M: EncodeMetric> EncodeMetric for OptionalGauge<M> {
    fn encode(&self, encoder: MetricEncoder<'_>) -> fmt::Result {
        self.0.as_ref().map_or(Ok(()), |metric| metric.encode(encoder))
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Gauge
    }
}

fn number(value: impl TryInto<i64>) -> Gauge {
    let gauge = Gauge::default();
    gauge.set(value.try_into().unwrap_or(i64::MAX));
    gauge
}

fn bool_gauge(is_true: bool) -> Gauge {
    number(i64::from(is_true))
}

fn register_job_logs(registry: &mut Registry, metrics: &Metrics) {
    let ((stored_bytes, dropped_bytes), dropped) =
        (metrics.job_logs_bytes, Counter::<u64>::default());
    dropped.inc_by(dropped_bytes);
    let help = "Space that the output of jobs takes on this node";
    registry.register_with_unit("job_logs", help, Unit::Bytes, number(stored_bytes));
    let help = "Output of jobs that this node has dropped";
    registry.register_with_unit("job_logs_dropped", help, Unit::Bytes, dropped);
}

fn register_node(registry: &mut Registry, handle: &Handle) {
    let (status, metrics) = (&handle.status(), &handle.metrics());
    // A gauge, because the parser of Prometheus's own text format rejects the type `info`.
    let build = Family::<Vec<(&str, &str)>, Gauge>::default();
    build.get_or_create(&vec![("version", env!("CARGO_PKG_VERSION"))]).set(1);
    registry.register("build_info", "The version of the running binary", build);
    let uptime = FloatGauge::default();
    uptime.set(seconds(status.uptime_ms));
    registry.register_with_unit("uptime", "Time since the node started", Unit::Seconds, uptime);
    registry.register(
        "ready",
        "1 while GET /ready answers 200",
        bool_gauge(status.is_ready && !handle.is_leaving()),
    );
    if let Some(bytes) = metrics.disk_free_bytes {
        let help = "Free space on the data directory's disk";
        registry.register_with_unit("disk_free", help, Unit::Bytes, number(bytes));
    }
    if let Some(MemoryUse { used_bytes, max_bytes }) = metrics.memory {
        let (used, max) = (number(used_bytes), number(max_bytes));
        registry.register_with_unit("memory_used", "Memory that this node uses", Unit::Bytes, used);
        let help = "Memory that this node may use before new jobs are refused";
        registry.register_with_unit("memory_max", help, Unit::Bytes, max);
    }
    let last_backup = FloatGauge::default();
    last_backup.set(seconds(handle.last_backup_ms()));
    let help = "Unix time of the last complete backup from this node; 0 if there was none";
    registry.register_with_unit("last_backup_timestamp", help, Unit::Seconds, last_backup);
    register_job_logs(registry, metrics);
    register_costs(registry, metrics);
    register_changes(registry, &metrics.jobs);
    register_wall_clock(registry, metrics);
    register_raft(registry, status);
    if let Some(lifelines) = metrics.lifelines {
        registry.register(
            "lifelines",
            "Other voters that answer pings of this node",
            number(lifelines),
        );
    }
    let changes = Family::<Labels<1>, Counter>::default();
    for (cause, count) in &metrics.leader_changes {
        changes.get_or_create(&[("cause", (*cause).to_owned())]).inc_by(*count);
    }
    let help = "Changes of leader that this node has seen, by cause";
    registry.register("leader_changes", help, changes);
    let gap = FloatGauge::default();
    gap.set(seconds(status.changes.first().map_or(0, |change| change.gap_ms)));
    let help = "Time between the old and the new leader at the last change of leader";
    registry.register_with_unit("write_gap", help, Unit::Seconds, gap);
    register_in_flight(registry, metrics);
    register_events(registry, &metrics.events);
    if let Some(gossip) = &metrics.gossip {
        register_gossip(registry, gossip);
    }
}

fn register_events(registry: &mut Registry, metrics: &EventMetrics) {
    let listeners = number(metrics.listeners);
    registry.register(
        "event_listeners",
        "Clients that listen to GET /events of this node",
        listeners,
    );
    let recorded = Counter::<u64>::default();
    recorded.inc_by(metrics.recorded);
    let help = "Recorded events; the node records none while no client listens";
    registry.register("events", help, recorded);
    let gaps = Family::<Labels<1>, Counter>::default();
    for (reason, count) in &metrics.gaps {
        gaps.get_or_create(&[("reason", (*reason).to_owned())]).inc_by(*count);
    }
    let help = "Gaps in the event streams of clients, by reason";
    registry.register("event_gaps", help, gaps);
    let missed = Counter::<u64>::default();
    missed.inc_by(metrics.missed);
    let help = "Events that clients missed in these gaps, if their number is known";
    registry.register("events_missed", help, missed);
}

fn register_gossip(registry: &mut Registry, metrics: &GossipMetrics) {
    let members = Family::<Labels<2>, Gauge>::default();
    for state in MemberState::ALL {
        for kind in MemberRole::ALL.map(Some).into_iter().chain([None]) {
            let count = metrics.members.get(&(state, kind)).copied().unwrap_or(0);
            let kind = kind.map_or("unknown", MemberRole::as_str);
            let labels = [("state", state.as_str().to_owned()), ("kind", kind.to_owned())];
            members.get_or_create(&labels).set(i64::try_from(count).unwrap_or(i64::MAX));
        }
    }
    let help = "Members that gossip knows, by state and kind";
    registry.register("member_state", help, members);
    let datagrams = Family::<Labels<1>, Counter>::default();
    for (fate, count) in metrics.datagrams() {
        datagrams.get_or_create(&[("fate", fate.to_owned())]).inc_by(count);
    }
    let help = "Gossip datagrams, by result";
    registry.register("gossip_datagrams", help, datagrams);
    let failed = Counter::<u64>::default();
    failed.inc_by(metrics.probes_failed());
    let help = "Probes of this node that a member answered neither directly nor through others";
    registry.register("gossip_failed_probes", help, failed);
    let rejoins = Counter::<u64>::default();
    rejoins.inc_by(metrics.rejoins());
    let help = "How often other members declared this node down although it was running";
    registry.register("gossip_rejoins", help, rejoins);
    let unreadable = Counter::<u64>::default();
    unreadable.inc_by(metrics.unreadable_metadata);
    let help = "Descriptions of members that this version can't read";
    registry.register("gossip_unreadable_cards", help, unreadable);
}

/// Registers the CPU time of this process, and its writes to the Raft log.
fn register_costs(registry: &mut Registry, metrics: &Metrics) {
    let cpu = Counter::<f64, AtomicU64>::default();
    cpu.inc_by(metrics.cpu.as_secs_f64());
    let help = "Processor time of the process, in user mode and in the kernel";
    registry.register_with_unit("cpu", help, Unit::Seconds, cpu);
    let (syncs, written) = (Counter::<u64>::default(), Counter::<u64>::default());
    syncs.inc_by(metrics.log.syncs.count());
    registry.register("log_syncs", "Syncs of the Raft log to the disk", syncs);
    let help = "How long a sync of the Raft log takes";
    registry.register_with_unit("log_sync", help, Unit::Seconds, Histogram(metrics.log.syncs));
    let help = "Time from the arrival of an add at the leader to its outcome";
    registry.register_with_unit("add", help, Unit::Seconds, Histogram(metrics.adds));
    written.inc_by(metrics.log.written_bytes);
    let help = "Bytes written to the Raft log";
    registry.register_with_unit("log_written", help, Unit::Bytes, written);
}

fn register_wall_clock(registry: &mut Registry, metrics: &Metrics) {
    if let Some(ahead_ms) = metrics.wall_clock.ahead_ms {
        let ahead = FloatGauge::default();
        let size = seconds(ahead_ms.unsigned_abs());
        ahead.set(if ahead_ms < 0 { -size } else { size });
        let help = "How far this wall clock is ahead of the median of the voters' clocks";
        registry.register_with_unit("wall_clock_ahead", help, Unit::Seconds, ahead);
    }
    let help = "1 while this node doesn't lead because its wall clock is wrong";
    registry.register("wall_clock_aside", help, bool_gauge(metrics.wall_clock.is_aside));
}

fn register_raft(registry: &mut Registry, status: &Status) {
    let raft = &status.raft;
    let is_leader = raft.leader.as_ref().is_some_and(|leader| leader.id == raft.me.id);
    let numbers = [
        ("raft_term", "The Raft term", raft.term),
        ("raft_last_log_index", "The last index in the log", raft.last_log_index),
        ("raft_commit_index", "The last committed index that this node knows", raft.commit_index),
        ("raft_applied_index", "The last index applied", raft.applied_index),
        ("raft_snapshot_index", "The last index in the newest snapshot", raft.snapshot_index),
        ("raft_voters", "Voters in the configuration", raft.voters.len() as u64),
        ("raft_learners", "Learners in the configuration", raft.learners.len() as u64),
    ];
    for (name, help, value) in numbers {
        registry.register(name, help, number(value));
    }
    registry.register("raft_is_leader", "1 while this node leads", bool_gauge(is_leader));
    let help = "1 while this node knows a leader";
    registry.register("raft_leader_known", help, bool_gauge(raft.leader.is_some()));
}

fn register_in_flight(registry: &mut Registry, metrics: &Metrics) {
    let (commands, bytes) = (Family::<Labels<1>, Gauge>::default(), Family::default());
    for load in metrics.lanes {
        let lane = [("lane", load.lane.to_owned())];
        commands.get_or_create_owned(&lane).set(i64::try_from(load.commands).unwrap_or(i64::MAX));
        let gauge: Gauge = bytes.get_or_create_owned(&lane);
        gauge.set(i64::try_from(load.bytes).unwrap_or(i64::MAX));
    }
    let help = "Commands that wait for the log or for their answer, by lane";
    registry.register("commands_under_way", help, commands);
    let help = "Size of these commands, by lane";
    registry.register_with_unit("commands_under_way", help, Unit::Bytes, bytes);
    let help = "Open claims, including those that wait for jobs";
    registry.register("claims_under_way", help, number(metrics.claims));
    let help = "Claims that wait for jobs at this node";
    registry.register("claims_parked", help, number(metrics.claims_parked));
    let help = "Open linearizable reads";
    registry.register("reads_under_way", help, number(metrics.reads));
}

fn register_problems(registry: &mut Registry, problems: &[Problem]) {
    const FULL_IN_SECONDS_MAX: u64 = 6 * 3600;
    let gauges = Family::<Labels<1>, Gauge>::default();
    for &code in ProblemCode::ALL {
        let count = problems.iter().filter(|problem| problem.code == code).count();
        let gauge = gauges.get_or_create_owned(&[("code", code.as_str().to_owned())]);
        gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
    }
    let help = "Troubles that this node knows, by code; GET /status describes them";
    registry.register("troubles", help, gauges);
    let gauges = Family::<Labels<1>, Gauge>::default();
    for code in [ProblemCode::MemoryFilling, ProblemCode::DiskFilling] {
        let time = problems
            .iter()
            .filter(|problem| problem.code == code)
            .find_map(|problem| problem.full_in);
        let seconds =
            time.map_or(FULL_IN_SECONDS_MAX, |time| time.as_secs().min(FULL_IN_SECONDS_MAX));
        gauges
            .get_or_create_owned(&[("code", code.as_str().to_owned())])
            .set(seconds.cast_signed());
    }
    let help =
        "Time until a filling memory or disk makes the cluster refuse new jobs, at most six hours";
    registry.register("full_in_seconds", help, gauges);
}

/// Registers the time that the access tokens in use and the certificate for browsers have left.
fn register_ends(registry: &mut Registry, handle: &Handle, tls: Option<&Tls>) {
    let now_ms = handle.wall_ms();
    let tokens = Family::<Labels<1>, FloatGauge>::default();
    for end in TokenExpiry::all(&handle.access(), WallMs(now_ms)) {
        tokens.get_or_create(&[("token", end.name.to_string())]).set(seconds(end.left_ms));
    }
    let help = "Time until an access token that is in use expires";
    registry.register_with_unit(
        "token_expires_in",
        help,
        Unit::Seconds,
        OptionalGauge(Some(tokens)),
    );
    let left = tls.and_then(Tls::outside_expires_at_ms).map(|at_ms| {
        let left = FloatGauge::default();
        left.set(seconds(at_ms) - seconds(now_ms));
        left
    });
    let help = "Time until the certificate for browsers expires";
    registry.register_with_unit("certificate_expires_in", help, Unit::Seconds, OptionalGauge(left));
}

fn register_jobs(registry: &mut Registry, totals: Totals, now: WallMs, Rev(rev): Rev) {
    registry.register("rev", "The revision that this node has applied", number(rev));
    registry.register("queues", "Existing queues", number(totals.queues.len()));
    let help = "Finished jobs that were removed, and whose ids are still known";
    registry.register("tombstones", help, number(totals.tombstones));
    let (jobs, oldest) =
        (Family::<Labels<2>, Gauge>::default(), Family::<Labels<1>, FloatGauge>::default());
    let demand = Family::<Labels<1>, Gauge>::default();
    for (queue, totals) in bounded(totals.queues) {
        let demanded = i64::try_from(totals.demand).unwrap_or(i64::MAX);
        demand.get_or_create(&[("queue", queue.clone())]).set(demanded);
        for state in JobState::ALL {
            let labels = [("queue", queue.clone()), ("state", state.as_str().to_owned())];
            let count = totals.by_status.get(&state).copied().unwrap_or(0);
            jobs.get_or_create(&labels).set(i64::try_from(count).unwrap_or(i64::MAX));
        }
        let age_ms = totals.oldest_pending.map_or(0, |added| now.0.saturating_sub(added.0));
        oldest.get_or_create(&[("queue", queue)]).set(seconds(age_ms));
    }
    registry.register("jobs", "Jobs by queue and state", jobs);
    registry.register("demand", "Jobs that run, or that more workers could start now", demand);
    let help = "How long the oldest pending job of a queue has been ready; 0 if no job is pending";
    registry.register_with_unit("oldest_pending_age", help, Unit::Seconds, oldest);
}

/// Registers what happened to the jobs since the node started.
fn register_changes(registry: &mut Registry, metrics: &JobMetrics) {
    let has_others =
        metrics.others.counts != JobEventCounts::default() || metrics.others.waited.count() > 0;
    let others = has_others.then_some((OTHER_QUEUES, &metrics.others));
    let queues = metrics.queues.iter().map(|(queue, metrics)| (queue.as_str(), metrics));
    let queues: Vec<(&str, &QueueMetrics)> = queues.chain(others).collect();

    let counters: [(_, _, CountGetter); 7] = [
        ("jobs_added", "Jobs that were added", |counts| counts.added),
        ("jobs_completed", "Jobs that were completed", |counts| counts.completed),
        ("jobs_failed", "Jobs that failed for good", |counts| counts.failed),
        ("jobs_cancelled", "Jobs that were cancelled", |counts| counts.cancelled),
        ("jobs_expired", "Jobs that no worker claimed in time", |counts| counts.expired),
        (
            "attempts_failed",
            "Attempts of jobs and steps that a worker reported as failed",
            |counts| counts.attempts_failed,
        ),
        ("attempts_lost", "Attempts whose lease ran out or whose worker was gone", |counts| {
            counts.attempts_lost
        }),
    ];
    for (name, help, count) in counters {
        let family = Family::<Labels<1>, Counter>::default();
        for &(queue, metrics) in &queues {
            family.get_or_create(&[("queue", queue.to_owned())]).inc_by(count(&metrics.counts));
        }
        registry.register(name, help, family);
    }

    let mut waited = HistogramsByQueue::default();
    let mut ran = HistogramsByQueue::default();
    for (queue, metrics) in queues {
        waited.add(queue, &metrics.waited);
        ran.add(queue, &metrics.ran);
    }
    let help = "How long jobs waited for a worker after they were ready";
    registry.register_with_unit("job_wait", help, Unit::Seconds, waited);
    let help = "How long attempts ran until their worker completed or failed them";
    registry.register_with_unit("attempt_run", help, Unit::Seconds, ran);
}

fn register_dead_letters(registry: &mut Registry, dead_letters: &DeadLettersView) {
    let help = "Jobs that failed more than an hour ago, kept until you retry or discard them";
    registry.register("dead_letters", help, number(dead_letters.jobs));
    let help = "Failed jobs that were dropped because there were too many";
    registry.register("dead_letters_dropped", help, number(dead_letters.dropped));
}

/// Keeps at most [`QUEUES_MAX`] queues, and sums up all others.
fn bounded(queues: BTreeMap<QueueName, QueueTotals>) -> BTreeMap<String, QueueTotals> {
    let mut bounded: BTreeMap<String, QueueTotals> = BTreeMap::new();
    for (position, (name, totals)) in queues.into_iter().enumerate() {
        let label = if position < QUEUES_MAX { name.as_str() } else { OTHER_QUEUES };
        let sum = bounded.entry(label.to_owned()).or_default();
        for (state, count) in totals.by_status {
            *sum.by_status.entry(state).or_default() += count;
        }
        sum.demand += totals.demand;
        sum.oldest_pending =
            [sum.oldest_pending, totals.oldest_pending].into_iter().flatten().min();
    }
    bounded
}

#[cfg(test)]
mod tests {
    use super::*;

    // Claim: the catch-all rule excludes exactly the codes that another rule selects, and no rule names an unknown code.
    #[test]
    fn every_problem_is_covered_by_exactly_one_alert() {
        let alerts = include_str!("../../../../../monitoring/alerts.yml");
        let selectors = alerts.split("queue_troubles{").skip(1);
        let selectors = selectors.map(|rest| rest.split_once('}').unwrap().0);
        let rules: Vec<(bool, Vec<&str>)> = selectors
            .map(|selector| {
                let codes = selector.split('"').skip(1).step_by(2).flat_map(|text| text.split('|'));
                (selector.contains("code!~"), codes.collect())
            })
            .collect();
        let known: Vec<&str> = ProblemCode::ALL.iter().map(|code| code.as_str()).collect();
        for code in &known {
            let covering =
                rules.iter().filter(|(excludes, codes)| codes.contains(code) != *excludes);
            assert_eq!(covering.count(), 1, "{code}");
        }
        for code in rules.iter().flat_map(|(_, codes)| codes) {
            assert!(known.contains(code), "{code}");
        }
    }

    #[test]
    fn queues_beyond_the_bound_are_summed_and_none_is_lost() {
        let totals = |added| QueueTotals {
            by_status: [(JobState::Pending, 2)].into(),
            oldest_pending: Some(WallMs(added)),
            ..QueueTotals::default()
        };
        let name = |position| QueueName::parse(&format!("q{position:05}")).unwrap();
        let queues = (0..1_500).map(|position| (name(position), totals(9_000 - position)));
        let bounded = bounded(queues.collect());
        assert_eq!(bounded.len(), QUEUES_MAX + 1);
        assert_eq!(bounded["q00999"].by_status[&JobState::Pending], 2);
        assert_eq!(bounded["other"].by_status[&JobState::Pending], 1_000);
        assert_eq!(bounded["other"].oldest_pending, Some(WallMs(9_000 - 1_499)));
    }
}
