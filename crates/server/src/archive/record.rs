//! The encoding of a job in the archive.
//!
//! ```text
//! ┌─────────────┬────────────────────────────────────────┐
//! │ format  u16 │ Record: bincode 1, fixed-width integers│  little-endian
//! └─────────────┴────────────────────────────────────────┘
//! ```
//! A format number always keeps its layout; golden bytes in the tests check that. A record with an
//! unknown format was written by a newer version, and is skipped.

use std::{collections::BTreeMap, sync::Arc};

use bincode::Options as _;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use state::{
    AttemptEnd, AttemptView, Conditions, GroupName, JobId, JobNumber, JobState, JobView, Payload,
    QueueName, Token, WallMs, WorkType, WorkerId,
};

/// The number of the format in which [`JobRecord`] is written.
const FORMAT: u16 = 1;
/// The format of a moved dead letter: the name of its source queue follows the record.
const DEAD_LETTER_FORMAT: u16 = 2;
/// The format of a job with a share: its optional source queue and its share follow the record.
const SHARE_FORMAT: u16 = 3;
const FORMAT_BYTES: usize = 2;
/// The longest record: a job with the largest payload, result, progress and errors, and space to grow.
pub(super) const RECORD_BYTES_MAX: usize = 32 << 20;

/// The reason why bytes can't be read as a record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum RecordError {
    /// The length is impossible. Nothing was allocated for the record.
    #[error("a record must have {FORMAT_BYTES} to {RECORD_BYTES_MAX} bytes, not {bytes}")]
    Length {
        /// The length found.
        bytes: usize,
    },
    /// Another version wrote the record.
    #[error("this version reads formats up to {SHARE_FORMAT}, not {found}")]
    UnknownFormat {
        /// The number found.
        found: u16,
    },
    /// The body does not decode; the text says where.
    #[error("malformed: {0}")]
    Malformed(String),
}

/// A finished job. Moving or adding fields requires a new [`FORMAT`].
#[derive(Debug, Serialize, Deserialize)]
struct JobRecord {
    number: JobNumber,
    id: JobId,
    queue: QueueName,
    work_type: WorkType,
    priority: u8,
    state: JobState,
    payload: Payload,
    tags: BTreeMap<String, String>,
    lease_ms: u64,
    max_attempts: u32,
    attempts_used: u32,
    attempts_lost: u32,
    attempts: Vec<AttemptRecord>,
    depends_on: Vec<JobId>,
    group: Option<GroupName>,
    result: Option<Bytes>,
    error: Option<Arc<str>>,
    progress: Option<Bytes>,
    added_at: WallMs,
    finished_at: Option<WallMs>,
}

#[derive(Debug, Serialize, Deserialize)]
struct AttemptRecord {
    number: u32,
    token: Token,
    worker: WorkerId,
    claimed_at: WallMs,
    ended_at: Option<WallMs>,
    end: Option<AttemptEnd>,
    error: Option<Arc<str>>,
}

fn layout() -> impl bincode::Options {
    bincode::DefaultOptions::new().with_fixint_encoding().reject_trailing_bytes()
}

/// Encodes a finished job.
pub(super) fn encode(mut job: JobView) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(job.payload.bytes.len() + 512);
    let share = job.conditions.share.take();
    let source = job.dead_letter_of.take();
    let record = JobRecord::from_job(job);
    let body = match (share, source) {
        (None, None) => layout().serialize_into(&mut bytes, &(FORMAT, record)),
        (None, Some(source)) => {
            layout().serialize_into(&mut bytes, &(DEAD_LETTER_FORMAT, record, source))
        }
        (Some(share), source) => {
            layout().serialize_into(&mut bytes, &(SHARE_FORMAT, record, source, share))
        }
    };
    body.expect("plain values in memory always encode");
    bytes
}

/// Decodes bytes from [`encode`]. Fails if bytes are missing or left over.
pub(super) fn decode(bytes: &[u8]) -> Result<JobView, RecordError> {
    let wrong_length = RecordError::Length { bytes: bytes.len() };
    if bytes.len() > RECORD_BYTES_MAX {
        return Err(wrong_length);
    }
    let (format, body) = bytes.split_first_chunk::<FORMAT_BYTES>().ok_or(wrong_length)?;
    let layout = layout().with_limit(body.len() as u64);
    let view = match u16::from_le_bytes(*format) {
        FORMAT => layout.deserialize(body).map(JobRecord::into_view),
        DEAD_LETTER_FORMAT => layout.deserialize(body).map(|(record, source)| JobView {
            dead_letter_of: Some(source),
            ..JobRecord::into_view(record)
        }),
        SHARE_FORMAT => layout.deserialize(body).map(|(record, source, share)| JobView {
            dead_letter_of: source,
            conditions: Conditions { share: Some(share), ..Conditions::default() },
            ..JobRecord::into_view(record)
        }),
        found => return Err(RecordError::UnknownFormat { found }),
    };
    view.map_err(|reason| RecordError::Malformed(reason.to_string()))
}

impl JobRecord {
    /// Leaves out the lease and the time to run, which a finished job doesn't need.
    fn from_job(job: JobView) -> Self {
        Self {
            number: job.number,
            id: job.id,
            queue: job.queue,
            work_type: job.work_type,
            priority: job.priority,
            state: job.state,
            payload: job.payload,
            tags: job.tags,
            lease_ms: job.lease_ms,
            max_attempts: job.max_attempts,
            attempts_used: job.attempts_used,
            attempts_lost: job.attempts_lost,
            attempts: job.attempts.into_iter().map(AttemptRecord::from_attempt).collect(),
            depends_on: job.depends_on,
            group: job.group,
            result: job.result,
            error: job.error,
            progress: job.progress,
            added_at: job.added_at,
            finished_at: job.finished_at,
        }
    }

    fn into_view(self) -> JobView {
        JobView {
            number: self.number,
            id: self.id,
            queue: self.queue,
            work_type: self.work_type,
            priority: self.priority,
            state: self.state,
            payload: self.payload,
            tags: self.tags,
            lease_ms: self.lease_ms,
            max_attempts: self.max_attempts,
            attempts_used: self.attempts_used,
            attempts_lost: self.attempts_lost,
            attempts: self.attempts.into_iter().map(AttemptRecord::into_view).collect(),
            depends_on: self.depends_on,
            group: self.group,
            result: self.result,
            error: self.error,
            progress: self.progress,
            added_at: self.added_at,
            run_at: None,
            lease: None,
            finished_at: self.finished_at,
            // A finished job needs no edits, and of its conditions only the share.
            conditions: Conditions::default(),
            edits: Vec::new(),
            dead_letter_of: None,
            waiting_for: None,
        }
    }
}

impl AttemptRecord {
    fn from_attempt(attempt: AttemptView) -> Self {
        let AttemptView { attempt, token, worker, claimed_at, ended_at, end, error } = attempt;
        Self { number: attempt, token, worker, claimed_at, ended_at, end, error }
    }

    fn into_view(self) -> AttemptView {
        let Self { number, token, worker, claimed_at, ended_at, end, error } = self;
        AttemptView { attempt: number, token, worker, claimed_at, ended_at, end, error }
    }
}

#[cfg(test)]
mod tests;
