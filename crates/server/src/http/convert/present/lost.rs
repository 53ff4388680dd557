//! Explains the failure of a job whose last worker reported no error. The state only keeps errors that workers
//! reported, so the text is made from the job's attempts whenever the job is shown.

use state::{AttemptEnd, AttemptView, JobState, JobView};
use wire::for_people;

/// The job's error: the time limit that it reached, else the worker's message, else the reason why the last attempt was
/// lost.
pub(crate) fn error_of(job: &JobView) -> Option<String> {
    let last = job.attempts.last().filter(|_| job.state == JobState::Failed);
    let limit = last.and_then(|last| {
        let reached = time_limit(last, job.conditions.run_max_ms)?;
        Some(format!("{reached} in attempt {}, the last one", last.attempt))
    });
    // The rules can't change their own text.
    let caveat = |error: &str| {
        let is_advice = error.ends_with("retry it with --from STEP or --fresh");
        if is_advice { ", unless it has made a refund or another compensation" } else { "" }
    };
    let error_text = || job.error.as_ref().map(|error| format!("{error}{}", caveat(error)));
    limit.or_else(error_text).or_else(|| lost(last?))
}

/// A message, if the attempt reached its time limit.
pub(super) fn time_limit(attempt: &AttemptView, run_max_ms: Option<u64>) -> Option<String> {
    let (limit, ended_at) = (run_max_ms?, attempt.ended_at?);
    // The limit is measured on the cluster's clock, but these times come from the leaders' wall clocks. So allow a
    // small difference.
    let slack = 100 + limit / 1000;
    let has_lasted = ended_at.0.saturating_sub(attempt.claimed_at.0) + slack >= limit;
    let is_over = attempt.end == Some(AttemptEnd::Expired) && has_lasted;
    is_over.then(|| format!("the time limit of {} (`run_max_ms`) was reached", for_people(limit)))
}

fn lost(last: &AttemptView) -> Option<String> {
    // A shortage drops the name.
    let worker = if last.worker.as_str() == "-" { "its worker" } else { last.worker.as_str() };
    let attempt = last.attempt;
    match last.end? {
        AttemptEnd::Expired => Some(format!(
            "attempt {attempt}, the last one, was lost: the lease of {worker} ran out, and it had not reported"
        )),
        AttemptEnd::WorkerDown => Some(format!(
            "attempt {attempt}, the last one, was lost: {worker} stopped or restarted without a result"
        )),
        AttemptEnd::Completed
        | AttemptEnd::Failed
        | AttemptEnd::Released
        | AttemptEnd::Cancelled => None,
    }
}
