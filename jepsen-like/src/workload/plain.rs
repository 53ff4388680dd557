//! Nothing in particular: one queue, some jobs delayed.

use serde_json::json;

use super::habits::{DEEDS, Habits, STEPS, short_lease};

pub(super) const HABITS: Habits = Habits {
    name: "plain",
    queues: &["plain"],
    open_max: 200,
    memory: 50,
    steps: STEPS,
    deeds: DEEDS,
    job: |random, _, _| {
        let delay_ms = if random.below(5) == 0 { 200 + random.below(400) } else { 0 };
        json!({"delay_ms": delay_ms, "max_attempts": 6})
    },
    claim: |random| json!({"queues": ["plain"], "lease_ms": short_lease(random)}),
};
