//! Steps, checkpoints, free attempts and retries, alone and with other features.

use crate::{
    CallEffect::{Duplicate, First},
    state::tests::{Fixture, grant_in, held, id_of, resuming::*},
    *,
};

fn saved(once: CallEffect, is_same: bool) -> CommandReply {
    CommandReply::Saved { once, is_same }
}

#[test]
fn a_steps_first_value_stays() {
    let (mut bench, grant) = Fixture::claimed();
    assert_eq!(bench.run(step(&grant, "s", "1")), Ok(saved(First, true)));
    assert_eq!(bench.run(step(&grant, "s", "1")), Ok(saved(Duplicate, true)));
    bench.release(&grant).unwrap();
    let grant = bench.claim();
    assert_eq!(bench.run(step(&grant, "s", "2")), Ok(saved(Duplicate, false)));
    assert_eq!((grant.attempt, bench.values()), (1, vec!["s=1".into()]));
}

#[test]
fn a_delayed_checkpoint_cant_undo_a_later_one() {
    let (mut bench, grant) = Fixture::claimed();
    assert_eq!(bench.refusal(checkpoint(&grant, 0, "10")), SavedRefusal::CheckpointNumber(0));
    bench.run_all([checkpoint(&grant, 1, "10"), checkpoint(&grant, 2, "20")]);
    assert_eq!(bench.run(checkpoint(&grant, 2, "20")), Ok(saved(Duplicate, true)));
    for number in [0, 1, 2, 4, u64::MAX] {
        assert_eq!(
            bench.refusal(checkpoint(&grant, number, "10")),
            SavedRefusal::CheckpointNumber(2)
        );
    }
    assert_eq!(bench.values(), ["#2=20"]);
}

#[test]
fn progress_and_a_new_payload_keep_the_values() {
    let (mut bench, grant) = Fixture::claimed();
    let items =
        vec![HeartbeatItem { holding: held(&grant), lease_ms: None, progress: Some("50".into()) }];
    bench.run_all([
        step(&grant, "s", "1"),
        checkpoint(&grant, 1, "2"),
        Command::Heartbeat(Heartbeat { worker: None, items }),
    ]);
    bench.release(&grant).unwrap();
    let payload = Some(Payload { bytes: "7".into(), ..grant.payload });
    bench.change(JobChange { payload, ..JobChange::default() }).unwrap();
    assert_eq!(bench.values(), ["s=1", "#1=2"]);
}

#[test]
fn a_former_holder_cant_save_wait_or_read() {
    let ends: [fn(&mut Fixture); 3] = [
        |bench| {
            bench.pass(LEASE_MS_DEFAULT);
            bench.claim();
        },
        |bench| bench.run_all([cancel()]),
        |bench| _ = bench.act(Action::PurgeQueue(NAME_DEFAULT.parse().unwrap())),
    ];
    for end in ends {
        let (mut bench, grant) = Fixture::claimed();
        bench.run_all([step(&grant, "s", "1")]);
        assert_eq!(bench.state.check_lease(&held(&grant)), Ok(()));
        end(&mut bench);
        for call in [
            step(&grant, "s", "1"),
            step(&grant, "t", "1"),
            checkpoint(&grant, 1, "1"),
            wait(&grant, "w", 9),
        ] {
            assert_eq!(
                bench.state.growth_of(&call),
                Growth::None,
                "a shortage must not hide the stale token"
            );
            assert!(matches!(bench.run(call), Err(Rejection::StaleToken { .. })));
        }
        assert!(bench.state.check_lease(&held(&grant)).is_err());
        assert_eq!(bench.values(), ["s=1"]);
    }
}

#[test]
fn a_lost_attempt_is_free_only_if_it_saved_something_new() {
    let mut bench = Fixture::resuming(|_, _, _| ());
    let saves: [fn(&Grant) -> Command; 5] = [
        |grant| step(grant, "s", "1"),
        |grant| step(grant, "s", "2"),
        |grant| checkpoint(grant, 1, "1"),
        |grant| checkpoint(grant, 2, "1"),
        |grant| checkpoint(grant, 3, "2"),
    ];
    let used = saves.map(|save| {
        let grant = bench.claim();
        bench.run_all([save(&grant)]);
        bench.pass(LEASE_MS_DEFAULT);
        bench.view().attempts_used
    });
    assert_eq!(used, [0, 1, 1, 2, 2]);
    assert_eq!(bench.state_of("a"), JobState::Pending, "even the last attempt can be free");
}

