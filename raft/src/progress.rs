//! Measures whether the three stages that an entry passes make progress. It waits neither for openraft nor for the disk, because
//! either may be what hangs.

use std::sync::atomic::Ordering;

use openraft::async_runtime::WatchReceiver;

use crate::{LogIndex, consensus::observe, replica::Inner};

/// The most bytes that one follower has to write before the commit index can move.
const FOLLOWER_BYTES_MAX: u64 = 16 << 20;

/// The progress of a replica at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// From the log's queue to the disk.
    pub sync: StageProgress,
    /// From a leader's log to the disks of a majority.
    pub commit: StageProgress,
    /// From the commit to the machine.
    pub apply: StageProgress,
    /// Whether files of the log were deleted, so that what is synced isn't durable.
    pub is_log_deleted: bool,
}

/// The progress of one stage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StageProgress {
    /// About how many bytes the stage has to write before `done` changes. `None` if no work waits, or if it waits for a reason
    /// that is reported elsewhere, such as a full disk.
    pub waiting_bytes: Option<u64>,
    /// A number that changes whenever the stage makes progress.
    pub done: u64,
}

impl Inner {
    /// See [`crate::Replica::progress`].
    pub(crate) fn progress(&self) -> Progress {
        let (sync, applied) = (self.log.sync_progress(), *self.applied.borrow());
        let committed = self.raft.metrics().borrow_watched().local_committed;
        let committed = committed.map_or(0, |id| id.index);
        // openraft applies an entry only when this replica's own log has it.
        let is_excused = self.log.synced_index() <= applied && sync.waiting_bytes.is_some()
            || self.machine.is_stalled();
        let waits = committed > applied && !is_excused;
        let mut apply = self.machine.apply_progress(applied);
        apply.waiting_bytes = apply.waiting_bytes.filter(|_| waits);
        Progress {
            sync,
            commit: self.commit_progress(committed).unwrap_or_default(),
            apply,
            is_log_deleted: self.log.lacks_files(),
        }
    }

    /// `None` unless this replica leads and hears from a quorum. Without one, the cluster has another problem: it has no leader.
    fn commit_progress(&self, committed: LogIndex) -> Option<StageProgress> {
        let quorum = observe::quorum(&self.raft.metrics().borrow_watched(), &self.me)?;
        let silence_max = 2 * self.dialer.deadline * self.dialer.round_trips.timeout_factor();
        quorum.acknowledged_ms_ago.filter(|ms| u128::from(*ms) < silence_max.as_millis())?;
        let voters = quorum.peers.iter().filter(|peer_progress| peer_progress.is_voter);
        let mut matched: Vec<_> = voters.map(|peer_progress| peer_progress.match_index).collect();
        matched.sort_unstable();
        // A follower that the majority needs may be catching up, from the log or a snapshot, or be receiving a large entry.
        let shared = *matched.get(matched.len().checked_sub(1)? / 2)?;
        let received: u64 = self
            .transfers
            .active()
            .iter()
            .map(|snapshot_transfer| snapshot_transfer.received_bytes)
            .sum();
        let done = committed + shared + received + self.dialer.slow_sends.load(Ordering::Relaxed);
        // Until an entry is on this replica's own disk, it is in the first stage.
        let waits = self.log.synced_index() > committed && !self.transfers.is_any_being_prepared();
        let bytes = || self.log.bytes_since(committed).min(FOLLOWER_BYTES_MAX);
        Some(StageProgress { waiting_bytes: waits.then(bytes), done })
    }
}
