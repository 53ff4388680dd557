//! The rate limit and the timed pause of a whole queue.

use serde::{Deserialize, Serialize};

use crate::{
    CallEffect, Change, ClockMs, CommandReply, JobNumber, PAUSE_BY_OPERATOR_MS_MAX, PAUSE_MS_MAX,
    Patch, PauseShare, QueueName, QueueRecord, RATE_PERIOD_MS_DEFAULT, Rate, RateUsage, Rejection,
    State, Token, Version,
    jobs::idempotency::{LeaseHolderCall, NewOrRepeatedCall},
    queues::queue::check_range,
};

/// After a worker's pause, the first job runs alone for at most this long, ms. So an outage costs one call per pause.
const PROBE_MS_MAX: u64 = 1_000;

/// What holds the jobs of a queue back for a time. Since log version 10. Opaque to other crates.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Throttle {
    /// The period of the queue's rate, ms; `None`: one second.
    pub(crate) period_ms: Option<u64>,
    pub(crate) usage: RateUsage,
    pub(crate) paused_until: Option<ClockMs>,
    /// For how long the next start pauses the queue again, ms.
    pub(crate) probe_ms: Option<u64>,
}

/// One second of a queue's rate limit, before log version 10. It begins with a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RateWindow {
    pub(crate) ends_at: ClockMs,
    pub(crate) granted: u32,
    /// The token of the first grant; `None` before version 7. A snapshot stores it in a separate record.
    #[serde(skip)]
    pub(crate) first_token: Option<Token>,
}

impl QueueRecord {
    pub(crate) fn rate(&self) -> Option<Rate> {
        Rate::new(self.settings.rate_per_second, self.throttle.period_ms)
    }

    /// The time until which the rate allows no more grants. That holds until an entry applies this time.
    pub(crate) fn full_until(&self) -> Option<ClockMs> {
        let rate = self.rate()?;
        match self.window {
            Some(window) => (window.granted >= rate.amount).then_some(window.ends_at),
            None => self.throttle.usage.full_until(rate),
        }
    }

    /// The next time at which the rate or the timed pause stops holding jobs back.
    pub(crate) fn throttled_until(&self) -> Option<ClockMs> {
        self.full_until().into_iter().chain(self.throttle.paused_until).min()
    }

    /// Sets the period of a rate that was just set or removed. Starts that count now go on counting.
    pub(super) fn set_period(&mut self, period_ms: Option<u64>) {
        self.throttle.period_ms = period_ms.filter(|ms| *ms != RATE_PERIOD_MS_DEFAULT);
        if self.settings.rate_per_second.is_none() {
            self.throttle.period_ms = None;
            self.throttle.usage = RateUsage::default();
        }
    }

    /// Ends what is over at this time.
    pub(super) fn expire_throttle(&mut self, now: ClockMs) {
        self.throttle.paused_until.take_if(|until| *until <= now);
        if let Some(rate) = self.rate() {
            self.throttle.usage.expire(rate, now);
        }
    }

    /// Ends the timed pause, and the wait for a job that didn't fit. The rate stays used.
    pub(super) fn lift_throttle(&mut self) {
        self.throttle.paused_until = None;
        self.throttle.probe_ms = None;
        self.throttle.usage.stop_awaiting();
    }

    fn count_start(&mut self, now: ClockMs, cost: u32, token: Token) {
        if let Some(probe_ms) = self.throttle.probe_ms.take() {
            self.throttle.paused_until = Some(now.after(probe_ms));
        }
        if let Some(rate) = self.rate() {
            self.throttle.usage.count(rate, now, cost, token);
        }
    }

    /// Counts a grant before log version 10.
    fn count_in_window(&mut self, now: ClockMs, token: Option<Token>) {
        if self.settings.rate_per_second.is_none() {
            return;
        }
        self.window = Some(match self.window {
            Some(window) if now < window.ends_at => {
                RateWindow { granted: window.granted.saturating_add(1), ..window }
            }
            _ => RateWindow {
                ends_at: now.after(RATE_PERIOD_MS_DEFAULT),
                granted: 1,
                first_token: token,
            },
        });
    }

    /// Takes a grant out of the rate, if it still counts there.
    pub(super) fn refund_grant(&mut self, cost: u32, token: Token) {
        self.throttle.usage.refund(cost, token);
        if let Some(window) = self
            .window
            .filter(|rate_window| rate_window.first_token.is_some_and(|first| first <= token))
        {
            self.window =
                (window.granted > 1).then(|| RateWindow { granted: window.granted - 1, ..window });
        }
    }
}

