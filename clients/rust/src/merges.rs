//! Warnings about unique adds that were merged in a way that their callers probably didn't mean.

use std::sync::Once;

use crate::{queue::JobId, worker::resume::CURRENT_JOB};

/// Logs a warning if an add was merged into the job that made it. Logs only the first hint, because a loop repeats its mistake.
pub(crate) fn warn(job: &JobId, is_duplicate: bool, hint: Option<&str>) {
    static HINTED: Once = Once::new();
    if !is_duplicate {
        return;
    }
    if let Some(hint) = hint {
        HINTED.call_once(|| tracing::warn!(%job, "{hint}"));
    }
    if CURRENT_JOB.try_with(|current| current.work_id == *job).unwrap_or(false) {
        tracing::warn!(%job, "an add was merged into the job that made it, and added nothing. To run again, use `on_duplicate: follow`");
    }
}
