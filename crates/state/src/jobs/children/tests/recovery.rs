//! The rules of log version 9: how a parent or its children are retried after a failure.

use super::*;

/// A state in which `a` waits for the set `c`, whose first child has completed.
fn partly_done(version: Version) -> Fixture {
    let mut fixture = waiting(3);
    fixture.run(Command::SwitchVersion(version)).unwrap();
    fixture.succeed("1");
    fixture
}

fn only(names: &[&str]) -> Action {
    let names = names.iter().map(|name| name.parse().unwrap()).collect();
    Action::RetryOnly { job: id_of("a"), names, dependencies: Dependencies::Await }
}

fn error(grant: &Grant, name: &str) -> Command {
    let (name, kind) = (name.parse().unwrap(), "Down".into());
    let failure = StepFailure { name, kind, attempt: 1, is_final: true, retry_in_ms: None };
    let target = SaveTarget::StepError(failure);
    Command::Save(Box::new(Save { lease: held(grant), target, value: "no".into() }))
}

#[test]
fn retry_only_keeps_all_other_outcomes() {
    let mut fixture = partly_done(Version::NINTH);
    fixture.fail_child();
    fixture.succeed("2");
    let grant = fixture.claim_in("default");
    let forget =
        Command::MarkAttempt(held(&grant), AttemptMark::Forget(vec!["y".parse().unwrap()]));
    fixture.run_all([step(&grant, "first", "1"), wait(&grant, "c", 1), error(&grant, "x")]);
    fixture.run_all([step(&grant, "alert", "1"), error(&grant, "y"), forget]);
    fixture.fail(&grant, Retry::Never).unwrap();
    for names in [&["typo"][..], &["c", "alert"]] {
        assert!(matches!(fixture.act(only(names)), Err(Rejection::Invalid { .. })), "{names:?}");
    }
    let failed = State::restore(fixture.state.freeze().records().map(Ok::<_, Infallible>)).unwrap();
    fixture.act(only(&["x", "c"])).unwrap();
    assert_eq!(fixture.states(["a", "c0", "c1", "c2"]), [Pending, Completed, Pending, Completed]);
    let names =
        |all: Vec<(_, &StepName)>| all.iter().map(|entry| entry.1.to_string()).collect::<Vec<_>>();
    assert_eq!(names(fixture.saved().order()), ["first", "alert", "y"]);

    fixture.state = failed;
    fixture.act(only(&["x"])).unwrap();
    let grant = fixture.claim_in("default");
    fixture.run_all([step(&grant, "x", "1")]);
    assert_eq!(names(fixture.saved().optional()), ["alert", "y"]);
    let restored = State::restore(fixture.state.freeze().records().map(Ok::<_, Infallible>));
    assert_eq!(restored.unwrap(), fixture.state);
}

#[test]
fn deadline_cancels_children_before_the_parent_runs() {
    for (version, state) in [(Version::EIGHTH, Pending), (Version::NINTH, Cancelled)] {
        let mut fixture = partly_done(version);
        fixture.catch_up(100 * HOUR_MS);
        assert_eq!(fixture.states(["a", "c1", "c2"]), [Pending, state, state]);
    }
}

#[test]
fn cancelled_children_stay_as_long_as_their_parent() {
    let mut fixture = partly_done(Version::NINTH);
    fixture.catch_up(100 * HOUR_MS);
    fixture.read_and_fail(&["c"]);
    for _ in 0..3 {
        fixture.catch_up(HOUR_MS);
    }
    fixture.retry("a").unwrap();
    assert_eq!(fixture.states(["c1", "c2"]), [Pending; 2]);
    fixture.run_all([cancel()]);
    fixture.catch_up(HOUR_MS);
    assert_eq!(fixture.state.totals().total, 0);
}

#[test]
fn shortage_evicts_cancelled_children_last() {
    let mut fixture = partly_done(Version::NINTH);
    fixture.catch_up(100 * HOUR_MS);
    for (is_short, jobs) in [(false, 3), (true, 1)] {
        fixture.pass(62_000);
        let eviction = EvictFinishedJobs { max_jobs: 9, with_results: false };
        fixture.run_all([Command::SetShortage(is_short), Command::EvictFinishedJobs(eviction)]);
        assert_eq!(fixture.state.totals().total, jobs);
    }
}

#[test]
fn child_can_be_retried_if_its_parent_would_retry_it() {
    let mut fixture = partly_done(Version::NINTH);
    fixture.fail_child();
    fixture.succeed("2");
    fixture.read_and_fail(&["c"]);
    fixture.retry("c1").unwrap();
    fixture.succeed("3");
    assert_eq!(fixture.state_of("a"), Failed);
    fixture.retry("a").unwrap();
    let grant = fixture.claim_in("default");
    assert_eq!((fixture.waited(&grant, "c"), fixture.tally()), (WaitStatus::Signalled, [0, 3, 0]));
}

#[test]
fn grandchild_cannot_be_retried_after_a_compensation_above() {
    let mut fixture = waiting(1);
    fixture.run(Command::SwitchVersion(Version::NINTH)).unwrap();
    let child = fixture.claim_in("kids");
    fixture.gather(&child, "g", 1);
    fixture.fail_child();
    let child = fixture.claim_in("kids");
    fixture.waited(&child, "g");
    let unhandled = AttemptMark::Forget(vec!["g".parse().unwrap()]);
    fixture.run_all([Command::MarkAttempt(held(&child), unhandled)]);
    fixture.fail(&child, Retry::Never).unwrap();
    fixture.read_and_fail(&[]);
    assert_eq!(reason(fixture.retry("g0")), SavedRefusal::ChildRead);
}

#[test]
fn row_notes_a_result_that_was_stored_as_text() {
    for (attempt, result, is_text) in
        [(1, "\"{7}\"", true), (2, "\"{7}\"", false), (1, "{}", false)]
    {
        let mut fixture = partly_done(Version::NINTH);
        let lease = held(&fixture.claim_in("kids"));
        let note = format!(r#"{{"quorate.result": {{"attempt": {attempt}, "change": ""}}}}"#);
        let item =
            HeartbeatItem { lease: lease.clone(), lease_ms: None, progress: Some(note.into()) };
        fixture.run_all([
            Command::Heartbeat(Heartbeat { worker: None, items: vec![item] }),
            Command::Complete(Complete {
                lease,
                result: Some(result.into()),
                follow_ups: Vec::new(),
            }),
        ]);
        assert_eq!(fixture.rows()[1].is_text, is_text);
    }
}

#[test]
fn evictor_leaves_kept_children_alone_for_a_minute() {
    let mut fixture = partly_done(Version::NINTH);
    fixture.catch_up(100 * HOUR_MS);
    fixture.read_and_fail(&["c"]);
    let mut evict_after = |ms| {
        fixture.catch_up(ms);
        fixture.state.evict_finished(EvictFinishedJobs { max_jobs: 100, with_results: false })
    };
    assert_ne!(evict_after(2_000), CommandReply::Evicted(0));
    assert_eq!(evict_after(2_000), CommandReply::Evicted(0));
    assert_eq!(evict_after(60_000), CommandReply::Evicted(2));
}
