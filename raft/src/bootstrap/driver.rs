//! The network side of the bootstrap: greets other nodes, proposes sets, asks about them, and records
//! the results.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{
    sync::{Mutex, watch},
    time::{Instant, sleep},
};

use crate::{
    BootstrapMode, CallHandler, JoinStatus, OpenError, Peer, PeerId,
    bootstrap::{
        message::{Greeting, JoinAvailability, Message, Reply},
        obstacle::Obstacle,
        promise::{
            BootstrapRecord, BootstrapState, ClusterProposal, DeclineReason, ProposalStatus,
        },
        stuck_warning::StuckPromiseWarning,
    },
    codec,
    consensus::blocking::BlockingExecutor,
    directory::DataDirectory,
    transport::{
        frame::FrameKind,
        hello::{ConnectionPurpose, Hello, RefusalReason},
        link::LocalIdentity,
        rpc_client::RpcClient,
    },
};

/// The pause between two rounds of requests. Up to half of it is added as jitter, so that the nodes don't ask in
/// lockstep.
const PAUSE: Duration = Duration::from_millis(100);
/// The timeout for a response: a dial, two frames and an fsync.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a proposer waits for all promises before it abandons its set.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node stays a candidate after its last message.
const CANDIDATE_TTL: Duration = Duration::from_secs(2);
/// The time after which a node that sends nothing is forgotten.
const PEER_TTL: Duration = Duration::from_secs(30);
/// How often a node that founds nothing asks the others: whether the cluster that it met still exists, or
/// whether the addresses in its settings are right.
const BARRED_PAUSE: Duration = Duration::from_secs(1);
/// How long a node that waits, has the same name or is in another cluster is reported after its last call. It calls every second.
const CALLER_TTL: Duration = Duration::from_secs(5);
/// The most nodes and addresses that are remembered, so that unknown peers can't use up memory.
const KNOWN_MAX: usize = 64;

/// One node's part in the bootstrap.
pub(crate) struct Bootstrapper {
    identity: Arc<LocalIdentity>,
    directory: Arc<std::sync::Mutex<Option<DataDirectory>>>,
    blocking: BlockingExecutor,
    mode: BootstrapMode,
    record: Mutex<BootstrapRecord>,
    /// Addresses to ask in addition to those in `mode`, learned while running; at most [`KNOWN_MAX`].
    learned: std::sync::Mutex<BTreeSet<String>>,
    known_peers: std::sync::Mutex<BTreeMap<PeerId, KnownPeer>>,
    /// Whether this run has asked all its initial addresses. Before that, it makes no new promise,
    /// because one of the addresses may belong to a cluster.
    has_greeted: AtomicBool,
    /// The last other node that used this node's label, and when it was last seen.
    duplicate_label: std::sync::Mutex<Option<(Peer, Instant)>>,
    /// The last node of another cluster that has called this one, and when.
    other_cluster: std::sync::Mutex<Option<(Peer, Instant)>>,
    /// The last node whose set doesn't suit this node's options, or the other way round, and when that was noticed.
    disagrees: std::sync::Mutex<Option<(Peer, Instant)>>,
    /// See [`crate::Replica::obstacle`].
    obstacle: std::sync::Mutex<Option<TrackedObstacle>>,
    /// See [`Obstacle::AutoJoin`].
    join_status: std::sync::Mutex<Option<JoinStatus>>,
    /// Set when a promise can't be written. The write isn't tried again.
    failure: watch::Sender<Option<String>>,
}

impl std::fmt::Debug for Bootstrapper {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Bootstrapper").finish_non_exhaustive()
    }
}

/// An obstacle, and whether it was logged.
struct TrackedObstacle {
    obstacle: Obstacle,
    since: Instant,
    is_logged: bool,
}

/// A node that has sent a message to this one, or that others have mentioned.
struct KnownPeer {
    peer: Peer,
    availability: JoinAvailability,
    /// Whether only others have mentioned it.
    is_hearsay: bool,
    at: Instant,
}

/// The outcome of the bootstrap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BootstrapOutcome {
    /// This node is in a cluster and has to initialise it with these voters.
    Founder(ClusterProposal),
    /// This node is in a cluster that another node has initialised.
    Follower,
}

