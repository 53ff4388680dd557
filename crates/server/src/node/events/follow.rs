//! Records the changes of gossip's members and of the leader as events.

use std::sync::Arc;

use tokio::sync::broadcast::{Receiver, error::RecvError};

use super::{EventFeed, EventKind, Gap, GapReason, MemberChange};
use crate::node::{local_state::Machine, members::Member, routing::LeaderChange, shared::Shared};

/// Records each change until its sender ends.
pub(in crate::node) async fn follow<T: Clone>(
    mut changes: Receiver<T>,
    event_of: impl Fn(T) -> (u64, EventKind),
    events: Arc<EventFeed>,
    shared: Shared,
) {
    loop {
        let (at_ms, kind) = match changes.recv().await {
            Ok(change) => event_of(change),
            Err(RecvError::Lagged(missed)) => {
                let rev = shared.replica.read_machine(Machine::rev);
                let gap =
                    Gap { reason: GapReason::Overrun, after: None, missed: Some(missed), rev };
                (shared.clock.wall_ms(), EventKind::Gap(gap))
            }
            Err(RecvError::Closed) => return,
        };
        events.record_one(at_ms, kind);
    }
}

/// The event of a member whose state has changed, and its time.
pub(in crate::node) fn member_event(member: Member) -> (u64, EventKind) {
    let Member { name, kind, state, incarnation, since_wall_ms, .. } = member;
    (since_wall_ms, EventKind::Host(MemberChange { name, kind, state, incarnation }))
}

/// The event of a new leader, and its time.
pub(in crate::node) fn leader_event(change: LeaderChange) -> (u64, EventKind) {
    (change.at_ms, EventKind::LeaderElected(change))
}
