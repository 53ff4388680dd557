//! Waits, sleeps and signals, alone and with other features.

use crate::{
    CallEffect::{Duplicate, First},
    WaitStatus::{Signalled, TimedOut, Waiting},
    state::tests::{Fixture, grant_in, held, id_of, job, resuming::*},
    *,
};

fn waited(once: CallEffect, status: WaitStatus) -> CommandReply {
    CommandReply::Waited { once, status }
}

/// Checks that the job gets this state after exactly this time.
#[track_caller]
fn assert_becomes(bench: &mut Fixture, state: JobState, ms: u64) {
    bench.pass(ms - 1);
    assert_ne!(bench.state_of("a"), state);
    bench.pass(1);
    assert_eq!(bench.state_of("a"), state);
}

fn keyed(id: &str) -> NewJob {
    NewJob { tags: [(UNIQUE_TAG.into(), "k".into())].into(), ..job(id) }
}

fn replace(id: &str) -> Command {
    let add = AddWithConditions { jobs: vec![keyed(id)], conditions: vec![], private: [].into() };
    Command::AddUnique(Box::new(AddUnique { add, modes: vec![Some(OnDuplicate::Replace)] }))
}

#[test]
fn a_wait_releases_the_job_until_its_own_signal() {
    let (mut bench, grant) = Fixture::claimed();
    assert_eq!(bench.run(wait(&grant, "w", 500)), Ok(waited(First, Waiting)));
    bench.run_all([signal("other", "1")]);
    let view = bench.view();
    assert_eq!(
        (view.state, view.attempts[0].end),
        (JobState::Scheduled, Some(AttemptEnd::Released))
    );
    assert_eq!(bench.run(signal("w", "2")), Ok(CommandReply::Signalled(First)));
    let grant = bench.claim();
    assert_eq!(grant.attempt, 1);
    bench.pass(500);
    assert_eq!(bench.run(wait(&grant, "w", 500)), Ok(waited(First, Signalled)));
    let saved = bench.saved();
    let waits: Vec<_> = saved.waits().map(|it| (it.value, it.is_read)).collect();
    assert_eq!(waits, [(Some("2"), true), (Some("1"), false)]);
}

#[test]
fn an_early_signal_is_kept_apart_from_a_step_of_its_name() {
    let (mut bench, grant) = Fixture::claimed();
    bench.run_all([signal("w", "1"), step(&grant, "w", "2")]);
    assert_eq!(bench.run(wait(&grant, "w", 0)), Ok(waited(First, Signalled)));
    assert_eq!(bench.run(wait(&grant, "w", 0)), Ok(waited(Duplicate, Signalled)));
    assert_eq!(bench.values(), ["w=2", "w=1"]);
    bench.complete(&grant).unwrap();
}

#[test]
fn the_first_wait_fixes_the_deadline() {
    let (mut bench, grant) = Fixture::claimed();
    bench.run_all([wait(&grant, "w", 500), cancel()]);
    bench.pass(200);
    bench.act(Action::RetryJob(id_of("a"))).unwrap();
    let grant = bench.claim();
    bench.run_all([wait(&grant, "w", 9000)]);
    assert_becomes(&mut bench, JobState::Pending, 300);
}

#[test]
fn a_timeout_stays_until_a_retry_forgets_it() {
    let (mut bench, grant) = Fixture::claimed();
    bench.run_all([wait(&grant, "w", 500)]);
    bench.pass(500);
    assert_eq!(bench.refusal(signal("w", "1")), SavedRefusal::TimedOut);
    bench.run_all([cancel()]);
    bench.act(Action::RetryJob(id_of("a"))).unwrap();
    let grant = bench.claim();
    assert_eq!(bench.run(wait(&grant, "w", 500)), Ok(waited(First, TimedOut)));
    bench.fail(&grant, Retry::Never).unwrap();
    bench.retry_from(Some("w")).unwrap();
    let grant = bench.claim();
    assert_eq!(bench.run(wait(&grant, "w", 500)), Ok(waited(First, Waiting)));
}

#[test]
fn repeats_get_their_first_reply_after_a_completion_or_a_move_out_of_reach() {
    for completes in [false, true] {
        let mut bench = Fixture::resuming(|queue, _, _| {
            queue.retries.dead_letters_to = Patch::Set("dead".parse().unwrap());
        });
        let calls =
            [wait(&bench.claim(), "w", 500), signal("w", "1")].map(|it| within(NAME_DEFAULT, it));
        let replies = [Ok(waited(Duplicate, Waiting)), Ok(CommandReply::Signalled(Duplicate))];
        bench.run_all(calls.clone());
        let grant = bench.claim();
        assert_eq!(calls.clone().map(|call| bench.run(call)), replies);
        if completes { bench.complete(&grant) } else { bench.fail(&grant, Retry::Never) }.unwrap();
        assert_eq!(calls.map(|call| bench.run(call)), replies);
        assert_eq!(bench.refusal(signal("w", "2")), SavedRefusal::OtherValue);
        assert!(bench.run(within(NAME_DEFAULT, signal("new", "1"))).is_err());
    }
}

