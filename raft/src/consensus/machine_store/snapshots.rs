//! Writes and installs the state machine's snapshots, one at a time, and exports them for peers.

use std::{
    io::{self, Read as _},
    num::NonZeroU64,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use openraft::storage::RaftSnapshotBuilder;
use tokio::{
    sync::{Mutex as AsyncMutex, OwnedMutexGuard},
    time::Instant,
};

use super::{AppliedState, MachinePanicReporter, MachineStore, disk_usage::SpaceReclaimState};
use crate::{
    LogIndex, StageProgress, codec,
    consensus::{
        blocking::BlockingExecutor,
        types::{LogId, Snapshot, SnapshotMeta, TypeConfig},
    },
    layout,
    machine::AnyFrozenState,
    snapshots::{OutgoingSnapshot, SnapshotFile, SnapshotReceiver, SnapshotStore},
};

/// The maximum speed of writing a snapshot, bytes per second. The disk is shared with the log, whose fsyncs must not be
/// delayed.
const BYTES_PER_SECOND: Option<NonZeroU64> = NonZeroU64::new(64 << 20);
/// How many bytes of a snapshot [`crate::StateMachine::exporter`] gets.
const HEAD_BYTES: u64 = 64;
/// For this long, a replica without space for a peer's snapshot only frees outdated data.
const RECLAIM_PERIOD: Duration = Duration::from_secs(1);

/// For the stall detector, a snapshot counts as this multiple of its size, plus a margin: it is also encoded or decoded, and needs
/// several fsyncs.
const STALL_FACTOR: u64 = 4;
const STALL_MARGIN_BYTES: u64 = 200 << 20;

/// Manages the snapshots of a state machine.
#[derive(Debug)]
pub(super) struct SnapshotManager {
    pub(super) store: SnapshotStore,
    /// Held while a snapshot is written or installed.
    lock: Arc<AsyncMutex<()>>,
    reclaim_state: Mutex<SpaceReclaimState>,
}

/// A snapshot that is being sent to a peer.
#[derive(Debug)]
pub(crate) struct SnapshotExport {
    pub(crate) file: OutgoingSnapshot,
    /// Counts it in [`SpaceReclaimState::exports`].
    _counted: Arc<()>,
}

impl SnapshotManager {
    pub(super) fn new(store: SnapshotStore) -> Self {
        let (lock, reclaim_state) = Default::default();
        Self { store, lock, reclaim_state }
    }

    pub(super) fn newest(&self) -> Option<SnapshotFile> {
        self.store.latest()
    }

    pub(super) fn notes(&self) -> MutexGuard<'_, SpaceReclaimState> {
        self.reclaim_state.lock().expect("no holder of this lock panics")
    }

    fn record_start(&self, bytes: u64) {
        let mut notes = self.notes();
        notes.started = (notes.started.0 + 1, bytes);
    }

    /// Writes a frozen state, and makes it the newest snapshot. Blocks on the disk.
    fn write(
        &self,
        mut image: Box<dyn AnyFrozenState>,
        meta: &layout::SnapshotMeta,
        rate: Option<NonZeroU64>,
    ) -> io::Result<()> {
        let mut writer = self.store.begin(codec::encode(meta).into(), rate)?;
        image.write(&mut writer)?;
        let file = writer.finish()?;
        // Whether the old or the new snapshot is the newest is unknown after a failure here, so it is never tried again.
        self.store.keep(&file).map_err(io::Error::other)?;
        image.on_snapshot_saved();
        let index = meta.last_log_id.map_or(0, |id| id.index);
        self.notes().taken = (index, file.len);
        tracing::info!(index, bytes = file.len, "wrote a snapshot");
        Ok(())
    }
}

impl MachineStore {
    /// Returns the id of the last entry in the newest snapshot.
    pub(crate) fn snapshot_id(&self) -> io::Result<Option<LogId>> {
        let newest = self.snapshots.newest().map(with_meta).transpose()?;
        Ok(newest.and_then(|newest| newest.meta.last_log_id))
    }

    /// See [`SnapshotStore::has_only_newest`]. An error stops the replica, because an fsync must not be retried.
    pub(crate) async fn has_only_newest_snapshot(&self) -> io::Result<bool> {
        let store = self.snapshots.store.clone();
        let checked = self.blocking.run(move || store.has_only_newest()).await;
        checked.inspect_err(|error| self.fail(format!("cannot remove old snapshots: {error}")))
    }

    /// The progress of applying while committed entries wait. They may wait for a snapshot that is being written or installed, but
    /// only as long as its size explains.
    pub(crate) fn apply_progress(&self, applied: LogIndex) -> StageProgress {
        let is_busy = self.snapshots.lock.try_lock().is_err();
        let (count, bytes) = self.snapshots.notes().started;
        let allowance = bytes.saturating_mul(STALL_FACTOR).saturating_add(STALL_MARGIN_BYTES);
        let waiting_bytes = Some(if is_busy { allowance } else { 0 });
        StageProgress { waiting_bytes, done: applied + count }
    }

