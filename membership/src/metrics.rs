//! Metrics of a member.

/// Counters since the member was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Metrics {
    /// Datagrams handed to the socket.
    pub sent: u64,
    /// Datagrams that the socket rejected.
    pub unsent: u64,
    /// All datagrams received, including the dropped ones.
    pub received: u64,
    /// Received datagrams dropped because they were too short, too long, or had an unknown envelope.
    pub dropped_malformed: u64,
    /// Received datagrams dropped because no key of this member opens them, or because they belong to
    /// another cluster.
    pub dropped_unopened: u64,
    /// Received datagrams dropped because their send time is more than 30 s off this member's clock.
    pub dropped_stale: u64,
    /// Received datagrams dropped because they were seen before, or were too far behind later ones to
    /// tell.
    pub dropped_replayed: u64,
    /// Received datagrams dropped as copies of one already handled. Members send copies to make up for
    /// losses, so half of all received datagrams are usually copies.
    pub dropped_copies: u64,
    /// Received datagrams that were opened but not understood, or were for another member, or for another
    /// cluster with the same name and keys.
    pub dropped_refused: u64,
    /// Probes by this member that got no response.
    pub probes_failed: u64,
    /// The number of times that this member was declared down and continued as a later incarnation.
    pub rejoins: u64,
}
