//! Parents, and their callbacks, wait for the handlers of cancelled descendants.

use super::*;

/// A state in which `a` waits for its child `c0`, which waits for its running child `g0`.
fn with_running_grandchild() -> (Fixture, Grant) {
    let mut bench = waiting(1);
    bench.run(Command::Switch(Version::TENTH)).unwrap();
    let child = bench.claim_in("kids");
    bench.gather(&child, "g", 1);
    let grandchild = bench.claim_in("kids");
    (bench, grandchild)
}

#[test]
fn a_parent_learns_of_a_cancel_once_the_descendants_have_stopped() {
    let (mut bench, grandchild) = with_running_grandchild();
    bench.run(Command::Cancel(Cancel { job: id_of("c0") })).unwrap();
    let parent = bench.claim_in("default");
    assert_eq!(bench.waited(&parent, "c"), WaitStatus::Waiting);

    bench.release(&grandchild).unwrap_err();
    bench.pass(500);
    let parent = bench.claim_in("default");
    assert_eq!(bench.waited(&parent, "c"), WaitStatus::Signalled);
}

#[test]
fn a_parent_learns_of_a_timeout_once_its_child_has_stopped() {
    let (mut bench, parent) = holding();
    bench.run(Command::Switch(Version::TENTH)).unwrap();
    bench.added(of_holder(&parent, "c", 1, 0..1));
    let child = bench.claim_in("kids");
    bench.run(wait(&parent, "c", 0)).unwrap();
    assert_eq!(bench.states(["a", "c0"]), [Scheduled, Cancelled]);

    bench.complete(&child).unwrap_err();
    bench.pass(500);
    let parent = bench.claim_in("default");
    assert_eq!(bench.waited(&parent, "c"), WaitStatus::TimedOut);
}

#[test]
fn the_callback_of_a_cancelled_parent_waits_for_its_descendants() {
    let (mut bench, grandchild) = with_running_grandchild();
    bench.add(callback("cleanup", OnDependencyFailure::Run)).unwrap();
    bench.run(cancel()).unwrap();
    assert_eq!(bench.states(["a", "g0", "cleanup"]), [Cancelled, Cancelled, Blocked]);

    bench.release(&grandchild).unwrap_err();
    assert_eq!(bench.state_of("cleanup"), Pending);
}

/// A state in which `a` waits for three running children, and `next` waits behind `a` in their group.
fn with_group(steps_max: u32) -> (Fixture, Vec<Grant>) {
    let mut bench = empty(steps_max);
    bench.run(Command::Switch(Version::TENTH)).unwrap();
    let group = GroupName::parse("g").ok();
    bench.add(NewJob { group: group.clone(), ..job("a") }).unwrap();
    bench.add(NewJob { group, ..job_in("next", "other", "t", 50) }).unwrap();

    let parent = bench.claim();
    bench.gather(&parent, "c", 3);
    let children = (0..3).map(|_| bench.claim_in("kids")).collect();
    (bench, children)
}

#[test]
fn the_group_of_a_cancelled_parent_waits_for_its_children() {
    let purge = |bench: &mut Fixture| bench.act(Action::PurgeQueue("default".parse().unwrap()));
    let ends: [fn(&mut Fixture) -> _; 2] = [|bench| bench.run(cancel()), purge];
    // With one step per entry, claims arrive while the children are still being cancelled.
    for steps_max in [1, 600] {
        for end in ends {
            let (mut bench, children) = with_group(steps_max);
            end(&mut bench).unwrap();
            for _ in 0..10 {
                assert!(bench.claim_ids(|_| ()).is_empty());
            }

            for child in &children {
                assert!(bench.claim_ids(|_| ()).is_empty());
                bench.release(child).unwrap_err();
            }
            assert_eq!(bench.claim_ids(|_| ()), ["next"]);
        }
    }
}

#[test]
fn the_group_waits_for_a_child_that_was_cancelled_before_its_parent() {
    let (mut bench, children) = with_group(600);
    bench.complete(&children[0]).unwrap();
    bench.complete(&children[1]).unwrap();
    bench.run(Command::Cancel(Cancel { job: id_of("c2") })).unwrap();
    bench.run(cancel()).unwrap();
    assert!(bench.claim_ids(|_| ()).is_empty());

    bench.release(&children[2]).unwrap_err();
    assert_eq!(bench.claim_ids(|_| ()), ["next"]);
}
