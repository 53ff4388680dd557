//! openraft's view of the state machine: applies entries and produces snapshots.

mod disk_usage;
mod snapshots;

use std::{
    any::Any,
    collections::BTreeSet,
    fmt, io,
    pin::pin,
    sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard},
};

use futures_util::{Stream, StreamExt, future::Either, stream};
use openraft::{
    EntryPayload, OptionalSend,
    storage::{EntryResponder, RaftStateMachine},
};
use tokio::sync::watch;

use self::snapshots::{Builder, SnapshotManager};
pub(crate) use self::{disk_usage::DiskUsage, snapshots::SnapshotExport};
use crate::{
    LogIndex, MachineError, PeerId,
    consensus::{
        blocking::BlockingExecutor,
        types::{
            ApplyOutcome, Entry, LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig,
            command_bytes, command_of,
        },
    },
    history::History,
    machine::{AnyEntry, AnyMachine, EntryDecoder, ExternalFileUsage},
    snapshots::{SnapshotFile, SnapshotStore},
};

/// The state machine, its position in the log, and its snapshots. Clones share them.
#[derive(Clone)]
pub(crate) struct MachineStore {
    applied: Arc<RwLock<AppliedState>>,
    /// The index of the last applied entry, for tasks that wait for an entry.
    index: Arc<watch::Sender<LogIndex>>,
    /// [`crate::StateMachine::version`].
    version: Arc<watch::Sender<u32>>,
    /// The voters of all configurations that were applied since the start, including those that
    /// were removed since.
    past_voters: Arc<watch::Sender<BTreeSet<PeerId>>>,
    history: Arc<History>,
    snapshots: Arc<SnapshotManager>,
    blocking: BlockingExecutor,
    /// Receives the reason when the machine panics, which openraft would notice only at its next
    /// use of the machine; and when writing a snapshot fails.
    failure: watch::Sender<Option<String>>,
}

/// A state machine and its position in the log. They change together, under one lock.
struct AppliedState {
    machine: Box<dyn AnyMachine>,
    last: Option<LogId>,
    membership: StoredMembership,
}

/// Exists while the machine is called, and reports a panic in that call.
struct MachinePanicReporter<'a> {
    failure: &'a watch::Sender<Option<String>>,
    activity: &'static str,
}

impl Drop for MachinePanicReporter<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let reason = format!("the state machine panicked while it should {}", self.activity);
            self.failure.send_replace(Some(reason));
        }
    }
}

impl fmt::Debug for MachineStore {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("MachineStore").finish_non_exhaustive()
    }
}

impl MachineStore {
    /// Creates the store with an empty machine. `failure` receives the reason if the machine
    /// panics, because this replica must then stop.
    pub(crate) fn new(
        machine: Box<dyn AnyMachine>,
        snapshots: SnapshotStore,
        blocking: BlockingExecutor,
        failure: watch::Sender<Option<String>>,
    ) -> Self {
        let version = Arc::new(watch::Sender::new(machine.version()));
        let history = Arc::new(History::since(machine.history_since()));
        let applied = AppliedState { machine, last: None, membership: StoredMembership::default() };
        let applied = Arc::new(RwLock::new(applied));
        let snapshots = Arc::new(SnapshotManager::new(snapshots));
        Self {
            applied,
            index: Arc::default(),
            version,
            past_voters: Arc::default(),
            history,
            snapshots,
            blocking,
            failure,
        }
    }

    /// Returns the history, which this store keeps up to date with the applied entries.
    pub(crate) fn history(&self) -> Arc<History> {
        Arc::clone(&self.history)
    }

    /// Subscribes to the index of the last applied entry.
    pub(crate) fn applied(&self) -> watch::Receiver<LogIndex> {
        self.index.subscribe()
    }

    /// Subscribes to the version that the machine follows.
    pub(crate) fn version(&self) -> watch::Receiver<u32> {
        self.version.subscribe()
    }

    fn record_version(&self, version: u32) {
        self.version.send_if_modified(|current| std::mem::replace(current, version) != version);
    }

    /// Waits until a configuration was applied in which this node votes, even if the next one
    /// removed it at once.
    pub(crate) async fn wait_for_vote(&self, id: PeerId) {
        // `self` keeps the channel open.
        drop(self.past_voters.subscribe().wait_for(|voters| voters.contains(&id)).await);
    }

    fn record_voters(&self, configuration: &StoredMembership) {
        self.past_voters.send_modify(|voters| voters.extend(configuration.voter_ids()));
    }

    /// Returns the id of the last applied entry.
    pub(crate) fn last_applied(&self) -> Option<LogId> {
        self.read().last
    }

    /// Applies entries that this replica had applied before its restart.
    pub(crate) async fn apply_again(&self, entries: Vec<Entry>) -> io::Result<()> {
        self.clone().apply(stream::iter(entries).map(|entry| Ok((entry, None)))).await
    }

    /// Returns the size of the files that the machine keeps beside its snapshots.
    pub(crate) fn own_files(&self) -> ExternalFileUsage {
        self.read().machine.own_files()
    }

    /// Reports that this replica can't continue. Only the first reason is kept.
    pub(crate) fn fail(&self, reason: String) {
        self.failure.send_if_modified(|failure| {
            let is_first = failure.is_none();
            failure.get_or_insert(reason);
            is_first
        });
    }

