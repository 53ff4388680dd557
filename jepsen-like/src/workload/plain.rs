//! Nothing in particular: one queue, some jobs delayed.

use serde_json::json;

use super::profile::{PRODUCER_ACTIONS, WORKER_ACTIONS, WorkloadProfile, short_lease};

pub(super) const PROFILE: WorkloadProfile = WorkloadProfile {
    name: "plain",
    queues: &["plain"],
    open_max: 200,
    memory: 50,
    producer_actions: PRODUCER_ACTIONS,
    worker_actions: WORKER_ACTIONS,
    job: |random, _, _| {
        let delay_ms = if random.below(5) == 0 { 200 + random.below(400) } else { 0 };
        json!({"delay_ms": delay_ms, "max_attempts": 6})
    },
    claim: |random| json!({"queues": ["plain"], "lease_ms": short_lease(random)}),
};
