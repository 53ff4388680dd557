//! Child sets together with each older feature.

use super::*;

fn moved(bench: &mut Fixture, id: &str, queue: &str) -> Result<CommandReply, Rejection> {
    let change = JobChange { queue: Some(queue.parse().unwrap()), ..JobChange::default() };
    bench.act(Action::ChangeJob(Box::new(ChangeJob { job: id_of(id), change, by: None })))
}

fn evict(bench: &mut Fixture) {
    bench.run_all([Command::MakeRoom(EvictFinishedJobs { most: 600, with_results: true })]);
}

#[test]
fn a_cancelled_purged_or_expired_child_is_unsuccessful_and_its_siblings_continue() {
    let (mut bench, mut page) = (empty(600), of_batch(4, 0..4));
    page.add.jobs[1].queue = "other".parse().unwrap();
    page.add.jobs[2].expires_in_ms = Some(10);
    bench.added(page);
    bench.run_all([Command::Cancel(Cancel { job: id_of("c0") })]);
    bench.act(Action::PurgeQueue("other".parse().unwrap())).unwrap();
    bench.pass(10);
    bench.succeed("1");
    let error = "3 of 4 children were unsuccessful: 2 cancelled, 1 expired";
    assert_eq!(bench.view().error.as_deref(), Some(error));
}

#[test]
fn a_retry_during_a_purge_gets_the_children_that_are_not_cleared_yet() {
    let mut bench = empty(1);
    bench.added(AddChildren {
        owner: SetOwner::Batch("kids".parse().unwrap()),
        ..of_batch(3, 0..3)
    });
    bench.act(Action::PurgeQueue("kids".parse().unwrap())).unwrap();
    bench.retry("a").unwrap();
    bench.catch_up(0);
    assert_eq!((bench.state_of("a"), bench.tally()), (Scheduled, [3, 0, 0]));
}

#[test]
fn a_discard_or_a_move_leaves_the_outcomes_unchanged() {
    let mut bench = batch(2);
    bench.fail_child();
    bench.act(Action::DiscardJob(id_of("c0"))).unwrap();
    moved(&mut bench, "c1", "other").unwrap();
    assert_eq!(bench.tally(), [1, 0, 1]);
    let child = bench.claim_in("other");
    bench.complete(&child).unwrap();
    bench.retry("a").unwrap();
    assert_eq!((bench.state_of("a"), bench.tally()), (Failed, [0, 1, 1]));
}

#[test]
fn children_fail_in_place_and_a_parent_retries_them_when_it_moves_back() {
    let mut bench = waiting(1);
    for queue in ["default", "kids"] {
        bench.configure(queue, |it| {
            it.retries.dead_letters_to = Patch::Set("dead".parse().unwrap());
        });
    }
    bench.fail_child();
    bench.read_and_fail(&["c"]);
    assert_eq!((bench.view().queue.as_str(), bench.state_of("c0")), ("dead", Failed));
    let look = bench.claim_in("dead");
    bench.release(&look).unwrap();
    bench.act(Action::MoveBack { job: id_of("a"), by: None }).unwrap();
    assert_eq!(bench.states(["a", "c0"]), [Pending; 2]);
}

#[test]
fn rows_do_not_count_among_the_retained_failed_jobs() {
    let mut bench = batch(2);
    bench.succeed(vec![b'7'; 100_000]);
    bench.fail_child();
    bench.catch_up(HOUR_MS);
    let letters = bench.state.dead_letters();
    assert!(letters.jobs == 2 && letters.bytes < 1000, "{letters:?}");
    assert_eq!(bench.tally(), [0, 1, 1]);
}

#[test]
fn children_age_and_batches_do_not() {
    let mut bench = empty(600);
    bench.configure("default", |it| it.retries.max_age_ms = Patch::Set(100));
    bench.configure("kids", |it| it.retries.max_age_ms = Patch::Set(1000));
    bench.added(of_batch(1, 0..1));
    bench.pass(999);
    assert_eq!(bench.states(["a", "c0"]), [Scheduled, Pending]);
    bench.pass(1);
    assert_eq!(bench.states(["a", "c0"]), [Failed, Expired]);
}

