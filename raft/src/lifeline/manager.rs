//! All lifelines of one voter.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    io,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use openraft::async_runtime::WatchReceiver;
use tokio::{
    runtime::Handle,
    sync::{Notify, mpsc, oneshot, watch},
    task::{AbortHandle, JoinHandle, JoinSet},
    time::{MissedTickBehavior, interval, timeout},
};

use crate::{
    EarlyElection, LifelineTiming, Peer, PeerId, Timing,
    consensus::{Raft, blocking::BlockingExecutor, in_scope, types::StoredMembership},
    lifeline::{
        connection::{self, PendingQuery},
        detector::FailureDetector,
        executor::Executor,
        suspicion::{LeaderMonitor, LocalVoteAndLog},
        vote_tally::VoteRefusals,
    },
    transport::{leader_contact::LastContact, link::Dialer},
};

/// The most queries that may wait for one lifeline.
const QUERIES_MAX: usize = 4;

/// All lifelines of one voter, and the state that they share.
pub(crate) struct Lifelines {
    pub(super) me: PeerId,
    pub(super) raft: Raft,
    pub(super) dialer: Arc<Dialer>,
    /// The term of the vote with which this replica's current run began.
    pub(super) opened_in: u64,
    pub(super) executor: Executor,
    /// The runtime of the replica's other tasks.
    runtime: Handle,
    /// The number of ticks so far.
    pub(super) ticks: watch::Sender<u64>,
    /// Notified when a suspicion may have arisen between two ticks.
    pub(super) wake: Notify,
    /// Whether this replica must not lead. It then ignores all suspicions.
    is_candidacy_paused: AtomicBool,
    /// Notified when a worse candidate asks about a leader that this voter suspects, too.
    pub(super) alert: Notify,
    detector: Mutex<FailureDetector>,
    query_channels: Mutex<BTreeMap<PeerId, mpsc::Sender<PendingQuery>>>,
}

/// The dependencies of the lifelines.
pub(crate) struct Dependencies {
    pub(crate) options: LifelineTiming,
    pub(crate) raft: Raft,
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) vote_tally: Arc<VoteRefusals>,
    /// The term of the vote with which this replica's current run began.
    pub(crate) opened_in: u64,
    pub(crate) timing: Timing,
    /// The sender and arrival time of the last append or heartbeat.
    pub(crate) last_heard: watch::Receiver<LastContact>,
    /// Receives a report when this voter starts an election.
    pub(crate) early_election: watch::Sender<Option<EarlyElection>>,
    pub(crate) blocking: BlockingExecutor,
}

impl Lifelines {
    /// Starts to listen to the other voters. The task ends when it is aborted, or by
    /// [`Lifelines::stop`].
    ///
    /// # Errors
    /// If no thread can be started.
    pub(crate) fn start(dependencies: Dependencies) -> io::Result<(Arc<Self>, JoinHandle<()>)> {
        let Dependencies { options, raft, dialer, vote_tally, opened_in, .. } = dependencies;
        let lifelines = Arc::new(Self {
            me: dialer.identity.me.id,
            raft,
            dialer,
            opened_in,
            executor: Executor::from_blocking(dependencies.blocking)?,
            runtime: Handle::current(),
            ticks: watch::Sender::new(0),
            wake: Notify::new(),
            is_candidacy_paused: AtomicBool::new(false),
            alert: Notify::new(),
            detector: Mutex::new(FailureDetector::new(options, dependencies.last_heard)),
            query_channels: Mutex::default(),
        });

        let monitor = LeaderMonitor::new(
            lifelines.clone(),
            vote_tally,
            dependencies.timing,
            dependencies.early_election,
        );
        let ping_interval = Duration::from_millis(options.ping_ms);
        let running = lifelines.clone().run(monitor, ping_interval);
        let task = lifelines.executor.spawn(running);
        Ok((lifelines, task))
    }

    /// Ends everything that runs on the separate thread.
    pub(crate) async fn stop(&self) {
        self.executor.stop().await;
    }

    /// Sets whether this replica must not lead.
    pub(crate) fn set_candidacy_paused(&self, is_paused: bool) {
        self.is_candidacy_paused.store(is_paused, Ordering::Relaxed);
    }

    pub(super) fn is_candidacy_paused(&self) -> bool {
        self.is_candidacy_paused.load(Ordering::Relaxed)
    }

