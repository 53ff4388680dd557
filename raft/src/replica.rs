//! The handle of one replica, with all calls that its owner can make.

use std::{
    collections::BTreeSet,
    marker::PhantomData,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use openraft::{
    LinearizerOption, ReadPolicy,
    async_runtime::WatchReceiver,
    errors::{ClientWriteError, ForwardReason, ForwardToLeader, LinearizableReadError, RaftError},
    raft::responder::ProgressResponder,
};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    task::JoinHandle,
    time::{Instant, timeout_at},
};

use crate::{
    CallError, CallHandler, ChangeError, ChangeState, CompactError, Divergence, Environment,
    JoinStatus, LogIndex, Obstacle, OpenError, Options, Peer, PeerId, Progress, ProposeError,
    ReadError, ReplicaSummary, ReplicationStatus, Role, SnapshotTransfer, StateMachine, Status,
    VoterChange, VoterLag,
    bootstrap::Bootstrapper,
    catch_up::Transfers,
    change::{ChangePermit, ChangeRunner, ChangeTracker, transfer},
    codec,
    consensus::{
        Raft,
        blocking::BlockingExecutor,
        log_store::LogStore,
        machine_store::MachineStore,
        observe, seeded,
        types::{Command, TypeConfig},
    },
    directory::DataDirectory,
    disk_space::{EntrySource, SpaceManager, SpaceReservation},
    fence::FENCED_CELL,
    lagging,
    lifeline::Lifelines,
    log::{Log, LogMetrics},
    open,
    transport::{
        frame::FrameKind,
        hello::ConnectionPurpose,
        leader_contact::LeaderContacts,
        link::Dialer,
        rpc_client::{RpcClient, call_body},
    },
};

/// The largest entry that can be proposed, bytes. With its header it must fit into one frame.
pub const ENTRY_BYTES_MAX: usize = 15 << 20;
const _: () = assert!((ENTRY_BYTES_MAX as u64) < codec::LIMIT_BYTES - (64 << 10));

/// An entry up to this size never waits for disk space, bytes. So a new leader can start its term
/// on a full disk, and can then transfer leadership.
const UNRESERVED_BYTES_MAX: usize = 128;

/// Returns how many KiB of entries may be proposed and pending at a time. They wait in the log for
/// the disk, and a disk that falls too far behind counts as failed. There is always space for the
/// largest entry.
pub(crate) fn in_flight_kib(options: &Options) -> usize {
    options.in_flight_bytes.max(ENTRY_BYTES_MAX) / 1024 + 1
}

/// A cheap handle to a running replica. Clones share the replica, which runs until
/// [`Replica::stop`].
#[derive(Debug)]
pub struct Replica<S: StateMachine> {
    inner: Arc<Inner>,
    machine: PhantomData<fn() -> S>,
}

/// The state that the handles share.
pub(crate) struct Inner {
    pub(crate) me: Peer,
    pub(crate) raft: Raft,
    pub(crate) machine: MachineStore,
    pub(crate) rpc_client: Arc<RpcClient>,
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) transfers: Arc<Transfers>,
    /// The change of the voters that is in progress on this replica.
    pub(crate) changes: ChangeTracker,
    /// The lifelines, or `None` if they are switched off.
    pub(crate) lifelines: Option<Arc<Lifelines>>,
    /// The times of the last appends and heartbeats.
    pub(crate) leader_contacts: Arc<LeaderContacts>,
    pub(crate) status: watch::Receiver<Status>,
    pub(crate) applied: watch::Receiver<LogIndex>,
    pub(crate) lagging: watch::Receiver<Vec<VoterLag>>,
    pub(crate) log: Log,
    /// See [`Replica::is_log_unverified`].
    pub(crate) is_log_unverified: bool,
    pub(crate) log_store: LogStore,
    pub(crate) space_manager: Arc<SpaceManager>,
    /// The remaining capacity for proposed entries, KiB. Further proposals wait for it.
    pub(crate) capacity: Arc<Semaphore>,
    pub(crate) bootstrapper: Arc<Bootstrapper>,
    /// The data directory, kept to hold its lock.
    pub(crate) directory: Arc<Mutex<Option<DataDirectory>>>,
    pub(crate) blocking: BlockingExecutor,
    /// The seed for the next caller, because a caller's task has none of its own (simulation).
    pub(crate) seeds: AtomicU64,
    /// The running tasks. The first call of [`Replica::stop`] takes them.
    pub(crate) running: Mutex<Option<BackgroundTasks>>,
}