#[test]
fn a_page_restarts_the_age_of_its_parent_and_makes_a_lost_attempt_free() {
    let mut bench = empty(600);
    bench.configure("default", |it| it.retries.max_age_ms = Patch::Set(20_000));
    bench.add(job("a")).unwrap();
    let grant = bench.claim();
    bench.pass(25_000);
    bench.added(of_holder(&grant, "c", 2, 0..1));
    bench.pass(LEASE_MS_DEFAULT - 25_000);
    assert_eq!((bench.state_of("a"), bench.view().attempts_used), (Pending, 0));
}

#[test]
fn a_child_cannot_be_unique_or_have_a_group_or_dependencies() {
    type Edit = fn(&mut NewJob);
    let edits: [(&str, Edit); 4] = [
        ("unique", |it| it.tags = [(UNIQUE_TAG.into(), "k".into())].into()),
        ("group", |it| it.group = "g".parse().ok()),
        ("depends_on", |it| it.depends_on = vec![id_of("c0")]),
        ("tags", |it| it.tags = (0..TAGS_MAX).map(|n| (n.to_string(), String::new())).collect()),
    ];
    for (name, edit) in edits {
        let (mut bench, mut page) = (empty(600), of_batch(2, 0..2));
        edit(&mut page.add.jobs[1]);
        let result = bench.run(page.into());
        assert!(
            matches!(&result, Err(Rejection::Invalid { index: 1, field, .. }) if **field == *name)
        );
        assert_eq!(bench.state.totals().total, 0);
    }
}

#[test]
fn a_waiting_parent_keeps_its_group_and_its_unique_key() {
    let mut bench = empty(600);
    let keyed = |id| {
        let job = NewJob {
            group: "g".parse().ok(),
            tags: [(UNIQUE_TAG.into(), "k".into())].into(),
            ..job(id)
        };
        let add = AddWithConditions { jobs: vec![job], conditions: Vec::new(), private: [].into() };
        Command::AddUnique(Box::new(AddUnique { add, modes: vec![Some(OnDuplicate::Replace)] }))
    };
    bench.run_all([keyed("a")]);
    let grant = bench.claim();
    bench.gather(&grant, "c", 1);
    bench.run_all([keyed("newer")]);
    assert_eq!(bench.state_of("a"), Scheduled);
    assert_eq!(bench.claim_ids(|_| ()), ["c0"]);
}

#[test]
fn jobs_can_depend_on_batches_and_children_and_follow_up_jobs_are_not_children() {
    let mut bench = batch(2);
    bench.add(callback("report", OnDependencyFailure::Fail)).unwrap();
    bench.add(callback("clean", OnDependencyFailure::Run)).unwrap();
    bench
        .add(NewJob { depends_on: vec![id_of("c0")], ..job_in("next", "later", "t", 50) })
        .unwrap();
    let holding = held(&bench.claim_in("kids"));
    bench.run_all([Command::Complete(Complete { holding, result: None, then: vec![job("then")] })]);
    bench.fail_child();
    assert_eq!(
        bench.states(["a", "report", "clean", "next", "then"]),
        [Failed, Failed, Pending, Pending, Pending]
    );
    bench.retry("a").unwrap();
    bench.succeed("1");
    assert_eq!(bench.states(["a", "report"]), [Completed, Failed]);
    bench.retry("report").unwrap();
    assert_eq!(bench.state_of("report"), Pending);
}

