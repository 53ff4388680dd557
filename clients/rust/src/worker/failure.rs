//! How a function says that its job, or one of its steps, has failed.

use std::{any::Any, error::Error, fmt, iter, time::Duration};

use crate::{
    calls::milliseconds,
    wire::queue::{PAUSE_MS_MAX, StepName},
};

/// The reason why an attempt failed, and whether the job is retried. `?` converts any error to a `Failure`, after which
/// the job is retried with its backoff.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub(super) error: String,
    pub(super) retry: Option<bool>,
    pub(super) retry_in: Option<Duration>,
    /// Whether the job goes back, and its attempt doesn't count.
    pub(super) is_release: bool,
    pub(super) pauses: Pauses,
    step_error: Option<Box<StepError>>,
}

/// How long a failure pauses the job's share and its queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Pauses {
    pub(super) share_ms: Option<u64>,
    pub(super) queue_ms: Option<u64>,
}

impl Pauses {
    /// These pauses, and those of `other` that these lack.
    pub(super) fn or(self, other: Self) -> Self {
        Self {
            share_ms: self.share_ms.or(other.share_ms),
            queue_ms: self.queue_ms.or(other.queue_ms),
        }
    }

    /// The longer pause of each kind.
    pub(super) fn longest(self, other: Self) -> Self {
        Self {
            share_ms: self.share_ms.max(other.share_ms),
            queue_ms: self.queue_ms.max(other.queue_ms),
        }
    }

    /// The time until both pauses have ended; 0 without a pause.
    pub(super) fn duration_ms(self) -> u64 {
        self.share_ms.max(self.queue_ms).unwrap_or(0)
    }
}

/// A pause in the range that servers accept; `None` for no pause.
fn pause_ms(pause: Duration) -> Option<u64> {
    let ms = milliseconds(pause).min(PAUSE_MS_MAX);
    (ms > 0).then_some(ms)
}

impl Failure {
    /// Fails the attempt. The job is retried after its backoff.
    pub fn new(error: impl Into<String>) -> Self {
        Self {
            error: error.into(),
            retry: None,
            retry_in: None,
            is_release: false,
            pauses: Pauses::default(),
            step_error: None,
        }
    }

    /// Fails the attempt. The job is retried after this time.
    pub fn retry_in(error: impl Into<String>, pause: Duration) -> Self {
        Self { retry_in: Some(pause), ..Self::new(error) }
    }

    /// Fails the job, even if it has attempts left.
    pub fn for_good(error: impl Into<String>) -> Self {
        Self { retry: Some(false), ..Self::new(error) }
    }

    /// Releases the job, to run again after this time (snooze). The attempt doesn't count, and the job gets no error.
    pub fn release(delay: Duration) -> Self {
        Self { is_release: true, ..Self::retry_in("", delay) }
    }

    /// Also pauses the job's share: none of its jobs in this queue start for that long, at most 24 hours. Has no effect
    /// on a job without a share.
    #[must_use]
    pub fn pause_share(mut self, pause: Duration) -> Self {
        self.pauses.share_ms = pause_ms(pause);
        self
    }

    /// Also pauses the job's queue: none of its jobs start for that long, at most 24 hours.
    #[must_use]
    pub fn pause_queue(mut self, pause: Duration) -> Self {
        self.pauses.queue_ms = pause_ms(pause);
        self
    }

    pub(super) fn from_panic(panic: &(dyn Any + Send)) -> Self {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        Self::new(format!("panicked: {}", text.unwrap_or_default()))
    }

    /// The saved error, if this failure is the outcome of a step or of child jobs. Any other failure of a job's call has ended
    /// the run, so return it.
    pub fn step_error(&self) -> Option<&StepError> {
        self.step_error.as_deref()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.error)
    }
}

/// The final error of a step or of child jobs. Every run of the job gets the same error.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StepError {
    /// The name of the step, the wait or the set of children.
    pub step: String,
    /// The first 1 KiB of the step's error, or the first 256 bytes of the first unsuccessful child's.
    pub message: String,
}

impl StepError {
    /// A failure that ends the job unless the function handles it. `summary` comes before the message.
    pub(super) fn failure(summary: &str, step: &StepName, message: String) -> Failure {
        let failure = Failure::for_good(format!("{summary}: {message}"));
        Failure { step_error: Some(Box::new(Self { step: step.to_string(), message })), ..failure }
    }
}

impl<E: Error> From<E> for Failure {
    fn from(error: E) -> Self {
        let causes =
            iter::successors(error.source(), |cause: &&(dyn Error + 'static)| (*cause).source());
        Self::new(causes.fold(error.to_string(), |message, cause| format!("{message}: {cause}")))
    }
}
