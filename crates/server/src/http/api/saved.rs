//! Jobs that resume: `GET /work/saved/{work_id}`, `POST /work/save`, `/work/wait`, `/work/restart`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{
    Value,
    value::{RawValue, to_raw_value},
};
use state::{
    self, CallEffect, ChildrenView, Command, CommandReply, Fail, JobId, LeaseRef, NamedValue,
    Outcome, Restart, Retry, Rev, SAVED_VALUE_BYTES_MAX, Save, SavedView, State, StepErrorView,
    StepFailure, StepName, Token, WAIT_TIMEOUT_MS_MAX, Wait, WaitStatus, WaitView, WorkflowWait,
};
use wire::{
    ApiError, Code, FailedStep, Freshness, RestartRequest, SaveRequest, SaveResponse, SaveTarget,
    SavedError, SavedQuery, SavedResponse, SavedSummary, SavedWait, StepSummary, UnreadMessage,
    WaitRequest, WaitResponse, WaitSummary,
};

use super::children;
use crate::{
    http::{
        call::{Call, no_job, scopes::READ},
        convert::present,
        reply::{Failure, Reply, SingleOrBatch, accepted, refused},
    },
    node::{Consistency, Unavailable, ValueAtRevision},
};

pub(super) async fn get(call: Call) -> Result<Reply, Failure> {
    let work_id = call.named("work_id", JobId::parse)?;
    let SavedQuery { token, name, workflow, messages } = SavedQuery::parse(call.query.as_deref())?;
    if token.is_none() {
        call.caller.require_scope(READ)?;
    }
    let is_wanted = |other: &StepName| name.as_ref().is_none_or(|name| name == other);
    let more = |state: &State| {
        let sets = state
            .children(&work_id)
            .into_iter()
            .flat_map(ChildrenView::sets)
            .filter(|set| is_wanted(set.name));
        let sets: BTreeMap<_, _> =
            sets.map(|set| (set.name.clone(), children::wait_value(&call, &set))).collect();
        (sets, state.postponement_ms(&work_id).filter(|_| workflow && token.is_some()))
    };
    let (saved, (sets, postpone_ms), rev) =
        read(&call, &work_id, token, Consistency::Linearizable, more).await?;
    let value_of = |wait: &WaitView<'_>| match sets.get(wait.name) {
        Some(set) if wait.status == WaitStatus::Signalled => to_raw_value(set).unwrap_or_default(),
        _ if messages && !wait.is_sleep => wait_value(wait.topic.or(Some(wait.name)), wait.value),
        _ => wait_value(wait.topic, wait.value),
    };
    let steps = saved.steps().iter().filter(|step| is_wanted(&step.name));
    let waits = reached_waits(&saved).filter(|wait| is_wanted(wait.name));
    let errors = saved.errors().filter(|error| is_wanted(&error.error.name));
    let order = || saved.order().into_iter().filter(|(_, name)| is_wanted(name));
    let optional = || saved.optional().into_iter().filter(|(_, name)| is_wanted(name));
    let body = SavedResponse {
        errors: workflow
            .then(|| errors.map(|error| (error.error.name.clone(), saved_error(&error))).collect()),
        order: workflow.then(|| order().map(|(kind, name)| (kind, name.clone())).collect()),
        optional: workflow.then(|| optional().map(|(kind, name)| (kind, name.clone())).collect()),
        started: saved.started().filter(|name| workflow && is_wanted(name)).cloned().collect(),
        restarts: workflow.then(|| saved.restarts()),
        step_attempts: workflow.then_some(saved.step_attempts),
        read_only: saved.is_read_only,
        backlog_interval_ms: saved.backlog_interval_ms,
        postpone_ms,
        work_id,
        steps: steps.map(|step| (step.name.clone(), json(Some(&step.value)))).collect(),
        waits: waits
            .map(|wait| {
                (
                    wait.name.clone(),
                    SavedWait {
                        status: wait.status,
                        value: value_of(&wait),
                        read: wait.is_read,
                        children: wait.children.map(Into::into),
                    },
                )
            })
            .collect(),
        checkpoint: json(
            saved.checkpoint().filter(|_| name.is_none()).map(|checkpoint| &*checkpoint.value),
        ),
        number: saved.checkpoint().map_or(0, |checkpoint| checkpoint.number),
        rev,
    };
    Ok(Reply::ok(&body).at(rev).seen(Freshness::Linearizable))
}

