//! Extracts the calls on one job from a history.
//!
//! Some changes of a job are missing from the history: a grant in the attempt log that no response shows, and the end
//! of a cancelled job, which may come from a purge of its queue. They are added as indeterminate calls from the very
//! start. A lease may end at any time if the log says that it ended for another reason than its time (its worker was
//! declared down or had disconnected).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde_json::Value;

use super::job::{Call, Effect};
use crate::{
    bounds::not_before,
    final_read::{AttemptOutcome, JobView},
    history::{Event, EventKind, OperationKind},
};

/// One recorded operation on the job.
#[derive(Debug, Clone)]
pub(crate) struct JobOperation {
    pub(crate) invoke: Arc<Event>,
    /// Its completion; `None` if it is missing or indeterminate.
    pub(crate) answer: Option<Arc<Event>>,
    /// For a claim: the first invocation of its request. Otherwise the invocation.
    pub(crate) first: Arc<Event>,
}

/// The calls on `job`, in no order, with the operation of each (`None`: a change that is missing from the history).
pub(crate) fn calls(
    job: &str,
    known: &[JobOperation],
    log: &JobView,
) -> Vec<(Call, Option<usize>)> {
    let leases = LeaseLengths::of(known, log);
    let told = known.iter().enumerate().filter_map(|(place, known)| {
        let effect = effect_of(job, known, &leases)?;
        let answered = known.answer.as_ref().filter(|response| !is_doubtful(response));
        let call = Call {
            effect,
            // A repeated claim returns the grant of the original.
            invoked: known.first.i,
            answered: answered.map(|response| response.i),
            until: answered.map_or(u64::MAX, |response| response.t),
        };
        Some((call, Some(place)))
    });
    let untold = unobserved_changes(known, log)
        .into_iter()
        .map(|effect| (Call { effect, invoked: 0, answered: None, until: u64::MAX }, None));
    told.chain(untold).collect()
}

/// By token: the length of a lease, ms, if only its time or its holder can end it.
struct LeaseLengths(BTreeMap<u64, u64>);

impl LeaseLengths {
    fn of(known: &[JobOperation], log: &JobView) -> Self {
        let released: BTreeSet<u64> = known
            .iter()
            .filter(|known| known.invoke.f == OperationKind::Release)
            .filter_map(|known| known.invoke.tok)
            .collect();
        let ends_in_time = |token: u64| {
            let log = log.attempts.iter().find(|log| log.token == token);
            log.is_some_and(|log| match log.end {
                Some(AttemptOutcome::WorkerDown | AttemptOutcome::Cancelled) => false,
                Some(AttemptOutcome::Released) => released.contains(&token),
                Some(
                    AttemptOutcome::Expired | AttemptOutcome::Completed | AttemptOutcome::Failed,
                )
                | None => true,
            })
        };
        let granted = known.iter().filter_map(|known| {
            let token = grant_of(known)?;
            let response = known.answer.as_ref()?;
            let lease = response.res.get("lease_ms").or_else(|| known.invoke.args.get("lease_ms"));
            Some((token, lease.and_then(Value::as_u64)?))
        });
        Self(granted.filter(|(token, _)| ends_in_time(*token)).collect())
    }

    /// When the lease under a token cannot have run out before, ns, if it was asked for at `t`.
    fn not_before(&self, token: u64, t: u64, asked: Option<u64>) -> u64 {
        let lease = self.0.get(&token);
        lease.map_or(0, |granted| not_before(t, asked.unwrap_or(*granted)))
    }
}

/// The token of a claim that was granted the job.
fn grant_of(known: &JobOperation) -> Option<u64> {
    let response = known.answer.as_ref()?;
    let is_grant = known.invoke.f == OperationKind::Claim
        && response.kind == EventKind::Ok
        && !response.is_lost();
    response.tok.filter(|_| is_grant)
}

