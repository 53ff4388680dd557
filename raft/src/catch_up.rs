//! Tracks the snapshots that a leader sends, and which part of the log their receivers will need afterwards.
//!
//! openraft doesn't keep the log behind a snapshot in flight. Under load, a follower would then need the next snapshot as soon as it
//! has installed one, and never catch up.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{LogIndex, PeerId};

/// The log is no longer kept for a follower that makes no progress for this long.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for the receiver to install a small snapshot.
const INSTALL_DEADLINE: Duration = Duration::from_mins(1);
/// The least number of bytes of a snapshot that a receiver installs in a ms.
const INSTALLED_BYTES_PER_MS: u64 = 10_000;

/// How long a peer may take to install a snapshot of this length, bytes.
pub(crate) fn install_timeout(length: u64) -> Duration {
    INSTALL_DEADLINE + Duration::from_millis(length / INSTALLED_BYTES_PER_MS)
}

/// A follower that is catching up from a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotTransfer {
    /// The follower.
    pub peer: PeerId,
    /// How much of the snapshot it has received, bytes. Once it has all, it installs the snapshot and gets the entries after it.
    pub received_bytes: u64,
    /// The length of the snapshot, bytes.
    pub total_bytes: u64,
    /// The average speed of the transfer.
    pub bytes_per_second: u64,
}

/// The last snapshot that was sent to each peer.
#[derive(Debug, Default)]
pub(crate) struct Transfers(Mutex<BTreeMap<PeerId, Transfer>>);

#[derive(Debug)]
struct Transfer {
    /// The snapshot's last index.
    index: LogIndex,
    length: u64,
    /// Whether the leader has read the snapshot, and can start to send it.
    is_prepared: bool,
    received: u64,
    began_at: Instant,
    received_at: Instant,
    /// The end of the follower's log, and the leader's commit index, at the last check.
    matched: LogIndex,
    target: LogIndex,
    /// The time by which the follower must make progress; `None` once it has caught up.
    deadline: Option<Instant>,
}

impl Transfer {
    fn is_active(&self) -> bool {
        self.deadline.is_some_and(|deadline| deadline > Instant::now())
    }
}

impl Transfers {
    /// Records that a snapshot of about this length is being prepared for a peer.
    pub(crate) fn begin(&self, peer: PeerId, index: LogIndex, length: u64) {
        let (mut transfers, now) = (self.lock(), Instant::now());
        if transfers
            .get(&peer)
            .is_none_or(|transfer| transfer.index != index || transfer.deadline.is_none())
        {
            let transfer = Transfer {
                index,
                length,
                is_prepared: false,
                received: 0,
                began_at: now,
                received_at: now,
                matched: 0,
                target: LogIndex::MAX,
                deadline: Some(now + install_timeout(length)),
            };
            transfers.insert(peer, transfer);
        }
    }

    /// Records that the preparation has ended.
    pub(crate) fn record_prepared(&self, peer: PeerId) {
        self.lock().entry(peer).and_modify(|transfer| transfer.is_prepared = true);
    }

    /// Whether a follower waits while this replica reads a snapshot for it, which shows no progress.
    pub(crate) fn is_any_being_prepared(&self) -> bool {
        self.lock().values().any(|transfer| transfer.is_active() && !transfer.is_prepared)
    }

    /// Records how much of that snapshot the peer has received, and the snapshot's exact length.
    pub(crate) fn record(&self, peer: PeerId, received: u64, length: u64) {
        let (mut transfers, now) = (self.lock(), Instant::now());
        let Some(transfer) = transfers.get_mut(&peer) else { return };
        if received > transfer.received {
            let timeout =
                if received < length { PROGRESS_TIMEOUT } else { install_timeout(length) };
            (transfer.received_at, transfer.deadline) = (now, Some(now + timeout));
        }
        (transfer.received, transfer.length) = (received, length);
    }

    /// Returns the last index of the last snapshot that this peer has received bytes of, and their number.
    pub(crate) fn last_index_received_by(&self, peer: PeerId) -> (LogIndex, u64) {
        let transfers = self.lock();
        let begun = transfers.get(&peer).filter(|transfer| transfer.received > 0);
        begun.map_or((0, 0), |transfer| (transfer.index, transfer.received))
    }

