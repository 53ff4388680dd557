//! Measures the state machine's disk usage, and makes entries wait for the machine's files.

use std::{io, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use super::MachineStore;
use crate::{
    DiskSpace, ENTRY_BYTES_MAX, ExternalFileUsage, LogIndex,
    disk_space::{GAIN_BYTES_MIN, WAITING_CHECK},
};

/// How long a request for space or a stall stays in effect, and the pause after a snapshot that didn't fit.
const RECENT_WINDOW: Duration = Duration::from_secs(3);

/// The state of space management: earlier snapshots, exports and requests for space.
#[derive(Debug, Default)]
pub(super) struct SpaceReclaimState {
    /// The last index in the newest snapshot, and its length in bytes.
    pub(super) taken: (LogIndex, u64),
    /// How many writes and installations of snapshots have started, and about how many bytes the last one handles.
    pub(super) started: (u64, u64),
    /// The outdated bytes of the machine's files that the last snapshot couldn't free.
    pub(super) left_bytes: u64,
    /// Each snapshot that is being sent to a peer holds a clone.
    pub(super) exports: Arc<()>,
    /// Each transfer that is paused because its peer has declined the snapshot holds a clone.
    paused: Arc<()>,
    /// Since when this replica declines a peer's snapshot for lack of space, and its applied index then.
    pub(super) declined_since: Option<(Instant, LogIndex)>,
    pub(super) lacked_at: Option<Instant>,
    written_at: Option<Instant>,
    wanted_at: Option<Instant>,
    stalled_at: Option<Instant>,
    is_stopped: bool,
}

/// The state machine's disk usage at one moment.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct DiskUsage {
    pub(crate) space: DiskSpace,
    pub(crate) files: ExternalFileUsage,
    /// The last index in the newest snapshot.
    pub(crate) taken: LogIndex,
    /// The last applied index.
    pub(crate) applied: LogIndex,
    /// The bytes of the machine's files and of the newest snapshot that a new snapshot would free.
    pub(crate) gain_bytes: u64,
    /// Whether a snapshot is worth a try.
    pub(crate) may_write: bool,
    /// Whether something waits for the replica to free space.
    pub(crate) is_wanted: bool,
    /// Whether a copy of a snapshot is being sent to a peer.
    pub(crate) is_copied: bool,
    was_just_written: bool,
}

impl DiskUsage {
    /// The free space beyond the machine's next writes and a quarter of the reserve, bytes.
    pub(crate) fn headroom_bytes(&self) -> u64 {
        self.space.beyond(self.files.unwritten_bytes + self.files.snapshot_bytes)
    }

    /// The free space that the machine's next writes leave to the log, if it is given `coming_bytes` more. They stop at the floor.
    pub(crate) fn log_space_bytes(&self, coming_bytes: u64) -> u64 {
        let free_bytes = self.space.free_bytes;
        let taken_bytes = coming_bytes + self.files.unwritten_bytes + self.files.snapshot_bytes;
        free_bytes.saturating_sub(taken_bytes).max(free_bytes.min(self.space.floor_bytes()))
    }

    /// Whether the next snapshot is sure to fit.
    pub(crate) fn has_snapshot_space(&self) -> bool {
        let ExternalFileUsage { unwritten_bytes, snapshot_bytes, .. } = self.files;
        self.space.free_bytes >= unwritten_bytes + snapshot_bytes + self.space.floor_bytes()
    }

    /// How many bytes a snapshot or purge must free on a nearly full disk with this headroom. The less space is left, the more
    /// often they run.
    pub(crate) fn least_gain_bytes(&self, headroom_bytes: u64) -> u64 {
        let least_bytes = match (self.is_wanted, self.was_just_written) {
            (true, false) => 0,
            (true, true) => self.space.log_floor_bytes(),
            (false, _) => self.space.log_floor_bytes().max(headroom_bytes / 4),
        };
        least_bytes.max(GAIN_BYTES_MIN)
    }
}

fn is_recent(at: Option<Instant>) -> bool {
    at.is_some_and(|at| at.elapsed() < RECENT_WINDOW)
}

