//! An index of the queues that have limits. Most queues have none, and commands for them shouldn't pay for the others:
//! they only check whether a set is empty.

use std::collections::BTreeSet;

use crate::{ClockMs, QueueName, queues::queue::QueueRecord};

/// Sets of limited queues. Derived from the queues' records; rebuilt at load.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct LimitedQueues {
    /// The queues with `max_jobs` or `max_bytes`.
    pub(crate) on_adds: BTreeSet<QueueName>,
    /// The queues with `max_leased` or a rate, and those whose next start is a probe after a pause.
    pub(crate) on_grants: BTreeSet<QueueName>,
    /// The queues with `reserve_after_ms`.
    pub(crate) reserving: BTreeSet<QueueName>,
    /// The queues with `dead_letters_to`.
    pub(crate) moving: BTreeSet<QueueName>,
    /// The queues that have used up their rate or are paused for a time, and when that ends.
    windows: BTreeSet<(ClockMs, QueueName)>,
    /// The queues with purged jobs that aren't cleared yet.
    pub(crate) purging: BTreeSet<QueueName>,
}

impl LimitedQueues {
    /// Adds a record that is new or was edited.
    pub(crate) fn enter(&mut self, record: &QueueRecord) {
        let (name, settings) = (&record.name, &record.settings);
        if settings.max_jobs.is_some() || settings.max_bytes.is_some() {
            self.on_adds.insert(name.clone());
        }
        let has_limit = settings.max_leased.is_some() || settings.rate_per_second.is_some();
        if has_limit || record.throttle.probe_ms.is_some() {
            self.on_grants.insert(name.clone());
        }
        if record.placement.reserve_after_ms.is_some() {
            self.reserving.insert(name.clone());
        }
        if record.retry_policy.dead_letters_to.is_some() {
            self.moving.insert(name.clone());
        }
        if let Some(ends_at) = record.throttled_until() {
            self.windows.insert((ends_at, name.clone()));
        }
        if !record.purges.is_empty() {
            self.purging.insert(name.clone());
        }
    }

    /// Removes a record before it's deleted or edited.
    pub(crate) fn leave(&mut self, record: &QueueRecord) {
        let name = &record.name;
        self.on_adds.remove(name);
        self.on_grants.remove(name);
        self.purging.remove(name);
        self.reserving.remove(name);
        self.moving.remove(name);
        if let Some(ends_at) = record.throttled_until() {
            self.windows.remove(&(ends_at, name.clone()));
        }
    }

    /// Returns the first end of a used-up rate or a timed pause.
    pub(crate) fn next_window(&self) -> Option<ClockMs> {
        self.windows.first().map(|first| first.0)
    }

    /// Returns the first queue whose used-up rate or timed pause is over.
    pub(crate) fn window_over(&self, clock: ClockMs) -> Option<&QueueName> {
        self.windows.first().filter(|first| first.0 <= clock).map(|first| &first.1)
    }
}
