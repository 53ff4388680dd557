//! Tests of sessions, one rule at a time.

use super::*;
use crate::{
    Action, AttemptView, ClaimedJob, Command, Grant, HeartbeatItemStatus, JobOrTombstone, JobState,
    Limits, NewJob, QueueName,
    state::tests::{Fixture, grant_in, held, id_of, job},
};

fn worker(name: &str) -> WorkerId {
    WorkerId::parse(name).unwrap()
}

fn queue(name: &str) -> QueueName {
    QueueName::parse(name).unwrap()
}

/// A new claim of this worker's session.
fn claim_in(fixture: &mut Fixture, name: &str, session: u64) -> Claim {
    Claim { worker: worker(name), session: Some(session), max: 1000, ..fixture.fresh_claim() }
}

fn claim(fixture: &mut Fixture, name: &str, session: u64) -> Result<Vec<ClaimedJob>, Rejection> {
    let claim = claim_in(fixture, name, session);
    match fixture.run(Command::Claim(claim)) {
        Ok(CommandReply::Claimed(jobs)) => Ok(jobs),
        Ok(other) => panic!("unexpected answer to a claim: {other:?}"),
        Err(rejection) => Err(rejection),
    }
}

fn granted(fixture: &mut Fixture, name: &str, session: u64) -> Grant {
    grant_in(&claim(fixture, name, session).unwrap()[0]).clone()
}

fn down(fixture: &mut Fixture, name: &str, session: u64) -> Result<CommandReply, Rejection> {
    fixture.run(Command::WorkerDown(WorkerDown { worker: worker(name), session }))
}

fn last_attempt(fixture: &Fixture, id: &str) -> AttemptView {
    match fixture.state.job(&id_of(id)) {
        Some(JobOrTombstone::Job(job)) => job.attempts.last().unwrap().clone(),
        other => panic!("{id} is {other:?}"),
    }
}

fn sessions(fixture: &Fixture) -> Vec<(String, u64, usize)> {
    let views = fixture.state.sessions().into_iter();
    views.map(|view| (view.worker.to_string(), view.session, view.held)).collect()
}

const FIRST: Result<CommandReply, Rejection> = Ok(CommandReply::WorkerDown(CallEffect::First));
const DUPLICATE: Result<CommandReply, Rejection> =
    Ok(CommandReply::WorkerDown(CallEffect::Duplicate));

#[test]
fn down_session_loses_its_jobs_at_once_and_they_keep_their_places() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let grant = granted(&mut fixture, "w1", 7);
    fixture.add(job("2")).unwrap();
    assert_eq!(down(&mut fixture, "w1", 7), FIRST);
    assert_eq!(fixture.state_of("1"), JobState::Pending);
    assert_eq!(last_attempt(&fixture, "1").end, Some(AttemptEnd::WorkerDown));
    assert_eq!(fixture.beat(&grant, None), HeartbeatItemStatus::Lost);
    let stale = fixture.complete(&grant);
    let ended_as = Some(AttemptEnd::WorkerDown);
    assert!(matches!(&stale, Err(Rejection::StaleToken { ended_as: end, .. }) if *end == ended_as));
    assert_eq!(fixture.claim_ids(|claim| claim.worker = worker("w2")), ["1", "2"]);
}

#[test]
fn attempt_of_a_down_session_is_lost_and_the_last_one_fails_the_job() {
    let mut fixture = Fixture::new();
    fixture.add(NewJob { max_attempts: Some(2), ..job("1") }).unwrap();
    for (session, lost, state) in [(1, 1, JobState::Pending), (2, 2, JobState::Failed)] {
        granted(&mut fixture, "w1", session);
        down(&mut fixture, "w1", session).unwrap();
        let Some(JobOrTombstone::Job(job)) = fixture.state.job(&id_of("1")) else {
            panic!("it is a job")
        };
        assert_eq!((job.attempts_used, job.attempts_lost, job.state), (lost, lost, state));
    }
}

#[test]
fn declaring_a_session_down_affects_no_later_session_other_worker_or_claim_without_a_session() {
    let mut fixture = Fixture::new();
    for id in ["1", "2", "3"] {
        fixture.add(job(id)).unwrap();
    }
    let mut take = |name: &str, session: Option<u64>| {
        let claim = Claim { worker: worker(name), session, ..fixture.fresh_claim() };
        grant_in(&fixture.claim_with(claim)[0]).clone()
    };
    let grants = [take("w1", None), take("w1", Some(8)), take("w2", Some(7))];
    assert_eq!(down(&mut fixture, "w1", 7), DUPLICATE);
    for grant in &grants {
        assert!(matches!(fixture.beat(grant, None), HeartbeatItemStatus::Extended { .. }));
    }
    assert_eq!(down(&mut fixture, "w1", 8), FIRST);
    let is_lost =
        grants.each_ref().map(|grant| fixture.beat(grant, None) == HeartbeatItemStatus::Lost);
    assert_eq!(is_lost, [false, true, false]);
}