impl Bootstrapper {
    /// Continues from the state in the directory.
    ///
    /// # Errors
    /// If the state can't be read.
    pub(crate) fn new(
        identity: Arc<LocalIdentity>,
        mut directory: DataDirectory,
        blocking: BlockingExecutor,
        mode: BootstrapMode,
        failure: watch::Sender<Option<String>>,
    ) -> Result<Self, OpenError> {
        let record = match directory.read_cell(CELL)? {
            Some(bytes) => codec::decode(&bytes).map_err(|error| OpenError::Corrupt {
                file: CELL.into(),
                offset: 0,
                reason: error.to_string(),
            })?,
            None => BootstrapRecord::default(),
        };
        if record.cluster_id() != 0 {
            // A crash may have happened after the record was written and before the identity was.
            directory.bind_to_cluster(record.cluster_id())?;
        }
        identity.cluster_id.send_replace(record.cluster_id());
        let directory = Arc::new(std::sync::Mutex::new(Some(directory)));
        Ok(Self {
            identity,
            directory,
            blocking,
            mode,
            record: Mutex::new(record),
            learned: std::sync::Mutex::default(),
            known_peers: std::sync::Mutex::default(),
            has_greeted: AtomicBool::new(false),
            duplicate_label: std::sync::Mutex::default(),
            other_cluster: std::sync::Mutex::default(),
            disagrees: std::sync::Mutex::default(),
            obstacle: std::sync::Mutex::default(),
            join_status: std::sync::Mutex::default(),
            failure,
        })
    }

    /// Replaces the addresses learned earlier. These addresses are only asked; whether a node is a candidate is up to
    /// its own response.
    pub(crate) fn learn_seeds(&self, seeds: Vec<String>) {
        let seeds = seeds.into_iter().take(KNOWN_MAX).collect();
        *self.learned.lock().expect("no holder of this lock panics") = seeds;
    }

    /// See [`crate::Replica::peer_with_same_label`].
    pub(crate) fn peer_with_same_label(&self) -> Option<Peer> {
        let namesake = self.duplicate_label.lock().expect("no holder of this lock panics");
        let lately = namesake.as_ref().filter(|(_, at)| at.elapsed() < CALLER_TTL);
        lately.map(|(peer, _)| peer.clone())
    }

    /// See [`crate::Replica::waiting_nodes`].
    pub(crate) fn waiting_nodes(&self) -> Vec<Peer> {
        let waits = |peer: &&KnownPeer| {
            !peer.is_hearsay
                && peer.availability != JoinAvailability::InCluster
                && peer.at.elapsed() < CALLER_TTL
        };
        let known_peers = self.known_peers();
        let mut waiting: Vec<_> = known_peers.values().filter(waits).collect();
        // A node that was wiped has called under two ids.
        waiting.sort_by_key(|peer| (&peer.peer.label, Reverse(peer.at)));
        waiting.dedup_by_key(|peer| &peer.peer.label);
        waiting.into_iter().map(|peer| peer.peer.clone()).collect()
    }

    /// See [`crate::Replica::other_cluster`].
    pub(crate) fn other_cluster(&self) -> Option<Peer> {
        let caller = self.other_cluster.lock().expect("no holder of this lock panics");
        let lately = caller.as_ref().filter(|(_, at)| at.elapsed() < CALLER_TTL);
        lately.map(|(peer, _)| peer.clone())
    }

    /// Notices a cluster that takes this node for one of its own: it calls it by its label or, if the network has `is_proved` that
    /// they share a key, by any. A fresh node that it calls by its label founds no cluster.
    pub(crate) async fn on_hello(&self, hello: &Hello, is_proved: bool) {
        let LocalIdentity { cluster, me, .. } = &*self.identity;
        let is_named = hello.to_label == me.label;
        let is_stranger = hello.cluster == *cluster
            && hello.channel != ConnectionPurpose::Bootstrap
            && ![0, self.identity.cluster_id()].contains(&hello.cluster_id)
            && hello.to != me.id;
        if !is_stranger || !(is_named || is_proved) {
            return;
        }
        if self.identity.cluster_id() != 0 {
            let mut caller = self.other_cluster.lock().expect("no holder of this lock panics");
            *caller = Some((hello.from.clone(), Instant::now()));
        } else if is_named && !self.only_joins() {
            let (me, availability) = (hello.from.clone(), JoinAvailability::InCluster);
            // A failure to write stops this node.
            drop(self.on_greeting(Greeting { me, availability, known: vec![], machine: 0 }).await);
        }
    }

