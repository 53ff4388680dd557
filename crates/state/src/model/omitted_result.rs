//! Results that a worker couldn't store. The job completes with the reason in place of its result.

use bytes::Bytes;
use memchr::memmem;

use crate::{Job, JobId, State, state::FoundJobOrTombstone};

/// The first byte of a stored reason. No JSON starts with it.
const MARKER: &str = "!";

/// Returns the bytes to store in place of a result.
pub fn omitted_result(reason: &str) -> Bytes {
    [MARKER, reason].concat().into()
}

/// Returns the reason if these are the bytes of [`omitted_result`].
pub fn omission_reason(result: &[u8]) -> Option<&str> {
    let reason = result.strip_prefix(MARKER.as_bytes())?;
    str::from_utf8(reason).ok()
}

/// Whether a job's progress says that this attempt stored another value than it returned.
pub fn notes_changed_result(progress: &[u8], attempt: u32) -> bool {
    let key = br#""quorate.result""#;
    let Some(key_start) = memmem::find(progress, key) else { return false };

    // Workers write JSON with and without spaces.
    let note = progress[key_start + key.len()..].iter().take(64);
    let note: Vec<u8> = note.copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
    note.starts_with(format!(r#":{{"attempt":{attempt},"#).as_bytes())
}

impl Job {
    /// See [`notes_changed_result`].
    pub(crate) fn has_changed_result(&self) -> bool {
        let progress = self.output().and_then(|report| report.progress.as_ref());
        let noted = progress.zip(self.attempts.last());
        noted.is_some_and(|(progress, attempt)| notes_changed_result(progress, attempt.number))
    }
}

impl State {
    /// Whether the job's progress [notes a changed result](notes_changed_result).
    pub fn has_changed_result(&self, id: &JobId) -> bool {
        matches!(self.find(id), Some(FoundJobOrTombstone::Job(job)) if job.has_changed_result())
    }
}
