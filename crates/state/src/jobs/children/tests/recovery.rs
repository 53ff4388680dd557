//! The rules of log version 9: how a parent or its children are retried after a failure.

use super::*;

/// A state in which `a` waits for the set `c`, whose first child has completed.
fn partly_done(version: Version) -> Fixture {
    let mut bench = waiting(3);
    bench.run(Command::Switch(version)).unwrap();
    bench.succeed("1");
    bench
}

fn only(names: &[&str]) -> Action {
    let names = names.iter().map(|name| name.parse().unwrap()).collect();
    Action::RetryOnly { job: id_of("a"), names, dependencies: Dependencies::Await }
}

fn error(grant: &Grant, name: &str) -> Command {
    let (name, kind) = (name.parse().unwrap(), "Down".into());
    let failure = StepFailure { name, kind, attempt: 1, is_final: true, retry_in_ms: None };
    let target = SaveTarget::StepError(failure);
    Command::Save(Box::new(Save { holding: held(grant), target, value: "no".into() }))
}

#[test]
fn retry_only_keeps_all_other_outcomes() {
    let mut bench = partly_done(Version::NINTH);
    bench.fail_child();
    bench.succeed("2");
    let grant = bench.claim_in("default");
    let forget =
        Command::MarkAttempt(held(&grant), AttemptMark::Forget(vec!["y".parse().unwrap()]));
    bench.run_all([step(&grant, "first", "1"), wait(&grant, "c", 1), error(&grant, "x")]);
    bench.run_all([step(&grant, "alert", "1"), error(&grant, "y"), forget]);
    bench.fail(&grant, Retry::Never).unwrap();
    for names in [&["typo"][..], &["c", "alert"]] {
        assert!(matches!(bench.act(only(names)), Err(Rejection::Invalid { .. })), "{names:?}");
    }
    let failed = State::restore(bench.state.freeze().records().map(Ok::<_, Infallible>)).unwrap();
    bench.act(only(&["x", "c"])).unwrap();
    assert_eq!(bench.states(["a", "c0", "c1", "c2"]), [Pending, Completed, Pending, Completed]);
    let names =
        |all: Vec<(_, &StepName)>| all.iter().map(|it| it.1.to_string()).collect::<Vec<_>>();
    assert_eq!(names(bench.saved().order()), ["first", "alert", "y"]);

    bench.state = failed;
    bench.act(only(&["x"])).unwrap();
    let grant = bench.claim_in("default");
    bench.run_all([step(&grant, "x", "1")]);
    assert_eq!(names(bench.saved().optional()), ["alert", "y"]);
    let restored = State::restore(bench.state.freeze().records().map(Ok::<_, Infallible>));
    assert_eq!(restored.unwrap(), bench.state);
}

#[test]
fn deadline_cancels_children_before_the_parent_runs() {
    for (version, state) in [(Version::EIGHTH, Pending), (Version::NINTH, Cancelled)] {
        let mut bench = partly_done(version);
        bench.catch_up(100 * HOUR_MS);
        assert_eq!(bench.states(["a", "c1", "c2"]), [Pending, state, state]);
    }
}

#[test]
fn cancelled_children_stay_as_long_as_their_parent() {
    let mut bench = partly_done(Version::NINTH);
    bench.catch_up(100 * HOUR_MS);
    bench.read_and_fail(&["c"]);
    for _ in 0..3 {
        bench.catch_up(HOUR_MS);
    }
    bench.retry("a").unwrap();
    assert_eq!(bench.states(["c1", "c2"]), [Pending; 2]);
    bench.run_all([cancel()]);
    bench.catch_up(HOUR_MS);
    assert_eq!(bench.state.totals().total, 0);
}

#[test]
fn shortage_evicts_cancelled_children_last() {
    let mut bench = partly_done(Version::NINTH);
    bench.catch_up(100 * HOUR_MS);
    for (is_short, jobs) in [(false, 3), (true, 1)] {
        bench.pass(62_000);
        let room = EvictFinishedJobs { most: 9, with_results: false };
        bench.run_all([Command::SetShortage(is_short), Command::MakeRoom(room)]);
        assert_eq!(bench.state.totals().total, jobs);
    }
}

#[test]
fn child_can_be_retried_if_its_parent_would_retry_it() {
    let mut bench = partly_done(Version::NINTH);
    bench.fail_child();
    bench.succeed("2");
    bench.read_and_fail(&["c"]);
    bench.retry("c1").unwrap();
    bench.succeed("3");
    assert_eq!(bench.state_of("a"), Failed);
    bench.retry("a").unwrap();
    let grant = bench.claim_in("default");
    assert_eq!((bench.waited(&grant, "c"), bench.tally()), (WaitStatus::Signalled, [0, 3, 0]));
}

#[test]
fn grandchild_cannot_be_retried_after_a_compensation_above() {
    let mut bench = waiting(1);
    bench.run(Command::Switch(Version::NINTH)).unwrap();
    let child = bench.claim_in("kids");
    bench.gather(&child, "g", 1);
    bench.fail_child();
    let child = bench.claim_in("kids");
    bench.waited(&child, "g");
    let unhandled = AttemptMark::Forget(vec!["g".parse().unwrap()]);
    bench.run_all([Command::MarkAttempt(held(&child), unhandled)]);
    bench.fail(&child, Retry::Never).unwrap();
    bench.read_and_fail(&[]);
    assert_eq!(reason(bench.retry("g0")), SavedRefusal::ChildRead);
}

#[test]
fn row_notes_a_result_that_was_stored_as_text() {
    for (attempt, result, is_text) in
        [(1, "\"{7}\"", true), (2, "\"{7}\"", false), (1, "{}", false)]
    {
        let mut bench = partly_done(Version::NINTH);
        let holding = held(&bench.claim_in("kids"));
        let note = format!(r#"{{"quorate.result": {{"attempt": {attempt}, "change": ""}}}}"#);
        let beat =
            HeartbeatItem { holding: holding.clone(), lease_ms: None, progress: Some(note.into()) };
        bench.run_all([
            Command::Heartbeat(Heartbeat { worker: None, items: vec![beat] }),
            Command::Complete(Complete { holding, result: Some(result.into()), then: Vec::new() }),
        ]);
        assert_eq!(bench.rows()[1].is_text, is_text);
    }
}

#[test]
fn evictor_leaves_kept_children_alone_for_a_minute() {
    let mut bench = partly_done(Version::NINTH);
    bench.catch_up(100 * HOUR_MS);
    bench.read_and_fail(&["c"]);
    let mut evict_after = |ms| {
        bench.catch_up(ms);
        bench.state.evict_finished(EvictFinishedJobs { most: 100, with_results: false })
    };
    assert_ne!(evict_after(2_000), CommandReply::RoomMade(0));
    assert_eq!(evict_after(2_000), CommandReply::RoomMade(0));
    assert_eq!(evict_after(60_000), CommandReply::RoomMade(2));
}
