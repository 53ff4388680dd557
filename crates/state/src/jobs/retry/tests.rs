//! Tests of retries.

use super::*;
use crate::{
    Action, Cancel, Change, ClaimedJob, Command, Complete, Fail, Grant, GroupName, Heartbeat,
    HeartbeatItem, HeartbeatItemStatus, JobOrTombstone, JobState, JobView, Limits, NewJob,
    OnDependencyFailure, Patch, QueueName, Retry, SetQueue,
    state::tests::{Fixture, held, id_of, job, job_in},
};

fn grouped(id: &str) -> NewJob {
    NewJob { group: Some(GroupName::parse("g").unwrap()), ..job(id) }
}

fn after(id: &str, dependencies: &[&str]) -> NewJob {
    NewJob {
        depends_on: dependencies.iter().map(|dependency| id_of(dependency)).collect(),
        ..job(id)
    }
}

fn retry(fixture: &mut Fixture, id: &str) -> Result<Vec<JobId>, Rejection> {
    retried(fixture.act(Action::RetryJob(id_of(id))))
}

fn retry_all(fixture: &mut Fixture, state: JobState, limit: u32) -> Result<Vec<JobId>, Rejection> {
    let queue = QueueName::parse("default").unwrap();
    retried(fixture.act(Action::RetryJobs(RetryJobs { queue, state, limit })))
}

fn retried(reply: Result<CommandReply, Rejection>) -> Result<Vec<JobId>, Rejection> {
    match reply? {
        CommandReply::Retried { effect: CallEffect::First, jobs } => Ok(jobs),
        other => panic!("unexpected answer to a retry: {other:?}"),
    }
}

fn cancel(fixture: &mut Fixture, id: &str) {
    fixture.run(Command::Cancel(Cancel { job: id_of(id) })).unwrap();
}

fn view(fixture: &Fixture, id: &str) -> JobView {
    match fixture.state.job(&id_of(id)) {
        Some(JobOrTombstone::Job(job)) => *job,
        other => panic!("{id} is {other:?}"),
    }
}

fn complete_then(
    fixture: &mut Fixture,
    grant: &Grant,
    then: &[&str],
) -> Result<CommandReply, Rejection> {
    let (lease, result) = (held(grant), Some(bytes::Bytes::from_static(b"1")));
    let follow_ups = then.iter().map(|id| job_in(id, "later", "x", 0)).collect();
    fixture.run(Command::Complete(Complete { lease, result, follow_ups }))
}

/// The reply that a repeat of this `complete` must get.
fn repeated(first: Result<CommandReply, Rejection>) -> CommandReply {
    match first {
        Ok(CommandReply::Completed { effect: CallEffect::First, follow_ups }) => {
            CommandReply::Completed { effect: CallEffect::Duplicate, follow_ups }
        }
        other => panic!("unexpected answer to a first complete: {other:?}"),
    }
}

// ---- one job

#[test]
fn finished_job_is_put_back_with_fresh_attempts_and_its_history() {
    let mut fixture = Fixture::new();
    fixture.add(NewJob { max_attempts: Some(2), expires_in_ms: Some(60_000), ..job("1") }).unwrap();
    fixture.claim();
    fixture.pass(30_000);
    let second = fixture.claim();
    let error = Some("no".into());
    let fail = Fail { lease: held(&second), error, retry: Retry::Backoff };
    assert_eq!(fixture.run(Command::Fail(fail)), Ok(CommandReply::Failed(CallEffect::First)));
    let rev = fixture.rev();

    assert_eq!(retry(&mut fixture, "1"), Ok(vec![id_of("1")]));
    assert_eq!(fixture.rev(), rev + 1);
    let back = view(&fixture, "1");
    assert_eq!((back.state, back.attempts_used, back.attempts_lost), (JobState::Pending, 0, 0));
    assert_eq!((back.attempts.len(), back.finished_at), (2, None));

    fixture.pass(60_000);
    assert_eq!(fixture.state_of("1"), JobState::Pending, "a job that was granted never expires");
    let third = fixture.claim();
    assert_eq!((third.attempt, third.max_attempts), (1, 2));
    assert!(third.token > second.token);
    assert_eq!(view(&fixture, "1").attempts.len(), 3);
}

