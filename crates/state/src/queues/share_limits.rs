//! The limits that a queue sets for each of its shares, and the pauses of shares (guarantees, S28).
//!
//! A share that must not be served is *closed*: [`crate::index::ready`] takes it out of the round-robin order, so that claims never
//! see its jobs.

mod limit_changes;
mod periods;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

pub use self::{limit_changes::ShareLimitChange, periods::PeriodUsage};
use crate::{
    CallEffect, Change, ClockMs, CommandReply, Job, LIMIT_MAX, Patch, PauseShare, QueueName,
    RATE_PERIOD_MS_MAX, RATE_PERIOD_MS_MIN, RateUsage, Rejection, ShareName, State, Version,
    WaitReason,
    jobs::{
        dispatch::KINDS_REPORTED_MAX,
        idempotency::{LeaseHolderCall, NewOrRepeatedCall},
    },
    model::job::AttemptFlags,
    queues::queue::check_range,
    read::weight::EstimateFootprint,
};

/// The longest pause that a worker may give a share or a queue, ms (24 h).
pub const PAUSE_MS_MAX: u64 = 86_400_000;
/// The longest pause that an operator may give a share or a queue, ms (100 years).
pub const PAUSE_BY_OPERATOR_MS_MAX: u64 = 36_525 * 86_400_000;

/// A share with its queue.
pub(crate) type Share = (QueueName, ShareName);

/// The limits that hold for each share of a queue separately. `None` means no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ShareLimits {
    /// The maximum number of leased jobs of a share.
    pub max_leased: Option<u64>,
    /// The most that the jobs of a share which start within a period may cost.
    pub rate: Option<u32>,
    /// The length of that period, ms; `None`: [`crate::RATE_PERIOD_MS_DEFAULT`].
    pub period_ms: Option<u64>,
}

/// A change of [`ShareLimits`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SetShareLimits {
    /// See [`ShareLimits::max_leased`]: 1 to [`LIMIT_MAX`]. Running jobs go on if it is lowered.
    pub max_leased: Patch<u64>,
    /// See [`ShareLimits::rate`]: 1 to [`crate::RATE_MAX`]. It applies to current periods, too.
    pub rate: Patch<u32>,
    /// See [`ShareLimits::period_ms`]: [`RATE_PERIOD_MS_MIN`] to [`RATE_PERIOD_MS_MAX`].
    pub period_ms: Patch<u64>,
}

/// The period and the pause of a share. The state keeps them until both are over, also if the share has no jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareTimes {
    /// The end of the period, and what is *left* of the rate in it. They decide whether the share is open.
    period: Option<(ClockMs, u32)>,
    paused_until: Option<ClockMs>,
    /// Since version 7, `period` is computed from this and the queue's limits. A snapshot stores it beside the times.
    #[serde(skip)]
    pub(crate) usage: Option<PeriodUsage>,
    /// Takes the place of `usage` since version 10.
    #[serde(skip)]
    pub(crate) rate_usage: RateUsage,
}

/// A share of which no job can start now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LimitedShare {
    /// The share's name.
    pub share: ShareName,
    /// The end of its pause, on the cluster clock.
    pub paused_until: Option<ClockMs>,
    /// The end of the period whose rate it has used up, on the cluster clock.
    pub rate_until: Option<ClockMs>,
    /// The limit of leased jobs, if it has reached it.
    pub max_leased: Option<u64>,
}

/// The leases and the next time of each share. Derived; rebuilt at load.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ShareLoads {
    /// The number of leased jobs, by queue and share. Never empty or 0.
    leased: BTreeMap<QueueName, BTreeMap<ShareName, u64>>,
    /// The number of shares in `leased`.
    len: usize,
    /// [`ShareTimes::next`] of each share.
    pub(crate) ends: BTreeSet<(ClockMs, Share)>,
}

impl SetShareLimits {
    pub(crate) fn check(&self, version: Version) -> Result<(), Rejection> {
        check_range("share_max_leased", self.max_leased, 1..=LIMIT_MAX)?;
        check_range("share_rate", self.rate, 1..=version.rate_max())?;
        let periods = RATE_PERIOD_MS_MIN..=RATE_PERIOD_MS_MAX;
        check_range("share_rate_period_ms", self.period_ms, periods)
    }

    pub(crate) fn apply(&self, limits: &mut ShareLimits) {
        self.max_leased.apply(&mut limits.max_leased);
        self.rate.apply(&mut limits.rate);
        self.period_ms.apply(&mut limits.period_ms);
    }
}

