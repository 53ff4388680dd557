//! A job in the words of the history.

use jepsen_like::final_read::{Attempt, AttemptOutcome, JobView};
use serde_json::Value;
use state::{self, AttemptEnd};

/// As `GET /work/get` prints it.
pub fn job_view(job: &state::JobView) -> JobView {
    let json = |bytes: &[u8]| {
        serde_json::from_slice(bytes)
            .unwrap_or_else(|_| Value::from("not the JSON that was put in"))
    };
    JobView {
        work_id: job.id.to_string(),
        state: format!("{:?}", job.state).to_lowercase(),
        payload: job.payload.bytes.inline_bytes().map(|payload| json(payload)),
        result: job.result.as_deref().map(json),
        attempts: job.attempts.iter().map(attempt).collect(),
    }
}

fn attempt(attempt: &state::AttemptView) -> Attempt {
    Attempt {
        attempt: attempt.attempt,
        token: attempt.token.0,
        node_id: attempt.worker.to_string(),
        claimed_at_ms: attempt.claimed_at.0,
        ended_at_ms: attempt.ended_at.map(|at| at.0),
        end: attempt.end.map(end),
        error: attempt.error.as_deref().map(str::to_owned),
    }
}

fn end(end: AttemptEnd) -> AttemptOutcome {
    match end {
        AttemptEnd::Completed => AttemptOutcome::Completed,
        AttemptEnd::Failed => AttemptOutcome::Failed,
        AttemptEnd::Released => AttemptOutcome::Released,
        AttemptEnd::Expired => AttemptOutcome::Expired,
        AttemptEnd::WorkerDown => AttemptOutcome::WorkerDown,
        AttemptEnd::Cancelled => AttemptOutcome::Cancelled,
    }
}
