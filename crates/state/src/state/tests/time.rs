//! Leases, delays and backoff: the effects of time (S7, S9, S10).

use super::*;
use crate::Version;

#[test]
fn expired_lease_returns_job_at_once_with_next_token() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let first = fixture.claim();
    fixture.pass(29_999);
    assert_eq!(fixture.state_of("1"), JobState::Claimed);
    fixture.pass(1);
    let second = fixture.claim();
    assert_eq!((second.attempt, second.token > first.token), (2, true));
    assert!(matches!(
        fixture.complete(&first),
        Err(Rejection::StaleToken {
            current_token: Some(token),
            ended_as: Some(crate::AttemptEnd::Expired),
            ..
        }) if token == second.token
    ));
}

#[test]
fn losing_the_last_attempt_fails_the_job() {
    let mut fixture = Fixture::new();
    fixture.add(NewJob { max_attempts: Some(2), ..job("1") }).unwrap();
    for expected in [JobState::Pending, JobState::Failed] {
        fixture.claim();
        fixture.pass(30_000);
        assert_eq!(fixture.state_of("1"), expected);
    }
}

#[test]
fn heartbeat_makes_it_running_and_never_shortens_the_lease() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let grant = fixture.claim();
    assert_eq!(
        fixture.beat(&grant, Some(200)),
        HeartbeatItemStatus::Extended { lease_expires_in_ms: 30_000 }
    );
    assert_eq!(fixture.state_of("1"), JobState::Running);
    fixture.pass(10_000);
    assert_eq!(
        fixture.beat(&grant, None),
        HeartbeatItemStatus::Extended { lease_expires_in_ms: 30_000 }
    );
}

#[test]
fn lease_past_its_deadline_holds_until_its_end_is_applied() {
    // With one step per entry, the second lease is left over when the first lease ends.
    let mut fixture = Fixture::with_limits(Limits { steps_max: 1, ..Limits::default() });
    for id in ["1", "2"] {
        fixture.add(job(id)).unwrap();
    }
    let (_, second) = (fixture.claim(), fixture.claim());
    fixture.stamp.clock.0 += 40_000;
    let completed = fixture.complete(&second);
    assert!(matches!(completed, Ok(CommandReply::Completed { effect: CallEffect::First, .. })));
    assert_eq!(fixture.state_of("1"), JobState::Pending);
}

#[test]
fn expiries_beyond_the_step_limit_are_left_to_later_entries() {
    let mut fixture = Fixture::with_limits(Limits { steps_max: 2, ..Limits::default() });
    let delay = Delay::For(10);
    for id in ["1", "2", "3"] {
        fixture.add(NewJob { delay, ..job(id) }).unwrap();
    }
    fixture.pass(10);
    assert!(fixture.state.deadlines().is_behind);
    assert_eq!(fixture.state_of("3"), JobState::Scheduled);
    fixture.pass(0);
    assert!(!fixture.state.deadlines().is_behind);
    assert_eq!(fixture.state_of("3"), JobState::Pending);
}

#[test]
fn new_tombstone_takes_two_steps_from_version_8() {
    for (version, tombstones) in [(Version::SEVENTH, 4), (Version::EIGHTH, 2)] {
        let mut fixture = Fixture::with_limits(Limits { steps_max: 4, ..Limits::default() });
        fixture.run(Command::SwitchVersion(version)).unwrap();
        for id in ["1", "2", "3", "4", "5"] {
            fixture.add(job(id)).unwrap();
            let grant = fixture.claim();
            fixture.complete(&grant).unwrap();
        }
        fixture.pass(Limits::default().retention_ms);
        assert_eq!(fixture.state.totals().tombstones, tombstones);
        assert!(fixture.state.deadlines().is_behind);
    }
}

#[test]
fn run_at_waits_for_an_entry_whose_wall_clock_has_reached_it() {
    let mut fixture = Fixture::new();
    let at = WallMs(1_000_500);
    fixture.add(NewJob { delay: Delay::Until(at), ..job("1") }).unwrap();
    assert_eq!(fixture.state.deadlines().wall, Some(at));
    fixture.stamp.clock.0 += 1_000_000; // no cluster clock brings it on
    fixture.pass(0);
    fixture.stamp.wall = WallMs(1_000_499);
    fixture.pass(0);
    assert_eq!(fixture.state_of("1"), JobState::Scheduled);
    fixture.pass(1);
    assert_eq!(fixture.state_of("1"), JobState::Pending);
    fixture.stamp.wall = WallMs(0); // and a wall clock that goes back takes nothing back
    fixture.pass(0);
    assert_eq!(fixture.state_of("1"), JobState::Pending);
}

#[test]
fn failed_attempt_waits_for_its_backoff() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let grant = fixture.claim();
    let run_at = WallMs(fixture.stamp.wall.0 + 1_000);
    let retrying = CommandReply::Retrying { effect: CallEffect::First, run_at };
    assert_eq!(fixture.fail(&grant, Retry::Backoff), Ok(retrying));
    fixture.pass(999);
    assert_eq!(fixture.state_of("1"), JobState::Scheduled);
    fixture.pass(1);
    assert_eq!(fixture.claim().attempt, 2);
}

#[test]
fn job_not_claimed_in_time_expires_and_one_claimed_once_does_not() {
    let mut fixture = Fixture::new();
    for id in ["1", "2"] {
        fixture.add(NewJob { expires_in_ms: Some(500), ..job(id) }).unwrap();
    }
    let grant = fixture.claim();
    fixture.release(&grant).unwrap();
    fixture.pass(500);
    assert_eq!(
        (fixture.state_of("1"), fixture.state_of("2")),
        (JobState::Pending, JobState::Expired)
    );
}

#[test]
fn clock_never_goes_back_and_the_end_of_time_does_not_overflow() {
    let mut fixture = Fixture::new();
    fixture.stamp.clock = ClockMs(u64::MAX - 1);
    fixture.stamp.wall = WallMs(u64::MAX);
    fixture.add(NewJob { delay: Delay::For(u64::MAX), ..job("1") }).unwrap();
    fixture.add(job("2")).unwrap();
    let grant = fixture.claim();
    fixture.fail(&grant, Retry::After(u64::MAX)).unwrap();
    fixture.stamp.clock = ClockMs(5);
    fixture.pass(0);
    assert_eq!(fixture.state.clock(), ClockMs(u64::MAX - 1));
}
