//! What a workflow stores beside its steps and waits: the errors of steps, and a mailbox. Since log version 8.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{ClockMs, JobId, LeaseRef, SavedState, StepName, Token, Version, Wait, WallMs};

/// The most unread messages of a job.
pub const MESSAGES_MAX: usize = 1000;
/// The most bytes of a job's unread messages.
pub const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// How many keys of messages a job remembers.
pub const MESSAGE_KEYS_KEPT: usize = 1000;
/// The type in the start record of a step with one attempt. The stored struct can't get another field.
const ONLY_ATTEMPT: &str = "only attempt";

/// A failed attempt of a step. The value of its [`crate::Save`] is the error's message.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StepFailure {
    /// The step.
    pub name: StepName,
    /// The error's type, such as the name of an exception class.
    pub kind: Arc<str>,
    /// The number of the step's attempt, from 1.
    pub attempt: u32,
    /// Whether the step gets no further attempt.
    pub is_final: bool,
    /// The delay before the next attempt, ms. `None` for the job's backoff.
    pub retry_in_ms: Option<u64>,
}

/// A workflow's wait. Its end takes a place in the order of outcomes, and counts as progress.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WorkflowWait {
    /// The wait.
    pub wait: Wait,
    /// With topics, the wait is a *receive*: it takes a message instead of a signal.
    pub topics: Vec<StepName>,
    /// Whether a timeout closes the mailbox.
    pub closes: bool,
    /// The job wakes after this many ms even if the wait isn't over, to retry a step.
    pub wake_in_ms: Option<u64>,
}

/// A message for a job's mailbox.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SendMessage {
    /// The job.
    pub job: JobId,
    /// The topic.
    pub topic: StepName,
    /// The value as JSON.
    pub value: Arc<str>,
    /// Identifies repeats.
    pub key: Arc<str>,
}

/// A lease holder replaces the job's history with one value, and releases the job.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Restart {
    /// The job and its token.
    pub lease: LeaseRef,
    /// The new checkpoint as JSON.
    pub value: Arc<str>,
}

/// What a lease holder says about its attempt, in case that attempt is the last.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AttemptMark {
    /// Whether the job has acted on outcomes that a shortage kept it from saving.
    Unsaved(bool),
    /// A retry forgets the errors of these steps and the outcomes of these child sets, because the job hasn't acted on them.
    Forget(Vec<StepName>),
}

/// The part of [`SavedState`] that log version 7 doesn't have. Opaque to other crates.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkflowState {
    /// The last error of each step without a value, oldest first.
    pub(crate) errors: Vec<StepError>,
    /// The waits that take messages, in the order in which the job reached them.
    pub(crate) receives: Vec<Receive>,
    /// The receive that the job waits at, and its topics.
    pub(crate) awaited: Option<(StepName, Vec<StepName>)>,
    /// The unread messages, oldest first.
    pub(crate) messages: Vec<Message>,
    /// The hashes of the latest keys, oldest first.
    pub(crate) keys: Vec<u64>,
    pub(crate) restarts: u64,
    /// The number of messages that were deleted unread.
    pub(crate) dropped_messages: u64,
    pub(crate) bytes: WorkflowBytes,
}

/// The lengths of the texts in a [`WorkflowState`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WorkflowBytes {
    /// The messages of errors and the values of read messages, which count like the values of steps.
    pub(crate) outcomes: usize,
    /// The values of the unread messages.
    pub(crate) unread: usize,
    /// Names, topics and the types of errors.
    pub(crate) names: usize,
}

/// The last error of a step, or the record of its start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepError {
    /// The step.
    pub name: StepName,
    /// The error's type.
    pub kind: Arc<str>,
    /// The error's message.
    pub message: Arc<str>,
    /// The number of the step's attempt, from 1. 0 only records that the step has started.
    pub attempt: u32,
    /// When the error was saved.
    pub at: WallMs,
    /// `None` if the error is final.
    pub(crate) retry_at: Option<ClockMs>,
    /// A retry forgets the error if this attempt was the job's last ([`AttemptMark::Forget`]). For the record of a start, see
    /// [`StepError::started_in`].
    pub(crate) unhandled_in: Option<Token>,
    pub(crate) sequence: u64,
}

/// A message to a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The topic.
    pub topic: StepName,
    /// The value as JSON.
    pub value: Arc<str>,
    /// When it was sent.
    pub at: WallMs,
    /// The same on the clock of deadlines.
    pub(crate) sent: ClockMs,
    pub(crate) sequence: u64,
}

/// What a wait with topics has beside its [`super::saved::WaitRecord`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Receive {
    pub(crate) name: StepName,
    pub(crate) message: Option<Message>,
    /// Whether its timeout has closed the mailbox. A later receive opens it again.
    pub(crate) has_closed: bool,
}

impl StepError {
    /// The record of a step that the attempt with this token starts.
    pub(crate) fn start(
        name: StepName,
        token: Token,
        is_only_attempt: bool,
        at: WallMs,
        sequence: u64,
    ) -> Self {
        Self {
            name,
            kind: if is_only_attempt { ONLY_ATTEMPT.into() } else { Arc::default() },
            message: Arc::default(),
            attempt: 0,
            at,
            retry_at: Some(ClockMs::default()),
            unhandled_in: Some(token),
            sequence,
        }
    }

