//! Parents, and their callbacks, wait for the handlers of cancelled descendants.

use super::*;

/// A state in which `a` waits for its child `c0`, which waits for its running child `g0`.
fn with_running_grandchild() -> (Fixture, Grant) {
    let mut fixture = waiting(1);
    fixture.run(Command::SwitchVersion(Version::TENTH)).unwrap();
    let child = fixture.claim_in("kids");
    fixture.gather(&child, "g", 1);
    let grandchild = fixture.claim_in("kids");
    (fixture, grandchild)
}

#[test]
fn a_parent_learns_of_a_cancel_once_the_descendants_have_stopped() {
    let (mut fixture, grandchild) = with_running_grandchild();
    fixture.run(Command::Cancel(Cancel { job: id_of("c0") })).unwrap();
    let parent = fixture.claim_in("default");
    assert_eq!(fixture.waited(&parent, "c"), WaitStatus::Waiting);

    fixture.release(&grandchild).unwrap_err();
    fixture.pass(500);
    let parent = fixture.claim_in("default");
    assert_eq!(fixture.waited(&parent, "c"), WaitStatus::Signalled);
}

#[test]
fn a_parent_learns_of_a_timeout_once_its_child_has_stopped() {
    let (mut fixture, parent) = with_leased_parent();
    fixture.run(Command::SwitchVersion(Version::TENTH)).unwrap();
    fixture.added(of_holder(&parent, "c", 1, 0..1));
    let child = fixture.claim_in("kids");
    fixture.run(wait(&parent, "c", 0)).unwrap();
    assert_eq!(fixture.states(["a", "c0"]), [Scheduled, Cancelled]);

    fixture.complete(&child).unwrap_err();
    fixture.pass(500);
    let parent = fixture.claim_in("default");
    assert_eq!(fixture.waited(&parent, "c"), WaitStatus::TimedOut);
}

#[test]
fn the_callback_of_a_cancelled_parent_waits_for_its_descendants() {
    let (mut fixture, grandchild) = with_running_grandchild();
    fixture.add(callback("cleanup", OnDependencyFailure::Run)).unwrap();
    fixture.run(cancel()).unwrap();
    assert_eq!(fixture.states(["a", "g0", "cleanup"]), [Cancelled, Cancelled, Blocked]);

    fixture.release(&grandchild).unwrap_err();
    assert_eq!(fixture.state_of("cleanup"), Pending);
}

/// A state in which `a` waits for three running children, and `next` waits behind `a` in their group.
fn with_group(steps_max: u32) -> (Fixture, Vec<Grant>) {
    let mut fixture = empty(steps_max);
    fixture.run(Command::SwitchVersion(Version::TENTH)).unwrap();
    let group = GroupName::parse("g").ok();
    fixture.add(NewJob { group: group.clone(), ..job("a") }).unwrap();
    fixture.add(NewJob { group, ..job_in("next", "other", "t", 50) }).unwrap();

    let parent = fixture.claim();
    fixture.gather(&parent, "c", 3);
    let children = (0..3).map(|_| fixture.claim_in("kids")).collect();
    (fixture, children)
}

#[test]
fn the_group_of_a_cancelled_parent_waits_for_its_children() {
    let purge = |fixture: &mut Fixture| fixture.act(Action::PurgeQueue("default".parse().unwrap()));
    let ends: [fn(&mut Fixture) -> _; 2] = [|fixture| fixture.run(cancel()), purge];
    // With one step per entry, claims arrive while the children are still being cancelled.
    for steps_max in [1, 600] {
        for end in ends {
            let (mut fixture, children) = with_group(steps_max);
            end(&mut fixture).unwrap();
            for _ in 0..10 {
                assert!(fixture.claim_ids(|_| ()).is_empty());
            }

            for child in &children {
                assert!(fixture.claim_ids(|_| ()).is_empty());
                fixture.release(child).unwrap_err();
            }
            assert_eq!(fixture.claim_ids(|_| ()), ["next"]);
        }
    }
}

#[test]
fn the_group_waits_for_a_child_that_was_cancelled_before_its_parent() {
    let (mut fixture, children) = with_group(600);
    fixture.complete(&children[0]).unwrap();
    fixture.complete(&children[1]).unwrap();
    fixture.run(Command::Cancel(Cancel { job: id_of("c2") })).unwrap();
    fixture.run(cancel()).unwrap();
    assert!(fixture.claim_ids(|_| ()).is_empty());

    fixture.release(&children[2]).unwrap_err();
    assert_eq!(fixture.claim_ids(|_| ()), ["next"]);
}
