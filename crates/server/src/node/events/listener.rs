//! A listener, as the HTTP server uses it.

use std::sync::Arc;

use super::{
    Event, EventFeed, EventId, EventKind, Gap,
    feed::{Cursor, EventBatch, MissedRange},
};
use crate::node::{
    common::{NotAppliedReason, Phase},
    local_state::Machine,
    shared::Shared,
};

/// A subscription to a node's events. Dropping it frees its slot.
#[derive(Debug)]
pub struct Listener {
    shared: Shared,
    cursor: Cursor,
}

impl Listener {
    /// Listens from now on. With `after`, continues after that event, or reports a gap and continues with the events
    /// that are left.
    pub(in crate::node) fn begin(
        shared: &Shared,
        events: &Arc<EventFeed>,
        after: Option<EventId>,
    ) -> Result<Self, NotAppliedReason> {
        Ok(Self { cursor: events.listen(after)?, shared: shared.clone() })
    }

    /// The id to continue after, once all events up to now were taken.
    pub fn position(&self) -> EventId {
        self.cursor.position()
    }

    /// Waits for the next events that `matches` accepts; gaps always are. `None` when this node ends all waits
    /// (`Handle::end_waits`). Dropping the future only loses the events that it was about to return.
    pub async fn next(
        &mut self,
        matches: &(impl Fn(&EventKind) -> bool + Sync),
    ) -> Option<Vec<Event>> {
        let EventBatch { gap, events, .. } = tokio::select! {
            biased;
            () = self.shared.lifecycle.reached(Phase::Draining) => return None,
            taken = self.cursor.next(matches) => taken,
        };
        let gap = gap.map(|missing| self.gap_event(missing));
        Some(gap.into_iter().chain(events).collect())
    }

    /// Returns when this node ends all waits.
    pub async fn ended(&self) {
        self.shared.lifecycle.reached(Phase::Draining).await;
    }

    fn gap_event(&self, missing: MissedRange) -> Event {
        let rev = self.shared.replica.read_machine(Machine::rev);
        let MissedRange { reason, after, until, missed } = missing;
        let gap = Gap { reason, after: Some(after), missed, rev };
        Event { id: until, at_ms: self.shared.clock.wall_ms(), kind: EventKind::Gap(gap) }
    }
}
