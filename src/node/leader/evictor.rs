//! Evicts finished jobs before the end of their retention while a voter is nearly short of memory or disk,
//! so that the cluster needn't refuse new jobs.

use std::{sync::Arc, time::Duration};

use raft::Replica;
use tokio::time::{Instant, sleep};

use crate::{
    node::{
        health::{HealthMonitor, Pressure},
        request::{EncodedCommands, RequestExecutor},
        shared::Shared,
        state::Machine,
    },
    queue::{Command, CommandReply, EvictFinishedJobs},
};

/// How many jobs one entry removes at most.
const JOBS_MAX: u32 = 600;
/// How often to check whether eviction is needed, and how long to wait when nothing is left to remove.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long the removal may take until it is applied.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Evicts finished jobs to free memory and disk space on all voters.
#[derive(Debug)]
pub(in crate::node) struct FinishedJobEvictor {
    replica: Replica<Machine>,
    health: Arc<HealthMonitor>,
    requests: Arc<RequestExecutor>,
}

impl FinishedJobEvictor {
    pub(in crate::node) fn new(
        shared: &Shared,
        health: &Arc<HealthMonitor>,
        requests: &Arc<RequestExecutor>,
    ) -> Self {
        let (health, requests) = (Arc::clone(health), Arc::clone(requests));
        Self { replica: shared.replica.clone(), health, requests }
    }

    /// Removes finished jobs whenever a voter is short of space, until the future is dropped.
    pub(super) async fn make(self: Arc<Self>) {
        loop {
            if !self.has_removed().await {
                sleep(CHECK_INTERVAL).await;
            }
        }
    }

    /// Removes some jobs if a voter needs that. Returns `false` if nothing was removed.
    async fn has_removed(&self) -> bool {
        if self.health.knows_stalled_voter() {
            // That voter can't work through the log, but it may have space for a snapshot of the state as it is now.
            self.replica.reclaim_space();
        }
        let disk = if self.health.may_hand_over_for_disk() {
            Pressure::None
        } else {
            self.health.disk_pressure(0)
        };
        let pressure = disk.max(self.health.memory_pressure());
        if pressure == Pressure::None {
            return false;
        }
        // Callers may still wait for results. These only go when the cluster refuses new jobs otherwise.
        let with_results = pressure >= Pressure::NoAdds;
        let command = &Command::MakeRoom(EvictFinishedJobs { most: JOBS_MAX, with_results });
        if self.replica.look(|machine| machine.state().version()) < command.since() {
            return false;
        }
        let proposed =
            self.requests.propose(EncodedCommands::one(command), Instant::now() + TIMEOUT);
        let outcomes = proposed.await.unwrap_or_default();
        outcomes.iter().any(|outcome| matches!(outcome.result, Ok(CommandReply::RoomMade(1..))))
    }
}