#[test]
#[ignore = "slow"]
fn a_job_survives_1000_deaths_for_free_and_again_after_a_retry() {
    let mut bench = Fixture::resuming(|_, job, _| job.max_attempts = Some(2));
    let advance_and_die = |bench: &mut Fixture, session: u64| {
        let claim = Claim { session: Some(session), ..bench.fresh_claim() };
        let down = WorkerDown { worker: claim.worker.clone(), session };
        let claimed = bench.claim_with(claim);
        bench.run_all([
            checkpoint(grant_in(&claimed[0]), session, &session.to_string()),
            Command::WorkerDown(down),
        ]);
        u64::from(bench.view().attempts_used)
    };
    for death in 1..=1002 {
        assert_eq!(advance_and_die(&mut bench, death), death.saturating_sub(1000));
    }
    assert_eq!(bench.state_of("a"), JobState::Failed);
    bench.act(Action::RetryJob(id_of("a"))).unwrap();
    assert_eq!(advance_and_die(&mut bench, 1003), 0);
}

#[test]
fn an_only_attempt_and_an_attempt_that_reaches_run_max_count() {
    for mut bench in [
        Fixture::resuming(|_, job, _| job.max_attempts = Some(1)),
        Fixture::resuming(|_, _, with| with.run_max_ms = Some(500)),
    ] {
        let grant = bench.claim();
        bench.run_all([step(&grant, "s", "1")]);
        bench.pass(LEASE_MS_DEFAULT);
        assert_eq!(bench.view().attempts_used, 1);
    }
}

#[test]
fn a_failure_counts_and_a_retry_resumes_even_in_a_shortage() {
    for is_short in [false, true] {
        let (mut bench, grant) = Fixture::claimed();
        bench.run_all([
            step(&grant, "s", "1"),
            signal("w", "2"),
            checkpoint(&grant, 1, "3"),
            Command::SetShortage(is_short),
        ]);
        bench.fail(&grant, Retry::After(0)).unwrap();
        let grant = bench.claim();
        assert_eq!(grant.attempt, 2);
        bench.fail(&grant, Retry::Never).unwrap();
        bench.act(Action::RetryJob(id_of("a"))).unwrap();
        assert_eq!(bench.values(), ["s=1", "w=2", "#1=3"]);
    }
}

#[test]
fn a_completion_drops_the_values_and_a_retry_starts_over() {
    let (mut bench, grant) = Fixture::claimed();
    let long = "1".repeat(10_000);
    bench.run_all([step(&grant, "s", &long), signal("w", &long), checkpoint(&grant, 1, &long)]);
    bench.complete(&grant).unwrap();
    assert!(bench.saved().is_empty() && bench.state.weight() < 10_000);
    assert!(matches!(bench.retry_from(Some("w")), Err(Rejection::Invalid { .. })));
    bench.act(Action::RetryJob(id_of("a"))).unwrap();
    assert!(bench.saved().is_empty());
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
        let (mut bench, grant) = Fixture::claimed();
        bench.run_all([signal("w", "4"), step(&grant, "s", "1"), step(&grant, "t", "2")]);
        bench.run_all([checkpoint(&grant, 1, "3"), wait(&grant, "w", 9), step(&grant, "u", "5")]);
        assert!(matches!(bench.retry_from(from), Err(Rejection::WrongState { .. })));
        bench.fail(&grant, Retry::Never).unwrap();
        assert!(matches!(bench.retry_from(Some("typo")), Err(Rejection::Invalid { .. })));
        bench.retry_from(from).unwrap();
        assert_eq!(bench.values(), kept, "{from:?}");
        assert_eq!(bench.saved().is_empty(), kept.is_empty());
    }
}

#[test]
fn a_job_has_at_most_1000_names() {
    let (mut bench, grant) = Fixture::claimed();
    bench.run_all((1..1000).map(|number| step(&grant, &number.to_string(), "1")));
    bench.run_all([wait(&grant, "last", 9), signal("last", "1")]);
    let grant = bench.claim();
    for call in [step(&grant, "more", "1"), wait(&grant, "more", 9), signal("more", "1")] {
        assert_eq!(bench.refusal(call), SavedRefusal::OverLimit);
    }
    bench.run_all([step(&grant, "1", "1"), wait(&grant, "last", 9), checkpoint(&grant, 1, "1")]);
}

#[test]
fn a_value_has_at_most_256_kib_and_a_job_1_mib() {
    let (mut bench, grant) = Fixture::claimed();
    let (longest, too_long) = ("1".repeat(256 << 10), "1".repeat((256 << 10) + 1));
    for call in
        [step(&grant, "s", &too_long), checkpoint(&grant, 1, &too_long), signal("w", &too_long)]
    {
        assert_eq!(bench.refusal(call), SavedRefusal::OverLimit);
    }
    bench.run_all([
        step(&grant, "s", &longest),
        step(&grant, "t", &longest),
        signal("w", &longest),
    ]);
    bench.run_all([checkpoint(&grant, 1, &longest), checkpoint(&grant, 2, &longest)]);
    for call in [step(&grant, "more", "1"), signal("more", "1")] {
        assert_eq!(bench.refusal(call), SavedRefusal::OverLimit);
    }
    bench.run_all([checkpoint(&grant, 3, &longest[1..]), step(&grant, "more", "1")]);
    assert_eq!(bench.refusal(checkpoint(&grant, 4, &longest)), SavedRefusal::OverLimit);
}

