//! Queues: their settings and limits, and whether workers can claim their jobs now.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::{
    CallEffect, Change, CommandReply, ConfigureQueue, LEASE_MS_MAX, LEASE_MS_MIN, LIMIT_MAX,
    MAX_ATTEMPTS_MAX, Notes, Patch, Placement, QueueName, QueuePrecondition, RATE_PERIOD_MS_MAX,
    RATE_PERIOD_MS_MIN, Rejection, RetryPolicy, SetQueue, ShareLimits, State, Throttle, Version,
    queues::{purge::Purge, throttle::RateWindow},
    read::weight::EstimateFootprint,
};

/// The stored data of a queue. Other crates see it as [`crate::QueueView`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueRecord {
    pub(crate) name: QueueName,
    /// `false` if the queue was deleted. The record then stays as long as the queue has finished jobs.
    pub(crate) exists: bool,
    pub(crate) settings: QueueSettings,
    /// The purges that still have jobs to clear, oldest first.
    pub(crate) purges: Vec<Purge>,
    /// The current second of the rate limit, before log version 10. `None` before the first grant.
    pub(crate) window: Option<RateWindow>,
    /// A snapshot stores it in a separate record.
    #[serde(skip)]
    pub(crate) throttle: Throttle,
    /// Which workers get the queue's jobs. A snapshot stores it in a separate record.
    #[serde(skip)]
    pub(crate) placement: Placement,
    /// The limits of each share. A snapshot stores them in a separate record.
    #[serde(skip)]
    pub(crate) share_limits: ShareLimits,
    /// When the queue gives up on a job. A snapshot stores it and the notes in a separate record.
    #[serde(skip)]
    pub(crate) retry_policy: RetryPolicy,
    #[serde(skip)]
    pub(crate) notes: Notes,
    /// See [`State::is_provisional`]. A snapshot stores it in a separate record.
    #[serde(skip)]
    pub(crate) is_provisional: bool,
}

/// The settings of a queue. `None` means no limit, or the default of all queues.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct QueueSettings {
    /// Whether the queue is paused: workers get none of its jobs.
    pub is_paused: bool,
    /// The maximum number of unfinished jobs. Adds beyond it are refused.
    pub max_jobs: Option<u64>,
    /// The maximum total payload size of unfinished jobs, bytes. Adds beyond it are refused.
    pub max_bytes: Option<u64>,
    /// The default lease of the queue's jobs, ms.
    pub default_lease_ms: Option<u64>,
    /// The default number of attempts of the queue's jobs.
    pub max_attempts: Option<u32>,
    /// The maximum number of leased jobs (the queue's concurrency). Claims beyond it get no jobs.
    pub max_leased: Option<u64>,
    /// The most that the jobs which start within a second may cost, or within [`crate::QueueView::rate_period_ms`].
    pub rate_per_second: Option<u32>,
}

/// The most jobs of one page of children, or of one list of follow-up jobs.
const EXTRA_JOBS: u64 = 1000;
/// The most bytes of such a page or list.
const EXTRA_BYTES: u64 = 4 << 20;

/// The capacity that a queue has for new jobs.
pub(crate) struct QueueHeadroom<'state> {
    queue: &'state QueueName,
    /// `None` if the queue has no limits. Then the jobs aren't counted.
    settings: Option<&'state QueueSettings>,
    unfinished: u64,
    bytes: u64,
    /// The jobs and bytes that may exceed the limits.
    extra: (u64, u64),
    version: Version,
}

impl QueueRecord {
    /// A new queue with default settings.
    pub(crate) fn new(name: QueueName) -> Self {
        Self {
            name,
            exists: true,
            settings: QueueSettings::default(),
            purges: Vec::new(),
            window: None,
            throttle: Throttle::default(),
            placement: Placement::default(),
            share_limits: ShareLimits::default(),
            retry_policy: RetryPolicy::default(),
            notes: Notes::default(),
            is_provisional: false,
        }
    }

    /// Whether the queue is paused, for a time or until it is resumed.
    pub(crate) fn is_paused(&self) -> bool {
        self.settings.is_paused || self.throttle.paused_until.is_some()
    }

    /// Whether workers can claim the queue's jobs while it has this many leased jobs.
    pub(crate) fn is_open(&self, leased: u64) -> bool {
        !self.is_paused()
            && self.settings.max_leased.is_none_or(|max_leased| leased < max_leased)
            && self.full_until().is_none()
    }

