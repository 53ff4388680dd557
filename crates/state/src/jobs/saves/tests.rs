//! Steps, checkpoints, free attempts and retries, alone and with other features.

use crate::{
    CallEffect::{Duplicate, First},
    state::tests::{Fixture, grant_in, held, id_of, resuming::*},
    *,
};

fn saved(effect: CallEffect, is_same: bool) -> CommandReply {
    CommandReply::Saved { effect, is_same }
}

#[test]
fn a_steps_first_value_stays() {
    let (mut fixture, grant) = Fixture::claimed();
    assert_eq!(fixture.run(step(&grant, "s", "1")), Ok(saved(First, true)));
    assert_eq!(fixture.run(step(&grant, "s", "1")), Ok(saved(Duplicate, true)));
    fixture.release(&grant).unwrap();
    let grant = fixture.claim();
    assert_eq!(fixture.run(step(&grant, "s", "2")), Ok(saved(Duplicate, false)));
    assert_eq!((grant.attempt, fixture.values()), (1, vec!["s=1".into()]));
}

#[test]
fn a_delayed_checkpoint_cant_undo_a_later_one() {
    let (mut fixture, grant) = Fixture::claimed();
    assert_eq!(fixture.refusal(checkpoint(&grant, 0, "10")), SavedRefusal::CheckpointNumber(0));
    fixture.run_all([checkpoint(&grant, 1, "10"), checkpoint(&grant, 2, "20")]);
    assert_eq!(fixture.run(checkpoint(&grant, 2, "20")), Ok(saved(Duplicate, true)));
    for number in [0, 1, 2, 4, u64::MAX] {
        assert_eq!(
            fixture.refusal(checkpoint(&grant, number, "10")),
            SavedRefusal::CheckpointNumber(2)
        );
    }
    assert_eq!(fixture.values(), ["#2=20"]);
}

#[test]
fn progress_and_a_new_payload_keep_the_values() {
    let (mut fixture, grant) = Fixture::claimed();
    let items =
        vec![HeartbeatItem { lease: held(&grant), lease_ms: None, progress: Some("50".into()) }];
    fixture.run_all([
        step(&grant, "s", "1"),
        checkpoint(&grant, 1, "2"),
        Command::Heartbeat(Heartbeat { worker: None, items }),
    ]);
    fixture.release(&grant).unwrap();
    let payload = Some(Payload { bytes: "7".into(), ..grant.payload });
    fixture.change(JobChange { payload, ..JobChange::default() }).unwrap();
    assert_eq!(fixture.values(), ["s=1", "#1=2"]);
}

#[test]
fn a_former_holder_cant_save_wait_or_read() {
    let ends: [fn(&mut Fixture); 3] = [
        |fixture| {
            fixture.pass(LEASE_MS_DEFAULT);
            fixture.claim();
        },
        |fixture| fixture.run_all([cancel()]),
        |fixture| _ = fixture.act(Action::PurgeQueue(NAME_DEFAULT.parse().unwrap())),
    ];
    for end in ends {
        let (mut fixture, grant) = Fixture::claimed();
        fixture.run_all([step(&grant, "s", "1")]);
        assert_eq!(fixture.state.check_lease(&held(&grant)), Ok(()));
        end(&mut fixture);
        for call in [
            step(&grant, "s", "1"),
            step(&grant, "t", "1"),
            checkpoint(&grant, 1, "1"),
            wait(&grant, "w", 9),
        ] {
            assert_eq!(
                fixture.state.growth_of(&call),
                Growth::None,
                "a shortage must not hide the stale token"
            );
            assert!(matches!(fixture.run(call), Err(Rejection::StaleToken { .. })));
        }
        assert!(fixture.state.check_lease(&held(&grant)).is_err());
        assert_eq!(fixture.values(), ["s=1"]);
    }
}

