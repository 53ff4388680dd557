//! What a job saves so that a later attempt can resume: steps, a checkpoint, waits and signals (guarantees, S32).

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    ClockMs, Job, JobId, JobState, LeaseRef, StepFailure, StepName, Token, WallMs, WorkflowState,
};

/// The most steps and waits of a job. Since log version 8, it may have as many early signals besides.
pub const SAVED_NAMES_MAX: usize = 1000;
/// The largest saved value, bytes.
pub const SAVED_VALUE_BYTES_MAX: usize = 256 << 10;
/// The most bytes of all values of a job. Since log version 8, its signals may have as many besides.
pub const SAVED_BYTES_MAX: usize = 1 << 20;
/// The largest signal during a shortage, bytes.
pub const SHORT_SIGNAL_BYTES: usize = 256;
/// How many lost attempts of a job may go uncounted because they saved something new.
pub const FREE_ATTEMPTS_MAX: u32 = 1000;
/// The longest wait, ms (100 years). It stands for a wait without a timeout.
pub const WAIT_TIMEOUT_MS_MAX: u64 = 100 * 365 * 86_400_000;
/// The place of a restart's checkpoint in the order of saves. No retry discards it.
pub(crate) const RESTART_SEQUENCE: u64 = 0;

/// A value that a lease holder saves.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Save {
    /// The job and its token.
    pub lease: LeaseRef,
    /// What the value is.
    pub target: SaveTarget,
    /// The value as JSON.
    pub value: Arc<str>,
}

/// The kind of a [`Save`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SaveTarget {
    /// The result of this step. Its first value stays.
    Step(StepName),
    /// The checkpoint with this number, which must follow the last one. So a delayed save can't undo a later one.
    Checkpoint(u64),
    /// Like `Step`, and a new value resets the job's attempts.
    WorkflowStep(StepName),
    /// The error of a workflow's step. The value is its message as plain text.
    StepError(StepFailure),
}

/// A lease holder asks for a signal. Unless that has arrived or timed out, the job is released until it does.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Wait {
    /// The job and its token.
    pub lease: LeaseRef,
    /// The signal's name.
    pub name: StepName,
    /// The timeout, ms. Only that of the first call counts.
    pub timeout_ms: u64,
    /// Whether the job expects no signal. Only reads depend on it.
    pub is_sleep: bool,
    /// Whether the job stays leased, because its worker has unsaved work. The worker then asks again.
    pub keeps_lease: bool,
}

/// A value for a job's present or later wait.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Signal {
    /// The job.
    pub job: JobId,
    /// The signal's name.
    pub name: StepName,
    /// The value as JSON.
    pub value: Arc<str>,
}

/// The state of a wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WaitStatus {
    /// The wait isn't over.
    Waiting,
    /// The signal came first.
    Signalled,
    /// The deadline came first.
    TimedOut,
}

/// The reason why a job's saved values or child sets rule out a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SavedRefusal {
    /// The checkpoint doesn't follow the last one, which has this number.
    CheckpointNumber(u64),
    /// The job would exceed a limit of names or bytes.
    OverLimit,
    /// The job is in a dead-letter queue.
    ReadOnly,
    /// The job already has this signal with another value.
    OtherValue,
    /// The signal comes after the timeout.
    TimedOut,
    /// The job already has an unread signal, and space is short.
    Shortage,
    /// The job waits for a signal, so it has no delay to change.
    IsWaiting,
    /// The signal has the name of a wait that takes messages.
    IsReceive,
    /// The job has too many unread messages.
    MailboxFull,
    /// The job has closed its mailbox.
    MailboxClosed,
    /// The job ended with unsaved outcomes, so a retry must say where it resumes.
    UnsavedOutcomes,
    /// A signal or a receive has the name of a child set.
    IsSet,
    /// A child set has the name of another wait or of a signal.
    NotASet,
    /// The set that the job would wait for lacks children.
    PartlyAdded,
    /// The set has another total or digest.
    OtherItems,
    /// The batch has finished, so it takes no more children.
    BatchEnded,
    /// A batch can only retry its unsuccessful children.
    IsBatch,
    /// The job is a child that has completed.
    ChildCompleted,
    /// The job's parent has read its outcome.
    ChildRead,
    /// The cancellation would reach descendants in queues that the access token isn't for.
    ForeignChildren,
}

/// Everything that a job has saved. Copies of the job share it. Opaque to other crates.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedState {
    pub(crate) steps: Vec<NamedValue>,
    /// The values of the signals. They are apart from `waits`, so that a completion drops them in O(1).
    pub(crate) signals: Vec<NamedValue>,
    pub(crate) waits: Vec<WaitRecord>,
    pub(crate) checkpoint: Option<Box<Checkpoint>>,
    /// The position in `waits` of the wait for which the job was released, until the job wakes.
    pub(crate) waiting: Option<usize>,
    /// The last place in the order of saves.
    pub(crate) sequence: u64,
    /// The number of lost attempts that didn't count.
    pub(crate) free_attempts: u32,
    /// The lengths of all values, of the names in `steps` and `signals`, and of those in `waits`.
    pub(crate) value_bytes: usize,
    pub(crate) value_name_bytes: usize,
    pub(crate) wait_name_bytes: usize,
    /// A snapshot stores it after the rest.
    #[serde(skip)]
    pub(crate) workflow: Option<Arc<WorkflowState>>,
    /// The places in the order of saves after the first number and up to the second. They followed a failure that an operator
    /// has retried, so the job may no longer call them. A snapshot stores it after the rest.
    #[serde(skip)]
    pub(crate) optional: (u64, u64),
}

/// The value of a step or a signal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedValue {
    /// The name.
    pub name: StepName,
    /// The value as JSON.
    pub value: Arc<str>,
    /// When it was saved.
    pub at: WallMs,
    pub(crate) sequence: u64,
}

