//! File descriptors: each connection takes one, and a log that can't open its next segment stops the node.

use quorate::http::Limits;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// File descriptors for connections above `max_connections`: the reserved ones, and one that waits for a slot.
const ABOVE_LIMIT: u64 = Limits::RESERVED_CONNECTIONS as u64 + 1;
/// File descriptors reserved for files, peers and gossip.
const RESERVE: u64 = 256;
/// The part of them that the files of the data directory leave: for peers, gossip, the archive, deleted files, and a snapshot that arrives.
const BESIDE_FILES: u64 = 128;
/// `OPEN_MAX` of macOS. Its shells start processes with 256 and no maximum, and it may refuse "no limit".
const OPEN_MAX: u64 = 10_240;

/// Raises the limit of open files as far as the system allows: many shells start processes with 1024. Don't
/// call this in a process that starts commands, which would inherit the limit.
pub(crate) fn raise_limit() {
    let limit = getrlimit(Resource::Nofile);
    let set = |current| setrlimit(Resource::Nofile, Rlimit { current, ..limit });
    if set(limit.maximum).is_err() && limit.current.is_some_and(|current| current < OPEN_MAX) {
        // If this fails the limit stays, and `connections_max` respects it.
        _ = set(Some(OPEN_MAX));
    }
}

/// Returns how many connections may be open at once: `configured`, or fewer if the limit of open files is low.
pub(super) fn connections_max(configured: u64) -> u64 {
    let limit = getrlimit(Resource::Nofile).current;
    let allowed = clamp_to_limit(configured, limit);
    if allowed < configured {
        tracing::warn!(
            allowed,
            configured,
            ?limit,
            "fewer connections than configured, because the limit of open files is low"
        );
    }
    allowed
}

/// Returns how many files of the data directory may be open beside this many connections.
pub(super) fn files_max(connections: u64) -> u64 {
    let left = |limit: u64| limit.saturating_sub(connections + ABOVE_LIMIT);
    getrlimit(Resource::Nofile)
        .current
        .map(left)
        .map_or(u64::MAX, |left| left - BESIDE_FILES.min(left / 2))
}

fn clamp_to_limit(requested: u64, limit: Option<u64>) -> u64 {
    // Connections get at least half of a very low limit.
    let for_connections = |limit: u64| limit.saturating_sub(RESERVE).max(limit / 2);
    limit.map_or(requested, |limit| {
        requested.min(for_connections(limit).saturating_sub(ABOVE_LIMIT).max(1))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_descriptors_for_files() {
        assert_eq!(clamp_to_limit(8192, None), 8192);
        assert_eq!(clamp_to_limit(8192, Some(1 << 20)), 8192);
        assert_eq!(clamp_to_limit(8192, Some(1024)), 768 - 17);
        assert_eq!(clamp_to_limit(8192, Some(256)), 128 - 17);
        assert_eq!(clamp_to_limit(8192, Some(32)), 1);
        assert_eq!(clamp_to_limit(10, Some(1024)), 10);
    }

    #[test]
    fn the_limit_is_raised_as_far_as_it_may_be() {
        raise_limit();
        let limit = getrlimit(Resource::Nofile);
        assert_eq!(limit.current, limit.maximum);
    }
}
