//! Receipt handles, and the calls with them: `DeleteMessage`, `ChangeMessageVisibility` and their batches.
//!
//! A handle is a queue, a job and its fencing token. Anybody can write one, so the state machine decides what it may do.

use data_encoding::BASE64URL_NOPAD;
use state::{
    CancelByToken, Command, Complete, EditedField, JobId, JobOrTombstone, LeaseRef, Outcome,
    QueueName, QueueView, Rejection, SetLease, State, Token, dead_letter_of,
};

use super::{
    call::SqsCall,
    errors::{error, invalid_value, missing},
    fields::{EmptyResponse, RawJsonFields, batch_response},
    settings::{QueueAttributes as _, VISIBILITY_SECONDS_MAX},
};
use crate::{
    http::reply::{Failure, Reply, refused},
    node::Consistency,
};

/// The longest handle, bytes.
const HANDLE_BYTES_MAX: usize = 1024;

/// What a call does with each of its handles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReceiptHandleAction {
    Delete,
    Change,
}

/// Why a handle doesn't hold its message.
#[derive(Debug, Clone, Copy)]
enum StaleReceiptReason {
    /// The job has ended, is gone, or was never in this queue.
    Gone,
    /// The handle's attempt has ended, and the job is still unfinished in this queue.
    Late,
    /// The job is a dead letter of this queue.
    DeadLetter,
    /// The job is unfinished, but a user has moved it away, or it doesn't remember the token.
    Unknown,
}

pub(super) fn encode(queue: &QueueName, lease: &LeaseRef) -> String {
    BASE64URL_NOPAD.encode(format!("{queue} {} {}", lease.job, lease.token.0).as_bytes())
}

/// Reads a handle. `None` if it is malformed, or of another queue.
pub(super) fn decode(queue: &QueueName, handle: &str) -> Option<LeaseRef> {
    (handle.len() <= HANDLE_BYTES_MAX).then_some(())?;
    let text = String::from_utf8(BASE64URL_NOPAD.decode(handle.as_bytes()).ok()?).ok()?;
    let (job, token) = text.strip_prefix(queue.as_str())?.strip_prefix(' ')?.split_once(' ')?;
    Some(LeaseRef { job: JobId::parse(job).ok()?, token: Token(token.parse().ok()?) })
}

pub(super) async fn delete(sqs: &SqsCall, request: RawJsonFields) -> Result<Reply, Failure> {
    single(sqs, request, ReceiptHandleAction::Delete).await
}

pub(super) async fn change(sqs: &SqsCall, request: RawJsonFields) -> Result<Reply, Failure> {
    single(sqs, request, ReceiptHandleAction::Change).await
}

pub(super) async fn delete_batch(sqs: &SqsCall, request: RawJsonFields) -> Result<Reply, Failure> {
    batch(sqs, request, ReceiptHandleAction::Delete).await
}

pub(super) async fn change_batch(sqs: &SqsCall, request: RawJsonFields) -> Result<Reply, Failure> {
    batch(sqs, request, ReceiptHandleAction::Change).await
}

async fn single(
    sqs: &SqsCall,
    request: RawJsonFields,
    verb: ReceiptHandleAction,
) -> Result<Reply, Failure> {
    let queue = sqs.queue(&request, Consistency::Stale).await?;
    let done = apply_to_handles(sqs, &queue, vec![request], verb)
        .await?
        .pop()
        .expect("one result an entry");
    Ok(Reply::ok(&done?))
}

async fn batch(
    sqs: &SqsCall,
    request: RawJsonFields,
    verb: ReceiptHandleAction,
) -> Result<Reply, Failure> {
    let queue = sqs.queue(&request, Consistency::Stale).await?;
    let (ids, entries) = request.entries()?;
    drop(request);
    Ok(batch_response(&ids, apply_to_handles(sqs, &queue, entries, verb).await?, false))
}

