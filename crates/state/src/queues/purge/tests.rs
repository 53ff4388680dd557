//! Tests of purges, one rule at a time.

use std::{convert::Infallible, ops::RangeInclusive};

use super::*;
use crate::{
    Action, ApplyResult, Cancel, Claim, ClaimedJob, Command, Complete, Delay, Filter, GroupName,
    HeartbeatItemStatus, JobId, JobOrTombstone, JobState, JobView, Limits, NewJob,
    OnDependencyFailure, Operation, Patch, Record, RestoreError, RetryJobs, SetQueue, WallMs,
    WorkerId, invariants,
    state::tests::{Fixture, grant_in, held, id_of, job, job_in},
};

/// A bench in which purged jobs stay uncleared until a test allows it.
fn uncleared() -> Fixture {
    Fixture::with_limits(Limits { steps_max: 0, ..Limits::default() })
}

fn clear_up_to(fixture: &mut Fixture, steps_max: u32) -> ApplyResult {
    fixture.state.limits.steps_max = steps_max;
    let applied = fixture.pass(0);
    fixture.state.limits.steps_max = 0;
    applied
}

fn queue(name: &str) -> QueueName {
    QueueName::parse(name).unwrap()
}

fn set_nothing() -> SetQueue {
    SetQueue::unchanged(queue("default"))
}

fn purge(fixture: &mut Fixture) -> ApplyResult {
    let request_id = fixture.fresh_claim().request_id;
    let action = Action::PurgeQueue(queue("default"));
    fixture.apply(Command::Operate(Operation { request_id, action }))
}

fn count_in(applied: &ApplyResult) -> u64 {
    match applied.outcomes[0].result {
        Ok(CommandReply::Purged { effect: CallEffect::First, count }) => count,
        ref other => panic!("unexpected answer to a purge: {other:?}"),
    }
}

fn add_all(fixture: &mut Fixture, numbers: RangeInclusive<u32>) {
    for number in numbers {
        fixture.add(job(&number.to_string())).unwrap();
    }
}

fn after(id: &str, dependency: &str) -> NewJob {
    NewJob { depends_on: vec![id_of(dependency)], ..job(id) }
}

fn grouped(id: &str, queue: &str) -> NewJob {
    NewJob { group: Some(GroupName::parse("g").unwrap()), ..job_in(id, queue, "x", 50) }
}

fn view(fixture: &Fixture, id: &str) -> JobView {
    match fixture.state.job(&id_of(id)) {
        Some(JobOrTombstone::Job(view)) => *view,
        other => panic!("{id} is {other:?}"),
    }
}

fn ended(id: &str) -> Change {
    Change::Ended { job: id_of(id), state: JobState::Cancelled }
}

fn is_ended(change: &Change) -> Option<&JobId> {
    match change {
        Change::Ended { job, .. } => Some(job),
        _ => None,
    }
}

fn assert_restores(fixture: &Fixture) {
    let records = fixture.state.freeze();
    let restored = State::restore(records.records().map(Ok::<_, Infallible>)).unwrap();
    assert_eq!(restored, fixture.state);
    invariants::check(&restored).unwrap();
}

// ---- immediate effects

#[test]
fn purge_cancels_jobs_in_every_unfinished_state_at_once_and_finished_ones_stay() {
    let mut fixture = uncleared();
    add_all(&mut fixture, 1..=4);
    let grants = [fixture.claim(), fixture.claim(), fixture.claim()];
    fixture.complete(&grants[0]).unwrap();
    fixture.beat(&grants[1], None);
    fixture.add(NewJob { delay: Delay::For(50), ..job("5") }).unwrap();
    fixture.add(NewJob { delay: Delay::Until(WallMs(2_000_000)), ..job("6") }).unwrap();
    fixture.add(after("7", "5")).unwrap();
    fixture.add(job_in("8", "other", "x", 1)).unwrap();
    let rev = fixture.rev();
    fixture.pass(5);
    let purged = purge(&mut fixture);
    assert_eq!((count_in(&purged), fixture.rev()), (6, rev + 1));
    assert_eq!(purged.changes, [Change::Purged { queue: queue("default") }]);

    for id in ["2", "3", "4", "5", "6", "7"] {
        let view = view(&fixture, id);
        assert_eq!(view.state, JobState::Cancelled, "{id}");
        assert_eq!((view.finished_at, view.lease), (Some(WallMs(1_000_005)), None));
        assert_eq!(view.run_at, None);
        let ends = view.attempts.iter().map(|attempt| (attempt.end, attempt.ended_at));
        let cancelled = (Some(AttemptEnd::Cancelled), Some(WallMs(1_000_005)));
        assert!(ends.into_iter().all(|end| end == cancelled));
    }
    assert_eq!(
        (fixture.state_of("1"), fixture.state_of("8")),
        (JobState::Completed, JobState::Pending)
    );
    let seen = fixture.state.queue(&queue("default")).unwrap();
    assert_eq!((seen.bytes, seen.totals.unfinished, seen.totals.oldest_pending), (0, 0, None));
    let by_status = [(JobState::Completed, 1), (JobState::Cancelled, 6)];
    assert_eq!(seen.totals.by_status, by_status.into());
    let all = [(JobState::Pending, 1), (JobState::Completed, 1), (JobState::Cancelled, 6)];
    assert_eq!(fixture.state.totals().by_status, all.into());
    assert_eq!(fixture.claim_ids(|_| ()), ["8"]);
    assert!(fixture.state.deadlines().is_behind);
    assert_restores(&fixture);
}

