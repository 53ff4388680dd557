//! Tests of queues, one rule at a time.

use std::convert::Infallible;

use super::*;
use crate::{
    Action, Add, ApplyResult, Cancel, Claim, ClockMs, Command, Complete, JobState, NewJob,
    Operation, Payload, QueueView, WallMs, WorkType, invariants,
    state::tests::{Fixture, held, id_of, job, job_in},
};

fn queue(name: &str) -> QueueName {
    QueueName::parse(name).unwrap()
}

/// A request that changes no setting of the queue that [`job`] uses.
fn keep() -> SetQueue {
    SetQueue::unchanged(queue("default"))
}

fn set(fixture: &mut Fixture, set: SetQueue) -> bool {
    match fixture.act(Action::SetQueue(set)) {
        Ok(CommandReply::QueueSet { is_new, .. }) => is_new,
        other => panic!("the queue was not set: {other:?}"),
    }
}

fn pause(is_paused: bool) -> Action {
    Action::PauseQueue { queue: queue("default"), is_paused }
}

fn add_all(fixture: &mut Fixture, ids: &[&str]) {
    for id in ids {
        fixture.add(job(id)).unwrap();
    }
}

fn add_list(fixture: &mut Fixture, ids: &[&str]) -> Result<CommandReply, Rejection> {
    fixture.run(Command::Add(Add { jobs: ids.iter().map(|id| job(id)).collect() }))
}

fn view(fixture: &Fixture) -> QueueView {
    fixture.state.queue(&queue("default")).unwrap()
}

fn act(fixture: &mut Fixture, action: Action) -> ApplyResult {
    let request_id = fixture.fresh_claim().request_id;
    fixture.apply(Command::Operate(Operation { request_id, action }))
}

fn opened() -> Change {
    Change::Opened { queue: queue("default") }
}

fn ready(work_type: &str) -> Change {
    Change::Ready { queue: queue("default"), work_type: WorkType::parse(work_type).unwrap() }
}

fn would_grant(fixture: &mut Fixture) -> bool {
    let claim = fixture.fresh_claim();
    let listed = Claim { queues: vec![queue("default")], ..claim.clone() };
    let typed = Claim { work_types: vec![WorkType::parse("default").unwrap()], ..claim.clone() };
    let replies = [claim, listed, typed].map(|claim| fixture.state.would_grant(&claim));
    assert!(replies.iter().all(|reply| *reply == replies[0]), "{replies:?}");
    replies[0]
}

/// Checks that a state that is restored from its records is equal, and keeps all invariants.
fn assert_restores(fixture: &Fixture) {
    let records = fixture.state.freeze();
    let restored = State::restore(records.records().map(Ok::<_, Infallible>)).unwrap();
    assert_eq!(restored, fixture.state);
    invariants::check(&restored).unwrap();
}

// ---- existing and unknown queues

#[test]
fn queue_is_created_by_an_add_or_by_its_settings() {
    let mut fixture = Fixture::new();
    let not_found = Err(Rejection::QueueNotFound { queue: queue("default") });
    for action in
        [pause(true), Action::PurgeQueue(queue("default")), Action::DeleteQueue(queue("default"))]
    {
        assert_eq!(fixture.act(action), not_found);
    }
    assert_eq!((fixture.state.queue(&queue("default")), fixture.rev()), (None, 0));
    assert!(set(&mut fixture, keep()));
    assert!(!set(&mut fixture, keep()));
    assert_eq!(fixture.rev(), 1, "only the queue itself is new");
    fixture.add(job_in("1", "other", "x", 1)).unwrap();
    let names: Vec<_> = fixture.state.queues().into_iter().map(|view| view.name).collect();
    assert_eq!(names, [queue("default"), queue("other")]);
}

