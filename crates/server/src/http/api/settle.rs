//! Calls of workers that hold jobs: `POST /work/start`, `/work/heartbeat`, `/work/complete`,
//! `/work/complete_batch`, `/work/fail`, `/work/release`.

use std::{mem, time::Duration};

use state::{AttemptMark, Command, Heartbeat, JobId, LeaseRef, Outcome, Retry, State, Version};
use wire::{
    AndClaim, AndNext, ApiError, ClaimKind, CompleteBatchRequest, CompleteBatchResponse,
    CompleteRequest, Done, FailRequest, HeartbeatRequest, HeartbeatResponse, HeartbeatStatus, Item,
    ReleaseRequest, SettleResponse, StartRequest,
};

use super::claims::{self, NextClaim};
use crate::{
    http::{
        call::Call,
        convert::{JobHint, command, present},
        reply::{Failure, Reply, SingleOrBatch, accepted},
    },
    node::{Consistency, LeaseWatch},
};

pub(super) async fn start(mut call: Call) -> Result<Reply, Failure> {
    let start = StartRequest::parse(&call.body_alone()?)?;
    let lease = LeaseRef { job: start.work_id.clone(), token: start.token };
    let command = match start.unsaved {
        Some(is_unsaved) => Command::MarkAttempt(lease, AttemptMark::Unsaved(is_unsaved)),
        None => Command::Start(lease),
    };
    call.submit_for_job(start.work_id, command).await
}

pub(super) async fn heartbeat(mut call: Call) -> Result<Reply, Failure> {
    let mut request = HeartbeatRequest::parse(&call.body_alone()?)?;
    request.node_id = request.node_id.map(|name| call.worker(name));
    let wait = request.wait_ms.map(Duration::from_millis);
    let is_long_poll = wait.is_some_and(|wait| !wait.is_zero());
    let waiting_worker = if is_long_poll { request.node_id.clone() } else { None };
    let heartbeat = command::heartbeat(request);

    let Some(worker) = waiting_worker else {
        let mut body = submit_heartbeat(&call, heartbeat).await?;
        body.lost = wait.map(|_| Vec::new());
        return Ok(Reply::ok(&body).at(body.rev));
    };

    let _slot = call.server.wait_limits.heartbeats.take(&call.caller)?;
    // The watch starts before the leases are extended, so that no lost job is missed in between.
    let ended_by = call.activity.mark_vital();
    let watch = call.server.handle.watch_leases(&worker, ended_by)?;
    let reply = submit_heartbeat_and_wait(&call, heartbeat, &watch, wait.unwrap_or_default()).await;
    // The request got a response, even if it is an error, so the worker doesn't count as gone.
    watch.end();
    reply
}

async fn submit_heartbeat_and_wait(
    call: &Call,
    heartbeat: Heartbeat,
    watch: &LeaseWatch,
    wait: Duration,
) -> Result<Reply, Failure> {
    let mut body = submit_heartbeat(call, heartbeat).await?;

    let are_extended = body.items.iter().all(|item| item.status == HeartbeatStatus::Extended);
    let update = if are_extended { watch.next_update(wait).await } else { watch.seen() };
    body.lost = Some(update.lost.into_iter().map(present::heartbeat_result).collect());
    // This replica may be behind the leader, which has already extended the leases. Then the
    // leader's response is newer.
    if update.rev >= body.rev {
        body.drain = update.drain;
        body.rev = update.rev;
    }
    Ok(Reply::ok(&body).at(body.rev))
}

async fn submit_heartbeat(call: &Call, heartbeat: Heartbeat) -> Result<HeartbeatResponse, Failure> {
    let outcome = call.submit_one(Command::Heartbeat(heartbeat)).await?;
    let rev = outcome.rev;
    let to_body = |response| present::heartbeat(response, rev);
    accepted(outcome, SingleOrBatch::Batch("items"), to_body).map(|(body, _)| body)
}

