//! Many workers and few jobs: short leases, jobs that are released at once, and tokens that are stale before they are
//! used.

use serde_json::json;

use super::{
    habits::{Deed, Habits, Step},
    shares::Shares,
};

pub(super) const HABITS: Habits = Habits {
    name: "hot-job",
    queues: &["hot"],
    open_max: 3,
    memory: 4,
    steps: Shares(&[(4, Step::Add), (1, Step::AddAgain), (1, Step::Retry), (4, Step::Get)]),
    // One of eight steps ends the job, because a full attempt log proves nothing.
    deeds: Shares(&[
        (2, Deed::Complete),
        (1, Deed::Renew),
        (9, Deed::Release),
        (1, Deed::Postpone),
        (3, Deed::Fail),
        (6, Deed::Oversleep),
        (2, Deed::Vanish),
    ]),
    job: |_, _, _| json!({"max_attempts": 1_000}),
    claim: |random| json!({"queues": ["hot"], "lease_ms": 100 + random.below(200)}),
};