#[test]
fn purged_jobs_are_listed_as_cancelled_at_once_and_in_the_history_once_cleared() {
    let mut fixture = uncleared();
    add_all(&mut fixture, 1..=2);
    purge(&mut fixture);
    let filter = Filter { states: vec![JobState::Cancelled], ..Filter::default() };
    assert_eq!(fixture.state.list(&filter, None, 10).items.len(), 2);
    let filter = Filter { states: vec![JobState::Pending], ..Filter::default() };
    assert_eq!(fixture.state.list(&filter, None, 10).items.len(), 0);
    assert_eq!(fixture.state.history(&[], 10), []);
    clear_up_to(&mut fixture, 10);
    assert_eq!(fixture.state.history(&[], 10).len(), 2);
}

#[test]
fn tokens_of_purged_jobs_are_invalid_and_their_workers_are_told() {
    let mut fixture = uncleared();
    add_all(&mut fixture, 1..=1);
    let claim = fixture.fresh_claim();
    let grant = grant_in(&fixture.claim_with(claim.clone())[0]).clone();
    purge(&mut fixture);
    for _ in ["before it is cleared", "after"] {
        let rev = fixture.rev();
        let stale = Rejection::StaleToken {
            job: id_of("1"),
            current_token: None,
            holder: None,
            state: JobState::Cancelled,
            ended_as: Some(AttemptEnd::Cancelled),
        };
        assert_eq!(fixture.complete(&grant), Err(stale));
        assert_eq!(fixture.beat(&grant, None), HeartbeatItemStatus::CancelRequested);
        let lost =
            ClaimedJob::Lost { job: id_of("1"), token: grant.token, state: JobState::Cancelled };
        assert!(fixture.state.would_grant(&claim));
        assert_eq!(fixture.claim_with(claim.clone()), [lost]);
        let held = fixture.state.for_worker(&WorkerId::parse("w1").unwrap(), 10);
        assert_eq!((held.count, held.jobs.len()), (0, 0));
        let cancel = Command::Cancel(Cancel { job: id_of("1") });
        assert_eq!(fixture.run(cancel), Ok(CommandReply::Cancelled(CallEffect::Duplicate)));
        let Ok(CommandReply::Added(added)) = fixture.add(job("1")) else {
            panic!("a repeat is accepted")
        };
        assert_eq!((added[0].effect, added[0].state), (CallEffect::Duplicate, JobState::Cancelled));
        assert_eq!(fixture.rev(), rev);
        clear_up_to(&mut fixture, 10);
    }
}

#[test]
fn purge_of_an_empty_queue_changes_nothing_and_later_jobs_are_not_purged() {
    let mut fixture = uncleared();
    add_all(&mut fixture, 1..=1);
    purge(&mut fixture);
    let rev = fixture.rev();
    let nothing = purge(&mut fixture);
    assert_eq!((count_in(&nothing), nothing.changes.len(), fixture.rev()), (0, 0, rev));
    add_all(&mut fixture, 2..=2);
    assert_eq!(fixture.state_of("2"), JobState::Pending);
    clear_up_to(&mut fixture, 10);
    assert_eq!(fixture.claim_ids(|_| ()), ["2"]);
}

