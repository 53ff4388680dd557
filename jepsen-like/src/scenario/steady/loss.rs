//! `loss`: a share of all datagrams is lost, but no TCP. No node may lose its vote or the leadership. Living workers
//! keep their leases, and the cluster still notices dead ones.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    PacketLossArgs,
    leases::LeaseHolders,
    runner::{ScenarioResult, run_steady},
    traffic::Traffic,
};
use crate::{
    cluster::{Cluster, CommandWorker, Process},
    exit::RunError,
    measure::{Distribution, as_number, percent},
    nemesis::{NodeOrWorkerFault, command_workers},
    network::{NetworkMode, Rule, RuleAction},
    report::GoalCheck,
    scenario::{
        failover::{Outcome, TrialConfig, TrialResult, handover, prove_nothing},
        runner::ScenarioContext,
    },
    setup::print_progress,
};
use jepsen_like::random::SeededRng;

/// The interval of the writer.
const WRITE_EVERY: Duration = Duration::from_millis(20);
/// The time between the handover of a job and the next kill.
const KILL_EVERY: Duration = Duration::from_secs(5);
/// Up to this loss, in percent, living workers keep 99 % of their leases, and the cluster notices a dead worker.
const BOUNDED_UP_TO: u8 = 60;
/// The least number of datagrams for a meaningful share.
const DATAGRAMS_MIN: u64 = 300;
/// How far the share of lost datagrams may be off, in percentage points.
const SHARE_OFF_MAX: f64 = 4.0;

/// The exit code.
pub(crate) fn loss(arguments: &PacketLossArgs) -> Result<u8, RunError> {
    run_steady("loss", &arguments.cluster, NetworkMode::Namespaces, |cluster, stage| {
        run(cluster, stage, arguments)
    })
}

fn run(
    cluster: &mut Cluster,
    stage: &ScenarioContext,
    arguments: &PacketLossArgs,
) -> Result<ScenarioResult, RunError> {
    let PacketLossArgs { udp, minutes, load, agents: living, slots, .. } = arguments;
    let leader = cluster.wait_settled("the cluster is settled before the run")?;
    command_workers::start(cluster)?;
    let first_living = cluster.workers.len();
    let mut leases = LeaseHolders::start(cluster, *living, *slots)?;
    cluster.wait_gossip()?;
    let writer = (leader + 1) % cluster.nodes.len();
    let traffic = Traffic::start(cluster, stage, (&[writer], WRITE_EVERY), *load)?;

    let (from, begun) = (stage.recorder.now(), Instant::now());
    let all = cluster.addresses();
    let rules = [RuleAction::CountUdp, RuleAction::LoseUdp(*udp)];
    cluster.network.set(rules.map(|effect| Rule::between(&all, &all, effect)).concat())?;
    leases.feed(cluster, stage.seed, *minutes)?;
    let handovers = kill_again_and_again(cluster, stage, begun + *minutes)?;
    let datagrams = evidence(cluster, *udp)?;
    let leases = leases.read(cluster)?;
    let living = self::living(cluster, first_living);
    let until = stage.recorder.now();
    cluster.network.heal()?;
    let observed = traffic.finish(cluster, stage);

    let is_bounded = *udp <= BOUNDED_UP_TO;
    let twice = handovers.iter().filter(|trial| trial.completed_twice).count();
    let members = &observed.seen.members;
    let mut checks = vec![
        observed.voters(),
        observed.elections(0),
        leases.lost_check(is_bounded.then_some(1.0)),
        leases.completed_twice_check(),
        GoalCheck::at_most("handed-over jobs completed twice", twice as u64, 0),
        detection(&handovers, is_bounded),
        observed.failed_requests(),
        GoalCheck::measurement(
            "members' states, changes",
            as_number(members.count()),
            members.summary(),
        ),
    ];
    checks.extend(observed.latency());
    checks.extend(observed.load(*load));
    checks.extend([datagrams, living, observed.looks()]);
    let name = format!("loss, {udp} % of all datagrams");
    Ok(ScenarioResult { name, nodes: cluster.labels(), from, until, checks })
}

/// Kills command workers that hold a job, one after another, and measures how long each job has no holder.
fn kill_again_and_again(
    cluster: &mut Cluster,
    stage: &ScenarioContext,
    deadline: Instant,
) -> Result<Vec<TrialResult>, RunError> {
    // Under such a loss gossip may never be whole.
    let setting =
        TrialConfig { stage, load: 0, completed: Arc::default(), waits_for_gossip: false };
    let mut random = SeededRng::of(stage.seed);
    let mut trials = vec![];
    for number in 1..=u16::MAX {
        let trial = handover::run(cluster, &setting, NodeOrWorkerFault::Kill, number, &mut random)?;
        if stage.is_verbose {
            print_progress(&format!(
                "  handover {number}: {:?} ms, {:?}",
                trial.gap_ms, trial.cause
            ));
        }
        trials.push(trial);
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            break;
        }
        std::thread::sleep(left.min(KILL_EVERY));
    }
    Ok(trials)
}