#[test]
fn job_that_expired_unclaimed_does_not_expire_again() {
    let mut fixture = Fixture::new();
    fixture.add(NewJob { expires_in_ms: Some(100), ..job("1") }).unwrap();
    fixture.pass(100);
    assert_eq!(fixture.state_of("1"), JobState::Expired);
    retry(&mut fixture, "1").unwrap();
    fixture.pass(1_000_000);
    assert_eq!(fixture.state_of("1"), JobState::Pending);
}

#[test]
fn retry_clears_result_progress_and_error() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let grant = fixture.claim();
    let progress = Some(bytes::Bytes::from_static(b"0.5"));
    let items = vec![HeartbeatItem { lease: held(&grant), lease_ms: None, progress }];
    fixture.run(Command::Heartbeat(Heartbeat { worker: None, items })).unwrap();
    complete_then(&mut fixture, &grant, &[]).unwrap();
    let done = view(&fixture, "1");
    assert!(done.result.is_some() && done.progress.is_some());
    retry(&mut fixture, "1").unwrap();
    let back = view(&fixture, "1");
    assert_eq!((back.result, back.progress), (None, None));

    fixture.add(job("2")).unwrap();
    cancel(&mut fixture, "2");
    fixture.add(after("3", &["2"])).unwrap();
    assert!(view(&fixture, "3").error.is_some());
    retry(&mut fixture, "3").unwrap();
    assert_eq!((view(&fixture, "3").error, fixture.state_of("3")), (None, JobState::Pending));
}

#[test]
fn job_put_back_takes_its_original_place() {
    let mut fixture = Fixture::new();
    for id in ["1", "2", "3"] {
        fixture.add(job(id)).unwrap();
    }
    cancel(&mut fixture, "2");
    retry(&mut fixture, "2").unwrap();
    assert_eq!(fixture.claim_ids(|_| ()), ["1", "2", "3"]);
}

#[test]
fn retry_notifies_waiting_claims() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    cancel(&mut fixture, "1");
    let request_id = crate::RequestId::parse("r").unwrap();
    let action = Action::RetryJob(id_of("1"));
    let operation = crate::Operation { request_id, action };
    let applied = fixture.apply(Command::Operate(operation));
    assert!(matches!(&applied.changes[..], [Change::Ready { .. }]), "{:?}", applied.changes);
}

#[test]
fn only_a_finished_job_that_is_still_kept_can_be_put_back() {
    let mut fixture = Fixture::with_limits(Limits { retention_ms: 1_000, ..Limits::default() });
    assert_eq!(retry(&mut fixture, "1"), Err(Rejection::JobNotFound { job: id_of("1") }));
    fixture.add(job("1")).unwrap();
    let state = JobState::Pending;
    assert_eq!(retry(&mut fixture, "1"), Err(Rejection::WrongState { job: id_of("1"), state }));
    let grant = fixture.claim();
    let state = JobState::Claimed;
    assert_eq!(retry(&mut fixture, "1"), Err(Rejection::WrongState { job: id_of("1"), state }));
    fixture.complete(&grant).unwrap();
    fixture.pass(1_000);
    assert!(matches!(fixture.state.job(&id_of("1")), Some(JobOrTombstone::Tombstone(_))));
    assert_eq!(retry(&mut fixture, "1"), Err(Rejection::JobNotFound { job: id_of("1") }));
}

#[test]
fn retry_cancels_the_end_of_retention() {
    let mut fixture = Fixture::with_limits(Limits { retention_ms: 1_000, ..Limits::default() });
    fixture.add(job("1")).unwrap();
    cancel(&mut fixture, "1");
    fixture.pass(500);
    retry(&mut fixture, "1").unwrap();
    fixture.pass(1_000);
    assert_eq!(fixture.state_of("1"), JobState::Pending);
    assert!(matches!(fixture.state.job(&id_of("1")), Some(JobOrTombstone::Job(_))));
}

// ---- repeats of calls made before the retry

