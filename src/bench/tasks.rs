//! Producers and consumers that share one typed client, like the tasks of one program.

use std::rc::Rc;

use quorate_client::{ClientError, Coalescing};
use serde_json::value::RawValue;
use state::WorkerId;
use tokio::time::Instant;
use wire::{AddRequest, ClaimRequest, CompleteRequest, Work};

use super::callers::{RETRY_PAUSE, RunState, WAIT_MS};

/// Adds jobs for as long as the plan says.
pub(super) async fn produce(run_state: Rc<RunState>, client: Coalescing, number: usize) {
    let mut throttle = run_state.throttle(number);
    loop {
        let Some((due, count)) = run_state.next(&mut throttle).await else { return };
        let payload = RawValue::from_string(run_state.payload(due)).expect("it is a string");
        let queue = Some(run_state.plan.queue.clone());
        let job = AddRequest { queue, payload: Some(payload), ..AddRequest::default() };
        match client.add(job).await {
            Ok(_) => run_state.record_added(due, count),
            Err(error) => record_error(&run_state, error).await,
        }
    }
}

/// Claims and completes jobs until the task is dropped.
pub(super) async fn consume(run_state: Rc<RunState>, client: Coalescing) {
    let claim = ClaimRequest {
        queues: vec![run_state.plan.queue.clone()],
        wait_ms: Some(WAIT_MS),
        ..ClaimRequest::new(WorkerId::parse("bench").expect("it is a name"))
    };
    let mut next = None;
    loop {
        let claimed = match next.take() {
            Some(work) => Ok(Some(work)),
            None => run_state.counted(client.claim(claim.clone())).await,
        };
        let work = match claimed {
            Ok(Some(Work::Granted(work))) => work,
            Ok(_) => continue,
            Err(error) => {
                record_error(&run_state, error).await;
                continue;
            }
        };
        run_state.record_claimed(std::iter::once(&*work.payload));
        let begun = Instant::now();
        let (work_id, token) = (work.work_id, work.token);
        let completion = CompleteRequest::new(work_id, token);
        let ended = if run_state.plan.claims_apart {
            client.complete(completion).await.map(|_| None)
        } else {
            client.complete_and_claim(completion, claim.clone()).await.map(|(_, next)| next)
        };
        match ended {
            Ok(work) => {
                next = work;
                run_state.record_completed(begun, 1);
            }
            Err(error) => record_error(&run_state, error).await,
        }
    }
}

/// Counts a failed call, and lets its task pause.
async fn record_error(run_state: &RunState, error: ClientError) {
    let why = match error {
        ClientError::Api(refusal) => {
            let code = refusal.code.to_string();
            run_state.stop_if_denied(*refusal);
            code
        }
        error => error.to_string(),
    };
    run_state.record_failure(why, RETRY_PAUSE).await;
}
