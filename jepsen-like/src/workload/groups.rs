//! Jobs in a few groups. Each group runs one job at a time, in FIFO order.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::habits::{DEEDS, Habits, STEPS, short_lease};
use crate::chance::Chance;

/// The number of groups.
const GROUPS: u64 = 12;

pub(super) const HABITS: Habits = Habits {
    name: "groups",
    queues: &["groups", "groups-too"],
    open_max: 60,
    memory: 50,
    steps: STEPS,
    deeds: DEEDS,
    job,
    claim: |chance| {
        let queues = [json!(["groups"]), json!(["groups-too", "groups"])];
        json!({"queues": chance.one_of(&queues), "lease_ms": short_lease(chance)})
    },
};

fn job(chance: &mut Chance, _: &BTreeSet<String>, _: u64) -> Value {
    let mut job = json!({"max_attempts": 3, "priority": chance.one_of(&[20, 50, 80])});
    if chance.below(8) > 0 {
        job["group"] = format!("g{}", chance.below(GROUPS)).into();
    }
    if chance.below(8) == 0 {
        // The job blocks its group meanwhile.
        job["delay_ms"] = chance.below(500).into();
    }
    job
}
