//! The requests to a log store. Other nodes send them too, and files contain the header, so no field may move.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use state::{JobId, JobNumber, QueueName, Token, WallMs, WorkerId};

/// Handling a piece of output costs about as much as this many more bytes in it.
const WRITE_OVERHEAD_BYTES: u64 = 1 << 10;

/// Describes the output of one attempt, even after its job has left the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogHeader {
    pub(crate) job: JobId,
    /// With `added_at`, this tells jobs with the same id apart.
    pub(crate) number: JobNumber,
    pub(crate) added_at: WallMs,
    /// The queue from which the attempt was claimed.
    pub(crate) queue: QueueName,
    pub(crate) token: Token,
    pub(crate) attempt: u32,
    pub(crate) worker: WorkerId,
    pub(crate) claimed_at: WallMs,
}

impl LogHeader {
    /// Identifies the job among those with its id. A later job has a greater value.
    pub(crate) fn generation(&self) -> (WallMs, JobNumber) {
        (self.added_at, self.number)
    }
}

/// A piece of output to store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogWrite {
    pub(crate) header: LogHeader,
    pub(crate) offset: u64,
    pub(crate) text: Bytes,
    /// Whether the attempt's output ends here.
    pub(crate) is_last: bool,
}

impl LogWrite {
    /// What the piece counts in limits, bytes.
    pub(crate) fn cost_bytes(&self) -> u64 {
        self.text.len() as u64 + WRITE_OVERHEAD_BYTES
    }
}

/// The parts of an attempt's output that a store has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredLog {
    pub(crate) header: LogHeader,
    /// In ascending order. No two of them touch.
    pub(crate) ranges: Vec<Range<u64>>,
    /// The length of the whole output, if the worker has reported it.
    pub(crate) end: Option<u64>,
}

/// Bytes that were read from an attempt's output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogFragment {
    pub(crate) token: Token,
    pub(crate) offset: u64,
    pub(crate) bytes: Bytes,
}

/// A request to one store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LogRequest {
    /// Stores pieces. Bytes that the store already has stay unchanged.
    Write(Vec<LogWrite>),
    /// Asks which parts of a job's output the store has.
    List(JobId),
    /// Reads these parts, as far as the store still has them.
    Read(JobId, Vec<(Token, Range<u64>)>),
    /// Deletes a job's output.
    Delete(JobId),
}

/// The response to the [`LogRequest`] of the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LogResponse {
    /// Whether each piece is stored.
    Written(Vec<bool>),
    Listed(Vec<StoredLog>),
    Read(Vec<LogFragment>),
    Deleted,
}

/// The bytes of any of these ranges, as ascending ranges that don't touch.
pub(crate) fn union(ranges: impl IntoIterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let mut ranges: Vec<_> = ranges.into_iter().filter(|range| !range.is_empty()).collect();
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|later, kept| {
        let touches = later.start <= kept.end;
        if touches {
            kept.end = kept.end.max(later.end);
        }
        touches
    });
    ranges
}
