//! The limits and the pauses of each share, as version 6 of the log has them.

use std::collections::{BTreeMap, BTreeSet};

use state::{
    AttemptEnd, CallEffect, Change, ClockMs, CommandReply, LimitedShare, Patch, PauseShare,
    QueueName, Rejection, ShareLimits, ShareName, WaitReason,
};

use super::{Job, Model, Rule, leased, queues::in_range, rates::Period};

/// A share with its queue.
pub(super) type Share = (QueueName, ShareName);

pub(super) const DAY_MS: u64 = 86_400_000;

impl Job {
    pub(super) fn share(&self) -> Option<Share> {
        self.held_to.share.clone().map(|share| (self.new.queue.clone(), share))
    }

    fn is_of(&self, (queue, share): &Share) -> bool {
        self.new.queue == *queue && self.held_to.share.as_ref() == Some(share)
    }
}

impl Model {
    pub(super) fn share_limits(&self, queue: &QueueName) -> ShareLimits {
        self.record(queue).map(|queue| queue.share_limits).unwrap_or_default()
    }

    /// A purged job keeps its slot until it is cleared.
    pub(super) fn leases_of(&self, share: &Share) -> u64 {
        self.jobs.iter().filter(|job| job.is_of(share) && leased(job.phase)).count() as u64
    }

    fn reached_limit(&self, share: &Share) -> Option<u64> {
        let limit = self.limit_of(share);
        limit.filter(|limit| self.leases_of(share) >= *limit && !self.ignores(Rule::ShareLeases))
    }

    fn spent_until(&self, share: &Share) -> Option<u64> {
        self.periods.get(share).filter(|period| period.is_spent()).map(|period| period.ends_at)
    }

    pub(super) fn is_share_open(&self, share: &Share) -> bool {
        !self.pauses.contains_key(share)
            && self.spent_until(share).is_none()
            && self.reached_limit(share).is_none()
    }

    /// Whether the job's share lets it start. Jobs without a share have no limits.
    pub(super) fn has_open_share(&self, at: usize) -> bool {
        self.jobs[at].share().is_none_or(|share| self.is_share_open(&share))
    }

    /// The reasons why the job's share doesn't let it start.
    pub(super) fn obstacles_of_share(&self, at: usize) -> Vec<WaitReason> {
        let Some(key) = self.jobs[at].share() else { return Vec::new() };
        let share = || key.1.clone();
        let pause = self.pauses.get(&key).copied().map(ClockMs);
        let period = self.spent_until(&key).map(ClockMs);
        let counted = self.periods.get(&key).zip(self.share_rate(&key));
        let needed = counted.map_or(1, |(period, rate)| period.window.needed(rate));
        let obstacles = [
            pause.map(|until| WaitReason::SharePaused { share: share(), until }),
            self.reached_limit(&key).map(|limit| WaitReason::ShareLeases { share: share(), limit }),
            period.map(|until| WaitReason::ShareRate { share: share(), needed, until }),
        ];
        obstacles.into_iter().flatten().collect()
    }

    pub(super) fn ready_of(&self, share: &Share) -> Vec<usize> {
        (0..self.jobs.len())
            .filter(|at| self.jobs[*at].is_of(share) && self.is_ready(*at))
            .collect()
    }

    /// The ready jobs of a queue whose shares are closed.
    pub(super) fn held_back_in(&self, queue: &QueueName) -> Vec<usize> {
        let of_queue = (0..self.jobs.len()).filter(|at| self.jobs[*at].new.queue == *queue);
        of_queue.filter(|at| !self.has_open_share(*at) && self.is_ready(*at)).collect()
    }

    /// The shares of a queue that can't start a job, by name.
    pub(crate) fn limited_shares(&self, queue: &QueueName) -> Vec<LimitedShare> {
        let with_leases = self.jobs.iter().filter(|job| leased(job.phase)).filter_map(Job::share);
        let all = self.periods.keys().chain(self.pauses.keys()).cloned().chain(with_leases);
        let is_listed = |entry: &Share| {
            entry.0 == *queue && !self.is_share_open(entry) && !self.ignores(Rule::LimitedShares)
        };
        let view = |share: Share| LimitedShare {
            paused_until: self.pauses.get(&share).copied().map(ClockMs),
            rate_until: self.spent_until(&share).map(ClockMs),
            max_leased: self.reached_limit(&share),
            share: share.1,
        };
        all.filter(is_listed).collect::<BTreeSet<_>>().into_iter().map(view).collect()
    }

