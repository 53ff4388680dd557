//! Explains why a workflow must not go on, or a retry could undo a compensation.

use state::{HandledOutcome, JobId, PathObstacle, RetryHazard, StepName, Stop};
use wire::{ApiError, Code, ERROR_BYTES_MAX, StopSummary};

use crate::node::RemedyCommand;

/// The most later steps that the text of a refused retry names. Its details have all.
const NAMED_MAX: usize = 10;

/// `call` is the step or wait that was refused; `None` for the job's end.
pub(crate) fn refusal_reason(
    job: &JobId,
    obstacle: &PathObstacle,
    call: Option<&StepName>,
) -> String {
    match obstacle {
        PathObstacle::Missed(missed) => stop_reason(job, missed, call),
        PathObstacle::Interrupted(step) => format!(
            "step {step} was interrupted, and has only one attempt, so the job fails. Check whether the step had its effect: {} runs it again",
            RemedyCommand::on("retry", job)
        ),
    }
}

/// The error of a run that has failed for its own reason, after a step with one attempt was interrupted.
pub(crate) fn error_after_interruption(step: &StepName, own_error: Option<&str>) -> String {
    let mut error = format!(
        "step {step} was interrupted, and has only one attempt. Check whether it had its effect: a retry of the job runs it again"
    );
    error.extend(own_error.map(|own_error| format!(". The next run failed too: {own_error}")));
    error.truncate(error.floor_char_boundary(ERROR_BYTES_MAX));
    error
}

pub(crate) fn stop_summary(job: &JobId, stop: &Stop) -> StopSummary {
    StopSummary {
        missed: stop.missed.clone(),
        call: stop.call.clone(),
        since_ms: stop.since.0,
        reason: stop_reason(job, &stop.missed, stop.call.as_ref()),
    }
}

pub(crate) fn stop_reason(job: &JobId, missed: &StepName, call: Option<&StepName>) -> String {
    let (refused, added) = match call {
        Some(call) => (format!("start {call}"), format!(", or {call} if it was added")),
        None => ("end".to_owned(), String::new()),
    };
    format!(
        "the workflow is stopped: it can't {refused}, because an earlier run began {missed} and this run hasn't called it. Roll the \
         code back. Or, if the new path is safe for such jobs, list {missed} in `changed` if it was removed{added}. The job then \
         continues within minutes, or at once after {}",
        RemedyCommand::on("retry", job)
    )
}

/// The error for a retry without `force` that would discard this outcome.
pub(crate) fn refused_retry(job: &JobId, outcome: &HandledOutcome) -> ApiError {
    let names: Vec<_> = outcome.later_steps.iter().map(StepName::as_str).collect();
    let more = (names.len() > NAMED_MAX).then_some("…");
    let listed: Vec<_> = names.iter().copied().take(NAMED_MAX).chain(more).collect();
    let error = format!(
        "This retry discards the outcome of {}, after which job {job} began: {}. If that was a refund or another compensation, the \
         retry could do the work anyway, so add a new job instead. Otherwise the retry requires `force`.",
        outcome.name,
        listed.join(", ")
    );
    ApiError::new(Code::WrongState, error).with("field", "force").with("later_steps", names)
}

/// The error for any retry without `force` of a job with this hazard.
pub(crate) fn refused_repeat(job: &JobId, hazard: RetryHazard) -> ApiError {
    let advice =
        "even after a refund, so add a new job instead. Otherwise the retry requires `force`";
    let error = match hazard {
        RetryHazard::CompletedSteps => format!(
            "Job {job} has completed, and its saved steps are gone. A retry would repeat all of them, {advice}."
        ),
        RetryHazard::AbandonedChild => format!(
            "Job {job} is a child whose parent has gone on without it. A retry would do its work, {advice}."
        ),
        RetryHazard::Completed => format!(
            "Job {job} has completed, so a retry would repeat its work. That requires `force`."
        ),
    };
    ApiError::new(Code::WrongState, error).with("field", "force")
}
