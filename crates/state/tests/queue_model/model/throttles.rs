//! The rate and the timed pause of a whole queue, as version 10 of the log has them.

use state::{CallEffect, CommandReply, Patch, PauseShare, QueueName, Rate, Rejection};

use super::{
    Model, Queue, Rule,
    queues::in_range,
    share_limits::DAY_MS,
    windows::{Start, Window},
};

#[derive(Default)]
pub(super) struct Throttle {
    /// `None` for a second.
    pub(super) period_ms: Option<u64>,
    pub(super) window: Window,
    pub(super) paused_until: Option<u64>,
    /// For how long the next job runs alone.
    probe_ms: Option<u64>,
}

impl Throttle {
    pub(super) fn window_at(&self, rate: Rate, now: u64) -> Window {
        let mut window = self.window.clone();
        window.slide(rate, now);
        window
    }

    pub(super) fn resume(&mut self) {
        self.paused_until = None;
        self.probe_ms = None;
        self.window.awaited = None;
    }
}

impl Queue {
    pub(super) fn rate(&self) -> Option<Rate> {
        let period_ms = self.throttle.period_ms.unwrap_or(1_000);
        Some(Rate { amount: self.settings.rate_per_second?, period_ms })
    }

    pub(super) fn is_paused(&self) -> bool {
        self.settings.is_paused || self.throttle.paused_until.is_some()
    }

    /// Ends the pause and forgets the starts, as far as their time is over.
    pub(super) fn pass_time(&mut self, now: u64) {
        self.throttle.paused_until.take_if(|until| *until <= now);
        match self.rate() {
            Some(rate) => self.throttle.window.slide(rate, now),
            None => self.throttle.window = Window::default(),
        }
    }
}

impl Model {
    pub(super) fn is_queue_paused(&self, name: &QueueName) -> bool {
        self.record(name).is_some_and(Queue::is_paused)
    }

    /// The log switches to version 10. Each queue's second goes on as a slice.
    pub(super) fn convert_seconds(&mut self) {
        for at in 0..self.queues.len() {
            let queue = &mut self.queues[at];
            let Some((ends_at, granted)) = queue.window.take() else { continue };
            let token = queue.window_from.unwrap_or(self.rev + 1);
            if self.ignored != Some(Rule::SwitchKeepsStarts) {
                let start = Start { at: ends_at - 1_000, token, cost: granted };
                queue.throttle.window = Window::beginning_with(start);
            }
            self.encounter("second converted to a slice");
        }
    }

    /// Counts the job that was just granted.
    pub(super) fn count_in_queue(&mut self, at: usize) {
        let name = self.jobs[at].new.queue.clone();
        let start = Start { at: self.clock, token: self.rev, cost: self.cost_of(at) };
        let queue = self.record(&name).unwrap();
        if let Some(rate) = queue.rate() {
            let window = self.with_start(queue.throttle.window.clone(), rate, start);
            self.record_mut(&name).throttle.window = window;
        }

        let probe_ms = self.record_mut(&name).throttle.probe_ms.take();
        if let Some(ms) = probe_ms
            && !self.ignores(Rule::OneJobProbes)
        {
            self.encounter("probe starts alone");
            self.record_mut(&name).throttle.paused_until = Some(start.at + ms);
        }
        self.review_reservations();
    }

    pub(super) fn refund_in_queue(&mut self, at: usize, token: u64) {
        let name = self.jobs[at].new.queue.clone();
        let cost = self.cost_of(at);
        let mut window = self.record(&name).unwrap().throttle.window.clone();
        if self.follows(Rule::QueuesAreRefunded) && window.refund(token, cost) {
            self.encounter("queue's rate refunded");
            self.encounter_if(cost > 1, "cost refunded to a queue");
            self.alter(&name, |queue| queue.throttle.window = window);
        }
    }

    pub(super) fn queue_awaits_cost(&mut self, at: usize) -> bool {
        let name = self.jobs[at].new.queue.clone();
        let cost = self.cost_of(at);
        let queue = self.record(&name).unwrap();
        let Some(rate) = queue.rate() else { return false };

        let mut window = queue.throttle.window_at(rate, self.clock);
        let waits = !window.fits(rate, cost);
        if waits {
            self.encounter("queue awaits a cost");
            window.awaited = Some(cost);
        }
        self.record_mut(&name).throttle.window = window;
        self.review_reservations();
        waits
    }

    /// How many jobs like the queue's next one its rate allows within a second; at least 1.
    pub(super) fn starts_per_second(&self, name: &QueueName) -> Option<usize> {
        let queue = self.record(name)?;
        let rate = queue.rate()?;
        let cost = self.next_in(name).map_or(1, |next| self.cost_of(next));
        let left = queue.throttle.window_at(rate, self.clock).left(rate);
        let amount = if rate.period_ms > 1_000 { left } else { rate.amount };
        Some((amount / cost).max(1) as usize)
    }

    pub(super) fn pause_queue_of_job(
        &mut self,
        pause: &PauseShare,
    ) -> Result<CommandReply, Rejection> {
        in_range("pause_queue_ms", Patch::Set(pause.ms), 1, DAY_MS)?;
        let at = self.held_now(&pause.lease)?;

        let name = self.jobs[at].new.queue.clone();
        self.encounter("queue paused by a worker");
        self.extend_pause(&name, pause.ms);
        self.record_mut(&name).throttle.probe_ms = Some(pause.ms.min(1_000));
        Ok(CommandReply::SharePaused)
    }

    pub(super) fn pause_queue_for(
        &mut self,
        name: &QueueName,
        ms: u64,
    ) -> Result<CommandReply, Rejection> {
        in_range("for_ms", Patch::Set(ms), 1, 36_525 * DAY_MS)?;
        self.existing(name)?;

        self.encounter("queue paused for a time");
        self.extend_pause(name, ms);
        Ok(CommandReply::QueueSet { effect: CallEffect::First, is_new: false })
    }

    /// Of two pauses, the later end holds.
    fn extend_pause(&mut self, name: &QueueName, ms: u64) {
        let until = Some(self.clock + ms);
        if until <= self.record(name).unwrap().throttle.paused_until
            && !self.ignores(Rule::LaterPausesHold)
        {
            return self.encounter("queue's second pause ends earlier");
        }
        self.rev += 1;
        self.alter(name, |queue| queue.throttle.paused_until = until);
    }
}
