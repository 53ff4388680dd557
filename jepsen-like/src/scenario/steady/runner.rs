//! Runs one condition on a cluster, and reports the checks.

use std::time::{Duration, Instant};

use jepsen_like::watch::{Fault, Record};

use super::traffic::Traffic;
use crate::{
    arguments::ClusterArgs,
    cluster::Cluster,
    exit::RunError,
    network::NetworkMode,
    report::{GoalCheck, Results},
    scenario::runner::{ScenarioContext, conclude, measure},
    setup::{RunSetup, print_progress},
    verdict::GoalVerdict,
};

/// The intervals for polling the cluster and for printing progress.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The result of a condition.
pub(super) struct ScenarioResult {
    /// The command and its condition: `loss, 60 % of all datagrams`.
    pub(super) name: String,
    /// The nodes that it hit, if any.
    pub(super) nodes: Vec<String>,
    /// The time in which it was in force, ns.
    pub(super) from: u64,
    pub(super) until: u64,
    pub(super) checks: Vec<GoalCheck>,
}

/// Runs `act` on a new cluster, and prints its checks; the exit code.
pub(super) fn run_steady(
    verb: &str,
    arguments: &ClusterArgs,
    network_mode: NetworkMode,
    act: impl FnOnce(&mut Cluster, &ScenarioContext) -> Result<ScenarioResult, RunError>,
) -> Result<u8, RunError> {
    run_steady_in(&RunSetup::begin(verb, arguments, network_mode)?, verb, arguments, act)
}

/// Like [`run_steady`], in a run that has begun.
pub(super) fn run_steady_in(
    setup: &RunSetup,
    verb: &str,
    arguments: &ClusterArgs,
    act: impl FnOnce(&mut Cluster, &ScenarioContext) -> Result<ScenarioResult, RunError>,
) -> Result<u8, RunError> {
    let results = measure(setup, &setup.folder, |cluster, stage| {
        let ScenarioResult { name, nodes, from, until, checks } = act(cluster, stage)?;
        if !nodes.is_empty() {
            let fault = Fault {
                t: from,
                until,
                healed: until,
                class: verb.to_owned(),
                nodes,
                hits_leader: true,
                has_majority: true,
                in_force: checks.iter().all(|check| check.verdict != GoalVerdict::Unknown),
                took: None,
            };
            stage.recorder.watch(|_| Some(Record::Fault(fault)));
        }
        let seconds = Duration::from_nanos(until - from).as_secs_f64();
        Ok(Results { name, checks, seconds, ..Results::default() })
    })?;
    Ok(conclude(&results, arguments.output))
}

impl ScenarioContext {
    /// Waits this long and calls `inspect` all the time. Prints progress if verbose.
    pub(super) fn last(&self, time: Duration, traffic: &Traffic, mut inspect: impl FnMut()) {
        let begun = Instant::now();
        let mut detail = begun;
        while let Some(left) = time.checked_sub(begun.elapsed()).filter(|left| !left.is_zero()) {
            std::thread::sleep(left.min(POLL_INTERVAL));
            inspect();
            if self.is_verbose && detail.elapsed() >= PROGRESS_INTERVAL {
                detail = Instant::now();
                let (seconds, seen) = (begun.elapsed().as_secs_f64(), traffic.sampler.so_far());
                let (elections, members) = (seen.elections.count(), seen.members.count());
                print_progress(&format!(
                    "  {seconds:.0} s: {elections} elections, {members} member changes"
                ));
            }
        }
    }
}
