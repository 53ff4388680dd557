//! The rate limiter of queues and shares (guarantees, S28). Since log version 10.
//!
//! It is a sliding window: the jobs that start within any one period cost at most the rate. To bound its memory, it adds up the
//! starts of short slices of time, and frees a slice one period after its last start.

use serde::{Deserialize, Serialize};
use thin_vec::ThinVec;

use crate::{
    Change, ClockMs, Conditions, Job, JobNumber, NewJob, QueueRecord, RATE_MAX, Rejection, State,
    Token, Version,
};

/// The tag that holds a job's cost.
pub const COST_TAG: &str = "quorate.cost";
/// The default period of a rate, ms.
pub const RATE_PERIOD_MS_DEFAULT: u64 = 1_000;
/// The shortest period of a rate, ms.
pub const RATE_PERIOD_MS_MIN: u64 = 100;
/// The longest period of a rate, ms (24 h).
pub const RATE_PERIOD_MS_MAX: u64 = 86_400_000;
/// Into how many slices a period is divided. A steady flow of jobs loses at most this part of the rate.
const SLICES: u64 = 32;

/// How much the jobs that start within a period may cost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    /// The total cost. A job without a cost counts 1.
    pub amount: u32,
    /// The length of the period, ms.
    pub period_ms: u64,
}

/// What a queue or a share has used of its rate. Opaque to other crates.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RateUsage {
    /// Oldest first. None has the cost 0.
    slices: ThinVec<Slice>,
    /// The cost of a job that didn't fit, or 0. No job starts until that cost fits, so that cheaper ones can't starve it.
    awaited_cost: u32,
}

/// The starts within a short time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Slice {
    first_at: ClockMs,
    last_at: ClockMs,
    cost: u64,
    /// Grants with a lower token were counted in an earlier slice, or in none.
    first_token: Token,
}

impl Rate {
    /// A rate from a queue's settings.
    pub(crate) fn new(amount: Option<u32>, period_ms: Option<u64>) -> Option<Self> {
        Some(Self { amount: amount?, period_ms: period_ms.unwrap_or(RATE_PERIOD_MS_DEFAULT) })
    }
}

impl RateUsage {
    /// Converts a fixed window of an earlier log version. It ends at the same time.
    pub(super) fn from_window(start: ClockMs, starts: u32, first_token: Token) -> Self {
        let slice = Slice { first_at: start, last_at: start, cost: starts.into(), first_token };
        Self { slices: (starts > 0).then_some(slice).into_iter().collect(), awaited_cost: 0 }
    }

    /// The number of slices.
    pub(crate) fn len(&self) -> usize {
        self.slices.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slices.is_empty()
    }

    fn used(&self) -> u64 {
        self.slices.iter().map(|slice| slice.cost).sum()
    }

    /// The part of the rate that isn't used.
    pub(crate) fn remaining(&self, rate: Rate) -> u32 {
        rate.amount.saturating_sub(u32::try_from(self.used()).unwrap_or(u32::MAX))
    }

    /// The part of the rate that isn't used at this time, without the slices that are over by then.
    pub(crate) fn left_at(&self, rate: Rate, now: ClockMs) -> u32 {
        let mut usage = self.clone();
        usage.expire(rate, now);
        usage.remaining(rate)
    }

    /// The cost that must fit before a job starts. A job that costs more than a lowered rate starts alone.
    pub(crate) fn needed(&self, rate: Rate) -> u32 {
        self.awaited_cost.min(rate.amount).max(1)
    }

    /// The time until which no job can start. That holds until [`RateUsage::expire`] is called at that time or later.
    pub(crate) fn full_until(&self, rate: Rate) -> Option<ClockMs> {
        let allowed = u64::from(rate.amount.saturating_sub(self.needed(rate)));
        let mut used = self.used();
        let mut until = None;
        for slice in &self.slices {
            if used <= allowed {
                break;
            }
            used -= slice.cost;
            until = Some(slice.last_at.after(rate.period_ms));
        }
        until
    }

    /// The time at which the whole rate is free again.
    pub(super) fn ends_at(&self, rate: Rate) -> Option<ClockMs> {
        self.slices.last().map(|slice| slice.last_at.after(rate.period_ms))
    }

    /// Frees the slices whose period is over.
    pub(super) fn expire(&mut self, rate: Rate, now: ClockMs) {
        self.slices.retain(|slice| now < slice.last_at.after(rate.period_ms));
        if self.slices.is_empty() {
            *self = Self::default();
        }
    }

    /// Lets no job start until this cost fits, unless it fits now. Returns whether it fits.
    pub(super) fn admit(&mut self, rate: Rate, now: ClockMs, cost: u32) -> bool {
        self.expire(rate, now);
        let fits = cost.min(rate.amount) <= self.remaining(rate);
        if !fits {
            self.awaited_cost = cost;
        }
        fits
    }