    fn change(&mut self, set: &SetQueue, version: Version) {
        let settings = &mut self.settings;
        let rate = settings.rate_per_second;
        settings.is_paused = set.is_paused.unwrap_or(settings.is_paused);
        set.max_jobs.apply(&mut settings.max_jobs);
        set.max_bytes.apply(&mut settings.max_bytes);
        set.default_lease_ms.apply(&mut settings.default_lease_ms);
        set.max_attempts.apply(&mut settings.max_attempts);
        set.max_leased.apply(&mut settings.max_leased);
        set.rate_per_second.apply(&mut settings.rate_per_second);
        if settings.rate_per_second != rate
            && (version < Version::SEVENTH || settings.rate_per_second.is_none())
        {
            self.window = None;
        }
    }
}

impl QueueHeadroom<'_> {
    /// Adds room for this many levels of children. Each level gets the limits once more, up to the size of a page.
    pub(crate) fn with_levels(mut self, levels: u64) -> Self {
        let Some(settings) = self.settings else { return self };
        let extra = |limit: Option<u64>, most: u64| limit.unwrap_or(0).min(most) * levels;
        self.extra = (extra(settings.max_jobs, EXTRA_JOBS), extra(settings.max_bytes, EXTRA_BYTES));
        self
    }

    /// Checks that the queue still takes follow-up jobs. It has room for two of them for each job that its limits allow.
    pub(crate) fn check_follow_ups(mut self) -> Result<(), Rejection> {
        let Some(settings) = self.settings else { return Ok(()) };
        let extra = |limit: Option<u64>, more: u64| limit.unwrap_or(0).saturating_add(more);
        self.extra = (extra(settings.max_jobs, EXTRA_JOBS), extra(settings.max_bytes, EXTRA_BYTES));
        self.take_all(1, 0)
    }

    /// Checks that the payload of the job at `index` would fit if the queue were empty. Otherwise no retry can succeed.
    pub(crate) fn check_size(&self, index: u32, bytes: u64) -> Result<(), Rejection> {
        match self.settings.and_then(|settings| settings.max_bytes) {
            Some(limit) if bytes > limit && self.version >= Version::NINTH => {
                let queue = self.queue;
                let reason =
                    format!("is {bytes} bytes, but the `max_bytes` of queue {queue} is {limit}");
                Err(Rejection::Invalid { index, field: "payload".into(), reason: reason.into() })
            }
            _ => Ok(()),
        }
    }

    /// Reserves capacity for one job. Takes nothing if there isn't enough.
    pub(crate) fn take(&mut self, bytes: u64) -> Result<(), Rejection> {
        self.check_size(0, bytes)?;
        self.take_all(1, bytes)
    }

    /// Reserves capacity for several jobs with this total payload size.
    pub(crate) fn take_all(&mut self, jobs: u64, bytes: u64) -> Result<(), Rejection> {
        let Some(settings) = self.settings else { return Ok(()) };
        let unfinished = self.unfinished.saturating_add(jobs);
        let queue = self.queue;
        if let Some(limit) =
            settings.max_jobs.filter(|max_jobs| unfinished > max_jobs.saturating_add(self.extra.0))
        {
            return Err(full(format!("queue {queue} may have {limit} unfinished jobs")));
        }
        self.take_bytes(bytes)?;
        self.unfinished = unfinished;
        Ok(())
    }

    /// Reserves capacity for payloads, however many jobs the queue has.
    pub(crate) fn take_bytes(&mut self, bytes: u64) -> Result<(), Rejection> {
        let (bytes, queue) = (self.bytes.saturating_add(bytes), self.queue);
        let limit = self.settings.and_then(|settings| settings.max_bytes);
        if let Some(limit) = limit.filter(|limit| bytes > limit.saturating_add(self.extra.1)) {
            let what = "payload bytes of unfinished jobs";
            return Err(full(format!("queue {queue} may have {limit} {what}")));
        }
        self.bytes = bytes;
        Ok(())
    }
}

