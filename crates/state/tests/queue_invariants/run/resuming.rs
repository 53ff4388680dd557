//! Plays saves, waits and signals, and checks that reads show exactly those that were acknowledged (S32).

use std::{collections::BTreeMap, sync::Arc};

use state::*;

use super::Run;
use crate::{
    calls,
    expectations::{Fact, Invariant::SavedWorkStays, Job, Retention, Saved},
    features::Feature,
    history::{CHECKPOINT, Queue, RECEIVE_NAMES, TOPIC},
};

impl Job {
    pub(super) fn saved_under(&mut self, name: &'static str) -> &mut Saved {
        self.facts.remove(&Fact::Replaced);
        if self.saved.iter().all(|saved| saved.name != name) {
            self.saved.push(Saved {
                name,
                value: None,
                timeout_at: None,
                retention: Retention::Usual,
            });
        }
        self.saved.iter_mut().find(|saved| saved.name == name).unwrap()
    }

    /// Notes a retry that forgets. After unsaved outcomes, the name may be that of an unsaved step.
    pub(super) fn forget_from(&mut self, name: Option<&str>, version: u32) {
        self.sets.iter_mut().for_each(|set| set.is_unhandled = false);
        let mut is_forgotten = name.is_none();
        self.saved.retain_mut(|saved| {
            is_forgotten |= Some(saved.name) == name && saved.name != CHECKPOINT;
            saved.timeout_at.take_if(|_| is_forgotten);
            !is_forgotten
                || saved.retention == Retention::RestartState
                || saved.retention == Retention::UnreadSignal && version >= 10
        });
    }

    pub(super) fn forget_only(&mut self, name: &str) {
        self.sets.iter_mut().for_each(|set| set.is_unhandled = set.name == name);
        self.facts.insert(Fact::RetriedInPart);
        let is_step = self.set_named(name).is_none();
        for item in &mut self.saved {
            if item.name == name && is_step {
                item.retention = Retention::UnhandledError;
            } else if item.retention == Retention::UnhandledError {
                item.retention = Retention::Usual;
            }
        }
    }

    pub(super) fn with_its_token(&self, command: Command) -> Vec<Command> {
        let is_restricted = self.add.by_token && self.queue != Queue::Dead;
        vec![if is_restricted { calls::by_token(command) } else { command }]
    }
}

impl Run {
    /// One of the current or former leases. The handler of a current lease is called now, if the job was prefetched.
    pub(super) fn caller(&mut self, position: usize, is_held: bool) -> Option<usize> {
        let fitting =
            (0..self.deliveries.len()).filter(|number| self.deliveries[*number].is_held == is_held);
        let delivery = fitting.cycle().nth(position).filter(|_| self.state.version() >= 7)?;
        self.deliveries[delivery].has_started = true;
        self.users.jobs[self.deliveries[delivery].job].unstarted.retain(|_| !is_held);
        Some(delivery)
    }

    pub(super) fn new_value(&mut self) -> Arc<str> {
        format!("value-{};", self.request_id()).into()
    }

    pub(super) fn save(&mut self, position: usize, name: &'static str, is_held: bool) {
        let Some(delivery) = self.caller(position, is_held) else { return };
        let (delivery, value) = (self.deliveries[delivery].clone(), self.new_value());
        let target = if name == CHECKPOINT {
            let last = self
                .state
                .saved(&delivery.lease.job)
                .and_then(|saved| Some(saved.checkpoint()?.number));
            SaveTarget::Checkpoint(last.unwrap_or(0) + 1)
        } else {
            SaveTarget::Step(name.parse().unwrap())
        };
        let save =
            Command::Save(Box::new(Save { lease: delivery.lease, target, value: value.clone() }));
        let reply = self.send(self.users.jobs[delivery.job].with_its_token(save));
        let is_read_only = is_held && self.users.jobs[delivery.job].source.is_some();
        let holds = is_read_only || reply.is_some() == is_held;
        self.users.require_of(
            delivery.job,
            SavedWorkStays,
            holds,
            "took a former holder's save, or refused its holder's",
        );
        if let Some(CommandReply::Saved { effect: CallEffect::First, .. }) = reply {
            let job = &mut self.users.jobs[delivery.job];
            job.saved.retain(|saved| (saved.name, name) != (CHECKPOINT, CHECKPOINT));
            job.saved_under(name).value.get_or_insert(value);
            job.facts.insert(Fact::Advanced);
            job.effects.insert(Feature::Saves);
        }
    }

