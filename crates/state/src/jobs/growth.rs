//! What a command would add to a job's values. The leader decides by this what it refuses in a shortage, so no rule depends on it.

use crate::{
    Command, Job, JobId, JobState, LeaseRef, SHORT_SIGNAL_BYTES, Save, SaveTarget, SavedState,
    Signal, State, Version, Wait, WaitStatus, WorkflowWait,
    jobs::mailbox::signal_key,
    model::{chain, children::ChildSet},
    state::FoundJobOrTombstone,
};

/// The effect of a save, wait, signal, message, restart or result on the size of its job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Growth {
    /// It is a repeat, reads what is stored, deletes at least its own size, or will be rejected.
    None,
    /// A save that replaces a value of at least its size. A job can send any number of them.
    Replacement,
    /// A new or longer value of the lease holder.
    Value,
    /// A new wait during which the job stays leased, or a workflow's poll of such a wait.
    LeasedWait,
    /// A wait that releases the job for the first time.
    ReleasingWait {
        /// Whether the job needs further input, and its signals, read messages and restart state exceed a short signal.
        holds_input: bool,
    },
    /// A signal or a message that its job waits for.
    AwaitedInput {
        /// Whether the job occupies a worker meanwhile.
        is_leased: bool,
    },
    /// Any other signal or message.
    EarlyInput,
    /// New children.
    Children {
        /// Whether their parent can't go on without them, because it has no unfinished child.
        is_exempt: bool,
    },
    /// An unsaved outcome of a parent, which can't release its slot to its children before it has saved it.
    ParentFlush,
}

impl State {
    /// How a command would change its job now. It doesn't count the follow-up jobs of a completion.
    pub fn growth_of(&self, command: &Command) -> Growth {
        self.growth_unless_rejected(command).unwrap_or(Growth::None)
    }

    fn growth_unless_rejected(&self, command: &Command) -> Option<Growth> {
        let find = |id: &JobId| match (self.find(id)?, command) {
            (found, Command::Restricted(restricted)) if !restricted.restriction.has_job(&found) => {
                None
            }
            (FoundJobOrTombstone::Job(job), _) => Some(job),
            (FoundJobOrTombstone::Tombstone(..), _) => None,
        };
        // A former holder must learn that its token is stale, because it would run on after a refusal.
        let leased = |lease: &LeaseRef| {
            find(&lease.job).filter(|job| job.lease_under(lease.token).is_some())
        };
        let recipient = |id: &JobId| find(id).filter(|job| job.check_can_receive().is_ok());
        let exchange = |lease: &LeaseRef, bytes: usize, deleted: fn(&SavedState) -> usize| {
            let job = leased(lease)?;
            let deleted_bytes = job.saved().map_or(0, |saved| deleted(saved));
            let sets = self.families.get(&job.number).into_iter().flat_map(|family| family.live());
            let row_bytes: u64 = sets.map(ChildSet::evictable_bytes).sum();
            Some(if bytes as u64 > deleted_bytes as u64 + row_bytes {
                Growth::Value
            } else {
                Growth::None
            })
        };
        Some(match command.inner() {
            Command::Save(save) => {
                let job = leased(&save.lease)?;
                let family = self.families.get(&job.number).filter(|_| job.has_unsaved_outcomes());
                match save_growth(&job, save) {
                    Growth::Value
                        if family.is_some_and(|family| family.live().any(|set| !set.is_read)) =>
                    {
                        Growth::ParentFlush
                    }
                    growth => growth,
                }
            }
            Command::AddChildren(page) => self.page_growth(page)?,
            Command::Wait(wait) => self.wait_growth(leased(&wait.lease)?.as_ref(), wait, None),
            Command::WorkflowWait(wait) => {
                self.wait_growth(leased(&wait.wait.lease)?.as_ref(), &wait.wait, Some(wait))
            }
            Command::Signal(signal) => {
                self.signal_growth(recipient(&signal.job)?.as_ref(), signal, None)
            }
            Command::SignalWithDigest { signal, digest } => {
                self.signal_growth(recipient(&signal.job)?.as_ref(), signal, Some(*digest))
            }
            Command::SendMessage(message) => {
                let job = recipient(&message.job)?;
                if job.workflow().keys.contains(&chain::hash_of(&message.key)) {
                    Growth::None
                } else {
                    input_growth(&job, self.awaits_message(&job, &message.topic))
                }
            }
            Command::Restart(restart) => {
                exchange(&restart.lease, restart.value.len(), deleted_by_restart)?
            }
            Command::Complete(complete) => {
                exchange(&complete.lease, complete.result.as_ref()?.len(), |saved| {
                    saved.usage().1 + saved.workflow().bytes.unread
                })?
            }
            _ => Growth::None,
        })
    }

