//! A node's memory before, during and after the flood.

use crate::{measure::as_number, report::GoalCheck};

/// How much a node's memory may grow, for caches and the allocator.
const GROWTH_MAX_BYTES: u64 = 16 << 20;

/// The resident memory of one node, in bytes; `None` if it can't be read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct MemoryUsage {
    before: Option<u64>,
    peak: Option<u64>,
    last: Option<u64>,
}

impl MemoryUsage {
    /// Starts with the memory before the flood.
    pub(super) const fn begin(bytes: Option<u64>) -> Self {
        Self { before: bytes, peak: bytes, last: bytes }
    }

    /// Adds the current memory.
    pub(super) fn inspect(&mut self, bytes: Option<u64>) {
        self.peak = self.peak.max(bytes);
        self.last = bytes;
    }

    /// Checks that memory never exceeded the limit, and that the node lives. A dead node has no memory to read.
    pub(super) fn check(&self, label: &str) -> GoalCheck {
        let what = format!("resident memory of {label}");
        let asked = format!("grows ≤ {} MiB", GROWTH_MAX_BYTES >> 20);
        let (Some(before), Some(peak)) = (self.before, self.peak) else {
            return GoalCheck::evidence(what, "cannot be read", asked, false);
        };
        let mib = |bytes: u64| as_number(bytes) / as_number(1 << 20);
        let last = self.last.map_or_else(
            || "can be read no more".to_owned(),
            |last| format!("{:.1} MiB", mib(last)),
        );
        let detail = format!("{:.1} → {last}, at most {:.1}", mib(before), mib(peak));
        let holds = self.last.is_some() && peak <= before + GROWTH_MAX_BYTES;
        GoalCheck::must(what, detail, asked, holds).valued(mib(peak) - mib(before))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::GoalVerdict;

    const BASE: u64 = 50 << 20;

    fn check(before: Option<u64>, looks: &[Option<u64>]) -> GoalCheck {
        let mut memory = MemoryUsage::begin(before);
        for bytes in looks {
            memory.inspect(*bytes);
        }
        memory.check("n1")
    }

    #[test]
    fn memory_may_grow_by_the_bound_and_no_more() {
        let verdict = |after| check(Some(BASE), &[Some(after)]).verdict;
        assert_eq!(verdict(BASE + GROWTH_MAX_BYTES), GoalVerdict::Met);
        assert_eq!(verdict(BASE + GROWTH_MAX_BYTES + 1), GoalVerdict::Missed);
        assert_eq!(verdict(BASE - 1), GoalVerdict::Met);
    }

    #[test]
    fn memory_that_was_given_back_was_taken_all_the_same() {
        let check = check(Some(BASE), &[Some(BASE + (20 << 20)), Some(BASE)]);
        assert_eq!(check.verdict, GoalVerdict::Missed);
        assert_eq!(check.seen, "50.0 → 50.0 MiB, at most 70.0");
        assert!((check.value.unwrap() - 20.0).abs() < 1e-9);
    }

    #[test]
    fn a_node_that_died_under_the_flood_is_a_miss() {
        let check = check(Some(BASE), &[Some(BASE), None]);
        assert_eq!(check.verdict, GoalVerdict::Missed);
        assert_eq!(check.seen, "50.0 → can be read no more, at most 50.0");
    }

    #[test]
    fn what_could_not_be_read_before_is_unknown() {
        assert_eq!(check(None, &[Some(BASE)]).verdict, GoalVerdict::Unknown);
        assert_eq!(check(None, &[None]).verdict, GoalVerdict::Unknown);
    }
}