impl State {
    /// Counts a granted job against the rate limit of its queue, if there is one.
    #[inline]
    pub(crate) fn count_grant(&mut self, number: JobNumber, token: Token) {
        if self.indexes.limited_queues.on_grants.is_empty() {
            return;
        }
        let job = self.job_by_number(number);
        if !self.indexes.limited_queues.on_grants.contains(&job.attributes.queue) {
            return;
        }

        let queue = job.attributes.queue.clone();
        let cost = self.rate_cost_of(&job);
        let now = self.clock;
        if self.version >= Version::TENTH {
            self.resize_queue(&queue, |record| record.count_start(now, cost, token));
        } else {
            let token = (self.version >= Version::SEVENTH).then_some(token);
            self.edit_queue(&queue, |record| record.count_in_window(now, token));
        }
    }

    /// Whether the rate of a job's queue has this cost left. If not, closes the queue until it has.
    pub(super) fn queue_admits(&mut self, number: JobNumber, cost: u32) -> bool {
        let queue = self.job_by_number(number).attributes.queue.clone();
        let Some(rate) = self.queues.get(&queue).and_then(QueueRecord::rate) else { return true };

        let now = self.clock;
        let mut fits = true;
        self.resize_queue(&queue, |record| fits = record.throttle.usage.admit(rate, now, cost));
        fits
    }

    /// Handles the first queue whose used-up rate or timed pause is over. `false` if there is none.
    pub(crate) fn end_window(&mut self) -> bool {
        let now = self.clock;
        let Some(queue) = self.indexes.limited_queues.window_over(now).cloned() else {
            return false;
        };
        let has_opened = self.resize_queue(&queue, |record| {
            record.window = None;
            record.expire_throttle(now);
        });
        if has_opened {
            self.effects.changes.push(Change::Opened { queue });
        }
        true
    }

    /// At the switch to version 10: converts the current second of each queue's rate.
    pub(crate) fn convert_rate_windows(&mut self) {
        let next_token = Token(self.rev.0 + 1);
        for queue in self.indexes.limited_queues.on_grants.clone() {
            self.resize_queue(&queue, |record| {
                let Some(window) = record.window.take() else { return };
                let start = ClockMs(window.ends_at.0.saturating_sub(RATE_PERIOD_MS_DEFAULT));
                let first_token = window.first_token.unwrap_or(next_token);
                record.throttle.usage = RateUsage::from_window(start, window.granted, first_token);
            });
        }
    }

    /// Pauses the queue of a job for the worker that holds the job.
    pub(crate) fn pause_queue_of_job(
        &mut self,
        pause: &PauseShare,
    ) -> Result<CommandReply, Rejection> {
        check_range("pause_queue_ms", Patch::Set(pause.ms), 1..=PAUSE_MS_MAX)?;
        if let NewOrRepeatedCall::New(number) =
            self.check_lease_call(&pause.lease, LeaseHolderCall::Other)?
        {
            let queue = self.job_by_number(number).attributes.queue.clone();
            self.extend_pause(&queue, pause.ms);
            let probe_ms = Some(pause.ms.min(PROBE_MS_MAX));
            self.resize_queue(&queue, |record| record.throttle.probe_ms = probe_ms);
        }
        Ok(CommandReply::SharePaused)
    }

    /// Pauses an existing queue for an operator.
    pub(crate) fn pause_queue_for(
        &mut self,
        queue: &QueueName,
        ms: u64,
    ) -> Result<CommandReply, Rejection> {
        check_range("for_ms", Patch::Set(ms), 1..=PAUSE_BY_OPERATOR_MS_MAX)?;
        self.existing_queue(queue)?;
        self.extend_pause(queue, ms);
        Ok(CommandReply::QueueSet { effect: CallEffect::First, is_new: false })
    }

    /// Of two pauses, the later end holds. Only a later end raises the revision.
    fn extend_pause(&mut self, queue: &QueueName, ms: u64) {
        let until = Some(self.clock.after(ms));
        if until > self.queues[queue].throttle.paused_until {
            self.rev.0 += 1;
            self.resize_queue(queue, |record| record.throttle.paused_until = until);
        }
    }
}
