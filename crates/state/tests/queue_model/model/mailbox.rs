//! Messages and receives, as version 8 of the log has them.

use std::sync::Arc;

use state::{
    CallEffect, CommandReply, JobId, JobState, Rejection, SavedRefusal, SendMessage, StepName,
    WallMs, WorkflowWait,
};

use super::{Job, Model, Rule, saved::Item, waits::WaitItem};

/// What identifies the repeat of a message or a signal.
#[derive(Clone, PartialEq)]
pub(super) enum Key {
    Message(Arc<str>),
    SignalText(StepName, Arc<str>),
    SignalDigest(StepName, u64),
}

#[derive(Clone)]
pub(crate) struct Message {
    pub(crate) topic: StepName,
    pub(crate) value: Arc<str>,
    pub(crate) at: WallMs,
    pub(super) sent: u64,
    /// The revision before it entered the mailbox.
    pub(super) rev: u64,
}

/// The last call of a wait with topics.
#[derive(Clone)]
pub(super) struct Receive {
    /// Empty once it has ended, or the job has called another receive.
    pub(super) topics: Vec<StepName>,
    pub(super) message: Option<Message>,
    has_closed: bool,
    rev: u64,
}

impl Job {
    /// Oldest first.
    pub(crate) fn unread(&self) -> Vec<&Message> {
        let unread = self
            .saved
            .iter()
            .filter_map(|item| if let Item::Unread(other) = item { Some(other) } else { None });
        let mut unread: Vec<_> = unread.collect();
        unread.sort_by_key(|message| message.rev);
        unread
    }

    pub(crate) fn dropped_messages(&self) -> u64 {
        self.saved.iter().filter(|item| matches!(item, Item::Dropped)).count() as u64
    }

    fn receives(&self) -> impl Iterator<Item = &Receive> {
        self.waits().filter_map(|wait| wait.receive.as_ref())
    }
}

impl Model {
    pub(super) fn knows_key(&self, id: &JobId, key: &Key) -> bool {
        let at = self.known_or_moved(id).and(self.position_of(id));
        at.is_some_and(|at| {
            self.jobs[at].saved.iter().any(|item| matches!(item, Item::Key(other) if other == key))
        })
    }

    pub(super) fn remember_key(&mut self, at: usize, key: Key) {
        self.keep(at, Item::Key(key));
        let (saved, is_key) = (&self.jobs[at].saved, |item: &Item| matches!(item, Item::Key(_)));
        if saved.iter().filter(|item| is_key(item)).count() > 1000
            && self.follows_8(Rule::KeysAreBounded)
        {
            let oldest = saved.iter().position(is_key).unwrap();
            self.jobs[at].saved.remove(oldest);
        }
    }

    /// Whether the mailbox would be within its limits with this further message, if any.
    fn mailbox_holds(&self, at: usize, value: Option<&str>) -> bool {
        let unread = self.jobs[at].unread().into_iter().map(|message| message.value.len());
        let lengths: Vec<_> = unread.chain(value.map(str::len)).collect();
        lengths.len() <= 1000 && lengths.iter().sum::<usize>() <= 1 << 20
            || self.ignores(Rule::MailboxesAreBounded)
    }

    pub(super) fn send(&mut self, call: &SendMessage) -> Result<CommandReply, Rejection> {
        let SendMessage { job: id, topic, value, key } = call.clone();
        let key = Key::Message(key);
        if self.knows_key(&id, &key) && self.follows_8(Rule::MessagesRepeat) {
            self.encounter("message repeated");
            return Ok(CommandReply::Signalled(CallEffect::Duplicate));
        }
        let (_, state) =
            self.known(&id).ok_or_else(|| Rejection::JobNotFound { job: id.clone() })?;
        let can_read = !state.is_terminal()
            || state == JobState::Failed && self.follows_8(Rule::FailedJobsTakeMessages);
        let Some(at) = self.position_of(&id).filter(|_| can_read) else {
            return Err(Rejection::WrongState { job: id, state });
        };
        let (job, unread) = (&self.jobs[at], self.jobs[at].unread());
        let was_closed = job.receives().any(|receive| receive.has_closed);
        let is_closed = job
            .receives()
            .max_by_key(|receive| receive.rev)
            .is_some_and(|receive| receive.has_closed);
        if is_closed || was_closed && self.ignores(Rule::ReceivesReopen) {
            return self.refuse(at, SavedRefusal::MailboxClosed);
        }
        let is_for_plain_wait = self.takes_messages(job, &job.wait_named(&topic));
        let is_first_of =
            |topics: &[StepName]| unread.iter().all(|message| !topics.contains(&message.topic));
        let is_awaited = self.follows_8(Rule::AwaitedMessagesPass)
            && (job
                .receives()
                .any(|receive| receive.topics.contains(&topic) && is_first_of(&receive.topics))
                || is_for_plain_wait && is_first_of(std::slice::from_ref(&topic)));
        if !self.mailbox_holds(at, (!is_awaited).then_some(&*value)) {
            return self.refuse(at, SavedRefusal::MailboxFull);
        }
        if self.is_short
            && !is_awaited
            && !unread.is_empty()
            && self.follows_8(Rule::ShortageLimitsMessages)
        {
            self.encounter("message refused in a shortage");
            return self.refuse(at, SavedRefusal::Shortage);
        }
        let wakes_plain_wait = is_for_plain_wait
            && job.waiting_for() == Some(&topic)
            && self.follows_10(Rule::MessagesWakePlainWaits);
        let wakes = wakes_plain_wait
            || self.follows_8(Rule::MessagesWake)
                && job
                    .waiting_for()
                    .is_some_and(|name| job.wait_named(name).topics().contains(&topic));
        self.encounter_all(&[
            (wakes_plain_wait, "message wakes a wait without topics"),
            (wakes, "message wakes its job"),
            (!wakes && job.waiting_for().is_some(), "message leaves its job waiting"),
            (was_closed, "message for a reopened mailbox"),
            (state == JobState::Failed, "message for a failed job"),
            (job.marks.source.is_some(), "message for a moved dead letter"),
        ]);
        let message =
            Message { topic, value, at: WallMs(self.wall), sent: self.promised(), rev: self.rev };
        self.keep(at, Item::Unread(message));
        self.remember_key(at, key);
        Ok(self.acknowledge(at, wakes))
    }

