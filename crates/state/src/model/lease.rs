//! Leases: which worker holds a job, under which token and until when.

use serde::{Deserialize, Serialize};

use crate::{ClockMs, LEASE_MS_MAX, LEASE_MS_MIN, Token};

/// The current lease of a job. The holder is the worker of the job's last attempt.
///
/// The lease is valid until its expiry is *applied*. If the deadline has passed, but the entry left the expiry to a later
/// entry, the lease still holds. That is safe, because no other worker can claim the job before then.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lease {
    /// The revision of the grant.
    pub(crate) token: Token,
    /// The end of the lease, on the cluster clock.
    pub(crate) deadline: ClockMs,
    /// The granted length, ms. A heartbeat extends the lease by this length unless it names another.
    pub(crate) granted_ms: u32,
    /// Whether the worker has reported, by `start` or a heartbeat, that it runs the job.
    pub(crate) is_running: bool,
    /// The session of the command worker that claimed the job. The lease ends with the session.
    pub(crate) session: Option<u64>,
}

impl Lease {
    /// The remaining time of the lease, ms. 0 if the lease has expired, but the expiry isn't applied yet.
    pub(crate) fn remaining_ms(&self, clock: ClockMs) -> u64 {
        self.deadline.0.saturating_sub(clock.0)
    }

    /// Extends the lease to `clock + lease_ms`. Never shortens it.
    pub(crate) fn extend(&mut self, clock: ClockMs, lease_ms: Option<u64>) {
        let lease_ms = lease_ms.map_or(self.granted_ms.into(), in_range);
        self.deadline = self.deadline.max(clock.after(lease_ms));
    }
}

/// Clamps a lease to the allowed range, ms.
pub(crate) fn in_range(lease_ms: u64) -> u64 {
    lease_ms.clamp(LEASE_MS_MIN, LEASE_MS_MAX)
}