    /// Calls `view` with the machine between two entries, and returns the result with the index of
    /// the last applied entry. `S` must be the type that the replica was opened with.
    pub(crate) fn read_machine_with_index<S: Any, T>(
        &self,
        view: impl FnOnce(&S) -> T,
    ) -> (LogIndex, T) {
        let applied = self.read();
        let machine = applied.machine.as_any().downcast_ref().expect("a machine keeps its type");

        // A placeholder machine has applied nothing, but the replica's index must not go back.
        let index = applied.last.map_or_else(|| *self.index.borrow(), |id| id.index);
        (index, view(machine))
    }

    /// Calls `view` with the machine, unless that would have to wait.
    pub(crate) fn try_read_machine<S: Any, T>(&self, view: impl FnOnce(&S) -> T) -> Option<T> {
        self.applied.try_read().ok()?.machine.as_any().downcast_ref().map(view)
    }

    /// Drops the machine's state, and leaves a placeholder. Takes long for a large state.
    fn drop_state(&self) {
        let old_machine = {
            let mut applied = self.write();
            let placeholder = applied.machine.placeholder();
            applied.last = None;
            std::mem::replace(&mut applied.machine, placeholder)
        };
        // Drop the state outside the lock, so that readers don't wait for it.
        drop(old_machine);
    }

    fn read(&self) -> RwLockReadGuard<'_, AppliedState> {
        self.applied.read().expect("the state machine panicked, so this replica has stopped")
    }

    fn write(&self) -> RwLockWriteGuard<'_, AppliedState> {
        self.applied.write().expect("the state machine panicked, so this replica has stopped")
    }
}

impl RaftStateMachine<TypeConfig> for MachineStore {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied = self.read();
        Ok((applied.last, applied.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> io::Result<()>
    where
        I: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let decoder = self.read().machine.decoder();
        let blocking = self.blocking;
        let entries = entries.map(|next| {
            let started = next.map(|(entry, responder)| {
                let id = entry.log_id;
                let command = command_of(&entry).cloned();
                let decoding = decode_entry(entry, decoder, blocking);
                (id, command, decoding, responder)
            });
            async {
                let (id, command, decoding, responder) = started?;
                let payload = decoding.await?;
                Ok::<_, io::Error>((id, command, payload, responder))
            }
        });

        // Decode one entry ahead while the current one is applied.
        let mut entries = pin!(entries.buffered(2));
        while let Some(next) = entries.next().await {
            let (id, command, payload, responder) = next?;
            self.wait_for_files().await?;

            // The machine, its position and the history change under one lock.
            let outcome = {
                let _panic_reporter =
                    MachinePanicReporter { failure: &self.failure, activity: "apply an entry" };
                let mut applied = self.write();
                applied.last = Some(id);
                let outcome = match payload {
                    DecodedEntry::None => ApplyOutcome::default(),
                    DecodedEntry::Machine(entry) => {
                        let previous_version = applied.machine.version();
                        let outcome = applied.machine.apply(entry);
                        let version = applied.machine.version();
                        if version != previous_version {
                            self.record_version(version);
                        }
                        outcome
                    }
                    DecodedEntry::Membership(membership) => {
                        self.record_voters(&membership);
                        applied.membership = membership;
                        ApplyOutcome::default()
                    }
                };
                self.history.on_apply(id.into(), command.as_deref(), applied.machine.state());
                outcome
            };

            // Notify the waiting readers, and then the proposer.
            self.index.send_replace(id.index);
            if let Some(responder) = responder {
                responder.send(outcome);
            }

            // Yield now and then, so that a long batch doesn't delay heartbeats on this thread.
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    /// Unless it is forced, openraft only learns of the newest snapshot this way. This crate writes
    /// snapshots itself, because openraft treats a snapshot that doesn't fit on the disk as fatal,
    /// and writes none while an entry waits.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        if force {
            return Some(self.get_snapshot_builder().await);
        }
        self.snapshots.newest().map(Builder::Written)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder::Unwritten(self.clone())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        file: SnapshotFile,
    ) -> io::Result<()> {
        self.install(meta.clone(), file).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.snapshots.newest().map(snapshots::with_meta).transpose()
    }
}

/// A decoded entry: the change that it makes.
enum DecodedEntry {
    None,
    Machine(AnyEntry),
    Membership(StoredMembership),
}

/// An entry of at least this size is decoded on a separate thread, because decoding it takes longer
/// than waking a thread.
const DECODE_ON_THREAD_BYTES: usize = 64 << 10;

/// Decodes an entry. Decoding starts at once for a large entry, and when the future is polled for a
/// small entry.
fn decode_entry(
    entry: Entry,
    decoder: EntryDecoder,
    blocking: BlockingExecutor,
) -> impl Future<Output = io::Result<DecodedEntry>> + Send {
    let id = entry.log_id;
    let bytes = command_bytes(&entry);
    let decode = move || match entry.payload {
        EntryPayload::Blank => Ok(DecodedEntry::None),
        EntryPayload::Membership(membership) => {
            Ok(DecodedEntry::Membership(StoredMembership::new(Some(id), membership)))
        }
        EntryPayload::Normal(command) => {
            let payload = decoder(id.index, &command.0);
            payload.map(DecodedEntry::Machine).map_err(|error| cannot_apply(id.index, &error))
        }
    };

    if bytes < DECODE_ON_THREAD_BYTES {
        Either::Left(async { decode() })
    } else {
        Either::Right(blocking.run(decode))
    }
}

fn cannot_apply(index: u64, error: &MachineError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("cannot apply entry {index}: {error}"))
}
