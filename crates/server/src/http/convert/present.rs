//! Converts the queue's results to the types of the wire, with one function for each type.

mod lost;
pub(crate) mod path;
pub(crate) mod results;
pub(crate) mod views;
pub(crate) mod why;

use std::{borrow::Cow, sync::Arc};

use bytes::Bytes;
use serde_json::value::{RawValue, to_raw_value};
use state::{
    self, AddedJob, CallEffect, ClaimedJob, CommandReply, Grant, HeartbeatItemStatus, JobId,
    JobNumber, Outcome, Payload, Rev,
};
use wire::{
    self, AddResponse, AddedItem, Done, GrantedWork, HeartbeatResponse, LostWork, SettleResponse,
    Work, readable,
};

use crate::http::reply::{Failure, SingleOrBatch, accepted};

pub(crate) use lost::error_of;

fn is_duplicate(effect: CallEffect) -> bool {
    effect == CallEffect::Duplicate
}

// The functions that take a [`CommandReply`] return `None` for results of other commands.

/// The jobs of an `add`.
pub(crate) fn added(response: CommandReply) -> Option<Vec<AddedJob>> {
    let CommandReply::Added(added) = response else { return None };
    Some(added)
}

/// The only job of an `add`.
pub(crate) fn added_one(response: CommandReply) -> Option<AddedJob> {
    added(response)?.pop()
}

pub(crate) fn add_response(job: AddedJob, rev: Rev) -> AddResponse {
    AddResponse {
        status: Done::Added,
        work_id: job.id,
        queue: job.queue,
        work_type: job.work_type,
        priority: job.priority,
        state: job.state,
        duplicate: is_duplicate(job.effect),
        hint: None,
        rev,
    }
}

pub(crate) fn added_item(job: AddedJob) -> AddedItem {
    AddedItem { work_id: job.id, duplicate: is_duplicate(job.effect), hint: None }
}

/// The jobs of a claim; empty when nothing was ready.
pub(crate) fn claimed(response: CommandReply) -> Option<Vec<ClaimedJob>> {
    let CommandReply::Claimed(claimed) = response else { return None };
    Some(claimed)
}

pub(crate) fn work(claimed: ClaimedJob) -> Work {
    match claimed {
        ClaimedJob::Granted(grant) => Work::Granted(Box::new(granted(grant))),
        ClaimedJob::Lost { job, token, state } => {
            Work::Lost(LostWork { work_id: job, token, lost: true, state })
        }
    }
}

fn granted(grant: Grant) -> GrantedWork {
    GrantedWork {
        work_id: grant.job,
        queue: grant.queue,
        work_type: grant.work_type,
        payload: payload(&grant.payload),
        priority: grant.priority,
        attempt: grant.attempt,
        max_attempts: grant.max_attempts,
        token: grant.token,
        lease_ms: grant.lease_ms,
        lease_expires_in_ms: grant.lease_expires_in_ms,
        added_at_ms: grant.added_at.0,
        tags: grant.tags.to_map(),
        share: grant.share.0,
        run_max_ms: grant.run_max_ms.0,
        has_saved: !grant.is_blank.0,
        dependencies: None,
    }
}

pub(crate) fn payload(payload: &Payload) -> Box<RawValue> {
    // The code that reads a job from the state also fills in its payload.
    json(payload.bytes.inline_bytes().unwrap_or(&Bytes::new()))
}

/// Returns stored bytes as JSON, unchanged except for half characters ([`readable`]). Bytes that aren't JSON,
/// because they did not come through this API, become a string.
pub(crate) fn json(bytes: &Bytes) -> Box<RawValue> {
    let json = serde_json::from_slice::<Box<RawValue>>(bytes).unwrap_or_else(|_| {
        to_raw_value(&String::from_utf8_lossy(bytes)).expect("a string is JSON")
    });
    match readable(json.get()) {
        Cow::Borrowed(_) => json,
        Cow::Owned(repaired) => {
            RawValue::from_string(repaired).expect("replacing an escape keeps the JSON valid")
        }
    }
}

/// The response to a command for one job.
pub(crate) fn settled(job: JobId, outcome: Outcome) -> Result<SettleResponse, Failure> {
    let rev = outcome.rev;
    let read = |response| settle_response(job, response, rev);
    accepted(outcome, SingleOrBatch::Batch("then"), read).map(|(body, _)| body)
}