#[test]
fn calls_made_before_the_retry_are_still_recognized() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let claim = fixture.fresh_claim();
    let ClaimedJob::Granted(grant) = fixture.claim_with(claim.clone()).remove(0) else {
        panic!("a job is ready")
    };
    fixture.complete(&grant).unwrap();
    retry(&mut fixture, "1").unwrap();

    let duplicate =
        Ok(CommandReply::Completed { effect: CallEffect::Duplicate, follow_ups: Vec::new() });
    assert_eq!(fixture.complete(&grant), duplicate);
    assert!(matches!(fixture.release(&grant), Err(Rejection::StaleToken { .. })));
    assert_eq!(fixture.beat(&grant, None), HeartbeatItemStatus::Lost);
    let state = JobState::Pending;
    let lost = ClaimedJob::Lost { job: id_of("1"), token: grant.token, state };
    assert_eq!(fixture.claim_with(claim), [lost], "the repeated claim gets no new grant");

    let next = fixture.claim();
    assert_eq!(fixture.complete(&grant), duplicate, "the newer lease isn't affected");
    assert_eq!(fixture.state_of("1"), JobState::Claimed);
    assert!(next.token > grant.token);
}

#[test]
fn repeated_complete_lists_the_follow_ups_of_its_own_token() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let first = fixture.claim();
    let of_first = repeated(complete_then(&mut fixture, &first, &["a"]));
    retry(&mut fixture, "1").unwrap();
    let claim_default = |fixture: &mut Fixture| {
        let queues = vec![QueueName::parse("default").unwrap()];
        let claim = crate::Claim { queues, ..fixture.fresh_claim() };
        match fixture.claim_with(claim).remove(0) {
            ClaimedJob::Granted(grant) => grant,
            lost @ ClaimedJob::Lost { .. } => panic!("a new claim got {lost:?}"),
        }
    };
    let second = claim_default(&mut fixture);
    let of_second = repeated(complete_then(&mut fixture, &second, &[]));
    retry(&mut fixture, "1").unwrap();
    let third = claim_default(&mut fixture);
    // Job "a" existed before this `complete`. The first reply said so, and the repeat must say the same.
    let of_third = repeated(complete_then(&mut fixture, &third, &["a", "b"]));

    for (grant, reply) in [(&first, of_first), (&second, of_second), (&third, of_third)] {
        assert_eq!(complete_then(&mut fixture, grant, &["c", "d"]), Ok(reply));
    }
}

#[test]
fn then_is_forgotten_with_its_attempt() {
    let mut fixture = Fixture::new();
    fixture.add(NewJob { max_attempts: Some(1000), ..job("1") }).unwrap();
    let first = fixture.claim();
    complete_then(&mut fixture, &first, &["a"]).unwrap();
    cancel(&mut fixture, "a");
    retry(&mut fixture, "1").unwrap();
    for _ in 0..crate::ATTEMPTS_KEPT {
        let grant = fixture.claim();
        fixture.release(&grant).unwrap();
    }
    assert!(matches!(fixture.complete(&first), Err(Rejection::StaleToken { .. })));
    let Some(FoundJobOrTombstone::Job(job)) = fixture.state.find(&id_of("1")) else {
        panic!("it is there")
    };
    assert!(job.output().is_none_or(|report| report.follow_ups.is_empty()));
}

// ---- dependencies

#[test]
fn job_put_back_waits_for_those_of_its_dependencies_that_are_unfinished_now() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    fixture.add(job("2")).unwrap();
    fixture.add(after("3", &["1", "2"])).unwrap();
    cancel(&mut fixture, "1");
    assert_eq!(fixture.state_of("3"), JobState::Failed);
    retry(&mut fixture, "3").unwrap();
    assert_eq!(fixture.state_of("3"), JobState::Blocked);
    let grant = fixture.claim();
    assert_eq!(grant.job.as_str(), "2");
    fixture.complete(&grant).unwrap();
    assert_eq!(fixture.state_of("3"), JobState::Pending, "a cancelled dependency no longer counts");
}

#[test]
fn whole_chain_can_be_put_back() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    fixture.add(after("2", &["1"])).unwrap();
    cancel(&mut fixture, "1");
    assert_eq!(fixture.state_of("2"), JobState::Failed);
    retry(&mut fixture, "1").unwrap();
    retry(&mut fixture, "2").unwrap();
    assert_eq!(fixture.state_of("2"), JobState::Blocked);
    let grant = fixture.claim();
    fixture.complete(&grant).unwrap();
    assert_eq!(fixture.claim().job.as_str(), "2");
}