    /// Gives a receive that hasn't ended the oldest message of its topics. A signal with its name becomes a message first.
    /// From version 10 on, an unread signal of its topics comes before all messages.
    pub(super) fn receive(
        &mut self,
        at: usize,
        wait: &mut WaitItem,
        call: &WorkflowWait,
    ) -> Result<(), Rejection> {
        let (deadline, rev) = (wait.deadline.unwrap(), self.rev);
        let offered = self.signal_for(at, &call.topics);
        if offered.as_ref().is_some_and(|message| message.topic == wait.name) {
            (wait.signal, wait.key) = (None, None);
        }
        let signal = wait.signal.take().filter(|_| self.follows_8(Rule::SignalsBecomeMessages));
        let signal = signal.map(|value| Message {
            topic: wait.name.clone(),
            value,
            at: wait.signalled_at,
            sent: 0,
            rev,
        });
        let fitting = signal.clone().filter(|message| self.mailbox_holds(at, Some(&message.value)));
        let mut unread = self.jobs[at].unread();
        unread.extend(&fitting);
        unread.retain(|message| {
            call.topics.contains(&message.topic) || self.ignores(Rule::ReceivesMatchTopics)
        });
        let next =
            if self.follows_8(Rule::OldestMessageFirst) { unread.first() } else { unread.last() };
        let is_late = next.is_some_and(|message| message.sent > deadline)
            && self.follows_8(Rule::LateMessagesStay);
        let takes_late = call.closes && self.follows_8(Rule::ClosingTakesLateMessages);
        let message =
            offered.clone().or_else(|| next.copied().filter(|_| !is_late || takes_late).cloned());
        wait.signal = message.as_ref().map(|message| message.value.clone());
        let counted = wait.signal.as_deref().filter(|_| self.follows_8(Rule::ReadMessagesCount));
        self.check_own_limits(at, |item| item.is_wait(&wait.name), 1, counted.unwrap_or_default())?;

        self.encounter_all(&[
            (signal.is_some(), "signal becomes a message"),
            (message.is_some(), "message received"),
            (is_late && takes_late, "closing receive takes a late message"),
            (is_late && !takes_late, "receive leaves a late message"),
        ]);
        if signal.is_some() {
            self.keep(at, fitting.map_or(Item::Dropped, Item::Unread));
        }
        if let Some(key) = wait.key.take().filter(|_| self.follows_8(Rule::ConvertedSignalsRepeat))
        {
            self.remember_key(at, key);
        }
        if let Some(Message { topic, .. }) = &offered {
            self.encounter("receive takes a signal");
            self.jobs[at].saved.retain(|item| !item.is_wait(topic) || *topic == wait.name);
        }
        let taken = message
            .as_ref()
            .map(|message| message.rev)
            .filter(|_| self.follows_8(Rule::MessagesAreReadOnce));
        self.jobs[at]
            .saved
            .retain(|item| !matches!(item, Item::Unread(message) if Some(message.rev) == taken));
        for item in &mut self.jobs[at].saved {
            if let Item::Wait(WaitItem { receive: Some(earlier), .. }) = item {
                earlier.topics.clear();
            }
        }
        let has_timed_out = message.is_none() && deadline <= self.promised();
        wait.receive = Some(Receive {
            topics: if message.is_some() || has_timed_out {
                Vec::new()
            } else {
                call.topics.clone()
            },
            message,
            has_closed: has_timed_out && call.closes && self.follows_8(Rule::TimeoutsClose),
            rev,
        });
        Ok(())
    }
}