#[test]
fn settings_out_of_range_are_refused_by_name_and_change_nothing() {
    let mut fixture = Fixture::new();
    let faults = [
        ("max_jobs", SetQueue { max_jobs: Patch::Set(0), ..keep() }),
        ("max_bytes", SetQueue { max_bytes: Patch::Set(1 << 53), ..keep() }),
        ("default_lease_ms", SetQueue { default_lease_ms: Patch::Set(99), ..keep() }),
        ("max_attempts", SetQueue { max_attempts: Patch::Set(1_001), ..keep() }),
        ("max_leased", SetQueue { max_leased: Patch::Set(0), ..keep() }),
        ("rate_per_second", SetQueue { rate_per_second: Patch::Set(1_000_001), ..keep() }),
    ];
    for (name, fault) in faults {
        let refused = fixture.act(Action::SetQueue(fault));
        let Err(Rejection::Invalid { index: 0, field, reason }) = refused else {
            panic!("{name} was accepted: {refused:?}")
        };
        assert_eq!(&*field, name);
        assert!(reason.starts_with("must be "), "{reason}");
    }
    assert_eq!((fixture.state.queues(), fixture.rev()), (Vec::new(), 0));
}

#[test]
fn revision_rises_only_when_a_setting_changes_and_each_is_kept_until_cleared() {
    let mut fixture = Fixture::new();
    set(&mut fixture, SetQueue { max_jobs: Patch::Set(5), is_paused: Some(true), ..keep() });
    set(&mut fixture, SetQueue { max_jobs: Patch::Set(5), ..keep() });
    fixture.act(pause(true)).unwrap();
    assert_eq!(fixture.rev(), 1);
    set(&mut fixture, SetQueue { max_bytes: Patch::Set(6), ..keep() });
    let settings = view(&fixture).settings;
    assert_eq!((settings.max_jobs, settings.max_bytes), (Some(5), Some(6)));
    assert!(settings.is_paused && view(&fixture).totals.is_paused);
    set(&mut fixture, SetQueue { max_jobs: Patch::Clear, is_paused: Some(false), ..keep() });
    let max_bytes = Some(6);
    assert_eq!(view(&fixture).settings, QueueSettings { max_bytes, ..QueueSettings::default() });
    assert_eq!(fixture.rev(), 3);
    assert_restores(&fixture);
}

#[test]
fn jobs_use_the_default_lease_and_attempts_of_their_queue() {
    let mut fixture = Fixture::new();
    let (default_lease_ms, max_attempts) = (Patch::Set(5_000), Patch::Set(7));
    set(&mut fixture, SetQueue { default_lease_ms, max_attempts, ..keep() });
    add_all(&mut fixture, &["1"]);
    let (lease_ms, own_attempts) = (Some(6_000), Some(2));
    fixture.add(NewJob { lease_ms, max_attempts: own_attempts, ..job("2") }).unwrap();
    let (first, second) = (fixture.claim(), fixture.claim());
    assert_eq!((first.lease_ms, first.max_attempts), (5_000, 7));
    assert_eq!((second.lease_ms, second.max_attempts), (6_000, 2));
    set(&mut fixture, SetQueue { default_lease_ms: Patch::Clear, ..keep() });
    assert!(fixture.add(job("1")).is_ok(), "repeats are compared without defaults");
}

// ---- limits of adds

#[test]
fn add_beyond_max_jobs_is_refused_whole_and_a_repeat_is_not() {
    let mut fixture = Fixture::new();
    set(&mut fixture, SetQueue { max_jobs: Patch::Set(3), ..keep() });
    add_list(&mut fixture, &["1", "2"]).unwrap();
    let full = add_list(&mut fixture, &["3", "4"]);
    let reason = "queue default may have 3 unfinished jobs";
    assert_eq!(full, Err(Rejection::Full { reason: reason.into(), retry_after_ms: 1_000 }));
    assert_eq!(fixture.state.job(&id_of("3")), None);
    assert!(add_list(&mut fixture, &["1", "3", "3", "2"]).is_ok(), "only one of these jobs is new");
    assert!(add_list(&mut fixture, &["1", "2", "3"]).is_ok());
    assert!(fixture.add(job_in("4", "other", "x", 1)).is_ok(), "another queue has no limit");
    let grant = fixture.claim();
    fixture.complete(&grant).unwrap();
    assert!(add_list(&mut fixture, &["5"]).is_ok());
    assert_eq!(view(&fixture).totals.unfinished, 3);
}

