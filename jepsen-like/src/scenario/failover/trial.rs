//! One trial on a node.

use std::{sync::Arc, thread::sleep, time::Duration};

use jepsen_like::watch::{Fault, Record, TimeSpan};
use serde::{Deserialize, Serialize};

use super::VictimRole;
use crate::{
    client::{
        CompletedJobs, LoadGenerator, ProbeWrite, ProbeWriter, RequestCounts, first_after, pauses,
    },
    cluster::{Cluster, FaultTarget},
    exit::RunError,
    measure::in_ms,
    nemesis::{FaultEvidence, InjectedFault, NodeOrWorkerFault, dns},
    network::DnsHealth,
    recorder::Recorder,
    scenario::runner::ScenarioContext,
};
use jepsen_like::random::SeededRng;

/// The default interval of the writer on one network.
pub(crate) const WRITE_EVERY_MS: u64 = 5;
/// How often it writes in a round trip between far nodes. Each write that waits needs a connection, and the handshakes of
/// many would load the machine.
const WRITES_A_ROUND_TRIP: u32 = 8;
/// For how long writes must have been acknowledged before the fault.
const WRITES_BEFORE: Duration = Duration::from_millis(500);
/// A random addition, so that faults don't follow the rhythm of the cluster's timers.
const JITTER_MS: u64 = 250;
/// After this long without an acknowledgement, the trial has failed.
const STALL_LIMIT: Duration = Duration::from_secs(30);
/// How long a fault lasts after the first write under it, to see whether the new leader is stable.
const STABLE_FOR: Duration = Duration::from_millis(1500);
/// How long traffic continues after every node is ready again.
const AFTER_HEAL: Duration = Duration::from_millis(500);
/// With a longer delay of the writer a trial is void: the machine was too busy.
const LATE_MAX: u64 = 100_000_000;
/// The interval for checking the writer's record.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The settings that all trials of a row share.
pub(crate) struct TrialConfig<'a> {
    pub(crate) stage: &'a ScenarioContext,
    /// Clients of the load; 0: none.
    pub(crate) load: u16,
    pub(crate) completed: Arc<CompletedJobs>,
    /// Whether to wait until gossip shows all command workers alive.
    pub(crate) waits_for_gossip: bool,
}

/// The result of one trial. Lengths are in milliseconds.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct TrialResult {
    pub(crate) number: u16,
    pub(crate) fault: NodeOrWorkerFault,
    /// The node that was faulted.
    pub(crate) node: String,
    /// The surviving node that got the writes or requests.
    pub(crate) writer_at: String,
    pub(crate) outcome: Outcome,
    /// The longest interval between two acknowledgements that overlaps the fault. For a worker: from the fault until
    /// another worker had the job.
    pub(crate) gap_ms: Option<f64>,
    /// From the fault to the first acknowledgement of a later write.
    pub(crate) first_write_ms: Option<f64>,
    /// The longest interval that overlaps the time after healing.
    pub(crate) gap_after_heal_ms: Option<f64>,
    /// The longest interval before the fault, for comparison.
    pub(crate) gap_before_ms: Option<f64>,
    /// The longest delay of the writer itself under the fault.
    pub(crate) writer_late_ms: Option<f64>,
    /// Successful calls of the load before the fault, per second.
    pub(crate) load_rate: f64,
    /// Calls of the writer and the load.
    pub(crate) calls: RequestCounts,
    /// The new leader or holder, and the cause that the surviving nodes reported.
    pub(crate) successor: Option<String>,
    pub(crate) cause: Option<String>,
    /// The gap that a surviving node reported for this change.
    pub(crate) told_gap_ms: Option<f64>,
    /// Whether a job was recorded as completed twice.
    pub(crate) completed_twice: bool,
}

/// The outcome of a trial.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "outcome", content = "why")]
pub(crate) enum Outcome {
    /// The fault was in force, and writes resumed.
    #[default]
    Measured,
    /// The fault was in force, and the cluster misbehaved.
    Failed(String),
    /// Nothing shows that the fault was in force.
    Void(String),
}