impl ShareTimes {
    /// The end of the period or of the pause, whichever comes first.
    pub(crate) fn next(&self) -> Option<ClockMs> {
        self.period.map(|period| period.0).into_iter().chain(self.paused_until).min()
    }

    /// The end of a period that has no grants left. It stays full until an entry applies its end.
    fn full_until(&self) -> Option<ClockMs> {
        self.period.filter(|period| period.1 == 0).map(|period| period.0)
    }
}

impl ShareLoads {
    /// Counts a lease that begins.
    #[inline]
    pub(crate) fn take(&mut self, job: &Job) {
        let Some(share) = job.share() else { return };
        let shares = self.leased.entry(job.attributes.queue.clone()).or_default();
        let leased = shares.entry(share.clone()).or_default();
        self.len += usize::from(*leased == 0);
        *leased += 1;
    }

    /// Counts a lease that ends.
    #[inline]
    pub(crate) fn free(&mut self, job: &Job) {
        let (Some(share), queue) = (job.share(), &job.attributes.queue) else { return };
        let Some(shares) = self.leased.get_mut(queue) else { return };
        match shares.get_mut(share) {
            Some(leased) if *leased > 1 => *leased -= 1,
            _ => self.len -= usize::from(shares.remove(share).is_some()),
        }
        if shares.is_empty() {
            self.leased.remove(queue);
        }
    }

    /// The numbers of queues and of shares with leased jobs.
    pub(crate) fn lens(&self) -> (usize, usize) {
        (self.leased.len(), self.len)
    }

    /// The shares of a queue that have leased jobs.
    fn busy_in(&self, queue: &QueueName) -> impl Iterator<Item = Share> {
        let shares = self.leased.get(queue).into_iter().flat_map(BTreeMap::keys);
        shares.map(move |share| (queue.clone(), share.clone()))
    }

    /// The first of these shares after this name.
    fn busy_after(&self, queue: &QueueName, after: Option<&ShareName>) -> Option<ShareName> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut later = self.leased.get(queue)?.range::<ShareName, _>((start, Bound::Unbounded));
        later.next().map(|(name, _)| name.clone())
    }

    fn leased_of(&self, (queue, share): &Share) -> u64 {
        self.leased.get(queue).and_then(|shares| shares.get(share)).copied().unwrap_or(0)
    }

    /// The share's limit of leased jobs, if it has reached it.
    fn reached_limit(&self, state: &State, share: &Share) -> Option<u64> {
        state.max_leased_of(share).filter(|limit| self.leased_of(share) >= *limit)
    }

    fn is_open(&self, state: &State, share: &Share) -> bool {
        let waits = |times: &ShareTimes| times.paused_until.or(times.full_until()).is_some();
        self.reached_limit(state, share).is_none()
            && !state.share_times.get(share).is_some_and(waits)
    }

    /// All shares that must not be served.
    pub(crate) fn closed(&self, state: &State) -> Vec<Share> {
        let busy = self.leased.keys().flat_map(|queue| self.busy_in(queue));
        let known = busy.chain(state.share_times.keys().cloned());
        known.filter(|share| !self.is_open(state, share)).collect()
    }
}

impl Job {
    pub(crate) fn share_in_queue(&self) -> Option<Share> {
        let share = self.share()?.clone();
        Some((self.attributes.queue.clone(), share))
    }
}

impl State {
    /// Pauses the share of a job for the worker that holds the job.
    pub(crate) fn pause_share_of_job(
        &mut self,
        pause: &PauseShare,
    ) -> Result<CommandReply, Rejection> {
        check_range("pause_share_ms", Patch::Set(pause.ms), 1..=PAUSE_MS_MAX)?;
        if let NewOrRepeatedCall::New(number) =
            self.check_lease_call(&pause.lease, LeaseHolderCall::Other)?
        {
            if self.version >= Version::SEVENTH {
                self.job_mut(number).flag_last_attempt(AttemptFlags::PAUSED_SHARE);
            }
            if let Some(share) = self.job_by_number(number).share_in_queue() {
                self.pause_for(&share, pause.ms);
            }
        }
        Ok(CommandReply::SharePaused)
    }

    /// Pauses a share of an existing queue. With 0 ms, ends its pause and its period.
    pub(crate) fn pause_share(
        &mut self,
        share: &Share,
        ms: u64,
    ) -> Result<CommandReply, Rejection> {
        check_range("for_ms", Patch::Set(ms), 0..=PAUSE_BY_OPERATOR_MS_MAX)?;
        self.existing_queue(&share.0)?;
        if ms > 0 {
            self.pause_for(share, ms);
        } else if self.share_times.contains_key(share) {
            self.rev.0 += 1;
            let change = self.set_share_times(share, ShareTimes::default());
            self.effects.changes.extend(change);
        }
        Ok(CommandReply::QueueSet { effect: CallEffect::First, is_new: false })
    }