/// The tasks of a replica besides openraft.
pub(crate) struct BackgroundTasks {
    pub(crate) server: JoinHandle<()>,
    /// Dropping it ends the server.
    pub(crate) stop: watch::Sender<()>,
    /// The tasks to abort when the replica stops.
    pub(crate) tasks: Vec<JoinHandle<()>>,
}

impl std::fmt::Debug for Inner {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Inner").field("me", &self.me).finish_non_exhaustive()
    }
}

impl<S: StateMachine> Clone for Replica<S> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), machine: PhantomData }
    }
}

/// The calls of a replica.
impl<S: StateMachine> Replica<S> {
    /// Opens the directory, recovers the data, listens for peers, and starts to take part. If the
    /// directory is fresh, the bootstrap continues after this returns (see [`Status::role`]). The
    /// replica runs on the caller's runtime. That should be a separate runtime, because a blocked
    /// thread there delays heartbeats and causes an election.
    ///
    /// # Errors
    /// See [`OpenError`]. Nothing is left running.
    pub async fn open(
        options: Options,
        environment: Environment,
        machine: S,
        calls: Arc<dyn CallHandler>,
    ) -> Result<Self, OpenError> {
        let inner = open::open(options, environment, Box::new(machine), calls).await?;
        Ok(Self { inner: Arc::new(inner), machine: PhantomData })
    }

    /// Proposes an entry, and waits until it is durable on a majority and applied on this replica.
    /// It has no timeout. If you drop the future, the outcome is unknown, as with
    /// [`ProposeError::Unknown`].
    ///
    /// # Errors
    /// See [`ProposeError`]. Each variant says whether the entry may still be applied.
    pub async fn propose(&self, entry: Bytes) -> Result<S::Outcome, ProposeError> {
        if entry.len() > ENTRY_BYTES_MAX {
            return Err(ProposeError::TooLarge { bytes: entry.len(), limit: ENTRY_BYTES_MAX });
        }

        // openraft limits the number of queued entries but not their size, so this limits their
        // total size.
        let entry_kib = u32::try_from(entry.len() / 1024 + 1).expect("the limit is far below");
        let acquired = self.inner.capacity.clone().acquire_many_owned(entry_kib).await;
        let in_memory = acquired.map_err(|_| ProposeError::Stopped)?;
        let on_disk = match entry.len() {
            ..=UNRESERVED_BYTES_MAX => None,
            bytes => Some(self.inner.space_manager.enter(bytes as u64, EntrySource::Own).await),
        };
        let reservation = ProposalReservation { _in_memory: in_memory, _on_disk: on_disk };

        let (responder, response) = ProgressResponder::complete_only();
        let sent = self.inner.raft.client_write_ff(Command(entry), Some(responder)).await;
        // openraft's queue is closed, so the entry never entered it.
        sent.map_err(|_| ProposeError::Stopped)?;

        // From here on, openraft either responds or stops, and then the outcome is unknown.
        let Ok(result) = (PendingProposal { pending: Some((response, reservation)) }).await else {
            return Err(ProposeError::Unknown);
        };
        match result {
            Ok(response) => {
                let outcome = response.data.take();
                Ok(outcome.expect("apply answers a proposed entry with the machine's outcome"))
            }
            // openraft refuses with this error before it appends the entry to any log
            // (`write_entries`).
            Err(ClientWriteError::ForwardToLeader(forward)) => {
                Err(ProposeError::NotLeader { leader: known_leader(forward) })
            }
            // A new leader's log replaced the entry here, but another replica may still have it and
            // commit it.
            Err(_) => Err(ProposeError::Unknown),
        }
    }

