//! How long finished jobs and their tombstones stay.

use super::*;

#[test]
fn dependency_of_which_only_a_tombstone_is_left_counts_as_it_ended() {
    let mut fixture = Fixture::new();
    for id in ["done", "off"] {
        fixture.add(job(id)).unwrap();
    }
    let grant = fixture.claim();
    fixture.complete(&grant).unwrap();
    fixture.run(Command::Cancel(Cancel { job: id_of("off") })).unwrap();
    fixture.pass(3_600_000);
    for id in ["done", "off"] {
        assert!(matches!(fixture.state.job(&id_of(id)), Some(JobOrTombstone::Tombstone(_))));
    }
    fixture.add(after("1", &["done"])).unwrap();
    fixture.add(after("2", &["off"])).unwrap();
    assert_eq!(
        (fixture.state_of("1"), fixture.state_of("2")),
        (JobState::Pending, JobState::Failed)
    );
}

#[test]
fn tombstone_keeps_the_id_the_content_the_state_and_the_token_of_its_job() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let grant = fixture.claim();
    fixture.complete(&grant).unwrap();
    fixture.pass(3_600_000);
    let Some(JobOrTombstone::Tombstone(left)) = fixture.state.job(&id_of("1")) else {
        panic!("a tombstone")
    };
    assert_eq!((left.id, left.state), (id_of("1"), JobState::Completed));
    assert_eq!(left.token, Some(grant.token));
    let other = NewJob { priority: 1, ..job("1") };
    let conflict = Rejection::JobIdConflict { job: id_of("1"), index: 0 };
    assert_eq!(fixture.add(other), Err(conflict));
}

#[test]
fn finished_jobs_and_tombstones_stay_as_long_as_the_contract_says() {
    const HOUR_MS: u64 = 3_600_000;
    const FLOOR_MS: u64 = 300_000;
    let of = |retention_ms| Limits { retention_ms, ..Limits::default() };
    for (limits, retention_ms, tombstone_ms) in
        [(Limits::default(), HOUR_MS, HOUR_MS), (of(1), 1, FLOOR_MS)]
    {
        let mut fixture = Fixture::with_limits(limits);
        fixture.add(job("1")).unwrap();
        let grant = fixture.claim();
        fixture.complete(&grant).unwrap();
        let kept = |fixture: &Fixture| fixture.state.job(&id_of("1"));
        fixture.pass(retention_ms - 1);
        assert!(matches!(kept(&fixture), Some(JobOrTombstone::Job(_))), "not yet");
        fixture.pass(1);
        assert!(matches!(kept(&fixture), Some(JobOrTombstone::Tombstone(_))));
        fixture.pass(tombstone_ms - 1);
        assert!(matches!(kept(&fixture), Some(JobOrTombstone::Tombstone(_))), "not yet");
        fixture.pass(1);
        assert_eq!(kept(&fixture), None);
    }
    assert_eq!(Limits::default().tombstones_max, 5_000_000);
}

#[test]
fn tombstone_answers_for_its_job_and_goes_in_its_time() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let grant = fixture.claim();
    fixture.complete(&grant).unwrap();
    fixture.pass(3_600_000);
    assert!(matches!(fixture.state.job(&id_of("1")), Some(JobOrTombstone::Tombstone(_))));
    assert!(matches!(
        fixture.complete(&grant),
        Ok(CommandReply::Completed { effect: CallEffect::Duplicate, .. })
    ));
    let Ok(CommandReply::Added(added)) = fixture.add(job("1")) else {
        panic!("a repeat is accepted")
    };
    assert_eq!((added[0].effect, added[0].state), (CallEffect::Duplicate, JobState::Completed));
    fixture.pass(3_600_000);
    assert_eq!(fixture.state.job(&id_of("1")), None);
}

#[test]
fn adds_are_refused_while_every_tombstone_is_taken() {
    let limits = Limits { retention_ms: 10, tombstones_max: 1, ..Limits::default() };
    let mut fixture = Fixture::with_limits(limits);
    for id in ["1", "2"] {
        fixture.add(job(id)).unwrap();
        let grant = fixture.claim();
        fixture.complete(&grant).unwrap();
    }
    fixture.pass(10);
    assert!(
        !fixture.state.deadlines().is_behind,
        "waiting for capacity doesn't count as work left over"
    );
    let full = fixture.add(job("3"));
    assert!(matches!(full, Err(Rejection::Full { retry_after_ms: 300_000, .. })), "{full:?}");
    assert!(fixture.add(job("1")).is_ok(), "a repeat is still answered");
    fixture.pass(300_000);
    assert!(matches!(fixture.state.job(&id_of("2")), Some(JobOrTombstone::Tombstone(_))));
}

#[test]
fn removed_job_is_reported_once_in_full_and_not_hashed() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let grant = fixture.claim();
    fixture.complete(&grant).unwrap();
    let before = fixture.state.job(&id_of("1"));
    let until = ClockMs(fixture.state.clock().0 + 3_600_000);
    let applied = fixture.pass(3_600_000);
    let [departed] = &applied.removed_jobs.0[..] else { panic!("one departed: {applied:?}") };
    assert_eq!(Some(JobOrTombstone::Job(Box::new(departed.view()))), before);
    assert_eq!(departed.retained_until(), Some(until));
    assert_eq!(departed.content_bytes(), departed.view().payload.bytes.len());
    let unseen = ApplyResult { removed_jobs: RemovedJobs::default(), ..applied.clone() };
    assert_eq!((chain::hash_of(&unseen), &unseen), (chain::hash_of(&applied), &applied));
    assert!(fixture.pass(1).removed_jobs.0.is_empty());
}