    fn wait_growth(&self, job: &Job, wait: &Wait, workflow: Option<&WorkflowWait>) -> Growth {
        let (now, mailbox) = (self.promised_clock(), job.workflow());
        let known = job.saved().and_then(|saved| saved.wait(&wait.name));
        let deadline = known.and_then(|wait| wait.deadline).unwrap_or(now.after(wait.timeout_ms));
        // A workflow polls for as long as a shortage keeps it in its slot, which must not use the log's last space.
        let is_free = |released: bool| if wait.keeps_lease { workflow.is_none() } else { released };
        let has_value = job.saved().is_some_and(|saved| match workflow {
            Some(call) if !call.topics.is_empty() => {
                mailbox.next_message(call, deadline).is_some()
                    || self.version >= Version::TENTH
                        && saved.signal_of_topics(&call.topics).is_some()
            }
            _ => {
                self.version >= Version::TENTH
                    && !wait.is_sleep
                    && saved.message_named(&wait.name, deadline).is_some()
            }
        });
        if has_value
            || !wait.keeps_lease && self.set_named(job.number, &wait.name).is_some()
            || known.is_some_and(|wait| {
                is_free(wait.released.is_some()) || wait.status(now) != WaitStatus::Waiting
            })
        {
            return Growth::None;
        }
        if wait.keeps_lease || deadline <= now {
            return Growth::LeasedWait;
        }
        let signals =
            job.saved().into_iter().flat_map(|saved| &saved.signals).map(|signal| &signal.value);
        let messages =
            mailbox.receives.iter().filter_map(|receive| Some(&receive.message.as_ref()?.value));
        let state = job
            .saved()
            .filter(|_| mailbox.restarts > 0)
            .and_then(|saved| Some(&saved.checkpoint.as_ref()?.value));
        let has_input =
            signals.chain(messages).chain(state).map(|signals| signals.len()).sum::<usize>()
                > SHORT_SIGNAL_BYTES;
        Growth::ReleasingWait { holds_input: has_input && !wait.is_sleep }
    }

    fn signal_growth(&self, job: &Job, signal: &Signal, digest: Option<u64>) -> Growth {
        let known = job.saved().and_then(|saved| saved.wait(&signal.name));
        let was_read = |hash| job.workflow().keys.contains(&signal_key(&signal.name, hash));
        if known.is_some_and(|wait| wait.status(self.promised_clock()) != WaitStatus::Waiting)
            || digest.is_some_and(was_read)
        {
            return Growth::None;
        }
        input_growth(job, known.is_some())
    }
}

fn input_growth(job: &Job, is_awaited: bool) -> Growth {
    let is_leased = matches!(job.state(), JobState::Claimed | JobState::Running);
    if is_awaited { Growth::AwaitedInput { is_leased } } else { Growth::EarlyInput }
}

fn save_growth(job: &Job, save: &Save) -> Growth {
    let Some(saved) = job.saved() else { return Growth::Value };
    let (is_known, replaced) = match &save.target {
        SaveTarget::Step(name) | SaveTarget::WorkflowStep(name) => {
            (saved.step(name).is_some(), saved.workflow().error(name).map(|error| &error.message))
        }
        SaveTarget::StepError(failure) => {
            let last = saved.workflow().error(&failure.name);
            let is_repeat = last.is_some_and(|error| {
                error.retry_at.is_none()
                    || (failure.attempt, failure.is_final) <= (error.attempt, false)
            });
            (is_repeat || saved.step(&failure.name).is_some(), last.map(|error| &error.message))
        }
        SaveTarget::Checkpoint(number) => {
            let last = saved.checkpoint.as_ref();
            (
                last.is_some_and(|checkpoint| checkpoint.number >= *number),
                last.map(|checkpoint| &checkpoint.value),
            )
        }
    };
    match replaced {
        _ if is_known => Growth::None,
        Some(value) if value.len() >= save.value.len() => Growth::Replacement,
        _ => Growth::Value,
    }
}

/// A lower bound, because no signal counts while one is unread.
fn deleted_by_restart(saved: &SavedState) -> usize {
    let has_unread = saved.waits.iter().any(|wait| wait.signal.is_some() && !wait.is_read);
    saved.usage().1 - if has_unread { saved.signal_usage().1 } else { 0 }
}
