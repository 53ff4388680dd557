//! The retry state of a request, and the backoff between its attempts.

use std::time::Duration;

use state::Outcome;
use tokio::time::timeout;

use crate::node::{
    common::{NotAppliedReason, Unavailable},
    peers::AttemptError,
    routing::{Route, Routing},
};

/// The shortest time that an attempt gets, even with a shorter `hold`. A `hold` of 0 means that the
/// request shouldn't wait for a leader; it must still succeed when there is a leader.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

/// The result of one attempt: one outcome for each command.
pub(super) type AttemptResult = Result<Vec<Outcome>, AttemptError>;

/// Remembers whether a request without an outcome may have been proposed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RetryState {
    may_be_proposed: bool,
}

impl RetryState {
    /// Whether an attempt may have been proposed. If so, a later refusal doesn't make the outcome
    /// certain.
    pub(crate) fn may_be_proposed(self) -> bool {
        self.may_be_proposed
    }

    /// Records a failed attempt. An error ends the request: it was refused, and certainly never
    /// proposed.
    pub(crate) fn record(&mut self, attempt_error: AttemptError) -> Result<(), Unavailable> {
        match attempt_error {
            AttemptError::Unknown => self.may_be_proposed = true,
            AttemptError::Overloaded { retry_after_ms } if !self.may_be_proposed => {
                return Err(Unavailable::NotApplied(NotAppliedReason::Overloaded {
                    retry_after_ms,
                }));
            }
            AttemptError::TooManyWaiters { retry_after_ms } if !self.may_be_proposed => {
                return Err(Unavailable::NotApplied(NotAppliedReason::TooManyWaiters {
                    retry_after_ms,
                }));
            }
            AttemptError::MemoryFull if !self.may_be_proposed => {
                return Err(Unavailable::NotApplied(NotAppliedReason::MemoryFull));
            }
            AttemptError::DiskFull if !self.may_be_proposed => {
                return Err(Unavailable::NotApplied(NotAppliedReason::DiskFull));
            }
            AttemptError::NotProposed
            | AttemptError::Overloaded { .. }
            | AttemptError::TooManyWaiters { .. }
            | AttemptError::DiskFull
            | AttemptError::MemoryFull => {}
        }
        Ok(())
    }
}

/// The backoff after a failed attempt. Ends early when the leader changes.
#[derive(Debug)]
pub(crate) struct Backoff {
    next: Duration,
}

impl Backoff {
    const FIRST: Duration = Duration::from_millis(2);
    const LONGEST: Duration = Duration::from_millis(50);

    /// Pauses. Each pause is twice as long as the previous pause, up to a limit. After a change of
    /// leader the pauses start again with the shortest, because failures at the old leader say
    /// nothing about the new one.
    pub(crate) async fn pause(&mut self, routing: &Routing, route: &Route) {
        Box::pin(self.pause_unless(routing.rerouted(route))).await;
    }

    async fn pause_unless(&mut self, rerouted: impl Future<Output = ()>) {
        self.next = match timeout(self.next, rerouted).await {
            Ok(()) => Self::FIRST,
            Err(_) => (self.next * 2).min(Self::LONGEST),
        };
    }
}

impl Default for Backoff {
    fn default() -> Self {
        Self { next: Self::FIRST }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::time::Instant;

    use super::*;

    async fn pause_ms(backoff: &mut Backoff, rerouted: impl Future<Output = ()>) -> u128 {
        let before = Instant::now();
        backoff.pause_unless(rerouted).await;
        before.elapsed().as_millis()
    }

    // Situation: attempts fail, the leader changes, and further attempts fail. Claim: the pauses
    // double up to the longest, and start again with the shortest after the change.
    #[tokio::test(start_paused = true)]
    async fn the_backoff_starts_over_with_a_new_leader() {
        let mut backoff = Backoff::default();
        for expected in [2, 4, 8, 16, 32, 50, 50] {
            assert_eq!(pause_ms(&mut backoff, pending()).await, expected);
        }
        assert_eq!(pause_ms(&mut backoff, ready(())).await, 0);
        for expected in [2, 4] {
            assert_eq!(pause_ms(&mut backoff, pending()).await, expected);
        }
        assert_eq!(pause_ms(&mut backoff, tokio::time::sleep(Duration::from_millis(3))).await, 3);
        assert_eq!(pause_ms(&mut backoff, pending()).await, 2);
    }

    #[test]
    fn no_refusal_makes_an_unknown_outcome_certain() {
        let refusal = AttemptError::Overloaded { retry_after_ms: 5 };
        let mut retry = RetryState::default();
        retry.record(AttemptError::NotProposed).unwrap();
        assert_eq!(
            retry.record(AttemptError::DiskFull),
            Err(Unavailable::NotApplied(NotAppliedReason::DiskFull))
        );
        assert_eq!(
            retry.record(refusal),
            Err(Unavailable::NotApplied(NotAppliedReason::Overloaded { retry_after_ms: 5 }))
        );
        retry.record(AttemptError::Unknown).unwrap();
        retry.record(refusal).unwrap();
        retry.record(AttemptError::DiskFull).unwrap();
        retry.record(AttemptError::NotProposed).unwrap();
        assert!(retry.may_be_proposed());
    }
}
