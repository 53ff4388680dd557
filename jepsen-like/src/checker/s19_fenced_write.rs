//! S19: a downstream store that checks the token sees no stale write.
//!
//! Real time decides which of two holders is newer, not their tokens: the newer one's claim was invoked after the
//! other's had been returned. The store that checks tokens must never take a write of a holder after one of a newer
//! holder, nor refuse the newer one because of the older. So its last write is the newest holder's. This store belongs
//! to the harness, and the checker also verifies that it works.
//!
//! The finding also counts how many stale writes the store without checks took, and how many of its jobs ended with
//! one.
//!
//! Without writes in the history there is no finding.

use std::{collections::BTreeMap, sync::Arc};

use super::{CheckerResult, Promise, claim_identity::ClaimIdentity, verdict::CheckerResultBuilder};
use crate::{
    downstream::StoreWrite,
    history::{Event, Operation, OperationKind},
};

/// Checks S19.
#[derive(Debug, Default)]
pub struct FencingChecker {
    /// By claim: its first invocation.
    claims: BTreeMap<ClaimIdentity, Arc<Event>>,
    /// By claim and token: the first response with that grant. In a shortage, a repeated claim may get a new grant.
    grants: BTreeMap<(ClaimIdentity, u64), Arc<Event>>,
    /// By job, in order.
    writes: BTreeMap<String, Vec<StoreWrite>>,
    finding: CheckerResultBuilder,
}

impl FencingChecker {
    /// An operation begins.
    pub fn on_invoke(&mut self, invoke: &Arc<Event>) {
        if invoke.f == OperationKind::Claim && invoke.req.is_some() {
            let claim = self.claims.entry(ClaimIdentity::of(invoke));
            claim.or_insert_with(|| Arc::clone(invoke));
        }
    }

    /// An operation ends.
    pub fn on_completion(&mut self, operation: &Operation) {
        if let Some((_, token)) = operation.grant() {
            let grant = self.grants.entry((ClaimIdentity::of(&operation.invoke), token));
            grant.or_insert_with(|| Arc::clone(&operation.completion));
        }
    }

    /// A worker has written.
    pub fn on_write(&mut self, write: StoreWrite) {
        self.writes.entry(write.job.clone()).or_default().push(write);
    }

    /// The history is over.
    pub fn finish(mut self) -> Option<CheckerResult> {
        if self.writes.is_empty() {
            return None;
        }
        for (job, writes) in std::mem::take(&mut self.writes) {
            self.judge(&job, &writes);
        }
        let is_tested = self.finding.counts.get("stale_refused") > 0;
        let untested = (!is_tested).then(|| "no stale write was tried".to_owned());
        Some(self.finding.close(Promise::S19, untested))
    }

    fn judge(&mut self, job: &str, writes: &[StoreWrite]) {
        // The first under the greatest token so far.
        let mut newest = &writes[0];
        for (place, write) in writes.iter().enumerate() {
            let is_stale = write.tok < newest.tok;
            self.finding.counts.add(if is_stale { "stale_refused" } else { "taken" });
            if write.taken == is_stale {
                let (effect, token, other) =
                    (if write.taken { "took" } else { "refused" }, write.tok, newest.tok);
                let sentence = format!(
                    "the store {effect} a write of {job} under token {token} after {other}"
                );
                self.finding.violate(&[], sentence);
            }
            if write.taken {
                let taken = writes[..place].iter().filter(|earlier| earlier.taken);
                let overwritten = taken.rev().find(|earlier| self.is_newer(earlier, write));
                if let Some(newer) = overwritten {
                    self.violate(job, write, newer, "was overwritten by");
                }
            } else if self.is_newer(write, newest) {
                self.violate(job, newest, write, "was refused for");
            }
            if write.tok > newest.tok {
                newest = write;
            }
        }
        if writes.last().is_some_and(|last| last.tok < newest.tok) {
            self.finding.counts.add("left_stale_without_a_check");
        }
    }

    /// Whether the holder that wrote `one` claimed the job after the grant of `other` had been returned.
    fn is_newer(&self, one: &StoreWrite, other: &StoreWrite) -> bool {
        let asked = self.claims.get(&claim_of(one));
        asked.zip(self.grant(other)).is_some_and(|(asked, granted)| asked.i > granted.i)
    }

    fn grant(&self, write: &StoreWrite) -> Option<&Arc<Event>> {
        self.grants.get(&(claim_of(write), write.tok))
    }

    fn violate(&mut self, job: &str, older: &StoreWrite, newer: &StoreWrite, what: &str) {
        let answer = |write| self.grant(write).cloned();
        let events: Vec<Arc<Event>> =
            [answer(older), answer(newer)].into_iter().flatten().collect();
        let sentence = format!(
            "the write of {job} by {}, its newer holder, {what} that of {} (tokens {} and {})",
            newer.by, older.by, newer.tok, older.tok
        );
        self.finding.violate(&events.iter().collect::<Vec<_>>(), sentence);
    }
}

fn claim_of(write: &StoreWrite) -> ClaimIdentity {
    ClaimIdentity::Named(write.by.clone(), write.req.clone())
}
