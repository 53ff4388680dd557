//! The periods of a share's rate limit.
//!
//! A changed rate applies at once, but a queue may have more shares than one entry can visit. So background steps update them
//! one by one, and meanwhile each claim checks the share that it is about to serve.

use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::{Share, ShareTimes, shares_after};
use crate::{
    Change, ClockMs, Job, JobNumber, QueueName, Rate, RateUsage, ShareName, State, Token, Version,
    WaitReason,
};

/// What a share has used of its current period, in log versions 7 to 9. Opaque to other crates.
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
            let (end, left) = times.period.filter(|_| times.rate_usage.is_empty())?;
            let rate = self.rate_of(share)?;
            Some(PeriodUsage {
                start: ClockMs(end.0.saturating_sub(rate.period_ms)).min(self.clock),
                starts: rate.amount.saturating_sub(left).max(1),
                first_token: Token(self.rev.0 + 1),
            })
        };
        let usage = times.usage.or_else(converted);
        if self.version < Version::TENTH {
            return self.with_usage(share, times, usage);
        }

        let rate_usage = usage.map_or(times.rate_usage, |usage| {
            RateUsage::from_window(usage.start, usage.starts, usage.first_token)
        });
        self.with_rate_usage(share, times.paused_until, rate_usage)
    }

    /// The times of a share in log versions 7 to 9.
    fn with_usage(
        &self,
        share: &Share,
        times: ShareTimes,
        usage: Option<PeriodUsage>,
    ) -> ShareTimes {
        let current = usage.filter(|period_usage| period_usage.starts > 0).zip(self.rate_of(share));
        let period = current.map(|(usage, rate)| {
            (usage.start.after(rate.period_ms), rate.amount.saturating_sub(usage.starts))
        });
        let period = period.filter(|(end, _)| self.clock < *end);
        ShareTimes { period, usage: period.and(usage), ..times }
    }

    /// The times of a share since log version 10.
    fn with_rate_usage(
        &self,
        share: &Share,
        paused_until: Option<ClockMs>,
        mut rate_usage: RateUsage,
    ) -> ShareTimes {
        let Some(rate) = self.rate_of(share) else {
            return ShareTimes { paused_until, ..ShareTimes::default() };
        };
        rate_usage.expire(rate, self.clock);
        let period = match rate_usage.full_until(rate) {
            Some(until) => Some((until, 0)),
            None => rate_usage.ends_at(rate).map(|end| (end, rate_usage.remaining(rate))),
        };
        ShareTimes { period, paused_until, usage: None, rate_usage }
    }

    /// Edits what a share has used of its rate, if it has one. Returns the change to report if that opens the share.
    fn edit_rate_usage(
        &mut self,
        share: &Share,
        edit: impl FnOnce(&mut RateUsage, Rate),
    ) -> Option<Change> {
        let rate = self.rate_of(share)?;
        let ShareTimes { paused_until, mut rate_usage, .. } = self.current_times(share);
        edit(&mut rate_usage, rate);
        self.set_share_times(share, self.with_rate_usage(share, paused_until, rate_usage))
    }

    pub(super) fn rate_of(&self, share: &Share) -> Option<Rate> {
        let limits = self.share_limits_of(&share.0);
        Rate::new(limits.rate, limits.period_ms)
    }

    /// Whether the rate of a job's share has this cost left. If not, closes the share until it has.
    pub(crate) fn share_admits(&mut self, number: JobNumber, cost: u32) -> bool {
        let Some(share) = self.job_by_number(number).share_in_queue() else { return true };
        let now = self.clock;
        let mut fits = true;
        self.edit_rate_usage(&share, |usage, rate| fits = usage.admit(rate, now, cost));
        fits
    }

    /// Why a job's share would close if a claim found this job.
    pub(crate) fn cost_in_share(&self, job: &Job, cost: u32) -> Option<WaitReason> {
        let share = job.share_in_queue()?;
        let usage = self.current_times(&share).rate_usage;
        let (needed, until) = usage.wait_for(self.rate_of(&share)?, self.clock, cost)?;
        Some(WaitReason::ShareRate { share: share.1, needed, until })
    }

    /// Counts a grant against the rate of the job's share, if there is one.
    pub(crate) fn count_share_grant(&mut self, number: JobNumber, token: Token) {
        let job = self.job_by_number(number);
        let Some(share) = job.share_in_queue() else { return };
        if self.version < Version::TENTH {
            return self.count_in_period(&share, token);
        }
        let cost = self.rate_cost_of(&job);
        let now = self.clock;
        self.edit_rate_usage(&share, |usage, rate| usage.count(rate, now, cost, token));
    }

    /// Counts a grant before log version 10. Begins a period if there is none and the share has a rate.
    fn count_in_period(&mut self, share: &Share, token: Token) {
        let (times, rate) = (self.times_of(share), self.rate_of(share));
        if self.version < Version::SEVENTH {
            let current = times.period.filter(|period| self.clock < period.0);
            let new = rate.map(|rate| (self.clock.after(rate.period_ms), rate.amount));
            if let Some((end, left)) = current.or(new) {
                let period = Some((end, left.saturating_sub(1)));
                self.set_share_times(share, ShareTimes { period, ..times });
            }
        } else if rate.is_some() {
            let first = PeriodUsage { start: self.clock, starts: 0, first_token: token };
            let mut usage = self.current_times(share).usage.unwrap_or(first);
            usage.starts += 1;
            self.set_share_times(share, self.with_usage(share, times, Some(usage)));
        }
    }

    /// Takes a grant out of the share's rate, if it still counts there. Returns the change to report if that opens the share.
    pub(crate) fn refund_share_grant(
        &mut self,
        share: &Share,
        cost: u32,
        token: Token,
    ) -> Option<Change> {
        if self.version >= Version::TENTH {
            return self.edit_rate_usage(share, |usage, _| usage.refund(cost, token));
        }
        let times = self.times_of(share);
        let mut usage = times.usage.filter(|usage| usage.first_token <= token)?;
        usage.starts = usage.starts.saturating_sub(1);
        self.set_share_times(share, self.with_usage(share, times, Some(usage)))
    }

    /// Closes the share of a ready job if it has used up a lowered rate. Returns whether it did.
    pub(crate) fn is_above_new_rate(&mut self, number: JobNumber) -> bool {
        let Some(share) = self.job_by_number(number).share_in_queue() else { return false };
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
    pub(crate) fn update_next_share(&mut self) -> bool {
        let Some((queue, done)) = self.rate_changes.get_min().cloned() else { return false };
        if let Some(share) = self.share_after(&queue, done.as_ref()) {
            let change = self.set_share_times(&share, self.current_times(&share));
            self.effects.changes.extend(change);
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