    /// Reports that another detector of this node suspects the voter with this label.
    pub(crate) fn report_suspicion(&self, label: &str) {
        let id = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let membership = metrics.membership_config.membership();
            let has_label =
                |id: &PeerId| membership.get_node(id).is_some_and(|peer| peer.label == label);
            // During a replacement, a learner may have the same label as a voter.
            membership.voter_ids().find(has_label)
        };
        if let Some(id) = id {
            self.detector().on_external_suspicion(id);
        }
    }

    /// Returns the other voters that currently answer pings.
    pub(crate) fn responsive_peers(&self) -> BTreeSet<PeerId> {
        self.detector().responsive_peers()
    }

    async fn run(self: Arc<Self>, monitor: LeaderMonitor, ping_interval: Duration) {
        let mut tasks = JoinSet::new();
        tasks.spawn(in_scope(monitor.watch()));

        let mut connections = BTreeMap::new();
        let mut known_membership = None;
        let mut ticks = interval(ping_interval);
        // A pause of this process must count as one tick; see `FailureDetector`.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            ticks.tick().await;

            // Follow changes of the configuration.
            let membership = self.raft.metrics().borrow_watched().membership_config.clone();
            if known_membership.as_ref() != Some(&membership) {
                let others = self.other_peers(&membership);
                let is_other = |id: &PeerId| others.iter().any(|peer| peer.id == *id);
                self.detector().listen_to(&membership.voter_ids().filter(is_other).collect());
                self.reconcile(&mut tasks, &mut connections, others);
                known_membership = Some(membership);
            }

            self.detector().on_tick();
            self.dialer.spares.close_old();
            self.ticks.send_modify(|tick| *tick += 1);
        }
    }

    /// Returns the other voters and the learners, or none if this replica isn't a voter. A
    /// learner's round-trip time must be known before it is needed for a majority.
    fn other_peers(&self, membership: &StoredMembership) -> BTreeSet<Peer> {
        let membership = membership.membership();
        if membership.voter_ids().all(|id| id != self.me) {
            return BTreeSet::new();
        }
        membership.nodes().filter(|(id, _)| **id != self.me).map(|(_, peer)| peer.clone()).collect()
    }

    /// Keeps exactly one lifeline to each of `peers`.
    fn reconcile(
        self: &Arc<Self>,
        tasks: &mut JoinSet<()>,
        connections: &mut BTreeMap<Peer, AbortHandle>,
        peers: BTreeSet<Peer>,
    ) {
        let mut query_channels = self.query_channels.lock().expect("no holder of this lock panics");
        connections.retain(|peer, connection_task| {
            let is_kept = peers.contains(peer);
            if !is_kept {
                connection_task.abort();
                query_channels.remove(&peer.id);
            }
            is_kept
        });

        for peer in peers {
            if let Entry::Vacant(vacant) = connections.entry(peer) {
                let (query_sender, query_receiver) = mpsc::channel(QUERIES_MAX);
                query_channels.insert(vacant.key().id, query_sender);
                let connection_task =
                    in_scope(connection::keep(self.clone(), vacant.key().clone(), query_receiver));
                vacant.insert(tasks.spawn(connection_task));
            }
        }

        // Remove the tasks that have ended.
        while tasks.try_join_next().is_some() {}
    }

    /// Returns Raft's vote and last log id after it has processed everything that it received
    /// before. Returns `None` if that takes longer than `time_limit`.
    pub(super) async fn election_state(&self, time_limit: Duration) -> Option<LocalVoteAndLog> {
        // `with_raft_state` would log an error after each timeout.
        let (sender, receiver) = oneshot::channel();
        let request = self.raft.external_request(|state| {
            let last_log_id = state.log_ids.last().copied().map(Into::into);
            _ = sender.send(LocalVoteAndLog { vote: *state.vote_ref(), last_log_id });
        });

        let response = async {
            request.await.ok()?;
            receiver.await.ok()
        };
        timeout(time_limit, response).await.ok()?
    }

    /// Returns whether this voter follows `id` as its leader.
    pub(super) fn follows(&self, id: PeerId) -> bool {
        let vote = self.raft.metrics().borrow_watched().vote;
        vote.committed && vote.leader_id.voted_for == id
    }

    /// Returns the channel for queries to a voter.
    pub(super) fn query_channel(&self, id: PeerId) -> Option<mpsc::Sender<PendingQuery>> {
        self.query_channels.lock().expect("no holder of this lock panics").get(&id).cloned()
    }

    /// Opens the connections that a leader needs in advance, if the round trips are long enough to
    /// make that worthwhile. `suspect` is a peer that may have failed. If it is given, connections
    /// are opened only if it is this voter's leader, and only to the other peers.
    pub(crate) fn prepare_to_succeed(&self, suspect: Option<PeerId>) {
        if self.dialer.round_trips.timeout_factor() == 1
            || suspect.is_some_and(|id| !self.follows(id))
        {
            return;
        }

        let membership = self.raft.metrics().borrow_watched().membership_config.clone();
        for peer in self.other_peers(&membership).iter().filter(|peer| Some(peer.id) != suspect) {
            self.dialer.dial_ahead(peer, &self.runtime);
        }
    }

    /// Tests whether the machine of a silent peer still accepts connections. It does if only the
    /// process hangs, and doesn't if the machine is cut off.
    pub(super) fn probe(self: &Arc<Self>, peer: &Peer) {
        let lifelines = self.clone();
        let peer = peer.clone();
        let probe = async move {
            let connect = lifelines.dialer.connect(&peer);
            if let Ok(Ok(_)) = timeout(lifelines.dialer.deadline, connect).await {
                lifelines.detector().on_connected(peer.id);
            }
        };
        drop(self.executor.spawn(probe));
    }

    pub(super) fn detector(&self) -> MutexGuard<'_, FailureDetector> {
        self.detector.lock().expect("no holder of this lock panics")
    }
}
