//! The disk budget: how large the queue may be on a voter's disk, and what is refused beyond that.
//!
//! The budget compares the state, which all voters share, with the space that a voter has in all: its free space and its own files.
//! Outdated files don't count, because each replica deletes them by itself before they are in the way (`raft/src/disk_space.rs`). With S
//! for the next snapshot, P for the long payloads and F for the record of one failed attempt of each job, a voter needs:
//!
//! | for | space |
//! |---|---|
//! | new jobs | the reserve + 3 (S + F) + 2 P + a 16th of the space: its own S and P, its next snapshot, and a copy from a peer |
//! | saved values | halfway from new jobs, without F, to long results |
//! | awaited signals | three quarters of that way |
//! | long results | half of the reserve + 2 S + P; and half of the reserve + S free, because outdated payloads can only be freed with some free space |
//! | claims | a quarter of the reserve, free. If 2 S + P no longer fit, the log can't be freed, so also the snapshot that would follow a purge |
//! | anything | a 16th of the reserve, free |
//!
//! Except for new jobs, the reserve counts up to [`RESERVE_BYTES_USED`].

use std::sync::Arc;

use raft::Peer;

use crate::node::{
    local_state::DiskFootprint,
    peers::{InodesOrDescriptors, VoterDiskSpace},
};

/// The part of a larger reserve that calls other than adds leave alone, bytes.
pub(super) const RESERVE_BYTES_USED: u64 = 256 << 20;

/// How short of disk or memory a voter is. Each level includes those before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pressure {
    /// Everything is accepted.
    #[default]
    None,
    /// Finished jobs leave early.
    Evicting,
    /// Their results leave, too. New jobs, payloads, tags and schedules are refused, and failed attempts take no space.
    NoAdds,
    /// Growing saves are refused, and waits that release their job. Saved values can't be evicted, so they must leave space for the
    /// calls that end their jobs. To users, this level and the next are parts of step 2.
    NoSaves,
    /// Long signals and messages for suspended jobs are refused, and growing restarts.
    NoWakeUps,
    /// Long results, `then` and the operations that remove nothing are refused. Errors are cut, and progress is dropped.
    NoResults,
    /// Claims and retries are refused.
    NoClaims,
    /// Everything is refused, because the log has no space.
    Full,
}

impl VoterDiskSpace {
    /// The step at which this disk is with this state, and with `more_bytes` on their way into it.
    pub(crate) fn pressure(&self, state: DiskFootprint, more_bytes: u64) -> Pressure {
        let reserve_bytes = self.reserve_bytes.min(RESERVE_BYTES_USED);
        let can_snapshot =
            self.total_bytes >= reserve_bytes / 4 + 2 * state.snapshot_bytes + state.payload_bytes;
        let kept_bytes =
            if can_snapshot { 0 } else { state.drained_bytes.min(state.snapshot_bytes) };
        // The reserve has space for a few requests, so these are refused exactly while the disk is reported as short.
        let coming_bytes = more_bytes.saturating_sub(reserve_bytes / 16);
        let snapshot_bytes = state.snapshot_bytes + coming_bytes;
        let state = DiskFootprint { snapshot_bytes, ..state };
        let needed_bytes = self.needed_bytes(state);
        let results_bytes = reserve_bytes / 2 + 2 * snapshot_bytes + state.payload_bytes;
        let adds_bytes = Self { reserve_bytes, ..*self }
            .needed_bytes(DiskFootprint { reserved_bytes: 0, ..state });
        let saves_bytes = adds_bytes.midpoint(results_bytes);
        if self.free_bytes < reserve_bytes / 16 {
            Pressure::Full
        } else if self.free_bytes < reserve_bytes / 4 + kept_bytes {
            Pressure::NoClaims
        } else if self.total_bytes < results_bytes
            || self.free_bytes < reserve_bytes / 2 + state.snapshot_bytes - coming_bytes
        {
            Pressure::NoResults
        } else if self.total_bytes < saves_bytes.midpoint(results_bytes) {
            Pressure::NoWakeUps
        } else if self.total_bytes < saves_bytes {
            Pressure::NoSaves
        } else if self.total_bytes < needed_bytes || self.lacks_files.is_some() || self.is_stalled {
            Pressure::NoAdds
        } else if self.total_bytes - needed_bytes < (self.total_bytes - self.reserve_bytes) / 8 {
            Pressure::Evicting
        } else {
            Pressure::None
        }
    }