#[test]
fn a_lost_attempt_is_free_only_if_it_saved_something_new() {
    let mut fixture = Fixture::resuming(|_, _, _| ());
    let saves: [fn(&Grant) -> Command; 5] = [
        |grant| step(grant, "s", "1"),
        |grant| step(grant, "s", "2"),
        |grant| checkpoint(grant, 1, "1"),
        |grant| checkpoint(grant, 2, "1"),
        |grant| checkpoint(grant, 3, "2"),
    ];
    let used = saves.map(|save| {
        let grant = fixture.claim();
        fixture.run_all([save(&grant)]);
        fixture.pass(LEASE_MS_DEFAULT);
        fixture.view().attempts_used
    });
    assert_eq!(used, [0, 1, 1, 2, 2]);
    assert_eq!(fixture.state_of("a"), JobState::Pending, "even the last attempt can be free");
}

#[test]
#[ignore = "slow"]
fn a_job_survives_1000_deaths_for_free_and_again_after_a_retry() {
    let mut fixture = Fixture::resuming(|_, job, _| job.max_attempts = Some(2));
    let advance_and_die = |fixture: &mut Fixture, session: u64| {
        let claim = Claim { session: Some(session), ..fixture.fresh_claim() };
        let down = WorkerDown { worker: claim.worker.clone(), session };
        let claimed = fixture.claim_with(claim);
        fixture.run_all([
            checkpoint(grant_in(&claimed[0]), session, &session.to_string()),
            Command::WorkerDown(down),
        ]);
        u64::from(fixture.view().attempts_used)
    };
    for death in 1..=1002 {
        assert_eq!(advance_and_die(&mut fixture, death), death.saturating_sub(1000));
    }
    assert_eq!(fixture.state_of("a"), JobState::Failed);
    fixture.act(Action::RetryJob(id_of("a"))).unwrap();
    assert_eq!(advance_and_die(&mut fixture, 1003), 0);
}

#[test]
fn an_only_attempt_and_an_attempt_that_reaches_run_max_count() {
    for mut fixture in [
        Fixture::resuming(|_, job, _| job.max_attempts = Some(1)),
        Fixture::resuming(|_, _, with| with.run_max_ms = Some(500)),
    ] {
        let grant = fixture.claim();
        fixture.run_all([step(&grant, "s", "1")]);
        fixture.pass(LEASE_MS_DEFAULT);
        assert_eq!(fixture.view().attempts_used, 1);
    }
}

#[test]
fn a_failure_counts_and_a_retry_resumes_even_in_a_shortage() {
    for is_short in [false, true] {
        let (mut fixture, grant) = Fixture::claimed();
        fixture.run_all([
            step(&grant, "s", "1"),
            signal("w", "2"),
            checkpoint(&grant, 1, "3"),
            Command::SetShortage(is_short),
        ]);
        fixture.fail(&grant, Retry::After(0)).unwrap();
        let grant = fixture.claim();
        assert_eq!(grant.attempt, 2);
        fixture.fail(&grant, Retry::Never).unwrap();
        fixture.act(Action::RetryJob(id_of("a"))).unwrap();
        assert_eq!(fixture.values(), ["s=1", "w=2", "#1=3"]);
    }
}

#[test]
fn a_completion_drops_the_values_and_a_retry_starts_over() {
    let (mut fixture, grant) = Fixture::claimed();
    let long = "1".repeat(10_000);
    fixture.run_all([step(&grant, "s", &long), signal("w", &long), checkpoint(&grant, 1, &long)]);
    fixture.complete(&grant).unwrap();
    assert!(fixture.saved().is_empty() && fixture.state.weight() < 10_000);
    assert!(matches!(fixture.retry_from(Some("w")), Err(Rejection::Invalid { .. })));
    fixture.act(Action::RetryJob(id_of("a"))).unwrap();
    assert!(fixture.saved().is_empty());
}

