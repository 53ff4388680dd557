//! How long finished jobs and their tombstones stay.

use super::*;

#[test]
fn dependency_of_which_only_a_tombstone_is_left_counts_as_it_ended() {
    let mut bench = Fixture::new();
    for id in ["done", "off"] {
        bench.add(job(id)).unwrap();
    }
    let grant = bench.claim();
    bench.complete(&grant).unwrap();
    bench.run(Command::Cancel(Cancel { job: id_of("off") })).unwrap();
    bench.pass(3_600_000);
    for id in ["done", "off"] {
        assert!(matches!(bench.state.job(&id_of(id)), Some(JobOrTombstone::Tombstone(_))));
    }
    bench.add(after("1", &["done"])).unwrap();
    bench.add(after("2", &["off"])).unwrap();
    assert_eq!((bench.state_of("1"), bench.state_of("2")), (JobState::Pending, JobState::Failed));
}

#[test]
fn tombstone_keeps_the_id_the_content_the_state_and_the_token_of_its_job() {
    let mut bench = Fixture::new();
    bench.add(job("1")).unwrap();
    let grant = bench.claim();
    bench.complete(&grant).unwrap();
    bench.pass(3_600_000);
    let Some(JobOrTombstone::Tombstone(left)) = bench.state.job(&id_of("1")) else {
        panic!("a tombstone")
    };
    assert_eq!((left.id, left.state), (id_of("1"), JobState::Completed));
    assert_eq!(left.token, Some(grant.token));
    let other = NewJob { priority: 1, ..job("1") };
    let conflict = Rejection::JobIdConflict { job: id_of("1"), index: 0 };
    assert_eq!(bench.add(other), Err(conflict));
}

#[test]
fn finished_jobs_and_tombstones_stay_as_long_as_the_contract_says() {
    const HOUR_MS: u64 = 3_600_000;
    const FLOOR_MS: u64 = 300_000;
    let of = |retention_ms| Limits { retention_ms, ..Limits::default() };
    for (limits, retention_ms, tombstone_ms) in
        [(Limits::default(), HOUR_MS, HOUR_MS), (of(1), 1, FLOOR_MS)]
    {
        let mut bench = Fixture::with_limits(limits);
        bench.add(job("1")).unwrap();
        let grant = bench.claim();
        bench.complete(&grant).unwrap();
        let kept = |bench: &Fixture| bench.state.job(&id_of("1"));
        bench.pass(retention_ms - 1);
        assert!(matches!(kept(&bench), Some(JobOrTombstone::Job(_))), "not yet");
        bench.pass(1);
        assert!(matches!(kept(&bench), Some(JobOrTombstone::Tombstone(_))));
        bench.pass(tombstone_ms - 1);
        assert!(matches!(kept(&bench), Some(JobOrTombstone::Tombstone(_))), "not yet");
        bench.pass(1);
        assert_eq!(kept(&bench), None);
    }
    assert_eq!(Limits::default().tombstones_max, 5_000_000);
}

#[test]
fn tombstone_answers_for_its_job_and_goes_in_its_time() {
    let mut bench = Fixture::new();
    bench.add(job("1")).unwrap();
    let grant = bench.claim();
    bench.complete(&grant).unwrap();
    bench.pass(3_600_000);
    assert!(matches!(bench.state.job(&id_of("1")), Some(JobOrTombstone::Tombstone(_))));
    assert!(matches!(
        bench.complete(&grant),
        Ok(CommandReply::Completed { once: CallEffect::Duplicate, .. })
    ));
    let Ok(CommandReply::Added(added)) = bench.add(job("1")) else {
        panic!("a repeat is accepted")
    };
    assert_eq!((added[0].once, added[0].state), (CallEffect::Duplicate, JobState::Completed));
    bench.pass(3_600_000);
    assert_eq!(bench.state.job(&id_of("1")), None);
}

#[test]
fn adds_are_refused_while_every_tombstone_is_taken() {
    let limits = Limits { retention_ms: 10, tombstones_max: 1, ..Limits::default() };
    let mut bench = Fixture::with_limits(limits);
    for id in ["1", "2"] {
        bench.add(job(id)).unwrap();
        let grant = bench.claim();
        bench.complete(&grant).unwrap();
    }
    bench.pass(10);
    assert!(
        !bench.state.deadlines().is_behind,
        "waiting for capacity doesn't count as work left over"
    );
    let full = bench.add(job("3"));
    assert!(matches!(full, Err(Rejection::Full { retry_after_ms: 300_000, .. })), "{full:?}");
    assert!(bench.add(job("1")).is_ok(), "a repeat is still answered");
    bench.pass(300_000);
    assert!(matches!(bench.state.job(&id_of("2")), Some(JobOrTombstone::Tombstone(_))));
}

#[test]
fn removed_job_is_reported_once_in_full_and_not_hashed() {
    let mut bench = Fixture::new();
    bench.add(job("1")).unwrap();
    let grant = bench.claim();
    bench.complete(&grant).unwrap();
    let before = bench.state.job(&id_of("1"));
    let until = ClockMs(bench.state.clock().0 + 3_600_000);
    let applied = bench.pass(3_600_000);
    let [departed] = &applied.departed.0[..] else { panic!("one departed: {applied:?}") };
    assert_eq!(Some(JobOrTombstone::Job(Box::new(departed.view()))), before);
    assert_eq!(departed.retained_until(), Some(until));
    assert_eq!(departed.content_bytes(), departed.view().payload.bytes.len());
    let unseen = ApplyResult { departed: RemovedJobs::default(), ..applied.clone() };
    assert_eq!((chain::hash_of(&unseen), &unseen), (chain::hash_of(&applied), &applied));
    assert!(bench.pass(1).departed.0.is_empty());
}
