//! A job as it was found in a file.

use wire::{AddRequest, ApiError, PAYLOAD_BYTES_MAX};

/// The longest text of one job: the largest payload, and space for all other fields.
pub(super) const JOB_BYTES_MAX: usize = PAYLOAD_BYTES_MAX + (512 << 10);
/// The advice for a name that is taken for a field of the job.
pub(crate) const IF_DATA: &str = "If the file has only data, add `--payload-only`";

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

/// Returns the job that has this JSON as its payload.
pub(super) fn job_with_payload(json: &[u8]) -> Result<AddRequest, ApiError> {
    AddRequest::parse(&[br#"{"payload":"#, json, b"}"].concat())
}
