//! Input for jobs that wait: `POST /work/signal`, `/work/send`.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use sha2::{Digest as _, Sha256};

use crate::{
    http::{
        answer::{Failure, Reply, SingleOrBatch, accepted, refusal},
        call::Call,
    },
    node::{NotAppliedReason, Unavailable},
    queue::{
        CallEffect, Command, CommandReply, Rejection, Rev, SavedRefusal, SendMessage, Signal,
        WaitStatus,
    },
    wire::{SendRequest, SendResponse, SignalRequest, SignalResponse},
};

/// Deeper parts of a signal are compared as text, because each level reads its contents again.
const CANONICAL_DEPTH_MAX: usize = 16;

pub(super) async fn signal(mut call: Call) -> Result<Reply, Failure> {
    let SignalRequest { work_id, name, value } = SignalRequest::parse(&call.body_alone()?)?;
    let value = without_blanks(value.unwrap_or_default().get()).into();
    let signal = Box::new(Signal { job: work_id.clone(), name, value });
    let command = Command::SignalWith { digest: digest(&signal.value), signal };
    let (duplicate, rev) = deliver(&call, command).await?;
    Ok(Reply::ok(&SignalResponse { status: WaitStatus::Signalled, work_id, duplicate, rev })
        .at(rev))
}

pub(super) async fn send(mut call: Call) -> Result<Reply, Failure> {
    let SendRequest { work_id, topic, value, key } = SendRequest::parse(&call.body_alone()?)?;
    let key = match key {
        Some(key) => key.as_str().into(),
        None => call.request_id(None)?.as_str().into(),
    };
    let value = without_blanks(value.unwrap_or_default().get()).into();
    let message = SendMessage { job: work_id.clone(), topic, value, key };
    let (duplicate, rev) = deliver(&call, Command::Send(Box::new(message))).await?;
    Ok(Reply::ok(&SendResponse { work_id, duplicate, rev }).at(rev))
}

/// Proposes a signal or a message. Returns whether it was a duplicate.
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
    let is_kept = |letter: &char| {
        is_in_string ^= *letter == '"' && !is_escaped;
        is_escaped = *letter == '\\' && !is_escaped;
        is_in_string || !letter.is_ascii_whitespace()
    };
    json.chars().filter(is_kept).collect()
}

/// A hash of JSON that ignores escapes and the order of keys, so that a signal can be repeated with another library. Jobs
/// store it, so it must never change.
fn digest(json: &str) -> u64 {
    let mut hash = Sha256::new();
    hash_value(&mut hash, json, CANONICAL_DEPTH_MAX);
    hash.finalize().iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

/// Numbers are hashed as written, because floats would make different ones equal.
fn hash_value(hash: &mut Sha256, json: &str, depth: usize) {
    let begins = |first| depth > 0 && json.starts_with(first);
    if begins('{')
        && let Ok(members) = serde_json::from_str::<BTreeMap<String, &RawValue>>(json)
    {
        hash.update("{");
        for (key, value) in members {
            hash_text(hash, &key);
            hash_value(hash, value.get(), depth - 1);
        }
    } else if begins('[')
        && let Ok(items) = serde_json::from_str::<Vec<&RawValue>>(json)
    {
        hash.update("[");
        for item in items {
            hash_value(hash, item.get(), depth - 1);
        }
    } else if begins('"')
        && let Ok(text) = serde_json::from_str::<String>(json)
    {
        hash_text(hash, &text);
    } else {
        hash.update(json);
    }
    hash.update(";");
}

fn hash_text(hash: &mut Sha256, text: &str) {
    hash.update(format!("'{}:", text.len()));
    hash.update(text);
}

#[cfg(test)]
mod tests {
    use super::digest;

    #[test]
    fn a_digest_ignores_only_the_spelling() {
        assert_eq!(
            digest(r#"{"b":[{"y":1,"x":"ë"}],"a":2}"#),
            digest(r#"{"a":2,"b":[{"x":"\u00eb","y":1}]}"#)
        );
        for (one, other) in [
            ("[1,2]", "[2,1]"),
            ("[[1],2]", "[[1,2]]"),
            ("1", r#""1""#),
            ("100000000000000000000001", "100000000000000000000002"),
        ] {
            assert_ne!(digest(one), digest(other));
        }
    }
}
