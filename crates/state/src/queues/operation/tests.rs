//! Which operations the state remembers, for how long, and how many.

use super::*;
use crate::{
    CallEffect, Entry, JobState, Limits, RetryJobs,
    state::tests::{Fixture, id_of, job},
};
use crate::{QueueName, WorkerId};

fn drain(worker: &str, is_draining: bool) -> Action {
    Action::DrainWorker { worker: WorkerId::parse(worker).unwrap(), is_draining }
}

fn retry(limit: u32) -> Action {
    let queue = QueueName::parse("default").unwrap();
    Action::RetryJobs(RetryJobs { queue, state: JobState::Completed, limit })
}

/// A bench with this many completed jobs.
fn bench_with_completed(jobs: u32, limits: Limits) -> Fixture {
    let mut fixture = Fixture::with_limits(limits);
    for number in 0..jobs {
        fixture.add(job(&number.to_string())).unwrap();
        let grant = fixture.claim();
        fixture.complete(&grant).unwrap();
    }
    fixture
}

#[test]
fn repeated_operation_gets_the_same_answer_and_changes_nothing() {
    let mut fixture = bench_with_completed(1, Limits::default());
    let first = fixture.operate("r1", Action::RetryJob(id_of("0")));
    let jobs = vec![id_of("0")];
    assert_eq!(first, Ok(CommandReply::Retried { effect: CallEffect::First, jobs: jobs.clone() }));
    fixture.claim();
    let rev = fixture.rev();
    let again = fixture.operate("r1", Action::RetryJob(id_of("0")));
    assert_eq!(again, Ok(CommandReply::Retried { effect: CallEffect::Duplicate, jobs }));
    assert_eq!((fixture.rev(), fixture.state_of("0")), (rev, JobState::Claimed));
}

#[test]
fn repeat_shows_the_current_revision() {
    let mut fixture = Fixture::new();
    fixture.operate("r1", drain("w1", true)).unwrap();
    fixture.add(job("1")).unwrap();
    let request_id = RequestId::parse("r1").unwrap();
    let operation = Operation { request_id, action: drain("w1", true) };
    let commands = vec![crate::Command::Operate(operation)];
    let applied = fixture.state.apply(Entry { stamp: fixture.stamp, commands });
    assert_eq!(applied.outcomes[0].rev.0, fixture.rev());
}

#[test]
fn different_action_with_a_known_request_id_is_a_conflict() {
    let mut fixture = Fixture::new();
    fixture.operate("r1", drain("w1", true)).unwrap();
    assert_eq!(fixture.operate("r1", drain("w1", false)), Err(Rejection::RequestIdConflict));
    assert_eq!(fixture.operate("r1", retry(1)), Err(Rejection::RequestIdConflict));
}

#[test]
fn rejected_operation_is_not_remembered() {
    let mut fixture = Fixture::new();
    let refused = fixture.operate("r1", Action::RetryJob(id_of("0")));
    assert_eq!(refused, Err(Rejection::JobNotFound { job: id_of("0") }));
    assert_eq!(
        fixture.operate("r1", drain("w1", true)),
        Ok(CommandReply::DrainSet(CallEffect::First))
    );
}

#[test]
fn operation_that_changed_nothing_is_remembered() {
    let mut fixture = Fixture::new();
    let rev = fixture.rev();
    assert_eq!(
        fixture.operate("r1", drain("w1", false)),
        Ok(CommandReply::DrainSet(CallEffect::First))
    );
    assert_eq!(
        fixture.operate("r1", drain("w1", false)),
        Ok(CommandReply::DrainSet(CallEffect::Duplicate))
    );
    assert_eq!(fixture.rev(), rev);
}

