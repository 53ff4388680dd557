//! Lets a node with a fresh directory ask the leader for a vote ([`crate::Options::auto_join`]).
//!
//! A directory stops being fresh at its first replication, long before it has a vote. So a mark on the disk says that it may still
//! ask. The mark is deleted when the node applies a configuration in which it votes, and a removed voter therefore stays out.

use std::{
    collections::BTreeSet,
    fmt,
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver as _;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{
    Bootstrapper,
    driver::send_request,
    message::{Message, Reply},
};
use crate::{
    CallHandler, OpenError, Options, Peer,
    consensus::{Raft, blocking::BlockingExecutor, machine_store::MachineStore},
    directory::DataDirectory,
    transport::rpc_client::RpcClient,
};

/// The cell of a directory that was created with `auto_join` and has never had a vote.
const CELL: &str = "joining";
/// The pause between two requests, and the first pause after a refusal.
const PAUSE: Duration = Duration::from_secs(1);
/// The longest pause after a refusal.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// A shorter time without a leader, such as an election, doesn't restart the wait.
const GAP_MAX: Duration = Duration::from_secs(3);

/// What a joining node wants from the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinRequest {
    /// Only to know who leads.
    Probe,
    /// A vote.
    Promote,
    /// It has got its vote. The leader does what an earlier leader has left undone, but gives no vote.
    Finish,
}

/// The response to a [`JoinRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinResponse {
    /// This node doesn't lead. It names the leader's address, if it knows one.
    NotLeader(Option<String>),
    /// This node leads. Ask again.
    Pending,
    /// The node is a voter.
    Done,
    /// The change certainly wasn't made, for this reason.
    Refused(String),
}

/// How far a node with `auto_join` has got.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JoinStatus {
    /// Its seeds lack its own address, so it doesn't ask.
    NotListed,
    /// It has found a cluster that has no leader.
    NoLeader,
    /// It waits for its turn, or is being added.
    Underway,
    /// It wasn't added for this reason, and will ask again.
    Refused(String),
}

impl fmt::Display for JoinStatus {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotListed => formatter.write_str(
                "it doesn't join by itself, because its `join` doesn't list its own `peer_advertise`",
            ),
            Self::NoLeader => formatter.write_str("`auto_join` waits, because it finds no leader"),
            Self::Underway => formatter.write_str("it is joining by itself (`auto_join`)"),
            Self::Refused(reason) => write!(formatter, "`auto_join` has failed so far: {reason}"),
        }
    }
}

/// Marks a fresh directory if the options say so. Returns whether the directory has the mark.
pub(crate) fn mark(directory: &DataDirectory, is_wanted: bool) -> Result<bool, OpenError> {
    if directory.read_cell(CELL)?.is_some() {
        return Ok(true);
    }
    let is_new = is_wanted && directory.identity().cluster_id == 0;
    if is_new {
        let failed = |source| OpenError::Io { action: format!("write the file `{CELL}`"), source };
        directory.write_cell(CELL, &[]).map_err(failed)?;
    }
    Ok(is_new)
}

/// The task of a node whose directory has the mark.
pub(crate) struct Joiner {
    me: Peer,
    seeds: Vec<String>,
    wait: Option<Duration>,
    raft: Raft,
    rpc_client: Arc<RpcClient>,
    bootstrapper: Arc<Bootstrapper>,
    owner: Arc<dyn CallHandler>,
    has_asked: AtomicBool,
}

impl Joiner {
    pub(crate) fn new(
        options: &Options,
        me: Peer,
        raft: Raft,
        rpc_client: Arc<RpcClient>,
        bootstrapper: Arc<Bootstrapper>,
        owner: Arc<dyn CallHandler>,
    ) -> Self {
        let (seeds, wait) = (options.bootstrap.seeds().to_vec(), options.auto_join);
        Self { me, seeds, wait, raft, rpc_client, bootstrapper, owner, has_asked: false.into() }
    }

    /// Asks for a vote until this node has one, and then deletes the mark. It does the latter even if `auto_join` is off by now.
    pub(crate) async fn run(self, blocking: BlockingExecutor, machine: MachineStore) {
        tokio::select! { biased;
            () = machine.wait_for_vote(self.me.id) => {}
            () = self.request_until_voter() => {}
        }
        self.bootstrapper.record_join(None);
        let directory = self.bootstrapper.directory();
        let unmark = move || {
            let directory = directory.lock().expect("no holder of this lock panics");
            directory.as_ref().map_or(Ok(()), |directory| directory.remove_cell(CELL))
        };
        if let Err(error) = blocking.run(unmark).await {
            return machine.fail(format!("cannot delete the file `{CELL}`: {error}"));
        }
        if self.has_asked.load(Relaxed) {
            tracing::info!("this node has joined the cluster as a voter");
            self.finish().await;
        }
    }

