//! Carries signals over into log version 10, where callers can only send messages.
//!
//! A wait without topics takes a message whose topic is the wait's name, and keeps its value as a signal. A receive takes an unread
//! signal whose name is one of its topics. So the switch converts no job, and old and new workers can both resume any job.

use crate::{
    ClockMs, Job, Message, NamedValue, SavedState, State, StepName, Version,
    model::saved::{WaitRecord, push},
};

impl State {
    /// Whether the job has reached a wait with this name and without topics, which has no value yet.
    pub(crate) fn awaits_by_name(&self, job: &Job, topic: &StepName) -> bool {
        let wait = job.saved().and_then(|saved| saved.wait(topic));
        self.version >= Version::TENTH
            && wait.is_some_and(|wait| wait.signal.is_none() && !wait.is_read && !wait.is_sleep)
            && job.workflow().receive(topic).is_none()
            && self.set_named(job.number, topic).is_none()
    }

    /// Wakes the jobs that wait for a signal, and have got a message in its place before the switch.
    pub(crate) fn wake_jobs_with_messages(&mut self) {
        let has_message = |job: &Job| {
            let mut topics = job.workflow().messages.iter().map(|message| &message.topic);
            job.current_wait().is_some_and(|wait| {
                topics.any(|topic| *topic == wait.name) && self.awaits_by_name(job, &wait.name)
            })
        };
        let woken: Vec<_> = (self.jobs.whole_jobs())
            .filter(|job| has_message(job) && self.purged_as(job).is_none())
            .map(|job| job.number)
            .collect();

        for number in woken {
            self.deliver(number, true, |_| {});
        }
    }
}

impl SavedState {
    /// The signals that no wait has read, oldest first. The signal that ends a sleep isn't among them.
    pub(crate) fn unread_signals(&self) -> impl Iterator<Item = &NamedValue> {
        let is_unread = |wait: &WaitRecord| !wait.is_read && !wait.is_sleep;
        self.signals.iter().filter(move |signal| self.wait(&signal.name).is_some_and(is_unread))
    }

    /// Whether a record only holds a signal, for a wait that the job hasn't reached.
    pub(super) fn is_early_signal(&self, wait: &WaitRecord) -> bool {
        wait.deadline.is_none() && self.signals.iter().any(|signal| signal.name == wait.name)
    }

    /// The oldest unread signal whose name is one of these topics.
    pub(super) fn signal_of_topics(&self, topics: &[StepName]) -> Option<&NamedValue> {
        let mut named = self.signals.iter().filter(|signal| topics.contains(&signal.name));
        named.find(|signal| {
            self.wait(&signal.name).is_some_and(|wait| !wait.is_read && !wait.is_sleep)
        })
    }

    /// Moves that signal to the front of the mailbox, for the receive `receive_name` to take at once.
    pub(super) fn offer_signal(&mut self, receive_name: &StepName, topics: &[StepName]) {
        let Some(signal) = self.signal_of_topics(topics).cloned() else { return };
        let NamedValue { name, value, at, sequence } = signal;
        self.signals.retain(|other| other.name != name);
        self.waits.retain(|wait| wait.name != name || wait.name == *receive_name);
        self.compact();

        let message = Message { topic: name, value, at, sent: ClockMs::default(), sequence };
        self.edit_workflow(|mailbox| mailbox.messages.insert(0, message));
    }

    /// The position of the message that a wait without topics would take.
    pub(super) fn message_named(&self, name: &StepName, deadline: ClockMs) -> Option<usize> {
        let messages = &self.workflow().messages;
        let position = messages.iter().position(|message| message.topic == *name)?;
        (messages[position].sent <= deadline).then_some(position)
    }

    /// Makes the message at this position the value of the wait that has its topic as a name.
    pub(super) fn take_as_signal(&mut self, position: usize) {
        let Message { topic, value, at, .. } =
            self.edit_workflow(|mailbox| mailbox.messages.remove(position));
        let wait = self.enter_wait(&topic);
        self.waits[wait].signal = Some(0);
        let signal = self.new_value(topic, value, at);
        push(&mut self.signals, signal);
    }
}