/// The timeline of a fault. Times are ns of the history.
struct FaultTimeline {
    begun: u64,
    in_force: u64,
    healed: u64,
    /// The end of the writer.
    over: u64,
    has_recovered: bool,
    evidence: FaultEvidence,
    /// The leader that the surviving nodes agree on before healing, and the last change that one of them reported.
    successor: Option<String>,
    change: serde_json::Value,
}

impl TrialConfig<'_> {
    pub(super) fn start_load(
        &self,
        cluster: &Cluster,
        nodes: &[usize],
    ) -> Result<Option<LoadGenerator>, RunError> {
        let nodes = cluster.addressed(nodes.iter().copied());
        LoadGenerator::start(&self.stage.recorder, nodes, self.load, &self.completed)
    }
}

/// Runs one trial, from a settled cluster to a settled cluster.
pub(super) fn run(
    cluster: &mut Cluster,
    setting: &TrialConfig<'_>,
    (fault, target, health): (NodeOrWorkerFault, VictimRole, DnsHealth),
    write_every: Duration,
    number: u16,
    random: &mut SeededRng,
) -> Result<TrialResult, RunError> {
    let leader = cluster.wait_settled("the cluster is settled before a trial")?;
    let but = |node: usize| -> Vec<usize> {
        (0..cluster.nodes.len()).filter(|other| *other != node).collect()
    };
    let hits_leader = target == VictimRole::Leader;
    let node = if hits_leader { leader } else { *random.one_of(&but(leader)) };
    let survivors = but(node);
    let writer_at = *random.one_of(&survivors);
    let load = setting.start_load(cluster, &survivors)?;
    let (recorder, prefix) =
        (&setting.stage.recorder, format!("w{}-{number}-", setting.stage.seed));
    let through = cluster.addressed([writer_at]).swap_remove(0);
    let every = write_every.max(cluster.round_trip / WRITES_A_ROUND_TRIP);
    let writer = ProbeWriter::start(recorder, through, every, prefix)?;
    cluster.eventually("writes are acknowledged before the fault", || {
        let is_ok = |write: &&ProbeWrite| write.failure.is_none();
        let acknowledged = writer.inspect(|writes| writes.iter().filter(is_ok).count());
        (acknowledged as u128 >= WRITES_BEFORE.as_millis() / every.as_millis()).then_some(())
    })?;
    dns::degrade(cluster, health)?;
    sleep(Duration::from_millis(random.below(JITTER_MS)));
    let load_rate = load.as_ref().map_or(0.0, LoadGenerator::rate);

    let leads = cluster.leader_among(&survivors);
    let passed = pass(cluster, recorder, &writer, (fault, node, health), &survivors)?;
    let (writer_at, written) = (writer.node.clone(), writer.finish());
    let calls = load.map(LoadGenerator::finish).unwrap_or_default();
    let node = cluster.nodes[node].label.clone();
    let is_led_by_it = passed.successor.as_ref() == Some(&node) && fault != NodeOrWorkerFault::Term;
    let has_moved = leads != Some(leader);
    record(recorder, &passed, (fault, &node), hits_leader);
    let trial =
        TrialResult { number, fault, node, writer_at, load_rate, calls, ..TrialResult::default() };
    Ok(measured(trial, passed, &written, (hits_leader && is_led_by_it, has_moved)))
}