    /// Returns whether this node votes in its newest configuration, which may be uncommitted.
    fn has_vote(&self) -> bool {
        let metrics = self.raft.metrics();
        metrics.borrow_watched().membership_config.voter_ids().any(|id| id == self.me.id)
    }

    /// Returns when a leader says that this node has got its vote.
    async fn request_until_voter(&self) {
        let Some(wait) = self.wait.filter(|_| !self.seeds.is_empty()) else {
            return pending().await;
        };
        if !self.seeds.iter().any(|seed| seed.eq_ignore_ascii_case(&self.me.address)) {
            self.bootstrapper.record_join(JoinStatus::NotListed);
            return pending().await;
        }
        self.bootstrapper.record_join(JoinStatus::Underway);
        let (mut found_at, mut due_at) = (None::<Instant>, Instant::now());
        let (mut backoff, mut refusal) = (PAUSE, None);
        loop {
            sleep(PAUSE).await;
            let leader = match self.find_leader().await {
                Ok(leader) => leader,
                Err(status) => {
                    if found_at.is_none_or(|at| at.elapsed() > GAP_MAX) {
                        (found_at, backoff, refusal) = (None, PAUSE, None);
                        self.bootstrapper.record_join(status);
                    }
                    continue;
                }
            };
            if found_at.replace(Instant::now()).is_none() {
                due_at = Instant::now() + wait;
            }
            // A vote that isn't known to be committed may have been given, and taken away again.
            if Instant::now() >= due_at && !self.has_vote() {
                self.has_asked.store(true, Relaxed);
                match self.send_request(&leader, JoinRequest::Promote).await {
                    Some((_, JoinResponse::Done)) => return,
                    Some((_, JoinResponse::Refused(reason))) => {
                        if refusal.as_ref() != Some(&reason) {
                            tracing::warn!(reason, "this node couldn't join, and will ask again");
                        }
                        // A vote that comes now is an operator's change.
                        self.has_asked.store(false, Relaxed);
                        due_at = Instant::now() + backoff;
                        (backoff, refusal) = (BACKOFF_MAX.min(2 * backoff), Some(reason));
                    }
                    _ => {}
                }
            }
            let status = refusal.clone().map_or(JoinStatus::Underway, JoinStatus::Refused);
            self.bootstrapper.record_join(status);
        }
    }

    /// Lets the leader remove the replaced voter, in case another leader began the change.
    async fn finish(&self) {
        loop {
            sleep(PAUSE).await;
            if !self.has_vote() {
                return;
            }
            if let Ok(leader) = self.find_leader().await
                && let Some((_, JoinResponse::Done)) =
                    self.send_request(&leader, JoinRequest::Finish).await
            {
                return;
            }
        }
    }

    /// Returns the address of the leader, if the seeds lead to one, and to only one cluster.
    async fn find_leader(&self) -> Result<String, JoinStatus> {
        let probes = self.seeds.iter().map(|seed| self.send_request(seed, JoinRequest::Probe));
        let (mut clusters, mut leader, mut named) = (BTreeSet::new(), None, None);
        for (seed, reply) in self.seeds.iter().zip(join_all(probes).await) {
            let Some((cluster_id @ 1.., response)) = reply else { continue };
            clusters.insert(cluster_id);
            match response {
                JoinResponse::NotLeader(address) => named = named.or(address),
                _ => leader = Some(seed.clone()),
            }
        }
        if clusters.len() > 1 {
            let reason = "the servers in `join` belong to different clusters";
            return Err(JoinStatus::Refused(reason.to_owned()));
        }
        let silent = |who| JoinStatus::Refused(format!("{who} doesn't respond"));
        match (leader, named) {
            (Some(leader), _) => Ok(leader),
            (None, Some(address)) => match self.send_request(&address, JoinRequest::Probe).await {
                Some((id, JoinResponse::Pending)) if clusters.contains(&id) => Ok(address),
                _ => Err(silent(format!("the leader at {address}"))),
            },
            (None, None) if clusters.is_empty() => Err(silent("the cluster in `join`".to_owned())),
            (None, None) => Err(JoinStatus::NoLeader),
        }
    }

    /// Returns the cluster id and the response of the node at `address`.
    async fn send_request(
        &self,
        address: &str,
        request: JoinRequest,
    ) -> Option<(u64, JoinResponse)> {
        // This node may lead as soon as it has its vote, and it can't dial itself.
        if address.eq_ignore_ascii_case(&self.me.address) {
            let cluster_id = self.bootstrapper.cluster_id();
            return Some((cluster_id, self.owner.on_join(&self.me, request)));
        }
        let to = Peer { address: address.to_owned(), ..Peer::default() };
        match send_request(&self.rpc_client, &to, &Message::Join(request)).await? {
            Reply::Join { cluster_id, response } => Some((cluster_id, response)),
            _ => None,
        }
    }
}
