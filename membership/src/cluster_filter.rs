//! Keeps clusters apart that have the same name and keys, such as a restored copy and its original.
//!
//! A member that belongs to a cluster puts a *mark*, made from the cluster's id, on its datagrams, and drops datagrams with
//! another mark. Datagrams without a mark are for everybody: they come from workers, and from servers that have no cluster yet.

use std::num::NonZeroU64;

/// The length of a mark, bits. Two clusters have the same mark once in 16 million times.
pub(crate) const MARK_BITS: u32 = 24;

/// A member without a cluster listens to another cluster when the last one has been silent for this long, ms. So workers find
/// a cluster that was restored in place of theirs.
const SILENCE_MS: u64 = 5_000;

/// Selects the cluster whose datagrams a member accepts.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) enum ClusterFilter {
    /// The member has seen no mark yet.
    #[default]
    Unknown,
    /// The member has no cluster. It listens to only one at a time, or it would carry rumours from one to the other.
    Follows { mark: u64, heard_ms: u64 },
    /// The member belongs to the cluster with this mark until it stops.
    Belongs { mark: u64 },
}

impl ClusterFilter {
    /// Returns the mark of a cluster. It is never 0, which means that a datagram has no mark.
    pub(crate) fn mark_of(cluster_id: NonZeroU64) -> u64 {
        cluster_id.get() % ((1 << MARK_BITS) - 1) + 1
    }

    /// Returns whether to accept a datagram with this mark.
    pub(crate) fn admits(&mut self, seen: u64, wall_ms: u64) -> bool {
        match *self {
            _ if seen == 0 => true,
            Self::Belongs { mark } => seen == mark,
            Self::Follows { mark, heard_ms }
                if seen != mark && heard_ms.abs_diff(wall_ms) < SILENCE_MS =>
            {
                false
            }
            Self::Unknown | Self::Follows { .. } => {
                *self = Self::Follows { mark: seen, heard_ms: wall_ms };
                true
            }
        }
    }
}