#[test]
fn unsettled_dependant_keeps_waiting_after_the_retry() {
    // With one step per entry, each entry settles one dependant: two of three before the retry.
    let mut fixture = Fixture::with_limits(Limits { steps_max: 1, ..Limits::default() });
    fixture.add(job("1")).unwrap();
    for id in ["2", "3", "4"] {
        fixture.add(after(id, &["1"])).unwrap();
    }
    cancel(&mut fixture, "1");
    retry(&mut fixture, "1").unwrap();
    assert_eq!(
        ["2", "3", "4"].map(|id| fixture.state_of(id)),
        [JobState::Failed, JobState::Failed, JobState::Blocked]
    );
    assert!(!fixture.state.deadlines().is_behind);
    let grant = fixture.claim();
    fixture.complete(&grant).unwrap();
    fixture.pass(0);
    assert_eq!(fixture.state_of("4"), JobState::Pending);
}

#[test]
fn dependant_that_runs_anyway_is_put_back_like_any_other() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let on_dependency_failure = OnDependencyFailure::Run;
    fixture.add(NewJob { on_dependency_failure, ..after("2", &["1"]) }).unwrap();
    cancel(&mut fixture, "2");
    retry(&mut fixture, "2").unwrap();
    assert_eq!(fixture.state_of("2"), JobState::Blocked);
    cancel(&mut fixture, "1");
    assert_eq!(fixture.state_of("2"), JobState::Pending);
}

// ---- groups

#[test]
fn job_put_back_before_a_ready_head_of_its_group_is_claimed_first() {
    let mut fixture = Fixture::new();
    for id in ["1", "2", "3"] {
        fixture.add(grouped(id)).unwrap();
    }
    cancel(&mut fixture, "1");
    retry(&mut fixture, "1").unwrap();
    assert_eq!(fixture.claim_ids(|_| ()), ["1"], "the former head is no longer ready");
}

#[test]
fn job_put_back_before_a_leased_one_of_its_group_waits_for_it() {
    let mut fixture = Fixture::new();
    for id in ["1", "2"] {
        fixture.add(grouped(id)).unwrap();
    }
    cancel(&mut fixture, "1");
    let second = fixture.claim();
    retry(&mut fixture, "1").unwrap();
    assert_eq!(fixture.claim_ids(|_| ()), [""; 0], "a group never has two leased jobs");

    fixture.release(&second).unwrap();
    assert_eq!(fixture.claim_ids(|_| ()), ["1"], "the lease has ended: the head goes first");
}

#[test]
fn end_of_any_lease_of_a_group_offers_its_head() {
    let ways: [fn(&mut Fixture, &Grant); 5] = [
        |fixture, grant| drop(fixture.complete(grant).unwrap()),
        |fixture, grant| drop(fixture.fail(grant, Retry::After(1_000_000)).unwrap()),
        |fixture, grant| drop(fixture.release(grant).unwrap()),
        |fixture, grant| cancel(fixture, grant.job.as_str()),
        |fixture, _| drop(fixture.pass(30_000)),
    ];
    for end_lease in ways {
        let mut fixture = Fixture::new();
        for id in ["1", "2"] {
            fixture.add(grouped(id)).unwrap();
        }
        cancel(&mut fixture, "1");
        let second = fixture.claim();
        assert_eq!(second.job.as_str(), "2");
        retry(&mut fixture, "1").unwrap();
        end_lease(&mut fixture, &second);
        assert_eq!(fixture.claim_ids(|_| ()), ["1"]);
    }
}

#[test]
fn blocked_job_put_back_holds_its_group() {
    let mut fixture = Fixture::new();
    fixture.add(job_in("0", "other", "x", 0)).unwrap();
    fixture.add(NewJob { depends_on: vec![id_of("0")], ..grouped("1") }).unwrap();
    fixture.add(grouped("2")).unwrap();
    cancel(&mut fixture, "1");
    retry(&mut fixture, "1").unwrap();
    assert_eq!(fixture.state_of("1"), JobState::Blocked);
    let queues = vec![QueueName::parse("default").unwrap()];
    assert_eq!(fixture.claim_ids(|claim| claim.queues = queues), [""; 0]);
}

