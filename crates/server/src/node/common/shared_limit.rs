//! A limit that callers share, and that none of them can use up alone.
//!
//! A caller may hold 15 times as much as stays free. So one that is alone gets 15/16 of the limit, and the next gets 15/16 of the
//! rest. Network switches share their buffers in this way (Choudhury and Hahne, "Dynamic Queue Length Thresholds", 1998).

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use serde::{Deserialize, Serialize};

/// How much a caller may hold for each unit that stays free.
const HELD_PER_FREE: usize = 15;

/// Identifies a caller, in the same way on all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct CallerId(pub(crate) u64);

impl CallerId {
    /// All callers without a token in an open cluster. They can't be told apart, so they may use the whole limit.
    pub(crate) const ANONYMOUS: Self = Self(0);
    /// All requests whose credentials haven't been checked.
    pub(crate) const UNVERIFIED: Self = Self(1);
}

/// A number of slots or bytes, and how many each caller holds.
#[derive(Debug)]
pub(crate) struct SharedLimit {
    max: usize,
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    total: usize,
    by_caller: BTreeMap<CallerId, usize>,
}

/// A part of a [`SharedLimit`], until it is dropped.
#[derive(Debug)]
pub(crate) struct Allowance {
    limit: Arc<SharedLimit>,
    caller: CallerId,
    amount: usize,
}

impl SharedLimit {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max, usage: Mutex::default() })
    }

    /// An allowance of nothing, which can grow.
    pub(crate) fn empty(self: &Arc<Self>, caller: CallerId) -> Allowance {
        Allowance { limit: Arc::clone(self), caller, amount: 0 }
    }

    /// `None` if that would leave too little for other callers.
    pub(crate) fn take(self: &Arc<Self>, caller: CallerId, amount: usize) -> Option<Allowance> {
        let mut allowance = self.empty(caller);
        allowance.grow_to(amount).then_some(allowance)
    }

    /// Takes an amount even beyond the limit.
    pub(crate) fn force(self: &Arc<Self>, caller: CallerId, amount: usize) -> Allowance {
        let mut allowance = self.empty(caller);
        allowance.set(amount);
        allowance
    }

    /// Whether a caller leaves enough for others, or holds so little that it isn't the reason why the limit is exceeded.
    pub(crate) fn has_headroom_for(&self, caller: CallerId) -> bool {
        let usage = self.lock();
        let held = usage.get(caller);
        let is_small = held <= self.max / (2 * HELD_PER_FREE) && usage.total / 2 <= self.max;
        held == 0 || is_small || self.leaves_headroom(caller, held, usage.total)
    }

    /// How much each caller holds.
    pub(crate) fn by_caller(&self) -> BTreeMap<CallerId, usize> {
        self.lock().by_caller.clone()
    }

    fn leaves_headroom(&self, caller: CallerId, held: usize, total: usize) -> bool {
        if caller == CallerId::ANONYMOUS {
            return total <= self.max;
        }
        held.div_ceil(HELD_PER_FREE) <= self.max.saturating_sub(total)
    }

    fn lock(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Usage {
    fn get(&self, caller: CallerId) -> usize {
        self.by_caller.get(&caller).copied().unwrap_or(0)
    }

    fn replace(&mut self, caller: CallerId, old: usize, new: usize) {
        self.total = self.total - old + new;
        match self.get(caller) - old + new {
            0 => self.by_caller.remove(&caller),
            held => self.by_caller.insert(caller, held),
        };
    }
}

impl Allowance {
    pub(crate) fn caller(&self) -> CallerId {
        self.caller
    }

    /// Raises the amount, if that leaves enough for other callers. A caller's only allowance may take all that is free.
    pub(crate) fn grow_to(&mut self, amount: usize) -> bool {
        let mut usage = self.limit.lock();
        let (others, total) =
            (usage.get(self.caller) - self.amount, usage.total - self.amount + amount);
        let fits = others == 0 && total <= self.limit.max
            || self.limit.leaves_headroom(self.caller, others + amount, total);
        if fits {
            usage.replace(self.caller, self.amount, amount);
            self.amount = amount;
        }
        fits
    }

    fn set(&mut self, amount: usize) {
        if amount != self.amount {
            self.limit.lock().replace(self.caller, self.amount, amount);
            self.amount = amount;
        }
    }

    /// Makes this another caller's allowance.
    pub(crate) fn transfer(&mut self, caller: CallerId) {
        if caller != self.caller {
            let amount = self.amount;
            self.set(0);
            self.caller = caller;
            self.set(amount);
        }
    }
}

impl Drop for Allowance {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_caller_leaves_a_sixteenth_of_the_rest() {
        let limit = SharedLimit::new(512);
        let take_all = |caller| std::iter::from_fn(|| limit.take(caller, 1)).collect::<Vec<_>>();
        let held = [5, 6, 7, 8, 9].map(|caller| take_all(CallerId(caller)));
        assert_eq!(held.each_ref().map(Vec::len), [480, 30, 1, 1, 0]);
        drop(held);
        assert_eq!(take_all(CallerId::ANONYMOUS).len(), 512);
        assert!(limit.by_caller().is_empty());
    }

    #[test]
    fn only_the_caller_that_exceeds_the_limit_is_beyond_it() {
        let limit = SharedLimit::new(512);
        let _held = [limit.force(CallerId(5), 600), limit.force(CallerId(6), 10)];
        assert!(!limit.has_headroom_for(CallerId(5)) && limit.has_headroom_for(CallerId(6)));
    }
}