#[test]
fn add_beyond_max_bytes_is_refused_and_bytes_of_finished_jobs_do_not_count() {
    let mut fixture = Fixture::new();
    let sized = |id: &str, size: usize| {
        let payload = Payload { bytes: vec![b'1'; size].into(), ..job(id).payload };
        NewJob { payload, ..job(id) }
    };
    set(&mut fixture, SetQueue { max_bytes: Patch::Set(10), ..keep() });
    fixture.add(sized("1", 6)).unwrap();
    let full = fixture.add(sized("2", 5));
    let reason = "queue default may have 10 payload bytes of unfinished jobs";
    assert_eq!(full, Err(Rejection::Full { reason: reason.into(), retry_after_ms: 1_000 }));
    fixture.add(sized("3", 4)).unwrap();
    assert_eq!(view(&fixture).bytes, 10);
    fixture.run(Command::Cancel(Cancel { job: id_of("1") })).unwrap();
    assert_eq!(view(&fixture).bytes, 4);
    fixture.add(sized("2", 5)).unwrap();
    assert_restores(&fixture);
}

#[test]
fn full_queue_accepts_follow_ups_and_counts_them() {
    let mut fixture = Fixture::new();
    set(&mut fixture, SetQueue { max_jobs: Patch::Set(1), ..keep() });
    add_all(&mut fixture, &["1"]);
    let grant = fixture.claim();
    let follow_ups = vec![job("2"), job("3")];
    fixture
        .run(Command::Complete(Complete { lease: held(&grant), result: None, follow_ups }))
        .unwrap();
    assert_eq!(view(&fixture).totals.unfinished, 2);
    assert!(matches!(add_list(&mut fixture, &["4"]), Err(Rejection::Full { .. })));
}

// ---- pausing

#[test]
fn claims_get_no_jobs_of_a_paused_queue_and_resuming_notifies_waiting_claims() {
    let mut fixture = Fixture::new();
    add_all(&mut fixture, &["1"]);
    fixture.act(pause(true)).unwrap();
    add_all(&mut fixture, &["2"]);
    fixture.add(job_in("3", "other", "default", 0)).unwrap();
    assert_eq!(fixture.claim_ids(|_| ()), ["3"]);
    assert!(!would_grant(&mut fixture));
    assert_restores(&fixture);
    assert_eq!(act(&mut fixture, pause(false)).changes, [opened()]);
    assert!(would_grant(&mut fixture));
    assert_eq!(fixture.claim_ids(|claim| claim.queues = vec![queue("default")]), ["1", "2"]);
}

#[test]
fn leases_continue_in_a_paused_queue_and_opening_an_empty_queue_notifies_no_claims() {
    let mut fixture = Fixture::new();
    add_all(&mut fixture, &["1"]);
    let grant = fixture.claim();
    fixture.act(pause(true)).unwrap();
    fixture.complete(&grant).unwrap();
    assert_eq!(act(&mut fixture, pause(false)).changes, []);
}

// ---- the limit of leased jobs

#[test]
fn claims_stop_at_max_leased_and_the_end_of_a_lease_is_reported_for_every_type() {
    let mut fixture = Fixture::new();
    set(&mut fixture, SetQueue { max_leased: Patch::Set(2), ..keep() });
    add_all(&mut fixture, &["1", "2", "3"]);
    fixture.add(job_in("4", "default", "a", 50)).unwrap();
    assert_eq!(fixture.claim_ids(|_| ()), ["1", "2"]);
    assert!(!would_grant(&mut fixture));
    assert_restores(&fixture);
    let changes = fixture.apply(Command::Cancel(Cancel { job: id_of("1") })).changes;
    let ended = Change::Ended { job: id_of("1"), state: JobState::Cancelled };
    assert_eq!(changes, [ended, ready("a"), ready("default")]);
    assert_eq!(fixture.claim_ids(|_| ()), ["3"]);
    let changes = fixture.pass(30_000).changes;
    assert_eq!(changes[..3], [ready("default"), ready("a"), ready("default")]);
}