#[test]
fn claims_of_a_down_session_are_refused_but_not_of_a_later_session() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let late = claim_in(&mut fixture, "w1", 7);
    assert_eq!(down(&mut fixture, "w1", 7), FIRST, "the worker isn't known yet");
    assert_eq!(down(&mut fixture, "w1", 7), DUPLICATE);
    assert!(fixture.state.would_grant(&late), "a refused claim needs an entry");
    let refused = Err(Rejection::StaleSession { current: 7, is_down: true });
    assert_eq!(fixture.run(Command::Claim(late)), refused);
    assert_eq!(fixture.state_of("1"), JobState::Pending);
    let view = fixture.state.worker(&worker("w1")).unwrap();
    assert_eq!((view.session, view.is_down), (Some(7), true));

    assert_eq!(claim(&mut fixture, "w1", 8).unwrap().len(), 1);
    let view = fixture.state.worker(&worker("w1")).unwrap();
    assert_eq!((view.session, view.is_down), (Some(8), false));
}

#[test]
fn later_session_ends_earlier_leases_even_if_it_gets_no_jobs() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let grant = granted(&mut fixture, "w1", 7);
    let later = claim_in(&mut fixture, "w1", 8);
    assert!(fixture.state.would_grant(&later), "the claim needs an entry although no job is ready");
    assert!(fixture.claim_with(later.clone()).is_empty());
    assert_eq!(last_attempt(&fixture, "1").end, Some(AttemptEnd::WorkerDown));
    assert_eq!(fixture.beat(&grant, None), HeartbeatItemStatus::Lost);
    assert!(fixture.state.would_grant(&later));
    assert_eq!(grant_in(&fixture.claim_with(later)[0]).job, id_of("1"));
}

#[test]
fn claim_without_a_job_needs_an_entry_only_if_it_begins_a_session() {
    let mut fixture = Fixture::new();
    let first = claim_in(&mut fixture, "w1", 7);
    assert!(!fixture.state.would_grant(&first), "there is no earlier session to end");
    fixture.add(job("1")).unwrap();
    granted(&mut fixture, "w1", 7);
    let later = claim_in(&mut fixture, "w1", 8);
    fixture.act(Action::PauseQueue { queue: queue("default"), is_paused: true }).unwrap();
    assert!(fixture.state.would_grant(&later));
    assert!(fixture.claim_with(later.clone()).is_empty());
    assert!(!fixture.state.would_grant(&later));
}

#[test]
fn earlier_session_is_told_which_one_is_current_and_its_repeats_are_refused_too() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let earlier = claim_in(&mut fixture, "w1", 7);
    assert_eq!(fixture.claim_with(earlier.clone()).len(), 1);
    claim(&mut fixture, "w1", 8).unwrap();
    let stale = Rejection::StaleSession { current: 8, is_down: false };
    assert_eq!(claim(&mut fixture, "w1", 7), Err(stale.clone()));
    assert!(fixture.state.would_grant(&earlier));
    assert_eq!(fixture.run(Command::Claim(earlier)), Err(stale));
}

#[test]
fn claim_without_a_session_does_not_affect_sessions() {
    let mut fixture = Fixture::new();
    for id in ["1", "2"] {
        fixture.add(job(id)).unwrap();
    }
    let mut single = claim_in(&mut fixture, "w1", 7);
    single.max = 1;
    let grant = grant_in(&fixture.claim_with(single)[0]).clone();
    assert_eq!(fixture.claim_ids(|_| ()), ["2"]);
    assert!(matches!(fixture.beat(&grant, None), HeartbeatItemStatus::Extended { .. }));
    assert!(claim(&mut fixture, "w1", 6).is_err());
}

#[test]
fn conflicting_claim_of_a_later_session_changes_nothing() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let earlier = claim_in(&mut fixture, "w1", 7);
    let grant = grant_in(&fixture.claim_with(earlier.clone())[0]).clone();
    let conflicting = Claim { session: Some(8), ..earlier };
    assert_eq!(fixture.run(Command::Claim(conflicting)), Err(Rejection::RequestIdConflict));
    assert!(matches!(fixture.beat(&grant, None), HeartbeatItemStatus::Extended { .. }));
}

#[test]
fn later_session_of_a_draining_worker_ends_the_earlier_one_but_gets_no_jobs() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    granted(&mut fixture, "w1", 7);
    fixture.act(Action::DrainWorker { worker: worker("w1"), is_draining: true }).unwrap();
    assert!(claim(&mut fixture, "w1", 8).unwrap().is_empty());
    assert_eq!(fixture.state_of("1"), JobState::Pending);
    assert!(claim(&mut fixture, "w1", 8).unwrap().is_empty());
}

