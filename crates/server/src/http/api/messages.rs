//! Input for jobs that wait: `POST /work/send`, `/work/wake`.

use state::{
    CallEffect, Command, CommandReply, Rejection, Rev, SavedRefusal, SendMessage, Signal, State,
};
use wire::{ApiError, Code, SendRequest, SendResponse, WakeRequest, WakeResponse};

use crate::{
    http::{
        call::{Call, no_job},
        reply::{Failure, Reply, SingleOrBatch, accepted, refusal},
    },
    node::{Consistency, NotAppliedReason, Unavailable, ValueAtRevision},
};

pub(super) async fn send(mut call: Call) -> Result<Reply, Failure> {
    let SendRequest { work_id, topic, value, key } = SendRequest::parse(&call.body_alone()?)?;
    let key = match key {
        Some(key) => key.as_str().into(),
        None => call.request_id(None)?.as_str().into(),
    };
    let value = without_blanks(value.unwrap_or_default().get()).into();
    let message = SendMessage { job: work_id.clone(), topic, value, key };
    let (duplicate, rev) = deliver(&call, Command::SendMessage(Box::new(message))).await?;
    Ok(Reply::ok(&SendResponse { work_id, duplicate, rev }).at(rev))
}

pub(super) async fn wake(mut call: Call) -> Result<Reply, Failure> {
    let WakeRequest { work_id, name } = WakeRequest::parse(&call.body_alone()?)?;

    // The rules would keep a signal for any name, although no sleep may ever have it.
    let has_sleep = |state: &State| {
        let saved =
            state.saved(&work_id).filter(|saved| call.may_see_queue(saved.queue.as_ref()))?;
        Some(saved.has_sleep(&name))
    };
    let ValueAtRevision { value: has_sleep, rev } =
        call.server.handle.read(Consistency::Linearizable, call.hold, has_sleep).await?;
    let at_revision = |error: ApiError| Failure { rev: Some(rev), ..error.into() };
    if !has_sleep.ok_or_else(|| at_revision(no_job(&work_id)))? {
        let error = format!(
            "Job {work_id} hasn't reached a sleep named {name}. `queue why` says what it waits for; a receive needs `send`."
        );
        return Err(at_revision(ApiError::new(Code::WrongState, error).with("field", "name")));
    }

    let signal = Signal { job: work_id.clone(), name, value: "null".into() };
    let (duplicate, rev) = deliver(&call, Command::Signal(Box::new(signal))).await?;
    Ok(Reply::ok(&WakeResponse { work_id, duplicate, rev }).at(rev))
}

/// Proposes a message, or the end of a sleep. Returns whether it was a duplicate.
async fn deliver(call: &Call, command: Command) -> Result<(bool, Rev), Failure> {
    let (outcome, handle) = (call.submit_one(command).await?, &call.server.handle);
    if matches!(outcome.result, Err(Rejection::Saved { reason: SavedRefusal::Shortage, .. }))
        && handle.shortage().is_some()
    {
        return Err(refusal(handle, Unavailable::NotApplied(NotAppliedReason::DiskFull)));
    }
    let (reply, rev) = accepted(outcome, SingleOrBatch::Alone, Some)?;
    Ok((reply == CommandReply::Signalled(CallEffect::Duplicate), rev))
}

/// Removes the blanks outside the strings of JSON.
fn without_blanks(json: &str) -> String {
    let (mut is_in_string, mut is_escaped) = (false, false);
    let is_kept = |character: &char| {
        is_in_string ^= *character == '"' && !is_escaped;
        is_escaped = *character == '\\' && !is_escaped;
        is_in_string || !character.is_ascii_whitespace()
    };
    json.chars().filter(is_kept).collect()
}
