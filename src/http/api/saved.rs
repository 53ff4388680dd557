//! Jobs that resume: `GET /work/saved/{work_id}`, `POST /work/save`, `/work/wait`, `/work/signal`.

use serde_json::value::RawValue;

use crate::{
    http::{
        answer::{Failure, Reply, SingleOrBatch, accepted, refusal, refused},
        call::{Call, no_job, scopes::READ},
        convert::present,
    },
    node::{Consistency, NotAppliedReason, Unavailable, ValueAtRevision},
    queue::{
        self, CallEffect, Command, CommandReply, Fail, JobId, LeaseRef, NamedValue, Rejection,
        Retry, Rev, SAVED_VALUE_BYTES_MAX, Save, SavedRefusal, SavedView, Signal, State, StepName,
        Token, Version, WAIT_TIMEOUT_MS_MAX, Wait, WaitStatus,
    },
    wire::{
        ApiError, Code, Freshness, SaveRequest, SaveResponse, SaveTarget, SavedQuery,
        SavedResponse, SavedSummary, SavedWait, SignalRequest, SignalResponse, StepSummary,
        WaitRequest, WaitResponse, WaitSummary,
    },
};

pub(super) async fn get(call: Call) -> Result<Reply, Failure> {
    let work_id = call.named("work_id", JobId::parse)?;
    let SavedQuery { token, name } = SavedQuery::parse(call.query.as_deref())?;
    if token.is_none() {
        call.caller.must_have(READ)?;
    }
    // A worker must learn that it can't save before its first step runs.
    call.must_follow(Version::SEVENTH.0).await?;
    let (saved, rev) = read(&call, &work_id, token, Consistency::Linearizable).await?;
    let is_wanted = |other: &StepName| name.as_ref().is_none_or(|name| name == other);
    let steps = saved.steps().iter().filter(|step| is_wanted(&step.name));
    let waits = saved.waits().filter(|wait| is_wanted(wait.name));
    let body = SavedResponse {
        read_only: saved.is_read_only,
        backlog_interval_ms: saved.backlog_interval_ms,
        work_id,
        steps: steps.map(|step| (step.name.clone(), json(Some(&step.value)))).collect(),
        waits: waits
            .map(|it| {
                (
                    it.name.clone(),
                    SavedWait { status: it.status, value: json(it.value), read: it.is_read },
                )
            })
            .collect(),
        checkpoint: json(saved.checkpoint().filter(|_| name.is_none()).map(|it| &*it.value)),
        number: saved.checkpoint().map_or(0, |it| it.number),
        rev,
    };
    Ok(Reply::ok(&body).at(rev).seen(Freshness::Linearizable))
}

/// What `GET /work/get/{work_id}` shows. `None` if the job has saved nothing.
pub(super) fn summary(saved: &SavedView) -> Option<SavedSummary> {
    let step = |it: &NamedValue| StepSummary {
        name: it.name.clone(),
        bytes: it.value.len(),
        saved_at_ms: it.at.0,
    };
    let waits = saved.waits().map(|it| WaitSummary {
        name: it.name.clone(),
        status: it.status,
        sleep: it.is_sleep,
        until_ms: it.until.map(|at| at.0),
    });
    (!saved.is_empty()).then(|| SavedSummary {
        steps: saved.steps().iter().map(step).collect(),
        waits: waits.collect(),
        waiting_for: saved.waiting_for.clone(),
        checkpoint: json(saved.checkpoint().map(|it| &*it.value)),
        number: saved.checkpoint().map_or(0, |it| it.number),
        checkpoint_at_ms: saved.checkpoint().map(|it| it.at.0),
    })
}

pub(super) async fn save(mut call: Call) -> Result<Reply, Failure> {
    let SaveRequest { work_id, token, target, value } = SaveRequest::parse(&call.body_alone()?)?;
    let (holding, bytes) = (LeaseRef { job: work_id.clone(), token }, value.get().len());
    if bytes > SAVED_VALUE_BYTES_MAX {
        drop(value);
        call.must_follow(Version::SEVENTH.0).await?;
        return fail_job(
            &call,
            holding,
            ApiError::too_large("value", bytes, SAVED_VALUE_BYTES_MAX),
        )
        .await;
    }
    let command = Command::Save(Box::new(Save {
        holding: holding.clone(),
        target: match &target {
            SaveTarget::Step { step } => queue::SaveTarget::Step(step.clone()),
            SaveTarget::Checkpoint { number } => queue::SaveTarget::Checkpoint(*number),
        },
        value: value.get().into(),
    }));
    let (CommandReply::Saved { once, is_same }, rev) = submit(&call, &holding, command).await?
    else {
        return Err(Unavailable::OutcomeUnknown.into());
    };
    let (value, number) = match target {
        SaveTarget::Step { .. } if is_same => (value, None),
        SaveTarget::Step { step } => {
            (stored_value(&call, &holding, SavedView::steps, &step).await?, None)
        }
        SaveTarget::Checkpoint { number } => (json(None), Some(number)),
    };
    let body = SaveResponse {
        status: "saved".to_owned(),
        work_id,
        value,
        number,
        duplicate: once == CallEffect::Duplicate,
        rev,
    };
    Ok(Reply::ok(&body).at(rev))
}

