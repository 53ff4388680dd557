//! Sends a follower's waiting commands to the leader, many in one call.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::batcher::{Batcher, Submission, no_sync, respond_to_all};
use crate::node::{
    common::whole_ms,
    peers::{AttemptError, CommandBatch, Request, Response},
    routing::Routing,
};

/// How many calls may be in flight. Meanwhile the next call fills. Two were as fast.
const CALLS_IN_FLIGHT: usize = 8;
/// Extra time for a call beyond the deadlines of its commands: the time that the response needs to
/// travel back.
const RESPONSE_MARGIN: Duration = Duration::from_millis(50);

/// Sends batches to the leader until the future is dropped.
pub(crate) async fn run(batcher: Arc<Batcher>, routing: Arc<Routing>) {
    batcher.run(CALLS_IN_FLIGHT, no_sync, |batch| forward(Arc::clone(&routing), batch)).await;
}

/// Sends one batch to the leader and responds to its submissions.
async fn forward(routing: Arc<Routing>, batch: Vec<Submission>) {
    let route = routing.route();
    let now = Instant::now();
    let remaining = |submission: &Submission| submission.deadline.saturating_duration_since(now);
    let timeout = batch.iter().map(remaining).max().unwrap_or_default() + RESPONSE_MARGIN;
    let command_batches = batch
        .iter()
        .map(|submission| CommandBatch {
            commands: submission.commands.list.to_vec(),
            remaining_ms: whole_ms(remaining(submission)),
        })
        .collect();

    match routing.request_from_leader(&route, &Request::Submit(command_batches), timeout).await {
        Ok(Response::Submitted(attempts)) if attempts.len() == batch.len() => {
            for (submission, attempt) in batch.into_iter().zip(attempts) {
                submission.respond(attempt);
            }
        }
        Ok(Response::Declined) => respond_to_all(batch, AttemptError::NotProposed),
        // A response of the wrong kind is a bug of the leader, so it is unknown whether the leader
        // applied the batch.
        Ok(_) => respond_to_all(batch, AttemptError::Unknown),
        Err(attempt_error) => respond_to_all(batch, attempt_error),
    }
}