    /// Of two pauses, the later end holds. Only a later end raises the revision.
    fn pause_for(&mut self, share: &Share, ms: u64) {
        let (times, paused_until) = (self.times_of(share), Some(self.clock.after(ms)));
        if paused_until > times.paused_until {
            self.rev.0 += 1;
            self.set_share_times(share, ShareTimes { paused_until, ..times });
        }
    }

    /// The shares of a queue that are paused or at a limit, by name, after the share `after`.
    pub fn limited_shares(
        &self,
        queue: &QueueName,
        after: Option<&ShareName>,
    ) -> impl Iterator<Item = LimitedShare> {
        let closed = self.indexes.ready.closed_shares_from(shares_after(queue, after));
        closed.take_while(move |share| share.0 == *queue).map(|share| {
            let times = self.times_of(share);
            LimitedShare {
                share: share.1.clone(),
                paused_until: times.paused_until,
                rate_until: times.full_until(),
                max_leased: self.indexes.share_loads.reached_limit(self, share),
            }
        })
    }

    /// Whether a share of this queue may be paused. Checks at most `limit` shares.
    pub(crate) fn may_have_paused_share(&self, queue: &QueueName, limit: usize) -> bool {
        let shares = self.share_times.range((shares_after(queue, None), Bound::Unbounded));
        let mut of_queue = shares.take_while(|(share, _)| share.0 == *queue).enumerate();
        of_queue.any(|(checked, (_, times))| checked >= limit || times.paused_until.is_some())
    }

    /// The time per start of the job's strictest rate limit, ms, if it can delay ready jobs that the same workers can run.
    /// After a failed attempt, all ready jobs under the limit count. They might not detect the end of an outage, but an outage uses
    /// no attempts.
    pub(crate) fn backlog_interval_ms(&self, job: &Job) -> Option<u64> {
        let queue = &job.attributes.queue;
        let (ready, has_failed) = (&self.indexes.ready, job.attempts_used > 1);
        let in_share = ready.has_job_like(job, KINDS_REPORTED_MAX)
            || has_failed
                && job
                    .share_in_queue()
                    .is_some_and(|entry| ready.heads_of_share(&entry).next().is_some());
        let mut behind = ready.heads_behind(job, KINDS_REPORTED_MAX);
        let in_queue = in_share
            || has_failed && ready.head_of(queue).is_some()
            || behind
                .any(|share_key| ready.has_open_share(&self.job_by_number(share_key.number())));
        let rates = [
            self.queues.get(queue)?.rate().filter(|_| in_queue),
            job.share_in_queue().and_then(|share| self.rate_of(&share)).filter(|_| in_share),
        ];
        let cost = self.rate_cost_of(job);
        let intervals = rates.into_iter().flatten().filter_map(|rate| {
            let counted = u64::from(cost.min(rate.amount));
            (rate.period_ms * counted).checked_div(rate.amount.into())
        });
        intervals.max()
    }

    /// Whether the job's queue or share is paused.
    pub(crate) fn is_paused(&self, job: &Job) -> bool {
        self.queues[&job.attributes.queue].is_paused()
            || job
                .share_in_queue()
                .is_some_and(|share| self.times_of(&share).paused_until.is_some())
    }

    /// Reacts to a lease of a share that began or ended. Each freed slot is announced, even if others are free too, because a
    /// claim that was woken before may take only one job.
    pub(crate) fn on_share_leased(&mut self, share: &Share, is_freed: bool) {
        if self.max_leased_of(share).is_none() {
            return;
        }
        self.open_or_close_share(share);
        let ready = &self.indexes.ready;
        if !is_freed || !ready.is_share_open(share) {
            return;
        }
        let heads: Vec<_> = ready.heads_of_share(share).take(KINDS_REPORTED_MAX + 1).collect();
        if heads.len() > KINDS_REPORTED_MAX {
            self.effects.changes.push(Change::Opened { queue: share.0.clone() });
        } else {
            for head in heads {
                let change = self.indexes.change_of(&self.job_by_number(head.number()));
                self.effects.changes.extend(change);
            }
        }
    }

