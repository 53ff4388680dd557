//! Turns the leader's waiting commands into log entries, stamped with the cluster clock.

use std::{sync::Arc, time::Duration};

use raft::{Histogram, ProposeError, Replica};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    ClusterClock, PriorityLane,
    batcher::{Batcher, Submission, respond_to_all},
    responder::Responder,
    standby::StandbyMatcher,
};
use crate::node::{
    common::codec,
    local_state::Machine,
    peers::AttemptError,
    routing::{Route, Routing},
};

/// How many entries may be in flight. Meanwhile the next entry fills. With two, the leader syncs
/// one while the other travels to distant servers and back. With four, an entry carried 21 requests
/// instead of 38, and a job cost 10 to 15 % more CPU time. A pause between entries makes them
/// larger, but nothing faster.
const ENTRIES_IN_FLIGHT: usize = 2;
/// How long an entry may still get its outcome after this node lost the leadership. The next leader
/// usually commits the entries that were in flight.
const AFTER_TERM_END: Duration = Duration::from_millis(100);
/// How long an entry keeps its in-flight slot after the deadline of its last caller.
const AFTER_DEADLINE: Duration = Duration::from_secs(1);

/// Proposes batches while this node leads.
#[derive(Debug)]
pub(crate) struct Proposer {
    replica: Replica<Machine>,
    routing: Arc<Routing>,
    cluster_clock: Arc<ClusterClock>,
    add_durations: Arc<Histogram>,
    responder: Responder,
}

impl Proposer {
    pub(super) fn new(
        replica: Replica<Machine>,
        routing: Arc<Routing>,
        cluster_clock: Arc<ClusterClock>,
        add_durations: Arc<Histogram>,
        responder: Responder,
    ) -> Self {
        Self { replica, routing, cluster_clock, add_durations, responder }
    }

    /// Proposes batches until the future is dropped.
    pub(super) async fn run(self, batcher: Arc<Batcher>, standby: StandbyMatcher) {
        let propose = |batch| self.propose(standby.with_claims(batch));
        batcher.run(ENTRIES_IN_FLIGHT, || Some(self.replica.next_sync()), propose).await;
    }

    /// Proposes one batch as one entry, and responds to its submissions.
    async fn propose(&self, batch: Vec<Submission>) {
        let route = self.routing.route();
        let stamp = match route {
            Route::Here { term } => self.cluster_clock.stamp(term),
            Route::Nowhere | Route::There { .. } => None,
        };
        let Some(stamp) = stamp else {
            respond_to_all(batch, AttemptError::NotProposed);
            return;
        };

        let commands: Vec<_> =
            batch.iter().flat_map(|submission| submission.commands.list.iter()).collect();
        let entry = codec::encode_entry(stamp, commands.iter().copied());
        let last_deadline = batch.iter().map(|submission| submission.deadline).max();
        let result = tokio::select! {
            biased;
            result = self.replica.propose(entry) => result,
            () = self.wait_until_outcome_lost(&route, last_deadline) => Err(ProposeError::Unknown),
        };

        match result {
            Ok(outcomes) => {
                let now = Instant::now();
                let adds =
                    batch.iter().filter(|submission| submission.commands.lane == PriorityLane::Add);
                for add in adds {
                    self.add_durations.record(now - add.arrived);
                }
                self.responder.respond(batch, outcomes);
            }
            Err(
                ProposeError::NotLeader { .. }
                | ProposeError::Stopped
                | ProposeError::TooLarge { .. },
            ) => respond_to_all(batch, AttemptError::NotProposed),
            Err(ProposeError::Unknown) => respond_to_all(batch, AttemptError::Unknown),
        }
    }

    /// Returns when an entry in flight can no longer be expected to get its outcome.
    async fn wait_until_outcome_lost(&self, route: &Route, last_deadline: Option<Instant>) {
        let leadership_lost = async {
            // If this node becomes the leader of the same term again, the entry can still be
            // acknowledged.
            while self.routing.route() == *route {
                self.routing.rerouted(route).await;
                sleep(AFTER_TERM_END).await;
            }
        };
        let give_up_at = last_deadline.unwrap_or_else(Instant::now) + AFTER_DEADLINE;
        tokio::select! {
            biased;
            () = leadership_lost => {}
            () = sleep_until(give_up_at) => {}
        }
    }
}
