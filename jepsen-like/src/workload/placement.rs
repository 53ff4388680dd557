//! Jobs that only some workers can run, because of their zone or the cores that their other jobs leave. Some jobs
//! belong to a share, and shares take turns. Some wait for one of two others, or have a maximum run time. This needs
//! version 3 of the log, so no other workload has any of it.

use serde_json::{Value, json};

use super::{
    profile::{PRODUCER_ACTIONS, WorkerAction, WorkloadProfile, short_lease},
    weighted::WeightedChoices,
};
use crate::random::SeededRng;

const ZONES: [&str; 3] = ["a", "b", "c"];
const SHARES: [&str; 3] = ["ann", "ben", "eve"];

pub(super) const PROFILE: WorkloadProfile = WorkloadProfile {
    name: "placement",
    queues: &["placement"],
    open_max: 60,
    memory: 50,
    producer_actions: PRODUCER_ACTIONS,
    worker_actions: WeightedChoices(&[
        (6, WorkerAction::Complete),
        (1, WorkerAction::CompleteTwice),
        (1, WorkerAction::CompleteThen),
        (1, WorkerAction::ClaimAgain),
        (8, WorkerAction::ClaimAnother),
        (2, WorkerAction::Fail),
        (1, WorkerAction::Postpone),
        (1, WorkerAction::Renew),
        (2, WorkerAction::Oversleep),
        (1, WorkerAction::Vanish),
    ]),
    job: |random, older, _| {
        let mut job = json!({"priority": random.one_of(&[50, 50, 50, 90]), "max_attempts": 4});
        match random.below(4) {
            0 => {}
            1 => job["needs"] = json!({"zone": random.one_of(&ZONES)}),
            2 => job["needs"] = json!({"cores": 1 + random.below(3)}),
            _ => job["needs"] = json!({"zone": random.one_of(&ZONES), "cores": 1}),
        }
        if random.below(3) > 0 {
            job["share"] = (*random.one_of(&SHARES)).into();
        }
        match random.below(8) {
            0 if older.len() == 2 => {
                (job["depends_on"], job["depends_min"]) =
                    (json!(older), (1 + random.below(2)).into());
            }
            1 => job["run_max_ms"] = (300 + random.below(900)).into(),
            _ => {}
        }
        job
    },
    claim,
};

fn claim(random: &mut SeededRng) -> Value {
    let mut claim = json!({"queues": ["placement"], "lease_ms": short_lease(random)});
    if random.below(5) > 0 {
        let (one, other) = (random.one_of(&ZONES), random.one_of(&ZONES));
        claim["capacity"] = json!({"zone": [one, other], "cores": 3});
    }
    claim
}
