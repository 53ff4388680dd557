//! Manages the free space on the disk. It writes snapshots and purges the log when they are due or the disk is nearly full, and
//! makes entries wait until they fit.
//!
//! ```text
//! entry ──▶ SpaceManager::enter ──▶ log ──▶ machine ──▶ the machine's files
//!               ▲ waits                                         │ outdated
//!               └────────── SpaceManager::run: snapshot, purge ◀┘
//! ```
//! The *headroom* is the free space that is left after everything on its way, the next snapshot and a quarter of the reserve. An
//! entry counts twice, because it is written to the log and then to a snapshot or the machine's files. So there is always space
//! for the snapshot that frees the log. The owner of the replica must keep the state itself small enough for the disk.

mod compaction;

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use openraft::async_runtime::WatchReceiver;
use tokio::{
    sync::{Mutex, Notify},
    time::{Instant, sleep, timeout},
};

use crate::{
    ENTRY_BYTES_MAX, LogIndex, Options, ReadError,
    catch_up::Transfers,
    consensus::{
        Raft,
        log_store::LogStore,
        machine_store::{DiskUsage, MachineStore},
        types::LogId,
    },
    log::{BACKLOG_BYTES_MAX, Log},
};

/// The time between two checks of the log's size.
const DUE_CHECK: Duration = Duration::from_millis(500);
/// The time between two checks while something waits for space.
pub(crate) const WAITING_CHECK: Duration = Duration::from_millis(10);
/// A leader postpones a purge while a follower reads that part of the log, and forgets it if it stops leading meanwhile. After this
/// time, only another snapshot is expected to help.
const PURGE_TIMEOUT: Duration = Duration::from_secs(2);
/// The size of outdated files of the machine that is acceptable on a disk with plenty of space, bytes.
const OUTDATED_BYTES_MAX: u64 = 512 << 20;
/// A snapshot or purge that frees less than this is never worth it, bytes.
pub(crate) const GAIN_BYTES_MIN: u64 = 512 << 10;

/// Manages the disk space of one replica.
#[derive(Debug)]
pub(crate) struct SpaceManager {
    log: Log,
    machine: MachineStore,
    transfers: Arc<Transfers>,
    /// [`Options::snapshot_log_bytes`].
    log_bytes: u64,
    /// [`Options::kept_entries`].
    kept_entries: u64,
    /// The last snapshot up to which the whole log was to be purged, and when.
    purge_asked: std::sync::Mutex<Option<(LogIndex, Instant)>>,
    /// Held by the first of the entries that wait, so they keep their order.
    waiters: Mutex<()>,
    /// Twice the size of the entries that hold a reservation and haven't completed yet: those that this replica has proposed, and
    /// those from a leader. The former may only complete once the latter have replaced them.
    reserved_bytes: [Arc<AtomicU64>; 2],
    /// While a snapshot is written: the most that [`SpaceEstimate::used_bytes`] may grow to. Otherwise `u64::MAX`.
    used_bytes_max: AtomicU64,
    wake: Notify,
}

/// Where entries come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntrySource {
    /// This replica proposes them.
    Own,
    /// A leader sends them, and needs this replica or another to commit them.
    Leader,
    /// A leader has committed them without this replica.
    Committed,
}

/// Reserves disk space for entries on their way into the log, until it is dropped.
#[derive(Debug)]
pub(crate) struct SpaceReservation(Arc<AtomicU64>, u64);

impl Drop for SpaceReservation {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

/// An estimate of the disk's space at one moment.
struct SpaceEstimate {
    usage: DiskUsage,
    /// See the module's documentation. 0 if even the next snapshot lacks space.
    headroom_bytes: u64,
    /// The size of the entries that the machine hasn't applied yet, including those on their way into the log.
    coming_bytes: u64,
    /// The size of the log, the machine's files and the entries on their way.
    used_bytes: u64,
    /// Whether the disk is nearly full, and a snapshot would free enough to be worth it.
    snapshot_helps: bool,
    /// The same for a purge of the log up to the newest snapshot.
    purge_helps: bool,
    /// Whether that purge was requested but hasn't happened in time.
    is_purge_late: bool,
}

impl SpaceManager {
    pub(crate) fn new(
        log: Log,
        machine: MachineStore,
        transfers: Arc<Transfers>,
        options: &Options,
    ) -> Self {
        Self {
            log,
            machine,
            transfers,
            log_bytes: options.snapshot_log_bytes,
            kept_entries: options.kept_entries,
            purge_asked: std::sync::Mutex::default(),
            waiters: Mutex::default(),
            reserved_bytes: Default::default(),
            used_bytes_max: AtomicU64::new(u64::MAX),
            wake: Notify::new(),
        }
    }