/// Injects the fault, observes the cluster, and heals it. DNS is healed first.
fn pass(
    cluster: &mut Cluster,
    recorder: &Recorder,
    writer: &ProbeWriter,
    (fault, node, health): (NodeOrWorkerFault, usize, DnsHealth),
    survivors: &[usize],
) -> Result<FaultTimeline, RunError> {
    let injected = fault.inject(cluster, FaultTarget::Node(node), recorder.begun())?;
    let [begun, in_force] =
        [injected.begun, injected.in_force].map(|time| recorder.at(recorder.begun() + time));
    let has_recovered = observe(writer, &injected, in_force, recorder);
    let successor = cluster.leader_among(survivors).map(|index| cluster.nodes[index].label.clone());
    let election = survivors.iter().find_map(|index| cluster.election(*index)).unwrap_or_default();
    let evidence = injected.evidence(cluster)?;
    let evidence = dns::restore(cluster, health, evidence);
    let healed = recorder.now();
    injected.heal(cluster)?;
    cluster.wait_ready("every node is ready after the fault was healed")?;
    sleep(AFTER_HEAL);
    let (over, change) = (recorder.now(), election["last_change"].clone());
    Ok(FaultTimeline { begun, in_force, healed, over, has_recovered, evidence, successor, change })
}

/// Waits for the first acknowledgement of a write sent under the fault, and then [`STABLE_FOR`].
fn observe(
    writer: &ProbeWriter,
    injected: &InjectedFault,
    in_force: u64,
    recorder: &Recorder,
) -> bool {
    let deadline = recorder.begun() + injected.in_force + STALL_LIMIT;
    let has_recovered = loop {
        if writer.inspect(|writes| first_after(writes, in_force)).is_some() {
            break true;
        }
        if std::time::Instant::now() > deadline {
            break false;
        }
        sleep(POLL_INTERVAL);
    };
    sleep(STABLE_FOR);
    has_recovered
}

/// Adds the fault to the history.
fn record(
    recorder: &Recorder,
    passed: &FaultTimeline,
    hit: (NodeOrWorkerFault, &str),
    hits_leader: bool,
) {
    let fault = Fault {
        t: passed.begun,
        until: passed.healed,
        healed: passed.healed,
        class: hit.0.class().to_owned(),
        nodes: vec![hit.1.to_owned()],
        hits_leader,
        has_majority: true,
        in_force: !matches!(passed.evidence, FaultEvidence::None(_)),
        took: None,
    };
    recorder.watch(|_| Some(Record::Fault(fault)));
}

/// Adds the writer's measurements to the trial.
fn measured(
    mut trial: TrialResult,
    passed: FaultTimeline,
    written: &[ProbeWrite],
    (is_still_led, has_moved): (bool, bool),
) -> TrialResult {
    let FaultTimeline { begun, healed, over, has_recovered, evidence, successor, change, .. } =
        passed;
    for write in written {
        trial.calls.count(write.failure.clone());
    }
    let late = latest(written, begun, healed);
    let all = pauses(written, u64::MAX);
    let gap = |from, until| Some(to_a_tenth(all.longest(TimeSpan { from, until })?.length()));
    let before = pauses(written, begun);
    let before = before.last().and_then(|last| before.longest(TimeSpan { from: 0, until: last }));
    let first = first_after(written, passed.in_force);
    let outcome = match outcome(evidence, has_recovered, is_still_led, late) {
        Outcome::Measured if has_moved => {
            Outcome::Void("the leader had changed before the fault".to_owned())
        }
        outcome => outcome,
    };
    TrialResult {
        outcome,
        gap_ms: gap(begun, healed),
        first_write_ms: first.map(|first| to_a_tenth(first.saturating_sub(begun))),
        gap_after_heal_ms: gap(healed, over),
        gap_before_ms: before.map(|gap| to_a_tenth(gap.length())),
        writer_late_ms: Some(to_a_tenth(late)),
        successor,
        cause: change["cause"].as_str().map(str::to_owned),
        told_gap_ms: change["gap_ms"].as_f64(),
        ..trial
    }
}