    /// The next end of a period or a pause.
    pub(crate) fn next_share_time(&self) -> Option<ClockMs> {
        self.indexes.share_loads.ends.first().map(|first| first.0)
    }

    /// Ends what is over of the first share's period and pause. `false` if nothing is over.
    pub(crate) fn end_share_time(&mut self) -> bool {
        let (first, clock) = (self.indexes.share_loads.ends.first(), self.clock);
        let Some((_, share)) = first.filter(|first| first.0 <= clock).cloned() else {
            return false;
        };
        let mut left = self.current_times(&share);
        left.period.take_if(|period| period.0 <= clock);
        left.paused_until.take_if(|until| *until <= clock);
        let change = self.set_share_times(&share, left);
        self.effects.changes.extend(change);
        true
    }

    /// How many jobs of a share its limits allow to start now. `None` if it is paused.
    pub(crate) fn starts_left(&self, share: &Share) -> Option<u64> {
        let (limits, times) = (self.share_limits_of(&share.0), self.current_times(share));
        let leased = self.indexes.share_loads.leased_of(share);
        let slots = limits.max_leased.map_or(u64::MAX, |limit| limit.saturating_sub(leased));
        let starts = times.period.map(|(_, left)| left).or(limits.rate);
        times
            .paused_until
            .is_none()
            .then(|| starts.map_or(slots, |starts| slots.min(starts.into())))
    }

    /// The reasons why no job of this job's share can start.
    pub(crate) fn limits_of_share(&self, job: &Job) -> Vec<WaitReason> {
        let Some(key) = job.share_in_queue() else { return Vec::new() };
        let (times, share) = (self.times_of(&key), || key.1.clone());
        let limit = self.indexes.share_loads.reached_limit(self, &key);
        let obstacles = [
            times.paused_until.map(|until| WaitReason::SharePaused { share: share(), until }),
            limit.map(|limit| WaitReason::ShareLeases { share: share(), limit }),
            times.full_until().map(|until| WaitReason::ShareRate {
                share: share(),
                needed: self.rate_of(&key).map_or(1, |rate| times.rate_usage.needed(rate)),
                until,
            }),
        ];
        obstacles.into_iter().flatten().collect()
    }

    /// Stores the times of a share, without opening or closing it. Returns those that it had.
    pub(crate) fn store_share_times(
        &mut self,
        share: &Share,
        times: ShareTimes,
    ) -> Option<ShareTimes> {
        let next = times.next();
        let size = (share, &times).weigh();
        let before = match next {
            Some(_) => self.share_times.insert(share.clone(), times),
            None => self.share_times.remove(share),
        };

        if let Some(before) = &before
            && let Some(at) = before.next()
        {
            self.indexes.share_loads.ends.remove(&(at, share.clone()));
            self.indexes.size -= (share, before).weigh();
        }
        if let Some(at) = next {
            self.indexes.share_loads.ends.insert((at, share.clone()));
            self.indexes.size += size;
        }
        before
    }

    /// Returns the change to report if ready jobs have just become available.
    fn set_share_times(&mut self, share: &Share, times: ShareTimes) -> Option<Change> {
        self.store_share_times(share, times);
        self.open_or_close_share(share).then(|| Change::Opened { queue: share.0.clone() })
    }

    /// Opens or closes a share according to its limits and times. Returns whether its ready jobs have just become available.
    fn open_or_close_share(&mut self, share: &Share) -> bool {
        let is_open = self.indexes.share_loads.is_open(self, share);
        let ready = &mut self.indexes.ready;
        if !ready.set_share_open(share, is_open) {
            return false;
        }
        if is_open {
            return ready.heads_of_share(share).next().is_some();
        }
        // A reserved worker gets its job without a look at the round-robin order.
        let reserved = ready.reservations.job_in(&share.0).and_then(|job| self.jobs.get(job));
        if reserved.is_some_and(|job| job.share() == Some(&share.1)) {
            ready.reservations.release_worker(&share.0);
        }
        false
    }

    fn times_of(&self, share: &Share) -> ShareTimes {
        self.share_times.get(share).cloned().unwrap_or_default()
    }

    fn share_limits_of(&self, queue: &QueueName) -> ShareLimits {
        self.queues.get(queue).map(|record| record.share_limits).unwrap_or_default()
    }
}

/// The start of a queue's shares after this one, in a map of all shares.
fn shares_after(queue: &QueueName, after: Option<&ShareName>) -> Bound<Share> {
    Bound::Excluded((queue.clone(), after.cloned().unwrap_or_else(|| ShareName(Arc::default()))))
}

#[cfg(test)]
mod tests;