    /// Returns a future that is ready once entries have become durable in this replica's own log,
    /// at any time after this call.
    pub fn next_sync(&self) -> impl Future<Output = ()> + Send {
        self.inner.log_store.synced.notified()
    }

    /// Returns a read index (`ReadIndex`, Raft §6.4). A machine that has applied this index shows
    /// every write that was acknowledged before this call. Only a leader that a quorum confirms can
    /// respond. This doesn't wait until the replica has applied the index; use
    /// [`Replica::wait_applied`] for that.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn read_index(&self) -> Result<LogIndex, ReadError> {
        // Never rely on the leader's lease, because a fast failover can elect a successor before
        // the lease ends.
        self.confirmed_index(ReadPolicy::ReadIndex.into()).await
    }

    /// Returns an index at or after this leader's first entry, without the round trip of
    /// [`Replica::read_index`]. A machine that has applied it shows every write of earlier terms,
    /// but may lack those of a later leader.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn term_start_index(&self) -> Result<LogIndex, ReadError> {
        self.confirmed_index(LinearizerOption::new(None, true)).await
    }

    async fn confirmed_index(&self, option: LinearizerOption) -> Result<LogIndex, ReadError> {
        let request = self.inner.raft.get_read_linearizer(option);
        match self.inner.in_scope(request).await {
            Ok(linearizer) => Ok(linearizer.read_log_id().index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(ReadError::NotLeader { leader: known_leader(forward) })
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(ReadError::NoQuorum)
            }
            Err(RaftError::Fatal(_)) => Err(ReadError::Stopped),
        }
    }

    /// Waits until this replica has applied `index`. It has no timeout of its own; the caller sets
    /// one.
    ///
    /// # Errors
    /// [`ReadError::Stopped`].
    pub async fn wait_applied(&self, index: LogIndex) -> Result<(), ReadError> {
        let mut applied = self.inner.applied.clone();
        let mut status = self.inner.status.clone();
        tokio::select! { biased;
            reached = applied.wait_for(|applied_index| *applied_index >= index) => {
                reached.map(drop).map_err(|_| ReadError::Stopped)
            }
            _ = status.wait_for(|status| status.failure.is_some()) => Err(ReadError::Stopped),
        }
    }

    /// Calls `view` with this replica's machine, between two entries. It should be quick, because
    /// no entry is applied meanwhile.
    pub fn read_machine<T>(&self, view: impl FnOnce(&S) -> T) -> T {
        self.read_machine_with_index(view).1
    }

    /// Like [`Replica::read_machine`], but returns `None` instead of waiting while an entry is
    /// applied.
    pub fn try_read_machine<T>(&self, view: impl FnOnce(&S) -> T) -> Option<T> {
        self.inner.machine.try_read_machine(view)
    }

    /// Calls `view` with this replica's machine like [`Replica::read_machine`], and also returns
    /// the index of the last entry that the machine has applied. With a
    /// [`StateMachine::placeholder`], that is the index of the machine it stands in for.
    pub fn read_machine_with_index<T>(&self, view: impl FnOnce(&S) -> T) -> (LogIndex, T) {
        self.inner.machine.read_machine_with_index(view)
    }

    /// Sends a request to a peer, whose [`CallHandler`] must respond within `timeout`. If the
    /// peer's id is 0, it is identified only by its label and address. The caller waits one and a
    /// half round trips longer if the peer is a voter.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn call(
        &self,
        peer: &Peer,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        if request.len() > ENTRY_BYTES_MAX {
            return Err(CallError::Unreachable);
        }

        let body = call_body(request, timeout);
        let deadline = Instant::now() + timeout + self.inner.dialer.round_trips.to(peer.id) * 3 / 2;
        self.inner
            .rpc_client
            .send_request(peer, ConnectionPurpose::Calls, FrameKind::Call, body, deadline)
            .await
    }

    /// Sets further addresses (`host:port`) of possible nodes, replacing those from earlier calls.
    /// A fresh replica with [`crate::BootstrapMode::Expect`] also asks these addresses for
    /// candidates and clusters. A wrong address only costs a connection attempt. Once this replica
    /// is in a cluster, or barred from founding one, this has no effect.
    pub fn learn_seeds(&self, seeds: Vec<String>) {
        self.inner.bootstrapper.learn_seeds(seeds);
    }

    /// Subscribes to the status. The log positions in it are as old as the last other change. To
    /// read the current positions, use [`Replica::status_now`]; to wait for an entry, use
    /// [`Replica::wait_applied`].
    pub fn status(&self) -> watch::Receiver<Status> {
        self.inner.status.clone()
    }

    /// Returns the status with the current log positions.
    pub fn status_now(&self) -> Status {
        let mut status = self.inner.status.borrow().clone();
        observe::record_log(&mut status, &self.inner.raft.metrics().borrow_watched());
        status
    }

    /// Returns [`Replica::status_now`] with the term that is on the disk, which survives a restart.
    /// A later term isn't stored while a snapshot is installed. Until it is stored, the status
    /// names no leader.
    pub fn stored_status(&self) -> Status {
        let status = self.status_now();
        let stored_term = self.inner.raft.metrics().borrow_watched().vote.leader_id.term;
        if stored_term < status.term {
            Status { term: stored_term, leader: None, ..status }
        } else {
            status
        }
    }

    /// Returns the leader's current view of the other replicas, or `None` if this replica doesn't
    /// lead.
    pub fn quorum(&self) -> Option<ReplicationStatus> {
        observe::quorum(&self.inner.raft.metrics().borrow_watched(), &self.inner.me)
    }

    /// Returns the last known addresses of the names that this replica dials.
    pub fn address_cache(&self) -> crate::AddressCache {
        self.inner.dialer.names.clone()
    }

    /// Subscribes to the list of voters that haven't followed for some seconds, which may include
    /// this replica. Each replica finds that out by itself, whether it leads or not. The list is
    /// empty while this replica has no vote.
    pub fn lagging(&self) -> watch::Receiver<Vec<VoterLag>> {
        self.inner.lagging.clone()
    }

    /// Returns another node that uses this node's label and has contacted it in the last seconds.
    /// No cluster accepts both.
    pub fn peer_with_same_label(&self) -> Option<Peer> {
        self.inner.bootstrapper.peer_with_same_label()
    }

    /// Whether `log-end` was missing or invalid when this replica was opened, so that a lost tail
    /// of its log went unnoticed.
    pub fn is_log_unverified(&self) -> bool {
        self.inner.is_log_unverified
    }

    /// Returns a node of another cluster with the same name that has mistaken this node for a
    /// member of its cluster in the last seconds.
    pub fn other_cluster(&self) -> Option<Peer> {
        self.inner.bootstrapper.other_cluster()
    }

    /// Returns the nodes that are in no cluster, and have contacted this node in the last seconds.
    pub fn waiting_nodes(&self) -> Vec<Peer> {
        let mut waiting = self.inner.bootstrapper.waiting_nodes();
        let status = self.status_now();
        waiting.retain(|node| status.voters.iter().all(|voter| voter.id != node.id));
        waiting
    }

    /// Returns a summary of this replica's data for a peer's [`Replica::compare`], with the
    /// machine's hash after the entry `index`. That should be one of the last [`crate::HASHES_MAX`]
    /// entries, and one that all replicas have applied.
    pub fn summary(&self, index: LogIndex) -> ReplicaSummary {
        self.inner.dialer.fence.summary(index)
    }

    /// Compares this replica with peers' summaries for the same index. It refuses peers whose logs
    /// differ from then on. If a majority of the voters agree on another hash, it is fenced
    /// permanently. The owner should do this about once a second.
    pub async fn compare(&self, summaries: Vec<(PeerId, ReplicaSummary)>) {
        let voters = self.inner.status.borrow().voters.clone();
        if !self.inner.dialer.fence.compare(summaries, &voters) {
            return;
        }

        // This replica is now fenced. Record that, so that it stays fenced after a restart.
        let directory = Arc::clone(&self.inner.directory);
        let write_fenced = move || {
            let directory = directory.lock().expect("held for moments only");
            directory.as_ref().map_or(Ok(()), |directory| directory.write_cell(FENCED_CELL, &[]))
        };
        if let Err(error) = self.inner.blocking.run(write_fenced).await {
            self.fail(format!("cannot record that this server is fenced: {error}"));
        }
    }

    /// Returns the members of the current configuration whose data is known to differ.
    pub fn divergence(&self) -> Divergence {
        let status = self.inner.status.borrow();
        self.inner.dialer.fence.divergence(&status.voters, &status.learners)
    }

    /// Returns the progress of syncing, committing and applying. It never blocks.
    pub fn progress(&self) -> Progress {
        self.inner.progress()
    }

    /// Returns the followers of this leader that are catching up from a snapshot.
    pub fn transfers(&self) -> Vec<SnapshotTransfer> {
        self.inner.transfers.active()
    }

    /// Stops acting as the leader for long enough that the other voters elect another, and returns
    /// that time. If they can't, this replica continues to lead afterwards. Unlike
    /// [`Replica::transfer_leadership`], it needs nothing from openraft, the disk or the network.
    pub fn resign(&self) -> Duration {
        let dialer = &self.inner.dialer;
        let silence = 4 * dialer.deadline * dialer.round_trips.timeout_factor();
        dialer.fence.stay_silent_for(silence);
        silence
    }

    /// Returns the reason why this replica isn't in a cluster yet. `None` if it is, or if it has
    /// only just started.
    pub fn obstacle(&self) -> Option<Obstacle> {
        self.inner.bootstrapper.obstacle()
    }

    /// Returns how far this replica has got with [`Options::auto_join`]. `None` without that
    /// option, or once it has had a vote.
    pub fn join_status(&self) -> Option<JoinStatus> {
        self.inner.bootstrapper.join_status()
    }

    /// Reports that another detector of this node suspects the voter with this label. If that voter
    /// leads and also leaves this replica's pings unanswered from now on, it is suspected a little
    /// earlier than without the report. It is still given up only if a quorum of voters can't reach
    /// it. Without a lifeline, this has no effect.
    pub fn report_suspicion(&self, label: &str) {
        if let Some(lifelines) = &self.inner.lifelines {
            lifelines.report_suspicion(label);
        }
    }

    /// Returns the other voters that currently answer this replica's pings, or `None` if there is
    /// no lifeline. If a leader has never answered a ping, only the election timers can replace it.
    pub fn lifelines(&self) -> Option<BTreeSet<PeerId>> {
        self.inner.lifelines.as_ref().map(|lifelines| lifelines.responsive_peers())
    }

    /// Hands leadership to the voter with the longest log, if that log has all committed entries,
    /// and waits up to `timeout`, and longer for far voters or slow disks, until it leads. Returns
    /// `false` if this replica doesn't lead or no other voter took over in time. In the latter
    /// case, this replica has tried to be elected again.
    pub async fn transfer_leadership(&self, timeout: Duration) -> bool {
        self.inner.transfer_leadership(None, timeout).await
    }

    /// Hands leadership to the voter with this label once its log has all committed entries, and
    /// waits up to `timeout` until another voter leads. Otherwise it works like
    /// [`Replica::transfer_leadership`].
    ///
    /// # Errors
    /// [`ChangeError::NotLeader`], [`ChangeError::NoSuchVoter`] and [`ChangeError::NoSuccessor`].
    /// If the voter can't take over, [`ChangeError::Unreachable`] or [`ChangeError::Behind`] is
    /// returned at once, without interrupting writes.
    pub async fn transfer_leadership_to(
        &self,
        label: &str,
        timeout: Duration,
    ) -> Result<(), ChangeError> {
        let (is_leader, leader, successor) = {
            let status = self.inner.status.borrow();
            let successor = status.voters.iter().find(|voter| voter.label == label).cloned();
            (status.role == Role::Leader, status.leader.clone(), successor)
        };
        let successor =
            successor.ok_or_else(|| ChangeError::NoSuchVoter { label: label.to_owned() })?;
        if !is_leader {
            return Err(ChangeError::NotLeader { leader });
        }
        if successor.id == self.inner.me.id {
            return Ok(());
        }

        // Check the successor first, because a transfer interrupts writes even if it fails.
        let deadline =
            Instant::now() + timeout + self.inner.dialer.round_trips.to(successor.id) * 3 / 2;
        timeout_at(deadline, self.inner.require_fit_voter(&successor))
            .await
            .map_err(|_| ChangeError::NoSuccessor)??;

        let remaining = deadline.saturating_duration_since(Instant::now());
        let is_transferred = self.inner.transfer_leadership(Some(successor.id), remaining).await;
        if is_transferred { Ok(()) } else { Err(ChangeError::NoSuccessor) }
    }

    /// Starts a change of the voters, or follows the same change if it is already in progress, and
    /// returns at once. The change continues even if the receiver is dropped. Each step does only
    /// what is still missing, so you can request the same change again from any leader.
    ///
    /// # Errors
    /// [`ChangeError::InProgress`]. All other errors arrive as [`ChangeState::Ended`].
    pub fn change_voters(
        &self,
        change: VoterChange,
    ) -> Result<watch::Receiver<ChangeState>, ChangeError> {
        let (permit, state) = self.inner.changes.begin(&change)?;
        if let Some(permit) = permit {
            self.inner.begin_change(change, permit);
        }
        Ok(state)
    }

    /// Makes this voter start an election now. This is meant for a cluster without a leader. If
    /// there is a live leader, its voters refuse; use [`Replica::transfer_leadership_to`] on the
    /// leader instead.
    pub async fn start_election(&self) {
        // An error means that openraft has stopped, which the status reports.
        drop(self.inner.in_scope(self.inner.raft.trigger().elect(true)).await);
    }

    /// Returns when the last append or heartbeat from this peer arrived, if it is one of the last
    /// two leaders that this replica heard from.
    pub fn last_contact_with(&self, peer: PeerId) -> Option<Instant> {
        self.inner.leader_contacts.last_of(peer)
    }

    /// Sets whether this replica stands aside in elections. If it does, it still votes and
    /// replicates, and if it leads, it continues until it has handed over. Another leader can still
    /// hand leadership to it.
    pub fn pause_candidacy(&self, is_aside: bool) {
        self.inner.raft.runtime_config().elect(!is_aside);
        if let Some(lifelines) = &self.inner.lifelines {
            lifelines.set_candidacy_paused(is_aside);
        }
    }

    /// Returns the last index that is on this replica's disk, or 0 if there is none.
    pub fn synced_index(&self) -> LogIndex {
        self.inner.log.synced_index()
    }

    /// Returns the log's disk usage since this replica was opened.
    pub fn log_metrics(&self) -> LogMetrics {
        self.inner.log.metrics()
    }

    /// Ends this replica because its machine can't continue, for example because a file of the
    /// machine is damaged. The reason appears in [`Status::failure`].
    pub fn fail(&self, reason: String) {
        self.inner.machine.fail(reason);
    }

    /// Frees what can be freed on the disk, for the next few seconds: outdated files of the
    /// machine, and the log up to the state. The replica does that automatically when its own disk
    /// is nearly full.
    pub fn reclaim_space(&self) {
        self.inner.machine.reclaim_space();
    }

    /// Returns whether this replica has just refused entries or a snapshot, because its disk has no
    /// space for them.
    pub fn is_stalled(&self) -> bool {
        self.inner.machine.is_stalled()
    }

    /// Writes a snapshot now and purges the log before it, except for the entries that
    /// [`Options::kept_entries`] keeps. Returns the snapshot's last index.
    ///
    /// # Errors
    /// [`ReadError::Stopped`], [`ReadError::NoSpace`], or [`ReadError::NoQuorum`] if nothing has
    /// been applied yet.
    pub async fn snapshot(&self) -> Result<LogIndex, ReadError> {
        self.inner.snapshot().await
    }

    /// Replaces the log and the snapshot with a new snapshot. When it returns, no segment has an
    /// entry that was in the log before the call, and no snapshot has an earlier state. Followers
    /// that lack those entries and don't respond will need a snapshot. `timeout` limits the wait
    /// before the snapshot and the wait after it, but not the time to write it.
    ///
    /// # Errors
    /// See [`CompactError`].
    pub async fn compact(&self, timeout: Duration) -> Result<(), CompactError> {
        let compaction = self.inner.space_manager.compact(&self.inner.raft, timeout).boxed();
        self.inner.in_scope(compaction).await
    }

    /// Stops the replica. After this returns, no proposal is accepted, the log is synced, and the
    /// port is free.
    pub async fn stop(&self) {
        let running = self.inner.running.lock().expect("held for this only").take();
        let Some(BackgroundTasks { server, stop, tasks }) = running else { return };

        // Accept no more connections, proposals or calls.
        drop(stop);
        self.inner.capacity.close();
        self.inner.machine.end();
        self.inner.rpc_client.close();

        // End the background tasks, and then openraft.
        for task in tasks {
            task.abort();
            // The task was aborted or had already ended. Either way it no longer holds any
            // resources.
            let _ = task.await;
        }
        if let Some(lifelines) = &self.inner.lifelines {
            lifelines.stop().await;
        }
        if let Err(error) = server.await {
            tracing::error!(%error, "the listener failed");
        }
        if let Err(error) = self.inner.in_scope(self.inner.raft.shutdown()).await {
            tracing::error!(%error, "openraft failed while shutting down");
        }

        // Write the last commit, and close the log.
        self.inner.log_store.write_committed();
        let log = self.inner.log.clone();
        if let Err(error) = self.inner.blocking.run(move || log.close()).await {
            tracing::error!(%error, "cannot close the log cleanly");
        }

        // Release the directory's lock last, so that everything is written when another process
        // gets the lock.
        *self.inner.directory.lock().expect("held for moments only") = None;
    }
}

