//! What queues are held to.

use std::collections::{BTreeMap, BTreeSet};

use state::{
    CallEffect, Change, CommandReply, ConfigureQueue, Patch, Placement, QueueName,
    QueuePrecondition, QueueSettings, Rejection, RetryPolicy, ShareLimits, WorkType,
};

use super::{Job, Model, Rule, invalid, throttles::Throttle, windows::Window};

pub(crate) struct Queue {
    pub(crate) name: QueueName,
    /// Else it was deleted, and some jobs of it are left.
    pub(crate) exists: bool,
    pub(crate) settings: QueueSettings,
    /// Before version 10: (when it ends, how many grants it has seen)
    pub(crate) window: Option<(u64, u32)>,
    /// The first token of that second, from version 7 on.
    pub(super) window_from: Option<u64>,
    pub(super) throttle: Throttle,
    pub(crate) placement: Placement,
    pub(crate) share_limits: ShareLimits,
    pub(crate) retry_policy: RetryPolicy,
    pub(crate) notes: BTreeMap<String, String>,
    /// Whether only a pause has asked for it so far.
    pub(super) is_provisional: bool,
}

const COUNT_MAX: u64 = (1 << 53) - 1;

impl Queue {
    /// Until when its rate lets nothing start.
    pub(super) fn full_until(&self) -> Option<u64> {
        let rate = self.rate()?;
        match self.window {
            Some((ends_at, granted)) => (granted >= rate.amount).then_some(ends_at),
            None => self.throttle.window.full_until(rate),
        }
    }
}

impl Model {
    /// Its record, whether it exists or not.
    pub(super) fn record(&self, name: &QueueName) -> Option<&Queue> {
        self.queues.iter().find(|queue| queue.name == *name)
    }

    pub(super) fn record_mut(&mut self, name: &QueueName) -> &mut Queue {
        self.queues.iter_mut().find(|queue| queue.name == *name).unwrap()
    }

    pub(super) fn existing(&self, name: &QueueName) -> Result<&Queue, Rejection> {
        let record = self.record(name).filter(|queue| queue.exists);
        record.ok_or_else(|| Rejection::QueueNotFound { queue: name.clone() })
    }

    pub(super) fn settings(&self, name: &QueueName) -> QueueSettings {
        self.record(name).map(|queue| queue.settings.clone()).unwrap_or_default()
    }

    /// Makes or revives it if need be, and says whether.
    pub(super) fn ensure(&mut self, name: &QueueName) -> bool {
        if self.existing(name).is_ok() {
            let was_provisional = std::mem::take(&mut self.record_mut(name).is_provisional);
            let stays_public = was_provisional && !self.is_private(name);
            self.encounter_if(stays_public, "provisional queue stays public");
            return false;
        }
        self.queues.retain(|queue| queue.name != *name);
        self.queues.push(Queue {
            name: name.clone(),
            exists: true,
            settings: QueueSettings::default(),
            window: None,
            window_from: None,
            throttle: Throttle::default(),
            placement: Placement::default(),
            share_limits: ShareLimits::default(),
            retry_policy: RetryPolicy::default(),
            notes: BTreeMap::new(),
            is_provisional: false,
        });
        true
    }

    /// The same for a private queue. A provisional queue counts as new.
    pub(super) fn ensure_private(&mut self, name: &QueueName) -> bool {
        let is_provisional = self.is_provisional(name);
        if !is_provisional && !self.ensure(name) {
            return false;
        }
        self.encounter_if(is_provisional, "provisional queue becomes private");
        let queue = self.record_mut(name);
        (queue.placement.is_private, queue.is_provisional) = (true, false);
        true
    }

    pub(super) fn is_provisional(&self, name: &QueueName) -> bool {
        self.existing(name).is_ok_and(|queue| queue.is_provisional)
    }

    pub(super) fn create_provisional(&mut self, name: &QueueName) -> CommandReply {
        let is_new = self.existing(name).is_err();
        if is_new {
            self.encounter("provisional queue created");
            self.ensure(name);
            self.record_mut(name).is_provisional = self.follows_8(Rule::FirstAddDecides);
            self.rev += 1;
        }
        CommandReply::QueueSet { effect: CallEffect::First, is_new }
    }

