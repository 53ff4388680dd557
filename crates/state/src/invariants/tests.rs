//! Damaged states, which no entry can produce, are detected.

use std::sync::Arc;

use thin_vec::ThinVec;

use super::*;
use crate::{
    Action, Token,
    state::tests::{Fixture, id_of, job},
};

/// Returns a queue with one completed job.
fn completed() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let grant = fixture.claim();
    fixture.complete(&grant).unwrap();
    fixture
}

/// Edits the attempts of the only job and returns the guarantee that is then violated.
fn broken_by(mut fixture: Fixture, edit: impl FnOnce(&mut ThinVec<Attempt>)) -> &'static str {
    let state = &mut fixture.state;
    let number = state.jobs.values().next().unwrap().number;
    edit(&mut Arc::make_mut(state.jobs.get_mut(number).unwrap()).attempts);
    check(state).unwrap_err().guarantee
}

#[test]
fn second_completion_without_a_retry_is_detected() {
    let fixture = completed();
    check(&fixture.state).unwrap();
    let rev = fixture.state.rev;
    let again = |attempts: &mut ThinVec<Attempt>| {
        let token = Token(rev.0);
        attempts.push(Attempt { number: 2, token, ..attempts[0].clone() });
    };
    assert_eq!(broken_by(fixture, again), "S4");
}

#[test]
fn completed_job_without_a_completed_attempt_is_detected() {
    let fail = |attempts: &mut ThinVec<Attempt>| {
        attempts[0].ended.as_mut().unwrap().end = AttemptEnd::Failed;
    };
    assert_eq!(broken_by(completed(), fail), "S4");
}

#[test]
fn second_completion_after_a_retry_and_a_release_is_allowed() {
    let mut fixture = completed();
    fixture.act(Action::RetryJob(id_of("1"))).unwrap();
    check(&fixture.state).unwrap();
    let first = fixture.claim();
    fixture.release(&first).unwrap();
    let second = fixture.claim();
    fixture.complete(&second).unwrap();
    check(&fixture.state).unwrap();
}