#[test]
fn operation_is_remembered_until_its_time_is_over() {
    let mut fixture =
        Fixture::with_limits(Limits { operation_retention_ms: 500, ..Limits::default() });
    fixture.operate("r1", drain("w1", true)).unwrap();
    fixture.pass(499);
    assert_eq!(
        fixture.operate("r1", drain("w1", true)),
        Ok(CommandReply::DrainSet(CallEffect::Duplicate))
    );
    fixture.pass(1);
    assert_eq!(
        fixture.operate("r1", drain("w1", true)),
        Ok(CommandReply::DrainSet(CallEffect::First))
    );
}

#[test]
fn operations_are_forgotten_by_time_then_by_request_id_one_per_step() {
    let limits = Limits { operation_retention_ms: 500, steps_max: 1, ..Limits::default() };
    let mut fixture = Fixture::with_limits(limits);
    for request_id in ["r2", "r1"] {
        fixture.operate(request_id, drain("w1", true)).unwrap();
    }
    fixture.pass(100);
    fixture.operate("r0", drain("w1", true)).unwrap();
    let known = |fixture: &Fixture| {
        fixture.state.recent_operations.keys().map(ToString::to_string).collect()
    };
    let is_behind = |fixture: &Fixture| fixture.state.deadlines().is_behind;

    fixture.pass(500);
    assert_eq!((known(&fixture), is_behind(&fixture)), (vec!["r0".to_owned(), "r2".into()], true));
    fixture.pass(0);
    assert_eq!((known(&fixture), is_behind(&fixture)), (vec!["r0".to_owned()], true));
    fixture.pass(0);
    assert_eq!((known(&fixture), is_behind(&fixture)), (vec![], false));
}

#[test]
fn next_deadline_is_when_the_first_operation_is_forgotten() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.state.deadlines().clock, None);
    fixture.operate("r1", drain("w1", false)).unwrap();
    let until = fixture.state.clock().after(300_000);
    assert_eq!(fixture.state.deadlines().clock, Some(until));
}

#[test]
fn operations_beyond_the_limit_are_refused_until_the_oldest_is_forgotten() {
    let limits = Limits { operation_retention_ms: 500, operations_max: 2, ..Limits::default() };
    let mut fixture = Fixture::with_limits(limits);
    fixture.operate("r1", drain("w1", true)).unwrap();
    fixture.pass(100);
    fixture.operate("r2", drain("w1", true)).unwrap();
    let refused = fixture.operate("r3", drain("w1", true));
    assert!(matches!(refused, Err(Rejection::Full { retry_after_ms: 400, .. })), "{refused:?}");
    assert_eq!(
        fixture.operate("r2", drain("w1", true)),
        Ok(CommandReply::DrainSet(CallEffect::Duplicate))
    );
    fixture.pass(400);
    assert_eq!(
        fixture.operate("r3", drain("w1", true)),
        Ok(CommandReply::DrainSet(CallEffect::First))
    );
}

#[test]
fn bulk_retry_needs_capacity_for_its_limit_and_uses_it_for_the_retried_jobs() {
    let limits = Limits { operations_max: 6, ..Limits::default() };
    let mut fixture = bench_with_completed(2, limits);
    let refused = fixture.act(retry(6));
    assert!(matches!(refused, Err(Rejection::Full { retry_after_ms: 1, .. })), "{refused:?}");
    assert_eq!(fixture.state_of("0"), JobState::Completed);
    let jobs = vec![id_of("0"), id_of("1")];
    assert_eq!(
        fixture.act(retry(5)),
        Ok(CommandReply::Retried { effect: CallEffect::First, jobs })
    );
    assert_eq!(fixture.state.indexes.operation_expiries.weight(), 3);
    assert!(matches!(fixture.act(retry(3)), Err(Rejection::Full { .. })));
    assert!(fixture.act(retry(2)).is_ok());
}

#[test]
fn retry_of_one_job_never_exceeds_the_limit_of_operations() {
    let mut fixture = bench_with_completed(1, Limits { operations_max: 1, ..Limits::default() });
    assert!(matches!(fixture.act(Action::RetryJob(id_of("0"))), Err(Rejection::Full { .. })));
}