/// The effect of an operation on the job, or its possible effect. `None`: no visible effect.
fn effect_of(job: &str, known: &JobOperation, leases: &LeaseLengths) -> Option<Effect> {
    let (invoke, response) = (&known.invoke, known.answer.as_deref());
    if invoke.f == OperationKind::Claim {
        let token = grant_of(known)?;
        return Some(Effect::Claim {
            token,
            not_before: leases.not_before(token, known.first.t, None),
        });
    }
    if invoke.job.as_deref() != Some(job) {
        // For a job that a completion adds.
        let is_refused = response.is_some_and(|response| response.kind == EventKind::Fail);
        return (!is_refused).then_some(Effect::CreateOrFind);
    }
    match response {
        Some(response) if response.kind == EventKind::Fail => {
            let kind = response.err.as_ref().map(|failure| failure.kind.as_str());
            let is_stale = matches!(kind, Some("stale_token" | "lost" | "lease_lost"));
            is_stale.then_some(())?;
            Some(Effect::FindStale { token: invoke.tok? })
        }
        Some(response) if response.is_duplicate() => found(invoke),
        Some(response) if invoke.f == OperationKind::Get => seen(&response.res),
        Some(_) if matches!(invoke.f, OperationKind::Start | OperationKind::Heartbeat) => {
            let token = invoke.tok?;
            let asked = invoke.args.get("lease_ms").and_then(Value::as_u64);
            let is_beat = invoke.f == OperationKind::Heartbeat;
            let until = if is_beat { leases.not_before(token, invoke.t, asked) } else { 0 };
            Some(Effect::Hold { token, not_before: until })
        }
        Some(_) | None => would_do(invoke),
    }
}

/// Whether the effect may come from this operation, its repeat by the node, or an earlier one. Then the response is as
/// good as indeterminate.
fn is_doubtful(response: &Event) -> bool {
    let is_doubtful =
        matches!(response.f, OperationKind::Fail | OperationKind::Release | OperationKind::Retry);
    is_doubtful && response.is_duplicate()
}

/// The effect of an operation that is no repeat.
fn would_do(invoke: &Event) -> Option<Effect> {
    Some(match invoke.f {
        OperationKind::Add => Effect::Create,
        OperationKind::Complete => Effect::Complete { token: invoke.tok? },
        OperationKind::Fail | OperationKind::Release => Effect::Free { token: invoke.tok? },
        OperationKind::Cancel => Effect::Cancel,
        OperationKind::Retry if invoke.args["force"] == false => Effect::RetryUnlessCompleted,
        OperationKind::Retry => Effect::Retry,
        // A possible extension of a lease is no reason for it to last, and reads have no effect.
        OperationKind::Start
        | OperationKind::Heartbeat
        | OperationKind::Claim
        | OperationKind::Get
        | OperationKind::List
        | OperationKind::Status
        // They are about no single job: `untold` has what a purge may do to one.
        | OperationKind::Pause
        | OperationKind::Resume
        | OperationKind::Purge => return None,
    })
}

/// The state that a repeat shows. Nodes repeat calls like clients do, so this may be the only response.
fn found(invoke: &Event) -> Option<Effect> {
    Some(match invoke.f {
        OperationKind::Add => Effect::CreateOrFind,
        OperationKind::Complete => Effect::CompleteOrFind { token: invoke.tok? },
        OperationKind::Cancel => Effect::CancelOrFind,
        _ => return would_do(invoke),
    })
}

/// The state that a read shows.
fn seen(job: &Value) -> Option<Effect> {
    let token = || job["attempts"].as_array()?.last()?["token"].as_u64();
    Some(match job["state"].as_str()? {
        "claimed" | "running" => Effect::Hold { token: token()?, not_before: 0 },
        "completed" => Effect::FindCompleted { token: token()? },
        "cancelled" => Effect::FindCancelled,
        "pending" | "scheduled" | "blocked" | "failed" | "expired" => Effect::FindFree,
        _ => return None,
    })
}

/// The changes that the history may lack.
fn unobserved_changes(known: &[JobOperation], job: &JobView) -> Vec<Effect> {
    let answered: BTreeSet<u64> = known.iter().filter_map(grant_of).collect();
    // Of the grants that a shortage has dropped from the log, only those matter that a read has seen.
    let reads = known.iter().filter(|known| known.invoke.f == OperationKind::Get);
    let dropped = reads.filter_map(|read| match seen(&read.answer.as_ref()?.res)? {
        Effect::Hold { token, .. } if job.may_lack(token) => Some(token),
        _ => None,
    });
    let granted: BTreeSet<u64> = job.attempts.iter().map(|log| log.token).chain(dropped).collect();
    let silent = granted.difference(&answered);
    let mut untold: Vec<Effect> =
        silent.map(|&token| Effect::Claim { token, not_before: 0 }).collect();
    let is_cut_off = job.attempts.iter().any(|log| log.end == Some(AttemptOutcome::Cancelled));
    let retries = known.iter().filter(|known| known.invoke.f == OperationKind::Retry).count();
    // A retry may have put back what a purge had cancelled.
    if is_cut_off || job.state == "cancelled" || retries > 0 {
        untold.extend(std::iter::repeat_n(Effect::Cancel, retries + 1));
    }
    untold
}
