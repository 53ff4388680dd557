//! The periods of a share's rate limit.
//!
//! A changed rate applies at once, but a queue may have more shares than one entry can visit. So background steps update them
//! one by one, and meanwhile each claim checks the share that it is about to serve.

use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::{SHARE_PERIOD_MS_DEFAULT, Share, ShareTimes, shares_after};
use crate::{Change, ClockMs, JobNumber, QueueName, ShareName, State, Token, Version};

/// What a share has used of its current period. Opaque to other crates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeriodUsage {
    start: ClockMs,
    /// The grants, without those that were released unstarted.
    starts: u32,
    /// Grants with a lower token were counted in an earlier period, or in none.
    first_token: Token,
}

impl State {
    /// The times of a share under its queue's present rate.
    pub(super) fn current_times(&self, share: &Share) -> ShareTimes {
        let times = self.times_of(share);
        if self.version < Version::SEVENTH {
            return times;
        }
        // A period of version 6 has only its end and the grants that are left.
        let converted = || {
            let ((end, left), (rate, period_ms)) = (times.period?, self.rate_of(share)?);
            let start = ClockMs(end.0.saturating_sub(period_ms)).min(self.clock);
            Some(PeriodUsage {
                start,
                starts: rate.saturating_sub(left).max(1),
                first_token: Token(self.rev.0 + 1),
            })
        };
        self.with_usage(share, times, times.usage.or_else(converted))
    }

    fn with_usage(
        &self,
        share: &Share,
        times: ShareTimes,
        usage: Option<PeriodUsage>,
    ) -> ShareTimes {
        let current = usage.filter(|it| it.starts > 0).zip(self.rate_of(share));
        let period = current
            .map(|(usage, (rate, ms))| (usage.start.after(ms), rate.saturating_sub(usage.starts)));
        let period = period.filter(|(end, _)| self.clock < *end);
        ShareTimes { period, usage: period.and(usage), ..times }
    }

    /// The rate of a share, and the length of its period in ms.
    fn rate_of(&self, share: &Share) -> Option<(u32, u64)> {
        let limits = self.share_limits_of(&share.0);
        Some((limits.rate?, limits.period_ms.unwrap_or(SHARE_PERIOD_MS_DEFAULT)))
    }

    /// Counts the next grant in the period of the job's share. Begins a period if there is none and the share has a rate.
    pub(crate) fn count_share_grant(&mut self, number: JobNumber) {
        let Some(share) = self.job_numbered(number).share_in_queue() else { return };
        let (times, rate) = (self.times_of(&share), self.rate_of(&share));
        if self.version < Version::SEVENTH {
            let current = times.period.filter(|period| self.clock < period.0);
            if let Some((end, left)) =
                current.or(rate.map(|(rate, ms)| (self.clock.after(ms), rate)))
            {
                self.set_share_times(
                    &share,
                    ShareTimes { period: Some((end, left.saturating_sub(1))), ..times },
                );
            }
        } else if rate.is_some() {
            let first =
                PeriodUsage { start: self.clock, starts: 0, first_token: Token(self.rev.0 + 1) };
            let mut usage = self.current_times(&share).usage.unwrap_or(first);
            usage.starts += 1;
            self.set_share_times(&share, self.with_usage(&share, times, Some(usage)));
        }
    }

    /// Takes a grant out of the share's period, if it was counted there. Returns the change to report if that opens the share.
    pub(crate) fn refund_share_grant(&mut self, share: &Share, token: Token) -> Option<Change> {
        let times = self.times_of(share);
        let mut usage = times.usage.filter(|usage| usage.first_token <= token)?;
        usage.starts = usage.starts.saturating_sub(1);
        self.set_share_times(share, self.with_usage(share, times, Some(usage)))
    }

    /// Closes the share of a ready job if it has used up a lowered rate. Returns whether it did.
    pub(crate) fn is_above_new_rate(&mut self, number: JobNumber) -> bool {
        let Some(share) = self.job_numbered(number).share_in_queue() else { return false };
        let times = self.current_times(&share);
        let is_above = times.full_until().is_some();
        if is_above {
            self.set_share_times(&share, times);
        }
        is_above
    }

    /// Begins to update the shares of a queue whose rate has changed.
    pub(crate) fn update_share_periods(&mut self, queue: &QueueName) {
        if self.share_after(queue, None).is_some() {
            self.rate_changes.insert(queue.clone(), None);
        }
    }

    /// At the switch to version 7: begins to convert the periods of all shares.
    pub(crate) fn update_all_share_periods(&mut self) {
        for queue in self.queues.clone().keys() {
            self.update_share_periods(queue);
        }
    }

    /// Updates the next share after a change of its rate. Returns `false` if there is none.
    pub(crate) fn update_next_share(&mut self, changes: &mut Vec<Change>) -> bool {
        let Some((queue, done)) = self.rate_changes.get_min().cloned() else { return false };
        if let Some(share) = self.share_after(&queue, done.as_ref()) {
            changes.extend(self.set_share_times(&share, self.current_times(&share)));
            self.rate_changes.insert(queue, Some(share.1));
        } else {
            self.rate_changes.remove(&queue);
        }
        true
    }

    fn share_after(&self, queue: &QueueName, after: Option<&ShareName>) -> Option<Share> {
        let (share, _) =
            self.share_times.range((shares_after(queue, after), Bound::Unbounded)).next()?;
        (share.0 == *queue).then(|| share.clone())
    }
}
