//! The interface of a checker, and the list of all checkers.

use std::sync::Arc;

use super::{
    AttemptCountChecker, CancellationChecker, CheckerResult, CompletedOnceChecker, DelayChecker,
    DurableAddChecker, IdempotentAddChecker, LeaseExpiryChecker, LinearizabilityChecker,
    MonotonicTokenChecker, PhantomJobChecker, StaleTokenChecker, TerminalStateChecker,
};
use crate::{
    final_read::FinalRead,
    history::{Event, Operation},
};

/// Judges one promise.
pub trait Checker: Send {
    /// An operation begins.
    fn on_invoke(&mut self, invoke: &Arc<Event>);
    /// Called when an operation ends. It is never called for an operation that doesn't.
    fn on_completion(&mut self, operation: &Operation);
    /// Whether the promise is already broken. A checker that judges at the end returns `false` until then.
    fn is_violated(&self) -> bool {
        false
    }
    /// The history is over.
    fn finish(self: Box<Self>, read: &FinalRead) -> CheckerResult;
}

/// All of them, in the order of the promises.
pub fn all() -> Vec<Box<dyn Checker>> {
    vec![
        Box::new(DurableAddChecker::default()),
        Box::new(PhantomJobChecker::default()),
        Box::new(IdempotentAddChecker::default()),
        Box::new(CompletedOnceChecker::default()),
        Box::new(MonotonicTokenChecker::default()),
        Box::new(StaleTokenChecker::default()),
        Box::new(LeaseExpiryChecker::default()),
        Box::new(DelayChecker::default()),
        Box::new(AttemptCountChecker::default()),
        Box::new(LinearizabilityChecker::default()),
        Box::new(TerminalStateChecker::default()),
        Box::new(CancellationChecker::default()),
    ]
}