    /// The cost that must fit before a job of this cost starts, and when it will; `None` if it fits now.
    pub(crate) fn wait_for(&self, rate: Rate, now: ClockMs, cost: u32) -> Option<(u32, ClockMs)> {
        let mut usage = self.clone();
        if usage.admit(rate, now, cost) {
            return None;
        }
        Some((usage.needed(rate), usage.full_until(rate)?))
    }

    /// Ends the wait for a job that didn't fit.
    pub(super) fn stop_awaiting(&mut self) {
        self.awaited_cost = 0;
    }

    /// Counts a start.
    pub(super) fn count(&mut self, rate: Rate, now: ClockMs, cost: u32, token: Token) {
        self.expire(rate, now);
        self.awaited_cost = 0;

        // After a change to a longer period, there may be many short slices.
        let is_at_limit = self.slices.len() as u64 > SLICES + 1;
        let slice_ms = rate.period_ms.div_ceil(SLICES);
        match self.slices.last_mut() {
            Some(last) if is_at_limit || now < last.first_at.after(slice_ms) => {
                last.last_at = now;
                last.cost += u64::from(cost);
            }
            _ => self.slices.push(Slice {
                first_at: now,
                last_at: now,
                cost: cost.into(),
                first_token: token,
            }),
        }
    }

    /// Takes back the cost of a grant that never started, if it is still counted.
    pub(super) fn refund(&mut self, cost: u32, token: Token) {
        if let Some(slice) = self.slices.iter_mut().rfind(|slice| slice.first_token <= token) {
            slice.cost = slice.cost.saturating_sub(cost.into());
        }
        self.slices.retain(|slice| slice.cost > 0);
    }
}

/// Parses the value of [`COST_TAG`].
fn parse_cost(text: &str) -> Option<u32> {
    text.parse().ok().filter(|cost| (1..=RATE_MAX).contains(cost))
}

impl State {
    /// What a start of this job counts towards the rates of its queue and its share.
    pub(crate) fn rate_cost_of(&self, job: &Job) -> u32 {
        let tag = job.tags().filter(|_| self.version >= Version::TENTH);
        tag.and_then(|tags| parse_cost(tags.get(COST_TAG)?)).unwrap_or(1)
    }

    /// Checks that a new job's cost can ever fit the rates of its queue and its share.
    #[inline]
    pub(crate) fn check_cost(
        &self,
        index: u32,
        job: &NewJob,
        conditions: Option<&Conditions>,
    ) -> Result<(), Rejection> {
        if job.tags.is_empty() || self.version < Version::TENTH {
            return Ok(());
        }
        let Some(text) = job.tags.get(COST_TAG) else { return Ok(()) };
        let invalid = |reason: String| {
            Err(Rejection::Invalid { index, field: "cost".into(), reason: reason.into() })
        };
        let Some(cost) = parse_cost(text) else {
            return invalid(format!("must be an integer from 1 to {RATE_MAX}"));
        };

        let record = self.queues.get(&job.queue);
        let has_share = conditions.is_some_and(|conditions| conditions.share.is_some());
        let limits = [
            ("rate", record.and_then(QueueRecord::rate).map(|rate| rate.amount)),
            (
                "share_rate",
                record.filter(|_| has_share).and_then(|record| record.share_limits.rate),
            ),
        ];
        for (name, limit) in limits {
            if let Some(limit) = limit.filter(|limit| cost > *limit) {
                let queue = &job.queue;
                return invalid(format!(
                    "is {cost}, but the `{name}` of queue {queue} is {limit}, so the job could never start"
                ));
            }
        }
        Ok(())
    }

    /// Whether the next job of a claim costs more than its share or its queue has left. That one is then closed until the job fits.
    #[inline]
    pub(crate) fn waits_for_rate(&mut self, number: JobNumber) -> bool {
        if self.indexes.limited_queues.on_grants.is_empty() && !self.indexes.ready.has_shares() {
            return false;
        }
        // An open queue or share has at least 1 left.
        let cost = self.rate_cost_of(&self.job_by_number(number));
        cost > 1 && !(self.share_admits(number, cost) && self.queue_admits(number, cost))
    }

    /// Returns the grant of an unstarted job to the rates of its queue and its share, unless it no longer counts there.
    pub(crate) fn refund_grant(&mut self, number: JobNumber, token: Token) {
        let job = self.job_by_number(number);
        let cost = self.rate_cost_of(&job);
        let queue = job.attributes.queue.clone();
        let share = job.share_in_queue();

        if self.indexes.limited_queues.on_grants.contains(&queue)
            && self.resize_queue(&queue, |record| record.refund_grant(cost, token))
        {
            self.effects.changes.push(Change::Opened { queue });
        }
        let change = share.and_then(|share| self.refund_share_grant(&share, cost, token));
        self.effects.changes.extend(change);
    }
}

#[cfg(test)]
mod tests;
