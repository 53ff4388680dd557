//! Waits, sleeps and signals, alone and with other features.

use crate::{
    CallEffect::{Duplicate, First},
    WaitStatus::{Signalled, TimedOut, Waiting},
    state::tests::{Fixture, grant_in, held, id_of, job, resuming::*},
    *,
};

fn waited(effect: CallEffect, status: WaitStatus) -> CommandReply {
    CommandReply::Waited { effect, status }
}

/// Checks that the job gets this state after exactly this time.
#[track_caller]
fn assert_becomes(fixture: &mut Fixture, state: JobState, ms: u64) {
    fixture.pass(ms - 1);
    assert_ne!(fixture.state_of("a"), state);
    fixture.pass(1);
    assert_eq!(fixture.state_of("a"), state);
}

fn keyed(id: &str) -> NewJob {
    NewJob { tags: [(UNIQUE_TAG.into(), "k".into())].into(), ..job(id) }
}

fn replace(id: &str) -> Command {
    let add =
        AddWithConditions { jobs: vec![keyed(id)], conditions: vec![], private_queues: [].into() };
    Command::AddUnique(Box::new(AddUnique { add, modes: vec![Some(OnDuplicate::Replace)] }))
}

#[test]
fn a_wait_releases_the_job_until_its_own_signal() {
    let (mut fixture, grant) = Fixture::claimed();
    assert_eq!(fixture.run(wait(&grant, "w", 500)), Ok(waited(First, Waiting)));
    fixture.run_all([signal("other", "1")]);
    let view = fixture.view();
    assert_eq!(
        (view.state, view.attempts[0].end),
        (JobState::Scheduled, Some(AttemptEnd::Released))
    );
    assert_eq!(fixture.run(signal("w", "2")), Ok(CommandReply::Signalled(First)));
    let grant = fixture.claim();
    assert_eq!(grant.attempt, 1);
    fixture.pass(500);
    assert_eq!(fixture.run(wait(&grant, "w", 500)), Ok(waited(First, Signalled)));
    let saved = fixture.saved();
    let waits: Vec<_> = saved.waits().map(|wait| (wait.value, wait.is_read)).collect();
    assert_eq!(waits, [(Some("2"), true), (Some("1"), false)]);
}

#[test]
fn an_early_signal_is_kept_apart_from_a_step_of_its_name() {
    let (mut fixture, grant) = Fixture::claimed();
    fixture.run_all([signal("w", "1"), step(&grant, "w", "2")]);
    assert_eq!(fixture.run(wait(&grant, "w", 0)), Ok(waited(First, Signalled)));
    assert_eq!(fixture.run(wait(&grant, "w", 0)), Ok(waited(Duplicate, Signalled)));
    assert_eq!(fixture.values(), ["w=2", "w=1"]);
    fixture.complete(&grant).unwrap();
}

#[test]
fn the_first_wait_fixes_the_deadline() {
    let (mut fixture, grant) = Fixture::claimed();
    fixture.run_all([wait(&grant, "w", 500), cancel()]);
    fixture.pass(200);
    fixture.act(Action::RetryJob(id_of("a"))).unwrap();
    let grant = fixture.claim();
    fixture.run_all([wait(&grant, "w", 9000)]);
    assert_becomes(&mut fixture, JobState::Pending, 300);
}

#[test]
fn a_timeout_stays_until_a_retry_forgets_it() {
    let (mut fixture, grant) = Fixture::claimed();
    fixture.run_all([wait(&grant, "w", 500)]);
    fixture.pass(500);
    assert_eq!(fixture.refusal(signal("w", "1")), SavedRefusal::TimedOut);
    fixture.run_all([cancel()]);
    fixture.act(Action::RetryJob(id_of("a"))).unwrap();
    let grant = fixture.claim();
    assert_eq!(fixture.run(wait(&grant, "w", 500)), Ok(waited(First, TimedOut)));
    fixture.fail(&grant, Retry::Never).unwrap();
    fixture.retry_from(Some("w")).unwrap();
    let grant = fixture.claim();
    assert_eq!(fixture.run(wait(&grant, "w", 500)), Ok(waited(First, Waiting)));
}

#[test]
fn repeats_get_their_first_reply_after_a_completion_or_a_move_out_of_reach() {
    for completes in [false, true] {
        let mut fixture = Fixture::resuming(|queue, _, _| {
            queue.retries.dead_letters_to = Patch::Set("dead".parse().unwrap());
        });
        let calls = [wait(&fixture.claim(), "w", 500), signal("w", "1")]
            .map(|command| within(NAME_DEFAULT, command));
        let replies = [Ok(waited(Duplicate, Waiting)), Ok(CommandReply::Signalled(Duplicate))];
        fixture.run_all(calls.clone());
        let grant = fixture.claim();
        assert_eq!(calls.clone().map(|call| fixture.run(call)), replies);
        if completes { fixture.complete(&grant) } else { fixture.fail(&grant, Retry::Never) }
            .unwrap();
        assert_eq!(calls.map(|call| fixture.run(call)), replies);
        assert_eq!(fixture.refusal(signal("w", "2")), SavedRefusal::OtherValue);
        assert!(fixture.run(within(NAME_DEFAULT, signal("new", "1"))).is_err());
    }
}