    /// The space in all that the voter needs to accept new jobs, bytes.
    pub(crate) fn needed_bytes(&self, state: DiskFootprint) -> u64 {
        self.reserve_bytes
            + 3 * (state.snapshot_bytes + state.reserved_bytes)
            + 2 * state.payload_bytes
            + self.total_bytes / 16
    }

    /// The free space that the voter needs to accept new jobs, beside the files that it has now, bytes.
    pub(crate) fn required_free_bytes(&self, state: DiskFootprint) -> u64 {
        let own_bytes = self.total_bytes.saturating_sub(self.free_bytes);
        let least_bytes = self.reserve_bytes.min(RESERVE_BYTES_USED) / 2 + state.snapshot_bytes;
        self.needed_bytes(state).saturating_sub(own_bytes).max(least_bytes)
    }

    /// Whether others have filled the disk: it would be short even without any jobs, or has less free than the voter itself leaves.
    pub(crate) fn is_crowded(&self) -> bool {
        self.total_bytes < self.needed_bytes(DiskFootprint::default())
            || self.free_bytes < self.reserve_bytes.min(RESERVE_BYTES_USED) / 8
            || self.lacks_files == Some(InodesOrDescriptors::Inodes)
    }
}

/// The disks that limit the queue.
#[derive(Debug, Clone, Default)]
pub(crate) struct DiskBudget(Arc<[(Peer, VoterDiskSpace)]>);

impl DiskBudget {
    /// Chooses among the voters that respond, each with its disk if that is known. Voters whose disks others have filled only count
    /// if one of them leads, or if a majority of all `voters` needs them.
    pub(super) fn new(
        answering: Vec<(Peer, Option<VoterDiskSpace>)>,
        voters: usize,
        leader: Option<&Peer>,
    ) -> Self {
        let count = answering.len();
        let known =
            answering.into_iter().filter_map(|(voter, disk_space)| Some((voter, disk_space?)));
        let (mut crowded, mut counted): (Vec<_>, Vec<_>) =
            known.partition(|(voter, disk_space)| disk_space.is_crowded() && leader != Some(voter));
        let lacking = (voters / 2 + 1).saturating_sub(count - crowded.len());
        crowded.sort_by_key(|(_, disk_space)| std::cmp::Reverse(disk_space.free_bytes));
        counted.extend(crowded.into_iter().take(lacking));
        // Of voters that are equally short, the leader is named.
        counted.sort_by_key(|(voter, _)| leader == Some(voter));
        Self(counted.into())
    }

    /// The step of the cluster with this state, and with `more_bytes` on their way into it.
    pub(crate) fn pressure(&self, state: DiskFootprint, more_bytes: u64) -> Pressure {
        self.0
            .iter()
            .map(|(_, disk_space)| disk_space.pressure(state, more_bytes))
            .max()
            .unwrap_or_default()
    }