#[test]
fn a_retry_from_a_name_forgets_it_and_all_that_the_job_reached_later() {
    let cases: [(_, &[&str]); 5] = [
        (None, &[]),
        (Some("s"), &[]),
        (Some("t"), &["s=1"]),
        (Some("w"), &["s=1", "t=2", "#1=3"]),
        (Some("u"), &["s=1", "t=2", "w=4", "#1=3"]),
    ];
    for (from, kept) in cases {
        let (mut fixture, grant) = Fixture::claimed();
        fixture.run_all([signal("w", "4"), step(&grant, "s", "1"), step(&grant, "t", "2")]);
        fixture.run_all([checkpoint(&grant, 1, "3"), wait(&grant, "w", 9), step(&grant, "u", "5")]);
        assert!(matches!(fixture.retry_from(from), Err(Rejection::WrongState { .. })));
        fixture.fail(&grant, Retry::Never).unwrap();
        assert!(matches!(fixture.retry_from(Some("typo")), Err(Rejection::Invalid { .. })));
        fixture.retry_from(from).unwrap();
        assert_eq!(fixture.values(), kept, "{from:?}");
        assert_eq!(fixture.saved().is_empty(), kept.is_empty());
    }
}

#[test]
fn a_job_has_at_most_1000_names() {
    let (mut fixture, grant) = Fixture::claimed();
    fixture.run_all((1..1000).map(|number| step(&grant, &number.to_string(), "1")));
    fixture.run_all([wait(&grant, "last", 9), signal("last", "1")]);
    let grant = fixture.claim();
    for call in [step(&grant, "more", "1"), wait(&grant, "more", 9), signal("more", "1")] {
        assert_eq!(fixture.refusal(call), SavedRefusal::OverLimit);
    }
    fixture.run_all([step(&grant, "1", "1"), wait(&grant, "last", 9), checkpoint(&grant, 1, "1")]);
}

#[test]
fn a_value_has_at_most_256_kib_and_a_job_1_mib() {
    let (mut fixture, grant) = Fixture::claimed();
    let (longest, too_long) = ("1".repeat(256 << 10), "1".repeat((256 << 10) + 1));
    for call in
        [step(&grant, "s", &too_long), checkpoint(&grant, 1, &too_long), signal("w", &too_long)]
    {
        assert_eq!(fixture.refusal(call), SavedRefusal::OverLimit);
    }
    fixture.run_all([
        step(&grant, "s", &longest),
        step(&grant, "t", &longest),
        signal("w", &longest),
    ]);
    fixture.run_all([checkpoint(&grant, 1, &longest), checkpoint(&grant, 2, &longest)]);
    for call in [step(&grant, "more", "1"), signal("more", "1")] {
        assert_eq!(fixture.refusal(call), SavedRefusal::OverLimit);
    }
    fixture.run_all([checkpoint(&grant, 3, &longest[1..]), step(&grant, "more", "1")]);
    assert_eq!(fixture.refusal(checkpoint(&grant, 4, &longest)), SavedRefusal::OverLimit);
}

#[test]
fn only_new_names_and_longer_checkpoints_grow_a_job() {
    let (mut fixture, grant) = Fixture::claimed();
    for call in [
        step(&grant, "s", "1"),
        checkpoint(&grant, 1, "10"),
        wait(&grant, "v", 0),
        signal("w", "1"),
    ] {
        assert_ne!(
            fixture.state.growth_of(&within(NAME_DEFAULT, call.clone())),
            Growth::None,
            "{call:?}"
        );
        assert_eq!(
            fixture.state.growth_of(&within("other", call.clone())),
            Growth::None,
            "{call:?}"
        );
        fixture.run_all([call.clone()]);
        assert_eq!(fixture.state.growth_of(&call), Growth::None, "{call:?}");
    }
    let calls =
        [checkpoint(&grant, 2, "100"), checkpoint(&grant, 2, "99"), wait(&grant, "w", 9), cancel()];
    assert_eq!(
        calls.map(|call| fixture.state.growth_of(&call)),
        [Growth::Value, Growth::Replacement, Growth::None, Growth::None]
    );
}