/// The waits, without the stored signals, which count as unread messages.
fn reached_waits(saved: &SavedView) -> impl Iterator<Item = WaitView<'_>> {
    let unread: BTreeSet<_> = saved.unread_signals().map(|signal| &signal.name).collect();
    saved.waits().filter(move |wait| !unread.contains(wait.name))
}

/// The topics that a receive takes, or the topic of its message. A wait without topics has its name.
fn topics_of(wait: &WaitView<'_>) -> Vec<StepName> {
    let topics: Vec<_> = wait.topics.iter().chain(wait.topic).cloned().collect();
    let takes_message =
        !wait.is_sleep && wait.children.is_none() && wait.status != WaitStatus::TimedOut;
    if topics.is_empty() && takes_message { vec![wait.name.clone()] } else { topics }
}

/// What `GET /work/get/{work_id}` shows. `None` if the job has saved nothing.
pub(super) fn summary(job: &JobId, saved: &SavedView) -> Option<SavedSummary> {
    let step = |step: &NamedValue| StepSummary {
        name: step.name.clone(),
        bytes: step.value.len(),
        saved_at_ms: step.at.0,
    };
    let waits = reached_waits(saved).map(|wait| WaitSummary {
        name: wait.name.clone(),
        status: wait.status,
        sleep: wait.is_sleep,
        until_ms: wait.until.map(|at| at.0),
        topics: topics_of(&wait),
        children: wait.children.map(Into::into),
    });
    let failed_steps = saved.errors().map(|error| FailedStep {
        name: error.error.name.clone(),
        error: saved_error(&error),
        reruns: error.reruns,
        saved_at_ms: error.error.at.0,
    });
    let unread_messages = saved.messages().iter().map(|message| UnreadMessage {
        topic: message.topic.clone(),
        bytes: message.value.len(),
        sent_at_ms: message.at.0,
    });
    let unread_signals = saved.unread_signals().map(|signal| UnreadMessage {
        topic: signal.name.clone(),
        bytes: signal.value.len(),
        sent_at_ms: signal.at.0,
    });
    (!saved.is_empty() || saved.dropped_messages > 0).then(|| SavedSummary {
        started_steps: saved.started().cloned().collect(),
        stopped: saved.stop.as_ref().map(|stop| present::path::stop_summary(job, stop)),
        failed_steps: failed_steps.collect(),
        unread_messages: unread_signals.chain(unread_messages).collect(),
        dropped_messages: Some(saved.dropped_messages).filter(|count| *count > 0),
        restarts: Some(saved.restarts()).filter(|count| *count > 0),
        steps: saved.steps().iter().map(step).collect(),
        waits: waits.collect(),
        waiting_for: saved.waiting_for.clone(),
        checkpoint: json(saved.checkpoint().map(|checkpoint| &*checkpoint.value)),
        number: saved.checkpoint().map_or(0, |checkpoint| checkpoint.number),
        checkpoint_at_ms: saved.checkpoint().map(|checkpoint| checkpoint.at.0),
    })
}

fn saved_error(&StepErrorView { error, retry_in_ms, .. }: &StepErrorView<'_>) -> SavedError {
    SavedError {
        kind: error.kind.to_string(),
        message: error.message.to_string(),
        attempt: error.attempt,
        is_final: retry_in_ms.is_none(),
        retry_in_ms,
    }
}

