//! The demand of a queue: how many jobs could run at once if there were enough workers. Autoscalers read it.

use std::collections::BTreeMap;

use crate::{QueueRecord, RATE_PERIOD_MS_DEFAULT, State};

/// The most turns of shares that are visited. With more, the result is an upper bound.
const TURNS_MAX: usize = 64;

impl State {
    /// The leased jobs, and those that could start within a second. Its cost doesn't depend on the number of jobs.
    pub(super) fn demand(&self, record: &QueueRecord, leased: u64) -> u64 {
        let settings = &record.settings;
        let limit = settings.max_leased.unwrap_or(u64::MAX);
        if record.is_paused() {
            return leased.min(limit);
        }
        let (common, _) = self.indexes.ready.open_jobs(&record.name);
        let (shared, waits_for_rate) = self.startable_in_shares(record);
        let startable = self.starts_per_period(record).min(common + shared);
        (leased + startable).max(waits_for_rate.into()).min(limit)
    }

    /// How many jobs like the next one fit into the queue's rate; at least 1.
    fn starts_per_period(&self, record: &QueueRecord) -> u64 {
        let Some(rate) = record.rate() else { return u64::MAX };
        let next = self.indexes.ready.head_of(&record.name);
        let cost = next.map_or(1, |next| self.rate_cost_of(&self.job_by_number(next.number())));

        // What is used of a longer period isn't free again within a second.
        let is_long = rate.period_ms > RATE_PERIOD_MS_DEFAULT;
        let amount =
            if is_long { record.throttle.usage.left_at(rate, self.clock) } else { rate.amount };
        u64::from(amount / cost).max(1)
    }

    /// The jobs with a share that could start now, and whether others wait only for the rate of their share.
    fn startable_in_shares(&self, record: &QueueRecord) -> (u64, bool) {
        let (ready, limits) = (&self.indexes.ready, record.share_limits);
        let (_, open) = ready.open_jobs(&record.name);
        let Some(each) = limits.max_leased.into_iter().chain(limits.rate.map(u64::from)).min()
        else {
            return (open, false);
        };
        let turns = ready.shared_jobs(&record.name);
        if turns.len() > TURNS_MAX {
            return (open.min(each.saturating_mul(turns.len() as u64)), limits.rate.is_some());
        }
        // A share has a turn for each priority.
        let mut shares = BTreeMap::<_, u64>::new();
        for (head, jobs) in turns {
            let share = head.and_then(|head| self.job_by_number(head.number()).share_in_queue());
            *shares.entry(share).or_default() += jobs;
        }
        let (mut startable, mut is_any_unpaused) = (0, false);
        for (share, jobs) in shares {
            if let Some(starts) = share.and_then(|share| self.starts_left(&share)) {
                startable += jobs.min(starts);
                is_any_unpaused = true;
            }
        }
        (startable, is_any_unpaused)
    }
}

#[cfg(test)]
mod tests;
