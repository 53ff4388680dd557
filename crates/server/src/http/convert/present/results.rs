//! Presents a job's stored result, or the reason why it is omitted.

use bytes::Bytes;
use serde_json::value::RawValue;
use state::{JobView, notes_changed_result, omission_reason, omitted_result};

use super::json;

/// Stored data may have a substitute for such a result, which readers must not take for the result.
const CHANGED: &str = "it wasn't JSON, so its worker stored a changed value";
const TRUNCATED: &str = "it was too large, so its worker stored only a part";

/// The result, unless a reason is stored in its place.
pub(crate) fn value(stored: Option<&Bytes>) -> Option<Box<RawValue>> {
    stored.filter(|stored| omission_reason(stored).is_none()).map(json)
}

/// Why the stored bytes aren't what the job returned. `is_changed`: see [`notes_changed_result`].
pub(crate) fn omission(stored: Option<&Bytes>, is_changed: bool) -> Option<String> {
    let stored = stored?;
    let reason = match omission_reason(stored) {
        Some(reason) => reason,
        None if is_truncated(stored) => TRUNCATED,
        None if is_changed => CHANGED,
        None => return None,
    };
    Some(reason.to_owned())
}

/// What a dependent gets in place of a changed result.
pub(crate) fn changed() -> Bytes {
    omitted_result(CHANGED)
}

/// What a dependent gets of an archived job.
pub(crate) fn archived_result(job: JobView) -> Option<Bytes> {
    if is_changed(&job) { Some(changed()) } else { job.result }
}

/// See [`notes_changed_result`].
pub(super) fn is_changed(job: &JobView) -> bool {
    let noted = job.progress.as_ref().zip(job.attempts.last());
    noted.is_some_and(|(progress, attempt)| notes_changed_result(progress, attempt.attempt))
}

/// Whether this is a string with the ending that the Python or the TypeScript worker gave to a truncated result.
fn is_truncated(stored: &[u8]) -> bool {
    let before_count = stored.strip_suffix(b" characters)\"").map(|start| {
        let digits = start.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
        &start[..start.len() - digits]
    });
    stored.ends_with(b" (the rest was too large for a result)\"")
        || before_count.is_some_and(|start| start.ends_with(b" (cut: "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_never_shown_as_a_result() {
        let stored = omitted_result("too large");

        assert!(value(Some(&stored)).is_none());
        assert_eq!(omission(Some(&stored), false).unwrap(), "too large");
    }

    #[test]
    fn a_stored_substitute_is_reported_as_omitted() {
        for (stored, is_changed, expected) in [
            (r#""abc… (the rest was too large for a result)""#, false, Some(TRUNCATED)),
            (r#""abc… (cut: 300000 characters)""#, false, Some(TRUNCATED)),
            (r#""Map(1) { 'a' => 1 }""#, true, Some(CHANGED)),
            (r#""!a title (12 characters)""#, false, None),
        ] {
            let stored = Bytes::from(stored);
            assert_eq!(omission(Some(&stored), is_changed).as_deref(), expected);
            assert!(value(Some(&stored)).is_some());
        }
    }
}