pub(super) async fn complete(mut call: Call) -> Result<Reply, Failure> {
    let (complete, next) = parse_end(&mut call, "complete", AndClaim::<CompleteRequest>::parse)?;
    call.server.rate_limits.wait_to_add(&call.caller, complete.then.iter().collect()).await?;

    let work_id = complete.work_id.clone();
    let hints = complete.then.iter().map(JobHint::from_job).collect();
    // The second element is for the claim in `next`.
    let mut commands = Vec::with_capacity(2);
    commands.push(call.complete(complete));
    end(&call, work_id, commands, next, hints).await
}

/// Reads a request that ends jobs, and its claim of the next ones.
fn parse_end<Request>(
    call: &mut Call,
    verb: &str,
    parse: impl FnOnce(&[u8]) -> Result<AndClaim<Request>, ApiError>,
) -> Result<(Request, Option<NextClaim>), ApiError> {
    let body = call.body_alone()?;
    let AndClaim { request, next } = parse(&body)?;
    Ok((request, next.map(|claim| NextClaim::new(claim, verb, &body))))
}

/// Ends a job with the last of `commands`, and claims the worker's next job if the request has
/// `next`.
async fn end(
    call: &Call,
    work_id: JobId,
    commands: Vec<Command>,
    next: Option<NextClaim>,
    hints: Vec<JobHint>,
) -> Result<Reply, Failure> {
    let failed_lease = if let Some(Command::Fail(fail)) = commands.last() {
        Some(fail.lease.clone())
    } else {
        None
    };

    let (mut outcomes, next) = match next {
        None => (call.submit(commands).await?, None),
        Some(next) => {
            let (outcomes, next) =
                claims::end_and_claim(call, commands, next, ClaimKind::One).await?;
            (outcomes, Some(next))
        }
    };

    let mut response = present::settled(work_id, outcomes.pop().expect("one outcome a command"))?;
    call.attach_hints(hints.into_iter().zip(&mut response.then).collect(), response.rev).await;
    if let Some(lease) = failed_lease
        && response.status == Done::Retrying
    {
        let was_last_attempt = |state: &State| state.was_last_attempt_in_queue(&lease);
        response.last_attempt =
            call.read_after_write(&mut Some(response.rev), was_last_attempt).await == Some(true);
    }

    let Some(mut next) = next else { return Ok(Reply::ok(&response).at(response.rev)) };
    let rev = response.rev.max(next.rev);
    let body = AndNext { answer: response, next: next.work.pop() };
    Ok(Reply::ok(&body).at(rev))
}

pub(super) async fn complete_batch(mut call: Call) -> Result<Reply, Failure> {
    let (batch, next) =
        parse_end(&mut call, "complete_batch", AndClaim::<CompleteBatchRequest<_>>::parse)?;
    let then = batch.items.iter().flatten().flat_map(|item| &item.then).collect();
    call.server.rate_limits.wait_to_add(&call.caller, then).await?;
    let hints: Vec<Vec<_>> = batch
        .items
        .iter()
        .map(|item| item.iter().flat_map(|request| &request.then).map(JobHint::from_job).collect())
        .collect();

    let mut commands = Vec::with_capacity(batch.items.len() + 1);
    let mut items: Vec<Result<JobId, ApiError>> = Vec::with_capacity(batch.items.len());
    for item in batch.items {
        match item {
            Ok(complete) => {
                items.push(Ok(complete.work_id.clone()));
                commands.push(call.complete(complete));
            }
            Err(error) => items.push(Err(error)),
        }
    }

    let (outcomes, next) = match next {
        None => (call.submit(commands).await?, None),
        Some(next) => {
            let (outcomes, next) =
                claims::end_and_claim(&call, commands, next, ClaimKind::Batch).await?;
            (outcomes, Some(next))
        }
    };
    let rev = call.rev_after(&outcomes).await?;

    // Items that were refused before the proposal keep their positions in the response.
    let mut outcomes = outcomes.into_iter();
    let items = items.into_iter().enumerate().map(|(index, item)| match item {
        Err(error) => Item::Refused(error),
        Ok(work_id) => completed(work_id, outcomes.next().expect("one outcome a command"), index),
    });
    let mut response = CompleteBatchResponse { items: items.collect(), rev };

    let mut added = Vec::new();
    for (hints, item) in hints.into_iter().zip(&mut response.items) {
        if let Item::Done(done) = item {
            added.extend(hints.into_iter().zip(&mut done.then));
        }
    }
    call.attach_hints(added, rev).await;

    let Some(next) = next else { return Ok(Reply::ok(&response).at(rev)) };
    let rev = rev.max(next.rev);
    let body = AndNext { answer: response, next: next.work };
    Ok(Reply::ok(&body).at(rev))
}