#[test]
fn many_leases_end_within_the_steps_of_several_entries_and_hold_until_then() {
    let mut fixture = Fixture::with_limits(Limits { steps_max: 2, ..Limits::default() });
    for id in ["1", "2", "3", "4", "5"] {
        fixture.add(job(id)).unwrap();
    }
    let claimed = claim(&mut fixture, "w1", 7).unwrap();
    let grants: Vec<Grant> = claimed.iter().map(|claimed| grant_in(claimed).clone()).collect();
    assert_eq!(sessions(&fixture), [("w1".into(), 7, 5)]);
    fixture.run(Command::Start(held(&grants[3]))).unwrap();
    down(&mut fixture, "w1", 7).unwrap();
    assert!(sessions(&fixture).is_empty(), "the session is over even if it still holds jobs");
    for (left, is_behind) in [(3, true), (1, true), (0, false)] {
        let view = fixture.state.worker(&worker("w1")).unwrap();
        assert_eq!((view.held, fixture.state.deadlines().is_behind), (left, is_behind));
        fixture.pass(0);
    }
    assert!(grants.iter().all(|grant| fixture.complete(grant).is_err()));
}

#[test]
fn lease_that_its_entry_left_over_can_still_be_completed() {
    let mut fixture = Fixture::with_limits(Limits { steps_max: 1, ..Limits::default() });
    for id in ["1", "2", "3"] {
        fixture.add(job(id)).unwrap();
    }
    let claimed = claim(&mut fixture, "w1", 7).unwrap();
    down(&mut fixture, "w1", 7).unwrap();
    fixture.complete(grant_in(&claimed[2])).unwrap();
    assert_eq!(fixture.state_of("3"), JobState::Completed);
    assert_eq!(fixture.state_of("2"), JobState::Pending, "the lease ended as time passed");
    assert!(!fixture.state.deadlines().is_behind);
}

#[test]
fn sessions_do_not_count_purged_jobs() {
    let mut fixture = Fixture::with_limits(Limits { steps_max: 1, ..Limits::default() });
    for (id, name, session) in [("1", "w2", 4), ("2", "w1", 9), ("3", "w1", 9), ("4", "w3", 1)] {
        let queue = queue(if name == "w3" { "other" } else { "default" });
        fixture.add(NewJob { queue, ..job(id) }).unwrap();
        granted(&mut fixture, name, session);
    }
    let all = [("w1".into(), 9, 2), ("w2".into(), 4, 1), ("w3".into(), 1, 1)];
    assert_eq!(sessions(&fixture), all);
    fixture.act(Action::PurgeQueue(queue("default"))).unwrap();
    assert_eq!(sessions(&fixture), [("w3".into(), 1, 1)]);
}

#[test]
fn token_identifies_the_session_that_holds_the_lease() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let grant = granted(&mut fixture, "w1", 7);
    let lease = held(&grant);
    assert_eq!(fixture.state.session_under(&lease), Some((worker("w1"), 7)));
    let other = LeaseRef { token: Token(grant.token.0 + 1), ..lease.clone() };
    assert_eq!(fixture.state.session_under(&other), None);
    fixture.complete(&grant).unwrap();
    assert_eq!(fixture.state.session_under(&lease), None);
}

#[test]
fn unlisted_worker_cannot_be_declared_down_and_its_leases_expire() {
    let limits = Limits { workers_max: 1, worker_retention_ms: 500, ..Limits::default() };
    let mut fixture = Fixture::with_limits(limits);
    fixture.act(Action::DrainWorker { worker: worker("w1"), is_draining: true }).unwrap();
    fixture.add(job("1")).unwrap();
    let grant = granted(&mut fixture, "w2", 7);
    fixture.pass(100);
    let refused = down(&mut fixture, "w2", 7);
    assert!(matches!(refused, Err(Rejection::Full { retry_after_ms: 400, .. })), "{refused:?}");
    assert!(matches!(fixture.beat(&grant, None), HeartbeatItemStatus::Extended { .. }));
    fixture.pass(400); // w1 is forgotten
    assert_eq!(down(&mut fixture, "w2", 7), FIRST);
    assert_eq!(fixture.beat(&grant, None), HeartbeatItemStatus::Lost);
}

#[test]
fn down_session_is_remembered_as_long_as_a_seen_worker() {
    let mut fixture =
        Fixture::with_limits(Limits { worker_retention_ms: 500, ..Limits::default() });
    fixture.add(job("1")).unwrap();
    let grant = granted(&mut fixture, "w1", 7);
    fixture.complete(&grant).unwrap();
    fixture.pass(400);
    down(&mut fixture, "w1", 7).unwrap();
    fixture.pass(499);
    assert!(claim(&mut fixture, "w1", 7).is_err());
    fixture.pass(1);
    assert!(claim(&mut fixture, "w1", 7).is_ok(), "the worker is forgotten");
}
