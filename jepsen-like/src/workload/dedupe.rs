//! Repeated adds of the same jobs, with the same and with other content, before and after their end. Claims and
//! completions are repeated, too.

use serde_json::json;

use super::{
    habits::{Deed, Habits, Step, short_lease},
    shares::Shares,
};

pub(super) const HABITS: Habits = Habits {
    name: "dedupe",
    queues: &["dedupe"],
    open_max: 60,
    memory: 100,
    steps: Shares(&[
        (4, Step::Add),
        (10, Step::AddAgain),
        (3, Step::AddOther),
        (1, Step::Cancel),
        (1, Step::Retry),
        (1, Step::Get),
    ]),
    deeds: Shares(&[
        (6, Deed::Complete),
        (6, Deed::CompleteTwice),
        (6, Deed::ClaimAgain),
        (1, Deed::Oversleep),
        (1, Deed::Vanish),
    ]),
    job: |_, _, _| json!({"max_attempts": 5}),
    claim: |random| json!({"queues": ["dedupe"], "lease_ms": short_lease(random)}),
};