    pub(super) fn unfinished_in(&self, name: &QueueName) -> impl Iterator<Item = &Job> {
        self.jobs.iter().filter(move |job| job.new.queue == *name && job.is_unfinished())
    }

    pub(super) fn bytes_in(&self, name: &QueueName) -> u64 {
        self.unfinished_in(name).map(|job| job.new.payload.bytes.len() as u64).sum()
    }

    /// Whether a payload would fit if the queue were empty.
    pub(super) fn fits(&self, name: &QueueName, index: usize, bytes: u64) -> Result<(), Rejection> {
        let limit = self.settings(name).max_bytes.filter(|limit| bytes > *limit);
        limit.filter(|_| self.follows_9(Rule::OversizedJobsAreInvalid)).map_or(Ok(()), |limit| {
            let reason =
                format!("is {bytes} bytes, but the `max_bytes` of queue {name} is {limit}");
            Err(invalid(index, "payload", &reason))
        })
    }

    /// Whether so much more may wait in it.
    pub(super) fn check_headroom(
        &self,
        name: &QueueName,
        jobs: u64,
        bytes: u64,
    ) -> Result<(), Rejection> {
        let jobs = self.unfinished_in(name).count() as u64 + jobs;
        match self.settings(name).max_jobs {
            Some(limit) if jobs > limit => Err(full(name, limit, "unfinished jobs")),
            _ => self.room_for_bytes(name, bytes),
        }
    }

    /// The same with limits that are raised by this function of a limit and the size of a page.
    pub(super) fn raised_room(
        &self,
        name: &QueueName,
        (jobs, bytes): (u64, u64),
        raise: impl Fn(u64, u64) -> u64,
    ) -> Result<(), Rejection> {
        let (settings, count) = (self.settings(name), self.unfinished_in(name).count() as u64);
        let exceeded =
            |limit: Option<u64>, page, number| limit.filter(|at| number > raise(*at, page));
        if let Some(limit) = exceeded(settings.max_jobs, 1000, count + jobs) {
            return Err(full(name, limit, "unfinished jobs"));
        }
        let limit = exceeded(settings.max_bytes, 4 << 20, self.bytes_in(name) + bytes);
        limit.map_or(Ok(()), |limit| Err(full(name, limit, "payload bytes of unfinished jobs")))
    }

    pub(super) fn room_for_bytes(&self, name: &QueueName, bytes: u64) -> Result<(), Rejection> {
        match self.settings(name).max_bytes {
            Some(limit) if self.bytes_in(name) + bytes > limit => {
                Err(full(name, limit, "payload bytes of unfinished jobs"))
            }
            _ => Ok(()),
        }
    }

    /// Whether claims may be granted its jobs now.
    pub(super) fn is_open(&self, name: &QueueName) -> bool {
        let Some(queue) = self.record(name) else { return true };
        let leased = self.jobs.iter().filter(|job| job.new.queue == *name && job.is_leased());
        !queue.is_paused()
            && queue.settings.max_leased.is_none_or(|limit| (leased.count() as u64) < limit)
            && queue.full_until().is_none()
            && !self.awaits_lower_limit(name)
    }

    pub(super) fn count_grant(&mut self, at: usize) {
        if self.version >= 10 {
            return self.count_in_queue(at);
        }
        let name = &self.jobs[at].new.queue.clone();
        let (clock, token) = (self.clock, (self.version >= 7).then_some(self.rev));
        let queue = self.record_mut(name);
        if queue.settings.rate_per_second.is_some() {
            queue.window = Some(match queue.window {
                Some((ends_at, granted)) if clock < ends_at => (ends_at, granted + 1),
                _ => {
                    queue.window_from = token;
                    (clock + 1000, 1)
                }
            });
        }
        self.review_reservations();
    }