    /// Waits until entries of this size may be written to the log. It has no timeout: a disk that others have filled may never
    /// have space again.
    pub(crate) async fn enter(&self, bytes: u64, source: EntrySource) -> SpaceReservation {
        let _first = self.waiters.lock().await;
        while !self.has_space(bytes, source) && !self.machine.has_ended() {
            sleep(WAITING_CHECK).await;
        }
        let reserved_bytes = Arc::clone(self.reserved_by(source));
        reserved_bytes.fetch_add(2 * bytes, Ordering::Relaxed);
        SpaceReservation(reserved_bytes, 2 * bytes)
    }

    fn reserved_by(&self, source: EntrySource) -> &Arc<AtomicU64> {
        &self.reserved_bytes[usize::from(source != EntrySource::Own)]
    }

    fn has_space(&self, bytes: u64, source: EntrySource) -> bool {
        let reserved_bytes = self.reserved_by(source).load(Ordering::Relaxed);
        // A slow disk takes no more than the log may keep in memory.
        if reserved_bytes > 0 && reserved_bytes + 2 * bytes > BACKLOG_BYTES_MAX {
            return false;
        }
        let Some(estimate) = self.estimate(None) else { return true };
        let DiskUsage { space, .. } = estimate.usage;
        // Committed entries are applied while the log still writes them, so the machine may store even these entries first.
        let log_space_bytes = estimate.usage.log_space_bytes(estimate.coming_bytes + bytes);
        let fits = log_space_bytes >= reserved_bytes / 2 + bytes + space.log_floor_bytes();
        let used_bytes_max = self.used_bytes_max.load(Ordering::Relaxed);
        if used_bytes_max != u64::MAX {
            return fits && estimate.used_bytes + 2 * bytes <= used_bytes_max;
        }
        let can_free = estimate.snapshot_helps || estimate.purge_helps;
        if can_free {
            self.wake.notify_one();
        }
        if 2 * bytes <= estimate.headroom_bytes {
            return true;
        }
        if can_free || reserved_bytes > 0 {
            return false;
        }
        // Nothing can be freed, so only entries can make the state smaller. But a replica that catches up with a state that is too
        // large for it keeps the space for its own snapshot, and waits until the leader sends it a smaller state.
        let is_too_large = source == EntrySource::Committed
            && bytes > GAIN_BYTES_MIN
            && estimate.usage.has_snapshot_space()
            && !estimate.is_purge_late;
        let has_space = fits && !is_too_large;
        if !has_space {
            self.machine.record_stall();
        }
        has_space
    }

    /// Estimates the disk's space; `None` if its free space is unknown. `coming_bytes` is what the machine may be given next;
    /// by default, the entries in the log that it hasn't applied.
    fn estimate(&self, coming_bytes: Option<u64>) -> Option<SpaceEstimate> {
        let usage = self.machine.usage()?;
        let DiskUsage { space, files, taken, applied, .. } = usage;
        let (log_bytes, unapplied_bytes) = (self.log.disk_bytes(), self.log.bytes_since(applied));
        let reserved_bytes: u64 =
            self.reserved_bytes.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum();
        let coming_bytes = coming_bytes.unwrap_or(unapplied_bytes);
        let headroom_bytes = usage.headroom_bytes().saturating_sub(reserved_bytes + coming_bytes);
        let short_bytes = space.reserve_bytes + ENTRY_BYTES_MAX as u64 + space.total_bytes / 4;
        let is_short = usage.is_wanted || headroom_bytes < short_bytes;
        let least_bytes = usage.least_gain_bytes(headroom_bytes);
        let untaken_bytes = self.log.bytes_since(taken);
        // A peer that gets a copy of the snapshot needs the log after it. One that waits for space needs a smaller snapshot
        // instead.
        let is_needed = || {
            let may_keep = !usage.is_wanted && headroom_bytes > space.reserve_bytes / 2;
            may_keep && (usage.is_copied || self.transfers.is_any_active())
        };
        let can_purge = is_short && !is_needed();
        let has_taken_log = self.log.first_index() <= taken;
        let is_late =
            |(index, at): (LogIndex, Instant)| index == taken && at.elapsed() >= PURGE_TIMEOUT;
        let is_purge_late = has_taken_log && self.requested_purge().is_some_and(is_late);
        let purge_helps = can_purge
            && has_taken_log
            && !is_purge_late
            && log_bytes.saturating_sub(untaken_bytes) >= least_bytes;
        let log_gain_bytes = match (can_purge && applied > taken, purge_helps) {
            (false, _) => 0,
            (true, false) => log_bytes.saturating_sub(unapplied_bytes),
            (true, true) => untaken_bytes.saturating_sub(unapplied_bytes),
        };
        let snapshot_helps =
            is_short && usage.may_write && usage.gain_bytes + log_gain_bytes >= least_bytes;
        let used_bytes = log_bytes + files.bytes + reserved_bytes;
        Some(SpaceEstimate {
            usage,
            headroom_bytes,
            coming_bytes: reserved_bytes / 2 + coming_bytes,
            used_bytes,
            snapshot_helps,
            purge_helps,
            is_purge_late,
        })
    }

