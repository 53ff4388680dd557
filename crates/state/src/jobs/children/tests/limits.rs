//! The rules of log version 9 that keep one family from harming others.

use super::*;

/// A state in which `kids` may have this many jobs.
fn limited(steps_max: u32, max_jobs: u64) -> Fixture {
    let mut fixture = empty(steps_max);
    fixture.run(Command::SwitchVersion(Version::NINTH)).unwrap();
    fixture.configure("kids", |configure| configure.set.max_jobs = Patch::Set(max_jobs));
    fixture
}

/// Runs every job as a parent of this many children, down to this level, until nothing changes. Returns the queue's peak.
fn fan_out(fixture: &mut Fixture, width: u32, depth: usize) -> u64 {
    let (mut peak, mut idle_rounds) = (0, 0);
    while idle_rounds < 3 {
        idle_rounds += 1;
        fixture.catch_up(600_000);
        let claim =
            Claim { queues: vec!["kids".parse().unwrap()], max: 100, ..fixture.fresh_claim() };
        for claimed in fixture.claim_with(claim) {
            let grant = grant_in(&claimed);
            let name = format!("{}.", grant.job);
            let is_leaf = name.matches('.').count() > depth;
            let page =
                (!is_leaf).then(|| fixture.run(of_holder(grant, &name, width, 0..width).into()));
            if let Some(Ok(CommandReply::ChildrenAdded { effect: CallEffect::First, .. })) = page {
                idle_rounds = 0;
            }
            peak = peak.max(fixture.state.indexes.counts.get(&grant.queue).unfinished());
            let is_whole = matches!(page, Some(Ok(CommandReply::ChildrenAdded { added, .. })) if added == width);
            if !is_leaf && !is_whole {
                fixture.release(grant).unwrap();
            } else if is_leaf || fixture.waited(grant, &name) != WaitStatus::Waiting {
                fixture.complete(grant).unwrap();
                idle_rounds = 0;
            }
        }
    }
    peak
}

#[test]
fn families_finish_on_a_full_queue_within_its_bound() {
    // The second queue's limit is lowered, and the third family is deeper than the levels that have room.
    for (roots, limit, width, depth, bound) in
        [(2, 2, 3, 3, 8), (12, 1, 2, 2, 15), (1, 1, 2, 6, 11)]
    {
        let mut fixture = limited(600, roots);
        (0..roots).for_each(|number| {
            _ = fixture.add(job_in(&format!("r{number}"), "kids", "t", 50)).unwrap();
        });
        fixture.configure("kids", |configure| configure.set.max_jobs = Patch::Clear);
        fixture
            .add(NewJob {
                depends_on: vec![id_of("r0")],
                ..job_in("a.newer.job.that.is.a.leaf", "kids", "t", 50)
            })
            .unwrap();
        fixture.configure("kids", |configure| configure.set.max_jobs = Patch::Set(limit));
        let peak = fan_out(&mut fixture, width, depth);
        let left = fixture.state.indexes.counts.get(&"kids".parse().unwrap()).unfinished();
        assert!(peak <= bound && left == 0, "{roots} roots: a peak of {peak}, and {left} left");
    }
}

#[test]
fn a_parent_continues_as_soon_as_its_first_children_have_ended() {
    let mut fixture = limited(600, 1);
    fixture.add(job("a")).unwrap();
    let grant = fixture.claim_in("default");
    assert_eq!(fixture.added(of_holder(&grant, "c", 3, 0..3)), 2);
    fixture.run_all([Command::Release(Release { lease: held(&grant), delay_ms: 5_000 })]);
    for state in [Scheduled, Pending] {
        fixture.succeed("1");
        assert_eq!(fixture.state_of("a"), state);
    }
}

#[test]
fn follow_ups_stop_at_twice_the_limit_and_a_list() {
    let mut fixture = limited(600, 1);
    fixture.add(job_in("a", "kids", "t", 50)).unwrap();
    let mut complete = |name: &str, count| {
        let follow_ups =
            (0..count).map(|number| job_in(&format!("{name}{number}"), "kids", "t", 50)).collect();
        let lease = held(&fixture.claim_in("kids"));
        fixture.run(Command::Complete(Complete { lease, result: None, follow_ups }))
    };
    complete("b", 1000).unwrap();
    complete("c", 3).unwrap();
    assert!(matches!(complete("d", 2), Err(Rejection::Full { .. })));
    complete("e", 1).unwrap();
}

#[test]
fn a_failed_batch_frees_its_id_for_the_same_items() {
    let mut fixture = limited(600, 5);
    fixture.added(of_batch(1, 0..1));
    fixture.fail_child();
    fixture.catch_up(3 * HOUR_MS);
    let mut again = of_batch(1, 0..1);
    again.add.jobs[0].id = id_of("fresh");
    fixture.added(again);
    assert_eq!(fixture.states(["a", "fresh"]), [Scheduled, Pending]);
}

#[test]
fn a_cancelled_batch_holds_only_its_own_callback() {
    let mut fixture = limited(2, 20);
    fixture.added(of_batch(20, 0..20));
    fixture.add(callback("clean", OnDependencyFailure::Run)).unwrap();
    fixture.add(job_in("z", "other", "t", 50)).unwrap();
    fixture.add(NewJob { depends_on: vec![id_of("z")], ..job("next") }).unwrap();
    let grant = fixture.claim_in("other");
    fixture.run_all([cancel()]);
    fixture.complete(&grant).unwrap();
    fixture.pass(0);
    assert_eq!(fixture.states(["next", "clean"]), [Pending, Blocked]);
}

#[test]
fn a_page_is_a_repeat_after_its_parents_wait() {
    let (mut fixture, grant) = with_leased_parent();
    fixture.run(Command::SwitchVersion(Version::NINTH)).unwrap();
    fixture.gather(&grant, "c", 2);
    assert_eq!(fixture.added(of_holder(&grant, "c", 2, 0..2)), 2);
    let other = fixture.run(of_holder(&grant, "d", 2, 0..2).into());
    assert!(matches!(other, Err(Rejection::StaleToken { .. })), "{other:?}");
}