    /// Only the second that counted a grant gets it back.
    pub(super) fn refund_queue(&mut self, at: usize, token: u64) {
        if self.version >= 10 {
            return self.refund_in_queue(at, token);
        }
        let name = &self.jobs[at].new.queue.clone();
        let queue = self.record(name).unwrap();
        let Some((ends_at, granted)) = queue.window else { return };
        if queue.window_from.is_some_and(|first| first <= token)
            && self.follows(Rule::QueuesAreRefunded)
        {
            self.encounter("queue's rate refunded");
            self.alter(name, |queue| {
                queue.window = (granted > 1).then_some((ends_at, granted - 1));
            });
        }
    }

    /// Of the full ones and the timed pauses: (when it ends, whose)
    pub(super) fn next_window_over(&self) -> Option<(u64, QueueName)> {
        let first_end = |queue: &Queue| {
            let ends = queue.full_until().into_iter().chain(queue.throttle.paused_until);
            Some((ends.min()?, queue.name.clone()))
        };
        self.queues.iter().filter_map(first_end).min()
    }

    pub(super) fn one_window_over(&mut self) -> bool {
        let Some((ends_at, queue)) = self.next_window_over() else { return false };
        if ends_at > self.clock {
            return false;
        }
        let now = self.clock;
        self.alter(&queue, |queue| {
            queue.window = None;
            queue.pass_time(now);
        });
        true
    }

    /// Kinds of the ready jobs of a queue.
    pub(super) fn lanes(&self, name: &QueueName) -> BTreeSet<WorkType> {
        let locations = (0..self.jobs.len()).filter(|at| self.jobs[*at].new.queue == *name);
        let ready = locations.filter(|at| self.is_ready(*at));
        ready.map(|at| self.jobs[at].new.work_type.clone()).collect()
    }

    pub(super) fn say_lanes_ready(&mut self, queue: &QueueName) {
        let is_ready_there = |at: &usize| self.jobs[*at].new.queue == *queue && self.is_ready(*at);
        let mut ready = (0..self.jobs.len()).filter(is_ready_there);
        let is_for_some = |at: usize| {
            let job = &self.jobs[at];
            !job.needs().is_empty() || job.held_to.share.is_some()
        };
        if !self.lanes(queue).is_empty() && (self.is_private(queue) || ready.any(is_for_some)) {
            return self.changes.push(Change::Opened { queue: queue.clone() });
        }
        for work_type in self.lanes(queue) {
            self.changes.push(Change::Ready { queue: queue.clone(), work_type });
        }
    }

    pub(super) fn alter(&mut self, name: &QueueName, edit: impl FnOnce(&mut Queue)) {
        let (was_open, held_back) = (self.is_open(name), self.held_back_in(name));
        let had_limit = self.share_limits(name).max_leased;
        edit(self.record_mut(name));
        self.begin_limit_change(name, had_limit);
        let opens_share = held_back.into_iter().any(|at| self.has_open_share(at));
        self.encounter_if(opens_share, "raised limit opens a share");
        if (!was_open || opens_share) && self.is_open(name) && !self.lanes(name).is_empty() {
            self.changes.push(Change::Opened { queue: name.clone() });
        }
        self.review_reservations();
    }

    fn notes_after(
        &self,
        configure: &ConfigureQueue,
    ) -> Result<BTreeMap<String, String>, Rejection> {
        let mut notes =
            self.record(&configure.set.queue).map(|queue| queue.notes.clone()).unwrap_or_default();
        for (key, text) in &configure.notes {
            notes.remove(key);
            notes.extend(text.clone().map(|text| (key.clone(), text)));
        }
        if notes.iter().map(|(key, text)| key.len() + text.len()).sum::<usize>() > 32_768 {
            return Err(invalid(0, "notes", "must be at most 100, with 32768 bytes in all"));
        }
        Ok(notes)
    }

