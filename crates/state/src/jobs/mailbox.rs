//! A job's messages (guarantees, S32). A message stays in the mailbox until the lease holder's receive takes it, and then
//! belongs to that receive.

use std::collections::BTreeSet;

use crate::{
    CallEffect, ClockMs, CommandReply, Job, MESSAGE_BYTES_MAX, MESSAGE_KEYS_KEPT, MESSAGES_MAX,
    Message, Rejection, SavedRefusal, SavedState, SendMessage, State, StepName, WorkflowState,
    WorkflowWait,
    model::{chain, saved::push, workflow::Receive},
};

/// The key under which a job remembers a signal that it read before a restart, or turned into a message.
pub(super) fn signal_key(name: &StepName, value_hash: u64) -> u64 {
    chain::hash_of(&(name, value_hash))
}

impl State {
    pub(crate) fn send(
        &mut self,
        SendMessage { job: id, topic, value, key }: SendMessage,
    ) -> Result<CommandReply, Rejection> {
        let (key, sent, at) = (chain::hash_of(&key), self.promised_clock(), self.wall);
        if self.saved_for_repeats(&id).is_some_and(|saved| saved.workflow().keys.contains(&key)) {
            return Ok(CommandReply::Signalled(CallEffect::Duplicate));
        }
        let job = self.recipient(&id)?;
        job.check_can_receive()?;
        let mailbox = job.workflow();
        if mailbox.receives.last().is_some_and(|receive| receive.has_closed) {
            return Err(job.refusal(SavedRefusal::MailboxClosed));
        }
        // Otherwise messages of other topics could keep the job waiting for ever.
        let is_awaited = self.awaits_message(&job, &topic);
        if !mailbox.has_space(&value, is_awaited) {
            return Err(job.refusal(SavedRefusal::MailboxFull));
        }
        if self.has_shortage && !is_awaited && !mailbox.messages.is_empty() {
            return Err(job.refusal(SavedRefusal::Shortage));
        }
        let wakes = job.current_wait().is_some_and(|wait| {
            mailbox.topics_of(&wait.name).contains(&topic)
                || wait.name == topic && self.awaits_by_name(&job, &topic)
        });
        let number = job.number;
        drop(job);
        self.deliver(number, wakes, |saved| {
            let message = Message { topic, value, at, sent, sequence: saved.next_sequence() };
            saved.edit_workflow(|mailbox| {
                push(&mut mailbox.messages, message);
                mailbox.remember([key]);
            });
        });
        Ok(CommandReply::Signalled(CallEffect::First))
    }

    /// Whether the job waits for a message of this topic, and has none to read.
    pub(super) fn awaits_message(&self, job: &Job, topic: &StepName) -> bool {
        let mailbox = job.workflow();
        let has_message = || mailbox.messages.iter().any(|message| message.topic == *topic);
        mailbox.awaits(topic) || self.awaits_by_name(job, topic) && !has_message()
    }
}

impl WorkflowState {
    /// Whether a receive waits for a message of this topic, and has none to read.
    fn awaits(&self, topic: &StepName) -> bool {
        let topics = self.awaited_topics();
        topics.contains(topic)
            && !self.messages.iter().any(|message| topics.contains(&message.topic))
    }

    /// An awaited message may exceed the limits, unless another one already does.
    fn has_space(&self, value: &str, is_awaited: bool) -> bool {
        let (count, bytes) = if is_awaited { (0, 0) } else { (1, value.len()) };
        self.messages.len() + count <= MESSAGES_MAX
            && self.bytes.unread + bytes <= MESSAGE_BYTES_MAX
    }

    pub(super) fn remember(&mut self, keys: impl IntoIterator<Item = u64>) {
        for key in keys {
            push(&mut self.keys, key);
        }
        self.keys.drain(..self.keys.len().saturating_sub(MESSAGE_KEYS_KEPT));
    }

    /// The position of the message that a receive would take. One that closes the mailbox takes late messages too, because
    /// nothing else would read them.
    pub(super) fn next_message(&self, call: &WorkflowWait, deadline: ClockMs) -> Option<usize> {
        let position =
            self.messages.iter().position(|message| call.topics.contains(&message.topic))?;
        (call.closes || self.messages[position].sent <= deadline).then_some(position)
    }

    /// Records a receive, and gives it the next message. Returns whether there was one.
    pub(super) fn take(&mut self, call: &WorkflowWait, deadline: ClockMs, now: ClockMs) -> bool {
        let name = &call.wait.name;
        let message = self.next_message(call, deadline).map(|index| self.messages.remove(index));
        let (has_message, is_late) = (message.is_some(), deadline <= now);
        self.awaited = (!has_message && !is_late).then(|| (name.clone(), call.topics.clone()));
        let has_closed = call.closes && is_late && !has_message;
        self.receives.retain(|receive| receive.name != *name);
        push(&mut self.receives, Receive { name: name.clone(), message, has_closed });
        has_message
    }

    /// Drops the receives without these names, and returns their messages to the mailbox.
    pub(super) fn keep_receives(&mut self, names: &BTreeSet<StepName>) {
        let dropped = self.receives.extract_if(.., |receive| !names.contains(&receive.name));
        self.messages.extend(dropped.filter_map(|receive| receive.message));
        self.messages.sort_by_key(|message| message.sequence);
        self.awaited.take_if(|(name, _)| !names.contains(name));
    }
}

impl SavedState {
    /// The value that a receive would take: that of a message, or of a signal that it turns into one.
    pub(super) fn next_value(&self, call: &WorkflowWait, deadline: ClockMs) -> Option<&str> {
        let (mailbox, name) = (self.workflow(), &call.wait.name);
        if let Some(position) = mailbox.next_message(call, deadline) {
            return Some(&mailbox.messages[position].value);
        }
        let signal = self.signals.iter().find(|signal| signal.name == *name)?;
        call.topics.contains(name).then_some(&signal.value)
    }

    /// Turns a signal that came under the name of a receive into a message with that topic. Its sender couldn't be told.
    pub(super) fn convert_signal(&mut self, name: &StepName) {
        let Some(position) = self.signals.iter().position(|signal| signal.name == *name) else {
            return;
        };
        let (signal, sequence) = (self.signals.remove(position), self.next_sequence());
        let (topic, value, at) = (signal.name, signal.value, signal.at);
        let key = self.wait(name).and_then(|wait| Some(signal_key(name, wait.signal?)));
        self.edit_workflow(|mailbox| {
            mailbox.remember(key);
            if mailbox.has_space(&value, false) {
                let sent = ClockMs::default();
                push(&mut mailbox.messages, Message { topic, value, at, sent, sequence });
            } else {
                mailbox.dropped_messages += 1;
            }
        });
        self.compact();
    }
}