impl Inner {
    /// Runs in a task of its own, because a transfer that fails must be undone even if the caller
    /// is gone. Otherwise this replica would remain the leader and refuse writes.
    async fn transfer_leadership(&self, to: Option<PeerId>, timeout: Duration) -> bool {
        let runner = self.change_runner();
        let deadline = Instant::now() + timeout;
        let seed = self.seeds.fetch_add(1, Ordering::Relaxed);
        let transferring =
            async move { transfer::transfer_leadership(&runner, to, deadline).await };
        tokio::spawn(seeded(seed, transferring)).await.unwrap_or(false)
    }

    /// Checks that a voter responds and still has all entries that it acknowledged.
    async fn require_fit_voter(&self, voter: &Peer) -> Result<(), ChangeError> {
        let Peer { id, label, address } = voter.clone();
        let quorum = observe::quorum(&self.raft.metrics().borrow_watched(), &self.me);
        let peers = quorum.map(|quorum| quorum.peers).unwrap_or_default();
        let follower = peers.into_iter().find(|follower| follower.peer.id == id);
        let acknowledged = follower.map_or(0, |follower| follower.match_index);

        match lagging::last_index_of(voter, &self.rpc_client, &self.dialer).await {
            Ok(last) if last < acknowledged => {
                let reason = format!(
                    "its log ends at entry {last}, although it had acknowledged entry {acknowledged}"
                );
                Err(ChangeError::Behind { label, reason })
            }
            Ok(_) => Ok(()),
            Err(lag) => Err(ChangeError::Unreachable { label, address, reason: lag.to_string() }),
        }
    }

