//! Runs the rows of the table, each on a new cluster.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use super::{
    Outcome, TrialConfig, TrialResult, TrialSeries, VictimRole, WRITE_EVERY_MS, handover,
    row::{VOID_PERCENT_MAX, voids},
    table::{line, target},
    trial,
};
use crate::{
    arguments::{ClusterArgs, FailoverArgs, FailoverMatrixArgs},
    cluster::Cluster,
    doctor::Capability,
    exit::RunError,
    nemesis::{
        NodeOrWorkerFault::{
            self, Kill, OneWayIn, OneWayOut, Partition, Restart, Stop, TcpCut, Term, Twin,
        },
        command_workers,
    },
    network::{DnsHealth, InjectedRoundTrips, NetworkMode},
    report::{GoalCheck, Results},
    scenario::runner::{ScenarioContext, conclude, measure},
    setup::{RunSetup, print_progress},
};
use jepsen_like::random::SeededRng;

/// The faults of the table, with a row for each.
const OF_NODES: [&[NodeOrWorkerFault]; 6] =
    [&[Kill], &[Stop], &[Partition], &[OneWayOut, OneWayIn], &[TcpCut], &[Term]];
const OF_WORKERS: [NodeOrWorkerFault; 5] = [Kill, Stop, Partition, Restart, Twin];

/// `failover`: the exit code.
pub(crate) fn failover(arguments: &FailoverArgs) -> Result<u8, RunError> {
    let FailoverArgs {
        cluster,
        fault,
        target,
        load,
        round_trip,
        dns,
        write_every,
        trials,
        gap_goal,
    } = arguments;
    if !dns.is_empty() && !matches!(fault.faults(), Some((_, false))) {
        return Err(RunError::Unable("--dns needs a --fault of a node, such as kill".to_owned()));
    }
    let write_every = Duration::from_millis(*write_every);
    let gap_goal = round_trip.map_or(*gap_goal, |distance| gap_goal.at(distance.longest()));
    let Some((faults, is_of_workers)) = fault.faults() else {
        let load = if *load == 0 { 64 } else { *load };
        let all = FailoverMatrixArgs {
            cluster: cluster.clone(),
            load,
            trials: *trials,
            quick: false,
            gap_goal,
        };
        return matrix_apart(&all, *round_trip, write_every);
    };
    let target = if is_of_workers { VictimRole::Worker } else { *target };
    let row = TrialSeries::new(&faults, target, *load, gap_goal);
    if dns.is_empty() {
        return run(cluster, *round_trip, vec![row], *trials, write_every);
    }
    let rows = dns.iter().map(|dns| TrialSeries { dns: *dns, ..row.clone() }).collect();
    run(&ClusterArgs { netns: true, ..cluster.clone() }, *round_trip, rows, *trials, write_every)
}

/// `failover-matrix`: the exit code.
pub(crate) fn matrix(arguments: &FailoverMatrixArgs) -> Result<u8, RunError> {
    matrix_apart(arguments, None, Duration::from_millis(WRITE_EVERY_MS))
}

fn matrix_apart(
    arguments: &FailoverMatrixArgs,
    distance: Option<InjectedRoundTrips>,
    write_every: Duration,
) -> Result<u8, RunError> {
    let FailoverMatrixArgs { cluster, load, trials, quick, gap_goal } = arguments;
    let row = |faults: &[_], target, load| TrialSeries::new(faults, target, load, *gap_goal);
    let of_nodes = [VictimRole::Leader, VictimRole::Follower].into_iter().flat_map(|target| {
        OF_NODES.into_iter().flat_map(move |faults| [0, *load].map(|load| (faults, target, load)))
    });
    let of_nodes = of_nodes.map(|(faults, target, load)| row(faults, target, load));
    let of_workers = OF_WORKERS.iter().map(|fault| row(&[*fault], VictimRole::Worker, 0));
    let of_dns = [DnsHealth::Slow, DnsHealth::Down]
        .map(|dns| TrialSeries { dns, ..row(&[Kill], VictimRole::Leader, 0) });
    let rows = of_nodes.chain(of_dns).chain(of_workers).collect();
    // All rows use the same network, so that their measurements are comparable.
    let cluster = ClusterArgs { netns: true, ..cluster.clone() };
    run(&cluster, distance, rows, if *quick { 3 } else { *trials }, write_every)
}