async fn apply_to_handles(
    sqs: &SqsCall,
    queue: &QueueView,
    entries: Vec<RawJsonFields>,
    verb: ReceiptHandleAction,
) -> Result<Vec<Result<EmptyResponse, Failure>>, Failure> {
    let commands = entries.into_iter().map(|entry| command(&queue.name, &entry, verb)).collect();
    let (mut results, mut late) = (Vec::new(), Vec::new());
    for done in sqs.submit_each(commands).await? {
        let (outcome, (lease, is_zero)) = match done {
            Ok(done) => done,
            Err(failure) => {
                results.push(Err(failure));
                continue;
            }
        };
        let stale =
            if is_zero { None } else { stale(sqs, &queue.name, lease.token, outcome).await? };
        results.push(match (stale, verb, queue.is_fifo()) {
            (None, ..)
            | (Some(StaleReceiptReason::Gone), ReceiptHandleAction::Delete, _)
            | (Some(StaleReceiptReason::Late), ReceiptHandleAction::Change, false) => {
                Ok(EmptyResponse {})
            }
            // Otherwise a handler that is slower than the timeout would run again and again.
            (
                Some(StaleReceiptReason::Late | StaleReceiptReason::DeadLetter),
                ReceiptHandleAction::Delete,
                false,
            ) => {
                late.push(Command::CancelByToken(CancelByToken {
                    lease,
                    queue: queue.name.clone(),
                }));
                Ok(EmptyResponse {})
            }
            (Some(StaleReceiptReason::Unknown), ReceiptHandleAction::Delete, false) => {
                Err(no_handle())
            }
            _ => Err(expired(&encode(&queue.name, &lease), verb, queue.is_fifo())),
        });
    }
    // If the rules reject one, its job has ended or moved meanwhile.
    sqs.call.submit(late).await?;
    Ok(results)
}

/// The command for an entry, its handle, and whether it only asks that the message is visible now, which always succeeds.
fn command(
    queue: &QueueName,
    entry: &RawJsonFields,
    verb: ReceiptHandleAction,
) -> Result<(Command, (LeaseRef, bool)), Failure> {
    let lease =
        decode(queue, &entry.text("ReceiptHandle")?.unwrap_or_default()).ok_or_else(no_handle)?;
    if verb == ReceiptHandleAction::Delete {
        let complete = Complete { lease: lease.clone(), result: None, follow_ups: Vec::new() };
        return Ok((Command::Complete(complete), (lease, false)));
    }
    let seconds = entry
        .number("VisibilityTimeout", 0..=VISIBILITY_SECONDS_MAX)?
        .ok_or_else(|| missing("VisibilityTimeout"))?;
    let set = SetLease { lease: lease.clone(), lease_ms: seconds * 1000 };
    Ok((Command::SetLease(set), (lease, seconds == 0)))
}

/// `None` if the command was accepted.
async fn stale(
    sqs: &SqsCall,
    queue: &QueueName,
    token: Token,
    outcome: Outcome,
) -> Result<Option<StaleReceiptReason>, Failure> {
    let (job, ended_as) = match outcome.result {
        Ok(_) => return Ok(None),
        Err(Rejection::StaleToken { job, state, ended_as, .. }) if !state.is_terminal() => {
            (job, ended_as)
        }
        // The job may have moved out of the token's queues.
        Err(Rejection::JobNotFound { job }) if sqs.call.limits().is_some() => (job, None),
        Err(Rejection::StaleToken { .. } | Rejection::JobNotFound { .. }) => {
            return Ok(Some(StaleReceiptReason::Gone));
        }
        Err(rejection) => return Err(refused(rejection, outcome.rev)),
    };
    let found = sqs.read_since(outcome.rev, |state: &State| state.job(&job)).await?;
    let Some(JobOrTombstone::Job(job)) = found else { return Ok(Some(StaleReceiptReason::Gone)) };
    let came_from_here =
        [job.dead_letter_of.as_ref(), dead_letter_of(&job.edits)].contains(&Some(queue));
    let was_here = job
        .edits
        .iter()
        .flat_map(|edit| &edit.fields)
        .any(|edited_field| matches!(edited_field, EditedField::Queue(from) if from == queue));
    let has_token = job.attempts.iter().any(|attempt| attempt.token == token);
    Ok(Some(match (job.queue == *queue, ended_as) {
        (false, _) if came_from_here && has_token => StaleReceiptReason::DeadLetter,
        (false, _) if (came_from_here || was_here) && !job.state.is_terminal() => {
            StaleReceiptReason::Unknown
        }
        (false, _) => StaleReceiptReason::Gone,
        (true, Some(_)) => StaleReceiptReason::Late,
        (true, None) => StaleReceiptReason::Unknown,
    }))
}

fn expired(handle: &str, verb: ReceiptHandleAction, is_fifo: bool) -> Failure {
    const EXPIRED: &str = "The receipt handle has expired.";
    const GONE: &str = "Message does not exist or is not available for visibility timeout change.";
    let reason = match verb {
        ReceiptHandleAction::Delete => EXPIRED,
        ReceiptHandleAction::Change if is_fifo => &format!("{EXPIRED} {GONE}"),
        ReceiptHandleAction::Change => GONE,
    };
    invalid_value("ReceiptHandle", handle, reason)
}

fn no_handle() -> Failure {
    error(
        "ReceiptHandleIsInvalid",
        "The input receipt handle is invalid. It is not a valid receipt handle of this queue.",
    )
}
