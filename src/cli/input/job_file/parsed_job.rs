//! A job as it was found in a file.

use crate::wire::{AddRequest, PAYLOAD_BYTES_MAX};

/// The longest text of one job: the largest payload, and space for all other fields.
pub(super) const JOB_BYTES_MAX: usize = PAYLOAD_BYTES_MAX + (512 << 10);

/// One job of a file.
pub(crate) struct ParsedJob {
    /// The line in which it begins, from 1.
    pub(crate) line: u64,
    /// Its number among the jobs that begin in that line, from 1.
    pub(crate) in_line: u64,
    /// The length of its text.
    pub(crate) bytes: usize,
    /// The job itself.
    pub(crate) job: AddRequest,
}
