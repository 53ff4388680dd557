//! Waits and signals (guarantees, S32). A signal is stored in its job, so it doesn't matter which of the two comes first.

use std::{borrow::Cow, sync::Arc};

use crate::{
    CallEffect, CommandReply, Delay, Job, JobId, JobNumber, JobState, Rejection, Release,
    ReleaseWithDetails, SavedRefusal, SavedState, SetId, Signal, State, Version,
    WAIT_TIMEOUT_MS_MAX, Wait, WaitStatus, WorkflowWait,
    jobs::{cancelled_runs::stop_poll_ms, mailbox::signal_key},
    model::{chain, job::AttemptFlags, saved::push},
    state::FoundJobOrTombstone,
};

impl Job {
    /// Checks that the job may still read a signal or a message. A failed job does after its retry.
    pub(super) fn check_can_receive(&self) -> Result<(), Rejection> {
        if self.state().is_terminal() && self.state() != JobState::Failed {
            return Err(Rejection::WrongState { job: self.id.clone(), state: self.state() });
        }
        Ok(())
    }
}

impl State {
    /// What a job has saved. Repeats find it even after the job has moved out of the caller's reach as a dead letter.
    pub(super) fn saved_for_repeats(&self, id: &JobId) -> Option<Arc<SavedState>> {
        match self.find_or_moved(id)? {
            FoundJobOrTombstone::Job(job) => job.saved().cloned(),
            FoundJobOrTombstone::Tombstone(..) => None,
        }
    }