#[test]
fn job_put_back_does_not_wait_for_one_behind_it_in_its_group() {
    let limits = Limits { retention_ms: 100, tombstone_floor_ms: 100, ..Limits::default() };
    let mut fixture = Fixture::with_limits(limits);
    fixture.add(job("1")).unwrap();
    let first = fixture.claim();
    fixture.complete(&first).unwrap();
    fixture.add(NewJob { depends_on: vec![id_of("1")], ..grouped("2") }).unwrap();
    fixture.pass(100);
    fixture.pass(100);
    assert_eq!(fixture.state.job(&id_of("1")), None, "its id is free again");
    fixture.add(grouped("1")).unwrap();
    cancel(&mut fixture, "2");
    retry(&mut fixture, "2").unwrap();
    assert_eq!(fixture.claim_ids(|_| ()), ["2"]);
}

// ---- many jobs

#[test]
fn bulk_retry_takes_the_oldest_of_a_state_up_to_its_limit() {
    let mut fixture = Fixture::new();
    for id in ["1", "2", "3", "4"] {
        fixture.add(job(id)).unwrap();
    }
    for id in ["4", "3", "1"] {
        cancel(&mut fixture, id);
    }
    let rev = fixture.rev();
    assert_eq!(retry_all(&mut fixture, JobState::Cancelled, 2), Ok(vec![id_of("1"), id_of("3")]));
    assert_eq!(fixture.rev(), rev + 2, "one revision per job");
    assert_eq!(retry_all(&mut fixture, JobState::Failed, 2), Ok(Vec::new()));
    assert_eq!(fixture.rev(), rev + 2);
    assert_eq!(retry_all(&mut fixture, JobState::Cancelled, 1000), Ok(vec![id_of("4")]));
}

#[test]
fn dry_run_names_what_the_retry_then_puts_back() {
    let mut fixture = Fixture::new();
    for id in ["1", "2", "3"] {
        fixture.add(job(id)).unwrap();
        cancel(&mut fixture, id);
    }
    let queue = QueueName::parse("default").unwrap();
    let planned =
        fixture.state.retriable(&RetryJobs { queue, state: JobState::Cancelled, limit: 2 });
    assert_eq!(retry_all(&mut fixture, JobState::Cancelled, 2), Ok(planned));
}

#[test]
fn bulk_retry_refuses_unknown_queues_unfinished_states_and_invalid_limits() {
    let mut fixture = Fixture::new();
    let queue = QueueName::parse("default").unwrap();
    assert_eq!(
        retry_all(&mut fixture, JobState::Pending, 0),
        Err(Rejection::QueueNotFound { queue })
    );
    fixture.add(job("1")).unwrap();
    let mut field_of = |state, limit| match retry_all(&mut fixture, state, limit) {
        Err(Rejection::Invalid { index: 0, field, .. }) => field.to_string(),
        other => panic!("unexpected answer: {other:?}"),
    };
    assert_eq!(field_of(JobState::Pending, 0), "state");
    assert_eq!(field_of(JobState::Failed, 0), "limit");
    assert_eq!(field_of(JobState::Failed, RETRY_MAX + 1), "limit");
}

// ---- limits, purges and deletion of queues

fn set_limits(fixture: &mut Fixture, max_jobs: Option<u64>, max_bytes: Option<u64>) {
    let patch = |limit: Option<u64>| limit.map_or(Patch::Keep, Patch::Set);
    let set = SetQueue {
        max_jobs: patch(max_jobs),
        max_bytes: patch(max_bytes),
        ..SetQueue::unchanged(QueueName::parse("default").unwrap())
    };
    fixture.act(Action::SetQueue(set)).unwrap();
}

fn purge(fixture: &mut Fixture) {
    fixture.act(Action::PurgeQueue(QueueName::parse("default").unwrap())).unwrap();
}

#[test]
fn retry_respects_the_limits_of_its_queue() {
    for (max_jobs, max_bytes) in [(Some(2), None), (None, Some(4))] {
        let mut fixture = Fixture::new();
        for id in ["1", "2", "3"] {
            fixture.add(job(id)).unwrap(); // of two bytes each
            cancel(&mut fixture, id);
        }
        set_limits(&mut fixture, max_jobs, max_bytes);
        let limit = 1000;
        let queue = QueueName::parse("default").unwrap();
        let dry_run = RetryJobs { queue, state: JobState::Cancelled, limit };
        let fitting = vec![id_of("1"), id_of("2")];
        assert_eq!(fixture.state.retriable(&dry_run), fitting);
        assert_eq!(retry_all(&mut fixture, JobState::Cancelled, limit), Ok(fitting));
        let rev = fixture.rev();
        let full = retry(&mut fixture, "3");
        assert!(matches!(full, Err(Rejection::Full { retry_after_ms: 1_000, .. })), "{full:?}");
        assert_eq!(retry_all(&mut fixture, JobState::Cancelled, limit), Ok(Vec::new()));
        assert_eq!(fixture.rev(), rev);
    }
}