impl MachineStore {
    /// Measures the disk usage; `None` if the disk's free space is unknown.
    pub(crate) fn usage(&self) -> Option<DiskUsage> {
        // Bytes move from the log to the machine, and then to the disk. In this order, those that move meanwhile aren't missed.
        let applied = *self.index.borrow();
        let (files, space) = (self.own_files(), self.snapshots.store.space()?);
        let outdated_bytes = self.outdated_bytes(files);
        let notes = self.snapshots.notes();
        let (taken, taken_bytes) = notes.taken;
        let shrunk_bytes = match files.snapshot_bytes {
            0 => 0,
            bytes => taken_bytes.saturating_sub(bytes),
        };
        // The size of the snapshot is an upper bound, so it may fit into less. What the state no longer needs may stay unwritten.
        let unwritten_bytes = files.unwritten_bytes.min(files.needed_bytes);
        let least_bytes = unwritten_bytes + files.snapshot_bytes / 2 + space.floor_bytes();
        let fits_whole = unwritten_bytes == 0
            && space.free_bytes
                >= files.snapshot_bytes + space.snapshot_floor_bytes(files.snapshot_bytes);
        let (exports, paused) =
            (Arc::strong_count(&notes.exports) - 1, Arc::strong_count(&notes.paused) - 1);
        Some(DiskUsage {
            space,
            files,
            taken,
            applied,
            gain_bytes: outdated_bytes + shrunk_bytes,
            may_write: (fits_whole || space.free_bytes >= least_bytes)
                && !is_recent(notes.lacked_at),
            is_wanted: is_recent(notes.wanted_at) || paused >= exports.max(1),
            is_copied: exports > 0,
            was_just_written: is_recent(notes.written_at),
        })
    }

    /// Returns the last index in the newest snapshot, and the last applied index.
    pub(crate) fn indexes(&self) -> (LogIndex, LogIndex) {
        (self.snapshots.notes().taken.0, *self.index.borrow())
    }

    /// Returns the length of the newest snapshot, bytes, or 0 if there is none.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.snapshots.notes().taken.1
    }

    /// Returns how much of the machine's files has become outdated since a snapshot last freed all that it could, bytes.
    pub(crate) fn outdated_bytes(&self, files: ExternalFileUsage) -> u64 {
        files.bytes.saturating_sub(files.needed_bytes + self.snapshots.notes().left_bytes)
    }

    /// Records that a snapshot was kept of a state that had these files.
    pub(super) fn record_written(&self, before: ExternalFileUsage) {
        let outdated = |files: ExternalFileUsage| files.bytes.saturating_sub(files.needed_bytes);
        let (before, after) = (outdated(before), outdated(self.own_files()));
        let mut notes = self.snapshots.notes();
        // The space that a snapshot has freed may let the next one free more.
        notes.left_bytes = if after + GAIN_BYTES_MIN <= before { 0 } else { before.min(after) };
        notes.written_at = Some(Instant::now());
    }

    /// Makes the replica reclaim all the space that it can, for a few seconds.
    pub(crate) fn reclaim_space(&self) {
        self.snapshots.notes().wanted_at = Some(Instant::now());
    }

    /// Makes the replica reclaim space during a pause, and no longer: afterwards, a peer may get a snapshot and need the log.
    /// For the same reason, the request is ignored while another peer gets a snapshot.
    pub(crate) async fn reclaim_space_for(&self, pause: Duration) {
        let _paused = Arc::clone(&self.snapshots.notes().paused);
        sleep(pause).await;
    }

    /// Records that entries or a snapshot were refused for lack of space.
    pub(crate) fn record_stall(&self) {
        if !is_recent(self.snapshots.notes().stalled_at.replace(Instant::now())) {
            tracing::warn!("the disk has no space for the cluster's next changes; waiting");
        }
    }

    /// Returns whether entries or a snapshot were recently refused for lack of space.
    pub(crate) fn is_stalled(&self) -> bool {
        is_recent(self.snapshots.notes().stalled_at)
    }

    /// Records that the replica stops: no snapshot begins any more, and nothing waits for space.
    pub(crate) fn end(&self) {
        self.snapshots.notes().is_stopped = true;
    }

    /// Returns whether the replica has stopped or failed.
    pub(crate) fn has_ended(&self) -> bool {
        self.snapshots.notes().is_stopped || self.failure.borrow().is_some()
    }

    /// Waits until the machine's files can take another entry. A short entry may make the machine write a lot, so outdated files
    /// are deleted first if the disk is nearly full.
    pub(super) async fn wait_for_files(&self) -> io::Result<()> {
        loop {
            let usage = self
                .usage()
                .filter(|disk_usage| disk_usage.headroom_bytes() < ENTRY_BYTES_MAX as u64);
            let helps = |disk_usage: DiskUsage| {
                disk_usage.gain_bytes >= disk_usage.least_gain_bytes(disk_usage.headroom_bytes())
            };
            if usage.is_some_and(|usage| usage.may_write && helps(usage)) {
                self.write_snapshot().await?;
            }
            if !self.read().machine.is_busy() {
                return Ok(());
            }
            if self.has_ended() {
                return Err(io::Error::other("the replica has stopped"));
            }
            if usage.is_some_and(|usage| usage.headroom_bytes() == 0) {
                self.record_stall();
            }
            sleep(WAITING_CHECK).await;
        }
    }
}
