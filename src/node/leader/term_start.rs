//! What a new leader does before it accepts requests: it applies every entry of earlier terms, continues the replicated
//! clock from there (guarantees, rule 4), and writes the first entries of its term.
//!
//! The first entries are the switch to a later version of the log, if every replica knows one, and the time that was
//! lost before the term. The queue makes up for lost time by moving the clock of everything that is due at a certain
//! time. Commands of this term come after these entries, so that nothing in them comes due early.
//!
//! The very first entry of a cluster whose founders have the cluster key closes the cluster.

use std::{fmt, future::poll_fn, sync::Arc, task::Poll, time::Duration};

use bytes::Bytes;
use raft::{ProposeError, Replica, net::BoxFuture};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::{
    node::{
        basics::{Lifecycle, codec},
        health::{HealthMonitor, UpgradeTracker},
        request::{ClusterClock, EncodedCommands, RequestExecutor, TimeBetweenTerms},
        routing::Routing,
        shared::Shared,
        state::Machine,
    },
    queue::{self, Action, BeginTerm, Command, Operation, RequestId, Stamp, Version},
};

/// How long a newly elected leader waits between two attempts to reach its quorum.
const PAUSE: Duration = Duration::from_millis(5);
/// How long one try to reach the quorum may take.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long requests may wait for a comparison of the voters' wall clocks, after a stop of the whole cluster.
const CLOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// How often the leader checks whether it can switch to a later version of the log, and how long the switch may take.
const SWITCH_EVERY: Duration = Duration::from_secs(1);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The log into which a leader writes its first entries.
pub(in crate::node) trait EntryWriter: fmt::Debug + Send + Sync {
    /// See [`Replica::propose`].
    fn write(&self, entry: Bytes) -> BoxFuture<'_, Result<(), ProposeError>>;
}

impl EntryWriter for Replica<Machine> {
    fn write(&self, entry: Bytes) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(async move { self.propose(entry).await.map(drop) })
    }
}

/// Starts this node's term as the leader.
#[derive(Debug)]
pub(in crate::node) struct TermStart {
    replica: Replica<Machine>,
    log: Arc<dyn EntryWriter>,
    lifecycle: Lifecycle,
    routing: Arc<Routing>,
    health: Arc<HealthMonitor>,
    upgrade: Arc<UpgradeTracker>,
    requests: Arc<RequestExecutor>,
    /// Whether a new cluster is closed from its first entry.
    founds_closed: bool,
}

impl TermStart {
    pub(in crate::node) fn new(
        shared: &Shared,
        log: Arc<dyn EntryWriter>,
        routing: &Arc<Routing>,
        health: &Arc<HealthMonitor>,
        upgrade: &Arc<UpgradeTracker>,
        requests: &Arc<RequestExecutor>,
        founds_closed: bool,
    ) -> Self {
        let Shared { replica, lifecycle, .. } = shared.clone();
        let (routing, requests) = (Arc::clone(routing), Arc::clone(requests));
        let (health, upgrade) = (Arc::clone(health), Arc::clone(upgrade));
        Self { replica, log, lifecycle, routing, health, upgrade, requests, founds_closed }
    }

    /// Starts a term as the leader. Requests may come afterwards. The first entries may not be committed yet, but they come
    /// before everything that is proposed later.
    pub(in crate::node) async fn take(&self, term: u64) {
        let last = loop {
            if let Some(last) = self.last_stamp().await {
                break last;
            }
            sleep(PAUSE).await;
        };
        // A restarted node has only just applied its log, so it can't tell how long the queue was idle.
        let idle_ms = || self.replica.look(Machine::idle_ms);
        self.clock().begin(term, last, self.routing.has_caught_up().then(idle_ms));
        self.write_first_entries(term, last == Stamp::default()).await;
    }

    /// Switches to a later version of the log when every replica knows it, until the future is dropped.
    pub(super) async fn keep_up_to_date(self: Arc<Self>) {
        while self.upgrade.in_force() < queue::VERSION {
            if let Some(next) = self.next_version().await {
                tracing::info!(
                    to = next,
                    "all servers support a later version of the log: switching"
                );
                let switch = EncodedCommands::one(&Command::Switch(Version(next)));
                let submitted = self.requests.propose(switch, Instant::now() + COMMIT_TIMEOUT);
                if !matches!(timeout(COMMIT_TIMEOUT, submitted).await, Ok(Ok(_))) {
                    tracing::warn!(
                        "the switch to a later version of the log may have failed; trying again"
                    );
                }
            }
            sleep(SWITCH_EVERY).await;
        }
    }

    /// The version to switch to, once the replicas have been compared. One may only just have got the build that can do that.
    async fn next_version(&self) -> Option<u32> {
        self.upgrade.next()?;
        self.health.replicas().compare().await;
        self.upgrade.next()
    }

