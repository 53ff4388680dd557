//! Plays step errors, messages and restarts, and accounts for every acknowledged message (S32).

use state::*;

use super::{Delivery, Run};
use crate::{
    expectations::{
        Fact,
        Invariant::{MessagesAreReadOnce, UnsavedWorkFails},
        Job, MessageStatus, Retention, Saved, SentMessage,
    },
    features::Feature,
    history::{AfterError, CHECKPOINT, End, RECEIVE_NAMES, TOPIC},
};

impl Job {
    /// Notes a new outcome. The job's attempts and age count from it.
    pub(super) fn advance(&mut self, now: u64) {
        self.attempts = 1;
        self.facts.insert(Fact::Advanced);
        self.make_due(now, now);
    }

    /// The item with this name, which moves behind all others.
    pub(super) fn saved_last(&mut self, name: &'static str) -> &mut Saved {
        self.saved.sort_by_key(|saved| saved.name == name);
        self.saved_under(name)
    }
}

impl Run {
    pub(super) fn send_about(&mut self, job: usize, command: Command) -> Option<CommandReply> {
        self.send(self.users.jobs[job].with_its_token(command))
    }

    pub(super) fn fail_step(&mut self, position: usize, name: &'static str, after: AfterError) {
        let Some(delivery) = self.caller(position, true) else { return };
        let Delivery { job: position, lease, queue, .. } = self.deliveries[delivery].clone();
        let retry_in_ms = if let AfterError::Retry(ms) = after { Some(ms) } else { None };
        let (value, step): (_, StepName) = (self.new_value(), name.parse().unwrap());
        let target = SaveTarget::StepError(StepFailure {
            name: step.clone(),
            kind: "Declined".into(),
            attempt: self.requests.try_into().unwrap(),
            is_final: retry_in_ms.is_none(),
            retry_in_ms,
        });
        let save = Save { lease: lease.clone(), target, value: value.clone() };
        let reply = self.send_about(position, Command::Save(Box::new(save)));
        if !matches!(reply, Some(CommandReply::ErrorSaved { effect: CallEffect::First, .. })) {
            return;
        }
        let (now, job) = (self.users.now, &mut self.users.jobs[position]);
        job.effects.insert(Feature::StepErrors);
        let retention = match after {
            AfterError::Retry(_) => Retention::PendingRetry,
            AfterError::Raise => Retention::UnhandledError,
            AfterError::Handle | AfterError::LoseHandler(_) => Retention::Usual,
        };
        let stays_replaced = job.is(Fact::Replaced) && retry_in_ms.is_some();
        *job.saved_last(name) = Saved { name, value: Some(value), timeout_at: None, retention };
        job.facts.extend(stays_replaced.then_some(Fact::Replaced));
        match retry_in_ms {
            Some(ms) => job.make_due(now + ms, now),
            None => job.advance(now),
        }
        match after {
            AfterError::Retry(ms) => self.end_delivery(delivery, End::Snooze(ms)),
            AfterError::Handle => {}
            AfterError::Raise => {
                let mark = Command::MarkAttempt(lease, AttemptMark::Forget(vec![step]));
                self.send_about(position, mark).unwrap();
                self.end_delivery(delivery, End::FailForGood);
            }
            AfterError::LoseHandler(end) => {
                job.facts.extend([Fact::Refused, Fact::Unsaved]);
                let mark = Command::MarkAttempt(lease.clone(), AttemptMark::Unsaved(true));
                self.send_about(position, mark).unwrap();
                self.end_delivery(delivery, end);
                let outline = self.state.outline(&lease.job).unwrap();
                let holds = (outline.state, outline.queue)
                    == (JobState::Failed, Some(queue.name()))
                    && self.state.can_retry(&lease.job, Dependencies::Ignore).is_err();
                self.users.require_of(position, UnsavedWorkFails, holds, "may run again");
            }
        }
    }

    pub(super) fn send_message(&mut self, position: usize, topic: &'static str) {
        let Some(position) = position.checked_rem(self.users.jobs.len()) else { return };
        let (value, job) = (self.new_value(), &self.users.jobs[position]);
        let message = SendMessage {
            job: job.add.job.id.clone(),
            topic: topic.parse().unwrap(),
            value: value.clone(),
            key: value.clone(),
        };
        if self.call(job.with_its_token(Command::SendMessage(Box::new(message))), vec![]).is_none()
        {
            return;
        }
        let (at, job) = (self.users.now, &mut self.users.jobs[position]);
        job.messages.push(SentMessage { topic, value, at, status: MessageStatus::Unread });
        job.facts.remove(&Fact::Replaced);
        job.effects.insert(Feature::Messages);
        if topic == TOPIC {
            self.expect_wake(position, &RECEIVE_NAMES);
        }
    }

