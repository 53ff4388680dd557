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
    let mut bench = Fixture::new();
    bench.add(job("1")).unwrap();
    let grant = bench.claim();
    bench.complete(&grant).unwrap();
    bench
}

/// Edits the attempts of the only job and returns the guarantee that is then violated.
fn broken_by(mut bench: Fixture, edit: impl FnOnce(&mut ThinVec<Attempt>)) -> &'static str {
    let state = &mut bench.state;
    let number = state.jobs.values().next().unwrap().number;
    edit(&mut Arc::make_mut(state.jobs.get_mut(number).unwrap()).attempts);
    check(state).unwrap_err().promise
}

#[test]
fn second_completion_without_a_retry_is_detected() {
    let bench = completed();
    check(&bench.state).unwrap();
    let rev = bench.state.rev;
    let again = |attempts: &mut ThinVec<Attempt>| {
        let token = Token(rev.0);
        attempts.push(Attempt { number: 2, token, ..attempts[0].clone() });
    };
    assert_eq!(broken_by(bench, again), "S4");
}

#[test]
fn completed_job_without_a_completed_attempt_is_detected() {
    let fail = |attempts: &mut ThinVec<Attempt>| {
        attempts[0].ended.as_mut().unwrap().how = AttemptEnd::Failed;
    };
    assert_eq!(broken_by(completed(), fail), "S4");
}

#[test]
fn second_completion_after_a_retry_and_a_release_is_allowed() {
    let mut bench = completed();
    bench.act(Action::RetryJob(id_of("1"))).unwrap();
    check(&bench.state).unwrap();
    let first = bench.claim();
    bench.release(&first).unwrap();
    let second = bench.claim();
    bench.complete(&second).unwrap();
    check(&bench.state).unwrap();
}