/// Measures each row on a cluster of its own, and reports all rows together.
fn run(
    arguments: &ClusterArgs,
    distance: Option<InjectedRoundTrips>,
    mut rows: Vec<TrialSeries>,
    trials: u16,
    write_every: Duration,
) -> Result<u8, RunError> {
    let needs_hub = rows.iter().flat_map(|row| &row.faults).any(|f| f.is_of_the_network());
    let network_mode = if needs_hub { NetworkMode::Namespaces } else { NetworkMode::Loopback };
    let setup = RunSetup::begin_apart("failover", arguments, network_mode, distance)?;
    let mut left_out = None;
    if rows.iter().any(|row| row.dns != DnsHealth::Healthy)
        && let Err(why) = Capability::Dns.try_out(setup.plan.network_mode)
    {
        rows.retain(|row| row.dns == DnsHealth::Healthy);
        left_out = Some(GoalCheck::evidence("faults of DNS", why, "possible", false));
    }
    let mut all = Results::default();
    for row in rows {
        let folder = format!("{}-{}-{}", row.fault_name(), target(row.target), row.load);
        let results = measure(&setup, &setup.folder.join(folder), |cluster, stage| {
            fill(cluster, stage, row, trials, write_every)
        })?;
        if all.rows.is_empty() {
            all = results;
        } else {
            all.rows.extend(results.rows);
        }
    }
    let comparisons = all.rows.iter().filter_map(|row| row.compare_with_healthy_dns(&all.rows));
    all.checks = comparisons.chain(left_out).collect();
    all.verdict = all.judged();
    Ok(conclude(&all, arguments.output))
}

/// Runs the trials of one row.
fn fill(
    cluster: &mut Cluster,
    stage: &ScenarioContext,
    mut row: TrialSeries,
    trials: u16,
    write_every: Duration,
) -> Result<Results, RunError> {
    print_progress(&format!("{}, {} clients, {trials} trials", row.name(), row.load));
    let setting =
        TrialConfig { stage, load: row.load, completed: Arc::default(), waits_for_gossip: true };
    row.trials = run_trials(cluster, &setting, (&row, trials), write_every)?;
    (_, row.load_completed_twice) = setting.completed.counts();
    let seconds = stage.recorder.begun().elapsed().as_secs_f64();
    Ok(Results { name: row.name(), seconds, rows: vec![row], ..Results::default() })
}

fn run_trials(
    cluster: &mut Cluster,
    setting: &TrialConfig<'_>,
    (row, asked): (&TrialSeries, u16),
    write_every: Duration,
) -> Result<Vec<TrialResult>, RunError> {
    let mut random = SeededRng::of(setting.stage.seed);
    if row.target == VictimRole::Worker {
        command_workers::start(cluster)?;
    }
    let mut trials: Vec<TrialResult> = vec![];
    let mut faults = row.faults.iter().copied().cycle();
    // A void trial is repeated at the end.
    let mut again = VecDeque::new();
    for number in 1..=u16::MAX {
        if trials.len() >= due(asked.into(), voids(&trials)) {
            break;
        }
        let next = if number <= asked { faults.next() } else { again.pop_front() };
        let Some(fault) = next else { break };
        let trial = match row.target {
            VictimRole::Worker => handover::run(cluster, setting, fault, number, &mut random)?,
            target => trial::run(
                cluster,
                setting,
                (fault, target, row.dns),
                write_every,
                number,
                &mut random,
            )?,
        };
        if setting.stage.is_verbose {
            print_progress(&line(&trial, asked));
        }
        if matches!(trial.outcome, Outcome::Void(_)) {
            again.push_back(fault);
        }
        trials.push(trial);
    }
    Ok(trials)
}

/// The number of trials to run in all. Void trials are repeated, unless the result is already unknown: more trials must
/// not reduce their share.
const fn due(asked: usize, voids: usize) -> usize {
    if voids * 100 > asked * VOID_PERCENT_MAX { asked } else { asked + voids }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn void_trials_are_repeated_as_long_as_the_run_may_prove_something() {
        assert_eq!(due(20, 0), 20);
        assert_eq!(due(20, 2), 22);
        assert_eq!(due(20, 3), 20, "over a tenth: no repeating thins them out");
        assert_eq!(due(5, 1), 5);
    }
}