    pub(super) fn receive(&mut self, position: usize, name: &'static str, timeout_ms: u64) {
        let Some(delivery) = self.caller(position, true) else { return };
        let Delivery { job: position, lease, .. } = self.deliveries[delivery].clone();
        let receive = Command::WorkflowWait(Box::new(WorkflowWait {
            wait: Wait {
                lease,
                name: name.parse().unwrap(),
                timeout_ms,
                keeps_lease: false,
                is_sleep: false,
            },
            topics: vec![TOPIC.parse().unwrap()],
            closes: false,
            wake_in_ms: None,
        }));
        let reply = self.call(self.users.jobs[position].with_its_token(receive), vec![]);
        let Some(CommandReply::Waited { effect, status }) = reply else { return };
        // Only the holder can repeat a call that didn't release the job.
        self.calls.pop_if(|_| status != WaitStatus::Waiting);
        if effect == CallEffect::Duplicate {
            return;
        }
        let (now, job) = (self.users.now, &mut self.users.jobs[position]);
        let timeout_at = *job.saved_under(name).timeout_at.get_or_insert(now + timeout_ms);
        let oldest = job.messages.iter_mut().find(|sent_message| {
            (sent_message.topic, sent_message.status) == (TOPIC, MessageStatus::Unread)
                && sent_message.at <= timeout_at
        });
        let expected = match oldest {
            Some(message) => {
                message.status = MessageStatus::ReadBy(name);
                WaitStatus::Signalled
            }
            None if timeout_at <= now => WaitStatus::TimedOut,
            None => WaitStatus::Waiting,
        };
        job.effects.insert(Feature::Messages);
        if status == WaitStatus::Waiting {
            self.deliveries[delivery].is_held = false;
            (job.attempts, job.waiting_for) = (job.attempts - 1, Some(name));
            job.make_due(timeout_at, now);
        } else {
            job.saved_last(name);
            job.advance(now);
        }
        let what = "missed its message or its timeout";
        self.users.require_of(position, MessagesAreReadOnce, status == expected, what);
    }

    pub(super) fn restart(&mut self, position: usize) {
        let Some(delivery) = self.caller(position, true) else { return };
        let Delivery { job, lease, .. } = self.deliveries[delivery].clone();
        let value = self.new_value();
        let restart = Command::Restart(Box::new(Restart { lease, value: value.clone() }));
        if self.call(self.users.jobs[job].with_its_token(restart), vec![delivery]).is_none() {
            return;
        }
        self.deliveries[delivery].is_held = false;
        let (now, job) = (self.users.now, &mut self.users.jobs[job]);
        job.saved.retain_mut(|saved| {
            saved.timeout_at = None;
            saved.retention == Retention::UnreadSignal
        });
        let state = job.saved_under(CHECKPOINT);
        (state.value, state.retention) = (Some(value), Retention::RestartState);
        for message in job
            .messages
            .iter_mut()
            .filter(|sent_message| sent_message.status != MessageStatus::Unread)
        {
            message.status = MessageStatus::Past;
        }
        job.attempts = 0;
        job.make_due(now, now);
        job.facts.insert(Fact::Restarted);
        job.effects.insert(Feature::Restarts);
    }

    /// Checks that each message is in exactly one place, after following a completion or a retry.
    pub(super) fn read_mailbox(&mut self, position: usize, view: &SavedView) {
        use MessageStatus::{Dropped, Past, ReadBy, Unread};
        let job = &mut self.users.jobs[position];
        for message in &mut job.messages {
            message.status = match (message.status, job.state == JobState::Completed) {
                (Unread, true) => Dropped,
                (ReadBy(_), true) | (Dropped, false) => Past,
                (ReadBy(name), _) if job.saved.iter().all(|saved| saved.name != name) => Unread,
                (status, _) => status,
            };
        }
        let values = |status| {
            job.messages
                .iter()
                .filter(move |sent_message| sent_message.status == status)
                .map(|sent_message| &*sent_message.value)
        };
        let received = |name| view.waits().find(|wait| wait.name.as_str() == name)?.value;
        let holds = values(Unread).eq(view.messages().iter().map(|message| &*message.value))
            && values(Dropped).count() as u64 == view.dropped_messages
            && (job.messages.is_empty()
                || RECEIVE_NAMES.into_iter().all(|name| values(ReadBy(name)).eq(received(name))));
        self.users.require(MessagesAreReadOnce, holds, || format!("job {position} has {view:?}"));
    }
}
