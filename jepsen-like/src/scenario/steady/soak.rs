//! `soak`: full load for a long time, also with other programs on the cores. No node may start an election.

use std::time::{Duration, Instant};

use super::{
    SoakArgs,
    burners::CpuBurners,
    runner::{ScenarioResult, run_steady_in},
    traffic::Traffic,
};
use crate::{exit::RunError, network::NetworkMode, report::GoalCheck, setup::RunSetup};

/// The interval of the writer whose latency is reported.
const WRITE_EVERY: Duration = Duration::from_millis(5);
/// The pause between two reads. It is long enough for the cluster to be idle in between.
const READ_PAUSE: Duration = Duration::from_secs(1);

/// The exit code.
pub(crate) fn soak(arguments: &SoakArgs) -> Result<u8, RunError> {
    let SoakArgs { cluster: common, minutes, load, round_trip, burn } = arguments;
    let setup = RunSetup::begin_apart("soak", common, NetworkMode::Loopback, *round_trip)?;
    run_steady_in(&setup, "soak", common, |cluster, stage| {
        let leader = cluster.wait_settled("the cluster is settled before the run")?;
        // Through a follower, so that the latency includes the way to the leader.
        let writer = (*load > 0).then_some((leader + 1) % cluster.nodes.len());
        let traffic = Traffic::start(cluster, stage, (writer.as_slice(), WRITE_EVERY), *load)?;
        let burners = CpuBurners::start(*burn, &cluster.sweeper)?;
        let stolen_before = stolen_time();
        let from = stage.recorder.now();
        let (mut reads, mut failed_reads, mut read_at) = (0, 0, Instant::now());
        stage.last(*minutes, &traffic, || {
            if Instant::now() >= read_at {
                let node = &cluster.nodes[reads % cluster.nodes.len()];
                failed_reads += u64::from(!cluster.control.reads(node.http, "/work/status"));
                (reads, read_at) = (reads + 1, Instant::now() + READ_PAUSE);
            }
        });
        let until = stage.recorder.now();
        let stolen = stolen_time().and_then(|after| after.checked_sub(stolen_before?));
        let burnt = burners.check();
        drop(burners);
        let observed = traffic.finish(cluster, stage);
        let read = GoalCheck::at_most("failed reads", failed_reads, 0);
        let read = read.detail(format!("{failed_reads} of {reads}")).if_tested(reads > 0);
        let mut checks = vec![observed.elections(0), read];
        checks.extend(writer.map(|_| observed.failed_requests()));
        checks.extend(observed.load(*load));
        checks.extend(observed.latency());
        checks.extend(stolen.map(|stolen| {
            let ms = stolen.as_secs_f64() * 1000.0;
            GoalCheck::measurement("CPU time taken by the host (steal), ms", ms, stolen.as_millis())
        }));
        checks.extend([observed.voters(), observed.looks()]);
        checks.extend(burnt);
        let name = format!("soak, {load} clients, {burn} cores burnt");
        Ok(ScenarioResult { name, nodes: vec![], from, until, checks })
    })
}

/// The CPU time that the host has taken from all cores of this virtual machine since boot; `None` if it is unknown.
fn stolen_time() -> Option<Duration> {
    parse_steal(&std::fs::read_to_string("/proc/stat").ok()?)
}

/// Steal is the eighth counter, in ticks of 10 ms. It stays at 0 if no host reports it.
fn parse_steal(stat: &str) -> Option<Duration> {
    let counters = stat.lines().next()?.strip_prefix("cpu ")?;
    let ticks: u64 = counters.split_whitespace().nth(7)?.parse().ok()?;
    (ticks > 0).then(|| Duration::from_millis(ticks.saturating_mul(10)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steal_is_absent_unless_the_host_reports_it() {
        assert_eq!(parse_steal("cpu  1 2 3 4 5 6 7 8 9 10\n"), Some(Duration::from_millis(80)));
        assert_eq!(parse_steal("cpu  1 2 3 4 5 6 7 0 0 0\n"), None);
        assert_eq!(parse_steal("cpu  1 2 3 4\ncpu0 1 2 3 4\n"), None);
    }
}