#[test]
fn the_calls_require_log_version_7_and_a_token_for_the_queue() {
    let (mut fixture, grant) = Fixture::claimed();
    for call in [step(&grant, "s", "1"), wait(&grant, "w", 9), signal("w", "1")] {
        fixture.run_all([within(NAME_DEFAULT, call.clone())]);
        assert_eq!(
            fixture.run(within("other", call)),
            Err(Rejection::JobNotFound { job: id_of("a") })
        );
    }
}

#[test]
fn a_save_doesnt_restart_the_age() {
    let mut fixture = Fixture::resuming(|queue, _, _| queue.retries.max_age_ms = Patch::Set(1000));
    let grant = fixture.claim();
    fixture.pass(999);
    fixture.run_all([checkpoint(&grant, 1, "1")]);
    fixture.fail(&grant, Retry::After(0)).unwrap();
    fixture.pass(1);
    assert_eq!(fixture.state_of("a"), JobState::Expired);
}

#[test]
fn a_save_rules_out_a_rate_refund() {
    let mut fixture = Fixture::resuming(|queue, _, _| queue.set.rate_per_second = Patch::Set(1));
    let unstarted = |grant: &Grant| ReleaseWithDetails::undelivered(held(grant), 0).command();
    let grant = fixture.claim();
    fixture.run_all([unstarted(&grant)]);
    let grant = fixture.claim();
    fixture.run_all([step(&grant, "s", "1"), unstarted(&grant)]);
    assert_eq!(fixture.claim_ids(|_| ()).len(), 0);
}

#[test]
fn a_moved_dead_letter_takes_only_signals_and_resumes_when_it_moves_back() {
    let dead: QueueName = "dead".parse().unwrap();
    let mut fixture =
        Fixture::resuming(|queue, _, _| queue.retries.dead_letters_to = Patch::Set(dead.clone()));
    let grant = fixture.claim();
    fixture.run_all([step(&grant, "s", "1")]);
    fixture.fail(&grant, Retry::Never).unwrap();
    let claim = Claim { queues: vec![dead], ..fixture.fresh_claim() };
    let grant = grant_in(&fixture.claim_with(claim)[0]).clone();
    for call in [step(&grant, "t", "1"), checkpoint(&grant, 1, "1"), wait(&grant, "w", 9)] {
        assert_eq!(fixture.refusal(call), SavedRefusal::ReadOnly);
    }
    fixture.run_all([signal("w", "2"), wait(&grant, "w", 9)]);
    assert!(fixture.saved().waits().all(|wait| !wait.is_read));
    fixture.release(&grant).unwrap();
    fixture.act(Action::MoveBack { job: id_of("a"), by: None }).unwrap();
    let grant = fixture.claim();
    fixture.run_all([step(&grant, "t", "3")]);
    assert_eq!(fixture.values(), ["s=1", "t=3", "w=2"]);
}

#[test]
fn snapshots_and_the_size_of_dead_letters_include_values_but_the_archive_doesnt() {
    let (mut fixture, grant) = Fixture::claimed();
    fixture.run_all([step(&grant, "s", &"1".repeat(1000))]);
    fixture.fail(&grant, Retry::Never).unwrap();
    fixture.pass(Limits::default().retention_ms);
    fixture.run_all([signal("w", &"1".repeat(1000))]);
    let image = fixture.state.freeze();
    let records = image.records().map(|record| bincode::deserialize(&bincode::serialize(&record)?));
    fixture.state = State::restore(records).unwrap();
    assert_eq!((fixture.values().len(), fixture.state.dead_letters().bytes / 100), (2, 20));

    let action =
        Action::SetDeadLetterLimits(SetDeadLetterLimits { jobs_max: None, bytes_max: Some(1500) });
    fixture.act(action).unwrap();
    assert!(fixture.pass(0).removed_jobs.0[0].saved().is_none());
}