pub(super) async fn save(mut call: Call) -> Result<Reply, Failure> {
    let SaveRequest { work_id, token, target, value, workflow, error } =
        SaveRequest::parse(&call.body_alone()?)?;
    let lease = LeaseRef { job: work_id.clone(), token };
    let value = within_limit(&call, &lease, value).await?;
    let save = Save {
        lease: lease.clone(),
        value: error.as_ref().map_or(value.get(), |error| &error.message).into(),
        target: match (target.clone(), error) {
            (
                SaveTarget::Step { step: name },
                Some(SavedError { kind, attempt, is_final, retry_in_ms, .. }),
            ) => state::SaveTarget::StepError(StepFailure {
                name,
                kind: kind.into(),
                attempt,
                is_final,
                retry_in_ms,
            }),
            (SaveTarget::Step { step }, None) if workflow => state::SaveTarget::WorkflowStep(step),
            (SaveTarget::Step { step }, None) => state::SaveTarget::Step(step),
            (SaveTarget::Checkpoint { number }, _) => state::SaveTarget::Checkpoint(number),
        },
    };
    let (reply, rev) = submit(&call, &lease, Command::Save(Box::new(save))).await?;
    let (effect, is_same, retry_in_ms) = match reply {
        CommandReply::Saved { effect, is_same } => (effect, is_same, None),
        CommandReply::ErrorSaved { effect, retry_in_ms } => (effect, true, retry_in_ms),
        _ => return Err(Unavailable::OutcomeUnknown.into()),
    };
    let (value, number) = match target {
        SaveTarget::Step { .. } if workflow => (json(None), None),
        SaveTarget::Step { .. } if is_same => (value, None),
        SaveTarget::Step { step } => {
            (stored_value(&call, &lease, None, |saved| named(saved.steps(), &step)).await?, None)
        }
        SaveTarget::Checkpoint { number } => (json(None), Some(number)),
    };
    let body = SaveResponse {
        status: "saved".to_owned(),
        work_id,
        value,
        number,
        retry_in_ms,
        duplicate: effect == CallEffect::Duplicate,
        rev,
    };
    Ok(Reply::ok(&body).at(rev))
}

pub(super) async fn wait(mut call: Call) -> Result<Reply, Failure> {
    let WaitRequest {
        work_id,
        token,
        name,
        timeout_ms,
        sleep,
        keep_lease,
        workflow,
        topics,
        close: closes,
        wake_in_ms,
    } = WaitRequest::parse(&call.body_alone()?)?;
    let lease = LeaseRef { job: work_id.clone(), token };
    let wait = Wait {
        lease: lease.clone(),
        name: name.clone(),
        timeout_ms: timeout_ms.unwrap_or(WAIT_TIMEOUT_MS_MAX),
        is_sleep: sleep,
        keeps_lease: keep_lease,
    };
    let is_receive = !topics.is_empty();
    let command = if workflow {
        Command::WorkflowWait(Box::new(WorkflowWait { wait, topics, closes, wake_in_ms }))
    } else {
        Command::Wait(Box::new(wait))
    };
    let (CommandReply::Waited { effect, status }, rev) = submit(&call, &lease, command).await?
    else {
        return Err(Unavailable::OutcomeUnknown.into());
    };
    let find = |saved: &SavedView| {
        let message = saved
            .received(&name)
            .map(|message| wait_value(Some(&message.topic), Some(&message.value)));
        // On a replica that lags, a signal with a receive's name hasn't become a message yet.
        let is_signal =
            || !is_receive || saved.waits().any(|wait| *wait.name == name && wait.is_read);
        let signal = || {
            let value = named(saved.signals(), &name).filter(|_| is_signal())?;
            Some(wait_value(is_receive.then_some(&name), Some(value.get())))
        };
        message.or_else(signal)
    };
    let value = match status {
        WaitStatus::Signalled => stored_value(&call, &lease, Some(&name), find).await?,
        WaitStatus::Waiting | WaitStatus::TimedOut => json(None),
    };
    let mut children = None;
    if status == WaitStatus::TimedOut && workflow && !sleep {
        let counts =
            |state: &State| Some(state.children(&work_id)?.set(Some(&name))?.counts.into());
        let counts = call.server.handle.read(Consistency::Stale, call.hold, counts).await;
        children = counts.ok().and_then(|read| read.value);
    }
    let duplicate = effect == CallEffect::Duplicate;
    Ok(Reply::ok(&WaitResponse { status, work_id, value, children, duplicate, rev }).at(rev))
}

pub(super) async fn restart(mut call: Call) -> Result<Reply, Failure> {
    let RestartRequest { work_id, token, value } = RestartRequest::parse(&call.body_alone()?)?;
    let lease = LeaseRef { job: work_id.clone(), token };
    let value = within_limit(&call, &lease, value).await?.get().into();
    call.submit_for_job(work_id, Command::Restart(Box::new(Restart { lease, value }))).await
}

/// Returns a value that can be saved, or else fails the job.
pub(super) async fn within_limit(
    call: &Call,
    lease: &LeaseRef,
    value: Box<RawValue>,
) -> Result<Box<RawValue>, Failure> {
    let bytes = value.get().len();
    if bytes <= SAVED_VALUE_BYTES_MAX {
        return Ok(value);
    }
    drop(value);
    fail_job(call, lease.clone(), ApiError::too_large("value", bytes, SAVED_VALUE_BYTES_MAX)).await
}

