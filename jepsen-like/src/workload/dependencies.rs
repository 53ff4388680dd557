//! Jobs that depend on others, some of which fail or are cancelled.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{
    profile::{ProducerAction, WorkerAction, WorkloadProfile, short_lease},
    weighted::WeightedChoices,
};
use crate::random::SeededRng;

pub(super) const PROFILE: WorkloadProfile = WorkloadProfile {
    name: "dependencies",
    queues: &["dependencies"],
    open_max: 200,
    memory: 30,
    producer_actions: WeightedChoices(&[
        (13, ProducerAction::Add),
        (1, ProducerAction::AddAgain),
        (1, ProducerAction::Cancel),
        (2, ProducerAction::Retry),
        (3, ProducerAction::Get),
    ]),
    worker_actions: WeightedChoices(&[
        (14, WorkerAction::Complete),
        (1, WorkerAction::GiveUp),
        (2, WorkerAction::Fail),
        (1, WorkerAction::Release),
        (1, WorkerAction::Oversleep),
        (1, WorkerAction::Vanish),
    ]),
    job,
    claim: |random| json!({"queues": ["dependencies"], "lease_ms": short_lease(random)}),
};

/// Half of the jobs have no dependency. Otherwise one failure would reach all of them in the end.
fn job(random: &mut SeededRng, older: &BTreeSet<String>, _: u64) -> Value {
    let mut job = json!({"max_attempts": 3});
    if random.below(2) == 0 && !older.is_empty() {
        job["depends_on"] = json!(older);
        if random.below(3) == 0 {
            job["on_dependency_failure"] = "run".into();
        }
    }
    job
}