    fn snapshot(&self) -> BoxFuture<'_, Result<LogIndex, ReadError>> {
        self.in_scope(self.space_manager.snapshot(&self.raft)).boxed()
    }

    fn begin_change(&self, change: VoterChange, permit: ChangePermit) {
        let seed = self.seeds.fetch_add(1, Ordering::Relaxed);
        tokio::spawn(seeded(seed, self.change_runner().run(change, permit)));
    }

    fn change_runner(&self) -> ChangeRunner {
        ChangeRunner {
            raft: self.raft.clone(),
            me: self.me.clone(),
            log: self.log_store.clone(),
            rpc_client: self.rpc_client.clone(),
            dialer: self.dialer.clone(),
            transfers: self.transfers.clone(),
        }
    }

    /// Runs a call to openraft within a caller's task.
    async fn in_scope<F: Future>(&self, call: F) -> F::Output {
        seeded(self.seeds.fetch_add(1, Ordering::Relaxed), call).await
    }
}

/// A pending proposal, and the space reserved for its entry until the outcome arrives. The space
/// stays reserved even if the caller gives up, because the entry is still being written. Otherwise,
/// callers with short timeouts could fill the log's backlog.
struct PendingProposal<F: Future<Output: Send> + Unpin + Send + 'static> {
    /// The future of openraft's response, and the reservation. `None` once the response has
    /// arrived.
    pending: Option<(F, ProposalReservation)>,
}

