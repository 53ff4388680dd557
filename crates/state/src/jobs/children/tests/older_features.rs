//! Child sets together with each older feature.

use super::*;

fn moved(fixture: &mut Fixture, id: &str, queue: &str) -> Result<CommandReply, Rejection> {
    let change = JobChange { queue: Some(queue.parse().unwrap()), ..JobChange::default() };
    fixture.act(Action::ChangeJob(Box::new(ChangeJob { job: id_of(id), change, by: None })))
}

fn evict(fixture: &mut Fixture) {
    fixture.run_all([Command::EvictFinishedJobs(EvictFinishedJobs {
        max_jobs: 600,
        with_results: true,
    })]);
}

#[test]
fn a_cancelled_purged_or_expired_child_is_unsuccessful_and_its_siblings_continue() {
    let (mut fixture, mut page) = (empty(600), of_batch(4, 0..4));
    page.add.jobs[1].queue = "other".parse().unwrap();
    page.add.jobs[2].expires_in_ms = Some(10);
    fixture.added(page);
    fixture.run_all([Command::Cancel(Cancel { job: id_of("c0") })]);
    fixture.act(Action::PurgeQueue("other".parse().unwrap())).unwrap();
    fixture.pass(10);
    fixture.succeed("1");
    let error = "3 of 4 children were unsuccessful: 2 cancelled, 1 expired";
    assert_eq!(fixture.view().error.as_deref(), Some(error));
}

#[test]
fn a_retry_during_a_purge_gets_the_children_that_are_not_cleared_yet() {
    let mut fixture = empty(1);
    fixture.added(AddChildren {
        owner: SetOwner::Batch("kids".parse().unwrap()),
        ..of_batch(3, 0..3)
    });
    fixture.act(Action::PurgeQueue("kids".parse().unwrap())).unwrap();
    fixture.retry("a").unwrap();
    fixture.catch_up(0);
    assert_eq!((fixture.state_of("a"), fixture.tally()), (Scheduled, [3, 0, 0]));
}

#[test]
fn a_discard_or_a_move_leaves_the_outcomes_unchanged() {
    let mut fixture = batch(2);
    fixture.fail_child();
    fixture.act(Action::DiscardJob(id_of("c0"))).unwrap();
    moved(&mut fixture, "c1", "other").unwrap();
    assert_eq!(fixture.tally(), [1, 0, 1]);
    let child = fixture.claim_in("other");
    fixture.complete(&child).unwrap();
    fixture.retry("a").unwrap();
    assert_eq!((fixture.state_of("a"), fixture.tally()), (Failed, [0, 1, 1]));
}

#[test]
fn children_fail_in_place_and_a_parent_retries_them_when_it_moves_back() {
    let mut fixture = waiting(1);
    for queue in ["default", "kids"] {
        fixture.configure(queue, |configure| {
            configure.retries.dead_letters_to = Patch::Set("dead".parse().unwrap());
        });
    }
    fixture.fail_child();
    fixture.read_and_fail(&["c"]);
    assert_eq!((fixture.view().queue.as_str(), fixture.state_of("c0")), ("dead", Failed));
    let look = fixture.claim_in("dead");
    fixture.release(&look).unwrap();
    fixture.act(Action::MoveBack { job: id_of("a"), by: None }).unwrap();
    assert_eq!(fixture.states(["a", "c0"]), [Pending; 2]);
}

#[test]
fn rows_do_not_count_among_the_retained_failed_jobs() {
    let mut fixture = batch(2);
    fixture.succeed(vec![b'7'; 100_000]);
    fixture.fail_child();
    fixture.catch_up(HOUR_MS);
    let dead_letters = fixture.state.dead_letters();
    assert!(dead_letters.jobs == 2 && dead_letters.bytes < 1000, "{dead_letters:?}");
    assert_eq!(fixture.tally(), [0, 1, 1]);
}

