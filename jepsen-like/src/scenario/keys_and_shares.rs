//! `keys-and-shares`: callers add the same `unique` keys, and workers press against the limits of shares, while one
//! leader after the other is killed (S27, S28).

use std::{sync::Arc, time::Duration};

use clap::{Args, value_parser};
use jepsen_like::watch::DuplicateMode;

use super::{
    run::work_token,
    runner::{conclude, run_scenario},
    stressors::SMALL_SETTINGS,
};
use crate::{
    arguments::ClusterArgs,
    cluster::Cluster,
    exit::RunError,
    monitor::{
        ExitAndLogMonitor, KeyAndShareTraffic, StatusSampler, TrafficConfig, record_last_samples,
    },
    nemesis::Nemesis,
    network::NetworkMode,
    recorder::Recorder,
    report::{GoalCheck, Results},
    setup::RunSetup,
};

/// How long a leader stays down, and the time before each kill: longer than a period of a share.
const DOWN: Duration = Duration::from_millis(300);
const REST: Duration = Duration::from_millis(1_500);
/// The promises that this traffic tests.
const PROMISES: [&str; 5] = ["S16", "S17", "S18", "S27", "S28"];

#[derive(Debug, Clone, Args)]
pub(crate) struct KeysAndSharesArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Number of times that the leader is killed
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u16).range(0..=200))]
    kills: u16,
    /// Number of callers that add jobs with a key
    #[arg(long, default_value_t = 8, value_parser = value_parser!(u16).range(1..=64))]
    callers: u16,
    /// Number of keys for each mode: skip, follow and replace
    #[arg(long, default_value_t = 50, value_parser = value_parser!(u16).range(1..))]
    keys: u16,
    /// Number of adds for each mode
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u16).range(1..))]
    adds: u16,
    /// Number of workers for the jobs with a key; with 0 they start only at the end, so each key has one job
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u16).range(0..=64))]
    key_workers: u16,
    /// Number of shares, which get bursts of jobs in turn
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u16).range(1..))]
    shares: u16,
    /// Number of workers for the jobs with a share
    #[arg(long, default_value_t = 8, value_parser = value_parser!(u16).range(1..=64))]
    share_workers: u16,
    /// Jobs of one share that may run at once
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u16).range(1..=100))]
    share_max_leased: u16,
    /// Jobs of one share that may start per second
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u16).range(1..=100))]
    share_rate: u16,
}

/// The exit code.
pub(crate) fn keys_and_shares(arguments: &KeysAndSharesArgs) -> Result<u8, RunError> {
    let mut setup = RunSetup::begin("keys-and-shares", &arguments.cluster, NetworkMode::Loopback)?;
    // Then the killed leaders start from snapshots, which must have the merged adds, periods and pauses.
    setup.plan.variables.extend(SMALL_SETTINGS);
    let results = run_scenario(&setup, &setup.folder, |cluster, recorder| {
        arguments.press(cluster, recorder, setup.seed)
    })?;
    Ok(conclude(&results, arguments.cluster.output))
}

impl KeysAndSharesArgs {
    fn config(&self) -> TrafficConfig {
        TrafficConfig {
            callers: self.callers.into(),
            pause: Duration::ZERO,
            keys: self.keys.into(),
            key_workers: self.key_workers.into(),
            share_workers: self.share_workers.into(),
            shares: self.shares.into(),
            max_leased: self.share_max_leased.into(),
            rate: self.share_rate.into(),
        }
    }

    fn press(
        &self,
        cluster: &mut Cluster,
        recorder: &Arc<Recorder>,
        seed: u64,
    ) -> Result<Results, RunError> {
        let token = self.cluster.encrypted.then(|| work_token(cluster)).transpose()?;
        let sampler = StatusSampler::start(cluster, recorder)?;
        let unable = "this `queue` refuses limits for shares; they need release 0.4";
        let pressure = KeyAndShareTraffic::start(cluster, self.config(), token, seed)?;
        let pressure = pressure.ok_or_else(|| RunError::Unable(unable.to_owned()))?;
        let first_term = cluster.greatest_term();
        let mut nemesis = Nemesis::new(&[], seed, recorder, self.cluster.verbose);
        let (adds, kills) =
            (usize::from(self.adds) * DuplicateMode::ALL.len(), usize::from(self.kills));
        // Each kill has its part of the adds, and comes when half of that part is sent.
        for kill in 0..kills {
            std::thread::sleep(REST);
            cluster.wait_ready("all nodes are ready before the next kill")?;
            cluster.eventually("all nodes know the leader", || cluster.leader())?;
            pressure.allow(adds * (kill + 1) / kills);
            wait_for_adds(&pressure, adds * (2 * kill + 1) / (2 * kills), cluster)?;
            nemesis.kill_leader(cluster, DOWN)?;
        }
        pressure.allow(adds);
        wait_for_adds(&pressure, adds, cluster)?;
        std::thread::sleep(REST);
        cluster.wait_ready("all nodes are ready after the last kill")?;
        let seconds = recorder.begun().elapsed().as_secs_f64();
        pressure.finish(cluster, recorder)?;
        sampler.finish();
        record_last_samples(cluster, recorder);
        ExitAndLogMonitor::default().inspect(cluster, recorder)?;
        let terms_begun = cluster.greatest_term().saturating_sub(first_term);
        let killed = nemesis.happened.iter().filter(|fault| fault.in_force).count();
        let is_killed = killed == kills && terms_begun >= u64::from(self.kills);
        let starts = cluster.starts_from_snapshots;
        let counted =
            format!("{killed}; {terms_begun} terms begun, {starts} starts from a snapshot");
        let checks =
            vec![GoalCheck::evidence("leaders killed", counted, kills.to_string(), is_killed)];
        let mut promises = Results::observed(recorder)?.promises;
        promises.retain(|promise| PROMISES.contains(&promise.id.as_str()));
        let (name, faults) = (format!("keys and shares, {seconds:.0} s"), nemesis.happened);
        Ok(Results { name, checks, promises, terms_begun, seconds, faults, ..Results::default() })
    }
}

/// Waits until this many adds have begun. Fails if none begins for a minute.
fn wait_for_adds(
    pressure: &KeyAndShareTraffic,
    count: usize,
    cluster: &Cluster,
) -> Result<(), RunError> {
    loop {
        let begun = pressure.adds();
        if begun >= count {
            return Ok(());
        }
        cluster.eventually("the callers add", || (pressure.adds() > begun).then_some(()))?;
    }
}
