//! Jobs that depend on others, some of which fail or are cancelled.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{
    habits::{Deed, Habits, Step, short_lease},
    shares::Shares,
};
use crate::random::SeededRng;

pub(super) const HABITS: Habits = Habits {
    name: "dependencies",
    queues: &["dependencies"],
    open_max: 200,
    memory: 30,
    steps: Shares(&[
        (13, Step::Add),
        (1, Step::AddAgain),
        (1, Step::Cancel),
        (2, Step::Retry),
        (3, Step::Get),
    ]),
    deeds: Shares(&[
        (14, Deed::Complete),
        (1, Deed::GiveUp),
        (2, Deed::Fail),
        (1, Deed::Release),
        (1, Deed::Oversleep),
        (1, Deed::Vanish),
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