#[test]
fn of_the_finished_jobs_only_a_failed_one_takes_a_signal() {
    let (mut bench, grant) = Fixture::claimed();
    bench.fail(&grant, Retry::Never).unwrap();
    bench.run_all([signal("w", "1")]);
    assert_eq!(bench.state_of("a"), JobState::Failed);
    bench.act(Action::RetryJob(id_of("a"))).unwrap();
    bench.run_all([cancel()]);
    for ms in [0, Limits::default().retention_ms] {
        bench.pass(ms);
        assert!(matches!(bench.run(signal("v", "1")), Err(Rejection::WrongState { .. })));
    }
}

#[test]
fn a_signal_doesnt_keep_the_dead_letter_of_a_deleted_queue() {
    let (mut bench, grant) = Fixture::claimed();
    bench.fail(&grant, Retry::Never).unwrap();
    bench.pass(Limits::default().retention_ms);
    let delete = Operation {
        request_id: "delete".parse().unwrap(),
        action: Action::DeleteQueue(grant.queue),
    };
    let commands = vec![Command::Operate(delete), signal("w", "1")];
    let applied = bench.state.apply(Entry { stamp: bench.stamp, commands });
    assert!(applied.outcomes.iter().all(|it| it.result.is_ok()));
    assert_eq!(bench.pass(0).departed.0.len(), 1);
}

#[test]
fn why_names_the_signal_or_the_sleep() {
    for (timeout_ms, is_sleep) in [(500, true), (u64::MAX, false)] {
        let (mut bench, grant) = Fixture::claimed();
        let name: StepName = "w".parse().unwrap();
        bench.run_all([Command::Wait(Box::new(Wait {
            holding: held(&grant),
            name: name.clone(),
            timeout_ms,
            keeps_lease: false,
            is_sleep,
        }))]);
        let until = is_sleep.then_some(bench.stamp.wall.after(500));
        assert_eq!(
            bench.state.why(&grant.job).unwrap().obstacles,
            [WaitReason::Signal { name, until, is_sleep, topics: vec![] }]
        );
        bench.run_all([signal("w", "1")]);
        assert_eq!(bench.state_of("a"), JobState::Pending);
    }
}

#[test]
fn the_age_restarts_at_the_signal_or_the_timeout() {
    for is_signalled in [false, true] {
        let mut bench =
            Fixture::resuming(|queue, _, _| queue.retries.max_age_ms = Patch::Set(1000));
        let grant = bench.claim();
        bench.pass(2000);
        bench.run_all([wait(&grant, "w", if is_signalled { u64::MAX } else { 5000 })]);
        bench.pass(5000);
        bench.run_all(is_signalled.then(|| signal("w", "1")));
        assert_becomes(&mut bench, JobState::Expired, 1000);
    }
}

#[test]
fn a_waiting_job_blocks_its_group_but_frees_its_slot_and_capacity() {
    let mut bench = Fixture::resuming(|queue, job, with| {
        (queue.set.max_leased, job.group) = (Patch::Set(1), "g".parse().ok());
        with.needs = [("cpu".into(), Need::Amount(1))].into();
    });
    bench.add(NewJob { group: "g".parse().ok(), ..job("behind") }).unwrap();
    bench.add(job("free")).unwrap();
    let with = ClaimWithCapacity {
        claim: bench.fresh_claim(),
        capacity: [("cpu".into(), Resource::Amount(1))].into(),
    };
    let Ok(CommandReply::Claimed(jobs)) = bench.run(Command::ClaimWith(Box::new(with))) else {
        panic!("it is a claim")
    };
    let changes = bench.apply(wait(grant_in(&jobs[0]), "w", 500)).changes;
    assert!(changes.iter().any(|it| matches!(it, Change::Freed { .. })));
    assert_eq!(bench.claim_ids(|_| ()), ["free"]);
}

#[test]
fn a_schedule_skips_its_run_while_the_last_job_waits() {
    let (mut bench, _) = Fixture::claimed();
    let set = SetSchedule {
        schedule: "s".parse().unwrap(),
        times: Recurrence::Every(1),
        job: job("s"),
        conditions: Conditions::default(),
        missed: MissedRunPolicy::Last,
        overlap: OverlapPolicy::Skip,
        is_paused: None,
        next: Some(WallMs(1)),
    };
    bench.act(Action::SetSchedule(Box::new(set))).unwrap();
    let fire = |at, id| {
        Command::Fire(Box::new(FireSchedule {
            schedule: "s".parse().unwrap(),
            from: WallMs(at),
            times: vec![(WallMs(at), id_of(id))],
            missed: 0,
            next: Some(WallMs(at + 1)),
        }))
    };
    bench.run_all([fire(1, "first")]);
    let grant = bench.claim();
    bench.run_all([wait(&grant, "w", 500), fire(2, "skipped")]);
    bench.run_all([Command::Cancel(Cancel { job: grant.job }), fire(3, "third")]);
    assert_eq!(bench.claim_ids(|_| ()), ["third"]);
}

