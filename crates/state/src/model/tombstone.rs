//! Tombstones: the data that stays of a finished job after its retention. They keep the job's id and its last token known for a
//! while.

use serde::{Deserialize, Serialize};

use crate::{
    AttemptEnd, ClockMs, JobId, JobState, QueueName, Token, Version, WallMs,
    model::job::{Attempt, AttemptFlags, EndState, Job, Phase},
};

/// The number of a tombstone, in the order in which tombstones were created, from 0.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub(crate) struct TombstoneNumber(pub(crate) u64);

/// The tombstone of a finished job that has left the state. Other crates see it as [`crate::TombstoneView`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    pub(crate) id: JobId,
    pub(crate) content_hash: u64,
    pub(crate) end_state: EndState,
    /// The job's last attempt, if any. The reply of `complete` about the jobs in `then` isn't kept.
    pub(crate) last_attempt: Option<LastAttempt>,
    /// The cluster clock at which the tombstone is removed.
    pub(crate) until: ClockMs,
    /// The job's queue; `None` before version 6. A snapshot stores it next to the tombstone.
    #[serde(skip)]
    pub(crate) queue: Option<QueueName>,
    /// The source queue of a moved dead letter; `None` before version 7. A snapshot stores it next to the tombstone.
    #[serde(skip)]
    pub(crate) dead_letter_of: Option<QueueName>,
}

/// The data of the last attempt: enough to recognize a repeated call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastAttempt {
    pub(crate) token: Token,
    pub(crate) ended_as: AttemptEnd,
    pub(crate) has_started: bool,
    pub(crate) run_at: Option<WallMs>,
}

impl Tombstone {
    /// Creates the tombstone of a finished job. `None` if the job isn't finished.
    pub(crate) fn new(job: &Job, until: ClockMs, version: Version) -> Option<Self> {
        let Phase::Ended(ending) = job.phase else { return None };
        Some(Self {
            id: job.id.clone(),
            content_hash: job.content_hash,
            end_state: ending.end_state,
            last_attempt: job.attempts.last().and_then(LastAttempt::from_attempt),
            until,
            queue: (version >= Version::SIXTH).then(|| job.attributes.queue.clone()),
            dead_letter_of: job.dead_letter_of().filter(|_| version >= Version::SEVENTH).cloned(),
        })
    }

    pub(crate) fn state(&self) -> JobState {
        self.end_state.state()
    }

    /// The attempt with this token, if it was the last.
    pub(crate) fn attempt_under(&self, token: Token) -> Option<&LastAttempt> {
        self.last_attempt.as_ref().filter(|last| last.token == token)
    }
}

impl LastAttempt {
    fn from_attempt(attempt: &Attempt) -> Option<Self> {
        let ended = attempt.ended.as_ref()?;
        Some(Self {
            token: attempt.token,
            ended_as: ended.end,
            has_started: attempt.has(AttemptFlags::STARTED),
            run_at: ended.run_at,
        })
    }
}