pub(super) async fn wait(mut call: Call) -> Result<Reply, Failure> {
    let WaitRequest { work_id, token, name, timeout_ms, sleep, keep_lease } =
        WaitRequest::parse(&call.body_alone()?)?;
    let holding = LeaseRef { job: work_id.clone(), token };
    let wait = Wait {
        holding: holding.clone(),
        name: name.clone(),
        timeout_ms: timeout_ms.unwrap_or(WAIT_TIMEOUT_MS_MAX),
        is_sleep: sleep,
        keeps_lease: keep_lease,
    };
    let (CommandReply::Waited { once, status }, rev) =
        submit(&call, &holding, Command::Wait(Box::new(wait))).await?
    else {
        return Err(Unavailable::OutcomeUnknown.into());
    };
    let value = match status {
        WaitStatus::Signalled => stored_value(&call, &holding, SavedView::signals, &name).await?,
        WaitStatus::Waiting | WaitStatus::TimedOut => json(None),
    };
    Ok(Reply::ok(&WaitResponse {
        status,
        work_id,
        value,
        duplicate: once == CallEffect::Duplicate,
        rev,
    })
    .at(rev))
}

pub(super) async fn signal(mut call: Call) -> Result<Reply, Failure> {
    let SignalRequest { work_id, name, value } = SignalRequest::parse(&call.body_alone()?)?;
    let value = without_blanks(value.unwrap_or_default().get()).into();
    let outcome = call
        .submit_one(Command::Signal(Box::new(Signal { job: work_id.clone(), name, value })))
        .await?;
    let handle = &call.server.handle;
    if matches!(outcome.result, Err(Rejection::Saved { reason: SavedRefusal::Shortage, .. }))
        && handle.shortage().is_some()
    {
        return Err(refusal(handle, Unavailable::NotApplied(NotAppliedReason::DiskFull)));
    }
    let (reply, rev) = accepted(outcome, SingleOrBatch::Alone, Some)?;
    let duplicate = reply == CommandReply::Signalled(CallEffect::Duplicate);
    Ok(Reply::ok(&SignalResponse { status: WaitStatus::Signalled, work_id, duplicate, rev })
        .at(rev))
}

/// Removes the blanks outside the strings of JSON, so that a signal can be repeated with another tool.
fn without_blanks(json: &str) -> String {
    let (mut is_in_string, mut is_escaped) = (false, false);
    let is_kept = |letter: &char| {
        is_in_string ^= *letter == '"' && !is_escaped;
        is_escaped = *letter == '\\' && !is_escaped;
        is_in_string || !letter.is_ascii_whitespace()
    };
    json.chars().filter(is_kept).collect()
}

/// Proposes a lease holder's save or wait.
async fn submit(
    call: &Call,
    holding: &LeaseRef,
    command: Command,
) -> Result<(CommandReply, Rev), Failure> {
    match accepted(call.submit_one(command).await?, SingleOrBatch::Alone, Some) {
        Err(failure) if failure.error.code == Code::PayloadTooLarge => {
            fail_job(call, holding.clone(), *failure.error).await
        }
        result => result,
    }
}

/// Fails a job that exceeds a limit for good, because each further attempt would repeat the step and get no further.
async fn fail_job<T>(call: &Call, holding: LeaseRef, mut error: ApiError) -> Result<T, Failure> {
    let work_id = holding.job.clone();
    let fail = Fail {
        holding,
        error: Some(format!("it can't save its work: {}", error.error).into()),
        retry: Retry::Never,
    };
    let rev = present::settled(work_id, call.submit_one(Command::Fail(fail)).await?)?.rev;
    error.error.push_str(" The job has failed.");
    Err(Failure { rev: Some(rev), ..error.with("job_failed", true).into() })
}

/// Reads what a job has saved. With a token, only while that holds the job.
async fn read(
    call: &Call,
    id: &JobId,
    token: Option<Token>,
    consistency: Consistency,
) -> Result<(SavedView, Rev), Failure> {
    let look = |state: &State| {
        let saved = state.saved(id).filter(|saved| call.sees(saved.queue.as_ref()))?;
        Some(
            token
                .map_or(Ok(()), |token| state.check_lease(&LeaseRef { job: id.clone(), token }))
                .map(|()| saved),
        )
    };
    let ValueAtRevision { value, rev } =
        call.server.handle.read(consistency, call.hold, look).await?;
    let saved = value.ok_or_else(|| Failure { rev: Some(rev), ..no_job(id).into() })?;
    Ok((saved.map_err(|rejection| refused(rejection, rev))?, rev))
}

/// Reads the value that a reply refers to. It can't change during a lease, so any replica that has both will do.
async fn stored_value(
    call: &Call,
    holding: &LeaseRef,
    list: fn(&SavedView) -> &[NamedValue],
    name: &StepName,
) -> Result<Box<RawValue>, Failure> {
    for consistency in [Consistency::Stale, Consistency::Linearizable] {
        match read(call, &holding.job, Some(holding.token), consistency).await {
            Ok((saved, _)) => {
                if let Some(found) = list(&saved).iter().find(|it| it.name == *name) {
                    return Ok(json(Some(&found.value)));
                }
            }
            Err(_) if consistency == Consistency::Stale => {}
            Err(failure) if matches!(failure.error.code, Code::StaleToken | Code::NotFound) => {
                return Err(failure);
            }
            // Other errors would say that the command wasn't applied.
            Err(_) => break,
        }
    }
    Err(Unavailable::OutcomeUnknown.into())
}

fn json(text: Option<&str>) -> Box<RawValue> {
    text.and_then(|text| RawValue::from_string(text.to_owned()).ok()).unwrap_or_default()
}