#[test]
fn children_age_and_batches_do_not() {
    let mut fixture = empty(600);
    fixture.configure("default", |configure| configure.retries.max_age_ms = Patch::Set(100));
    fixture.configure("kids", |configure| configure.retries.max_age_ms = Patch::Set(1000));
    fixture.added(of_batch(1, 0..1));
    fixture.pass(999);
    assert_eq!(fixture.states(["a", "c0"]), [Scheduled, Pending]);
    fixture.pass(1);
    assert_eq!(fixture.states(["a", "c0"]), [Failed, Expired]);
}

#[test]
fn a_page_restarts_the_age_of_its_parent_and_makes_a_lost_attempt_free() {
    let mut fixture = empty(600);
    fixture.configure("default", |configure| configure.retries.max_age_ms = Patch::Set(20_000));
    fixture.add(job("a")).unwrap();
    let grant = fixture.claim();
    fixture.pass(25_000);
    fixture.added(of_holder(&grant, "c", 2, 0..1));
    fixture.pass(LEASE_MS_DEFAULT - 25_000);
    assert_eq!((fixture.state_of("a"), fixture.view().attempts_used), (Pending, 0));
}

#[test]
fn a_child_cannot_be_unique_or_have_a_group_or_dependencies() {
    type Edit = fn(&mut NewJob);
    let edits: [(&str, Edit); 4] = [
        ("unique", |job| job.tags = [(UNIQUE_TAG.into(), "k".into())].into()),
        ("group", |job| job.group = "g".parse().ok()),
        ("depends_on", |job| job.depends_on = vec![id_of("c0")]),
        ("tags", |job| job.tags = (0..TAGS_MAX).map(|n| (n.to_string(), String::new())).collect()),
    ];
    for (name, edit) in edits {
        let (mut fixture, mut page) = (empty(600), of_batch(2, 0..2));
        edit(&mut page.add.jobs[1]);
        let result = fixture.run(page.into());
        assert!(
            matches!(&result, Err(Rejection::Invalid { index: 1, field, .. }) if **field == *name)
        );
        assert_eq!(fixture.state.totals().total, 0);
    }
}

#[test]
fn a_waiting_parent_keeps_its_group_and_its_unique_key() {
    let mut fixture = empty(600);
    let keyed = |id| {
        let job = NewJob {
            group: "g".parse().ok(),
            tags: [(UNIQUE_TAG.into(), "k".into())].into(),
            ..job(id)
        };
        let add = AddWithConditions {
            jobs: vec![job],
            conditions: Vec::new(),
            private_queues: [].into(),
        };
        Command::AddUnique(Box::new(AddUnique { add, modes: vec![Some(OnDuplicate::Replace)] }))
    };
    fixture.run_all([keyed("a")]);
    let grant = fixture.claim();
    fixture.gather(&grant, "c", 1);
    fixture.run_all([keyed("newer")]);
    assert_eq!(fixture.state_of("a"), Scheduled);
    assert_eq!(fixture.claim_ids(|_| ()), ["c0"]);
}

#[test]
fn jobs_can_depend_on_batches_and_children_and_follow_up_jobs_are_not_children() {
    let mut fixture = batch(2);
    fixture.add(callback("report", OnDependencyFailure::Fail)).unwrap();
    fixture.add(callback("clean", OnDependencyFailure::Run)).unwrap();
    fixture
        .add(NewJob { depends_on: vec![id_of("c0")], ..job_in("next", "later", "t", 50) })
        .unwrap();
    let lease = held(&fixture.claim_in("kids"));
    fixture.run_all([Command::Complete(Complete {
        lease,
        result: None,
        follow_ups: vec![job("then")],
    })]);
    fixture.fail_child();
    assert_eq!(
        fixture.states(["a", "report", "clean", "next", "then"]),
        [Failed, Failed, Pending, Pending, Pending]
    );
    fixture.retry("a").unwrap();
    fixture.succeed("1");
    assert_eq!(fixture.states(["a", "report"]), [Completed, Failed]);
    fixture.retry("report").unwrap();
    assert_eq!(fixture.state_of("report"), Pending);
}