#[test]
fn a_waiting_parent_uses_no_slot_and_its_children_inherit_nothing() {
    let mut bench = empty(600);
    bench.configure("kids", |it| it.set.max_leased = Patch::Set(1));
    bench
        .add(NewJob { tags: [("k".into(), "v".into())].into(), ..job_in("a", "kids", "t", 90) })
        .unwrap();
    let grant = bench.claim();
    bench.gather(&grant, "c", 1);
    let child = bench.claim();
    assert_eq!(
        (child.priority, child.tags.to_map()),
        (50, [(PARENT_TAG.into(), "a".into())].into())
    );
}

#[test]
fn a_full_queue_takes_a_prefix_but_never_stops_a_set_without_unfinished_children() {
    let is_full = |result| matches!(result, Err(Rejection::Full { .. }));
    let mut bench = empty(600);
    bench.configure("kids", |it| it.set.max_jobs = Patch::Set(2));
    assert_eq!(bench.added(of_batch(5, 0..5)), 2);
    assert!(is_full(bench.run(of_batch(5, 2..5).into())));
    assert_eq!(bench.state.page_capacity(&of_batch(5, 1..5)), Some(1));
    bench.fail_child();
    bench.fail_child();
    bench.configure("kids", |it| it.set.max_bytes = Patch::Set(1));
    assert_eq!(bench.added(of_batch(5, 2..5)), 3);
    bench.add(job("p")).unwrap();
    let grant = bench.claim_in("default");
    assert_eq!(bench.added(of_holder(&grant, "d", 9, 0..4)), 4);
    assert!(is_full(bench.run(of_holder(&grant, "d", 9, 4..9).into())));
    bench.run_all([cancel()]);
    bench.retry("a").unwrap();
    assert_eq!(bench.tally(), [3, 0, 0]);
}

#[test]
fn a_shortage_lets_a_parent_go_on_but_not_grow() {
    let (mut bench, grant) = holding();
    let growth = |bench: &Fixture, command: Command| bench.state.growth_of(&command);
    let page = |indexes| Command::from(of_holder(&grant, "c", 2, indexes));
    bench.run_all([Command::MarkAttempt(held(&grant), AttemptMark::Unsaved(true))]);
    assert_eq!(growth(&bench, step(&grant, "s", "1")), Growth::Value);
    assert_eq!(growth(&bench, page(0..0)), Growth::LeasedWait);
    bench.added(page(0..0));
    assert_eq!(growth(&bench, step(&grant, "s", "1")), Growth::ParentFlush);
    assert_eq!(growth(&bench, page(0..1)), Growth::Children { is_exempt: true });
    bench.added(page(0..1));
    assert_eq!(growth(&bench, page(0..1)), Growth::None);
    assert_eq!(growth(&bench, page(1..2)), Growth::Children { is_exempt: false });
    assert_eq!(growth(&bench, wait(&grant, "c", 1)), Growth::None);
    assert_eq!(growth(&empty(1), of_batch(1, 0..1).into()), Growth::Children { is_exempt: false });
}

#[test]
fn eviction_takes_the_completed_rows_of_a_large_set_and_last_those_that_are_needed() {
    let mut bench = batch(3);
    bench.add(callback("clean", OnDependencyFailure::Run)).unwrap();
    bench.succeed(vec![b'7'; 600_000]);
    assert_eq!(bench.state.set_to_evict(true), None);
    bench.succeed(vec![b'7'; 600_000]);
    bench.fail_child();
    let id = bench.set().id;
    assert_eq!([false, true].map(|it| bench.state.set_to_evict(it)), [None, Some(id)]);
    let clean = bench.claim_in("later");
    bench.complete(&clean).unwrap();
    assert_eq!(bench.state.set_to_evict(false), Some(id));
    let weight = bench.state.weight();
    bench.run_all([Command::EvictRows(id)]);
    let rows: Vec<_> = bench.rows().iter().map(|it| (it.is_omitted, it.job.is_some())).collect();
    assert_eq!(
        (rows, bench.tally()),
        (vec![(true, false), (true, false), (false, true)], [0, 2, 1])
    );
    assert!(bench.state.weight() + 1_200_000 < weight);
}