    pub(super) fn wait_for(&mut self, position: usize, name: &'static str, timeout_ms: u64) {
        let Some(delivery) = self.caller(position, true) else { return };
        let (position, lease) =
            (self.deliveries[delivery].job, self.deliveries[delivery].lease.clone());
        let wait = Wait {
            lease,
            name: name.parse().unwrap(),
            timeout_ms,
            keeps_lease: false,
            is_sleep: false,
        };
        let commands = self.users.jobs[position].with_its_token(Command::Wait(Box::new(wait)));
        let Some(CommandReply::Waited { effect, status }) = self.call(commands, vec![]) else {
            return;
        };
        let (now, job) = (self.users.now, &mut self.users.jobs[position]);
        if effect == CallEffect::First && job.saved_under(name).timeout_at.is_none() {
            job.saved_under(name).timeout_at = Some(now + timeout_ms);
            job.saved.sort_by_key(|saved| saved.name == name);
        }
        let wait = job.saved_under(name);
        if effect == CallEffect::First {
            wait.retention = Retention::Usual;
        }
        let (is_signalled, timeout_at) = (wait.value.is_some(), wait.timeout_at.unwrap_or(now));
        let holds = (status == WaitStatus::Signalled) == is_signalled
            && (status == WaitStatus::TimedOut) == (!is_signalled && timeout_at <= now);
        job.effects.insert(Feature::Waits);
        if status == WaitStatus::Waiting {
            self.deliveries[delivery].is_held = false;
            (job.attempts, job.waiting_for) = (job.attempts - 1, Some(name));
            job.make_due(timeout_at, now);
        } else {
            // Only the holder can repeat this call.
            self.calls.pop();
        }
        self.users.require_of(position, SavedWorkStays, holds, "missed its signal or its timeout");
    }

    pub(super) fn signal(&mut self, position: usize, name: &'static str) {
        let Some(position) = position.checked_rem(self.users.jobs.len()) else { return };
        let (id, value) = (self.users.jobs[position].add.job.id.clone(), self.new_value());
        let signal = Signal { job: id, name: name.parse().unwrap(), value: value.clone() };
        let commands = self.users.jobs[position].with_its_token(Command::Signal(Box::new(signal)));
        if self.call(commands, vec![]).is_none() {
            return;
        }
        let job = &mut self.users.jobs[position];
        job.saved_under(name).value.get_or_insert(value);
        job.saved_under(name).retention = Retention::UnreadSignal;
        job.effects.insert(Feature::Waits);
        self.expect_wake(position, &[name]);
    }

    /// Checks that a job has woken if it was at one of these waits.
    pub(super) fn expect_wake(&mut self, position: usize, waits: &[&str]) {
        let (now, job) = (self.users.now, &mut self.users.jobs[position]);
        if job.waiting_for.take_if(|waiting_for| waits.contains(waiting_for)).is_some() {
            job.make_due(now, now);
            // A unique job may have inherited a `Retry-After`. The drain shows that it runs later.
            let holds = self.state.outline(&job.add.job.id).unwrap().state == JobState::Pending
                || job.add.has_key() && self.sent.contains(&Feature::Pauses);
            self.users.require_of(position, SavedWorkStays, holds, "still waits after its signal");
        }
    }

    /// Sends each waiting job its signal or a message.
    pub(super) fn signal_all(&mut self) {
        for position in 0..self.users.jobs.len() {
            if let Some(name) = self.users.jobs[position].waiting_for {
                if RECEIVE_NAMES.contains(&name) {
                    self.send_message(position, TOPIC);
                } else {
                    self.signal(position, name);
                }
                self.read();
            }
        }
    }

    /// Reads the values of a job that is still retained.
    pub(super) fn read_saved(&mut self, position: usize) {
        let job = &mut self.users.jobs[position];
        job.waiting_for.take_if(|_| job.state != JobState::Scheduled);
        job.saved.retain(|_| job.state != JobState::Completed);
        let view = self.state.saved(&job.add.job.id).unwrap();
        let named = view
            .steps()
            .iter()
            .chain(view.signals())
            .map(|value| (value.name.as_str(), &value.value));
        let errors = view.errors().map(|error| (error.error.name.as_str(), &error.error.message));
        let read: BTreeMap<_, _> = named
            .chain(errors)
            .chain(view.checkpoint().map(|checkpoint| (CHECKPOINT, &checkpoint.value)))
            .collect();
        let holds = read
            == job
                .saved
                .iter()
                .filter_map(|saved| Some((saved.name, saved.value.as_ref()?)))
                .collect();
        self.users
            .require(SavedWorkStays, holds, || format!("job {position} has the values {read:?}"));
        self.read_mailbox(position, &view);
    }

    /// Whether a repeat of this wait, signal or message is a new call, because its job has left the state or has begun again.
    pub(super) fn may_have_forgotten(&self, command: &Command) -> bool {
        let (id, causes): (_, &[Fact]) = match command.inner() {
            Command::Wait(wait) => (&wait.lease.job, &[Fact::Requeued, Fact::Restarted]),
            Command::WorkflowWait(wait) => {
                (&wait.wait.lease.job, &[Fact::Requeued, Fact::Restarted])
            }
            Command::Signal(signal) => (&signal.job, &[Fact::Requeued]),
            Command::SendMessage(message) => (&message.job, &[]),
            _ => return false,
        };
        let job = &self.users.jobs[self.users.position(id)];
        self.state.explain_wait(id).is_none() || causes.iter().any(|cause| job.is(*cause))
    }
}
