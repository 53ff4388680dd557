//! From version 10 on, a changed `share_max_leased` reaches many shares one after the other.

use std::collections::BTreeSet;

use state::{Change, QueueName, ShareName};

use super::{Job, Model, Rule, leased, share_limits::Share};

/// A limit on its way to the shares of a queue, in the order of their names.
#[derive(Clone)]
pub(super) struct LimitChange {
    old: Option<u64>,
    new: Option<u64>,
    reached: Option<ShareName>,
}

impl Model {
    pub(super) fn limit_of(&self, (queue, name): &Share) -> Option<u64> {
        let Some(change) = self.limit_changes.get(queue) else {
            return self.share_limits(queue).max_leased;
        };
        let is_reached = change.reached.as_ref().is_some_and(|reached| name <= reached);
        if is_reached { change.new } else { change.old }
    }

    /// Claims get nothing from a queue while a share may have a higher limit than the queue's setting.
    pub(super) fn awaits_lower_limit(&self, queue: &QueueName) -> bool {
        let Some(change) = self.limit_changes.get(queue) else { return false };
        let Some(setting) = self.share_limits(queue).max_leased else { return false };
        [change.old, change.new].iter().any(|limit| limit.is_none_or(|limit| limit > setting))
            && !self.ignores(Rule::ClaimsAwaitLowerLimits)
    }

    fn busy_shares(&self, queue: &QueueName) -> BTreeSet<Share> {
        let shares = self.jobs.iter().filter(|job| leased(job.phase)).filter_map(Job::share);
        shares.filter(|share| share.0 == *queue).collect()
    }

    /// The queue's settings have been edited. A change that is under way ends first.
    pub(super) fn begin_limit_change(&mut self, queue: &QueueName, old: Option<u64>) {
        let new = self.share_limits(queue).max_leased;
        if new != old
            && !self.limit_changes.contains_key(queue)
            && self.busy_shares(queue).len() > self.limits.steps_max as usize
            && self.follows_10(Rule::LimitsChangeInSteps)
        {
            self.limit_changes.insert(queue.clone(), LimitChange { old, new, reached: None });
        }
    }

    /// Gives the limit to the next share, by queue and name. It takes another step to find that a queue is done.
    pub(super) fn limit_one_share(&mut self) -> bool {
        let Some((queue, change)) = self.limit_changes.first_key_value() else { return false };
        let (queue, change) = (queue.clone(), change.clone());
        let is_left = |share: &Share| Some(&share.1) > change.reached.as_ref();

        let opens = if let Some(share) = self.busy_shares(&queue).into_iter().find(is_left) {
            let was_open = self.is_share_open(&share);
            let reached = Some(share.1.clone());
            self.limit_changes.insert(queue.clone(), LimitChange { reached, ..change });
            !was_open && self.is_share_open(&share) && !self.ready_of(&share).is_empty()
        } else {
            let was_open = self.is_open(&queue);
            self.limit_changes.remove(&queue);
            let new = self.share_limits(&queue).max_leased;
            if new != change.new {
                self.encounter("limit changed again meanwhile");
                let next = LimitChange { old: change.new, new, reached: None };
                self.limit_changes.insert(queue.clone(), next);
            }
            !was_open && !self.lanes(&queue).is_empty()
        };

        self.review_reservations();
        if opens && self.is_open(&queue) {
            self.encounter("change of a limit announced");
            self.changes.push(Change::Opened { queue });
        }
        true
    }
}