    fn requested_purge(&self) -> std::sync::MutexGuard<'_, Option<(LogIndex, Instant)>> {
        self.purge_asked.lock().expect("no holder of this lock panics")
    }

    /// Restores the machine and applies the committed entries, before openraft starts. openraft would do that, too, but it reads
    /// 64 entries at once, however large, and can't free the disk meanwhile.
    ///
    /// # Errors
    /// If the snapshot or the log can't be read, or the disk fails.
    pub(crate) async fn replay(&self, log_store: &mut LogStore) -> io::Result<()> {
        self.machine.restore_newest().await?;
        loop {
            let estimate = self.estimate(Some(ENTRY_BYTES_MAX as u64));
            if let Some(estimate) = estimate.filter(|estimate| estimate.headroom_bytes == 0) {
                let DiskUsage { taken, applied, files, .. } = estimate.usage;
                let read_bytes =
                    self.log.bytes_since(taken).saturating_sub(self.log.bytes_since(applied));
                if estimate.snapshot_helps && read_bytes >= files.snapshot_bytes.max(GAIN_BYTES_MIN)
                {
                    self.machine.write_snapshot().await?;
                }
                log_store.purge_through(self.machine.snapshot_id()?).await?;
            }
            let entries = log_store.committed_after(self.machine.last_applied()).await?;
            if entries.is_empty() {
                return log_store.load_history(self.machine.last_applied()).await;
            }
            self.machine.apply_again(entries).await?;
        }
    }

    /// Writes snapshots and purges the log until openraft stops.
    ///
    /// On a disk with plenty of space, a snapshot is due when the log since the last is larger than both `log_bytes` and that
    /// snapshot. So writing snapshots never costs more than writing the log. One is also due when most of the machine's files or of
    /// the last snapshot is outdated. The part of the log that is kept for lagging followers has the same size limit, because a
    /// larger part would cost more to send than the snapshot. Since a peer would also be sent the machine's files, a quarter of
    /// their size is added. With more, a start would take too long, because it reads the log.
    pub(crate) async fn run(self: Arc<Self>, raft: Raft) {
        loop {
            _ = timeout(DUE_CHECK, self.wake.notified()).await;
            if self.is_due() {
                // The machine reports a disk that fails. A snapshot without space is tried again later.
                drop(self.write_snapshot().await);
            }
            if self.purge(&raft).await.is_none() {
                return;
            }
            sleep(WAITING_CHECK).await;
        }
    }

    fn is_due(&self) -> bool {
        let estimate = self.estimate(None);
        if estimate
            .as_ref()
            .is_some_and(|estimate| estimate.snapshot_helps || !estimate.usage.may_write)
        {
            return estimate.is_some_and(|estimate| estimate.snapshot_helps);
        }
        let (files, snapshot_bytes) = (self.machine.own_files(), self.machine.snapshot_bytes());
        let (taken, applied) = self.machine.indexes();
        let log_bytes = self.log.bytes_since(taken).saturating_sub(self.log.bytes_since(applied));
        log_bytes > snapshot_bytes.max(self.log_bytes)
            || self.machine.outdated_bytes(files) > files.needed_bytes + OUTDATED_BYTES_MAX
            || files.snapshot_bytes > 0
                && snapshot_bytes > 2 * files.snapshot_bytes + GAIN_BYTES_MIN
    }