#[test]
fn of_the_finished_jobs_only_a_failed_one_takes_a_signal() {
    let (mut fixture, grant) = Fixture::claimed();
    fixture.fail(&grant, Retry::Never).unwrap();
    fixture.run_all([signal("w", "1")]);
    assert_eq!(fixture.state_of("a"), JobState::Failed);
    fixture.act(Action::RetryJob(id_of("a"))).unwrap();
    fixture.run_all([cancel()]);
    for ms in [0, Limits::default().retention_ms] {
        fixture.pass(ms);
        assert!(matches!(fixture.run(signal("v", "1")), Err(Rejection::WrongState { .. })));
    }
}

#[test]
fn a_signal_doesnt_keep_the_dead_letter_of_a_deleted_queue() {
    let (mut fixture, grant) = Fixture::claimed();
    fixture.fail(&grant, Retry::Never).unwrap();
    fixture.pass(Limits::default().retention_ms);
    let delete = Operation {
        request_id: "delete".parse().unwrap(),
        action: Action::DeleteQueue(grant.queue),
    };
    let commands = vec![Command::Operate(delete), signal("w", "1")];
    let applied = fixture.state.apply(Entry { stamp: fixture.stamp, commands });
    assert!(applied.outcomes.iter().all(|outcome| outcome.result.is_ok()));
    assert_eq!(fixture.pass(0).removed_jobs.0.len(), 1);
}

#[test]
fn why_names_the_signal_or_the_sleep() {
    for (timeout_ms, is_sleep) in [(500, true), (u64::MAX, false)] {
        let (mut fixture, grant) = Fixture::claimed();
        let name: StepName = "w".parse().unwrap();
        fixture.run_all([Command::Wait(Box::new(Wait {
            lease: held(&grant),
            name: name.clone(),
            timeout_ms,
            keeps_lease: false,
            is_sleep,
        }))]);
        let until = is_sleep.then_some(fixture.stamp.wall.after(500));
        assert_eq!(
            fixture.state.explain_wait(&grant.job).unwrap().obstacles,
            [WaitReason::Signal { name, until, is_sleep, topics: vec![] }]
        );
        fixture.run_all([signal("w", "1")]);
        assert_eq!(fixture.state_of("a"), JobState::Pending);
    }
}

#[test]
fn the_age_restarts_at_the_signal_or_the_timeout() {
    for is_signalled in [false, true] {
        let mut fixture =
            Fixture::resuming(|queue, _, _| queue.retries.max_age_ms = Patch::Set(1000));
        let grant = fixture.claim();
        fixture.pass(2000);
        fixture.run_all([wait(&grant, "w", if is_signalled { u64::MAX } else { 5000 })]);
        fixture.pass(5000);
        fixture.run_all(is_signalled.then(|| signal("w", "1")));
        assert_becomes(&mut fixture, JobState::Expired, 1000);
    }
}

#[test]
fn a_waiting_job_blocks_its_group_but_frees_its_slot_and_capacity() {
    let mut fixture = Fixture::resuming(|queue, job, with| {
        (queue.set.max_leased, job.group) = (Patch::Set(1), "g".parse().ok());
        with.needs = [("cpu".into(), Need::Amount(1))].into();
    });
    fixture.add(NewJob { group: "g".parse().ok(), ..job("behind") }).unwrap();
    fixture.add(job("free")).unwrap();
    let with = ClaimWithCapacity {
        claim: fixture.fresh_claim(),
        capacity: [("cpu".into(), Resource::Amount(1))].into(),
    };
    let Ok(CommandReply::Claimed(jobs)) = fixture.run(Command::ClaimWithCapacity(Box::new(with)))
    else {
        panic!("it is a claim")
    };
    let changes = fixture.apply(wait(grant_in(&jobs[0]), "w", 500)).changes;
    assert!(changes.iter().any(|change| matches!(change, Change::Freed { .. })));
    assert_eq!(fixture.claim_ids(|_| ()), ["free"]);
}

#[test]
fn a_schedule_skips_its_run_while_the_last_job_waits() {
    let (mut fixture, _) = Fixture::claimed();
    let set = SetSchedule {
        schedule: "s".parse().unwrap(),
        recurrence: Recurrence::Every(1),
        job: job("s"),
        conditions: Conditions::default(),
        missed: MissedRunPolicy::Last,
        overlap: OverlapPolicy::Skip,
        is_paused: None,
        next: Some(WallMs(1)),
    };
    fixture.act(Action::SetSchedule(Box::new(set))).unwrap();
    let fire = |at, id| {
        Command::FireSchedule(Box::new(FireSchedule {
            schedule: "s".parse().unwrap(),
            from: WallMs(at),
            times: vec![(WallMs(at), id_of(id))],
            missed: 0,
            next: Some(WallMs(at + 1)),
        }))
    };
    fixture.run_all([fire(1, "first")]);
    let grant = fixture.claim();
    fixture.run_all([wait(&grant, "w", 500), fire(2, "skipped")]);
    fixture.run_all([Command::Cancel(Cancel { job: grant.job }), fire(3, "third")]);
    assert_eq!(fixture.claim_ids(|_| ()), ["third"]);
}