    /// Forgets how much this peer has received, so that it counts as progress again.
    pub(crate) fn forget(&self, peer: PeerId) {
        self.lock().entry(peer).and_modify(|transfer| transfer.received = 0);
    }

    /// Whether a follower needs the log after its snapshot.
    pub(crate) fn is_any_active(&self) -> bool {
        self.lock().values().any(Transfer::is_active)
    }

    /// The followers that are catching up.
    pub(crate) fn active(&self) -> Vec<SnapshotTransfer> {
        let transfers = self.lock();
        let active =
            transfers.iter().filter(|(_, transfer)| transfer.is_active() && transfer.received > 0);
        let progress = |(peer, transfer): (&PeerId, &Transfer)| {
            let ms = u64::try_from((transfer.received_at - transfer.began_at).as_millis())
                .unwrap_or(u64::MAX);
            SnapshotTransfer {
                peer: *peer,
                received_bytes: transfer.received,
                total_bytes: transfer.length,
                bytes_per_second: transfer.received.saturating_mul(1000) / ms.max(1),
            }
        };
        active.map(progress).collect()
    }

    /// Returns the last index that may be purged without making a follower need another snapshot. `matched` has the end of each
    /// follower's log, and is empty if this replica doesn't lead. No more log is kept than twice the size of the snapshot.
    pub(crate) fn purge_limit(
        &self,
        matched: &BTreeMap<PeerId, LogIndex>,
        committed: LogIndex,
        bytes_since: impl Fn(LogIndex) -> u64,
    ) -> Option<LogIndex> {
        let mut transfers = self.lock();
        transfers.retain(|peer, _| matched.contains_key(peer));
        for (peer, transfer) in
            transfers.iter_mut().filter(|(_, transfer)| transfer.deadline.is_some())
        {
            if matched[peer] > transfer.matched && matched[peer] >= transfer.index {
                transfer.deadline = Some(Instant::now() + PROGRESS_TIMEOUT);
            }
            transfer.matched = matched[peer];
            transfer.deadline.take_if(|_| transfer.matched >= transfer.target);
            transfer.target = committed;
        }
        let needs = transfers.values().filter(|transfer| transfer.is_active());
        let needs = needs.map(|transfer| (transfer.index.max(transfer.matched), transfer.length));
        needs
            .filter(|(index, length)| bytes_since(*index) / 2 <= *length)
            .map(|entry| entry.0)
            .min()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<PeerId, Transfer>> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// The limit for a follower whose log ends at `matched`, while the leader's ends at `end`. An entry has one byte.
    fn limit(transfers: &Transfers, matched: LogIndex, end: LogIndex) -> Option<LogIndex> {
        transfers.purge_limit(&[(7, matched)].into(), end, |index| end - index)
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_first_preparation_counts_and_only_for_a_while() {
        let transfers = Transfers::default();
        transfers.begin(7, 100, 500);
        assert!(transfers.is_any_being_prepared());
        transfers.record_prepared(7);
        transfers.begin(7, 100, 500);
        assert!(!transfers.is_any_being_prepared());
        transfers.begin(8, 100, 500);
        advance(install_timeout(500)).await;
        assert!(!transfers.is_any_being_prepared());
    }

    #[tokio::test(start_paused = true)]
    async fn the_log_is_kept_until_the_follower_has_caught_up() {
        let transfers = Transfers::default();
        transfers.begin(7, 100, 500);
        assert_eq!(limit(&transfers, 3, 200), Some(100));
        transfers.record(7, 500, 500);
        assert_eq!(limit(&transfers, 150, 300), Some(150));
        assert_eq!(limit(&transfers, 300, 310), None);
        assert!(transfers.active().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn the_log_is_given_up_at_twice_the_snapshot_and_without_progress() {
        let transfers = Transfers::default();
        transfers.begin(7, 100, 500);
        transfers.record(7, 10, 500);
        assert_eq!(limit(&transfers, 3, 1_100), Some(100));
        assert_eq!(limit(&transfers, 3, 1_102), None);
        advance(PROGRESS_TIMEOUT).await;
        transfers.begin(7, 100, 500);
        assert_eq!(limit(&transfers, 3, 200), None, "another attempt isn't progress");
    }
}
