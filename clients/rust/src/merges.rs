//! Warnings about adds that probably don't do what their callers meant.

use std::sync::Once;

use crate::{wire::queue::JobId, worker::resume::CURRENT_JOB};

/// Logs a warning if an add was merged into the job that made it. Logs only the first hint of merges and of other adds,
/// because a loop repeats its mistake.
pub(crate) fn warn(job: &JobId, is_duplicate: bool, hint: Option<&str>) {
    static HINTED: [Once; 2] = [Once::new(), Once::new()];
    if let Some(hint) = hint {
        HINTED[usize::from(is_duplicate)].call_once(|| tracing::warn!(%job, "{hint}"));
    }
    if is_duplicate && CURRENT_JOB.try_with(|current| current.work_id == *job).unwrap_or(false) {
        tracing::warn!(%job, "an add was merged into the job that made it, and added nothing. To run again, use `on_duplicate: follow`");
    }
}
