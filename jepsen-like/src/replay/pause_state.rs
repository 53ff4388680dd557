//! Tells for each revision whether a queue is paused.
//!
//! A pause or resume that was reported as new decides the state at its revision. An indeterminate one may take effect
//! at any time, and one that was reported as a repeat took effect earlier. From their invocation on nothing is certain,
//! until the next response after them.

use serde_json::Value;

use crate::history::{Event, EventKind, Operation, OperationKind};

/// The state of a queue for claims.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum PauseState {
    #[default]
    Open,
    Paused,
    Unsure,
}

/// The calls on one queue.
#[derive(Debug, Default)]
pub(super) struct QueueControlCalls(Vec<QueueControlCall>);

/// All tries of one call.
#[derive(Debug)]
struct QueueControlCall {
    f: OperationKind,
    request: Option<String>,
    /// The greatest revision that had been returned when it was first requested.
    asked_after: u64,
    /// Its tries without a definite response.
    open: u64,
    /// The revision at which it took effect, if a response contained it.
    at: Option<u64>,
    /// The revision by which it had taken effect.
    by: Option<u64>,
}

impl QueueControlCall {
    /// From and up to which revision it may have taken effect, if that is not known exactly.
    fn blur(&self) -> Option<(u64, u64)> {
        let is_blurred = self.at.is_none() && (self.by.is_some() || self.open > 0);
        is_blurred.then(|| (self.asked_after, self.by.unwrap_or(u64::MAX)))
    }
}

impl QueueControlCalls {
    pub(super) fn on_invoke(&mut self, invoke: &Event, latest: u64) {
        let same = |call: &&mut QueueControlCall| call.f == invoke.f && call.request == invoke.req;
        let known = self.0.iter_mut().rev().find(same).filter(|_| invoke.req.is_some());
        match known {
            Some(call) => call.open += 1,
            None => self.0.push(QueueControlCall {
                f: invoke.f,
                request: invoke.req.clone(),
                asked_after: latest,
                open: 1,
                at: None,
                by: None,
            }),
        }
    }

    pub(super) fn on_completion(&mut self, operation: &Operation) {
        let (invoke, completion) = (&operation.invoke, &operation.completion);
        let same = |call: &&mut QueueControlCall| {
            call.f == invoke.f && call.request == invoke.req && call.open > 0
        };
        let Some(call) = self.0.iter_mut().rev().find(same) else { return };
        match (completion.kind, completion.rev) {
            // It found no job, so its revision is that of the change before it.
            (EventKind::Ok, _) if completion.res.get("count") == Some(&Value::from(0)) => {
                call.open -= 1;
            }
            (EventKind::Ok, Some(rev)) if !completion.is_duplicate() => call.at = Some(rev),
            (EventKind::Ok, rev) => call.by = Some(rev.unwrap_or(u64::MAX)),
            (EventKind::Fail, _) => call.open -= 1,
            (EventKind::Info | EventKind::Invoke, _) => {}
        }
    }

    /// The revisions at which it was purged, in order.
    pub(super) fn purges(&self) -> Vec<u64> {
        let purges = self.0.iter().filter(|call| call.f == OperationKind::Purge);
        let mut at: Vec<u64> = purges.filter_map(|call| call.at).collect();
        at.sort_unstable();
        at
    }

    /// Whether it may have been purged at an unknown revision.
    pub(super) fn has_unobserved_purge(&self) -> bool {
        self.0.iter().any(|call| call.f == OperationKind::Purge && call.blur().is_some())
    }

    /// The states of the queue, with the revision at which each begins. It begins open.
    pub(super) fn changes(&self) -> Vec<(u64, PauseState)> {
        let calls = || self.0.iter().filter(|call| call.f != OperationKind::Purge);
        let blurs: Vec<(u64, u64)> = calls().filter_map(QueueControlCall::blur).collect();
        let told = calls().filter_map(|call| {
            let is_paused = call.f == OperationKind::Pause;
            Some((call.at?, if is_paused { PauseState::Paused } else { PauseState::Open }))
        });
        let mut changes: Vec<(u64, PauseState)> = told
            .map(|(at, pause_state)| {
                let is_blurred = blurs.iter().any(|(from, to)| (*from..*to).contains(&at));
                (at, if is_blurred { PauseState::Unsure } else { pause_state })
            })
            .chain(blurs.iter().map(|(from, _)| (*from, PauseState::Unsure)))
            .collect();
        // At one revision what is unsure comes last, and so counts.
        changes.sort_by_key(|(at, pause_state)| (*at, *pause_state == PauseState::Unsure));
        changes
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;

    #[test]
    fn a_purge_that_found_nothing_is_at_no_revision() {
        let purges = |count: u64| {
            let event = |kind: &str, res: Value| {
                let event = json!({"i": 1, "t": 1, "proc": 1, "node": "n1", "type": kind, "f": "purge",
                    "q": "a", "req": "r", "rev": 7, "res": res});
                Arc::new(serde_json::from_value(event).unwrap())
            };
            let invoke = event("invoke", Value::Null);
            let mut calls = QueueControlCalls::default();
            calls.on_invoke(&invoke, 0);
            calls.on_completion(&Operation {
                invoke,
                completion: event("ok", json!({"count": count})),
            });
            (calls.purges(), calls.has_unobserved_purge())
        };
        assert_eq!(purges(2), (vec![7], false));
        assert_eq!(purges(0), (vec![], false));
    }
}