#[test]
fn rates_pauses_and_run_max_apply_to_each_resumption() {
    for (rate, pause_ms) in [(1, None), (9, Some(1000))] {
        let mut fixture = Fixture::resuming(|queue, _, with| {
            queue.set.rate_per_second = Patch::Set(rate);
            (with.run_max_ms, with.share) = (Some(500), "s".parse().ok());
        });
        let grant = fixture.claim();
        fixture.run_all(
            pause_ms.map(|ms| Command::PauseShare(PauseShare { lease: held(&grant), ms })),
        );
        fixture.run_all([wait(&grant, "w", 9000), signal("w", "1")]);
        assert_eq!(fixture.claim_ids(|_| ()).len(), 0);
        fixture.pass(1000);
        fixture.claim();
        assert_becomes(&mut fixture, JobState::Pending, 500);
    }
}

#[test]
fn a_signal_ends_no_backoff() {
    let (mut fixture, grant) = Fixture::claimed();
    fixture.run_all([wait(&grant, "w", 9000), cancel()]);
    fixture.act(Action::RetryJob(id_of("a"))).unwrap();
    let grant = fixture.claim();
    fixture.fail(&grant, Retry::After(500)).unwrap();
    fixture.run_all([signal("w", "1")]);
    assert_becomes(&mut fixture, JobState::Pending, 500);
}

#[test]
fn replace_neither_changes_nor_supersedes_a_job_with_a_value_wait_or_signal() {
    let calls: [fn(&Grant) -> Command; 3] =
        [|other| step(other, "s", "1"), |grant| wait(grant, "w", 9), |_| signal("w", "1")];
    for call in calls {
        for replaces_first in [false, true] {
            let mut fixture = Fixture::resuming(|_, job, _| *job = keyed("a"));
            let grant = fixture.claim();
            fixture.run_all(replaces_first.then(|| replace("b")));
            fixture.run_all([call(&grant)]);
            fixture.release(&grant).unwrap();
            fixture.run_all([replace("b")]);
            fixture.pass(9);
            assert_eq!(fixture.claim_ids(|_| ()), ["a", "b"]);
            fixture.run_all([cancel()]);
            assert_eq!(fixture.view().error, None, "a user has cancelled it");
        }
    }
}

#[test]
fn a_waiting_job_can_move_but_has_no_delay_to_change() {
    let (mut fixture, grant) = Fixture::claimed();
    fixture.run_all([wait(&grant, "w", 500)]);
    let change = JobChange { delay: Some(Delay::None), ..JobChange::default() };
    assert!(matches!(
        fixture.change(change.clone()),
        Err(Rejection::Saved { reason: SavedRefusal::IsWaiting, .. })
    ));
    let bulk = BulkCommand {
        filter_text: "all".into(),
        jobs: vec![fixture.view().number],
        states: vec![],
        action: BulkAction::Change(change),
        by: None,
        next: None,
    };
    assert!(matches!(
        fixture.act(Action::Bulk(Box::new(bulk))),
        Ok(CommandReply::BulkApplied { count: 0, .. })
    ));
    fixture.change(JobChange { queue: "other".parse().ok(), ..JobChange::default() }).unwrap();
    assert_eq!(fixture.state_of("a"), JobState::Scheduled);
    fixture.run_all([signal("w", "1")]);
    assert_eq!(fixture.claim().queue.as_str(), "other");
}

#[test]
fn waits_push_no_error_out_of_the_history_and_repeat_without_it() {
    let mut fixture = Fixture::resuming(|_, job, _| job.max_attempts = Some(100));
    for _ in 1..ATTEMPTS_KEPT {
        let grant = fixture.claim();
        fixture.fail(&grant, Retry::After(0)).unwrap();
    }
    let waits = ["u", "v", "w"].map(|name| {
        let call = wait(&fixture.claim(), name, 9);
        fixture.run_all([call.clone(), signal(name, "1")]);
        call
    });
    let failures = fixture
        .view()
        .attempts
        .iter()
        .filter(|attempt| attempt.end == Some(AttemptEnd::Failed))
        .count();
    assert_eq!(failures, ATTEMPTS_KEPT - 1);
    for call in waits {
        assert_eq!(fixture.run(call), Ok(waited(Duplicate, Waiting)));
    }
}

#[test]
fn in_a_shortage_a_job_takes_one_unread_signal_and_the_awaited_one() {
    let (mut fixture, grant) = Fixture::claimed();
    fixture.run_all([Command::SetShortage(true), signal("u", "1")]);
    assert_eq!(fixture.refusal(signal("v", "1")), SavedRefusal::Shortage);
    fixture.run_all([signal("u", "1"), wait(&grant, "u", 9), signal("v", "1")]);
    fixture.run_all([wait(&grant, "w", 9), signal("w", "1")]);
    assert_eq!(fixture.state_of("a"), JobState::Pending);
}