#[test]
fn every_free_slot_below_max_leased_is_reported() {
    let mut fixture = Fixture::new();
    set(&mut fixture, SetQueue { max_leased: Patch::Set(2), ..keep() });
    add_all(&mut fixture, &["1", "2", "3", "4"]);
    assert_eq!(fixture.claim_ids(|_| ()), ["1", "2"]);
    for name in ["1", "2"] {
        let changes = fixture.apply(Command::Cancel(Cancel { job: id_of(name) })).changes;
        let ended = Change::Ended { job: id_of(name), state: JobState::Cancelled };
        assert_eq!(changes, [ended, ready("default")], "after job {name}");
    }
    set(&mut fixture, SetQueue { max_leased: Patch::Clear, ..keep() });
    fixture.claim();
    let changes = fixture.apply(Command::Cancel(Cancel { job: id_of("3") })).changes;
    assert_eq!(changes.len(), 1, "no claim waits for a slot in a queue without a limit");
}

// Situation: jobs of very many types wait for slots of a limited queue. Claim: the end of a lease reports one change, not one
// for each type.
#[test]
fn free_slot_that_very_many_types_wait_for_is_one_change() {
    let mut fixture = Fixture::new();
    set(&mut fixture, SetQueue { max_leased: Patch::Set(2), ..keep() });
    let kinds = crate::jobs::dispatch::KINDS_REPORTED_MAX + 1;
    for number in 0..kinds + 2 {
        fixture.add(job_in(&number.to_string(), "default", &format!("kind-{number}"), 50)).unwrap();
    }
    assert_eq!(fixture.claim_ids(|_| ()), ["0", "1"]);
    let mut report_of = |id| {
        let changes = fixture.apply(Command::Cancel(Cancel { job: id_of(id) })).changes;
        changes.into_iter().filter(|change| !matches!(change, Change::Ended { .. })).collect()
    };
    let all: Vec<Change> = report_of("0");
    assert_eq!(all, [opened()]);
    report_of("2");
    let each: Vec<Change> = report_of("1");
    assert_eq!((each.len(), &each[0]), (kinds - 1, &ready("kind-10")));
}

#[test]
fn raising_max_leased_opens_the_queue_and_lowering_it_takes_no_lease_away() {
    let mut fixture = Fixture::new();
    add_all(&mut fixture, &["1", "2", "3"]);
    let first = fixture.claim();
    fixture.claim();
    set(&mut fixture, SetQueue { max_leased: Patch::Set(1), ..keep() });
    fixture.complete(&first).unwrap();
    assert!(!would_grant(&mut fixture), "the other job is still leased");
    let raise = Action::SetQueue(SetQueue { max_leased: Patch::Set(2), ..keep() });
    assert_eq!(act(&mut fixture, raise).changes, [opened()]);
    assert_eq!(fixture.claim_ids(|_| ()), ["3"]);
}

// ---- the rate limit

fn with_rate(rate: u32, ids: &[&str]) -> Fixture {
    let mut fixture = Fixture::new();
    set(&mut fixture, SetQueue { rate_per_second: Patch::Set(rate), ..keep() });
    add_all(&mut fixture, ids);
    fixture
}

#[test]
fn grants_stop_at_the_rate_limit_until_the_second_is_over() {
    let mut fixture = with_rate(2, &["1", "2", "3", "4", "5"]);
    assert_eq!(fixture.claim_ids(|_| ()), ["1", "2"]);
    assert!(!would_grant(&mut fixture));
    assert_eq!(fixture.state.deadlines().clock, Some(ClockMs(2_000)));
    assert_restores(&fixture);
    assert_eq!(fixture.pass(999).changes, []);
    assert!(!would_grant(&mut fixture));
    let rev = fixture.rev();
    assert_eq!(fixture.pass(1).changes, [opened()]);
    assert_eq!(fixture.rev(), rev, "no job has changed");
    assert_eq!(fixture.claim_ids(|_| ()), ["3", "4"]);
}

#[test]
fn second_below_the_rate_limit_needs_no_timer() {
    let mut fixture = with_rate(2, &["1", "2", "3", "4"]);
    fixture.claim();
    assert_eq!(fixture.state.deadlines().clock, Some(ClockMs(31_000)), "only the lease ends");
    fixture.pass(999);
    assert_eq!(fixture.claim_ids(|_| ()), ["2"]);
    fixture.pass(1);
    fixture.claim();
    fixture.pass(999);
    assert_eq!(fixture.claim_ids(|_| ()), ["4"], "the new second began with the third grant");
}

