//! Jobs that only some workers can run, because of their zone or the cores that their other jobs leave. Some jobs
//! belong to a share, and shares take turns. Some wait for one of two others, or have a maximum run time. This needs
//! version 3 of the log, so no other workload has any of it.

use serde_json::{Value, json};

use super::{
    habits::{Deed, Habits, STEPS, short_lease},
    shares::Shares,
};
use crate::random::SeededRng;

const ZONES: [&str; 3] = ["a", "b", "c"];
const SHARES: [&str; 3] = ["ann", "ben", "eve"];

pub(super) const HABITS: Habits = Habits {
    name: "placement",
    queues: &["placement"],
    open_max: 60,
    memory: 50,
    steps: STEPS,
    deeds: Shares(&[
        (6, Deed::Complete),
        (1, Deed::CompleteTwice),
        (1, Deed::CompleteThen),
        (1, Deed::ClaimAgain),
        (8, Deed::ClaimAnother),
        (2, Deed::Fail),
        (1, Deed::Postpone),
        (1, Deed::Renew),
        (2, Deed::Oversleep),
        (1, Deed::Vanish),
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
