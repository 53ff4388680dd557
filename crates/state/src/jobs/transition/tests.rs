//! Tests of the reported transitions, one rule at a time.

use super::*;
use crate::{
    Action, Add, Cancel, ClaimedJob, Command, CommandReply, Complete, Delay, Fail, LeaseRef,
    NewJob, Operation, Release, RequestId, Retry, RetryJobs,
    state::tests::{Fixture, grant_in, held, id_of, job, job_in},
};

fn watch(fixture: &mut Fixture, command: Command) -> Vec<Transition> {
    let (applied, seen) =
        fixture.state.apply_watched(Entry { stamp: fixture.stamp, commands: vec![command] });
    assert!(applied.outcomes[0].result.is_ok(), "{applied:?}");
    seen
}

fn watch_time(fixture: &mut Fixture, ms: u64) -> Vec<Transition> {
    fixture.stamp.clock.0 += ms;
    fixture.stamp.wall.0 += ms;
    fixture.state.apply_watched(Entry { stamp: fixture.stamp, commands: vec![] }).1
}

fn add(fixture: &mut Fixture, job: NewJob) -> Vec<Transition> {
    watch(fixture, Command::Add(Add { jobs: vec![job] }))
}

fn operate(fixture: &mut Fixture, action: Action) -> Vec<Transition> {
    let request_id = RequestId::parse(&format!("r{}", fixture.state.rev().0)).unwrap();
    watch(fixture, Command::Operate(Operation { request_id, action }))
}

fn kinds(seen: &[Transition]) -> Vec<TransitionKind> {
    seen.iter().map(|transition| transition.kind).collect()
}

#[test]
fn transitions_are_built_only_on_request() {
    let mut fixture = Fixture::new();
    fixture.add(job("a")).unwrap();
    assert_eq!(fixture.state.effects.transitions, None);
    assert_eq!(kinds(&add(&mut fixture, job("b"))), [TransitionKind::Added]);
    assert_eq!(fixture.state.effects.transitions, None);
}

#[test]
fn watching_changes_nothing() {
    let (mut watched, mut alone) = (Fixture::new(), Fixture::new());
    for id in ["a", "b"] {
        add(&mut watched, job(id));
        alone.add(job(id)).unwrap();
    }
    assert_eq!(watched.state, alone.state);
    assert_eq!(watched.state.hash(), alone.state.hash());
}

#[test]
fn a_transition_names_the_job_its_state_the_revision_and_the_attempt() {
    let mut fixture = Fixture::new();
    let seen = add(&mut fixture, job_in("a", "mail", "send", 50));
    let [added] = &seen[..] else { panic!("{seen:?}") };
    assert_eq!((added.job.as_str(), added.queue.as_str()), ("a", "mail"));
    assert_eq!((added.work_type.as_str(), added.state), ("send", JobState::Pending));
    assert_eq!((added.rev, &added.attempt), (fixture.state.rev(), &None));
    let claim = Command::Claim(fixture.fresh_claim());
    let seen = watch(&mut fixture, claim);
    let [claimed] = &seen[..] else { panic!("{seen:?}") };
    assert_eq!((claimed.kind, claimed.state), (TransitionKind::Claimed, JobState::Claimed));
    let attempt = claimed.attempt.as_ref().unwrap();
    assert_eq!((attempt.number, attempt.token), (1, Token(claimed.rev.0)));
    assert_eq!((attempt.worker.as_str(), attempt.end), ("w1", None));
    let lease = LeaseRef { job: id_of("a"), token: attempt.token };
    let seen = watch(&mut fixture, Command::Start(lease.clone()));
    assert_eq!(kinds(&seen), [TransitionKind::Started]);
    assert!(watch(&mut fixture, Command::Start(lease.clone())).is_empty(), "not reported");
    let seen = watch(
        &mut fixture,
        Command::Complete(Complete { lease, result: None, follow_ups: vec![job("b")] }),
    );
    assert_eq!(kinds(&seen), [TransitionKind::Completed, TransitionKind::Added]);
    assert_eq!(seen[0].attempt.as_ref().unwrap().end, Some(AttemptEnd::Completed));
    assert_eq!(seen[1].rev.0, seen[0].rev.0 + 1, "transitions are ordered by revision");
}