    /// The job that a signal or a message is for.
    pub(super) fn recipient(&self, id: &JobId) -> Result<Cow<'_, Arc<Job>>, Rejection> {
        match self.find(id) {
            None => Err(Rejection::JobNotFound { job: id.clone() }),
            Some(FoundJobOrTombstone::Job(job)) => Ok(job),
            Some(left) => Err(Rejection::WrongState { job: id.clone(), state: left.state() }),
        }
    }

    /// `workflow` is the command that contains `wait`, if any.
    pub(crate) fn wait(
        &mut self,
        wait: &Wait,
        workflow: Option<&WorkflowWait>,
    ) -> Result<CommandReply, Rejection> {
        let &Wait { ref lease, ref name, timeout_ms, is_sleep, keeps_lease } = wait;
        let repeated = |status| Ok(CommandReply::Waited { effect: CallEffect::Duplicate, status });
        let known = self.saved_for_repeats(&lease.job).and_then(|saved| saved.wait(name).cloned());
        // The caller no longer holds the job, so it must not learn that it may go on.
        if !keeps_lease && known.as_ref().is_some_and(|known| known.released == Some(lease.token)) {
            return repeated(WaitStatus::Waiting);
        }
        let number = self.leased_job(lease)?;
        let (job, now) = (self.job_by_number(number), self.promised_clock());
        let receive = workflow.filter(|wait| !wait.topics.is_empty());
        let set = self.check_set_wait(&job, name, receive.is_some())?;
        if let Some(known) = &known
            && known.status(now) != WaitStatus::Waiting
            && (known.is_read || job.check_writable().is_err() && receive.is_none())
        {
            // After a shortage, the worker saves its outcomes in their order, and repeats the waits between them.
            if workflow.is_some() && job.has_unsaved_outcomes() {
                self.rev.0 += 1;
                self.edit_saved(number, |saved| {
                    let position = saved.enter_wait(name);
                    saved.waits[position].sequence = saved.next_sequence();
                });
            }
            return repeated(known.status(now));
        }
        job.check_writable()?;
        let fixed = known.as_ref().and_then(|known| known.deadline);
        let deadline = fixed.unwrap_or(now.after(timeout_ms.min(WAIT_TIMEOUT_MS_MAX)));
        let is_new = known.is_none() || fixed.is_none() && self.version >= Version::EIGHTH;
        let takes_signals = self.version >= Version::TENTH;
        let value = receive.and_then(|call| {
            let saved = job.saved()?;
            let signal = saved.signal_of_topics(&call.topics).filter(|_| takes_signals);
            signal.map(|signal| &*signal.value).or_else(|| saved.next_value(call, deadline))
        });
        self.check_saved_limits(&job, is_new, value.unwrap_or_default(), 0)?;

        let is_by_name = takes_signals && receive.is_none() && set.is_none() && !is_sleep;
        let mut named_message = None;
        if is_by_name && known.as_ref().is_none_or(|known| known.signal.is_none()) {
            named_message = job.saved().and_then(|saved| saved.message_named(name, deadline));
        }
        if let Some(position) = named_message {
            self.check_signal_limits(&job, false, &job.workflow().messages[position].value)?;
        }

        let is_over = deadline <= now || known.as_ref().is_some_and(|known| known.signal.is_some());
        let stopping = set.filter(|set| is_over && self.has_running_descendants(*set));

        let mut status = WaitStatus::Waiting;
        self.edit_saved(number, |saved| {
            if let Some(call) = receive.filter(|_| takes_signals) {
                saved.offer_signal(name, &call.topics);
            }
            if let Some(position) = named_message {
                saved.take_as_signal(position);
            }
            let position = saved.enter_wait(name);
            if let Some(call) = receive {
                saved.convert_signal(name);
                let has_message =
                    saved.edit_workflow(|workflow| workflow.take(call, deadline, now));
                saved.waits[position].signal = has_message.then_some(0);
            }
            let (sequence, wait) = (saved.next_sequence(), &mut saved.waits[position]);
            if wait.deadline.is_none() {
                // An early signal takes its place in the order only now, so that `retry --from` follows the job's code.
                (wait.deadline, wait.is_sleep, wait.sequence) =
                    (Some(deadline), is_sleep, sequence);
            }
            if stopping.is_none() {
                status = wait.status(now);
            }
            wait.is_read = status != WaitStatus::Waiting;
            if wait.is_read && workflow.is_some() {
                wait.sequence = sequence;
            }
            if !wait.is_read && !keeps_lease {
                wait.released = Some(lease.token);
                saved.waiting = stopping.is_none().then_some(position);
            }
        });
        if status == WaitStatus::Waiting && !keeps_lease {
            self.job_mut(number).flag_last_attempt(AttemptFlags::WAITED);
            let wake_in_ms = workflow.and_then(|wait| wait.wake_in_ms).unwrap_or(u64::MAX);
            let left_ms =
                if stopping.is_some() { stop_poll_ms(now, deadline) } else { deadline.0 - now.0 };
            let delay_ms = wake_in_ms.clamp(1, left_ms);
            let release = Release { lease: lease.clone(), delay_ms };
            let release = ReleaseWithDetails { release, reason: None, is_unstarted: false };
            self.release(release)?;
            self.restart_age(number);
            self.clear_stop(number);
        } else {
            self.rev.0 += 1;
        }
        if let Some(set) = stopping {
            self.cancel_unfinished_children(set);
        }
        if let Some(set) = set.filter(|_| status != WaitStatus::Waiting) {
            self.read_set(set, status);
        }
        if status != WaitStatus::Waiting && workflow.is_some() {
            self.record_outcome(number);
        }
        Ok(CommandReply::Waited { effect: CallEffect::First, status })
    }

    fn cancel_unfinished_children(&mut self, set: SetId) {
        self.edit_set(set, |set| {
            if set.counts.unfinished > 0 && !set.is_cancelling() {
                set.cancel();
            }
        });
    }

    /// `digest` is the same for all spellings of the value.
    pub(crate) fn signal(
        &mut self,
        Signal { job: id, name, value }: Signal,
        digest: Option<u64>,
    ) -> Result<CommandReply, Rejection> {
        let (text_hash, now, at) = (chain::hash_of(&value), self.promised_clock(), self.wall);
        let hash = digest.unwrap_or(text_hash);
        let is_repeat = |saved: Arc<SavedState>| {
            let first = saved.wait(&name).and_then(|known| known.signal);
            // Every wake has the same value, so that of an earlier round must not count.
            let is_wake = self.version >= Version::TENTH
                && saved.wait(&name).is_some_and(|known| known.is_sleep);
            let was_read =
                |hash| !is_wake && saved.workflow().keys.contains(&signal_key(&name, hash));
            [hash, text_hash].into_iter().any(|hash| first == Some(hash) || was_read(hash))
        };
        if self.saved_for_repeats(&id).is_some_and(is_repeat) {
            return Ok(CommandReply::Signalled(CallEffect::Duplicate));
        }
        let job = self.recipient(&id)?;
        let known = job.saved().and_then(|saved| saved.wait(&name));
        if self.set_named(job.number, &name).is_some() {
            return Err(job.refusal(SavedRefusal::IsSet));
        }
        if job.workflow().receive(&name).is_some() {
            return Err(job.refusal(SavedRefusal::IsReceive));
        }
        if known.is_some_and(|known| known.signal.is_some()) {
            return Err(job.refusal(SavedRefusal::OtherValue));
        }
        job.check_can_receive()?;
        if known.is_some_and(|known| known.status(now) == WaitStatus::TimedOut) {
            return Err(job.refusal(SavedRefusal::TimedOut));
        }
        self.check_signal_limits(&job, known.is_none(), &value)?;
        // The awaited signal is always accepted, or an unread one would keep the job waiting until the shortage ends.
        let has_unread = || {
            job.saved().is_some_and(|saved| {
                saved.waits.iter().any(|wait| wait.signal.is_some() && !wait.is_read)
            })
        };
        if self.has_shortage && known.is_none() && has_unread() {
            return Err(job.refusal(SavedRefusal::Shortage));
        }
        let (number, wakes) =
            (job.number, job.current_wait().is_some_and(|wait| wait.name == name));
        drop(job);
        self.deliver(number, wakes, |saved| {
            let position = saved.enter_wait(&name);
            saved.waits[position].signal = Some(hash);
            let signal = saved.new_value(name, value, at);
            push(&mut saved.signals, signal);
        });
        Ok(CommandReply::Signalled(CallEffect::First))
    }

    /// Stores a signal or a message in a job, and wakes the job if it waits for that.
    pub(super) fn deliver(
        &mut self,
        number: JobNumber,
        wakes: bool,
        store: impl FnOnce(&mut SavedState),
    ) {
        self.edit_saved(number, |saved| {
            store(saved);
            saved.waiting.take_if(|_| wakes);
        });
        let (job, now) = (self.job_by_number(number), self.promised_clock());
        let not_before = job.holds().and_then(|holds| holds.not_before);
        let queue = job.attributes.queue.clone();
        // A dead letter has re-entered its index with another size. It must still go if its queue was deleted.
        let exists = self.existing_queue(&queue).is_ok();
        self.indexes.timers.dead_letters.record_queue(&queue, exists);
        if wakes {
            let phase =
                self.phase_after(Delay::For(not_before.map_or(0, |at| at.0.saturating_sub(now.0))));
            self.transition(number, |job| job.phase = phase);
            self.restart_age(number);
        } else {
            self.rev.0 += 1;
        }
    }
}

#[cfg(test)]
mod tests;
