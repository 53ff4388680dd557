//! What a new leader does before it accepts requests: it applies every entry of earlier terms, continues the replicated
//! clock from there (guarantees, rule 4), and writes the first entries of its term.
//!
//! The first entry has the time that was lost before the term. The queue makes up for it by moving the clock of everything
//! that is due at a certain time. Commands of this term come after it, so that nothing in them comes due early.
//!
//! A new cluster begins with the switch to its version of the log, and is closed in the same entry if its founders have the
//! cluster key. If a log is older than [`Version::OLDEST_SERVED`], the term starts only with its switch.

use std::{fmt, future::poll_fn, sync::Arc, task::Poll, time::Duration};

use bytes::Bytes;
use raft::{ProposeError, Replica, net::BoxFuture};
use state::{self, Action, BeginTerm, Command, Operation, RequestId, Stamp, Version};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::node::{
    common::{AgreedClock, Lifecycle, codec},
    health::{HealthMonitor, UpgradeTracker},
    local_state::Machine,
    request::{ClusterClock, EncodedCommands, RequestExecutor, TimeBetweenTerms},
    routing::Routing,
    shared::Shared,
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
    agreed_clock: Arc<AgreedClock>,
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
        let Shared { replica, lifecycle, agreed_clock, .. } = shared.clone();
        let (routing, requests) = (Arc::clone(routing), Arc::clone(requests));
        let (health, upgrade) = (Arc::clone(health), Arc::clone(upgrade));
        Self {
            replica,
            log,
            lifecycle,
            agreed_clock,
            routing,
            health,
            upgrade,
            requests,
            founds_closed,
        }
    }

    /// Starts a term as the leader. Requests may come afterwards. The first entries may not be committed yet, but they come
    /// before everything that is proposed later.
    pub(in crate::node) async fn begin(&self, term: u64) {
        let last_stamp = loop {
            if let Some(stamp) = self.last_stamp().await {
                break stamp;
            }
            sleep(PAUSE).await;
        };
        let is_new = last_stamp == Stamp::default();
        // The clock begins afterwards, because no worker can renew its lease meanwhile.
        let switch = if is_new {
            self.upgrade.query_founders().await;
            None
        } else {
            self.wait_until_servable(term).await
        };

        // This waits only if the node has just started. Its own clock may be wrong.
        self.health.wait_for_present(Instant::now() + CLOCK_TIMEOUT).await;
        if !is_new {
            self.agreed_clock.record_passed(last_stamp.wall.0);
        }

        // A restarted node has only just applied its log, so it can't tell how long the queue was idle. Before a switch, no
        // leader has made up for that restart yet.
        let knows_idle_time = self.routing.has_caught_up() && switch.is_none();
        let idle_ms = knows_idle_time.then(|| self.replica.read_machine(Machine::idle_ms));
        self.clock().begin(term, last_stamp, idle_ms);
        if is_new {
            self.found(term).await;
        }

        let Some(lost) = self.clock().lost(term) else { return };
        let take_over = Command::BeginTerm(BeginTerm { term, lost_ms: self.lost_ms(lost) });
        if let Some(version) = switch {
            // In one entry, because requests may already be waiting for the switch.
            self.commit(term, &[Command::SwitchVersion(version), take_over]).await;
        } else {
            self.append(term, &[take_over]).await;
        }
    }

    /// Waits until a log that is too old can switch, and returns the version; `None` if the log needs no switch. Reads,
    /// backups and changes of the voters work meanwhile.
    async fn wait_until_servable(&self, term: u64) -> Option<Version> {
        while !self.upgrade.has_reached(Version::OLDEST_SERVED) {
            // Without asking, the switch could stop a follower whose build doesn't support it.
            self.upgrade.report_readiness().await;
            if let Some(next) = self.next_version().await {
                tracing::info!(to = next, "the log has an old version: switching");
                return Some(Version(next));
            }
            self.routing.open(term);
            sleep(SWITCH_EVERY).await;
        }
        None
    }

    /// Writes the first entry of a new cluster. `hold_upgrade` keeps it at the oldest version that is served.
    pub(in crate::node) async fn found(&self, term: u64) {
        let version = self.upgrade.next().map_or(Version::OLDEST_SERVED, Version);
        let mut commands = vec![Command::SwitchVersion(version)];
        commands.extend(self.founds_closed.then(close));
        self.commit(term, &commands).await;
    }

    /// Switches to a later version of the log when every replica knows it, until the future is dropped.
    pub(super) async fn keep_up_to_date(self: Arc<Self>) {
        while self.upgrade.in_force() < state::VERSION {
            if let Some(next) = self.next_version().await {
                tracing::info!(
                    to = next,
                    "all servers support a later version of the log: switching"
                );
                let switch = EncodedCommands::one(&Command::SwitchVersion(Version(next)));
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
        Some(self.replica.read_machine(|machine| {
            machine.publish_deadlines();
            let state = machine.state();
            Stamp { clock: state.clock(), wall: state.wall() }
        }))
    }

    /// Writes an entry that must come before all others. Raft may refuse it while the quorum is slow, so this tries until it
    /// is applied, or the term is over.
    async fn commit(&self, term: u64, commands: &[Command]) {
        let commands: Vec<_> = commands.iter().map(codec::encode_command).collect();
        while let Some(stamp) = self.clock().stamp(term) {
            let proposed = self.log.write(codec::encode_entry(stamp, commands.iter()));
            if matches!(timeout(COMMIT_TIMEOUT, proposed).await, Ok(Ok(()))) {
                return;
            }
            sleep(PAUSE).await;
        }
    }

    /// The time without a leader that has certainly passed, ms.
    fn lost_ms(&self, lost: TimeBetweenTerms) -> i64 {
        match lost {
            TimeBetweenTerms::Counted(ms) => i64::try_from(ms).unwrap_or(i64::MAX),
            // Another voter wrote the last entry. If its present is behind this one's, less time was lost than it seems.
            TimeBetweenTerms::ByWall(ms) => {
                ms.saturating_sub_unsigned(self.health.former_leader_lag_ms()).max(0)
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

fn close() -> Command {
    let request_id = RequestId::parse("founded-closed").expect("it is a name");
    Command::Operate(Operation { request_id, action: Action::CloseCluster { is_closed: true } })
}