    fn check_ranges(
        &self,
        configure: &ConfigureQueue,
        period_ms: Option<u64>,
    ) -> Result<(), Rejection> {
        let ConfigureQueue { set, placement, shares, .. } = configure;
        in_range("max_jobs", set.max_jobs, 1, COUNT_MAX)?;
        in_range("max_bytes", set.max_bytes, 1, COUNT_MAX)?;
        in_range("default_lease_ms", set.default_lease_ms, 100, 43_200_000)?;
        in_range("max_attempts", set.max_attempts, 1, 1000)?;
        in_range("max_leased", set.max_leased, 1, COUNT_MAX)?;
        in_range("rate_per_second", set.rate_per_second, 1, self.rate_max())?;
        in_range("rate_period_ms", period_ms.map_or(Patch::Keep, Patch::Set), 100, 86_400_000)?;
        in_range("reserve_after_ms", placement.reserve_after_ms, 0, 43_200_000)?;
        in_range("share_max_leased", shares.max_leased, 1, COUNT_MAX)?;
        in_range("share_rate", shares.rate, 1, self.rate_max())?;
        in_range("share_rate_period_ms", shares.period_ms, 100, 86_400_000)
    }

    pub(super) fn set_queue(
        &mut self,
        configure: &ConfigureQueue,
        period_ms: Option<u64>,
    ) -> Result<CommandReply, Rejection> {
        let ConfigureQueue { set, placement: set_placement, shares, only_if, .. } = configure;
        if *only_if == Some(QueuePrecondition::Exists) {
            self.existing(&set.queue)?;
        } else if only_if.is_some()
            && self.existing(&set.queue).is_ok_and(|queue| !queue.is_provisional)
        {
            self.encounter("queue that exists left alone");
            return Ok(CommandReply::QueueSet { effect: CallEffect::First, is_new: false });
        }
        self.check_ranges(configure, period_ms)?;
        let policy = self.policy_after(set, &configure.retries)?;
        let notes = self.notes_after(configure)?;
        let mut is_other = policy != self.policy(&set.queue)
            || self.record(&set.queue).is_some_and(|queue| queue.notes != notes);
        if let Patch::Set(target) = &configure.retries.dead_letters_to {
            is_other |= self.ensure_private(target);
        }
        let is_new = self.ensure(&set.queue);
        let before = self.settings(&set.queue);
        let after = QueueSettings {
            is_paused: set.is_paused.unwrap_or(before.is_paused),
            max_jobs: patched(set.max_jobs, before.max_jobs),
            max_bytes: patched(set.max_bytes, before.max_bytes),
            default_lease_ms: patched(set.default_lease_ms, before.default_lease_ms),
            max_attempts: patched(set.max_attempts, before.max_attempts),
            max_leased: patched(set.max_leased, before.max_leased),
            rate_per_second: patched(set.rate_per_second, before.rate_per_second),
        };
        let was_placed = self.record(&set.queue).unwrap().placement;
        let placement = Placement {
            is_private: set_placement.is_private.unwrap_or(was_placed.is_private),
            reserve_after_ms: patched(set_placement.reserve_after_ms, was_placed.reserve_after_ms),
        };
        let had_limits = self.share_limits(&set.queue);
        let share_limits = ShareLimits {
            max_leased: patched(shares.max_leased, had_limits.max_leased),
            rate: patched(shares.rate, had_limits.rate),
            period_ms: patched(shares.period_ms, had_limits.period_ms),
        };
        let had_period_ms = self.record(&set.queue).unwrap().throttle.period_ms;
        let period_ms = match set.rate_per_second {
            Patch::Keep => had_period_ms,
            Patch::Clear => None,
            Patch::Set(_) => period_ms.filter(|ms| *ms != 1_000),
        };
        if is_new
            || is_other
            || period_ms != had_period_ms
            || after != before
            || placement != was_placed
            || share_limits != had_limits
        {
            self.rev += 1;
        }
        let is_other_rate = after.rate_per_second != before.rate_per_second;
        let keeps_count =
            after.rate_per_second.is_some() && self.follows(Rule::QueueRateKeepsCount);
        let record = self.record(&set.queue).unwrap();
        let has_count = record.window.is_some() || !record.throttle.window.is_empty();
        self.encounter_if(period_ms != had_period_ms && has_count, "queue gets another period");
        self.encounter_if(
            is_other_rate && keeps_count && has_count,
            "changed rate keeps its count",
        );
        let changes_before = self.changes.len();
        let now = self.clock;
        self.alter(&set.queue, |queue| {
            queue.pass_time(now);
            if is_other_rate && !keeps_count {
                queue.window = None;
                queue.throttle.window = Window::default();
            }
            queue.settings = after;
            queue.throttle.period_ms = period_ms;
            queue.pass_time(now);
            queue.placement = placement;
            queue.share_limits = share_limits;
            (queue.retry_policy, queue.notes) = (policy, notes);
        });
        self.record_share_limits_of(&set.queue, had_limits);
        let is_shown = was_placed.is_private && !placement.is_private && self.is_open(&set.queue);
        let is_said = self.changes.len() > changes_before;
        if is_shown && !is_said && !self.lanes(&set.queue).is_empty() {
            self.changes.push(Change::Opened { queue: set.queue.clone() });
        }
        Ok(CommandReply::QueueSet { effect: CallEffect::First, is_new })
    }