fn outcome(evidence: FaultEvidence, has_recovered: bool, is_still_led: bool, late: u64) -> Outcome {
    match evidence {
        FaultEvidence::None(why) => Outcome::Void(why),
        FaultEvidence::Misbehaved(why) => Outcome::Failed(why),
        FaultEvidence::InForce if !has_recovered => {
            Outcome::Failed(format!("no write was acknowledged for {} s", STALL_LIMIT.as_secs()))
        }
        FaultEvidence::InForce if is_still_led => {
            Outcome::Void("the surviving nodes still follow the faulted node".to_owned())
        }
        FaultEvidence::InForce if late > LATE_MAX => {
            Outcome::Void(format!("the writer got no processor for {} ms", late / 1_000_000))
        }
        FaultEvidence::InForce => Outcome::Measured,
    }
}

/// The longest delay of a write that was due in this time.
fn latest(writes: &[ProbeWrite], from: u64, until: u64) -> u64 {
    let due = writes.iter().filter(|write| write.due > from && write.due < until);
    due.map(|write| write.sent.saturating_sub(write.due)).max().unwrap_or_default()
}

/// Nanoseconds as milliseconds, to a tenth.
pub(super) fn to_a_tenth(ns: u64) -> f64 {
    (in_ms(ns) * 10.0).round() / 10.0
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    fn write(due: u64, sent: u64) -> ProbeWrite {
        ProbeWrite { due: due * MS, sent: sent * MS, ended: (sent + 1) * MS, failure: None }
    }

    #[test]
    fn a_trial_without_evidence_is_void_whatever_it_measured() {
        let no = || FaultEvidence::None("state S".to_owned());
        assert_eq!(outcome(no(), true, false, MS), Outcome::Void("state S".to_owned()));
        assert_eq!(outcome(no(), false, false, MS), Outcome::Void("state S".to_owned()));
        assert!(matches!(outcome(FaultEvidence::InForce, true, true, MS), Outcome::Void(_)));
    }

    #[test]
    fn a_writer_that_was_not_scheduled_measured_the_machine() {
        let late = LATE_MAX + 1;
        assert!(matches!(outcome(FaultEvidence::InForce, true, false, late), Outcome::Void(_)));
        assert!(matches!(outcome(FaultEvidence::InForce, false, false, late), Outcome::Failed(_)));
        let writes = [write(0, 400), write(500, 507), write(510, 511), write(900, 999)];
        assert_eq!(latest(&writes, 450 * MS, 800 * MS), 7 * MS, "while the fault is in force");
    }

    #[test]
    fn a_stall_under_a_fault_that_was_in_force_is_a_failure() {
        assert!(matches!(outcome(FaultEvidence::InForce, false, true, MS), Outcome::Failed(_)));
        assert_eq!(outcome(FaultEvidence::InForce, true, false, MS), Outcome::Measured);
        let misbehaved = FaultEvidence::Misbehaved("goes on".to_owned());
        assert_eq!(outcome(misbehaved, true, false, MS), Outcome::Failed("goes on".to_owned()));
    }

    // Situation: writes every 5 ms, a fault from 103 to 300 ms, healed by 400, and none acknowledged from 101 to 221.
    #[test]
    fn the_gap_is_whole_and_what_came_before_the_fault_is_told_apart() {
        let sent = (0..=20).chain(44..=100).map(|number| write(number * 5, number * 5));
        let passed = FaultTimeline {
            begun: 103 * MS,
            in_force: 104 * MS,
            healed: 300 * MS,
            over: 500 * MS,
            has_recovered: true,
            evidence: FaultEvidence::InForce,
            successor: None,
            change: serde_json::Value::Null,
        };
        let writes: Vec<ProbeWrite> = sent.collect();
        let trial = measured(TrialResult::default(), passed, &writes, (false, false));
        assert_eq!((trial.gap_ms, trial.first_write_ms), (Some(120.0), Some(118.0)));
        assert_eq!((trial.gap_before_ms, trial.gap_after_heal_ms), (Some(5.0), Some(5.0)));
        assert_eq!((trial.calls.ok, trial.outcome), (78, Outcome::Measured));
    }
}
