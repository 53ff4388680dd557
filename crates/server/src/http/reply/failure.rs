//! Turns rejections by the queue and errors of the node into entries of the error table.

use serde_json::{Value, json};
use state::{
    CommandReply, JobId, JobState, MESSAGE_BYTES_MAX, MESSAGES_MAX, Outcome, Precondition,
    RecordName, Rejection, Rev, SAVED_BYTES_MAX, SAVED_NAMES_MAX, SavedRefusal,
};
use wire::{ApiError, Code};

use super::response::Failure;
use crate::node::{DiskShortage, Handle, NotAppliedReason, SHORTAGE_RETRY_AFTER_MS, Unavailable};

/// Whether a request has a list, to which the index of a rejection then refers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SingleOrBatch {
    /// No list: the request is one job.
    Alone,
    /// The list in this field.
    Batch(&'static str),
}

/// The response as `read` returns it, and its revision; or the failure for a rejection. If `read` doesn't know the
/// response, the outcome is unknown.
pub(crate) fn accepted<T>(
    outcome: Outcome,
    shape: SingleOrBatch,
    read: impl FnOnce(CommandReply) -> Option<T>,
) -> Result<(T, Rev), Failure> {
    let rev = outcome.rev;
    match outcome.result {
        Ok(response) => Ok((read(response).ok_or(Unavailable::OutcomeUnknown)?, rev)),
        Err(rejection) => Err(Failure { rev: Some(rev), ..rejected(rejection, shape).into() }),
    }
}

/// The failure for a rejection that was found by reading the state, without proposing a command.
pub(crate) fn refused(rejection: Rejection, rev: Rev) -> Failure {
    Failure { rev: Some(rev), ..rejected(rejection, SingleOrBatch::Alone).into() }
}

/// The only invalid payload is one that exceeds its queue's `max_bytes`.
fn invalid(field: &str, reason: &str) -> ApiError {
    if field != "payload" {
        return ApiError::invalid(field, reason);
    }
    let error = format!("`payload` {reason}. Raise that limit, or send a reference instead.");
    ApiError::new(Code::PayloadTooLarge, error).with("field", field)
}

fn failed_precondition(
    record: &RecordName,
    expected: Precondition,
    state: Option<JobState>,
) -> ApiError {
    let (subject, key, name) = match record {
        RecordName::Job(job) => ("Job", "work_id", job.as_str()),
        RecordName::Queue(queue) => ("Queue", "queue", queue.as_str()),
        RecordName::Schedule(schedule) => ("Schedule", "schedule", schedule.as_str()),
    };
    let cause = match (expected, state) {
        (Precondition::Absent, _) => "already exists".to_owned(),
        (Precondition::Has(_), None) => "has changed since you read it".to_owned(),
        (Precondition::Has(_), Some(state)) => {
            format!("has changed since you read it, and is now {}", state.as_str())
        }
    };

    let error = format!("{subject} {name} {cause}. This request changed nothing.");
    let error = ApiError::new(Code::WrongState, error).with("field", "X-Queue-If-Version");
    match state {
        Some(state) => error.with(key, name).with("state", json!(state)),
        None => error.with(key, name),
    }
}

