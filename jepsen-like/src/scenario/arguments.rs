//! The command line of `run`.

use std::{path::PathBuf, time::Duration};

use clap::Args;

use super::{attach::ExternalClusterArgs, stressors::Stressor};
use crate::{arguments::ClusterArgs, cluster::ServerBinary, exit::RunError, nemesis::FaultClass};
use jepsen_like::workload::Workload;

#[derive(Debug, Clone, Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    #[command(flatten)]
    pub(crate) attach: ExternalClusterArgs,
    /// Seconds during which faults are injected; filling the cluster comes after that
    #[arg(long, default_value = "60", value_parser = seconds)]
    pub(crate) time: Duration,
    /// Classes of faults, comma-separated [default: as many as fit into the time and work here]
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(crate) faults: Vec<FaultClass>,
    /// Kind of most jobs
    #[arg(long, value_enum, default_value_t = Workload::Mixed)]
    pub(crate) workload: Workload,
    /// Test the server's test build, whose disk, power and clocks can fail [default: `cargo run` builds it]
    #[arg(long, value_name = "PATH", num_args = 0..=1, conflicts_with = "queue_bin")]
    #[expect(clippy::option_option, reason = "the flag may come without its value")]
    pub(crate) test_build: Option<Option<PathBuf>>,
    /// Connect the nodes through proxies, which need no namespaces but can only cut links and lose datagrams
    #[arg(long, conflicts_with = "netns")]
    pub(crate) proxies: bool,
    /// Operations per second of all clients together
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) rate: u32,
    /// Disable these stressors, comma-separated
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        value_name = "STRESSOR",
        conflicts_with = "addr"
    )]
    pub(crate) without: Vec<Stressor>,
    /// Keep the server's default sizes of segments, snapshots and the disk's reserve; the disks are larger
    #[arg(long, conflicts_with = "addr")]
    pub(crate) default_settings: bool,
    /// Exit with code 2 (unknown) if the run never met a condition that it can set up on this machine
    #[arg(long, conflicts_with = "addr")]
    pub(crate) require_conditions: bool,
}

impl RunArgs {
    /// Replaces the server by its test build if `--test-build` is set.
    pub(super) fn with_server(&self) -> Result<Self, RunError> {
        let mut decided = self.clone();
        if let Some(named) = &self.test_build {
            decided.cluster.queue_bin = Some(ServerBinary::test_build(named.as_deref())?);
            // The test build isn't optimized: with short timers, followers give up on working leaders.
            if !self.cluster.serve_flag.iter().any(|flag| flag.starts_with("--timing")) {
                decided.cluster.serve_flag.push("--timing=wide".to_owned());
            }
        }
        Ok(decided)
    }
}

fn seconds(text: &str) -> Result<Duration, String> {
    let seconds: u64 = text
        .strip_suffix('s')
        .unwrap_or(text)
        .parse()
        .map_err(|_| format!("`{text}` isn't a number of seconds, such as 60 or 60s"))?;
    if seconds == 0 {
        Err("at least 1 second".to_owned())
    } else {
        Ok(Duration::from_secs(seconds))
    }
}
