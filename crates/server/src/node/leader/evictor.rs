//! Evicts finished jobs before the end of their retention while a voter is nearly short of memory or disk,
//! so that the cluster needn't refuse new jobs. If it must refuse them, tells the state machine of the shortage. A new server that
//! can't catch up for lack of disk causes eviction, too, but no refusals.

use std::{sync::Arc, time::Duration};

use raft::Replica;
use state::{Command, CommandReply, EvictFinishedJobs, JobNumber};
use tokio::time::{Instant, sleep};

use crate::node::{
    health::{HealthMonitor, Pressure},
    local_state::{DiskFootprint, Machine},
    peers::VoterDiskSpace,
    request::{EncodedCommands, RequestExecutor},
    shared::Shared,
};

/// The most steps of one eviction. A result takes one, and since log version 8, a job takes two.
const STEPS_MAX: u32 = 600;
/// How often to check whether eviction is needed, and how long to wait when nothing is left to remove.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after an eviction that has caught up, so that finished jobs don't each take an entry.
const CAUGHT_UP_PAUSE: Duration = Duration::from_millis(50);
/// Callers may still wait for results. These stay for this long, ms, unless the cluster refuses new jobs.
const RESULTS_STAY_MS: u64 = 60_000;
/// A shortage ends when new jobs have been accepted for this long, so that it doesn't flap while a backlog is at the limit.
const SHORTAGE_ENDS_AFTER: Duration = Duration::from_secs(3);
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
    pub(super) async fn run(self: Arc<Self>) {
        // A new leader doesn't know yet which voters are short.
        let mut short_at = Instant::now();
        let mut cursor = JobNumber::default();
        loop {
            let pressure = match self.pressure() {
                Pressure::None => self.pressure_of_learners().await,
                pressure => pressure,
            };
            if pressure >= Pressure::NoAdds {
                short_at = Instant::now();
                self.set_shortage(true).await;
            } else if short_at.elapsed() >= SHORTAGE_ENDS_AFTER {
                self.set_shortage(false).await;
            }
            if !self.has_removed(pressure, &mut cursor).await {
                sleep(CHECK_INTERVAL).await;
            }
        }
    }

    async fn set_shortage(&self, is_short: bool) {
        if self.replica.read_machine(|machine| machine.state().is_short_of_space()) != is_short {
            self.propose(&Command::SetShortage(is_short)).await;
        }
    }

    fn pressure(&self) -> Pressure {
        if self.health.knows_stalled_voter() {
            // That voter can't work through the log, but it may have space for a snapshot of the state as it is now.
            self.replica.reclaim_space();
        }
        let disk = if self.health.may_transfer_for_disk() {
            Pressure::None
        } else {
            self.health.disk_pressure(0)
        };
        disk.max(self.health.memory_pressure())
    }

    /// Makes the state and its snapshot as small as possible while a learner has no space for them. Otherwise purged jobs would stay
    /// in both until the end of their retention.
    async fn pressure_of_learners(&self) -> Pressure {
        let learners = self.replica.status().borrow().learners.clone();
        for learner in learners {
            let space = self.health.query_disk_space(&learner).await;
            // Nothing helps a disk that is too small for an empty queue.
            let least_bytes =
                |disk_space: &VoterDiskSpace| disk_space.needed_bytes(DiskFootprint::default());
            if space.is_some_and(|disk_space| {
                disk_space.is_stalled && disk_space.total_bytes >= least_bytes(&disk_space)
            }) {
                self.replica.reclaim_space();
                return Pressure::Evicting;
            }
        }
        Pressure::None
    }

    /// Removes some jobs if a voter needs that. Returns `false` if nothing was removed.
    async fn has_removed(&self, pressure: Pressure, cursor: &mut JobNumber) -> bool {
        if pressure == Pressure::None {
            return false;
        }
        let mut steps = self.evict(STEPS_MAX, pressure >= Pressure::NoAdds).await;
        if steps < STEPS_MAX && self.pressure() == Pressure::Evicting {
            let old = self.replica.read_machine(|machine| {
                machine.state().results_older_than(RESULTS_STAY_MS, STEPS_MAX)
            });
            if old > 0 {
                steps += self.evict(old, true).await;
            }
        }
        if steps < STEPS_MAX && self.evict_rows(cursor).await {
            steps = steps.max(1);
        }
        if (1..STEPS_MAX).contains(&steps) {
            sleep(CAUGHT_UP_PAUSE).await;
        }
        steps > 0
    }

    /// Starts to evict one child set, if finished jobs haven't freed enough. The results that a parent has yet to read go
    /// last, when they would stop the results of all other jobs. Returns whether that is worth repeating at once.
    async fn evict_rows(&self, cursor: &mut JobNumber) -> bool {
        let pressure = self.pressure();
        if pressure < Pressure::NoAdds {
            return false;
        }
        let (set, is_small) = self.replica.read_machine(|machine| {
            let state = machine.state();
            let large = state.set_to_evict(false);
            let small = large.is_none().then(|| state.small_set_to_evict(cursor)).flatten();
            let set =
                large.or(small).or_else(|| state.set_to_evict(pressure >= Pressure::NoResults));
            (set, small.is_some())
        });
        let Some(set) = set else { return false };
        self.propose(&Command::EvictRows(set)).await.is_some() && is_small
    }

    /// Returns the number of steps that the eviction took.
    async fn evict(&self, max_jobs: u32, with_results: bool) -> u32 {
        match self
            .propose(&Command::EvictFinishedJobs(EvictFinishedJobs { max_jobs, with_results }))
            .await
        {
            Some(CommandReply::Evicted(steps)) => steps,
            _ => 0,
        }
    }

    /// Returns `None` if the command wasn't applied. The next check proposes it again.
    async fn propose(&self, command: &Command) -> Option<CommandReply> {
        let proposed =
            self.requests.propose(EncodedCommands::one(command), Instant::now() + TIMEOUT);
        proposed.await.ok()?.pop()?.result.ok()
    }
}
