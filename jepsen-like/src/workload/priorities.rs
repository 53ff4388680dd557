//! Several queues, priorities and types of work; and claims that name some of them, in some order.

use serde_json::{Value, json};

use super::profile::{PRODUCER_ACTIONS, WORKER_ACTIONS, WorkloadProfile, short_lease};
use crate::random::SeededRng;

const QUEUES: [&str; 3] = ["first", "second", "third"];
const TYPES: [&str; 3] = ["red", "green", "blue"];

pub(super) const PROFILE: WorkloadProfile = WorkloadProfile {
    name: "priorities",
    queues: &QUEUES,
    open_max: 60,
    memory: 50,
    producer_actions: PRODUCER_ACTIONS,
    worker_actions: WORKER_ACTIONS,
    job: |random, _, _| {
        json!({
            "priority": random.one_of(&[0, 10, 49, 50, 50, 51, 90, 100]),
            "work_type": random.one_of(&TYPES),
            "max_attempts": 4,
        })
    },
    claim,
};

fn claim(random: &mut SeededRng) -> Value {
    let mut claim = json!({"lease_ms": short_lease(random)});
    if random.below(4) > 0 {
        claim["queues"] = some_of(&QUEUES, random);
    }
    if random.below(2) == 0 {
        claim["work_types"] = some_of(&TYPES, random);
    }
    claim
}

/// Picks one or more of them, in any order.
fn some_of(all: &[&str], random: &mut SeededRng) -> Value {
    let mut left = all.to_vec();
    let count = 1 + random.below(all.len() as u64);
    let drawn = (0..count).map(|_| {
        let place = usize::try_from(random.below(left.len() as u64)).expect("it was a length");
        left.swap_remove(place)
    });
    drawn.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_of_them_are_at_least_one_and_none_twice() {
        let mut random = SeededRng::of(9);
        for _ in 0..100 {
            let some = some_of(&TYPES, &mut random);
            let some: Vec<&str> =
                some.as_array().unwrap().iter().filter_map(Value::as_str).collect();
            let known = TYPES.iter().filter(|one| some.contains(one)).count();
            assert_eq!((known, some.is_empty()), (some.len(), false));
        }
    }
}
