//! Waits and signals (guarantees, S32). A signal is stored in its job, so it doesn't matter which of the two comes first.

use crate::{
    CallEffect, Change, CommandReply, Delay, JobId, JobState, Rejection, Release,
    ReleaseWithDetails, SavedRefusal, Signal, State, StepName, WAIT_TIMEOUT_MS_MAX, Wait,
    WaitStatus,
    model::{
        chain,
        job::AttemptFlags,
        saved::{WaitRecord, push},
    },
    state::FoundJobOrTombstone,
};

impl State {
    /// A job's wait or signal. Repeats find it even after the job has moved out of the caller's reach as a dead letter.
    fn known_wait(&self, id: &JobId, name: &StepName) -> Option<WaitRecord> {
        match self.find(id).or_else(|| self.find_moved(self.reach.as_ref()?, id))? {
            FoundJobOrTombstone::Job(job) => job.saved()?.wait(name).cloned(),
            FoundJobOrTombstone::Tombstone(..) => None,
        }
    }

    pub(crate) fn wait(
        &mut self,
        wait: Wait,
        changes: &mut Vec<Change>,
    ) -> Result<CommandReply, Rejection> {
        let Wait { holding, name, timeout_ms, is_sleep, keeps_lease } = wait;
        let known = self.known_wait(&holding.job, &name);
        // The caller no longer holds the job, so it must not learn that it may go on.
        if !keeps_lease && known.as_ref().is_some_and(|known| known.released == Some(holding.token))
        {
            return Ok(CommandReply::Waited {
                once: CallEffect::Duplicate,
                status: WaitStatus::Waiting,
            });
        }
        let number = self.leased_job(&holding)?;
        let (job, now) = (self.job_numbered(number), self.promised_clock());
        if let Some(known) = &known
            && known.status(now) != WaitStatus::Waiting
            && (known.is_read || job.check_writable().is_err())
        {
            return Ok(CommandReply::Waited {
                once: CallEffect::Duplicate,
                status: known.status(now),
            });
        }
        job.check_writable()?;
        job.check_saved_limits(known.is_none(), "", 0)?;
        let deadline = known
            .and_then(|known| known.deadline)
            .unwrap_or(now.after(timeout_ms.min(WAIT_TIMEOUT_MS_MAX)));
        let mut status = WaitStatus::Waiting;
        self.edit_saved(number, |saved| {
            let (position, sequence) = (saved.enter_wait(&name), saved.next_sequence());
            let wait = &mut saved.waits[position];
            if wait.deadline.is_none() {
                // An early signal takes its place in the order only now, so that `retry --from` follows the job's code.
                (wait.deadline, wait.is_sleep, wait.sequence) =
                    (Some(deadline), is_sleep, sequence);
            }
            status = wait.status(now);
            wait.is_read = status != WaitStatus::Waiting;
            if !wait.is_read && !keeps_lease {
                (wait.released, saved.waiting) = (Some(holding.token), Some(position));
            }
        });
        if status == WaitStatus::Waiting && !keeps_lease {
            self.job_mut(number).flag_last_attempt(AttemptFlags::WAITED);
            let release = Release { holding, delay_ms: deadline.0 - now.0 };
            self.release(
                ReleaseWithDetails { release, reason: None, is_unstarted: false },
                changes,
            )?;
            self.restart_age(number);
        } else {
            self.rev.0 += 1;
        }
        Ok(CommandReply::Waited { once: CallEffect::First, status })
    }

    pub(crate) fn signal(
        &mut self,
        signal: Signal,
        changes: &mut Vec<Change>,
    ) -> Result<CommandReply, Rejection> {
        let Signal { job: id, name, value } = signal;
        let (hash, now, at) = (chain::hash_of(&value), self.promised_clock(), self.wall);
        let known = self.known_wait(&id, &name);
        let first = known.as_ref().and_then(|known| known.signal);
        if first == Some(hash) {
            return Ok(CommandReply::Signalled(CallEffect::Duplicate));
        }
        let job = match self.find(&id) {
            None => return Err(Rejection::JobNotFound { job: id }),
            Some(FoundJobOrTombstone::Job(job)) => job,
            Some(tombstone) => {
                return Err(Rejection::WrongState { job: id, state: tombstone.state() });
            }
        };
        if first.is_some() {
            return Err(job.refusal(SavedRefusal::OtherValue));
        }
        if job.state().is_terminal() && job.state() != JobState::Failed {
            return Err(Rejection::WrongState { job: id, state: job.state() });
        }
        if known.as_ref().is_some_and(|known| known.status(now) == WaitStatus::TimedOut) {
            return Err(job.refusal(SavedRefusal::TimedOut));
        }
        job.check_saved_limits(known.is_none(), &value, 0)?;
        let wakes = job.current_wait().is_some_and(|wait| wait.name == name);
        // The awaited signal is always accepted, or an unread one would keep the job waiting until the shortage ends.
        let has_unread = || {
            job.saved()
                .is_some_and(|it| it.waits.iter().any(|it| it.signal.is_some() && !it.is_read))
        };
        if self.is_short && known.is_none() && has_unread() {
            return Err(job.refusal(SavedRefusal::Shortage));
        }
        let (number, not_before) = (job.number, job.holds().and_then(|holds| holds.not_before));
        let queue = job.attributes.queue.clone();
        drop(job);
        self.edit_saved(number, |saved| {
            let position = saved.enter_wait(&name);
            saved.waits[position].signal = Some(hash);
            saved.waiting.take_if(|_| wakes);
            let signal = saved.new_value(name, value, at);
            push(&mut saved.signals, signal);
        });
        // A dead letter has re-entered its index with another size. It must still go if its queue was deleted.
        let exists = self.existing(&queue).is_ok();
        self.indexes.timers.dead_letters.note_queue(&queue, exists);
        if wakes {
            let phase =
                self.phase_after(Delay::For(not_before.map_or(0, |at| at.0.saturating_sub(now.0))));
            self.transition(number, changes, |job| job.phase = phase);
            self.restart_age(number);
        } else {
            self.rev.0 += 1;
        }
        Ok(CommandReply::Signalled(CallEffect::First))
    }
}

#[cfg(test)]
mod tests;
