//! Jobs that wait: for a delay, until a time, or for the backoff after a failure.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{
    profile::{PRODUCER_ACTIONS, WorkerAction, WorkloadProfile, short_lease},
    weighted::WeightedChoices,
};
use crate::random::SeededRng;

pub(super) const PROFILE: WorkloadProfile = WorkloadProfile {
    name: "delays",
    queues: &["delays"],
    open_max: 300,
    memory: 50,
    producer_actions: PRODUCER_ACTIONS,
    worker_actions: WeightedChoices(&[
        (6, WorkerAction::Complete),
        (3, WorkerAction::Fail),
        (5, WorkerAction::BackOff),
        (4, WorkerAction::Postpone),
        (1, WorkerAction::Oversleep),
        (1, WorkerAction::Vanish),
    ]),
    job,
    claim: |random| json!({"queues": ["delays"], "lease_ms": short_lease(random)}),
};

fn job(random: &mut SeededRng, _: &BTreeSet<String>, now_ms: u64) -> Value {
    let mut job = json!({
        "max_attempts": 4,
        "backoff": {"initial_ms": 100 + random.below(400), "factor": 2, "max_ms": 1_500, "jitter": 0},
    });
    let wait_ms = 50 + random.below(1_500);
    match random.below(4) {
        0 => {}
        1 => job["run_at_ms"] = (now_ms + wait_ms).into(),
        _ => job["delay_ms"] = wait_ms.into(),
    }
    job
}
