//! Jobs in a few groups. Each group runs one job at a time, in FIFO order.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::profile::{PRODUCER_ACTIONS, WORKER_ACTIONS, WorkloadProfile, short_lease};
use crate::random::SeededRng;

/// The number of groups.
const GROUPS: u64 = 12;

pub(super) const PROFILE: WorkloadProfile = WorkloadProfile {
    name: "groups",
    queues: &["groups", "groups-too"],
    open_max: 60,
    memory: 50,
    producer_actions: PRODUCER_ACTIONS,
    worker_actions: WORKER_ACTIONS,
    job,
    claim: |random| {
        let queues = [json!(["groups"]), json!(["groups-too", "groups"])];
        json!({"queues": random.one_of(&queues), "lease_ms": short_lease(random)})
    },
};

fn job(random: &mut SeededRng, _: &BTreeSet<String>, _: u64) -> Value {
    let mut job = json!({"max_attempts": 3, "priority": random.one_of(&[20, 50, 80])});
    if random.below(8) > 0 {
        job["group"] = format!("g{}", random.below(GROUPS)).into();
    }
    if random.below(8) == 0 {
        // The job blocks its group meanwhile.
        job["delay_ms"] = random.below(500).into();
    }
    job
}