/// The entry of the error table for a rejection. The state is unchanged after any rejection.
fn rejected(rejection: Rejection, shape: SingleOrBatch) -> ApiError {
    match rejection {
        Rejection::JobNotFound { job } => ApiError::new(
            Code::NotFound,
            format!("There is no job {job}. Finished jobs are removed after their retention."),
        )
        .with("work_id", job.as_str()),
        Rejection::StaleToken { job, current_token, holder, state, ended_as } => {
            let why = match (&holder, ended_as) {
                (Some(holder), _) => format!("{holder} holds it with another token"),
                (None, Some(_)) => {
                    format!("its attempt has ended, and the job is {}", state.as_str())
                }
                (None, None) => format!("no worker holds it, and it is {}", state.as_str()),
            };
            let error = format!("This token doesn't hold job {job}: {why}.");
            ApiError::new(Code::StaleToken, error)
                .with("work_id", job.as_str())
                .with("current_token", json!(current_token))
                .with("holder", holder.map_or(Value::Null, |holder| holder.as_str().into()))
                .with("state", json!(state))
                .with("ended_as", json!(ended_as))
        }
        Rejection::WrongState { job, state } => {
            let error = format!(
                "Job {job} is {}, and this call doesn't apply to jobs in that state.",
                state.as_str()
            );
            ApiError::new(Code::WrongState, error)
                .with("work_id", job.as_str())
                .with("state", json!(state))
        }
        Rejection::JobIdConflict { job, index } => {
            let error =
                format!("Job {job} already exists with different content; use another `work_id`.");
            let error = ApiError::new(Code::IdConflict, error).with("field", "work_id");
            with_index(error.with("work_id", job.as_str()), shape, index)
        }
        Rejection::Saved { job, state, reason } => {
            refused_by_saved(&job, reason).with("work_id", job.as_str()).with("state", json!(state))
        }
        Rejection::PreconditionFailed { record, expected, state } => {
            failed_precondition(&record, expected, state)
        }
        Rejection::RequestIdConflict => {
            let error =
                "This `request_id` was already used with different arguments; use a new one.";
            ApiError::new(Code::IdConflict, error).with("field", "request_id")
        }
        Rejection::Full { reason, retry_after_ms } => {
            let error = format!("The queue is full: {reason}. Try again later.");
            ApiError::new(Code::QueueFull, error).with("retry_after_ms", retry_after_ms)
        }
        Rejection::Invalid { index, field, reason } => {
            with_index(invalid(&field, &reason), shape, index)
        }
        Rejection::QueueNotFound { queue } => {
            ApiError::new(Code::NotFound, format!("There is no queue {queue}."))
                .with("queue", queue.as_str())
        }
        Rejection::ScheduleNotFound { schedule } => {
            ApiError::new(Code::NotFound, format!("There is no schedule {schedule}."))
                .with("schedule", schedule.as_str())
        }
        Rejection::TokenNotFound { token } => {
            ApiError::new(Code::NotFound, format!("There is no access token {token}."))
                .with("name", token.as_str())
        }
        Rejection::TokenExists { token } => {
            let error = format!(
                "There is already an access token {token}. Revoke it first, or use another name."
            );
            ApiError::new(Code::IdConflict, error)
                .with("field", "name")
                .with("name", token.as_str())
        }
        Rejection::QueueNotEmpty { queue, unfinished } => {
            let error = format!(
                "Queue {queue} has {unfinished} unfinished jobs. Wait until they end, or purge the queue first."
            );
            ApiError::new(Code::WrongState, error)
                .with("queue", queue.as_str())
                .with("unfinished", unfinished)
        }
        Rejection::StaleSession { current, is_down } => {
            let what = if is_down { "was declared down" } else { "is newer" };
            let error = format!(
                "This session has ended, because session {current} {what}. Use a higher number."
            );
            ApiError::new(Code::StaleSession, error)
                .with("field", "session")
                .with("current_session", current)
                .with("down", is_down)
        }
        Rejection::DependencyCycle { index, job } => {
            let error = format!("`depends_on` of job {job} creates a cycle.");
            let error = ApiError::new(Code::DependencyCycle, error).with("field", "depends_on");
            with_index(error.with("work_id", job.as_str()), shape, index)
        }
    }
}

fn refused_by_saved(job: &JobId, reason: SavedRefusal) -> ApiError {
    let error = |code, text: &str| ApiError::new(code, format!("Job {job} {text}."));
    match reason {
        SavedRefusal::CheckpointNumber(last) => {
            let text = format!(
                "is at checkpoint {last}, so the next `number` must be {}",
                last.saturating_add(1)
            );
            error(Code::WrongState, &text).with("field", "number").with("number", last)
        }
        SavedRefusal::OverLimit => {
            let text = format!(
                "can have at most {SAVED_NAMES_MAX} steps and waits with {SAVED_BYTES_MAX} bytes of values. In a loop, \
                 restart the workflow. Store large data elsewhere"
            );
            error(Code::PayloadTooLarge, &text).with("field", "value")
        }
        SavedRefusal::ReadOnly => error(
            Code::WrongState,
            "is a dead letter, so it can't save or wait. Move it back first",
        ),
        SavedRefusal::OtherValue => {
            let text = "no longer sleeps there, because another call has ended the sleep";
            error(Code::WrongState, text).with("field", "name")
        }
        SavedRefusal::TimedOut => {
            let text = "no longer sleeps there, because the sleep is over";
            error(Code::WrongState, text).with("field", "name")
        }
        SavedRefusal::Shortage => {
            let text = "has an unread message, and gets no more while space is short. Try again";
            error(Code::MemoryFull, text).with("retry_after_ms", SHORTAGE_RETRY_AFTER_MS)
        }
        SavedRefusal::IsReceive => {
            let text = "waits for messages under this name. Use `send` with a topic that `queue why` names";
            error(Code::WrongState, text).with("field", "name")
        }
        SavedRefusal::MailboxFull => {
            let text = format!(
                "can have at most {MESSAGES_MAX} unread messages with {MESSAGE_BYTES_MAX} bytes. Try again when it has received some"
            );
            error(Code::QueueFull, &text).with("retry_after_ms", SHORTAGE_RETRY_AFTER_MS)
        }
        SavedRefusal::MailboxClosed => {
            error(Code::WrongState, "has closed its mailbox. Send the message to a new job")
        }
        SavedRefusal::UnsavedOutcomes => {
            let text = "ran steps that the cluster had no space to save. Check what they did, and retry it with `from` and \
                        the first step to run again, or with `fresh`, unless it has made a refund or another compensation";
            error(Code::WrongState, text).with("field", "from")
        }
        SavedRefusal::IsSet => {
            let text = "waits for its children under this name. Use another `name`, or cancel the children";
            error(Code::WrongState, text).with("field", "name")
        }
        SavedRefusal::NotASet => {
            let text = "already has a wait with this name. Use another `name`";
            error(Code::WrongState, text).with("field", "name")
        }
        SavedRefusal::PartlyAdded => {
            let text = "can't wait for this set before all its children are added. Send the remaining pages";
            error(Code::WrongState, text).with("field", "name")
        }
        SavedRefusal::OtherItems => {
            let text = "already has other items (another `total` or `digest`). Send the same items, in the same order and \
                        to the same queues, or use another id for a new batch";
            error(Code::IdConflict, text).with("field", "digest")
        }
        SavedRefusal::BatchEnded => {
            let text = "is a batch that has finished without all its items. To continue, retry it and repeat the add";
            error(Code::WrongState, text)
        }
        SavedRefusal::IsBatch => {
            let text = "is a batch, so a retry only runs its unsuccessful children again. To repeat others, start a new batch";
            error(Code::WrongState, text)
        }
        SavedRefusal::ChildCompleted => {
            let text = "is a child whose result its parent keeps. To run it again, add a new job";
            error(Code::WrongState, text)
        }
        SavedRefusal::ChildRead => {
            let text = "is a child whose parent has read its outcome. `queue why` on the parent, which its tag `quorate.parent` names, says how to retry it";
            error(Code::WrongState, text)
        }
        SavedRefusal::ForeignChildren => {
            let text = "has descendants in queues that your access token isn't for, or in over 64 queues. This call requires a token for all queues";
            error(Code::Forbidden, text)
        }
        SavedRefusal::IsWaiting => {
            let text = "sleeps, or waits for a message or for its children. `queue why` says what ends that wait";
            error(Code::WrongState, text)
        }
    }
}