    /// The voters that make the cluster refuse new jobs, the shortest last.
    pub(crate) fn short(&self, state: DiskFootprint) -> Vec<(Peer, VoterDiskSpace)> {
        let mut short = self.0.to_vec();
        short.retain(|(_, disk_space)| disk_space.pressure(state, 0) >= Pressure::NoAdds);
        short.sort_by_key(|(_, disk_space)| disk_space.pressure(state, 0));
        short
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    fn disk(free_mb: u64, total_mb: u64) -> VoterDiskSpace {
        let (free_bytes, total_bytes) = (free_mb * MB, total_mb * MB);
        VoterDiskSpace {
            free_bytes,
            total_bytes,
            reserve_bytes: 256 * MB,
            ..VoterDiskSpace::default()
        }
    }

    fn state(snapshot_mb: u64, payload_mb: u64) -> DiskFootprint {
        DiskFootprint {
            reserved_bytes: 0,
            drained_bytes: 0,
            snapshot_bytes: snapshot_mb * MB,
            payload_bytes: payload_mb * MB,
        }
    }

    #[test]
    fn pressure_follows_the_state_and_not_the_outdated_files() {
        use Pressure::{Evicting, Full, NoAdds, NoClaims, NoResults, NoSaves, NoWakeUps, None};
        for free_mb in [138, 1000] {
            let of = |payload_mb| disk(free_mb, 1600).pressure(state(10, payload_mb), 0);
            assert_eq!([0, 523, 524, 607, 608].map(of), [None, None, Evicting, Evicting, NoAdds]);
            assert_eq!([888, 889, 1114, 1115].map(of), [NoAdds, NoSaves, NoSaves, NoWakeUps]);
            assert_eq!([1452, 1453].map(of), [NoWakeUps, NoResults]);
        }
        let of = |free_mb| disk(free_mb, 1600).pressure(state(0, 0), 0);
        assert_eq!(
            [128, 127, 64, 63, 16, 15].map(of),
            [None, NoResults, NoResults, NoClaims, NoClaims, Full]
        );
        let with = |more_mb| disk(1000, 1600).pressure(state(10, 607), more_mb * MB);
        assert_eq!([16, 17].map(with), [Evicting, NoAdds]);
    }

    #[test]
    fn new_jobs_leave_space_for_their_failures() {
        let of = |reserved_mb| {
            disk(1000, 1600)
                .pressure(DiskFootprint { reserved_bytes: reserved_mb * MB, ..state(10, 600) }, 0)
        };
        assert_eq!([4, 5, 900].map(of), [Pressure::Evicting, Pressure::NoAdds, Pressure::NoAdds]);
    }

    #[test]
    fn claims_leave_space_for_the_snapshot_after_a_purge() {
        let of = |(free_mb, snapshot_mb)| {
            disk(free_mb, 1600)
                .pressure(DiskFootprint { drained_bytes: 100 * MB, ..state(snapshot_mb, 0) }, 0)
        };
        assert_eq!([(164, 800), (163, 800)].map(of), [Pressure::NoResults, Pressure::NoClaims]);
        assert_eq!(
            of((163, 700)),
            Pressure::NoResults,
            "a snapshot that is being written frees its space again"
        );
    }

    #[test]
    fn the_wanted_space_exceeds_the_free_space_exactly_while_the_disk_is_short() {
        for (free_mb, payload_mb) in [(900, 607), (900, 608), (138, 607), (138, 608), (137, 0)] {
            let (disk, state) = (disk(free_mb, 1600), state(10, payload_mb));
            let is_short = disk.pressure(state, 0) >= Pressure::NoAdds;
            assert_eq!(disk.required_free_bytes(state) > disk.free_bytes, is_short);
        }
    }

    #[test]
    fn a_disk_that_others_filled_counts_only_when_it_is_needed() {
        let peer = |id| Peer { id, ..Peer::default() };
        let short = |disks: &[VoterDiskSpace], leader| {
            let answering = (1..).zip(disks).map(|(id, disk)| (peer(id), Some(*disk))).collect();
            let budget = DiskBudget::new(answering, 3, Some(&peer(leader)));
            budget.short(state(0, 200)).iter().map(|(voter, _)| voter.id).collect::<Vec<_>>()
        };
        let (large, small) = (disk(5000, 5200), disk(400, 600));
        let (filled, tiny) = (disk(0, 400), disk(50, 250));
        assert_eq!(short(&[large, large, small], 1), [3], "a small disk limits the queue");
        assert_eq!(short(&[large, large, filled], 1), [0; 0]);
        assert_eq!(short(&[large, large, tiny], 1), [0; 0]);
        assert_eq!(short(&[large, large, filled], 3), [3], "it leads");
        assert_eq!(short(&[large, filled], 1), [2], "the third is down");
        assert_eq!(
            short(&[large, filled, tiny], 1),
            [3],
            "the one with more space makes the majority"
        );
    }
}