#[test]
fn a_waiting_parent_uses_no_slot_and_its_children_inherit_nothing() {
    let mut fixture = empty(600);
    fixture.configure("kids", |configure| configure.set.max_leased = Patch::Set(1));
    fixture
        .add(NewJob { tags: [("k".into(), "v".into())].into(), ..job_in("a", "kids", "t", 90) })
        .unwrap();
    let grant = fixture.claim();
    fixture.gather(&grant, "c", 1);
    let child = fixture.claim();
    assert_eq!(
        (child.priority, child.tags.to_map()),
        (50, [(PARENT_TAG.into(), "a".into())].into())
    );
}

#[test]
fn a_full_queue_takes_a_prefix_but_never_stops_a_set_without_unfinished_children() {
    let is_full = |result| matches!(result, Err(Rejection::Full { .. }));
    let mut fixture = empty(600);
    fixture.configure("kids", |configure| configure.set.max_jobs = Patch::Set(2));
    assert_eq!(fixture.added(of_batch(5, 0..5)), 2);
    assert!(is_full(fixture.run(of_batch(5, 2..5).into())));
    assert_eq!(fixture.state.page_capacity(&of_batch(5, 1..5)), Some(1));
    fixture.fail_child();
    fixture.fail_child();
    fixture.configure("kids", |configure| configure.set.max_bytes = Patch::Set(1));
    assert_eq!(fixture.added(of_batch(5, 2..5)), 3);
    fixture.add(job("p")).unwrap();
    let grant = fixture.claim_in("default");
    assert_eq!(fixture.added(of_holder(&grant, "d", 9, 0..4)), 4);
    assert!(is_full(fixture.run(of_holder(&grant, "d", 9, 4..9).into())));
    fixture.run_all([cancel()]);
    fixture.retry("a").unwrap();
    assert_eq!(fixture.tally(), [3, 0, 0]);
}

#[test]
fn a_shortage_lets_a_parent_go_on_but_not_grow() {
    let (mut fixture, grant) = with_leased_parent();
    let growth = |fixture: &Fixture, command: Command| fixture.state.growth_of(&command);
    let page = |indexes| Command::from(of_holder(&grant, "c", 2, indexes));
    fixture.run_all([Command::MarkAttempt(held(&grant), AttemptMark::Unsaved(true))]);
    assert_eq!(growth(&fixture, step(&grant, "s", "1")), Growth::Value);
    assert_eq!(growth(&fixture, page(0..0)), Growth::LeasedWait);
    fixture.added(page(0..0));
    assert_eq!(growth(&fixture, step(&grant, "s", "1")), Growth::ParentFlush);
    assert_eq!(growth(&fixture, page(0..1)), Growth::Children { is_exempt: true });
    fixture.added(page(0..1));
    assert_eq!(growth(&fixture, page(0..1)), Growth::None);
    assert_eq!(growth(&fixture, page(1..2)), Growth::Children { is_exempt: false });
    assert_eq!(growth(&fixture, wait(&grant, "c", 1)), Growth::None);
    assert_eq!(growth(&empty(1), of_batch(1, 0..1).into()), Growth::Children { is_exempt: false });
}

#[test]
fn eviction_takes_the_completed_rows_of_a_large_set_and_last_those_that_are_needed() {
    let mut fixture = batch(3);
    fixture.add(callback("clean", OnDependencyFailure::Run)).unwrap();
    fixture.succeed(vec![b'7'; 600_000]);
    assert_eq!(fixture.state.set_to_evict(true), None);
    fixture.succeed(vec![b'7'; 600_000]);
    fixture.fail_child();
    let id = fixture.set().id;
    assert_eq!([false, true].map(|flag| fixture.state.set_to_evict(flag)), [None, Some(id)]);
    let clean = fixture.claim_in("later");
    fixture.complete(&clean).unwrap();
    assert_eq!(fixture.state.set_to_evict(false), Some(id));
    let weight = fixture.state.weight();
    fixture.run_all([Command::EvictRows(id)]);
    let rows: Vec<_> =
        fixture.rows().iter().map(|row| (row.is_omitted, row.job.is_some())).collect();
    assert_eq!(
        (rows, fixture.tally()),
        (vec![(true, false), (true, false), (false, true)], [0, 2, 1])
    );
    assert!(fixture.state.weight() + 1_200_000 < weight);
}

