//! The rules of log version 9 that keep one family from harming others.

use super::*;

/// A state in which `kids` may have this many jobs.
fn limited(steps_max: u32, max_jobs: u64) -> Fixture {
    let mut bench = empty(steps_max);
    bench.run(Command::Switch(Version::NINTH)).unwrap();
    bench.configure("kids", |it| it.set.max_jobs = Patch::Set(max_jobs));
    bench
}

/// Runs every job as a parent of this many children, down to this level, until nothing changes. Returns the queue's peak.
fn fan_out(bench: &mut Fixture, width: u32, depth: usize) -> u64 {
    let (mut peak, mut idle_rounds) = (0, 0);
    while idle_rounds < 3 {
        idle_rounds += 1;
        bench.catch_up(600_000);
        let claim =
            Claim { queues: vec!["kids".parse().unwrap()], max: 100, ..bench.fresh_claim() };
        for claimed in bench.claim_with(claim) {
            let grant = grant_in(&claimed);
            let name = format!("{}.", grant.job);
            let is_leaf = name.matches('.').count() > depth;
            let page =
                (!is_leaf).then(|| bench.run(of_holder(grant, &name, width, 0..width).into()));
            if let Some(Ok(CommandReply::ChildrenAdded { once: CallEffect::First, .. })) = page {
                idle_rounds = 0;
            }
            peak = peak.max(bench.state.indexes.counts.of(&grant.queue).unfinished());
            let is_whole = matches!(page, Some(Ok(CommandReply::ChildrenAdded { added, .. })) if added == width);
            if !is_leaf && !is_whole {
                bench.release(grant).unwrap();
            } else if is_leaf || bench.waited(grant, &name) != WaitStatus::Waiting {
                bench.complete(grant).unwrap();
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
        let mut bench = limited(600, roots);
        (0..roots)
            .for_each(|it| _ = bench.add(job_in(&format!("r{it}"), "kids", "t", 50)).unwrap());
        bench.configure("kids", |it| it.set.max_jobs = Patch::Clear);
        bench
            .add(NewJob {
                depends_on: vec![id_of("r0")],
                ..job_in("a.newer.job.that.is.a.leaf", "kids", "t", 50)
            })
            .unwrap();
        bench.configure("kids", |it| it.set.max_jobs = Patch::Set(limit));
        let peak = fan_out(&mut bench, width, depth);
        let left = bench.state.indexes.counts.of(&"kids".parse().unwrap()).unfinished();
        assert!(peak <= bound && left == 0, "{roots} roots: a peak of {peak}, and {left} left");
    }
}

#[test]
fn a_parent_continues_as_soon_as_its_first_children_have_ended() {
    let mut bench = limited(600, 1);
    bench.add(job("a")).unwrap();
    let grant = bench.claim_in("default");
    assert_eq!(bench.added(of_holder(&grant, "c", 3, 0..3)), 2);
    bench.run_all([Command::Release(Release { holding: held(&grant), delay_ms: 5_000 })]);
    for state in [Scheduled, Pending] {
        bench.succeed("1");
        assert_eq!(bench.state_of("a"), state);
    }
}

#[test]
fn follow_ups_stop_at_twice_the_limit_and_a_list() {
    let mut bench = limited(600, 1);
    bench.add(job_in("a", "kids", "t", 50)).unwrap();
    let mut complete = |name: &str, count| {
        let then = (0..count).map(|it| job_in(&format!("{name}{it}"), "kids", "t", 50)).collect();
        let holding = held(&bench.claim_in("kids"));
        bench.run(Command::Complete(Complete { holding, result: None, then }))
    };
    complete("b", 1000).unwrap();
    complete("c", 3).unwrap();
    assert!(matches!(complete("d", 2), Err(Rejection::Full { .. })));
    complete("e", 1).unwrap();
}

#[test]
fn a_failed_batch_frees_its_id_for_the_same_items() {
    let mut bench = limited(600, 5);
    bench.added(of_batch(1, 0..1));
    bench.fail_child();
    bench.catch_up(3 * HOUR_MS);
    let mut again = of_batch(1, 0..1);
    again.add.jobs[0].id = id_of("fresh");
    bench.added(again);
    assert_eq!(bench.states(["a", "fresh"]), [Scheduled, Pending]);
}

#[test]
fn a_cancelled_batch_holds_only_its_own_callback() {
    let mut bench = limited(2, 20);
    bench.added(of_batch(20, 0..20));
    bench.add(callback("clean", OnDependencyFailure::Run)).unwrap();
    bench.add(job_in("z", "other", "t", 50)).unwrap();
    bench.add(NewJob { depends_on: vec![id_of("z")], ..job("next") }).unwrap();
    let grant = bench.claim_in("other");
    bench.run_all([cancel()]);
    bench.complete(&grant).unwrap();
    bench.pass(0);
    assert_eq!(bench.states(["next", "clean"]), [Pending, Blocked]);
}

#[test]
fn a_page_is_a_repeat_after_its_parents_wait() {
    let (mut bench, grant) = holding();
    bench.run(Command::Switch(Version::NINTH)).unwrap();
    bench.gather(&grant, "c", 2);
    assert_eq!(bench.added(of_holder(&grant, "c", 2, 0..2)), 2);
    let other = bench.run(of_holder(&grant, "d", 2, 0..2).into());
    assert!(matches!(other, Err(Rejection::StaleToken { .. })), "{other:?}");
}