    pub(super) fn pause(
        &mut self,
        name: &QueueName,
        pauses: bool,
    ) -> Result<CommandReply, Rejection> {
        let queue = self.existing(name)?;
        let resumes = !pauses && !self.ignores(Rule::ResumeEndsWaits);
        let ends_pause = resumes && queue.throttle.paused_until.is_some();
        let ends_wait = resumes && queue.throttle.window.awaited.is_some();
        if queue.settings.is_paused != pauses || ends_pause {
            self.rev += 1;
        }
        self.encounter_all(&[
            (ends_pause, "resume ends a timed pause"),
            (ends_wait, "resume ends the wait for a cost"),
        ]);

        self.alter(name, |queue| {
            queue.settings.is_paused = pauses;
            if resumes {
                queue.throttle.resume();
            }
        });
        Ok(CommandReply::QueueSet { effect: CallEffect::First, is_new: false })
    }

    pub(super) fn is_private(&self, name: &QueueName) -> bool {
        self.record(name).is_some_and(|queue| queue.placement.is_private)
    }

    pub(super) fn delete(&mut self, name: &QueueName) -> Result<CommandReply, Rejection> {
        self.existing(name)?;
        let unfinished = self.unfinished_in(name).count() as u64;
        if unfinished > 0 {
            return Err(Rejection::QueueNotEmpty { queue: name.clone(), unfinished });
        }
        self.rev += 1;
        let queue = self.record_mut(name);
        queue.exists = false;
        queue.settings = QueueSettings::default();
        queue.window = None;
        queue.throttle = Throttle::default();
        queue.placement = Placement::default();
        let had_limits = std::mem::take(&mut queue.share_limits);
        queue.retry_policy = RetryPolicy::default();
        queue.notes.clear();
        self.begin_limit_change(name, had_limits.max_leased);
        self.record_share_limits_of(name, had_limits);
        self.record_share_times_in(name, "period or pause outlives its queue");
        self.drop_deleted_queues_without_jobs();
        Ok(CommandReply::QueueDeleted(CallEffect::First))
    }

    pub(super) fn drop_deleted_queues_without_jobs(&mut self) {
        let jobs = &self.jobs;
        let has_jobs = |queue: &Queue| jobs.iter().any(|job| job.new.queue == queue.name);
        self.queues.retain(|queue| queue.exists || has_jobs(queue));
    }
}

fn full(name: &QueueName, limit: u64, of: &str) -> Rejection {
    let reason = format!("queue {name} may have {limit} {of}").into();
    Rejection::Full { reason, retry_after_ms: 1000 }
}

pub(super) fn patched<T>(patch: Patch<T>, before: Option<T>) -> Option<T> {
    match patch {
        Patch::Keep => before,
        Patch::Clear => None,
        Patch::Set(value) => Some(value),
    }
}

pub(super) fn in_range<T: Into<u64>>(
    field: &str,
    patch: Patch<T>,
    least: u64,
    greatest: u64,
) -> Result<(), Rejection> {
    match patched(patch, None).map(Into::into) {
        Some(value) if value < least || value > greatest => {
            Err(invalid(0, field, &format!("must be {least} to {greatest}")))
        }
        _ => Ok(()),
    }
}