#[test]
fn rates_pauses_and_run_max_apply_to_each_resumption() {
    for (rate, pause_ms) in [(1, None), (9, Some(1000))] {
        let mut bench = Fixture::resuming(|queue, _, with| {
            queue.set.rate_per_second = Patch::Set(rate);
            (with.run_max_ms, with.share) = (Some(500), "s".parse().ok());
        });
        let grant = bench.claim();
        bench.run_all(
            pause_ms.map(|ms| Command::PauseShare(PauseShare { holding: held(&grant), ms })),
        );
        bench.run_all([wait(&grant, "w", 9000), signal("w", "1")]);
        assert_eq!(bench.claim_ids(|_| ()).len(), 0);
        bench.pass(1000);
        bench.claim();
        assert_becomes(&mut bench, JobState::Pending, 500);
    }
}

#[test]
fn a_signal_ends_no_backoff() {
    let (mut bench, grant) = Fixture::claimed();
    bench.run_all([wait(&grant, "w", 9000), cancel()]);
    bench.act(Action::RetryJob(id_of("a"))).unwrap();
    let grant = bench.claim();
    bench.fail(&grant, Retry::After(500)).unwrap();
    bench.run_all([signal("w", "1")]);
    assert_becomes(&mut bench, JobState::Pending, 500);
}

#[test]
fn replace_neither_changes_nor_supersedes_a_job_with_a_value_wait_or_signal() {
    let calls: [fn(&Grant) -> Command; 3] =
        [|it| step(it, "s", "1"), |it| wait(it, "w", 9), |_| signal("w", "1")];
    for call in calls {
        for replaces_first in [false, true] {
            let mut bench = Fixture::resuming(|_, job, _| *job = keyed("a"));
            let grant = bench.claim();
            bench.run_all(replaces_first.then(|| replace("b")));
            bench.run_all([call(&grant)]);
            bench.release(&grant).unwrap();
            bench.run_all([replace("b")]);
            bench.pass(9);
            assert_eq!(bench.claim_ids(|_| ()), ["a", "b"]);
            bench.run_all([cancel()]);
            assert_eq!(bench.view().error, None, "a user has cancelled it");
        }
    }
}

#[test]
fn a_waiting_job_can_move_but_has_no_delay_to_change() {
    let (mut bench, grant) = Fixture::claimed();
    bench.run_all([wait(&grant, "w", 500)]);
    let change = JobChange { delay: Some(Delay::None), ..JobChange::default() };
    assert!(matches!(
        bench.change(change.clone()),
        Err(Rejection::Saved { reason: SavedRefusal::IsWaiting, .. })
    ));
    let bulk = BulkCommand {
        asked: "all".into(),
        jobs: vec![bench.view().number],
        states: vec![],
        action: BulkAction::Change(change),
        by: None,
        next: None,
    };
    assert!(matches!(
        bench.act(Action::OnJobs(Box::new(bulk))),
        Ok(CommandReply::OnJobs { count: 0, .. })
    ));
    bench.change(JobChange { queue: "other".parse().ok(), ..JobChange::default() }).unwrap();
    assert_eq!(bench.state_of("a"), JobState::Scheduled);
    bench.run_all([signal("w", "1")]);
    assert_eq!(bench.claim().queue.as_str(), "other");
}

#[test]
fn waits_push_no_error_out_of_the_history_and_repeat_without_it() {
    let mut bench = Fixture::resuming(|_, job, _| job.max_attempts = Some(100));
    for _ in 1..ATTEMPTS_KEPT {
        let grant = bench.claim();
        bench.fail(&grant, Retry::After(0)).unwrap();
    }
    let waits = ["u", "v", "w"].map(|name| {
        let call = wait(&bench.claim(), name, 9);
        bench.run_all([call.clone(), signal(name, "1")]);
        call
    });
    let failures =
        bench.view().attempts.iter().filter(|it| it.end == Some(AttemptEnd::Failed)).count();
    assert_eq!(failures, ATTEMPTS_KEPT - 1);
    for call in waits {
        assert_eq!(bench.run(call), Ok(waited(Duplicate, Waiting)));
    }
}

#[test]
fn in_a_shortage_a_job_takes_one_unread_signal_and_the_awaited_one() {
    let (mut bench, grant) = Fixture::claimed();
    bench.run_all([Command::SetShortage(true), signal("u", "1")]);
    assert_eq!(bench.refusal(signal("v", "1")), SavedRefusal::Shortage);
    bench.run_all([signal("u", "1"), wait(&grant, "u", 9), signal("v", "1")]);
    bench.run_all([wait(&grant, "w", 9), signal("w", "1")]);
    assert_eq!(bench.state_of("a"), JobState::Pending);
}