    /// Writes a snapshot. Meanwhile entries may take half of the headroom. The other half is the machine's, to copy the last
    /// contents of files that are mostly outdated.
    async fn write_snapshot(&self) -> io::Result<bool> {
        if let Some(SpaceEstimate { usage, headroom_bytes, used_bytes, .. }) = self.estimate(None) {
            let bytes = (headroom_bytes / 2).max(usage.space.log_floor_bytes());
            self.used_bytes_max.store(used_bytes + bytes, Ordering::Relaxed);
        }
        let written = self.machine.write_snapshot().await;
        self.used_bytes_max.store(u64::MAX, Ordering::Relaxed);
        written
    }

    /// Writes a snapshot that includes everything applied before this call, and returns its last index.
    pub(crate) async fn snapshot(&self, raft: &Raft) -> Result<LogIndex, ReadError> {
        self.machine.last_applied().ok_or(ReadError::NoQuorum)?;
        match self.machine.write_snapshot().await {
            Ok(true) => {}
            Ok(false) => return Err(ReadError::NoSpace),
            Err(_) => return Err(ReadError::Stopped),
        }
        let (taken, _) = self.machine.indexes();
        announce(raft, taken).await.ok_or(ReadError::Stopped)?;
        self.purge(raft).await.map(|()| taken).ok_or(ReadError::Stopped)
    }

    /// Tells openraft of the newest snapshot, and has it purge the log that isn't to be kept. `None` if openraft has stopped.
    async fn purge(&self, raft: &Raft) -> Option<()> {
        let (taken, _) = self.machine.indexes();
        if timeout(DUE_CHECK, announce(raft, taken)).await == Ok(None) {
            return None;
        }
        let own_bytes = self.machine.own_files().needed_bytes;
        let kept_bytes = self.machine.snapshot_bytes().max(self.log_bytes) + own_bytes / 4;
        let limit = self.purge_limit(raft).unwrap_or(taken);
        let index = match self.estimate(None) {
            Some(estimate) if estimate.purge_helps => {
                let mut requested_purge = self.requested_purge();
                *requested_purge = requested_purge
                    .filter(|(index, _)| *index == taken)
                    .or(Some((taken, Instant::now())));
                Some(taken)
            }
            _ => {
                let by_count = taken
                    .checked_sub(self.kept_entries)
                    .filter(|_| self.machine.snapshot_bytes() > 0);
                last_to_purge(&self.log, taken, kept_bytes).max(by_count).min(Some(limit))
            }
        };
        // A leader purges only when it no longer sends these entries to a follower.
        if let Some(index) = index.filter(|index| *index >= self.log.first_index()) {
            raft.trigger().purge_log(index).await.ok()?;
        }
        Some(())
    }

    /// See [`Transfers::purge_limit`].
    fn purge_limit(&self, raft: &Raft) -> Option<LogIndex> {
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        let (matched, committed) = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            let matched = metrics.replication.iter().flatten();
            (
                matched.map(|(peer, id)| (*peer, index(*id))).collect(),
                index(metrics.local_committed),
            )
        };
        self.transfers.purge_limit(&matched, committed, |index| self.log.bytes_since(index))
    }
}

/// Waits until openraft knows a snapshot that includes this index. `None` if it has stopped.
async fn announce(raft: &Raft, taken: LogIndex) -> Option<()> {
    let mut metrics = raft.metrics();
    loop {
        let (known, is_running) = {
            let metrics = metrics.borrow_watched();
            (metrics.snapshot.map_or(0, |id| id.index), metrics.running_state.is_ok())
        };
        if known >= taken || !is_running {
            return is_running.then_some(());
        }
        // This only makes openraft ask for the newest snapshot (`try_create_snapshot_builder`).
        raft.trigger().snapshot().await.ok()?;
        metrics.changed().await.ok()?;
    }
}

/// Returns the index up to which the log must be purged, so that at most `bytes_max` bytes remain before the end of the
/// last snapshot, `taken`. Returns `None` if no purge is needed.
fn last_to_purge(log: &Log, taken: LogIndex, bytes_max: u64) -> Option<LogIndex> {
    let behind = log.bytes_since(taken);
    let has_space = |index| log.bytes_since(index).saturating_sub(behind) <= bytes_max;
    if has_space(0) {
        return None;
    }
    let (mut too_low, mut least) = (0, taken);
    while least - too_low > 1 {
        let middle = too_low.midpoint(least);
        *(if has_space(middle) { &mut least } else { &mut too_low }) = middle;
    }
    Some(least)
}