/// The response to `start`, `complete`, `fail`, `release` and `cancel`.
fn settle_response(work_id: JobId, response: CommandReply, rev: Rev) -> Option<SettleResponse> {
    let (status, effect, run_at, then) = match response {
        CommandReply::Started(effect) => (Done::Started, effect, None, Vec::new()),
        CommandReply::Completed { effect, follow_ups } => {
            (Done::Completed, effect, None, follow_ups)
        }
        CommandReply::Retrying { effect, run_at } => {
            (Done::Retrying, effect, Some(run_at), Vec::new())
        }
        CommandReply::Failed(effect) => (Done::Failed, effect, None, Vec::new()),
        CommandReply::Released(effect) => (Done::Released, effect, None, Vec::new()),
        CommandReply::Cancelled(effect) => (Done::Cancelled, effect, None, Vec::new()),
        _ => return None,
    };
    let (run_at_ms, then) = (run_at.map(|at| at.0), then.into_iter().map(added_item).collect());
    Some(SettleResponse {
        status,
        work_id,
        run_at_ms,
        last_attempt: false,
        then,
        duplicate: is_duplicate(effect),
        rev,
    })
}

pub(crate) fn heartbeat(response: CommandReply, rev: Rev) -> Option<HeartbeatResponse> {
    let CommandReply::Heartbeat { items, drain } = response else { return None };
    let items = items.into_iter().map(heartbeat_result).collect();
    Some(HeartbeatResponse { items, drain, lost: None, rev })
}

pub(crate) fn heartbeat_result(beaten: state::HeartbeatResult) -> wire::HeartbeatResult {
    let (status, lease_expires_in_ms) = match beaten.status {
        HeartbeatItemStatus::Extended { lease_expires_in_ms } => {
            (wire::HeartbeatStatus::Extended, Some(lease_expires_in_ms))
        }
        HeartbeatItemStatus::Lost => (wire::HeartbeatStatus::Lost, None),
        HeartbeatItemStatus::CancelRequested => (wire::HeartbeatStatus::CancelRequested, None),
    };
    wire::HeartbeatResult { work_id: beaten.job, token: beaten.token, status, lease_expires_in_ms }
}

/// The result of an operation. Values that the operation doesn't have are absent.
#[derive(Debug, Default)]
pub(crate) struct OperationResult {
    /// Whether an earlier call had already done it.
    pub(crate) duplicate: bool,
    /// Whether the operation created its queue or schedule.
    pub(crate) is_new: bool,
    /// The number of affected jobs.
    pub(crate) count: Option<u64>,
    /// The jobs that were added or retried.
    pub(crate) jobs: Vec<JobId>,
    /// The job to continue after, if an action on many jobs isn't finished.
    pub(crate) next: Option<JobNumber>,
    /// The reason why an action on many jobs stopped early.
    pub(crate) stopped: Option<Arc<str>>,
}

/// The result of an operation on a queue, a schedule, a worker or jobs.
pub(crate) fn operated(response: CommandReply) -> Option<OperationResult> {
    let rest = OperationResult::default();
    let (effect, operated) = match response {
        CommandReply::QueueDeleted(effect)
        | CommandReply::DrainSet(effect)
        | CommandReply::DeadLetterLimitsSet(effect)
        | CommandReply::RetentionSet(effect)
        | CommandReply::JobChanged(effect)
        | CommandReply::AccessChanged(effect)
        | CommandReply::Audited(effect) => (effect, rest),
        CommandReply::QueueSet { effect, is_new } => (effect, OperationResult { is_new, ..rest }),
        CommandReply::Purged { effect, count } | CommandReply::Discarded { effect, count } => {
            (effect, OperationResult { count: Some(count), ..rest })
        }
        CommandReply::Retried { effect, jobs } => (effect, OperationResult { jobs, ..rest }),
        CommandReply::ScheduleChanged { effect, is_new, jobs } => {
            (effect, OperationResult { is_new, jobs, ..rest })
        }
        CommandReply::BulkApplied { effect, count, next, stopped } => {
            (effect, OperationResult { count: Some(count), next, stopped, ..rest })
        }
        _ => return None,
    };
    Some(OperationResult { duplicate: is_duplicate(effect), ..operated })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_goes_out_as_the_bytes_that_came_in() {
        for text in [r#"{ "a" : 1.0e2 }"#, "null", r#""\u00e9""#] {
            assert_eq!(json(&Bytes::copy_from_slice(text.as_bytes())).get(), text);
        }
        assert_eq!(json(&Bytes::from_static(b"a \xff")).get(), "\"a \u{fffd}\"");
        assert_eq!(json(&Bytes::from_static(br#"{"a":"\ud83d"}"#)).get(), r#"{"a":"\ufffd"}"#);
    }

    #[test]
    fn a_duplicate_completion_says_so_beside_the_jobs_of_then() {
        let job = JobId::parse("j").unwrap();
        let response =
            CommandReply::Completed { effect: CallEffect::Duplicate, follow_ups: Vec::new() };
        let json = serde_json::to_string(&settle_response(job, response, Rev(9)).unwrap()).unwrap();
        assert_eq!(json, r#"{"status":"completed","work_id":"j","duplicate":true,"rev":9}"#);
    }
}