#[test]
fn each_end_of_an_attempt_has_its_own_kind() {
    let mut fixture = Fixture::new();
    fixture.add(NewJob { max_attempts: Some(4), ..job("a") }).unwrap();
    let grant = fixture.claim();
    let seen = watch(&mut fixture, Command::Release(Release { lease: held(&grant), delay_ms: 0 }));
    assert_eq!(kinds(&seen), [TransitionKind::Released]);
    let grant = fixture.claim();
    let fail = |grant, retry| Command::Fail(Fail { lease: held(grant), error: None, retry });
    let seen = watch(&mut fixture, fail(&grant, Retry::After(1_000)));
    assert_eq!(kinds(&seen), [TransitionKind::Retrying]);
    assert_eq!(seen[0].state, JobState::Scheduled);
    assert_eq!(kinds(&watch_time(&mut fixture, 1_000)), [TransitionKind::Pending]);
    fixture.claim();
    let seen = watch_time(&mut fixture, 1_000_000);
    assert_eq!(kinds(&seen), [TransitionKind::LeaseExpired]);
    assert_eq!(seen[0].attempt.as_ref().unwrap().end, Some(AttemptEnd::Expired));
    let grant = fixture.claim();
    let seen = watch(&mut fixture, fail(&grant, Retry::Never));
    assert_eq!(kinds(&seen), [TransitionKind::Failed]);
    let seen = operate(&mut fixture, Action::RetryJob(id_of("a")));
    assert_eq!((kinds(&seen), &seen[0].attempt), (vec![TransitionKind::Retried], &None));
}

#[test]
fn end_of_a_session_is_reported_for_its_jobs() {
    let mut fixture = Fixture::new();
    fixture.add(job("a")).unwrap();
    let mut claim = fixture.fresh_claim();
    claim.session = Some(1);
    fixture.claim_with(claim.clone());
    claim.session = Some(2);
    claim.request_id = fixture.fresh_claim().request_id;
    let seen = watch(&mut fixture, Command::Claim(claim));
    assert_eq!(kinds(&seen)[0], TransitionKind::WorkerDown, "{seen:?}");
    assert_eq!(seen[0].attempt.as_ref().unwrap().end, Some(AttemptEnd::WorkerDown));
}

#[test]
fn dependant_becomes_pending_or_fails_with_its_dependency() {
    let after = |id: &str, on: &str| NewJob { depends_on: vec![id_of(on)], ..job(id) };
    let mut fixture = Fixture::new();
    fixture.add(job("a")).unwrap();
    assert_eq!(add(&mut fixture, after("b", "a"))[0].state, JobState::Blocked);
    let late = NewJob { delay: Delay::For(5_000), ..after("c", "a") };
    add(&mut fixture, late);
    let grant = fixture.claim();
    let complete = Complete { lease: held(&grant), result: None, follow_ups: vec![] };
    let seen = watch(&mut fixture, Command::Complete(complete));
    let expected = [TransitionKind::Completed, TransitionKind::Pending, TransitionKind::Scheduled];
    assert_eq!(kinds(&seen), expected);
    let seen = watch(&mut fixture, Command::Cancel(Cancel { job: id_of("b") }));
    assert_eq!((kinds(&seen), &seen[0].attempt), (vec![TransitionKind::Cancelled], &None));
    let seen = add(&mut fixture, after("d", "b"));
    assert_eq!(kinds(&seen), [TransitionKind::Added, TransitionKind::Failed]);
}

#[test]
fn purged_jobs_are_reported_one_by_one_as_they_are_cleared() {
    let mut fixture = Fixture::new();
    for id in ["a", "b"] {
        fixture.add(job(id)).unwrap();
    }
    fixture.claim();
    let queue = QueueName::parse("default").unwrap();
    let seen = operate(&mut fixture, Action::PurgeQueue(queue.clone()));
    assert_eq!(kinds(&seen), [TransitionKind::Cancelled; 2]);
    assert!(seen.iter().all(|transition| transition.rev == fixture.state.rev()));
    let ends: Vec<_> =
        seen.iter().map(|seen| seen.attempt.as_ref().and_then(|attempt| attempt.end)).collect();
    assert_eq!(ends, [Some(AttemptEnd::Cancelled), None]);
    let retry = RetryJobs { queue, state: JobState::Cancelled, limit: 10 };
    let seen = operate(&mut fixture, Action::RetryJobs(retry));
    assert_eq!(kinds(&seen), [TransitionKind::Retried; 2]);
}

#[test]
fn a_job_that_nobody_claims_in_time_expires() {
    let mut fixture = Fixture::new();
    fixture.add(NewJob { expires_in_ms: Some(500), ..job("a") }).unwrap();
    assert_eq!(kinds(&watch_time(&mut fixture, 500)), [TransitionKind::Expired]);
}

#[test]
fn repeats_and_rejections_are_not_reported() {
    let mut fixture = Fixture::new();
    add(&mut fixture, job("a"));
    assert!(add(&mut fixture, job("a")).is_empty());
    let claim = fixture.fresh_claim();
    assert_eq!(watch(&mut fixture, Command::Claim(claim.clone())).len(), 1);
    assert!(watch(&mut fixture, Command::Claim(claim.clone())).is_empty());
    let Ok(CommandReply::Claimed(again)) = fixture.run(Command::Claim(claim)) else {
        panic!("a claim")
    };
    assert!(matches!(again[0], ClaimedJob::Granted(_)), "{:?}", grant_in(&again[0]));
}
