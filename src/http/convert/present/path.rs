//! Explains why a workflow must not go on, or a retry must not discard a failure.

use crate::{
    node::RemedyCommand,
    queue::{HandledFailure, JobId, PathObstacle, StepName, Stop},
    wire::{ApiError, Code, StopSummary},
};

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

/// The error for a retry without `force` that would discard this failure.
pub(crate) fn refused_retry(job: &JobId, failure: &HandledFailure) -> ApiError {
    let names: Vec<_> = failure.later_steps.iter().map(StepName::as_str).collect();
    let more = (names.len() > NAMED_MAX).then_some("…");
    let listed: Vec<_> = names.iter().copied().take(NAMED_MAX).chain(more).collect();
    let error = format!(
        "Job {job} went on after {} had failed or timed out, and began: {}. If that was a refund or another compensation, this retry \
         would do the work anyway, so add a new job instead. Otherwise the retry requires `force`.",
        failure.name,
        listed.join(", ")
    );
    ApiError::new(Code::WrongState, error).with("field", "force").with("later_steps", names)
}

/// The error for a retry without `force` of a job that has completed its steps.
pub(crate) fn refused_repeat(job: &JobId) -> ApiError {
    let error = format!(
        "Job {job} has completed, and its saved steps are gone. A retry would repeat all of them, even after a refund, so add a new \
         job instead. Otherwise the retry requires `fresh` and `force`."
    );
    ApiError::new(Code::WrongState, error).with("field", "force")
}