    /// Writes a snapshot of the current state. Returns `false` if the disk has no space for it.
    ///
    /// # Errors
    /// Any other failure of the disk, which also stops the replica.
    pub(crate) async fn write_snapshot(&self) -> io::Result<bool> {
        let turn = Arc::clone(&self.snapshots.lock).lock_owned().await;
        if self.has_ended() {
            return Err(io::Error::other("the replica has stopped"));
        }
        let (image, meta, files) = {
            let _watch = MachinePanicReporter { failure: &self.failure, activity: "freeze" };
            let applied = self.read();
            let (last_log_id, last_membership) = (applied.last, applied.membership.clone());
            let mut meta =
                layout::SnapshotMeta::from(&SnapshotMeta { last_log_id, last_membership });
            meta.terms = self.history.applied();
            (applied.machine.freeze(), meta, applied.machine.own_files())
        };
        self.snapshots.record_start(files.snapshot_bytes + files.bytes);
        let (store, rate) = (self.clone(), self.rate());
        let write = move || {
            // The caller may be cancelled, so everything that must happen is done here.
            let _turn = turn;
            match store.snapshots.write(image, &meta, rate) {
                Ok(()) => {
                    store.record_written(files);
                    Ok(true)
                }
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                    tracing::warn!("the disk has no space for a snapshot; trying again later");
                    store.snapshots.notes().lacked_at = Some(Instant::now());
                    Ok(false)
                }
                Err(error) => {
                    tracing::error!(%error, "cannot write a snapshot");
                    store.fail(format!("cannot write a snapshot: {error}"));
                    Err(error)
                }
            }
        };
        // An error here may also be a panic there.
        let written = self.blocking.run(write).await;
        written.inspect_err(|error| self.fail(format!("cannot write a snapshot: {error}")))
    }

    /// Restores the machine from this replica's newest snapshot, if there is one.
    pub(crate) async fn restore_newest(&self) -> io::Result<()> {
        match self.snapshots.newest().map(with_meta).transpose()? {
            Some(Snapshot { meta, snapshot }) => self.install(meta, snapshot).await,
            None => Ok(()),
        }
    }

    /// Replaces the machine by the one in `file`. Unless that is this replica's newest snapshot, the machine then writes a snapshot
    /// of its own, which may be much smaller because the machine has its own files.
    pub(super) async fn install(&self, meta: SnapshotMeta, file: SnapshotFile) -> io::Result<()> {
        let (store, turn) = (self.clone(), Arc::clone(&self.snapshots.lock).lock_owned().await);
        self.snapshots.record_start(file.len);
        let installed = move || {
            let _turn = turn;
            // The machine is empty after a failure, and the next holder of the lock must not write a snapshot of that.
            let fail =
                |error: &io::Error| store.fail(format!("cannot install a snapshot: {error}"));
            store.replace_machine(meta, file).inspect_err(fail)
        };
        self.blocking.run(installed).await
    }

    fn replace_machine(&self, meta: SnapshotMeta, file: SnapshotFile) -> io::Result<()> {
        let _watch = MachinePanicReporter { failure: &self.failure, activity: "read a snapshot" };
        let (index, bytes) = (meta.last_log_id.map_or(0, |id| id.index), file.len);
        let is_newest = self
            .snapshots
            .newest()
            .is_some_and(|snapshot_file| snapshot_file.path() == file.path());
        let stored: layout::SnapshotMeta = codec::decode(&file.meta).map_err(invalid)?;
        self.drop_state();
        // Other readers share this lock, and no entry is applied while openraft installs a snapshot. If the snapshot
        // can't be read, the replica stops, and its files are still those of the old state.
        let machine = self.read().machine.restore(&mut file.last_reader()?).map_err(invalid)?;
        drop(file);
        if is_newest {
            self.snapshots.notes().taken = (index, bytes);
        } else {
            self.snapshots.write(machine.freeze(), &stored, None)?;
        }
        self.history.on_restore(stored.last_log_id, &stored.terms, machine.state());
        self.record_voters(&meta.last_membership);
        *self.write() =
            AppliedState { machine, last: meta.last_log_id, membership: meta.last_membership };
        self.snapshots.notes().left_bytes = 0;
        self.record_version(self.read().machine.version());
        self.read().machine.installed();
        self.index.send_replace(index);
        tracing::info!(index, bytes, "installed a snapshot");
        Ok(())
    }

    /// Starts to receive a peer's snapshot of this length, bytes. `is_ahead` says whether this replica's log lacks the snapshot's last
    /// entry. Then a majority has the snapshot's state without this replica, and the machine's own files may go if there is no space
    /// beside them.
    ///
    /// # Errors
    /// `StorageFull` if the disk has no space to install it. The replica then frees what it can.
    pub(crate) async fn receive(
        &self,
        meta: Bytes,
        length: u64,
        is_ahead: impl Fn() -> bool,
    ) -> io::Result<SnapshotReceiver> {
        // Besides the data read so far, the disk holds one piece of the file, and the machine's list of where the contents of its
        // own files are.
        let needed_bytes = length.saturating_add(length / 16);
        let spare_bytes = || self.snapshots.store.space().map_or(u64::MAX, |space| space.beyond(0));
        if spare_bytes() < needed_bytes {
            self.reclaim_space();
            self.record_stall();
            if self.declined_for() >= RECLAIM_PERIOD {
                // A snapshot that is being written may free enough, and another leader may send entries meanwhile.
                let turn = Arc::clone(&self.snapshots.lock).lock_owned().await;
                let lacking_bytes = needed_bytes.saturating_sub(spare_bytes());
                if is_ahead() && (1..=self.own_files().bytes).contains(&lacking_bytes) {
                    self.delete_files(turn).await?;
                }
            }
            if spare_bytes() < needed_bytes {
                return Err(io::ErrorKind::StorageFull.into());
            }
        }
        self.snapshots.store.receive(meta, length)
    }

    /// Returns whether a received snapshot of this length can still be installed. The machine's files may have grown while it
    /// arrived, and an installation without space stops the replica. It asks for half of the margin of
    /// [`MachineStore::receive`].
    pub(crate) fn can_install(&self, length: u64) -> bool {
        let space = self.snapshots.store.space();
        space.is_none_or(|space| space.free_bytes >= space.floor_bytes() + length / 32)
    }

    /// Records that a snapshot is declined. Returns the time since the first one that was declined at this applied
    /// index.
    fn declined_for(&self) -> Duration {
        let applied = *self.index.borrow();
        let mut notes = self.snapshots.notes();
        notes.declined_since.take_if(|(_, index)| *index != applied);
        notes.declined_since.get_or_insert((Instant::now(), applied)).0.elapsed()
    }

    async fn delete_files(&self, turn: OwnedMutexGuard<()>) -> io::Result<()> {
        let store = self.clone();
        store.snapshots.notes().declined_since = None;
        tracing::warn!(
            "the disk has no space for the leader's state beside this server's older one; deleting that first"
        );
        let shed = move || {
            let _turn = turn;
            store.read().machine.delete_files()
        };
        self.blocking.run(shed).await
    }

    /// Prepares this replica's snapshot for a peer.
    ///
    /// # Errors
    /// `InvalidData` if the snapshot is damaged, and the errors of the machine's files.
    pub(crate) async fn export(&self, file: SnapshotFile) -> io::Result<Arc<SnapshotExport>> {
        let (store, counted) = (self.clone(), Arc::clone(&self.snapshots.notes().exports));
        let prepare = move || {
            let mut head = Vec::new();
            file.reader()?.take(HEAD_BYTES).read_to_end(&mut head)?;
            let exporter = store.read().machine.exporter(&head);
            Ok(Arc::new(SnapshotExport {
                file: OutgoingSnapshot::new(file, exporter)?,
                _counted: counted,
            }))
        };
        self.blocking.run(prepare).await
    }

    /// Checks a snapshot, and writes a new one if this is the newest and is damaged. The machine has the complete
    /// state, and without a new snapshot a peer would be sent the same damaged bytes forever.
    pub(crate) async fn repair_snapshot(&self, file: SnapshotFile) {
        let path = file.path();
        let read = move || io::copy(&mut file.reader()?, &mut io::sink());
        let Err(damage) = self.blocking.run(read).await else { return };
        if self.snapshots.newest().is_some_and(|newest| newest.path() == path) {
            tracing::error!(path = %path.display(), %damage, "the disk damaged a snapshot; writing a new one");
            // A failure is reported there.
            drop(self.write_snapshot().await);
        }
    }

    fn rate(&self) -> Option<NonZeroU64> {
        match self.blocking {
            BlockingExecutor::Threads => BYTES_PER_SECOND,
            BlockingExecutor::Inline => None,
        }
    }
}

/// Gives openraft a snapshot.
pub(crate) enum Builder {
    /// This snapshot.
    Written(SnapshotFile),
    /// A new snapshot of this machine.
    Unwritten(MachineStore),
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let file = match self {
            Self::Written(file) => Some(file.clone()),
            Self::Unwritten(machine) => {
                let is_written = machine.write_snapshot().await?;
                machine.snapshots.newest().filter(|_| is_written)
            }
        };
        with_meta(file.ok_or(io::ErrorKind::StorageFull)?)
    }
}

/// Decodes the metadata of a snapshot.
pub(super) fn with_meta(file: SnapshotFile) -> io::Result<Snapshot> {
    let meta = codec::decode::<layout::SnapshotMeta>(&file.meta).and_then(SnapshotMeta::try_from);
    Ok(Snapshot { meta: meta.map_err(invalid)?, snapshot: file })
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

#[cfg(test)]
#[cfg(feature = "faults")]
mod tests;