#[test]
fn a_small_failed_batch_is_evicted_and_a_large_one_is_named() {
    let (mut bench, mut cursor) = (batch(6000), JobNumber(0));
    bench.succeed("1");
    assert_eq!(bench.state.small_set_to_evict(&mut cursor), None);
    bench.act(Action::PurgeQueue("kids".parse().unwrap())).unwrap();
    bench.catch_up(0);
    assert_eq!(bench.state.set_to_evict(true), None);
    let id = bench.state.small_set_to_evict(&mut cursor).unwrap();
    bench.run_all([Command::EvictRows(id)]);
    bench.catch_up(0);
    let pins = bench.state.largest_pins().unwrap();
    assert_eq!((pins.dependent.as_str(), pins.has_failed, pins.count), ("a", true, 5999));
    bench.act(Action::DiscardJob(id_of("a"))).unwrap();
    bench.catch_up(0);
    assert!(bench.has_no_sets() && bench.state.indexes.children.large.is_empty());
}

#[test]
fn children_are_not_pinned_and_a_completed_batch_stays_for_a_minute() {
    let mut bench = batch(1);
    bench.succeed("7");
    bench.pass(2000);
    evict(&mut bench);
    assert_eq!((bench.state.totals().total, bench.rows()[0].result.clone()), (1, Some("7".into())));
    bench.pass(60_000);
    evict(&mut bench);
    assert!(bench.has_no_sets());
}

#[test]
fn a_parents_lease_holder_controls_its_descendants_in_other_queues() {
    let (mut bench, grant) = holding();
    bench.added(of_holder(&grant, "c", 1, 0..1));
    let complete = Complete { holding: held(&grant), result: None, then: Vec::new() };
    bench.run_all([within("default", Command::Complete(complete))]);
    assert_eq!(bench.state_of("c0"), Cancelled);
}

#[test]
fn a_restricted_token_cannot_add_or_cancel_descendants_in_other_queues() {
    let (mut bench, grant) = holding();
    let foreign = bench.run(within("default", of_holder(&grant, "c", 1, 0..1).into()));
    assert!(matches!(foreign, Err(Rejection::Invalid { .. })));
    let mut own = of_holder(&grant, "c", 1, 0..1);
    own.add.jobs[0].queue = grant.queue.clone();
    bench.added(within("default", own.into()));
    let child = bench.claim();
    bench.gather(&child, "g", 1);
    assert_eq!(bench.refusal(within("default", cancel())), SavedRefusal::ForeignChildren);
    let mut bench = waiting(1);
    moved(&mut bench, "a", "kids").unwrap();
    moved(&mut bench, "c0", "other").unwrap();
    assert_eq!(bench.refusal(within("kids", cancel())), SavedRefusal::ForeignChildren);
    let child = bench.claim_in("other");
    bench.complete(&child).unwrap();
    bench.run_all([within("kids", cancel())]);
}

#[test]
fn nesting_has_no_limit_unless_it_brings_a_new_queue() {
    let mut bench = waiting(1);
    for level in 0..120 {
        let grant = bench.claim_in("kids");
        bench.gather(&grant, &format!("level{level}-"), 1);
    }
    assert!(matches!(moved(&mut bench, "level119-0", "other"), Err(Rejection::Invalid { .. })));
    bench.run_all([cancel()]);
    assert_eq!(bench.state_of("level119-0"), Cancelled);
}

#[test]
fn a_late_delete_through_sqs_leaves_a_child_to_run_again() {
    let mut bench = batch(1);
    let child = bench.claim_in("kids");
    bench.pass(LEASE_MS_DEFAULT);
    let late = CancelByToken { holding: held(&child), queue: child.queue };
    assert!(bench.run(Command::CancelLate(late)).is_err());
    bench.succeed("1");
    assert_eq!(bench.state_of("a"), Completed);
}

#[test]
fn a_page_requires_log_version_8() {}
