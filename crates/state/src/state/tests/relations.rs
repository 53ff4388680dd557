//! Dependencies and groups.

use super::*;

fn view_of(fixture: &Fixture, id: &str) -> crate::JobView {
    match fixture.state.job(&id_of(id)) {
        Some(JobOrTombstone::Job(view)) => *view,
        other => panic!("{id} is {other:?}"),
    }
}

#[test]
fn blocked_job_is_ready_once_its_last_dependency_is_completed() {
    let mut fixture = Fixture::new();
    let jobs = vec![after("3", &["1", "2"]), job("1"), job("2")];
    fixture.run(Command::Add(Add { jobs })).unwrap();
    for expected in [JobState::Blocked, JobState::Pending] {
        let grant = fixture.claim();
        fixture.complete(&grant).unwrap();
        assert_eq!(fixture.state_of("3"), expected);
    }
}

#[test]
fn dependency_that_does_not_complete_fails_the_job_unless_it_runs_anyway() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    fixture.add(after("2", &["1"])).unwrap();
    let on_dependency_failure = OnDependencyFailure::Run;
    fixture.add(NewJob { on_dependency_failure, ..after("3", &["1"]) }).unwrap();
    fixture.run(Command::Cancel(Cancel { job: id_of("1") })).unwrap();
    fixture.add(after("4", &["1"])).unwrap();
    let failed = view_of(&fixture, "2");
    assert_eq!(failed.state, JobState::Failed);
    assert_eq!(failed.error.as_deref(), Some("its dependency 1 is cancelled"));
    assert_eq!(fixture.state_of("3"), JobState::Pending);
    assert_eq!(fixture.state_of("4"), JobState::Failed, "a dependency may have ended before");
}

#[test]
fn cascade_beyond_the_step_limit_continues_in_later_entries() {
    let mut fixture = Fixture::with_limits(Limits { steps_max: 1, ..Limits::default() });
    fixture.add(job("0")).unwrap();
    for number in 1..=3 {
        let before = (number - 1).to_string();
        fixture.add(after(&number.to_string(), &[&before])).unwrap();
    }
    fixture.run(Command::Cancel(Cancel { job: id_of("0") })).unwrap();
    for number in 1..=3 {
        assert_eq!(fixture.state_of(&number.to_string()), JobState::Failed);
        assert_eq!(fixture.state.deadlines().is_behind, number < 3);
        fixture.pass(0);
    }
}

#[test]
fn dependency_cycles_and_unknown_dependencies_are_rejected() {
    let mut fixture = Fixture::new();
    let circle = vec![after("1", &["3"]), after("2", &["1"]), after("3", &["2"])];
    let rejected = fixture.run(Command::Add(Add { jobs: circle }));
    assert_eq!(rejected, Err(Rejection::DependencyCycle { index: 0, job: id_of("1") }));
    let itself = fixture.add(after("1", &["1"]));
    assert_eq!(itself, Err(Rejection::DependencyCycle { index: 0, job: id_of("1") }));
    assert!(matches!(fixture.add(after("1", &["9"])), Err(Rejection::Invalid { .. })));
    assert_eq!(fixture.rev(), 0);
}

#[test]
fn blocked_job_that_is_delayed_waits_for_both() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    fixture.add(NewJob { delay: Delay::For(500), ..after("2", &["1"]) }).unwrap();
    let grant = fixture.claim();
    fixture.complete(&grant).unwrap();
    assert_eq!(fixture.state_of("2"), JobState::Scheduled);
    fixture.pass(500);
    assert_eq!(fixture.state_of("2"), JobState::Pending);
}

fn grouped(id: &str, group: &str, priority: u8) -> NewJob {
    let group = Some(crate::GroupName::parse(group).unwrap());
    NewJob { priority, group, ..job(id) }
}

#[test]
fn group_runs_one_job_at_a_time_in_add_order_without_blocking_others() {
    let mut fixture = Fixture::new();
    for (id, group, priority) in [("1", "g", 10), ("2", "g", 100), ("3", "h", 5)] {
        fixture.add(grouped(id, group, priority)).unwrap();
    }
    assert_eq!(fixture.claim_ids(|_| ()), ["1", "3"], "the head's priority counts");
    assert_eq!(fixture.claim_ids(|_| ()), [""; 0]);
}

#[test]
fn list_in_which_a_group_would_wait_for_itself_is_rejected() {
    let tied = |id: &str, group: &str, dependencies: &[&str]| NewJob {
        depends_on: after(id, dependencies).depends_on,
        ..grouped(id, group, 50)
    };
    let behind_its_head = vec![tied("1", "g", &["2"]), tied("2", "g", &[])];
    let crossed = vec![
        tied("1", "g", &["4"]),
        tied("2", "h", &["3"]),
        tied("3", "g", &[]),
        tied("4", "h", &[]),
    ];
    let mut fixture = Fixture::new();
    for jobs in [behind_its_head.clone(), crossed] {
        let rejected = fixture.run(Command::Add(Add { jobs }));
        assert_eq!(rejected, Err(Rejection::DependencyCycle { index: 0, job: id_of("1") }));
    }
    // The rejection names job 1, which has a `depends_on`, although the search finds job 2 again first.
    let jobs = [vec![after("0", &["2"])], behind_its_head.clone()].concat();
    let rejected = fixture.run(Command::Add(Add { jobs }));
    assert_eq!(rejected, Err(Rejection::DependencyCycle { index: 1, job: id_of("1") }));

    let jobs = behind_its_head.into_iter().rev().collect();
    fixture.run(Command::Add(Add { jobs })).unwrap();
    for id in ["2", "1"] {
        let grant = fixture.claim();
        assert_eq!(grant.job, id_of(id));
        fixture.complete(&grant).unwrap();
    }
}

#[test]
fn follow_ups_in_which_a_group_would_wait_for_itself_are_rejected() {
    let mut fixture = Fixture::new();
    fixture.add(grouped("0", "g", 50)).unwrap();
    let lease = held(&fixture.claim());
    let head = NewJob { depends_on: vec![id_of("2")], ..grouped("1", "g", 50) };
    let follow_ups = vec![head, grouped("2", "g", 50)];
    let rejected = fixture.run(Command::Complete(Complete { lease, result: None, follow_ups }));
    assert_eq!(rejected, Err(Rejection::DependencyCycle { index: 0, job: id_of("1") }));
}

#[test]
fn head_that_backs_off_holds_its_group_and_a_finished_one_frees_it() {
    let mut fixture = Fixture::new();
    for id in ["1", "2"] {
        fixture.add(grouped(id, "g", 50)).unwrap();
    }
    let first = fixture.claim();
    fixture.fail(&first, Retry::Backoff).unwrap();
    assert_eq!(fixture.claim_ids(|_| ()), [""; 0]);
    let freed = fixture.state.apply(Entry {
        stamp: fixture.stamp,
        commands: vec![Command::Cancel(Cancel { job: id_of("1") })],
    });
    assert!(
        matches!(&freed.changes[..], [Change::Ended { .. }, Change::Ready { .. }]),
        "claims that wait for a job are notified: {:?}",
        freed.changes
    );
    assert_eq!(fixture.claim().job, id_of("2"));
}