/// The memory and disk space reserved for a proposed entry.
struct ProposalReservation {
    _in_memory: OwnedSemaphorePermit,
    _on_disk: Option<SpaceReservation>,
}

impl<F: Future<Output: Send> + Unpin + Send + 'static> Future for PendingProposal<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let (response, _reservation) =
            self.pending.as_mut().expect("it is not polled after it has completed");
        let response = ready!(Pin::new(response).poll(context));
        self.pending = None;
        Poll::Ready(response)
    }
}

impl<F: Future<Output: Send> + Unpin + Send + 'static> Drop for PendingProposal<F> {
    fn drop(&mut self) {
        let Some((response, reservation)) = self.pending.take() else { return };
        // Without a runtime there is no pending entry any more.
        let Ok(runtime) = Handle::try_current() else { return };

        // This doesn't need `consensus::spawn`, because it never calls openraft.
        runtime.spawn(async move {
            let _ = response.await;
            drop(reservation);
        });
    }
}

/// Returns the leader that openraft names, if it really leads. A voter to which leadership is being
/// handed over doesn't lead yet.
fn known_leader(forward: ForwardToLeader<TypeConfig>) -> Option<Peer> {
    match forward.reason {
        ForwardReason::NotLeader => forward.leader_node,
        ForwardReason::LeadershipTransfer | ForwardReason::LeaseExpired => None,
    }
}

#[cfg(test)]
mod tests {
    use tokio::{sync::oneshot, time::timeout};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    #[tokio::test]
    async fn an_entry_keeps_its_reservation_until_it_completes_though_its_caller_gave_up() {
        let capacity = Arc::new(Semaphore::new(1));
        let held = capacity.clone().acquire_owned().await.unwrap();
        let held = ProposalReservation { _in_memory: held, _on_disk: None };
        let (response, answered) = oneshot::channel::<()>();
        let given_up =
            timeout(Duration::ZERO, PendingProposal { pending: Some((answered, held)) }).await;
        assert!(given_up.is_err());
        tokio::task::yield_now().await;
        assert_eq!(capacity.available_permits(), 0);
        response.send(()).unwrap();
        drop(timeout(TIMEOUT, capacity.acquire()).await.expect("no capacity in time").unwrap());
    }
}
