//! Deletes the whole log and the old snapshot on request, so that no file has data that the machine has dropped.

use std::time::Duration;

use openraft::{ServerState, async_runtime::WatchReceiver as _};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout_at},
};

use super::{PURGE_TIMEOUT, SpaceManager};
use crate::{CompactError, ReadError, consensus::Raft};

/// The time between two checks of a step's progress.
const CHECK_PAUSE: Duration = Duration::from_millis(100);
/// The free space that a new segment requires, bytes. A segment that doesn't fit would stop the replica.
const SEGMENT_SPACE_BYTES: u64 = 1 << 20;

impl SpaceManager {
    /// See [`crate::Replica::compact`].
    pub(crate) async fn compact(&self, raft: &Raft, timeout: Duration) -> Result<(), CompactError> {
        let deadline = Instant::now() + timeout;
        let segment = self.end_segment(deadline).await?;

        // Another leader may replace the last entries, so the index is looked up each time.
        while self.log.last_index_before(segment) > Some(self.machine.indexes().1) {
            self.pause(deadline, CompactError::NotApplied).await?;
        }
        self.snapshot_for_compaction(raft).await?;

        let deadline = Instant::now() + timeout;
        self.delete_segments_before(segment, raft, deadline).await?;
        while !self.machine.has_only_newest_snapshot().await.map_err(|_| CompactError::Stopped)? {
            self.pause(deadline, CompactError::SnapshotRemains).await?;
        }
        Ok(())
    }

    /// Starts a new segment, and returns its sequence number.
    async fn end_segment(&self, deadline: Instant) -> Result<u32, CompactError> {
        let space = self.machine.usage().map(|usage| usage.space);
        if space.is_some_and(|space| space.free_bytes < space.floor_bytes() + SEGMENT_SPACE_BYTES) {
            return Err(CompactError::NoSpace);
        }

        let (done, durable) = oneshot::channel();
        self.log.end_segment(move |result| drop(done.send(result)));
        match timeout_at(deadline, durable).await {
            Ok(Ok(Ok(()))) => Ok(*self.log.segments().end()),
            Ok(_) => Err(CompactError::Stopped),
            Err(_) => Err(CompactError::LogInUse),
        }
    }

    async fn snapshot_for_compaction(&self, raft: &Raft) -> Result<(), CompactError> {
        match self.snapshot(raft).await {
            Ok(_) => Ok(()),
            Err(ReadError::NoSpace) => Err(CompactError::NoSpace),
            Err(ReadError::Stopped) => Err(CompactError::Stopped),
            Err(ReadError::NoQuorum | ReadError::NotLeader { .. }) => Err(CompactError::NotApplied),
        }
    }

    /// Purges the entries of the earlier segments, which the snapshot must include, and waits until their files are deleted. Later
    /// entries stay, so that a follower that is slightly behind needs no snapshot.
    async fn delete_segments_before(
        &self,
        segment: u32,
        raft: &Raft,
        deadline: Instant,
    ) -> Result<(), CompactError> {
        let mut snapshot_at = Instant::now();
        while let Some(index) = self.log.last_index_before(segment)
            && index >= self.log.first_index()
        {
            if self.purge_limit(raft).is_none_or(|limit| limit >= index) {
                raft.trigger().purge_log(index).await.map_err(|_| CompactError::Stopped)?;
            }
            self.pause(deadline, CompactError::LogInUse).await?;

            // A former leader resumes a postponed purge only at its next snapshot, and ignores the same request.
            let leads = raft.metrics().borrow_watched().state == ServerState::Leader;
            let (taken, applied) = self.machine.indexes();
            let is_late = index >= self.log.first_index() && snapshot_at.elapsed() >= PURGE_TIMEOUT;
            if is_late && !leads && applied > taken {
                self.snapshot_for_compaction(raft).await?;
                snapshot_at = Instant::now();
            }
        }

        while *self.log.segments().start() < segment {
            self.pause(deadline, CompactError::LogInUse).await?;

            // If the last entries were replaced instead of purged, the log has had no reason to delete their segment.
            if *self.log.segments().start() < segment {
                self.end_segment(deadline).await?;
            }
        }
        Ok(())
    }

    /// Waits until the next check. Fails with `late` after the deadline.
    async fn pause(&self, deadline: Instant, late: CompactError) -> Result<(), CompactError> {
        if self.machine.has_ended() || self.log.is_poisoned() {
            return Err(CompactError::Stopped);
        }
        if Instant::now() >= deadline {
            return Err(late);
        }
        sleep(CHECK_PAUSE).await;
        Ok(())
    }
}
