//! Where signals and messages meet, from version 10 of the log on.

use state::{Rejection, StepName};

use super::{Job, Model, Rule, mailbox::Message, saved::Item, waits::WaitItem};

impl WaitItem {
    pub(super) fn has_unread_signal(&self) -> bool {
        self.signal.is_some() && !self.is_read && !self.is_sleep
    }
}

impl Model {
    /// Whether this is an open wait without topics, which takes a message whose topic is its name.
    pub(super) fn takes_messages(&self, job: &Job, wait: &WaitItem) -> bool {
        self.follows_10(Rule::PlainWaitsTakeMessages)
            && wait.deadline.is_some()
            && !wait.is_read
            && !wait.is_sleep
            && wait.signal.is_none()
            && wait.receive.is_none()
            && self.set_named(job, &wait.name).is_none()
    }

    /// Gives a wait without topics the oldest message whose topic is its name, as its signal.
    pub(super) fn take_by_name(&mut self, at: usize, wait: &mut WaitItem) -> Result<(), Rejection> {
        let is_in_time = |message: &Message| {
            Some(message.sent) <= wait.deadline || self.ignores(Rule::PlainWaitsLeaveLateMessages)
        };
        let oldest =
            self.jobs[at].unread().into_iter().find(|message| message.topic == wait.name).cloned();
        let Some(message) = oldest.filter(is_in_time) else { return Ok(()) };
        if wait.signal.is_some() || !self.follows_10(Rule::PlainWaitsTakeMessages) {
            return Ok(());
        }
        self.check_signal_limits(at, 0, &message.value)?;

        self.encounter("wait without topics takes a message");
        self.jobs[at]
            .saved
            .retain(|item| !matches!(item, Item::Unread(other) if other.rev == message.rev));
        (wait.signal, wait.signalled_at) = (Some(message.value), message.at);
        Ok(())
    }

    /// The oldest unread signal whose name is one of these topics, as a message.
    pub(super) fn signal_for(&self, at: usize, topics: &[StepName]) -> Option<Message> {
        let waits = self.jobs[at].waits().filter(|_| self.follows_10(Rule::ReceivesTakeSignals));
        let unread = waits.filter(|wait| wait.has_unread_signal() && topics.contains(&wait.name));
        let oldest = unread.min_by_key(|wait| wait.signalled_rev)?;
        Some(Message {
            topic: oldest.name.clone(),
            value: oldest.signal.clone()?,
            at: oldest.signalled_at,
            sent: 0,
            rev: oldest.signalled_rev,
        })
    }

    /// The log has switched to version 10.
    pub(super) fn wake_jobs_with_messages(&mut self) {
        for at in 0..self.jobs.len() {
            let job = &self.jobs[at];
            let has_message = job.waiting_for().is_some_and(|name| {
                self.takes_messages(job, &job.wait_named(name))
                    && job.unread().iter().any(|message| message.topic == *name)
            });
            if has_message && self.follows_10(Rule::SwitchWakesPlainWaits) {
                self.encounter("switch wakes a wait without topics");
                self.acknowledge(at, true);
            }
        }
    }
}
