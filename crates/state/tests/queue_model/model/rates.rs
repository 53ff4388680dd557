//! The periods of shares. From version 7 on, a changed rate applies to them at once, and unstarted jobs don't count. From
//! version 10 on, a period only sums up a sliding window.

use state::{QueueName, Rate};

use super::{
    Model, Rule,
    share_limits::Share,
    windows::{Start, Window},
};

/// A period of a share's rate limit.
#[derive(Clone)]
pub(super) struct Period {
    pub(super) ends_at: u64,
    /// The queue's rate when the period began or was last updated.
    rate: u32,
    starts: u32,
    /// Its start, and the first token that can be refunded. Version 6 records neither.
    began: Option<(u64, u64)>,
    /// Empty before version 10.
    pub(super) window: Window,
}

impl Period {
    /// The period that lasts until a window opens, or else until it is empty.
    fn summing_up(window: Window, rate: Rate) -> Option<Self> {
        let (ends_at, starts) = match window.full_until(rate) {
            Some(until) => (until, rate.amount),
            None => (window.ends_at(rate)?, rate.amount - window.left(rate)),
        };
        Some(Self { ends_at, rate: rate.amount, starts, began: None, window })
    }

    pub(super) fn is_spent(&self) -> bool {
        self.starts >= self.rate
    }

    pub(super) fn starts_left(&self) -> u32 {
        self.rate.saturating_sub(self.starts)
    }
}

impl Model {
    pub(super) fn share_rate(&self, share: &Share) -> Option<Rate> {
        let limits = self.share_limits(&share.0);
        Some(Rate { amount: limits.rate?, period_ms: limits.period_ms.unwrap_or(1_000) })
    }

    /// The period under the queue's present rate, unless it is over then.
    fn updated(&self, share: &Share, mut period: Period) -> Option<Period> {
        if self.follows(Rule::RatesApplyAtOnce) {
            let limit = self.share_rate(share)?;
            let Rate { amount: rate, period_ms: ms } = limit;
            if period.began.is_none() && period.window.is_empty() {
                period.starts =
                    rate.saturating_sub(period.rate.saturating_sub(period.starts)).max(1);
                period.began =
                    Some((period.ends_at.saturating_sub(ms).min(self.clock), self.rev + 1));
            }
            if self.version >= 10 {
                let converted = |(at, token)| Start { at, token, cost: period.starts };
                let mut window =
                    period.began.map(converted).map_or(period.window, Window::beginning_with);
                window.slide(limit, self.clock);
                return Period::summing_up(window, limit);
            }
            (period.rate, period.ends_at) = (rate, period.began?.0 + ms);
        }
        (period.starts > 0 && self.clock < period.ends_at).then_some(period)
    }

    pub(super) fn current_period(&self, share: &Share) -> Option<Period> {
        self.updated(share, self.periods.get(share)?.clone())
    }

    fn set_period(&mut self, share: &Share, period: Option<Period>) {
        self.set_times(share, period, self.pauses.get(share).copied());
    }

    /// A job's share, with its rate and its present window.
    pub(super) fn window_of_share(&self, at: usize) -> Option<(Share, Rate, Window)> {
        let share = self.jobs[at].share()?;
        let rate = self.share_rate(&share)?;
        let window = self.current_period(&share).map(|period| period.window).unwrap_or_default();
        Some((share, rate, window))
    }

    pub(super) fn share_awaits_cost(&mut self, at: usize) -> bool {
        let Some((share, rate, mut window)) = self.window_of_share(at) else { return false };
        let cost = self.cost_of(at);
        let waits = !window.fits(rate, cost) && !self.ignores(Rule::SharesAwaitCosts);
        if waits {
            self.encounter("share awaits a cost");
            window.awaited = Some(cost);
        }
        self.set_period(&share, Period::summing_up(window, rate));
        waits
    }

    fn count_in_share(&mut self, at: usize) {
        let Some((share, rate, window)) = self.window_of_share(at) else { return };
        let start = Start { at: self.clock, token: self.rev + 1, cost: self.cost_of(at) };
        let window = self.with_start(window, rate, start);
        self.periods.insert(share, Period::summing_up(window, rate).unwrap());
    }

    fn refund_in_share(&mut self, at: usize, token: u64) {
        let Some((share, rate, mut window)) = self.window_of_share(at) else { return };
        let cost = self.cost_of(at);
        let token =
            if self.follows(Rule::OnlyChargedPeriodsAreRefunded) { token } else { u64::MAX };
        let is_refunded = window.refund(token, cost);
        self.encounter_all(&[
            (!is_refunded && !window.is_empty(), "no refund to a later period"),
            (is_refunded && !window.is_empty(), "share's rate refunded"),
            (is_refunded && window.is_empty(), "refund ends a period"),
            (is_refunded && cost > 1, "cost refunded to a share"),
        ]);
        self.set_period(&share, Period::summing_up(window, rate));
    }

