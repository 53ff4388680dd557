//! Short scripted runs, for the faults that random timing rarely exposes: lost data, diverged replicas, stalls and joins.
//!
//! A scenario has no random clients. Its script injects a fault, adds jobs and requires an outcome. The invariants of
//! `oracle.rs` and the check for false alarms apply as in every run.

use self::script::{Script, ScriptError};
use crate::{recorder::Recorder, run::Monitor, schedule::ClusterConfig};

mod auto_join;
mod divergence;
mod lost_data;
mod script;
mod stalls;

/// How many seeds are tried until the elections go as a script needs them.
const ATTEMPTS: u64 = 8;

/// A scripted fault with its required outcome.
pub struct Scenario {
    /// The value of `--fault`.
    pub name: &'static str,
    /// The number of servers.
    size: usize,
    play: fn(&mut Script) -> Result<(), ScriptError>,
}

/// All scenarios.
pub static ALL: [Scenario; 22] = [
    Scenario { name: "lose-tail", size: 3, play: lost_data::lose_tail },
    Scenario { name: "lose-tail-alone", size: 1, play: lost_data::lose_tail },
    Scenario { name: "delete-segment", size: 3, play: lost_data::delete_newest_segment },
    Scenario { name: "delete-log", size: 3, play: lost_data::delete_log },
    Scenario { name: "delete-log-alone", size: 1, play: lost_data::delete_log_and_its_end },
    Scenario { name: "delete-snapshot", size: 3, play: lost_data::delete_snapshot },
    Scenario { name: "rollback", size: 3, play: divergence::rollback_with_newer_term },
    Scenario { name: "rollback-reused-term", size: 3, play: divergence::rollback_with_reused_term },
    Scenario { name: "rollback-after-purge", size: 3, play: divergence::rollback_with_purge },
    Scenario { name: "rollback-follower", size: 3, play: divergence::rollback_under_live_leader },
    Scenario { name: "leader-hash-differs", size: 3, play: divergence::leader_hash_differs },
    Scenario { name: "follower-hash-differs", size: 3, play: divergence::follower_hash_differs },
    Scenario { name: "hang-sync", size: 3, play: stalls::hang_leader_sync },
    Scenario { name: "hang-sync-follower", size: 3, play: stalls::hang_follower_sync },
    Scenario { name: "hang-sync-alone", size: 1, play: stalls::hang_leader_sync },
    Scenario { name: "drop-large", size: 3, play: stalls::drop_large_packets },
    Scenario { name: "slow-sync", size: 3, play: stalls::slow_sync },
    Scenario { name: "slow-disks", size: 3, play: stalls::slow_disks },
    Scenario { name: "slow-disks-five", size: 5, play: stalls::slow_disks },
    Scenario { name: "auto-join", size: 3, play: auto_join::all_cases },
    Scenario { name: "auto-join-five", size: 5, play: auto_join::all_cases },
    Scenario { name: "auto-join-fenced", size: 5, play: auto_join::while_replicas_differ },
];

impl Scenario {
    /// Runs the scenario with this seed, or with the next seeds if its precondition isn't met.
    ///
    /// # Errors
    /// The required outcome wasn't reached, or an invariant was broken.
    pub fn run(&self, seed: u64, recorder: &Recorder) -> Result<(), String> {
        let monitor = Monitor::start(recorder);
        let mut config = ClusterConfig::scripted(self.size, self.name.starts_with("rollback"));
        if self.name.starts_with("auto-join") {
            let founders = if self.name.ends_with("five") { 3 } else { self.size };
            // An entry can't be changed on its way through TLS.
            let is_closed = seed % 2 == 1 && !self.name.ends_with("fenced");
            let has_gossip = seed % 3 == 1;
            config =
                ClusterConfig { has_auto_join: true, founders, is_closed, has_gossip, ..config };
        }
        for seed in seed..seed + ATTEMPTS {
            let mut script = Script::new(seed, config, recorder);
            match (self.play)(&mut script).and_then(|()| script.finish()) {
                Ok(()) => return monitor.check_no_panic(),
                Err(ScriptError::Violated(fault)) => return Err(script.explain(&fault)),
                Err(ScriptError::Precondition(reason)) => script.cluster.note(reason),
            }
        }
        Err(format!("none of {ATTEMPTS} seeds met the scenario's precondition"))
    }
}