#[test]
fn oldest_purge_that_covers_a_job_sets_its_end() {
    let mut fixture = uncleared();
    add_all(&mut fixture, 1..=2);
    purge(&mut fixture);
    fixture.pass(10);
    add_all(&mut fixture, 3..=3);
    assert_eq!(count_in(&purge(&mut fixture)), 1);
    let finished = |fixture: &Fixture, id| view(fixture, id).finished_at;
    let expected = [Some(WallMs(1_000_000)), Some(WallMs(1_000_000)), Some(WallMs(1_000_010))];
    assert_eq!(["1", "2", "3"].map(|id| finished(&fixture, id)), expected);
    assert_restores(&fixture);
    clear_up_to(&mut fixture, 2);
    assert_eq!(["1", "2", "3"].map(|id| finished(&fixture, id)), expected);
    assert_restores(&fixture);
    clear_up_to(&mut fixture, 1);
    assert!(!fixture.state.deadlines().is_behind);
}

#[test]
fn purge_opens_a_queue_that_had_reached_its_lease_limit() {
    let mut fixture = uncleared();
    let set = SetQueue { max_jobs: Patch::Set(1), max_leased: Patch::Set(1), ..set_nothing() };
    fixture.act(Action::SetQueue(set)).unwrap();
    add_all(&mut fixture, 1..=1);
    fixture.claim();
    purge(&mut fixture);
    add_all(&mut fixture, 2..=2); // there is capacity again, too
    assert_eq!(fixture.claim_ids(|_| ()), ["2"]);
    let cleared = clear_up_to(&mut fixture, 10);
    assert_eq!(cleared.changes, [ended("1")]);
}

#[test]
fn new_job_that_depends_on_a_purged_job_fails_at_once() {
    let mut fixture = uncleared();
    add_all(&mut fixture, 1..=1);
    purge(&mut fixture);
    fixture.add(after("2", "1")).unwrap();
    assert_eq!(view(&fixture, "2").error.as_deref(), Some("its dependency 1 is cancelled"));
    let on_dependency_failure = OnDependencyFailure::Run;
    fixture.add(NewJob { on_dependency_failure, ..after("3", "1") }).unwrap();
    assert_eq!(fixture.claim_ids(|_| ()), ["3"]);
}

// ---- clearing in later entries

#[test]
fn each_entry_clears_a_limited_number_in_add_order_without_a_revision() {
    let mut fixture = uncleared();
    add_all(&mut fixture, 1..=5);
    let grant = fixture.claim();
    fixture.release(&grant).unwrap();
    fixture.claim();
    fixture.state.limits.steps_max = 2;
    let purged = purge(&mut fixture);
    let expected = [Change::Purged { queue: queue("default") }, ended("1"), ended("2")];
    assert_eq!(purged.changes, expected, "the purge's own entry clears as many jobs as allowed");
    let rev = fixture.rev();
    fixture.state.limits.steps_max = 0;
    assert_eq!(clear_up_to(&mut fixture, 2).changes, [ended("3"), ended("4")]);
    assert_eq!(clear_up_to(&mut fixture, 2).changes, [ended("5")]);
    assert_eq!(fixture.rev(), rev);
    assert!(!fixture.state.deadlines().is_behind);
    assert_restores(&fixture);
}

#[test]
fn many_purges_of_a_queue_are_cleared_in_add_order_even_with_retries_between() {
    let mut fixture = uncleared();
    for numbers in [1..=3, 4..=5, 6..=7] {
        let count = numbers.clone().count() as u64;
        add_all(&mut fixture, numbers);
        assert_eq!(count_in(&purge(&mut fixture)), count);
    }
    assert_restores(&fixture);
    assert_eq!(clear_up_to(&mut fixture, 1).changes, [ended("1")]);
    for id in ["6", "1", "4"] {
        fixture.act(Action::RetryJob(id_of(id))).unwrap();
    }
    assert_eq!(count_in(&purge(&mut fixture)), 3, "a fourth purge covers the retried jobs");
    assert_restores(&fixture);
    for id in ["1", "2", "3", "4", "5", "6", "7"] {
        assert_eq!(clear_up_to(&mut fixture, 1).changes, [ended(id)]);
        assert_restores(&fixture);
    }
    assert!(!fixture.state.deadlines().is_behind);
}