fn completed(work_id: JobId, outcome: Outcome, index: usize) -> Item<SettleResponse> {
    match present::settled(work_id, outcome) {
        Ok(body) => Item::Done(body),
        Err(failure) => Item::Refused(failure.error.at("items", index)),
    }
}

pub(super) async fn fail(mut call: Call) -> Result<Reply, Failure> {
    let (mut fail, next) = parse_end(&mut call, "fail", AndClaim::<FailRequest>::parse)?;
    let forget = mem::take(&mut fail.forget);
    let interrupted = fail.interrupted;
    let work_id = fail.work_id.clone();
    let lease = LeaseRef { job: work_id.clone(), token: fail.token };

    let mut commands = pauses(&call, &lease, fail.pause_share_ms, fail.pause_queue_ms);
    if let Some(min_ms) = fail.min_backoff_ms
        && fail.retry_in_ms.is_none()
        && fail.retry != Some(false)
    {
        let backoff = |state: &State| state.backoff_at_least(&work_id, min_ms);
        fail.retry_in_ms =
            call.server.handle.read(Consistency::Linearizable, call.hold, backoff).await?.value;
    }

    // A parallel branch may fail before the run asks about the step. A retry repeats that step, so the operator must learn of it.
    let interruption = |state: &State| state.interrupted_before(&lease);
    let found = call.server.handle.read(Consistency::Stale, call.hold, interruption).await;
    if let Some(step) = found.ok().and_then(|found| found.value) {
        fail.error = Some(present::path::error_after_interruption(&step, fail.error.as_deref()));
    }

    let mut fail = command::fail(fail);
    if interrupted && fail.retry == Retry::Backoff {
        fail.retry = Retry::Interrupted;
    }
    if !forget.is_empty() {
        commands.push(Command::MarkAttempt(fail.lease.clone(), AttemptMark::Forget(forget)));
    }
    commands.push(Command::Fail(fail));
    end(&call, work_id, commands, next, Vec::new()).await
}

pub(super) async fn release(mut call: Call) -> Result<Reply, Failure> {
    let release = ReleaseRequest::parse(&call.body_alone()?)?;
    let work_id = release.work_id.clone();
    let lease = LeaseRef { job: work_id.clone(), token: release.token };
    let mut commands = pauses(&call, &lease, release.pause_share_ms, release.pause_queue_ms);
    commands.push(command::release(release).command());
    end(&call, work_id, commands, None, Vec::new()).await
}

/// The commands for the pauses that a worker asks for. A cluster that can't pause a queue yet still
/// accepts the failure or release.
fn pauses(
    call: &Call,
    lease: &LeaseRef,
    share_ms: Option<u64>,
    queue_ms: Option<u64>,
) -> Vec<Command> {
    let queue_ms = if queue_ms.is_some() && call.server.handle.has_log_version(Version::TENTH) {
        queue_ms
    } else {
        None
    };
    let share_pause = command::pause_share(lease, share_ms);
    share_pause.into_iter().chain(command::pause_queue(lease, queue_ms)).collect()
}
