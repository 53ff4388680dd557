//! Extends a job's lease while its command runs.

use std::time::Duration;

use quorate_client::Client;
use serde_json::value::RawValue;
use state::WorkerId;
use tokio::time::{Instant, sleep_until};
use wire::{GrantedWork, HeartbeatItem, HeartbeatRequest, HeartbeatStatus};

/// The longest time between two heartbeats, however long the lease: a cancelled command should learn of it
/// soon.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The longest time between a heartbeat without a response and the next.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(3);

/// The reason why a lease ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaseEndReason {
    /// The job was cancelled.
    Cancelled,
    /// A server said that the lease is lost, or no server responded before it ran out.
    Lost,
}

impl LeaseEndReason {
    /// Returns the reason as a sentence fragment that follows the job's name.
    pub(super) const fn reason(self) -> &'static str {
        match self {
            Self::Cancelled => "was cancelled",
            Self::Lost => "lost its lease",
        }
    }
}

/// The end of a lease by this machine's clock. It counts from before the request that granted or extended the
/// lease, so it is never later than in the cluster (guarantees S8).
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaseDeadline {
    until: Instant,
    length: Duration,
}

impl LeaseDeadline {
    /// Returns the term of a lease that a request sent at `requested_at` granted or extended.
    pub(super) fn from(requested_at: Instant, lease_ms: u64) -> Self {
        let length = Duration::from_millis(lease_ms);
        Self { until: requested_at + length, length }
    }

    pub(super) const fn until(self) -> Instant {
        self.until
    }

    /// Returns the time of the next heartbeat. Three fit into a lease, so two of them may be lost.
    fn next_beat(self) -> Instant {
        self.until - self.length + (self.length / 3).min(HEARTBEAT_INTERVAL_MAX)
    }
}

/// Extends the lease of `work` until it ends. `term` is always current, even if this future is dropped.
pub(super) async fn keep(
    client: &Client,
    worker: &WorkerId,
    work: &GrantedWork,
    term: &mut LeaseDeadline,
) -> LeaseEndReason {
    let beats = HeartbeatRequest {
        node_id: Some(worker.clone()),
        items: vec![HeartbeatItem {
            work_id: work.work_id.clone(),
            token: work.token,
            lease_ms: None,
            progress: None::<Box<RawValue>>,
        }],
        wait_ms: None,
    };
    let mut next = term.next_beat();
    loop {
        sleep_until(next).await;
        let sent = Instant::now();
        let response = tokio::select! {
            biased;
            response = client.heartbeat(&beats) => response,
            () = sleep_until(term.until) => return LeaseEndReason::Lost,
        };
        let first = response.map(|response| response.value.items.into_iter().next());
        match first {
            Ok(Some(item)) if item.status == HeartbeatStatus::Extended => {
                *term =
                    LeaseDeadline::from(sent, item.lease_expires_in_ms.unwrap_or(work.lease_ms));
                next = term.next_beat();
            }
            Ok(Some(item)) if item.status == HeartbeatStatus::CancelRequested => {
                return LeaseEndReason::Cancelled;
            }
            // No server responded: try again soon, until the lease ends.
            Err(error) if error.may_still_get_response() && Instant::now() < term.until => {
                next = Instant::now() + (term.length / 10).min(RETRY_INTERVAL_MAX);
            }
            Ok(_) | Err(_) => return LeaseEndReason::Lost,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_of_three_heartbeats_may_be_lost() {
        let requested_at = Instant::now();
        let term = LeaseDeadline::from(requested_at, 30_000);
        assert_eq!(term.next_beat(), requested_at + Duration::from_secs(10));
        assert_eq!(term.until, requested_at + Duration::from_secs(30));
        assert_eq!(
            LeaseDeadline::from(requested_at, 3_000).next_beat(),
            requested_at + Duration::from_secs(1)
        );
        assert_eq!(
            LeaseDeadline::from(requested_at, 600_000).next_beat(),
            requested_at + HEARTBEAT_INTERVAL_MAX
        );
    }
}