    /// Whether this is the start of a step with one attempt.
    pub(crate) fn is_only_attempt(&self) -> bool {
        *self.kind == *ONLY_ATTEMPT
    }

    /// The attempt of the job that has started the step and saved no outcome. A snooze or a retry of the job forgets it.
    pub(crate) fn started_in(&self) -> Option<Token> {
        self.unhandled_in.filter(|_| self.attempt == 0)
    }

    pub(crate) fn retry_in_ms(&self, now: ClockMs) -> Option<u64> {
        self.retry_at.map(|at| at.0.saturating_sub(now.0))
    }

    /// Whether the error outlasts a retry of a job whose last attempt had this token.
    pub(crate) fn outlasts_retry(&self, last: Option<Token>) -> bool {
        self.retry_at.is_none() && self.unhandled_in.is_none_or(|token| Some(token) != last)
    }
}

impl WorkflowBytes {
    pub(crate) fn total(self) -> usize {
        self.outcomes + self.unread + self.names
    }
}

impl WorkflowState {
    /// Forgets the errors that don't outlast a retry. Their steps may have had effects, so the names stay on the job's path. Version
    /// 9 keeps only those of steps between their attempts.
    pub(crate) fn forget_errors(&mut self, last: Option<Token>, version: Version) {
        self.errors.retain_mut(|error| {
            if error.outlasts_retry(last) {
                return true;
            }
            let is_between_attempts = error.retry_at.is_some();
            (error.attempt, error.retry_at) = (0, Some(ClockMs::default()));
            if version >= Version::TENTH {
                error.unhandled_in = None;
                return true;
            }
            is_between_attempts && version >= Version::NINTH
        });
    }

    /// The errors that no retry has forgotten.
    pub(crate) fn failures(&self) -> impl Iterator<Item = &StepError> {
        self.errors.iter().filter(|error| error.attempt > 0)
    }

    pub(crate) fn error(&self, name: &StepName) -> Option<&StepError> {
        self.errors.iter().find(|error| error.name == *name)
    }

    pub(crate) fn receive(&self, name: &StepName) -> Option<&Receive> {
        self.receives.iter().rfind(|receive| receive.name == *name)
    }

    pub(crate) fn awaited_topics(&self) -> &[StepName] {
        self.awaited.as_ref().map_or(&[], |(_, topics)| topics)
    }

    /// The topics that the wait with this name still takes.
    pub(crate) fn topics_of(&self, wait: &StepName) -> &[StepName] {
        self.awaited.as_ref().filter(|(name, _)| name == wait).map_or(&[], |(_, topics)| topics)
    }

    pub(crate) fn counted_bytes(&self) -> WorkflowBytes {
        let read = || self.receives.iter().filter_map(|receive| receive.message.as_ref());
        let names = (self.errors.iter().map(|error| &error.name))
            .chain(self.receives.iter().map(|receive| &receive.name))
            .chain(read().chain(&self.messages).map(|message| &message.topic))
            .chain(self.awaited.iter().map(|(name, _)| name))
            .chain(self.awaited_topics());
        let kinds = self.errors.iter().map(|error| error.kind.len());
        let errors = self.errors.iter().map(|error| error.message.len());
        WorkflowBytes {
            outcomes: errors.chain(read().map(|message| message.value.len())).sum(),
            unread: self.messages.iter().map(|message| message.value.len()).sum(),
            names: names.map(|name| name.as_str().len()).chain(kinds).sum(),
        }
    }
}

impl SavedState {
    /// The errors and the mailbox, which are empty for most jobs.
    pub(crate) fn workflow(&self) -> &WorkflowState {
        self.workflow.as_deref().unwrap_or(&NO_WORKFLOW)
    }

    pub(crate) fn edit_workflow<T>(&mut self, edit: impl FnOnce(&mut WorkflowState) -> T) -> T {
        let workflow = Arc::make_mut(self.workflow.get_or_insert_default());
        let result = edit(workflow);
        workflow.bytes = workflow.counted_bytes();
        shrink(&mut workflow.errors);
        shrink(&mut workflow.receives);
        shrink(&mut workflow.messages);
        shrink(&mut workflow.keys);
        self.workflow.take_if(|workflow| **workflow == NO_WORKFLOW);
        result
    }
}

/// Frees the capacity that the estimate of the state's memory doesn't count.
fn shrink<T>(list: &mut Vec<T>) {
    if list.capacity() > list.len() + list.len() / 2 {
        list.shrink_to_fit();
    }
}

pub(crate) static NO_WORKFLOW: WorkflowState = WorkflowState {
    errors: Vec::new(),
    receives: Vec::new(),
    awaited: None,
    messages: Vec::new(),
    keys: Vec::new(),
    restarts: 0,
    dropped_messages: 0,
    bytes: WorkflowBytes { outcomes: 0, unread: 0, names: 0 },
};
