//! The interface of a checker, and the list of all checkers.

use std::sync::Arc;

use super::{
    AttemptsExact, CancelHolds, CompletedOnce, DelayNotEarly, DurableAdd, Finding, IdempotentAdd,
    LeaseNotEarly, Linearizable, NoPhantom, OneEnd, StaleTokenDead, TokensGrow,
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
    fn finish(self: Box<Self>, read: &FinalRead) -> Finding;
}

/// All of them, in the order of the promises.
pub fn all() -> Vec<Box<dyn Checker>> {
    vec![
        Box::new(DurableAdd::default()),
        Box::new(NoPhantom::default()),
        Box::new(IdempotentAdd::default()),
        Box::new(CompletedOnce::default()),
        Box::new(TokensGrow::default()),
        Box::new(StaleTokenDead::default()),
        Box::new(LeaseNotEarly::default()),
        Box::new(DelayNotEarly::default()),
        Box::new(AttemptsExact::default()),
        Box::new(Linearizable::default()),
        Box::new(OneEnd::default()),
        Box::new(CancelHolds::default()),
    ]
}