    /// See [`crate::Replica::obstacle`].
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        let is_member = *self.identity.cluster_id.borrow() != 0;
        let met = self.obstacle.lock().expect("no holder of this lock panics");
        met.as_ref().filter(|_| !is_member).map(|met| met.obstacle.clone())
    }

    /// Records how far this node has got with joining by itself.
    pub(super) fn record_join(&self, status: impl Into<Option<JoinStatus>>) {
        *self.join_status.lock().expect("no holder of this lock panics") = status.into();
    }

    /// The id of this node's cluster; 0 if it isn't in one.
    pub(super) fn cluster_id(&self) -> u64 {
        self.identity.cluster_id()
    }

    /// See [`crate::Replica::join_status`].
    pub(crate) fn join_status(&self) -> Option<JoinStatus> {
        self.join_status.lock().expect("no holder of this lock panics").clone()
    }

    /// Records why this node isn't in a cluster yet, and logs the reason once if it persists.
    fn record_obstacle(&self, state: &BootstrapState, rpc_client: &RpcClient, is_listening: bool) {
        let is_free = matches!(state, BootstrapState::Free | BootstrapState::Proposing(_));
        let stranger = rpc_client.unexpected_responder().filter(|_| is_free);
        let listening = (is_free && is_listening).then_some(Obstacle::Listening);
        let obstacle = stranger.or(listening).unwrap_or_else(|| self.obstacle_to(state));
        let obstacle = match (obstacle, self.join_status()) {
            (Obstacle::NotAdded | Obstacle::ClusterExists(_), Some(join_status)) => {
                Obstacle::AutoJoin(join_status)
            }
            (obstacle, _) => obstacle,
        };
        let mut met = self.obstacle.lock().expect("no holder of this lock panics");
        match &mut *met {
            Some(met) if met.obstacle == obstacle => {
                if !met.is_logged && met.since.elapsed() > ROUND_TIMEOUT {
                    met.is_logged = true;
                    if let Obstacle::HttpPort(_)
                    | Obstacle::Distrusted(..)
                    | Obstacle::OtherName(..) = obstacle
                    {
                        tracing::warn!("this node isn't in a cluster yet: {obstacle}");
                    } else {
                        tracing::info!("this node isn't in a cluster yet: {obstacle}");
                    }
                }
            }
            _ => *met = Some(TrackedObstacle { obstacle, since: Instant::now(), is_logged: false }),
        }
    }

    fn obstacle_to(&self, state: &BootstrapState) -> Obstacle {
        let disagrees = self.disagrees.lock().expect("no holder of this lock panics").clone();
        let known_peers = self.known_peers();
        match (state, &self.mode) {
            (BootstrapState::Barred, _) => {
                let in_cluster = |known_peers: &&KnownPeer| {
                    known_peers.availability == JoinAvailability::InCluster
                        && known_peers.at.elapsed() < PEER_TTL
                };
                let member = known_peers
                    .values()
                    .find(in_cluster)
                    .map(|known_peers| known_peers.peer.clone());
                member.map_or(Obstacle::ClusterGone, Obstacle::ClusterExists)
            }
            (BootstrapState::Promised(set), _) => {
                let proposer = set.voters.iter().find(|voter| voter.id == set.proposer);
                Obstacle::Unconfirmed(proposer.cloned().unwrap_or_default())
            }
            (_, BootstrapMode::Expect { voters, .. }) => {
                let lately = disagrees.filter(|(_, at)| at.elapsed() < 2 * ROUND_TIMEOUT);
                if let Some((peer, _)) = lately {
                    return Obstacle::Disagrees(peer);
                }
                let labels = |matches: fn(JoinAvailability) -> bool| {
                    let others = known_peers
                        .values()
                        .filter(|known_peers| known_peers.at.elapsed() < CANDIDATE_TTL);
                    let others = others.filter(|known_peers| matches(known_peers.availability));
                    others
                        .map(|known_peers| known_peers.peer.label.clone())
                        .collect::<BTreeSet<_>>()
                };
                let mut known = labels(|_| true);
                known.insert(self.identity.me.label.clone());
                let mut bound = labels(|availability| availability != JoinAvailability::Free);
                bound.remove(&self.identity.me.label);
                drop(known_peers); // `candidates` locks it, too.
                if known.len() >= *voters && !bound.is_empty() {
                    return Obstacle::NotFree(bound.into_iter().collect());
                }
                // The first candidate proposes. If it doesn't, it expects more voters.
                let first = self.candidates().and_then(|candidates| candidates.into_iter().next());
                if let Some(first) = first.filter(|first| *first != self.identity.me) {
                    return Obstacle::Disagrees(first);
                }
                Obstacle::TooFew { known: known.into_iter().collect(), voters: *voters }
            }
            (_, BootstrapMode::Alone | BootstrapMode::Join { .. }) => Obstacle::NotAdded,
        }
    }

    fn disagree(&self, with: &Peer) {
        let mut disagrees = self.disagrees.lock().expect("no holder of this lock panics");
        *disagrees = Some((with.clone(), Instant::now()));
    }

    /// Remembers a node that uses this node's label. If it also has this node's address, it is this
    /// node with an earlier directory, and is ignored.
    fn record_duplicate_label(&self, peer: &Peer) {
        let me = &self.identity.me;
        if peer.label != me.label || peer.address == me.address {
            return;
        }
        // Several nodes with the same name may alternate; this warns only once for all of them.
        let is_known = self.peer_with_same_label().is_some();
        let mut namesake = self.duplicate_label.lock().expect("no holder of this lock panics");
        *namesake = Some((peer.clone(), Instant::now()));
        if !is_known {
            let Peer { label, address, .. } = peer;
            tracing::warn!(
                label,
                address,
                "another node, at this address, has the same name as this node; give each node its own name"
            );
        }
    }

    /// Returns the directory, which holds the lock file. Taking it out of the option releases the lock.
    pub(crate) fn directory(&self) -> Arc<std::sync::Mutex<Option<DataDirectory>>> {
        self.directory.clone()
    }

    /// Takes part until this node is in a cluster. Once it knows enough candidates, it listens for `listen_first` before it proposes.
    /// That time doesn't count from the start, because a cluster may find this node no sooner than the other candidates do.
    ///
    /// # Errors
    /// If a promise can't be written. This node must stop then.
    pub(crate) async fn run(
        &self,
        rpc_client: &RpcClient,
        seed: u64,
        listen_first: Duration,
    ) -> io::Result<BootstrapOutcome> {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut open_since = Instant::now();
        let mut reminder = StuckPromiseWarning::default();
        let mut listens_until = None::<Instant>;
        loop {
            let state = self.record.lock().await.state.clone();
            if !matches!(state, BootstrapState::Member { .. }) {
                let is_listening = listens_until.is_some_and(|until| Instant::now() < until);
                self.record_obstacle(&state, rpc_client, is_listening);
            }
            match state {
                BootstrapState::Member { founded: Some(set), .. } => {
                    return Ok(BootstrapOutcome::Founder(set));
                }
                BootstrapState::Member { .. } => return Ok(BootstrapOutcome::Follower),
                BootstrapState::Barred => {
                    self.greet(rpc_client).await?;
                    sleep(BARRED_PAUSE).await;
                }
                BootstrapState::Free if self.only_joins() => {
                    self.greet(rpc_client).await?;
                    sleep(BARRED_PAUSE).await;
                }
                BootstrapState::Promised(set) => {
                    reminder.waits_for(&set);
                    self.ask_proposal_status(rpc_client, &set).await?;
                }
                BootstrapState::Proposing(set) => {
                    self.collect(rpc_client, &set, open_since).await?;
                    self.greet(rpc_client).await?;
                }
                BootstrapState::Free => {
                    self.greet(rpc_client).await?;
                    if listens_until.is_none() && self.candidates().is_some() {
                        listens_until = Some(Instant::now() + listen_first);
                    }
                    if listens_until.is_some_and(|until| Instant::now() >= until) {
                        self.maybe_propose(&mut rng).await?;
                    }
                    open_since = Instant::now();
                    if !matches!(self.record.lock().await.state, BootstrapState::Free) {
                        continue;
                    }
                }
            }
            if self.record.lock().await.cluster_id() == 0 {
                sleep(PAUSE + PAUSE.mul_f64(rng.random::<f64>() / 2.0)).await;
            }
        }
    }

    /// Decides whether to accept a peer that dialled for Raft or for a call.
    pub(crate) async fn admit(
        &self,
        cluster_id: u64,
        from: &Peer,
        to: PeerId,
        channel: ConnectionPurpose,
    ) -> Result<(), RefusalReason> {
        // A fresh node joins a cluster only through a leader's replication connection, and only if the
        // leader knows its id.
        let is_replication = matches!(
            channel,
            ConnectionPurpose::Append | ConnectionPurpose::Heartbeat | ConnectionPurpose::Snapshot
        );
        let is_taken_in = is_replication && to == self.identity.me.id;
        let mut record = self.record.lock().await;
        match record.join(cluster_id, from.id, is_taken_in) {
            Ok(None) => Ok(()),
            Ok(Some(joined)) => {
                self.save(&mut record, joined).await.map_err(|_| RefusalReason::Fresh)
            }
            Err(0) => Err(RefusalReason::Fresh),
            Err(ours) => Err(RefusalReason::ClusterId { ours }),
        }
    }

    /// Responds to a message from another node.
    ///
    /// # Errors
    /// If a promise can't be written. Nothing was promised then.
    pub(crate) async fn on_message(
        &self,
        from: &Peer,
        message: Message,
        owner: &dyn CallHandler,
    ) -> io::Result<Reply> {
        match message {
            Message::Join(request) => {
                let response = owner.on_join(from, request);
                Ok(Reply::Join { cluster_id: self.identity.cluster_id(), response })
            }
            Message::Greet(greeting) => {
                self.on_greeting(greeting).await?;
                Ok(Reply::Greeting(self.greeting().await))
            }
            Message::Propose(set) => {
                let mut record = self.record.lock().await;
                let is_free = record.state == BootstrapState::Free;
                let has_looked = self.has_greeted.load(Ordering::Relaxed);
                let is_wanted = self.options_allow(&set);
                if let Some(proposer) = set.voters.iter().find(|voter| voter.id == set.proposer)
                    && !is_wanted
                {
                    self.disagree(proposer);
                }
                if !is_wanted || (is_free && !has_looked) {
                    return Ok(Reply::Declined(DeclineReason::Unwanted));
                }
                match record.promise(&set) {
                    Ok(promised) => {
                        self.save(&mut record, promised).await?;
                        Ok(Reply::Promised)
                    }
                    Err(declined) => Ok(Reply::Declined(declined)),
                }
            }
            Message::AskStatus { attempt } => {
                Ok(Reply::Status(self.record.lock().await.proposal_status(attempt)))
            }
        }
    }

    /// Returns whether this node's own options allow a set. The set must include this node and match
    /// its settings for size and labels.
    fn options_allow(&self, set: &ClusterProposal) -> bool {
        match &self.mode {
            BootstrapMode::Alone | BootstrapMode::Join { .. } => false,
            BootstrapMode::Expect { voters, only, .. } => {
                let allowed =
                    |peer: &Peer| only.as_ref().is_none_or(|only| only.contains(&peer.label));
                set.voters.len() == *voters
                    && set.has(set.proposer)
                    && set.voters.contains(&self.identity.me)
                    && set.voters.iter().all(allowed)
            }
        }
    }

    async fn save(&self, record: &mut BootstrapRecord, next: BootstrapRecord) -> io::Result<()> {
        if *record != next {
            tracing::info!("{}", next.state.describe());
            let (directory, written) = (self.directory.clone(), next.clone());
            let saved = self.blocking.run(move || write(&directory, &written)).await;
            saved.inspect_err(|error| {
                tracing::error!(%error, "cannot write a promise to the disk");
                let reason = format!("cannot write a promise to the disk: {error}");
                self.failure.send_replace(Some(reason));
            })?;
            *record = next;
            self.identity.cluster_id.send_if_modified(|id| {
                let changed = *id != record.cluster_id();
                *id = record.cluster_id();
                changed
            });
        }
        Ok(())
    }

    fn only_joins(&self) -> bool {
        matches!(self.mode, BootstrapMode::Join { .. })
    }

    async fn greeting(&self) -> Greeting {
        let is_candidate = matches!(self.mode, BootstrapMode::Expect { .. });
        let availability = match self.record.lock().await.state {
            BootstrapState::Free if is_candidate => JoinAvailability::Free,
            BootstrapState::Free
            | BootstrapState::Proposing(_)
            | BootstrapState::Promised(_)
            | BootstrapState::Barred => JoinAvailability::Bound,
            BootstrapState::Member { .. } => JoinAvailability::InCluster,
        };
        let known =
            self.known_peers().values().map(|known_peers| known_peers.peer.clone()).collect();
        let machine = self.identity.log_version.announced();
        Greeting { me: self.identity.me.clone(), availability, known, machine }
    }

    fn known_peers(&self) -> std::sync::MutexGuard<'_, BTreeMap<PeerId, KnownPeer>> {
        self.known_peers.lock().expect("no holder of this lock panics")
    }

    async fn on_greeting(&self, greeting: Greeting) -> io::Result<()> {
        let Greeting { me: peer, availability, known, machine } = greeting;
        let is_other = machine != self.identity.log_version.announced()
            && availability == JoinAvailability::Free;
        let availability = if is_other { JoinAvailability::Bound } else { availability };
        if peer.id == self.identity.me.id {
            return Ok(());
        }
        self.record_duplicate_label(&peer);
        {
            let mut known_peers = self.known_peers();
            let at = Instant::now();
            known_peers.retain(|_, known_peers| known_peers.at + PEER_TTL > at);
            // Nodes that were only mentioned by others are greeted, but aren't candidates yet.
            for other in known {
                if other.id != self.identity.me.id && known_peers.len() < KNOWN_MAX {
                    let hearsay = KnownPeer {
                        peer: other.clone(),
                        availability: JoinAvailability::Bound,
                        is_hearsay: true,
                        at,
                    };
                    known_peers.entry(other.id).or_insert(hearsay);
                }
            }
            if known_peers.len() < KNOWN_MAX || known_peers.contains_key(&peer.id) {
                known_peers
                    .insert(peer.id, KnownPeer { peer, availability, is_hearsay: false, at });
            }
        }
        if availability == JoinAvailability::InCluster {
            let mut record = self.record.lock().await;
            if let Some(barred) = record.forbid_founding() {
                self.save(&mut record, barred).await?;
            }
        }
        Ok(())
    }

    /// Exchanges greetings with every seed and every known node.
    async fn greet(&self, rpc_client: &RpcClient) -> io::Result<()> {
        let greeting = Message::Greet(self.greeting().await);
        let targets = self.addresses();
        let requests = targets.iter().map(|target| send_request(rpc_client, target, &greeting));
        for reply in join_all(requests).await {
            // A node that only joins isn't barred by a cluster, because its options may change.
            if let Some(Reply::Greeting(greeting)) = reply.filter(|_| !self.only_joins()) {
                self.on_greeting(greeting).await?;
            }
        }
        self.has_greeted.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn addresses(&self) -> Vec<Peer> {
        if self.mode == BootstrapMode::Alone {
            return vec![];
        }
        let mut addresses: BTreeSet<String> = self.mode.seeds().iter().cloned().collect();
        addresses.extend(self.learned.lock().expect("no holder of this lock panics").clone());
        addresses.extend(
            self.known_peers().values().map(|known_peers| known_peers.peer.address.clone()),
        );
        addresses.remove(&self.identity.me.address);
        let unknown = |address| Peer { address, ..Peer::default() };
        addresses.into_iter().map(unknown).collect()
    }

    /// Proposes a set if there are enough candidates and this node has the lowest id among them.
    async fn maybe_propose(&self, rng: &mut StdRng) -> io::Result<()> {
        let is_first = |voters: &Vec<Peer>| voters.first() == Some(&self.identity.me);
        let Some(voters) = self.candidates().filter(is_first) else { return Ok(()) };
        let mut record = self.record.lock().await;
        let cluster_id = rng.random_range(1..=u64::MAX);
        if let Some(proposing) = record.propose(self.identity.me.id, cluster_id, voters) {
            self.save(&mut record, proposing).await?;
        }
        Ok(())
    }

    /// Returns the N candidates with the lowest ids, if there are so many. The first proposes the cluster.
    fn candidates(&self) -> Option<Vec<Peer>> {
        let me = self.identity.me.clone();
        let (voters, only) = match &self.mode {
            BootstrapMode::Alone => return Some(vec![me]),
            BootstrapMode::Join { .. } => return None,
            BootstrapMode::Expect { voters, only, .. } => (voters, only),
        };
        let now = Instant::now();
        let mut candidates = BTreeMap::from([(me.id, me)]);
        for known_peers in self.known_peers().values() {
            let is_allowed =
                only.as_ref().is_none_or(|only| only.contains(&known_peers.peer.label));
            if known_peers.availability == JoinAvailability::Free
                && known_peers.at + CANDIDATE_TTL > now
                && is_allowed
            {
                candidates.insert(known_peers.peer.id, known_peers.peer.clone());
            }
        }
        let mut labels = BTreeSet::new();
        let candidates: Vec<Peer> = candidates
            .into_values()
            .filter(|peer| labels.insert(peer.label.clone()))
            .take(*voters)
            .collect();
        (candidates.len() == *voters).then_some(candidates)
    }

    /// Asks every voter of this node's set for its promise. Founds the set if all have promised.
    /// Abandons it if one of them is already in a cluster or the round is over.
    async fn collect(
        &self,
        rpc_client: &RpcClient,
        set: &ClusterProposal,
        since: Instant,
    ) -> io::Result<()> {
        let others: Vec<_> = set.voters.iter().filter(|voter| voter.id != set.proposer).collect();
        let message = Message::Propose(set.clone());
        let replies =
            join_all(others.iter().map(|voter| send_request(rpc_client, voter, &message))).await;
        // A node that has only just started declines, too. It accepts in the next round.
        let unwanted = Some(Reply::Declined(DeclineReason::Unwanted));
        let declines = others.iter().zip(&replies).find(|(_, reply)| **reply == unwanted);
        if let Some((voter, _)) = declines.filter(|_| since.elapsed() > ROUND_TIMEOUT / 2) {
            self.disagree(voter);
        }
        let have_all_promised = replies.iter().all(|reply| *reply == Some(Reply::Promised));
        let has_met_cluster = replies.contains(&Some(Reply::Declined(DeclineReason::InCluster)));
        let is_over = Instant::now() > since + ROUND_TIMEOUT;
        let mut record = self.record.lock().await;
        // Another task may have changed the state meanwhile, because it met a cluster.
        if record.state != BootstrapState::Proposing(set.clone()) {
            return Ok(());
        }
        let next = if have_all_promised {
            record.found()
        } else if has_met_cluster {
            record.forbid_founding()
        } else if is_over {
            record.abandon()
        } else {
            None
        };
        match next {
            Some(next) => self.save(&mut record, next).await,
            None => Ok(()),
        }
    }

    /// Asks the proposer of the set that this node is promised to whether the set was founded or
    /// abandoned.
    async fn ask_proposal_status(
        &self,
        rpc_client: &RpcClient,
        set: &ClusterProposal,
    ) -> io::Result<()> {
        let Some(proposer) = set.voters.iter().find(|voter| voter.id == set.proposer) else {
            return Ok(());
        };
        let message = Message::AskStatus { attempt: set.attempt };
        let proposal_status = match send_request(rpc_client, proposer, &message).await {
            Some(Reply::Status(proposal_status)) => proposal_status,
            _ => ProposalStatus::Open,
        };
        let mut record = self.record.lock().await;
        match record.learn(set.proposer, set.attempt, proposal_status) {
            Some(next) => self.save(&mut record, next).await,
            None => Ok(()),
        }
    }
}