    /// The job's lease has ended. If its share has a free slot, one claim is woken for each kind of the share's ready jobs.
    pub(super) fn free_place_of(&mut self, at: usize, was_purged: bool) {
        let Some(share) = self.jobs[at].share() else { return };
        self.encounter_if(self.spent_until(&share).is_some(), "the rate gets nothing back");
        let Some(limit) = self.limit_of(&share) else { return };
        if !self.is_share_open(&share) {
            return;
        }
        let kind_of = |at: usize| {
            let job = &self.jobs[at];
            (100 - job.new.priority, job.needs(), job.new.work_type.clone())
        };
        let kinds: BTreeMap<_, usize> =
            self.ready_of(&share).into_iter().map(|at| (kind_of(at), at)).collect();
        let end = self.jobs[at].attempts.last().and_then(|attempt| attempt.end.as_ref());
        let what = match end.unwrap().how {
            _ if was_purged => "share's place freed by clearing a purged job",
            AttemptEnd::Completed => "share's place freed by complete",
            AttemptEnd::Failed => "share's place freed by fail",
            AttemptEnd::Released => "share's place freed by release",
            AttemptEnd::Cancelled => "share's place freed by cancel",
            AttemptEnd::Expired => "share's place freed by a lost lease",
            AttemptEnd::WorkerDown => "share's place freed by a worker that is down",
        };
        let was_open = self.leases_of(&share) + 1 < limit;
        self.encounter_all(&[
            (true, what),
            (was_open && !kinds.is_empty(), "place of an open share announced"),
            (kinds.len() > 1, "place announced for several kinds of jobs"),
        ]);
        for at in kinds.into_values() {
            self.say_ready(at);
        }
    }

    pub(super) fn pause_share_of_job(
        &mut self,
        pause: &PauseShare,
    ) -> Result<CommandReply, Rejection> {
        in_range("pause_share_ms", Patch::Set(pause.ms), 1, DAY_MS)?;
        let held = self.held_now(&pause.lease);
        if let Ok(at) = held
            && self.follows(Rule::DelaysAreProtected)
        {
            self.jobs[at].attempts.last_mut().unwrap().has_paused_share = true;
        }
        let share = self.position_of(&pause.lease.job).and_then(|at| self.jobs[at].share());
        match share {
            Some(share) if held.is_ok() || self.ignores(Rule::PauseNeedsToken) => {
                self.encounter("share paused by a worker");
                self.pause_for(share, pause.ms);
            }
            Some(_) => self.encounter("pause with a token that doesn't hold the job"),
            None => self.encounter_if(held.is_ok(), "pause for a job without a share"),
        }
        held.map(|_| CommandReply::SharePaused)
    }

    pub(super) fn pause_share(&mut self, share: Share, ms: u64) -> Result<CommandReply, Rejection> {
        in_range("for_ms", Patch::Set(ms), 0, 36_525 * DAY_MS)?;
        self.existing(&share.0)?;
        if ms > 0 {
            self.encounter("share paused by an operator");
            self.pause_for(share, ms);
        } else {
            let (has_pause, has_period) =
                (self.pauses.contains_key(&share), self.periods.contains_key(&share));
            self.encounter_if(has_pause, "resume ends a pause");
            self.encounter_if(has_period, "resume ends a period");
            self.rev += u64::from(has_pause || has_period);
            self.set_times(&share, None, None);
        }
        Ok(CommandReply::QueueSet { effect: CallEffect::First, is_new: false })
    }

    /// Of two pauses, the later end holds.
    fn pause_for(&mut self, share: Share, ms: u64) {
        let (before, until) = (self.pauses.get(&share).copied(), self.clock + ms);
        if before.is_some_and(|before| before >= until) {
            return self.encounter("second pause ends earlier");
        }
        self.encounter_if(before.is_some(), "second pause ends later");
        self.rev += 1;
        self.pauses.insert(share, until);
        self.review_reservations();
    }

