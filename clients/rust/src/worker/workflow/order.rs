//! The order in which the function gets its outcomes: that of their saves, whether they are new or replayed.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use super::run::{CallRecord, Key, RunState};
use crate::{
    Claimed,
    wire::queue::{OutcomeKind, StepName},
};

/// How long an outcome waits for an earlier one while nothing happens. The function may not have called the earlier one, because a
/// deploy has removed it. Or it may no longer poll that call, or still read the outcomes of children.
const UNCALLED_TIMEOUT: Duration = Duration::from_millis(20);
const UNPOLLED_TIMEOUT: Duration = Duration::from_millis(200);
const READING_TIMEOUT: Duration = Duration::from_secs(10);

/// The known outcomes of a job.
#[derive(Default)]
pub(super) struct Order {
    positions: BTreeMap<(bool, StepName), usize>,
    /// For each position: whether later outcomes need not wait for it any more.
    is_passed: Vec<bool>,
    /// The first position that isn't passed.
    next: usize,
}

impl Order {
    /// Appends an outcome, unless it is known.
    pub(super) fn push(&mut self, (kind, name): Key) {
        let position = self.is_passed.len();
        if *self.positions.entry((kind == OutcomeKind::Step, name)).or_insert(position) == position
        {
            self.is_passed.push(false);
        }
    }

    pub(super) fn position(&self, (kind, name): &Key) -> Option<usize> {
        self.positions.get(&(*kind == OutcomeKind::Step, name.clone())).copied()
    }

    /// Notes that an outcome was delivered, or never will be.
    pub(super) fn pass(&mut self, key: &Key) {
        if let Some(position) = self.position(key) {
            self.is_passed[position] = true;
        }
        while self.is_passed.get(self.next) == Some(&true) {
            self.next += 1;
        }
    }
}

impl Claimed {
    /// Waits until the function has got the outcomes that were saved before this one.
    pub(super) async fn await_order(&self, key: &Key) {
        let Some(position) = self.state(|state| state.order.position(key)) else { return };
        let begun = Instant::now();
        // The duration of a read must not change the order.
        let is_next = move |state: &RunState| state.order.next >= position && state.reading == 0;
        loop {
            self.until(UNCALLED_TIMEOUT, is_next).await;
            let may_go = self.state(|state| {
                let quiet = state.active_at.map_or(begun, |at| at.max(begun)).elapsed();
                let is_earlier = |call: &CallRecord| {
                    call.is_pending
                        && state
                            .order
                            .position(&call.key)
                            .is_some_and(|call_position| call_position < position)
                };
                is_next(state)
                    || quiet >= READING_TIMEOUT
                    || (state.reading == 0
                        && quiet >= UNCALLED_TIMEOUT
                        && (quiet >= UNPOLLED_TIMEOUT || !state.calls.iter().any(is_earlier)))
            });
            if may_go {
                return self.change(|state| state.order.next = state.order.next.max(position));
            }
        }
    }
}
