//! Which job a claim gets (S11).

use super::*;

#[test]
fn claim_without_queues_takes_highest_priority_then_oldest_of_all() {
    let mut fixture = Fixture::new();
    for (id, queue, priority) in [("1", "a", 50), ("2", "b", 50), ("3", "a", 90), ("4", "b", 0)] {
        fixture.add(job_in(id, queue, "x", priority)).unwrap();
    }
    assert_eq!(fixture.claim_ids(|_| ()), ["3", "1", "2", "4"]);
}

#[test]
fn listed_queues_are_served_strictly_in_their_order() {
    let mut fixture = Fixture::new();
    for (id, queue, priority) in [("1", "a", 100), ("2", "b", 0), ("3", "c", 50), ("4", "b", 1)] {
        fixture.add(job_in(id, queue, "x", priority)).unwrap();
    }
    let queues = ["b", "a"].map(|name| QueueName::parse(name).unwrap());
    assert_eq!(fixture.claim_ids(|claim| claim.queues = queues.to_vec()), ["4", "2", "1"]);
}

#[test]
fn claim_of_some_types_passes_over_the_others() {
    let mut fixture = Fixture::new();
    for (id, work_type, priority) in
        [("1", "x", 50), ("2", "y", 100), ("3", "z", 60), ("4", "x", 70)]
    {
        fixture.add(job_in(id, "a", work_type, priority)).unwrap();
    }
    let types = ["x", "z"].map(|name| WorkType::parse(name).unwrap());
    assert_eq!(fixture.claim_ids(|claim| claim.work_types = types.to_vec()), ["4", "3", "1"]);
}

/// The shortest time of several runs, because other load on the machine can only add time.
#[expect(
    clippy::disallowed_methods,
    reason = "the test measures the rules; the rules themselves read no clock"
)]
fn fastest(mut run: impl FnMut()) -> std::time::Duration {
    let time = |()| {
        let start = std::time::Instant::now();
        run();
        start.elapsed()
    };
    [(); 5].map(time).into_iter().min().expect("five tries")
}

fn bench_with_others(others: u32) -> Fixture {
    let mut fixture = Fixture::new();
    let jobs = (0..others).map(|number| job_in(&format!("x{number}"), "a", "x", 90));
    fixture.run(Command::Add(Add { jobs: jobs.collect() })).unwrap();
    fixture
}

// Situation: there are a thousand times as many jobs of another type. Claim: a claim doesn't look at them. Looking at each job
// would take a thousand times as long; the limit of thirty leaves a margin for effects of caches and trees.
#[test]
fn claim_costs_no_more_for_any_number_of_jobs_of_other_types() {
    let cost = |others: u32| {
        let mut fixture = bench_with_others(others);
        fixture.add(job_in("y", "a", "y", 0)).unwrap();
        let types = vec![WorkType::parse("y").unwrap()];
        fastest(|| {
            for _ in 0..20 {
                let claim = Claim { work_types: types.clone(), ..fixture.fresh_claim() };
                let claimed = fixture.claim_with(claim);
                fixture.release(grant_in(&claimed[0])).unwrap();
            }
        })
    };
    let (few, many) = (cost(20), cost(20_000));
    assert!(many < few * 30, "{few:?} and {many:?}");
}

#[test]
fn totals_cost_no_more_for_any_number_of_jobs() {
    let cost = |others: u32| {
        let fixture = bench_with_others(others);
        fastest(|| {
            (0..100).for_each(|_| assert_eq!(fixture.state.totals().total, u64::from(others)));
        })
    };
    let (few, many) = (cost(20), cost(20_000));
    assert!(many < few * 30, "{few:?} and {many:?}");
}

#[test]
fn released_job_goes_back_to_its_place_and_its_attempt_does_not_count() {
    let mut fixture = Fixture::new();
    for id in ["1", "2"] {
        fixture.add(job(id)).unwrap();
    }
    let first = fixture.claim();
    fixture.release(&first).unwrap();
    let again = fixture.claim();
    assert_eq!((again.job.as_str(), again.attempt), ("1", 1));
    assert!(again.token > first.token);
}
