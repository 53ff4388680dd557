//! Jobs that wait: for a delay, until a time, or for the backoff after a failure.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{
    habits::{Deed, Habits, STEPS, short_lease},
    shares::Shares,
};
use crate::random::SeededRng;

pub(super) const HABITS: Habits = Habits {
    name: "delays",
    queues: &["delays"],
    open_max: 300,
    memory: 50,
    steps: STEPS,
    deeds: Shares(&[
        (6, Deed::Complete),
        (3, Deed::Fail),
        (5, Deed::BackOff),
        (4, Deed::Postpone),
        (1, Deed::Oversleep),
        (1, Deed::Vanish),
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