#[test]
fn job_of_a_deleted_queue_cannot_be_put_back() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    cancel(&mut fixture, "1");
    let queue = QueueName::parse("default").unwrap();
    fixture.act(Action::DeleteQueue(queue.clone())).unwrap();
    assert_eq!(retry(&mut fixture, "1"), Err(Rejection::QueueNotFound { queue: queue.clone() }));
    assert_eq!(
        retry_all(&mut fixture, JobState::Cancelled, 1),
        Err(Rejection::QueueNotFound { queue })
    );
    fixture.add(job("2")).unwrap();
    assert_eq!(retry(&mut fixture, "1"), Ok(vec![id_of("1")]), "its queue exists again");
}

#[test]
fn purged_job_can_be_retried_before_it_is_cleared() {
    let mut fixture = Fixture::with_limits(Limits { steps_max: 1, ..Limits::default() });
    for id in ["1", "2", "3", "4"] {
        fixture.add(job(id)).unwrap();
    }
    let grant = fixture.claim();
    purge(&mut fixture);
    assert!(fixture.state.deadlines().is_behind);
    assert_eq!(retry(&mut fixture, "3"), Ok(vec![id_of("3")]));
    let state_after = |fixture: &mut Fixture| {
        while fixture.state.deadlines().is_behind {
            fixture.pass(0);
        }
        ["1", "2", "3", "4"].map(|id| fixture.state_of(id))
    };
    let cancelled = JobState::Cancelled;
    assert_eq!(state_after(&mut fixture), [cancelled, cancelled, JobState::Pending, cancelled]);
    assert!(fixture.complete(&grant).is_err(), "the token of a purged job is invalid");
    assert_eq!(
        retry_all(&mut fixture, cancelled, 1000),
        Ok(["1", "2", "4"].map(id_of).to_vec()),
        "purged jobs count as cancelled"
    );
    assert_eq!(fixture.claim_ids(|_| ()), ["1", "2", "3", "4"]);
}

#[test]
fn dependants_of_a_purged_job_keep_waiting_if_it_is_retried_in_time() {
    let mut fixture = Fixture::with_limits(Limits { steps_max: 1, ..Limits::default() });
    for id in ["1", "2", "3"] {
        fixture.add(job(id)).unwrap();
    }
    fixture.add(NewJob { depends_on: vec![id_of("3")], ..job_in("4", "other", "x", 0) }).unwrap();
    purge(&mut fixture);
    retry(&mut fixture, "3").unwrap();
    while fixture.state.deadlines().is_behind {
        fixture.pass(0);
    }
    assert_eq!(fixture.state_of("4"), JobState::Blocked);
    assert_eq!(fixture.claim().job.as_str(), "3");
}

#[test]
fn purged_dependency_does_not_hold_a_job_that_is_put_back() {
    let mut fixture = Fixture::with_limits(Limits { steps_max: 1, ..Limits::default() });
    for id in ["1", "2", "3"] {
        fixture.add(job(id)).unwrap();
    }
    fixture.add(NewJob { depends_on: vec![id_of("3")], ..job_in("4", "other", "x", 0) }).unwrap();
    cancel(&mut fixture, "4");
    purge(&mut fixture);
    retry(&mut fixture, "4").unwrap();
    assert_eq!(fixture.state_of("4"), JobState::Pending);
}

#[test]
fn purged_head_holds_its_group_until_it_is_cleared() {
    let mut fixture = Fixture::with_limits(Limits { steps_max: 1, ..Limits::default() });
    for id in ["0", "1"] {
        fixture.add(if id == "0" { job(id) } else { grouped(id) }).unwrap();
    }
    purge(&mut fixture);
    fixture.add(NewJob { queue: QueueName::parse("other").unwrap(), ..grouped("2") }).unwrap();
    while fixture.state.deadlines().is_behind {
        fixture.pass(0);
    }
    assert_eq!(fixture.claim_ids(|_| ()), ["2"]);
    retry(&mut fixture, "1").unwrap();
    assert_eq!(fixture.claim_ids(|_| ()), [""; 0], "job 2 is leased");
}