/// Checks the share of datagrams that were lost.
fn evidence(cluster: &Cluster, asked: u8) -> Result<GoalCheck, RunError> {
    let packets = cluster.network.packets()?;
    let sum = |counted: fn(RuleAction) -> bool| -> u64 {
        packets.iter().filter(|(rule, _)| counted(rule.effect)).map(|(_, packets)| packets).sum()
    };
    let all = sum(|effect| effect == RuleAction::CountUdp);
    let lost = sum(|effect| matches!(effect, RuleAction::LoseUdp(_)));
    Ok(loss_check(all, lost, asked))
}

fn loss_check(all: u64, lost: u64, asked: u8) -> GoalCheck {
    let share = percent(lost, all);
    let is_there = all >= DATAGRAMS_MIN && (share - f64::from(asked)).abs() <= SHARE_OFF_MAX;
    let detail = format!("{lost} of {all} ({share:.1} %)");
    let asked = format!("{asked} ± {SHARE_OFF_MAX} % of {DATAGRAMS_MIN} or more");
    GoalCheck::evidence("datagrams lost", detail, asked, is_there).valued(share)
}

/// Checks that the other workers live.
fn living(cluster: &mut Cluster, first: usize) -> GoalCheck {
    let workers = &cluster.workers[first..];
    let lives = |worker: &&CommandWorker| worker.process.as_ref().is_some_and(Process::lives);
    let count = workers.iter().filter(lives).count();
    let asked = format!("all {}", workers.len());
    GoalCheck::evidence("agents that live", count, asked, count == workers.len())
}

/// Checks that the job of each killed worker was handed over, and before the end of its lease if `is_bounded`.
fn detection(trials: &[TrialResult], is_bounded: bool) -> GoalCheck {
    let measured: Vec<&TrialResult> =
        trials.iter().filter(|trial| trial.outcome == Outcome::Measured).collect();
    let found_out =
        measured.iter().filter(|trial| trial.cause.as_deref() == Some("worker_down")).count();
    let gaps: Distribution = measured
        .iter()
        .filter_map(|trial| trial.gap_ms)
        .map(|ms| Duration::from_secs_f64(ms / 1000.0))
        .collect();
    let ms = |gap: Option<Duration>| gap.map_or(0, |gap| gap.as_millis());
    let detail = format!(
        "{} of {} handed over, {found_out} as worker_down, p50 / max {} / {} ms",
        measured.len(),
        trials.len(),
        ms(gaps.median()),
        ms(gaps.max())
    );
    let has_failed = trials.iter().any(|trial| matches!(trial.outcome, Outcome::Failed(_)));
    let holds = !has_failed && (!is_bounded || found_out == measured.len());
    let asked = if is_bounded { "all, as worker_down" } else { "all" };
    GoalCheck::must("jobs of killed agents", detail, asked, holds).if_tested(!prove_nothing(trials))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::GoalVerdict;

    fn trial(outcome: Outcome, cause: &str) -> TrialResult {
        TrialResult {
            outcome,
            gap_ms: Some(400.0),
            cause: Some(cause.to_owned()),
            ..TrialResult::default()
        }
    }

    #[test]
    fn a_lease_that_had_to_run_out_was_not_detected() {
        let trials = [trial(Outcome::Measured, "worker_down"), trial(Outcome::Measured, "expired")];
        assert_eq!(detection(&trials, true).verdict, GoalVerdict::Missed);
        assert_eq!(detection(&trials, false).verdict, GoalVerdict::Met);
        assert_eq!(detection(&trials[..1], true).verdict, GoalVerdict::Met);
    }

    #[test]
    fn a_job_that_nobody_got_is_a_miss_and_no_kill_is_unknown() {
        let failed = trial(Outcome::Failed("nobody".to_owned()), "worker_down");
        assert_eq!(detection(&[failed], false).verdict, GoalVerdict::Missed);
        assert_eq!(detection(&[], true).verdict, GoalVerdict::Unknown);
        let void = trial(Outcome::Void("it lives".to_owned()), "worker_down");
        let mut trials = vec![void.clone()];
        assert_eq!(detection(&trials, true).verdict, GoalVerdict::Unknown);
        trials.extend(vec![trial(Outcome::Measured, "worker_down"); 9]);
        assert_eq!(detection(&trials, true).verdict, GoalVerdict::Met, "one of ten is borne");
        trials.push(void);
        assert_eq!(detection(&trials, true).verdict, GoalVerdict::Unknown, "two of eleven are not");
    }

    #[test]
    fn the_share_that_was_lost_is_to_be_the_one_asked_for() {
        assert_eq!(loss_check(1000, 620, 60).verdict, GoalVerdict::Met);
        assert_eq!(loss_check(1000, 500, 60).verdict, GoalVerdict::Unknown);
        assert_eq!(loss_check(10, 6, 60).verdict, GoalVerdict::Unknown);
    }
}
