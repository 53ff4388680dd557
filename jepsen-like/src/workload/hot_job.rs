//! Many workers and few jobs: short leases, jobs that are released at once, and tokens that are stale before they are
//! used.

use serde_json::json;

use super::{
    profile::{ProducerAction, WorkerAction, WorkloadProfile},
    weighted::WeightedChoices,
};

pub(super) const PROFILE: WorkloadProfile = WorkloadProfile {
    name: "hot-job",
    queues: &["hot"],
    open_max: 3,
    memory: 4,
    producer_actions: WeightedChoices(&[
        (4, ProducerAction::Add),
        (1, ProducerAction::AddAgain),
        (1, ProducerAction::Retry),
        (4, ProducerAction::Get),
    ]),
    // One of six steps ends the job, because a full attempt log proves nothing.
    worker_actions: WeightedChoices(&[
        (2, WorkerAction::Complete),
        (1, WorkerAction::Renew),
        (1, WorkerAction::ClaimAnother),
        (9, WorkerAction::Release),
        (1, WorkerAction::Postpone),
        (3, WorkerAction::Fail),
        (6, WorkerAction::Oversleep),
        (2, WorkerAction::Vanish),
    ]),
    // The default backoff would stop a job that is lost repeatedly for minutes.
    job: |_, _, _| {
        let backoff = json!({"initial_ms": 400, "factor": 1, "max_ms": 400, "jitter": 0});
        json!({"max_attempts": 1_000, "backoff": backoff})
    },
    claim: |random| json!({"queues": ["hot"], "lease_ms": 100 + random.below(200)}),
};
