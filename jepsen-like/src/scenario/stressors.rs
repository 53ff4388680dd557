//! The production stressors that `run` sets up besides its faults, with their sizes and settings.

use std::{collections::BTreeMap, time::Duration};

use clap::ValueEnum;

use super::RunArgs;
use crate::{
    cluster::{ClusterConfig, DiskAndMemorySizes},
    network,
    setup::print_progress,
};

pub(super) const MIB: u64 = 1 << 20;
/// With these settings, snapshots come every few seconds, and a follower that was down needs one.
pub(super) const SMALL_SETTINGS: [(&str, &str); 3] = [
    ("QUEUE_SEGMENT_BYTES", "1048576"),
    ("QUEUE_SNAPSHOT_LOG_BYTES", "1048576"),
    ("QUEUE_KEPT_ENTRIES", "500"),
];
const SMALL_RESERVE: (&str, &str) = ("QUEUE_DISK_RESERVE_BYTES", "33554432");
/// The reserve and the smallest disk, bytes: with these settings, and with the server's defaults.
const SMALL_DISK: (u64, u64) = (32 * MIB, 128 * MIB);
const DEFAULT_DISK: (u64, u64) = (256 * MIB, 768 * MIB);
/// The disks have five sizes, this far apart.
const DISK_STEP: u64 = 24 * MIB;
const MEMORY: u64 = 512 * MIB;
/// Disks and memory grow by this for each operation of the clients, bytes. The checkers need every finished job, so no
/// node may run short before the final read.
const OPERATION_BYTES: u64 = 2_000;
/// The most that they grow. The disks take the machine's memory.
const GROWTH_MAX: u64 = 2_048 * MIB;

/// A stressor that `run` sets up by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Stressor {
    /// A closed cluster: TLS, and a `work` token for producers and workers.
    Encryption,
    /// Long payloads, tags, results, errors and progress during the faults.
    LongTexts,
    /// Corrupted bytes in payload files.
    Damage,
    /// Small disks of different sizes, which a client fills.
    DiskLimit,
    /// A memory limit, which a client reaches.
    MemoryLimit,
    /// Short segments and frequent snapshots.
    #[value(skip)]
    SmallSettings,
    /// A follower that is down while the others go on.
    #[value(skip)]
    AbsentFollower,
    /// The client that uses every kind of command.
    #[value(skip)]
    Filling,
}

const ALL: [Stressor; 8] = [
    Stressor::Encryption,
    Stressor::LongTexts,
    Stressor::Damage,
    Stressor::DiskLimit,
    Stressor::MemoryLimit,
    Stressor::SmallSettings,
    Stressor::AbsentFollower,
    Stressor::Filling,
];

/// The stressors of one run.
#[derive(Debug, Clone, Default)]
pub(super) struct Stressors {
    /// The reason for each one that is left out.
    left_out: BTreeMap<Stressor, String>,
}

impl Stressors {
    /// Decides which stressors the arguments and this machine allow.
    pub(super) fn choose(arguments: &RunArgs) -> Self {
        use Stressor::{AbsentFollower, Damage, DiskLimit, MemoryLimit, SmallSettings};
        let mut chosen = Self::default();
        let cluster = &arguments.cluster;
        let sets = |flag: &str| cluster.serve_flag.iter().any(|set| set.starts_with(flag));
        let is_long = growth(arguments.time, arguments.rate) > GROWTH_MAX;
        chosen.leave_out(&arguments.without, "--without names it");
        for (is_so, stressors, why) in [
            (arguments.default_settings, &[SmallSettings][..], "the settings are the defaults"),
            (cluster.nodes < 3, &[Damage, AbsentFollower], "needs 3 nodes"),
            (cluster.dir.is_some(), &[DiskLimit], "--dir names the disk"),
            (sets("--disk-reserve"), &[DiskLimit], "--serve-flag sets the reserve"),
            (sets("--memory-max"), &[MemoryLimit], "--serve-flag sets the limit"),
            (is_long, &[DiskLimit, MemoryLimit], "the run has too many operations for limits"),
        ] {
            chosen.leave_out(if is_so { stressors } else { &[] }, why);
        }
        if let Some(why) = chosen.needs_mounts().then(network::mount_obstacle).flatten() {
            chosen.leave_out(&[DiskLimit, MemoryLimit], &why);
        }
        chosen
    }

    fn leave_out(&mut self, stressors: &[Stressor], why: &str) {
        for stressor in stressors {
            self.left_out.entry(*stressor).or_insert_with(|| why.to_owned());
        }
    }

    pub(super) fn has(&self, stressor: Stressor) -> bool {
        self.why_not(stressor).is_none()
    }

    /// The reason why a stressor is left out.
    pub(super) fn why_not(&self, stressor: Stressor) -> Option<&str> {
        self.left_out.get(&stressor).map(String::as_str)
    }

    /// Whether the run needs a mount namespace of its own.
    pub(super) fn needs_mounts(&self) -> bool {
        self.has(Stressor::DiskLimit) || self.has(Stressor::MemoryLimit)
    }

    /// The nodes' `disk_reserve_bytes`, and the smallest disk of a short run.
    pub(super) fn disk_bytes(&self) -> (u64, u64) {
        if self.has(Stressor::SmallSettings) { SMALL_DISK } else { DEFAULT_DISK }
    }

    /// Adds the stressors to the plan of the cluster, and prints those that are left out.
    pub(super) fn add_to(&mut self, plan: &mut ClusterConfig, arguments: &RunArgs, seed: u64) {
        if !plan.binary.has_cluster_keys {
            self.leave_out(&ALL, "this `queue` is older than release 0.3");
        }
        for (stressor, why) in &self.left_out {
            if let Some(value) = stressor.to_possible_value() {
                print_progress(&format!("left out: {}: {why}", value.get_name()));
            }
        }
        plan.must_stay_up = true;
        plan.is_encrypted |= self.has(Stressor::Encryption);
        if self.has(Stressor::SmallSettings) {
            plan.variables.extend(SMALL_SETTINGS);
            plan.variables.extend([SMALL_RESERVE]);
        }
        let growth = growth(arguments.time, arguments.rate).next_multiple_of(MIB);
        let size = |node| self.disk_bytes().1 + growth + (seed % 5 + node) % 5 * DISK_STEP;
        let disks = (0..5).map(size).filter(|_| self.has(Stressor::DiskLimit)).collect();
        let memory = self.has(Stressor::MemoryLimit).then_some(MEMORY + growth);
        plan.sizes = DiskAndMemorySizes { disks, memory };
    }
}

/// The space for the jobs of the clients, bytes.
fn growth(time: Duration, rate: u32) -> u64 {
    time.as_secs().saturating_mul(u64::from(rate) * OPERATION_BYTES)
}