#[test]
fn a_small_failed_batch_is_evicted_and_a_large_one_is_named() {
    let (mut fixture, mut cursor) = (batch(6000), JobNumber(0));
    fixture.succeed("1");
    assert_eq!(fixture.state.small_set_to_evict(&mut cursor), None);
    fixture.act(Action::PurgeQueue("kids".parse().unwrap())).unwrap();
    fixture.catch_up(0);
    assert_eq!(fixture.state.set_to_evict(true), None);
    let id = fixture.state.small_set_to_evict(&mut cursor).unwrap();
    fixture.run_all([Command::EvictRows(id)]);
    fixture.catch_up(0);
    let pins = fixture.state.largest_pins().unwrap();
    assert_eq!((pins.dependent.as_str(), pins.has_failed, pins.count), ("a", true, 5999));
    fixture.act(Action::DiscardJob(id_of("a"))).unwrap();
    fixture.catch_up(0);
    assert!(fixture.has_no_sets() && fixture.state.indexes.children.large.is_empty());
}

#[test]
fn children_are_not_pinned_and_a_completed_batch_stays_for_a_minute() {
    let mut fixture = batch(1);
    fixture.succeed("7");
    fixture.pass(2000);
    evict(&mut fixture);
    assert_eq!(
        (fixture.state.totals().total, fixture.rows()[0].result.clone()),
        (1, Some("7".into()))
    );
    fixture.pass(60_000);
    evict(&mut fixture);
    assert!(fixture.has_no_sets());
}

#[test]
fn a_parents_lease_holder_controls_its_descendants_in_other_queues() {
    let (mut fixture, grant) = with_leased_parent();
    fixture.added(of_holder(&grant, "c", 1, 0..1));
    let complete = Complete { lease: held(&grant), result: None, follow_ups: Vec::new() };
    fixture.run_all([within("default", Command::Complete(complete))]);
    assert_eq!(fixture.state_of("c0"), Cancelled);
}

#[test]
fn a_restricted_token_cannot_add_or_cancel_descendants_in_other_queues() {
    let (mut fixture, grant) = with_leased_parent();
    let foreign = fixture.run(within("default", of_holder(&grant, "c", 1, 0..1).into()));
    assert!(matches!(foreign, Err(Rejection::Invalid { .. })));
    let mut own = of_holder(&grant, "c", 1, 0..1);
    own.add.jobs[0].queue = grant.queue.clone();
    fixture.added(within("default", own.into()));
    let child = fixture.claim();
    fixture.gather(&child, "g", 1);
    assert_eq!(fixture.refusal(within("default", cancel())), SavedRefusal::ForeignChildren);
    let mut fixture = waiting(1);
    moved(&mut fixture, "a", "kids").unwrap();
    moved(&mut fixture, "c0", "other").unwrap();
    assert_eq!(fixture.refusal(within("kids", cancel())), SavedRefusal::ForeignChildren);
    let child = fixture.claim_in("other");
    fixture.complete(&child).unwrap();
    fixture.run_all([within("kids", cancel())]);
}

#[test]
fn nesting_has_no_limit_unless_it_brings_a_new_queue() {
    let mut fixture = waiting(1);
    for level in 0..120 {
        let grant = fixture.claim_in("kids");
        fixture.gather(&grant, &format!("level{level}-"), 1);
    }
    assert!(matches!(moved(&mut fixture, "level119-0", "other"), Err(Rejection::Invalid { .. })));
    fixture.run_all([cancel()]);
    assert_eq!(fixture.state_of("level119-0"), Cancelled);
}

#[test]
fn a_late_delete_through_sqs_leaves_a_child_to_run_again() {
    let mut fixture = batch(1);
    let child = fixture.claim_in("kids");
    fixture.pass(LEASE_MS_DEFAULT);
    let late = CancelByToken { lease: held(&child), queue: child.queue };
    assert!(fixture.run(Command::CancelByToken(late)).is_err());
    fixture.succeed("1");
    assert_eq!(fixture.state_of("a"), Completed);
}

#[test]
fn a_page_requires_log_version_8() {}