#[test]
fn queues_are_cleared_by_name() {
    let mut fixture = uncleared();
    for (id, name) in [("1", "b"), ("2", "a"), ("3", "b"), ("4", "a")] {
        fixture.add(job_in(id, name, "x", 50)).unwrap();
    }
    for name in ["b", "a"] {
        fixture.act(Action::PurgeQueue(queue(name))).unwrap();
    }
    let cleared = clear_up_to(&mut fixture, 10).changes;
    let order: Vec<_> = cleared.iter().filter_map(is_ended).map(JobId::as_str).collect();
    assert_eq!(order, ["2", "4", "1", "3"]);
}

#[test]
fn purged_job_is_buried_when_the_retention_since_its_purge_is_over() {
    let mut fixture = uncleared();
    add_all(&mut fixture, 1..=1);
    purge(&mut fixture);
    fixture.pass(3_000_000);
    clear_up_to(&mut fixture, 1);
    fixture.state.limits.steps_max = 10;
    fixture.pass(599_999);
    assert!(matches!(fixture.state.job(&id_of("1")), Some(JobOrTombstone::Job(_))));
    fixture.pass(1);
    assert!(matches!(fixture.state.job(&id_of("1")), Some(JobOrTombstone::Tombstone(_))));
}

#[test]
fn clearing_a_job_frees_its_group_and_wakes_its_dependants() {
    let mut fixture = uncleared();
    fixture.add(grouped("1", "default")).unwrap();
    fixture.add(grouped("2", "other")).unwrap();
    let in_other = NewJob { queue: queue("other"), ..after("3", "1") };
    fixture.add(in_other).unwrap();
    fixture.claim();
    purge(&mut fixture);
    assert_eq!(fixture.claim_ids(|_| ()), [""; 0]);
    assert_eq!(fixture.state_of("3"), JobState::Blocked);
    assert_restores(&fixture);
    clear_up_to(&mut fixture, 2);
    assert_eq!(fixture.claim_ids(|_| ()), ["2"]);
    assert_eq!(fixture.state_of("3"), JobState::Failed);
}

#[test]
fn due_timer_or_dependency_only_clears_a_purged_job() {
    let mut fixture = uncleared();
    add_all(&mut fixture, 1..=2);
    fixture.add(NewJob { expires_in_ms: Some(40_000), ..job("3") }).unwrap();
    fixture.add(NewJob { delay: Delay::Until(WallMs(1_040_000)), ..job("4") }).unwrap();
    fixture.add(NewJob { queue: queue("other"), ..job("5") }).unwrap();
    fixture.add(after("6", "5")).unwrap();
    let second = Claim { queues: vec![queue("default")], ..fixture.fresh_claim() };
    fixture.claim_with(second);
    let other = Claim { queues: vec![queue("other")], ..fixture.fresh_claim() };
    let other = grant_in(&fixture.claim_with(other)[0]).clone();
    assert_eq!(count_in(&purge(&mut fixture)), 5);
    fixture.complete(&other).unwrap();
    let rev = fixture.rev();
    fixture.pass(40_000);
    let order = (0..5).map(|_| clear_up_to(&mut fixture, 1).changes).collect::<Vec<_>>().concat();
    // Job by job: its lease, its expiry, its wall clock, its dependency. Nothing of the last job is due.
    assert_eq!(order, ["1", "3", "4", "6", "2"].map(ended));
    assert_eq!(fixture.rev(), rev);
    assert!(!fixture.state.deadlines().is_behind);
}

#[test]
fn purged_queue_can_be_deleted_at_once_and_disappears_with_its_last_job() {
    let mut fixture = uncleared();
    add_all(&mut fixture, 1..=2);
    purge(&mut fixture);
    let delete = Action::DeleteQueue(queue("default"));
    assert_eq!(fixture.act(delete), Ok(CommandReply::QueueDeleted(CallEffect::First)));
    assert_restores(&fixture);
    clear_up_to(&mut fixture, 10);
    assert_eq!(fixture.state_of("2"), JobState::Cancelled);
    fixture.state.limits.steps_max = 10;
    fixture.pass(3_600_000);
    assert!(fixture.state.totals().queues.is_empty());
}

#[test]
fn follow_ups_added_to_a_purging_queue_are_not_purged() {
    let mut fixture = uncleared();
    fixture.add(job_in("1", "other", "x", 50)).unwrap();
    let grant = fixture.claim();
    add_all(&mut fixture, 2..=3);
    purge(&mut fixture);
    let follow_ups = vec![job("4")];
    fixture
        .run(Command::Complete(Complete { lease: held(&grant), result: None, follow_ups }))
        .unwrap();
    clear_up_to(&mut fixture, 10);
    assert_eq!(fixture.claim_ids(|_| ()), ["4"]);
}