impl State {
    pub(crate) fn set_queue(
        &mut self,
        configure: &ConfigureQueue,
        rate_period_ms: Option<u64>,
    ) -> Result<CommandReply, Rejection> {
        let ConfigureQueue { set, placement, shares, retries, notes, only_if } = configure;
        let queue = &set.queue;
        match (only_if, self.existing_queue(queue)) {
            (Some(QueuePrecondition::IsNew), Ok(record)) if !record.is_provisional => {
                return Ok(CommandReply::QueueSet { effect: CallEffect::First, is_new: false });
            }
            (Some(QueuePrecondition::Exists), Err(missing)) => return Err(missing),
            _ => {}
        }
        check_ranges(set, self.version)?;
        let period = rate_period_ms.map_or(Patch::Keep, Patch::Set);
        check_range("rate_period_ms", period, RATE_PERIOD_MS_MIN..=RATE_PERIOD_MS_MAX)?;
        placement.check()?;
        shares.check(self.version)?;
        let retry_policy = self.policy_after(set, retries)?;
        let notes = self
            .queues
            .get(queue)
            .map_or(&Notes::default(), |record| &record.notes)
            .after(notes)?;
        let mut has_made_target = false;
        if let Patch::Set(target) = &retries.dead_letters_to {
            has_made_target = self.ensure_private_queue(target);
        }
        let is_new = self.ensure_queue(queue);
        let (version, now) = (self.version, self.clock);
        let mut before = self.existing_queue(queue)?.clone();
        before.expire_throttle(now);
        let has_opened = self.resize_queue(queue, |record| {
            record.expire_throttle(now);
            record.change(set, version);
            if set.rate_per_second != Patch::Keep {
                record.set_period(rate_period_ms);
                record.expire_throttle(now);
            }
            placement.apply(&mut record.placement);
            shares.apply(&mut record.share_limits);
            (record.retry_policy, record.notes) = (retry_policy, notes);
        });
        let after = self.existing_queue(queue)?;
        let is_other = has_made_target || before != *after;
        let is_shown = before.placement.is_private && !after.placement.is_private;
        if is_new || is_other {
            self.rev.0 += 1;
        }
        let ready = &self.indexes.ready;
        if has_opened || is_shown && ready.is_open(queue) && ready.has_jobs(queue) {
            self.effects.changes.push(Change::Opened { queue: queue.clone() });
        }
        Ok(CommandReply::QueueSet { effect: CallEffect::First, is_new })
    }

    pub(crate) fn create_provisional_queue(&mut self, queue: &QueueName) -> CommandReply {
        let is_new = self.record_of(queue).is_none();
        if is_new {
            self.ensure_queue(queue);
            self.edit_queue(queue, |record| record.is_provisional = true);
            self.rev.0 += 1;
        }
        CommandReply::QueueSet { effect: CallEffect::First, is_new }
    }

    /// Whether a queue exists only because it was paused before its first job. It isn't decided yet whether it is private.
    pub fn is_provisional(&self, queue: &QueueName) -> bool {
        self.record_of(queue).is_some_and(|record| record.is_provisional)
    }

    pub(crate) fn pause_queue(
        &mut self,
        queue: &QueueName,
        is_paused: bool,
    ) -> Result<CommandReply, Rejection> {
        let record = self.existing_queue(queue)?;
        let is_change = if is_paused { !record.settings.is_paused } else { record.is_paused() };
        self.rev.0 += u64::from(is_change);

        let has_opened = self.resize_queue(queue, |record| {
            record.settings.is_paused = is_paused;
            if !is_paused {
                record.lift_throttle();
            }
        });
        self.effects.changes.extend(has_opened.then(|| Change::Opened { queue: queue.clone() }));
        Ok(CommandReply::QueueSet { effect: CallEffect::First, is_new: false })
    }

    pub(crate) fn delete_queue(&mut self, queue: &QueueName) -> Result<CommandReply, Rejection> {
        self.existing_queue(queue)?;
        let unfinished = self.indexes.counts.get(queue).unfinished();
        if unfinished > 0 {
            return Err(Rejection::QueueNotEmpty { queue: queue.clone(), unfinished });
        }
        self.resize_queue(queue, |record| {
            let purges = std::mem::take(&mut record.purges);
            *record = QueueRecord { exists: false, purges, ..QueueRecord::new(queue.clone()) };
        });
        self.rev.0 += 1;
        self.drop_if_gone(queue);
        Ok(CommandReply::QueueDeleted(CallEffect::First))
    }

    /// Removes the record of a deleted queue if the queue has no jobs left.
    pub(crate) fn drop_if_gone(&mut self, queue: &QueueName) {
        let has_jobs = self.indexes.counts.queues.contains_key(queue);
        if !has_jobs && self.record_of(queue).is_none() {
            let gone = self.queues.remove(queue);
            self.indexes.size -= gone.iter().map(QueueRecord::weigh).sum();
        }
    }

    /// Returns the record of a queue, or an error if the queue doesn't exist.
    pub(crate) fn existing_queue(&self, queue: &QueueName) -> Result<&QueueRecord, Rejection> {
        self.record_of(queue).ok_or_else(|| Rejection::QueueNotFound { queue: queue.clone() })
    }

    fn record_of(&self, queue: &QueueName) -> Option<&QueueRecord> {
        self.queues.get(queue).filter(|record| record.exists)
    }

    /// Creates a queue, also if it was deleted before. Returns `false` if the queue already exists. If it is provisional, it
    /// becomes an ordinary queue.
    pub(crate) fn ensure_queue(&mut self, queue: &QueueName) -> bool {
        let Some(record) = self.queues.get(queue) else {
            let record = QueueRecord::new(queue.clone());
            self.indexes.size += record.weigh();
            self.queues.insert(queue.clone(), record);
            return true;
        };
        let is_new = !record.exists;
        if is_new || record.is_provisional {
            self.edit_queue(queue, |record| (record.exists, record.is_provisional) = (true, false));
        }
        is_new
    }

