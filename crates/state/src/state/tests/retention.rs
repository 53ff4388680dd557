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

const MINUTE_MS: u64 = 60_000;

fn newest() -> Fixture {
    let mut bench = Fixture::new();
    bench.run(Command::Switch(Version::EIGHTH)).unwrap();
    bench
}

fn set_retention(bench: &mut Fixture, minutes: u64, shortens_ids: bool) -> bool {
    let set = crate::SetRetention { retention_ms: minutes * MINUTE_MS, shortens_ids };
    bench.state.set_retention(set).is_ok()
}

fn finish(bench: &mut Fixture, id: &str) {
    bench.add(job(id)).unwrap();
    let grant = bench.claim();
    let holding = LeaseRef { job: grant.job, token: grant.token };
    let complete = Complete { holding, result: Some("1".into()), then: Vec::new() };
    bench.run(Command::Complete(complete)).unwrap();
}

fn evict(bench: &mut Fixture, with_results: bool) -> CommandReply {
    bench.run(Command::MakeRoom(crate::EvictFinishedJobs { most: 600, with_results })).unwrap()
}

/// After how many minutes each id is forgotten.
fn minutes_left<const N: usize>(bench: &mut Fixture, ids: [&str; N]) -> [u64; N] {
    let mut minutes = [0; N];
    for _ in 0..300 {
        for (id, minutes) in ids.iter().zip(&mut minutes) {
            *minutes += u64::from(bench.state.job(&id_of(id)).is_some());
        }
        bench.pass(MINUTE_MS);
    }
    minutes
}

#[test]
fn shorter_retention_keeps_deadlines_of_existing_ids_unless_asked() {
    for (shortens_ids, expected) in [(false, [118, 119, 9]), (true, [9, 9, 9])] {
        let mut bench = newest();
        finish(&mut bench, "evicted");
        bench.pass(MINUTE_MS);
        evict(&mut bench, false);
        finish(&mut bench, "whole");
        assert!(!set_retention(&mut bench, 4, shortens_ids));
        assert!(set_retention(&mut bench, 5, shortens_ids));
        bench.pass(1);
        finish(&mut bench, "new");
        bench.pass(MINUTE_MS);
        let steps = evict(&mut bench, true);
        assert_eq!(steps, CommandReply::RoomMade(7), "two jobs with two steps each, three results");
        assert_eq!(minutes_left(&mut bench, ["evicted", "whole", "new"]), expected);
    }
}

#[test]
fn longer_retention_extends_finished_jobs_and_their_ids() {
    let mut bench = newest();
    finish(&mut bench, "1");
    set_retention(&mut bench, 180, false);
    bench.pass(179 * MINUTE_MS);
    assert!(matches!(bench.state.job(&id_of("1")), Some(JobOrTombstone::Job(_))));
    assert_eq!(minutes_left(&mut bench, ["1"]), [61]);
}

#[test]
fn many_changes_of_the_retention_shorten_no_id() {
    let mut bench = newest();
    for minutes in (100..140).rev() {
        set_retention(&mut bench, minutes, false);
        bench.pass(1);
        finish(&mut bench, &minutes.to_string());
    }
    set_retention(&mut bench, 5, false);
    let [first, last] = minutes_left(&mut bench, ["139", "100"]);
    assert!(first == 199 && (160..199).contains(&last), "{first} {last}");
}

#[test]
fn only_results_of_a_given_age_are_counted_for_eviction() {
    let mut bench = newest();
    for id in ["1", "2", "3"] {
        finish(&mut bench, id);
        bench.pass(MINUTE_MS / 2);
    }
    evict(&mut bench, false);
    assert_eq!([1, 600].map(|most| bench.state.results_older_than(MINUTE_MS, most)), [1, 2]);
}

#[test]
fn shortening_ids_is_not_postponed_by_a_repeat_but_undone_by_a_longer_retention() {
    for (minutes, shortens_ids, expected) in [(5, true, 2), (60, false, 111)] {
        let mut bench = newest();
        finish(&mut bench, "1");
        bench.pass(MINUTE_MS);
        evict(&mut bench, true);
        set_retention(&mut bench, 5, true);
        assert!(!bench.state.retention().can_shorten);
        bench.pass(8 * MINUTE_MS);
        set_retention(&mut bench, minutes, shortens_ids);
        assert_eq!(minutes_left(&mut bench, ["1"]), [expected]);
    }
}

#[test]
fn ids_of_discarded_jobs_can_be_shortened_again() {
    let mut bench = newest();
    set_retention(&mut bench, 5, true);
    bench.add(job("1")).unwrap();
    let grant = bench.claim();
    bench.fail(&grant, Retry::Never).unwrap();
    bench.act(Action::DiscardJob(id_of("1"))).unwrap();
    assert!(bench.state.retention().can_shorten);
    set_retention(&mut bench, 5, true);
    assert_eq!(minutes_left(&mut bench, ["1"]), [10]);
}