    fn clock(&self) -> &ClusterClock {
        self.requests.cluster_clock()
    }

    /// The clocks after all entries of earlier terms; `None` if no quorum confirmed this leader.
    async fn last_stamp(&self) -> Option<Stamp> {
        let deadline = Instant::now() + TIMEOUT;
        let index = timeout_at(deadline, self.replica.term_start_index()).await.ok()?.ok()?;
        timeout_at(deadline, self.replica.wait_applied(index)).await.ok()?.ok()?;
        Some(self.replica.look(|machine| {
            machine.publish_deadlines();
            let state = machine.state();
            Stamp { clock: state.clock(), wall: state.wall() }
        }))
    }

    /// `is_new` says whether the cluster has no entry yet.
    async fn write_first_entries(&self, term: u64, is_new: bool) {
        let Some(lost) = self.clock().lost(term) else { return };
        let mut version = self.upgrade.in_force();
        if version < queue::VERSION && matches!(lost, TimeBetweenTerms::ByWall(_)) {
            // This node was restarted, and may not have heard from any other node yet.
            self.upgrade.report_readiness().await;
        }
        if is_new && self.founds_closed {
            version = founding_version(self.upgrade.next());
            self.found_closed(term, version).await;
        } else if let Some(next) =
            if is_new { self.upgrade.next() } else { self.next_version().await }
        {
            version = next;
            self.append(term, &[Command::Switch(Version(next))]).await;
        }
        let Some(lost_ms) = self.measure(lost).await else { return };
        let take_over = Command::TakeOver(BeginTerm { term, lost_ms });
        if version >= take_over.since() {
            self.append(term, &[take_over]).await;
        }
    }

    /// Closes a new cluster. Raft may refuse an entry while the quorum is slow, and any other first entry would leave the
    /// cluster open. So this tries until the entry is applied, or the term is over.
    async fn found_closed(&self, term: u64, version: u32) {
        let commands = [Command::Switch(Version(version)), close()];
        let commands: Vec<_> = commands.iter().map(codec::encode_command).collect();
        while let Some(stamp) = self.clock().stamp(term) {
            let proposed = self.log.write(codec::encode_entry(stamp, commands.iter()));
            if matches!(timeout(COMMIT_TIMEOUT, proposed).await, Ok(Ok(()))) {
                return;
            }
            sleep(PAUSE).await;
        }
    }

    /// The lost time, ms; `None` if it is unknown.
    async fn measure(&self, lost: TimeBetweenTerms) -> Option<i64> {
        match lost {
            TimeBetweenTerms::Counted(ms) => Some(i64::try_from(ms).unwrap_or(i64::MAX)),
            TimeBetweenTerms::ByWall(0) => Some(0),
            // Another voter wrote the last entry. If its clock is behind this one's, less time was lost than it seems.
            TimeBetweenTerms::ByWall(ms) => {
                let ahead_ms = self.health.clock_ahead_ms(Instant::now() + CLOCK_TIMEOUT).await?;
                let last_leader_ms = self.health.slowest_leader_ms(ahead_ms);
                Some(ms.saturating_add(last_leader_ms).max(0))
            }
        }
    }

    /// Returns as soon as the entry has its position before all others.
    async fn append(&self, term: u64, commands: &[Command]) {
        let Some(stamp) = self.clock().stamp(term) else { return };
        let commands: Vec<_> = commands.iter().map(codec::encode_command).collect();
        let entry = codec::encode_entry(stamp, commands.iter());
        let log = Arc::clone(&self.log);
        // Proposals keep the order in which they are first polled.
        let mut proposed = Box::pin(async move { log.write(entry).await });
        let is_done = poll_fn(|context| Poll::Ready(proposed.as_mut().poll(context).is_ready()));
        if !is_done.await {
            self.lifecycle.spawn_until_stopped(async move { drop(proposed.await) });
        }
    }
}

/// The version of a new closed cluster, given the one that all founders are known to support. They have the cluster key, and
/// every build that can use it knows the version that can close a cluster.
fn founding_version(agreed: Option<u32>) -> u32 {
    agreed.unwrap_or_default().max(close().since())
}

fn close() -> Command {
    let request_id = RequestId::parse("founded-closed").expect("it is a name");
    Command::Operate(Operation { request_id, action: Action::CloseCluster { is_closed: true } })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_cluster_is_founded_with_a_version_that_release_0_3_knows_unless_all_know_more() {
        assert_eq!(founding_version(None), 5);
        assert_eq!(founding_version(Some(5)), 5);
        assert_eq!(founding_version(Some(queue::VERSION)), queue::VERSION);
    }
}