#[test]
fn release_does_not_reduce_the_rate_count_but_a_new_rate_resets_it() {
    let mut fixture = with_rate(1, &["1", "2"]);
    let grant = fixture.claim();
    fixture.release(&grant).unwrap();
    assert!(!would_grant(&mut fixture));
    let same = Action::SetQueue(SetQueue { rate_per_second: Patch::Set(1), ..keep() });
    assert_eq!(fixture.act(same.clone()).map(|_| ()), Ok(()));
    assert!(!would_grant(&mut fixture), "the rate is unchanged");
    let other = Action::SetQueue(SetQueue { rate_per_second: Patch::Set(2), ..keep() });
    assert_eq!(act(&mut fixture, other).changes, [opened()]);
    assert_eq!(fixture.claim_ids(|_| ()), ["1", "2"]);
}

#[test]
fn full_second_holds_until_its_end_is_applied() {
    let mut fixture = with_rate(1, &["1", "2"]);
    fixture.claim();
    fixture.state.limits.steps_max = 0;
    fixture.pass(5_000);
    assert!(fixture.state.deadlines().is_behind);
    assert!(!would_grant(&mut fixture));
    fixture.state.limits.steps_max = 1;
    assert_eq!(fixture.pass(0).changes, [opened()]);
}

#[test]
fn queue_that_is_paused_does_not_open_with_a_new_second() {
    let mut fixture = with_rate(1, &["1", "2"]);
    fixture.claim();
    fixture.act(pause(true)).unwrap();
    assert_eq!(fixture.pass(1_000).changes, []);
    assert_eq!(act(&mut fixture, pause(false)).changes, [opened()]);
}

// ---- deleting

#[test]
fn queue_with_unfinished_jobs_is_not_deleted() {
    let mut fixture = Fixture::new();
    add_all(&mut fixture, &["1", "2"]);
    let deleted = fixture.act(Action::DeleteQueue(queue("default")));
    assert_eq!(deleted, Err(Rejection::QueueNotEmpty { queue: queue("default"), unfinished: 2 }));
    assert!(fixture.state.queue(&queue("default")).is_some());
}

#[test]
fn deleted_queue_stays_while_it_has_jobs_and_loses_its_settings() {
    let mut fixture = Fixture::new();
    set(&mut fixture, SetQueue { is_paused: Some(true), max_jobs: Patch::Set(9), ..keep() });
    add_all(&mut fixture, &["1"]);
    fixture.run(Command::Cancel(Cancel { job: id_of("1") })).unwrap();
    let rev = fixture.rev();
    let delete = Action::DeleteQueue(queue("default"));
    assert_eq!(fixture.act(delete.clone()), Ok(CommandReply::QueueDeleted(CallEffect::First)));
    assert_eq!(fixture.rev(), rev + 1);
    assert!(matches!(fixture.act(delete.clone()), Err(Rejection::QueueNotFound { .. })));
    assert_eq!(
        (fixture.state.queue(&queue("default")), fixture.state.queues()),
        (None, Vec::new())
    );
    assert!(fixture.state.totals().queues.contains_key(&queue("default")));
    assert_eq!(fixture.state_of("1"), JobState::Cancelled);
    assert_restores(&fixture);

    add_all(&mut fixture, &["2"]);
    assert_eq!(view(&fixture).settings, QueueSettings::default());
    assert_eq!(fixture.claim_ids(|_| ()), ["2"]);
    fixture.run(Command::Cancel(Cancel { job: id_of("2") })).unwrap();
    fixture.act(delete.clone()).unwrap();
    fixture.pass(3_600_000);
    assert!(fixture.state.totals().queues.is_empty(), "its last job has left");
    assert!(set(&mut fixture, keep()));
    fixture.act(delete).unwrap();
    assert!(fixture.state.totals().queues.is_empty(), "the queue had no jobs");
}

#[test]
fn oldest_pending_of_a_queue_is_the_first_added_that_waits_for_a_claim() {
    let mut fixture = Fixture::new();
    add_all(&mut fixture, &["1"]);
    fixture.pass(5);
    add_all(&mut fixture, &["2"]);
    assert_eq!(view(&fixture).totals.oldest_pending, Some(WallMs(1_000_000)));
    fixture.claim();
    assert_eq!(view(&fixture).totals.oldest_pending, Some(WallMs(1_000_005)));
}