fn with_index(error: ApiError, shape: SingleOrBatch, index: u32) -> ApiError {
    match shape {
        SingleOrBatch::Alone => error,
        SingleOrBatch::Batch(field) => error.at(field, index as usize),
    }
}

/// The failure that a client gets when no leader is available. If a disk or the memory of a voter is nearly full, the
/// failure names the node and what it lacks.
pub(crate) fn refusal(handle: &Handle, problem: Unavailable) -> Failure {
    let shortage = match problem {
        Unavailable::NotApplied(NotAppliedReason::DiskFull) => handle.shortage(),
        Unavailable::NotApplied(NotAppliedReason::MemoryFull) => return no_memory(handle, problem),
        _ => None,
    };
    let mut failure = Failure::from(problem);
    if let Some(shortage) = shortage {
        let DiskShortage { node, free_bytes, wanted_bytes, .. } = &shortage;
        let error = format!("Not applied: {shortage}. {}", shortage.remedy());
        let named = *failure.error;
        let named = ApiError { error, ..named };
        let named = named.with("node_id", node.as_str()).with("free_bytes", *free_bytes);
        failure.error = Box::new(named.with("wanted_bytes", *wanted_bytes));
    }
    failure
}

fn no_memory(handle: &Handle, problem: Unavailable) -> Failure {
    let mut failure = Failure::from(problem);
    if let Some(shortage) = handle.memory_shortage() {
        failure.error.error = format!("Not applied: {shortage}. {}", shortage.remedy());
        let named = failure.error.with("node_id", shortage.node);
        let named = named.with("used_bytes", shortage.used_bytes);
        failure.error = Box::new(named.with("max_bytes", shortage.max_bytes));
    }
    failure
}

impl From<Unavailable> for Failure {
    fn from(unavailable: Unavailable) -> Self {
        let reason = match unavailable {
            Unavailable::NotApplied(reason) => reason,
            Unavailable::OutcomeUnknown => {
                let error = "This may or may not have been applied. Retry with the same `work_id`, `request_id` or \
                             token.";
                return ApiError::new(Code::OutcomeUnknown, error).into();
            }
        };
        let (code, retry_after_ms) = match reason {
            NotAppliedReason::NoLeader => (Code::NoLeader, 500),
            NotAppliedReason::NotReady | NotAppliedReason::ReplicasDiffer => (Code::NotReady, 1000),
            NotAppliedReason::ShuttingDown => (Code::ShuttingDown, 1000),
            NotAppliedReason::DiskFull => (Code::DiskFull, SHORTAGE_RETRY_AFTER_MS),
            NotAppliedReason::MemoryFull => (Code::MemoryFull, SHORTAGE_RETRY_AFTER_MS),
            NotAppliedReason::TooLarge { bytes, bytes_max } => {
                let error = format!(
                    "This call takes {bytes} bytes in the log, and the most is {bytes_max}. Send fewer jobs at a time."
                );
                let error = ApiError::new(Code::PayloadTooLarge, error);
                return error.with("bytes_max", bytes_max).into();
            }
            NotAppliedReason::Overloaded { retry_after_ms } => (Code::RateLimited, retry_after_ms),
            // Both claims and calls that wait for a job's end can fail like this.
            NotAppliedReason::TooManyWaiters { retry_after_ms } => {
                let error = "Not applied: too many calls are already waiting. Try again later, or without `wait_ms`.";
                let error = ApiError::new(Code::TooManyWaiters, error);
                return error.with("retry_after_ms", retry_after_ms).into();
            }
        };
        let error = format!("Not applied: {reason}. Try again.");
        ApiError::new(code, error).with("retry_after_ms", retry_after_ms).into()
    }
}

#[cfg(test)]
mod tests;