// ---- retries of purged jobs

#[test]
fn retried_job_is_exempt_from_earlier_purges_but_not_from_later_ones() {
    let mut fixture = uncleared();
    add_all(&mut fixture, 1..=4);
    let grant = fixture.claim();
    fixture.complete(&grant).unwrap();
    purge(&mut fixture);
    // Job 1 had finished; job 2 is only covered by the purge.
    for id in ["1", "2"] {
        fixture.act(Action::RetryJob(id_of(id))).unwrap();
    }
    let states = |fixture: &Fixture| ["1", "2", "3", "4"].map(|id| fixture.state_of(id));
    let cancelled = JobState::Cancelled;
    assert_eq!(states(&fixture), [JobState::Pending, JobState::Pending, cancelled, cancelled]);
    assert_eq!(fixture.claim_ids(|claim| claim.max = 1), ["1"]);
    assert_restores(&fixture);
    assert_eq!(clear_up_to(&mut fixture, 1).changes, [ended("3")]);
    assert_eq!(count_in(&purge(&mut fixture)), 2);
    assert_eq!(states(&fixture), [cancelled; 4]);
    assert_restores(&fixture);
    assert_eq!(clear_up_to(&mut fixture, 10).changes, ["1", "2", "4"].map(ended));
    assert_restores(&fixture);
}

#[test]
fn bulk_retry_of_cancelled_jobs_takes_cleared_and_purged_ones_in_add_order() {
    let mut fixture = uncleared();
    add_all(&mut fixture, 1..=5);
    fixture.run(Command::Cancel(Cancel { job: id_of("4") })).unwrap();
    fixture.claim();
    purge(&mut fixture);
    let set = SetQueue { max_jobs: Patch::Set(4), ..set_nothing() };
    fixture.act(Action::SetQueue(set)).unwrap();
    let retry = RetryJobs { queue: queue("default"), state: JobState::Cancelled, limit: 5 };
    let expected = ["1", "2", "3", "4"].map(id_of).to_vec();
    assert_eq!(fixture.state.retriable(&retry), expected, "there is no capacity for the fifth job");
    let three = RetryJobs { limit: 3, ..retry.clone() };
    assert_eq!(fixture.state.retriable(&three), expected[..3]);
    let running = RetryJobs { state: JobState::Running, ..retry.clone() };
    assert_eq!(fixture.state.retriable(&running), []);
    let retried = fixture.act(Action::RetryJobs(retry));
    assert_eq!(retried, Ok(CommandReply::Retried { effect: CallEffect::First, jobs: expected }));
    assert_restores(&fixture);
    assert_eq!(clear_up_to(&mut fixture, 10).changes, [ended("5")]);
    assert_eq!(fixture.claim_ids(|_| ()), ["1", "2", "3", "4"]);
}

#[test]
fn job_of_a_deleted_queue_is_not_retriable() {
    let mut fixture = uncleared();
    add_all(&mut fixture, 1..=1);
    purge(&mut fixture);
    fixture.act(Action::DeleteQueue(queue("default"))).unwrap();
    let retry = RetryJobs { queue: queue("default"), state: JobState::Cancelled, limit: 5 };
    assert_eq!(fixture.state.retriable(&retry), []);
}

#[test]
fn records_with_purges_that_contradict_the_jobs_are_refused() {
    let mut fixture = uncleared();
    add_all(&mut fixture, 1..=2);
    purge(&mut fixture);
    let restore = |edit: fn(&mut Vec<Purge>)| {
        let image = fixture.state.freeze();
        let edited = image.records().map(move |mut record| {
            if let Record::Queue(queue) = &mut record {
                edit(&mut queue.purges);
            }
            Ok::<_, Infallible>(record)
        });
        State::restore(edited.collect::<Vec<_>>())
    };
    assert_eq!(restore(|_| ()).as_ref(), Ok(&fixture.state));
    let contradicts = |restored| matches!(restored, Err(RestoreError::Contradiction(_)));
    assert!(contradicts(restore(|purges| purges[0].left = 1)));
    assert!(contradicts(restore(|purges| purges.push(Purge { left: 0, ..purges[0].clone() }))));
    assert!(contradicts(restore(|purges| purges[0].spared = [JobNumber(0)].into())));
}
