//! Plays the timed pauses of shares and queues.

use state::*;

use super::{Delivery, Run};
use crate::{
    calls,
    features::Feature,
    history::{End, Queue},
};

impl Run {
    pub(super) fn pause_share(&mut self, queue: Queue, ms: u64) {
        assert!(self.operate(Action::PauseShare {
            queue: queue.name(),
            share: calls::share(),
            ms
        }));
        let share = &mut self.users.queues[queue as usize].share;
        if ms == 0 {
            share.resume_share();
        } else {
            share.paused_until = share.paused_until.max(self.users.now + ms);
        }
    }

    pub(super) fn pause_queue(&mut self, queue: Queue, ms: u64) {
        if ms == 0 {
            assert!(self.operate(Action::PauseQueue { queue: queue.name(), is_paused: false }));
            self.users.queues[queue as usize].whole.resume_queue();
        } else if self.state.version() >= 10 {
            assert!(self.operate(Action::PauseQueueFor { queue: queue.name(), ms }));
            self.users.queues[queue as usize].whole.pause_queue(ms, self.users.now, false);
        }
    }

    /// Pauses the queue of a held job, and then fails or releases the job.
    pub(super) fn report_outage(&mut self, delivery: usize, ms: u64, counts: bool) {
        let Delivery { job, queue, lease, .. } = self.deliveries[delivery].clone();
        if self.state.version() >= 10 {
            let pause = Command::PauseQueue(PauseShare { lease, ms });
            let commands = self.users.jobs[job].with_its_token(pause);
            assert!(self.send(commands).is_some(), "a lease holder's pause was refused");
            self.users.queues[queue as usize].whole.pause_queue(ms, self.users.now, true);
            self.users.jobs[job].effects.insert(Feature::QueuePauses);
        }
        self.end_delivery(delivery, if counts { End::Fail } else { End::Snooze(0) });
    }
}