// ---- snapshots

#[test]
fn state_with_retried_jobs_is_restored_as_it_was_frozen() {
    let mut fixture = Fixture::new();
    for id in ["1", "2"] {
        fixture.add(grouped(id)).unwrap();
    }
    cancel(&mut fixture, "1");
    fixture.claim();
    retry(&mut fixture, "1").unwrap(); // before a leased one of its group
    let worker = crate::WorkerId::parse("w2").unwrap();
    fixture.act(Action::DrainWorker { worker, is_draining: true }).unwrap();
    let image = fixture.state.freeze();
    let records = image.records().map(Ok::<_, std::convert::Infallible>);
    assert_eq!(State::restore(records).unwrap(), fixture.state);
}

#[test]
fn a_discard_stops_at_a_number_of_dependencies() {
    let mut fixture = Fixture::new();
    fixture.run(Command::SwitchVersion(Version::SEVENTH)).unwrap();
    fixture.add(job("parent")).unwrap();
    cancel(&mut fixture, "parent");
    for n in 0..60 {
        fixture.add(after(&format!("child-{n}"), &["parent"; 1000])).unwrap();
    }
    let discard = crate::DiscardJobs { queue: QueueName::parse("default").unwrap(), limit: 100 };
    for count in [50, 10] {
        let reply = fixture.act(Action::DiscardJobs(discard.clone()));
        assert_eq!(reply, Ok(CommandReply::Discarded { effect: CallEffect::First, count }));
    }
}

#[test]
fn a_retry_keeps_a_delay_but_no_backoff() {
    let mut fixture = Fixture::new();
    fixture.run(Command::SwitchVersion(Version::EIGHTH)).unwrap();
    for id in ["failing", "snoozed"] {
        fixture.add(job(id)).unwrap();
    }
    let (failing, snoozed) = (fixture.claim(), fixture.claim());
    fixture.fail(&failing, Retry::After(5_000)).unwrap();
    let release = crate::Release { lease: held(&snoozed), delay_ms: 5_000 };
    fixture.run(Command::Release(release)).unwrap();
    fixture.act(Action::PurgeQueue(failing.queue)).unwrap();
    retry_all(&mut fixture, JobState::Cancelled, 10).unwrap();
    assert_eq!(fixture.state_of("failing"), JobState::Pending);
    for (ms, state) in [(4_999, JobState::Scheduled), (1, JobState::Pending)] {
        fixture.pass(ms);
        assert_eq!(fixture.state_of("snoozed"), state);
    }
}

#[test]
fn a_kept_delay_makes_no_job_larger() {
    assert_eq!(size_of::<Phase>(), size_of::<crate::model::lease::Lease>());
}

#[test]
fn a_job_that_begins_to_wait_has_changed() {
    let mut fixture = Fixture::new();
    fixture.run(Command::SwitchVersion(Version::TENTH)).unwrap();
    let delayed = |job: NewJob| NewJob { delay: Delay::For(3_600_000), ..job };
    fixture.add(job("first")).unwrap();
    fixture.add(delayed(after("next", &["first"]))).unwrap();
    fixture.add(delayed(job("delayed"))).unwrap();
    fixture.add(delayed(job("untouched"))).unwrap();
    fixture.add(after("blocked", &["untouched"])).unwrap();
    cancel(&mut fixture, "delayed");
    cancel(&mut fixture, "blocked");
    let counted_at = fixture.state.wall;

    fixture.pass(10);
    let first = fixture.claim();
    fixture.complete(&first).unwrap();
    retry(&mut fixture, "delayed").unwrap();
    retry(&mut fixture, "blocked").unwrap();

    let restored = State::restore(fixture.state.freeze().records().map(Ok::<_, String>)).unwrap();
    for state in [&fixture.state, &restored] {
        let jobs: Vec<_> = state.jobs.values().collect();
        let changed = jobs.iter().filter(|job| job.changed_at() > counted_at);
        let changed: Vec<_> = changed.map(|job| (job.id.as_str(), job.state())).collect();
        let expected = [
            ("first", JobState::Completed),
            ("next", JobState::Scheduled),
            ("delayed", JobState::Scheduled),
            ("blocked", JobState::Blocked),
        ];
        assert_eq!(changed, expected);
    }
}