#[test]
fn only_new_names_and_longer_checkpoints_grow_a_job() {
    let (mut bench, grant) = Fixture::claimed();
    for call in [
        step(&grant, "s", "1"),
        checkpoint(&grant, 1, "10"),
        wait(&grant, "v", 0),
        signal("w", "1"),
    ] {
        assert_ne!(
            bench.state.growth_of(&within(NAME_DEFAULT, call.clone())),
            Growth::None,
            "{call:?}"
        );
        assert_eq!(bench.state.growth_of(&within("other", call.clone())), Growth::None, "{call:?}");
        bench.run_all([call.clone()]);
        assert_eq!(bench.state.growth_of(&call), Growth::None, "{call:?}");
    }
    let calls =
        [checkpoint(&grant, 2, "100"), checkpoint(&grant, 2, "99"), wait(&grant, "w", 9), cancel()];
    assert_eq!(
        calls.map(|call| bench.state.growth_of(&call)),
        [Growth::Value, Growth::Replacement, Growth::None, Growth::None]
    );
}

#[test]
fn the_calls_require_log_version_7_and_a_token_for_the_queue() {
    let (mut bench, grant) = Fixture::claimed();
    for call in [step(&grant, "s", "1"), wait(&grant, "w", 9), signal("w", "1")] {
        bench.run_all([within(NAME_DEFAULT, call.clone())]);
        assert_eq!(
            bench.run(within("other", call)),
            Err(Rejection::JobNotFound { job: id_of("a") })
        );
    }
}

#[test]
fn a_save_doesnt_restart_the_age() {
    let mut bench = Fixture::resuming(|queue, _, _| queue.retries.max_age_ms = Patch::Set(1000));
    let grant = bench.claim();
    bench.pass(999);
    bench.run_all([checkpoint(&grant, 1, "1")]);
    bench.fail(&grant, Retry::After(0)).unwrap();
    bench.pass(1);
    assert_eq!(bench.state_of("a"), JobState::Expired);
}

#[test]
fn a_save_rules_out_a_rate_refund() {
    let mut bench = Fixture::resuming(|queue, _, _| queue.set.rate_per_second = Patch::Set(1));
    let unstarted = |grant: &Grant| ReleaseWithDetails::undelivered(held(grant), 0).command();
    let grant = bench.claim();
    bench.run_all([unstarted(&grant)]);
    let grant = bench.claim();
    bench.run_all([step(&grant, "s", "1"), unstarted(&grant)]);
    assert_eq!(bench.claim_ids(|_| ()).len(), 0);
}

#[test]
fn a_moved_dead_letter_takes_only_signals_and_resumes_when_it_moves_back() {
    let dead: QueueName = "dead".parse().unwrap();
    let mut bench =
        Fixture::resuming(|queue, _, _| queue.retries.dead_letters_to = Patch::Set(dead.clone()));
    let grant = bench.claim();
    bench.run_all([step(&grant, "s", "1")]);
    bench.fail(&grant, Retry::Never).unwrap();
    let claim = Claim { queues: vec![dead], ..bench.fresh_claim() };
    let grant = grant_in(&bench.claim_with(claim)[0]).clone();
    for call in [step(&grant, "t", "1"), checkpoint(&grant, 1, "1"), wait(&grant, "w", 9)] {
        assert_eq!(bench.refusal(call), SavedRefusal::ReadOnly);
    }
    bench.run_all([signal("w", "2"), wait(&grant, "w", 9)]);
    assert!(bench.saved().waits().all(|wait| !wait.is_read));
    bench.release(&grant).unwrap();
    bench.act(Action::MoveBack { job: id_of("a"), by: None }).unwrap();
    let grant = bench.claim();
    bench.run_all([step(&grant, "t", "3")]);
    assert_eq!(bench.values(), ["s=1", "t=3", "w=2"]);
}

#[test]
fn snapshots_and_the_size_of_dead_letters_include_values_but_the_archive_doesnt() {
    let (mut bench, grant) = Fixture::claimed();
    bench.run_all([step(&grant, "s", &"1".repeat(1000))]);
    bench.fail(&grant, Retry::Never).unwrap();
    bench.pass(Limits::default().retention_ms);
    bench.run_all([signal("w", &"1".repeat(1000))]);
    let image = bench.state.freeze();
    let records = image.records().map(|record| bincode::deserialize(&bincode::serialize(&record)?));
    bench.state = State::restore(records).unwrap();
    assert_eq!((bench.values().len(), bench.state.dead_letters().bytes / 100), (2, 20));

    let action =
        Action::BoundDeadLetters(SetDeadLetterLimits { jobs_max: None, bytes_max: Some(1500) });
    bench.act(action).unwrap();
    assert!(bench.pass(0).departed.0[0].saved().is_none());
}