    /// Counts a job that is about to be granted. A period begins with its first start.
    pub(super) fn count_start(&mut self, at: usize) {
        if self.version >= 10 {
            return self.count_in_share(at);
        }
        let Some(share) = self.jobs[at].share() else { return };
        let limits = self.share_limits(&share.0);
        if let Some(period) = self.current_period(&share) {
            self.periods.insert(share, Period { starts: period.starts + 1, ..period.clone() });
            self.encounter_all(&[
                (limits.rate.is_none(), "start in a period whose rate was removed"),
                (
                    limits.rate.is_some_and(|rate| rate != period.rate),
                    "start in a period of another rate",
                ),
            ]);
        } else if let Some(rate) = limits.rate {
            let ends_at = self.clock + limits.period_ms.unwrap_or(1_000);
            let began = (self.version >= 7).then_some((self.clock, self.rev + 1));
            self.periods.insert(
                share,
                Period { ends_at, rate, starts: 1, began, window: Window::default() },
            );
        }
    }

    /// Only the period that counted a grant gets it back.
    pub(super) fn refund_share(&mut self, at: usize, token: u64) {
        let Some(share) = self.jobs[at].share().filter(|_| self.follows(Rule::SharesAreRefunded))
        else {
            return;
        };
        if self.version >= 10 {
            return self.refund_in_share(at, token);
        }
        let Some(period) = self.periods.get(&share).cloned() else { return };
        if period.began.is_none_or(|began| token < began.1)
            && self.follows(Rule::OnlyChargedPeriodsAreRefunded)
        {
            return self.encounter("no refund to a later period");
        }
        self.encounter(if period.starts > 1 {
            "share's rate refunded"
        } else {
            "refund ends a period"
        });
        self.set_period(
            &share,
            self.updated(&share, Period { starts: period.starts - 1, ..period }),
        );
    }

    /// Closes the share of a claim's next job, if it has spent a rate that the background steps haven't given it yet.
    pub(super) fn closes_by_new_rate(&mut self, at: usize) -> bool {
        if self.rate_changes.is_empty() || self.ignores(Rule::ClaimsCheckNewRates) {
            return false;
        }
        let Some(share) = self.jobs[at].share() else { return false };
        let Some(spent) = self.current_period(&share).filter(Period::is_spent) else {
            return false;
        };
        self.encounter("claim meets a lowered rate");
        self.set_period(&share, Some(spent));
        true
    }

    fn shares_with_times(&self, queue: &QueueName) -> impl Iterator<Item = &Share> {
        self.periods.keys().chain(self.pauses.keys()).filter(move |entry| entry.0 == *queue)
    }

    pub(super) fn begin_rate_change(&mut self, queue: &QueueName) {
        if self.shares_with_times(queue).next().is_some() {
            self.rate_changes.insert(queue.clone(), None);
        }
    }

    /// The log switches to version 7.
    pub(super) fn convert_periods(&mut self) {
        for at in 0..self.queues.len() {
            self.begin_rate_change(&self.queues[at].name.clone());
        }
    }

    /// Updates the next share, by queue and name. It takes another step to find that a queue is done.
    pub(super) fn update_one_share(&mut self) -> bool {
        let Some((queue, done)) = self.rate_changes.pop_first() else { return false };
        let next = self
            .shares_with_times(&queue)
            .filter(|entry| Some(&entry.1) > done.as_ref())
            .min()
            .cloned();
        let Some(share) = next else { return true };
        let (before, after) = (self.periods.get(&share), self.current_period(&share));
        let (was_spent, is_spent) =
            (before.is_some_and(Period::is_spent), after.as_ref().is_some_and(Period::is_spent));
        self.encounter_all(&[
            (
                before.is_some_and(|period| period.began.is_none() && period.window.is_empty()),
                "period of version 6 converted",
            ),
            (
                before
                    .zip(after.as_ref())
                    .is_some_and(|(period, after)| period.ends_at != after.ends_at),
                "period gets another length",
            ),
            (was_spent && !is_spent, "changed rate opens a share"),
            (!was_spent && is_spent, "changed rate closes a share"),
        ]);
        self.set_period(&share, after);
        self.rate_changes.insert(queue, Some(share.1));
        true
    }
}
