//! Applies a changed `share_max_leased` to the shares that have leased jobs.
//!
//! A queue may have more of them than one entry can visit. From version 10 on, background steps then give the limit to one share
//! after the other. While some shares still have a higher limit, the queue is closed, so that no claim exceeds the new limit.

use serde::{Deserialize, Serialize};

use super::Share;
use crate::{Change, QueueName, ShareName, State, Version};

/// A change of `share_max_leased` that hasn't reached all shares of its queue. Opaque to other crates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareLimitChange {
    from: Option<u64>,
    /// If the queue's limit has changed again, another change follows this one.
    to: Option<u64>,
    /// The shares up to this one have the limit `to`, and the others `from`.
    last_done: Option<ShareName>,
}

impl ShareLimitChange {
    fn new(from: Option<u64>, to: Option<u64>) -> Self {
        Self { from, to, last_done: None }
    }

    /// Whether a share may still have a higher limit than the queue's setting.
    pub(crate) fn exceeds(&self, setting: Option<u64>) -> bool {
        let is_higher =
            |limit: Option<u64>| limit.unwrap_or(u64::MAX) > setting.unwrap_or(u64::MAX);
        is_higher(self.from) || is_higher(self.to)
    }
}

impl State {
    /// The limit of leased jobs that this share has now.
    pub(super) fn max_leased_of(&self, (queue, name): &Share) -> Option<u64> {
        match self.limit_changes.get(queue) {
            None => self.share_limits_of(queue).max_leased,
            Some(change) if Some(name) <= change.last_done.as_ref() => change.to,
            Some(change) => change.from,
        }
    }

    /// Whether a queue is closed until all its shares have a lowered limit.
    pub(crate) fn is_lowering_share_limit(&self, queue: &QueueName) -> bool {
        let change = self.limit_changes.get(queue);
        change.is_some_and(|change| change.exceeds(self.share_limits_of(queue).max_leased))
    }

    /// Reacts to a change of a queue's `share_max_leased`, which was `before`. Returns whether ready jobs have just become available.
    pub(crate) fn follow_share_max_leased(
        &mut self,
        queue: &QueueName,
        before: Option<u64>,
    ) -> bool {
        if self.limit_changes.contains_key(queue) {
            return false;
        }

        let loads = &self.indexes.share_loads;
        let has_many = loads.busy_in(queue).nth(self.limits.steps_max as usize).is_some();
        if has_many && self.version >= Version::TENTH {
            let change = ShareLimitChange::new(before, self.share_limits_of(queue).max_leased);
            self.limit_changes.insert(queue.clone(), change);
            return false;
        }

        let busy: Vec<Share> = loads.busy_in(queue).collect();
        let mut has_opened = false;
        for share in &busy {
            has_opened |= self.open_or_close_share(share);
        }
        has_opened
    }

    /// Gives a changed limit to the next share, or ends the change. Returns `false` if there is no change.
    pub(crate) fn continue_limit_change(&mut self) -> bool {
        let Some((queue, change)) = self.limit_changes.get_min().cloned() else { return false };
        let next = self.indexes.share_loads.busy_after(&queue, change.last_done.as_ref());

        let has_opened = if let Some(name) = next {
            let advanced = ShareLimitChange { last_done: Some(name.clone()), ..change };
            self.limit_changes.insert(queue.clone(), advanced);
            self.open_or_close_share(&(queue.clone(), name)) && self.is_queue_open(&queue)
        } else {
            let setting = self.share_limits_of(&queue).max_leased;
            if setting == change.to {
                self.limit_changes.remove(&queue);
            } else {
                self.limit_changes.insert(queue.clone(), ShareLimitChange::new(change.to, setting));
            }
            self.open_or_close(&queue)
        };

        if has_opened {
            self.effects.changes.push(Change::Opened { queue });
        }
        true
    }
}