const MINUTE_MS: u64 = 60_000;

fn newest() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.run(Command::SwitchVersion(Version::EIGHTH)).unwrap();
    fixture
}

fn set_retention(fixture: &mut Fixture, minutes: u64, shortens_ids: bool) -> bool {
    let set = crate::SetRetention { retention_ms: minutes * MINUTE_MS, shortens_ids };
    fixture.state.set_retention(set).is_ok()
}

fn finish(fixture: &mut Fixture, id: &str) {
    fixture.add(job(id)).unwrap();
    let grant = fixture.claim();
    let lease = LeaseRef { job: grant.job, token: grant.token };
    let complete = Complete { lease, result: Some("1".into()), follow_ups: Vec::new() };
    fixture.run(Command::Complete(complete)).unwrap();
}

fn evict(fixture: &mut Fixture, with_results: bool) -> CommandReply {
    fixture
        .run(Command::EvictFinishedJobs(crate::EvictFinishedJobs { max_jobs: 600, with_results }))
        .unwrap()
}

/// After how many minutes each id is forgotten.
fn minutes_left<const N: usize>(fixture: &mut Fixture, ids: [&str; N]) -> [u64; N] {
    let mut minutes = [0; N];
    for _ in 0..300 {
        for (id, minutes) in ids.iter().zip(&mut minutes) {
            *minutes += u64::from(fixture.state.job(&id_of(id)).is_some());
        }
        fixture.pass(MINUTE_MS);
    }
    minutes
}

#[test]
fn shorter_retention_keeps_deadlines_of_existing_ids_unless_asked() {
    for (shortens_ids, expected) in [(false, [118, 119, 9]), (true, [9, 9, 9])] {
        let mut fixture = newest();
        finish(&mut fixture, "evicted");
        fixture.pass(MINUTE_MS);
        evict(&mut fixture, false);
        finish(&mut fixture, "whole");
        assert!(!set_retention(&mut fixture, 4, shortens_ids));
        assert!(set_retention(&mut fixture, 5, shortens_ids));
        fixture.pass(1);
        finish(&mut fixture, "new");
        fixture.pass(MINUTE_MS);
        let steps = evict(&mut fixture, true);
        assert_eq!(steps, CommandReply::Evicted(7), "two jobs with two steps each, three results");
        assert_eq!(minutes_left(&mut fixture, ["evicted", "whole", "new"]), expected);
    }
}

#[test]
fn longer_retention_extends_finished_jobs_and_their_ids() {
    let mut fixture = newest();
    finish(&mut fixture, "1");
    set_retention(&mut fixture, 180, false);
    fixture.pass(179 * MINUTE_MS);
    assert!(matches!(fixture.state.job(&id_of("1")), Some(JobOrTombstone::Job(_))));
    assert_eq!(minutes_left(&mut fixture, ["1"]), [61]);
}

#[test]
fn many_changes_of_the_retention_shorten_no_id() {
    let mut fixture = newest();
    for minutes in (100..140).rev() {
        set_retention(&mut fixture, minutes, false);
        fixture.pass(1);
        finish(&mut fixture, &minutes.to_string());
    }
    set_retention(&mut fixture, 5, false);
    let [first, last] = minutes_left(&mut fixture, ["139", "100"]);
    assert!(first == 199 && (160..199).contains(&last), "{first} {last}");
}

#[test]
fn only_results_of_a_given_age_are_counted_for_eviction() {
    let mut fixture = newest();
    for id in ["1", "2", "3"] {
        finish(&mut fixture, id);
        fixture.pass(MINUTE_MS / 2);
    }
    evict(&mut fixture, false);
    assert_eq!([1, 600].map(|most| fixture.state.results_older_than(MINUTE_MS, most)), [1, 2]);
}

#[test]
fn shortening_ids_is_not_postponed_by_a_repeat_but_undone_by_a_longer_retention() {
    for (minutes, shortens_ids, expected) in [(5, true, 2), (60, false, 111)] {
        let mut fixture = newest();
        finish(&mut fixture, "1");
        fixture.pass(MINUTE_MS);
        evict(&mut fixture, true);
        set_retention(&mut fixture, 5, true);
        assert!(!fixture.state.retention().can_shorten);
        fixture.pass(8 * MINUTE_MS);
        set_retention(&mut fixture, minutes, shortens_ids);
        assert_eq!(minutes_left(&mut fixture, ["1"]), [expected]);
    }
}

#[test]
fn ids_of_discarded_jobs_can_be_shortened_again() {
    let mut fixture = newest();
    set_retention(&mut fixture, 5, true);
    fixture.add(job("1")).unwrap();
    let grant = fixture.claim();
    fixture.fail(&grant, Retry::Never).unwrap();
    fixture.act(Action::DiscardJob(id_of("1"))).unwrap();
    assert!(fixture.state.retention().can_shorten);
    set_retention(&mut fixture, 5, true);
    assert_eq!(minutes_left(&mut fixture, ["1"]), [10]);
}