    /// Like [`State::ensure_queue`], but a new or provisional queue becomes private. Returns whether it did.
    pub(crate) fn ensure_private_queue(&mut self, queue: &QueueName) -> bool {
        let was_provisional = self.is_provisional(queue);
        let becomes_private = self.ensure_queue(queue) || was_provisional;
        if becomes_private {
            self.edit_queue(queue, |record| record.placement.is_private = true);
        }
        becomes_private
    }

    /// Like [`State::edit_queue`], for an edit that may change the record's size.
    pub(super) fn resize_queue(
        &mut self,
        queue: &QueueName,
        edit: impl FnOnce(&mut QueueRecord),
    ) -> bool {
        self.indexes.size -= self.queues[queue].weigh();
        let has_opened = self.edit_queue(queue, edit);
        self.indexes.size += self.queues[queue].weigh();
        has_opened
    }

    /// Edits the record of a queue and updates the indexes. All edits must go through this function. Returns whether workers
    /// can now claim ready jobs of the queue that they couldn't claim before.
    pub(crate) fn edit_queue(
        &mut self,
        queue: &QueueName,
        edit: impl FnOnce(&mut QueueRecord),
    ) -> bool {
        let record = self.queues.get_mut(queue).expect("callers edit only existing records");
        self.indexes.limited_queues.leave(record);
        let (before, limits_before) = (record.placement, record.share_limits);
        edit(record);
        self.indexes.limited_queues.enter(record);
        if record.placement != before {
            self.indexes.ready.set_private(queue, record.placement.is_private);
            if record.placement.reserve_after_ms.is_none() {
                self.indexes.ready.reservations.forget(queue);
            }
        }
        self.indexes.timers.dead_letters.record_queue(queue, record.exists);
        let limits = record.share_limits;
        if (limits.rate, limits.period_ms) != (limits_before.rate, limits_before.period_ms)
            && self.version >= Version::SEVENTH
        {
            self.update_share_periods(queue);
        }
        let has_opened_shares = limits.max_leased != limits_before.max_leased
            && self.follow_share_max_leased(queue, limits_before.max_leased);
        self.open_or_close(queue) || has_opened_shares && self.indexes.ready.is_open(queue)
    }

    /// The capacity that a queue has for new jobs.
    pub(crate) fn headroom<'state>(
        &'state self,
        queue: &'state QueueName,
    ) -> QueueHeadroom<'state> {
        let (extra, version) = ((0, 0), self.version);
        let mut headroom =
            QueueHeadroom { queue, settings: None, unfinished: 0, bytes: 0, extra, version };
        if self.indexes.limited_queues.on_adds.contains(queue) {
            headroom.settings = self.queues.get(queue).map(|record| &record.settings);
            headroom.unfinished = self.indexes.counts.get(queue).unfinished();
            headroom.bytes = self.indexes.counts.bytes_of(queue);
        }
        headroom
    }
}

/// When to retry after a queue was full. Workers may finish jobs at any time, so the pause is short.
const FULL_RETRY_MS: u64 = 1_000;

fn full(reason: String) -> Rejection {
    Rejection::Full { reason: reason.into(), retry_after_ms: FULL_RETRY_MS }
}

fn check_ranges(set: &SetQueue, version: Version) -> Result<(), Rejection> {
    check_range("max_jobs", set.max_jobs, 1..=LIMIT_MAX)?;
    check_range("max_bytes", set.max_bytes, 1..=LIMIT_MAX)?;
    check_range("default_lease_ms", set.default_lease_ms, LEASE_MS_MIN..=LEASE_MS_MAX)?;
    check_range("max_attempts", set.max_attempts, 1..=MAX_ATTEMPTS_MAX)?;
    check_range("max_leased", set.max_leased, 1..=LIMIT_MAX)?;
    check_range("rate_per_second", set.rate_per_second, 1..=version.rate_max())
}

pub(crate) fn check_range<T: Into<u64>>(
    field: &str,
    patch: Patch<T>,
    range: RangeInclusive<T>,
) -> Result<(), Rejection> {
    let Patch::Set(value) = patch else { return Ok(()) };
    let (min, max) = range.into_inner();
    let (value, min, max) = (value.into(), min.into(), max.into());
    if (min..=max).contains(&value) {
        return Ok(());
    }
    let reason = format!("must be {min} to {max}").into();
    Err(Rejection::Invalid { index: 0, field: field.into(), reason })
}

#[cfg(test)]
mod tests;