/// Proposes a lease holder's save or wait.
async fn submit(
    call: &Call,
    lease: &LeaseRef,
    command: Command,
) -> Result<(CommandReply, Rev), Failure> {
    accepted_or_fail_job(call, lease, call.submit_one(command).await?).await
}

/// Returns the reply to a lease holder's command. If the command exceeded a limit of saved values, fails the job.
pub(super) async fn accepted_or_fail_job(
    call: &Call,
    lease: &LeaseRef,
    outcome: Outcome,
) -> Result<(CommandReply, Rev), Failure> {
    match accepted(outcome, SingleOrBatch::Alone, Some) {
        Err(failure) if failure.error.code == Code::PayloadTooLarge => {
            fail_job(call, lease.clone(), *failure.error).await
        }
        result => result,
    }
}

/// Fails a job that exceeds a limit for good, because each further attempt would repeat the step and get no further.
pub(super) async fn fail_job<T>(
    call: &Call,
    lease: LeaseRef,
    mut error: ApiError,
) -> Result<T, Failure> {
    let work_id = lease.job.clone();
    let fail = Fail {
        lease,
        error: Some(format!("it can't save its work: {}", error.error).into()),
        retry: Retry::Never,
    };
    let rev = present::settled(work_id, call.submit_one(Command::Fail(fail)).await?)?.rev;
    error.error.push_str(" The job has failed.");
    Err(Failure { rev: Some(rev), ..error.with("job_failed", true).into() })
}

/// Reads what a job has saved, and `more` of the same state. With a token, only while that holds the job.
async fn read<T: Send>(
    call: &Call,
    id: &JobId,
    token: Option<Token>,
    consistency: Consistency,
    more: impl Fn(&State) -> T + Sync,
) -> Result<(SavedView, T, Rev), Failure> {
    let look = |state: &State| {
        let saved = state.saved(id).filter(|saved| call.may_see_queue(saved.queue.as_ref()))?;
        Some(
            token
                .map_or(Ok(()), |token| state.check_lease(&LeaseRef { job: id.clone(), token }))
                .map(|()| (saved, more(state))),
        )
    };
    let ValueAtRevision { value, rev } =
        call.server.handle.read(consistency, call.hold, look).await?;
    let saved = value.ok_or_else(|| Failure { rev: Some(rev), ..no_job(id).into() })?;
    let (saved, more) = saved.map_err(|rejection| refused(rejection, rev))?;
    Ok((saved, more, rev))
}

/// Reads the value that a reply refers to, perhaps that of a child set. It can't change during a lease, so any replica that has
/// both will do.
async fn stored_value(
    call: &Call,
    lease: &LeaseRef,
    set: Option<&StepName>,
    find: impl Fn(&SavedView) -> Option<Box<RawValue>>,
) -> Result<Box<RawValue>, Failure> {
    for consistency in [Consistency::Stale, Consistency::Linearizable] {
        let of_set = |state: &State| {
            let set = state.children(&lease.job)?.set(Some(set?))?;
            // A dead letter's wait returns the outcome without marking it as read.
            (set.is_read || consistency != Consistency::Stale)
                .then(|| children::wait_value(call, &set))
        };
        match read(call, &lease.job, Some(lease.token), consistency, of_set).await {
            Ok((saved, set, _)) => {
                if let Some(found) = set
                    .and_then(|children_value| to_raw_value(&children_value).ok())
                    .or_else(|| find(&saved))
                {
                    return Ok(found);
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

fn named(list: &[NamedValue], name: &StepName) -> Option<Box<RawValue>> {
    list.iter().find(|value| value.name == *name).map(|value| json(Some(&value.value)))
}

/// A message's value, with its topic if that is given.
fn wait_value(topic: Option<&StepName>, value: Option<&str>) -> Box<RawValue> {
    let Some((topic, value)) = topic.zip(value) else { return json(value) };
    json(Some(&format!(r#"{{"topic":{},"value":{value}}}"#, Value::from(topic.as_str()))))
}

pub(super) fn json(text: Option<&str>) -> Box<RawValue> {
    text.and_then(|text| RawValue::from_string(text.to_owned()).ok()).unwrap_or_default()
}