/// A job's last checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// Its number, from 1.
    pub number: u64,
    /// The value as JSON.
    pub value: Arc<str>,
    /// When it was saved.
    pub at: WallMs,
    pub(crate) sequence: u64,
}

/// A wait that a job has reached, or a signal that came earlier.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WaitRecord {
    pub(crate) name: StepName,
    /// `None` until the job reaches the wait.
    pub(crate) deadline: Option<ClockMs>,
    /// The hash of the signal's value, which identifies repeats after the value is dropped. 0 for a message or a child set.
    pub(crate) signal: Option<u64>,
    /// The last attempt that this wait released.
    pub(crate) released: Option<Token>,
    /// Whether a worker has got the signal or the timeout.
    pub(crate) is_read: bool,
    pub(crate) is_sleep: bool,
    pub(crate) sequence: u64,
}

impl WaitRecord {
    pub(crate) fn status(&self, now: ClockMs) -> WaitStatus {
        if self.signal.is_some() {
            WaitStatus::Signalled
        } else if self.deadline.is_some_and(|deadline| deadline <= now) {
            WaitStatus::TimedOut
        } else {
            WaitStatus::Waiting
        }
    }
}

impl SavedState {
    pub(crate) fn step(&self, name: &StepName) -> Option<&NamedValue> {
        self.steps.iter().find(|step| step.name == *name)
    }

    pub(crate) fn wait(&self, name: &StepName) -> Option<&WaitRecord> {
        self.waits.iter().find(|wait| wait.name == *name)
    }

    /// Whether the job need no longer call what it saved at this place in the order.
    pub(crate) fn is_optional(&self, sequence: u64) -> bool {
        self.optional.0 < sequence && sequence <= self.optional.1
    }

    pub(crate) fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    /// Counts a value that the caller adds to `steps` or `signals`.
    pub(crate) fn new_value(&mut self, name: StepName, value: Arc<str>, at: WallMs) -> NamedValue {
        self.value_bytes += value.len();
        self.value_name_bytes += name.as_str().len();
        NamedValue { name, value, at, sequence: self.next_sequence() }
    }

    /// The position of a wait, which is added if it is new.
    pub(crate) fn enter_wait(&mut self, name: &StepName) -> usize {
        self.waits.iter().position(|wait| wait.name == *name).unwrap_or_else(|| {
            self.wait_name_bytes += name.as_str().len();
            let (name, sequence) = (name.clone(), self.next_sequence());
            push(
                &mut self.waits,
                WaitRecord {
                    name,
                    deadline: None,
                    signal: None,
                    released: None,
                    is_read: false,
                    is_sleep: false,
                    sequence,
                },
            );
            self.waits.len() - 1
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.steps.is_empty()
            && self.waits.is_empty()
            && self.checkpoint.is_none()
            && self.workflow.is_none()
    }

    /// After steps, waits or signals were removed: drops the signals without a wait, and counts the rest again.
    pub(crate) fn compact(&mut self) {
        let waits: BTreeSet<_> = self.waits.iter().map(|wait| &wait.name).collect();
        self.signals.retain(|signal| waits.contains(&signal.name));
        self.steps.shrink_to_fit();
        self.signals.shrink_to_fit();
        self.waits.shrink_to_fit();
        [self.value_bytes, self.value_name_bytes, self.wait_name_bytes] = self.counted_bytes();
    }

    /// The names and the bytes of everything but the unread messages.
    pub(crate) fn usage(&self) -> (usize, usize) {
        let workflow = self.workflow();
        (
            self.steps.len() + self.waits.len() + workflow.errors.len(),
            self.value_bytes + workflow.bytes.outcomes,
        )
    }

    /// The part of [`SavedState::usage`] that senders decide: the names of early signals, and the bytes of all signals.
    pub(crate) fn signal_usage(&self) -> (usize, usize) {
        let early = self.waits.iter().filter(|wait| wait.deadline.is_none()).count();
        (early, self.signals.iter().map(|signal| signal.value.len()).sum())
    }

    /// The three sums of lengths, counted again.
    pub(crate) fn counted_bytes(&self) -> [usize; 3] {
        let values = || self.steps.iter().chain(&self.signals);
        [
            values()
                .map(|value| &value.value)
                .chain(self.checkpoint.iter().map(|checkpoint| &checkpoint.value))
                .map(|text| text.len())
                .sum(),
            values().map(|value| value.name.as_str().len()).sum(),
            self.waits.iter().map(|wait| wait.name.as_str().len()).sum(),
        ]
    }
}

/// Like `Vec::push`, but grows by a quarter, because most jobs have few values and all are in memory.
pub(crate) fn push<T>(list: &mut Vec<T>, item: T) {
    if list.len() == list.capacity() {
        list.reserve_exact(1 + list.len() / 4);
    }
    list.push(item);
}

impl Job {
    /// `None` unless the job has a step, checkpoint, wait, signal or message.
    #[inline]
    pub(crate) fn saved(&self) -> Option<&Arc<SavedState>> {
        self.holds()?.saved.as_ref()
    }

    /// Edits what the job has saved, if it has.
    pub(crate) fn saved_mut(&mut self) -> Option<&mut SavedState> {
        self.optional_fields
            .as_mut()?
            .output
            .as_mut()?
            .holds
            .as_mut()?
            .saved
            .as_mut()
            .map(Arc::make_mut)
    }

    /// The wait for which the job is released now.
    pub(crate) fn current_wait(&self) -> Option<&WaitRecord> {
        let saved = self.saved().filter(|_| self.state() == JobState::Scheduled)?;
        saved.waits.get(saved.waiting?)
    }
}
