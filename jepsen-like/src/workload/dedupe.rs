//! Repeated adds of the same jobs, with the same and with other content, before and after their end. Claims and
//! completions are repeated, too.

use serde_json::json;

use super::{
    profile::{ProducerAction, WorkerAction, WorkloadProfile, short_lease},
    weighted::WeightedChoices,
};

pub(super) const PROFILE: WorkloadProfile = WorkloadProfile {
    name: "dedupe",
    queues: &["dedupe"],
    open_max: 60,
    memory: 100,
    producer_actions: WeightedChoices(&[
        (4, ProducerAction::Add),
        (10, ProducerAction::AddAgain),
        (3, ProducerAction::AddOther),
        (1, ProducerAction::Cancel),
        (1, ProducerAction::Retry),
        (1, ProducerAction::Get),
    ]),
    worker_actions: WeightedChoices(&[
        (6, WorkerAction::Complete),
        (6, WorkerAction::CompleteTwice),
        (6, WorkerAction::ClaimAgain),
        (1, WorkerAction::Oversleep),
        (1, WorkerAction::Vanish),
    ]),
    job: |_, _, _| json!({"max_attempts": 5}),
    claim: |random| json!({"queues": ["dedupe"], "lease_ms": short_lease(random)}),
};