    pub(super) fn set_times(&mut self, share: &Share, period: Option<Period>, pause: Option<u64>) {
        let was_open = self.is_share_open(share);
        self.periods.remove(share);
        self.periods.extend(period.map(|period| (share.clone(), period)));
        self.pauses.remove(share);
        self.pauses.extend(pause.map(|pause| (share.clone(), pause)));
        self.review_reservations();
        if !was_open && self.is_share_open(share) && !self.ready_of(share).is_empty() {
            self.encounter("end of a period or pause announced");
            self.changes.push(Change::Opened { queue: share.0.clone() });
        }
    }

    /// The first end of a period or a pause, and its share.
    pub(super) fn next_share_time(&self) -> Option<(u64, &Share)> {
        let periods = self.periods.iter().map(|(share, period)| (period.ends_at, share));
        periods.chain(self.pauses.iter().map(|(share, until)| (*until, share))).min()
    }

    pub(super) fn one_share_time_over(&mut self) -> bool {
        let over = self.next_share_time().filter(|next| next.0 <= self.clock);
        let Some(share) = over.map(|over| over.1.clone()) else { return false };
        let pause = self.pauses.get(&share).copied().filter(|until| *until > self.clock);
        self.set_times(&share, self.current_period(&share), pause);
        true
    }

    /// A job is about to be added to this share, whose period has outlived its jobs.
    pub(super) fn meet_empty_share(&mut self, share: &Share) {
        let is_empty = || !self.jobs.iter().any(|job| job.is_of(share) && job.is_unfinished());
        if self.spent_until(share).is_some() && is_empty() {
            self.encounter("job for an empty share whose rate is spent");
            if self.ignores(Rule::PeriodOutlivesJobs) {
                self.periods.remove(share);
            }
        }
    }

    /// Notes a case if a share of this queue has a period or a pause.
    pub(super) fn record_share_times_in(&mut self, queue: &QueueName, what: &'static str) {
        let has_times =
            self.periods.keys().chain(self.pauses.keys()).any(|entry| entry.0 == *queue);
        self.encounter_if(has_times, what);
    }

    /// Notes a case if this job waits only for its share.
    pub(super) fn record_if_held_back(&mut self, at: usize, what: &'static str) {
        self.encounter_if(!self.has_open_share(at) && self.is_ready(at), what);
    }

    /// The limits of a queue's shares have been set.
    pub(super) fn record_share_limits_of(&mut self, queue: &QueueName, before: ShareLimits) {
        let ShareLimits { rate, period_ms, .. } = self.share_limits(queue);
        if self.version >= 7 && (rate, period_ms) != (before.rate, before.period_ms) {
            self.begin_rate_change(queue);
        }
        let limit = self.share_limits(queue).max_leased;
        let Some(limit) = limit.filter(|_| limit != before.max_leased) else { return };
        let mut shares = self.jobs.iter().filter_map(Job::share).filter(|entry| entry.0 == *queue);
        let is_exceeded = shares.any(|share| self.leases_of(&share) > limit);
        self.encounter_if(is_exceeded, "limit lowered below a share's leases");
    }

    /// A job is about to be granted, while other jobs of its queue may wait for their shares.
    pub(super) fn record_shares_passed_by(&mut self, granted: usize) {
        for at in self.held_back_in(&self.jobs[granted].new.queue) {
            let (job, share) = (&self.jobs[at], self.jobs[at].share().unwrap());
            let is_full = self.reached_limit(&share).is_some();
            let running = || self.jobs.iter().filter(|job| job.is_of(&share) && leased(job.phase));
            let has_other_type = running().all(|other| other.new.work_type != job.new.work_type);
            let has_other_priority = running().all(|other| other.new.priority != job.new.priority);
            self.encounter_all(&[
                (is_full, "granted past a share at its limit"),
                (is_full && has_other_type, "share's limit holds over types"),
                (is_full && has_other_priority, "share's limit holds over priorities"),
                (self.spent_until(&share).is_some(), "granted past a share at its rate"),
                (self.pauses.contains_key(&share), "granted past a paused share"),
            ]);
        }
    }
}