/// The name of the cell that stores the [`BootstrapRecord`].
pub(super) const CELL: &str = "bootstrap";

fn write(
    directory: &std::sync::Mutex<Option<DataDirectory>>,
    record: &BootstrapRecord,
) -> io::Result<()> {
    let mut directory = directory.lock().expect("no holder of this lock panics");
    let directory =
        directory.as_mut().ok_or_else(|| io::Error::other("this replica has stopped"))?;
    directory.write_cell(CELL, &codec::encode(record))?;
    match record.cluster_id() {
        0 => Ok(()),
        cluster_id => directory
            .bind_to_cluster(cluster_id)
            .map_err(|error| io::Error::other(error.to_string())),
    }
}

/// The factor of a proposal's timeout. Earlier proposals may have failed because a disk is slow.
fn timeout_factor(set: &ClusterProposal) -> u32 {
    match set.attempt {
        ..=1 => 1,
        2 => 4,
        _ => 10,
    }
}

pub(super) async fn send_request(
    rpc_client: &RpcClient,
    to: &Peer,
    message: &Message,
) -> Option<Reply> {
    let body = Bytes::from(codec::encode(message));
    let factor = if let Message::Propose(set) = message { timeout_factor(set) } else { 1 };
    let deadline = Instant::now() + REPLY_TIMEOUT * factor;
    let reply = rpc_client
        .send_request(to, ConnectionPurpose::Bootstrap, FrameKind::Bootstrap, body, deadline)
        .await;
    codec::decode(&reply.ok()?).ok()
}
