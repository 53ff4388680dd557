//! The cases that random histories seldom meet. `crates/state/tests/queue_model` has all others.

use super::*;
use crate::{
    Action, AddWithConditions, Command, Conditions, ConfigureQueue, Need, Needs, NewJob, Resource,
    SetPlacement, SetQueue,
    model::conditions::tests::{claim_as, of},
    state::tests::{Fixture, held, job_in},
};

fn configured(shares: SetShareLimits, reserve_after_ms: Patch<u64>) -> Fixture {
    let mut fixture = Fixture::new();
    let set = SetQueue::unchanged("q".parse().unwrap());
    let placement = SetPlacement { is_private: None, reserve_after_ms };
    fixture
        .act(Action::ConfigureQueue(Box::new(ConfigureQueue { placement, shares, ..set.into() })))
        .unwrap();
    fixture
}

fn add(fixture: &mut Fixture, job: NewJob, share: &str, needs: Needs) {
    let conditions = vec![Conditions { share: share.parse().ok(), needs, ..Conditions::default() }];
    let add = AddWithConditions { jobs: vec![job], conditions, private_queues: BTreeSet::new() };
    fixture.run(Command::AddWithConditions(add)).unwrap();
}

fn pause(fixture: &mut Fixture, share: &str, ms: u64) {
    let (queue, share) = ("q".parse().unwrap(), share.parse().unwrap());
    fixture.act(Action::PauseShare { queue, share, ms }).unwrap();
}

#[test]
fn a_reserved_worker_is_released_when_the_share_of_its_job_closes_and_only_then() {
    let mut fixture = configured(SetShareLimits::default(), Patch::Set(0));
    for (id, share, cores) in [("small", "a", 1), ("large", "b", 4), ("other", "c", 1)] {
        add(&mut fixture, job_in(id, "q", "t", 50), share, of("cores", Need::Amount(cores)));
    }
    let claim =
        |fixture: &mut Fixture| claim_as(fixture, "w", &[("cores", Resource::Amount(4))], 3);
    let is_reserved = |fixture: &Fixture| fixture.state.is_kept_free(&"w".parse().unwrap());
    assert_eq!(claim(&mut fixture), ["small"]);
    pause(&mut fixture, "a", 1_000);
    assert!(is_reserved(&fixture));
    pause(&mut fixture, "b", 1_000);
    assert!(!is_reserved(&fixture));
    assert_eq!(claim(&mut fixture), ["other"]);
}

#[test]
fn a_freed_slot_wakes_a_claim_for_each_type_or_all_claims_for_very_many_types() {
    for (types, changes) in [(KINDS_REPORTED_MAX, KINDS_REPORTED_MAX), (KINDS_REPORTED_MAX + 1, 1)]
    {
        let limits = SetShareLimits { max_leased: Patch::Set(1), ..SetShareLimits::default() };
        let mut fixture = configured(limits, Patch::Keep);
        for number in 0..=types {
            let name = format!("n{number}");
            add(&mut fixture, job_in(&name, "q", &name, 50), "a", Needs::new());
        }
        let lease = held(&fixture.claim());
        assert_eq!(fixture.claim_ids(|_| ()), [""; 0]);
        let applied = fixture.apply(Command::Release(crate::Release { lease, delay_ms: 1_000 }));
        assert_eq!(applied.changes.len(), changes, "{:?}", applied.changes);
    }
}

#[test]
fn a_queue_whose_shares_are_all_closed_is_explained_by_a_job_that_waits() {
    let limits = SetShareLimits { max_leased: Patch::Set(1), ..SetShareLimits::default() };
    let mut fixture = configured(limits, Patch::Keep);
    for id in ["runs", "waits"] {
        add(&mut fixture, job_in(id, "q", "t", 50), "a", Needs::new());
    }
    assert_eq!(fixture.claim_ids(|_| ()), ["runs"]);
    let next = fixture.state.next_of(&"q".parse().unwrap()).unwrap();
    let reason = WaitReason::ShareLeases { share: "a".parse().unwrap(), limit: 1 };
    assert_eq!(fixture.state.explain_wait(&next).unwrap().obstacles, [reason]);
}

#[test]
fn a_backlog_includes_lower_priorities_and_after_a_failed_attempt_other_types() {
    for (share, work_type, rate_per_second, by_attempt) in [
        ("a", "other", Patch::Keep, [None, Some(200)]),
        ("b", "other", Patch::Set(10), [None, Some(100)]),
        ("b", "t", Patch::Set(10), [Some(100); 2]),
        ("", "t", Patch::Set(10), [Some(100); 2]),
        ("b", "t", Patch::Keep, [None; 2]),
    ] {
        let limits = SetShareLimits { rate: Patch::Set(5), ..SetShareLimits::default() };
        let mut fixture = configured(limits, Patch::Keep);
        let set = SetQueue { rate_per_second, ..SetQueue::unchanged("q".parse().unwrap()) };
        fixture.act(Action::ConfigureQueue(Box::new(set.into()))).unwrap();
        add(&mut fixture, job_in("rejected", "q", "t", 90), "a", Needs::new());
        add(&mut fixture, job_in("good", "q", work_type, 10), share, Needs::new());
        let first = fixture.state.numbers(&crate::Filter::default(), None, 1).0[0];
        for expected in by_attempt {
            let grant = fixture.claim();
            assert_eq!(
                fixture.state.backlog_interval_ms(&fixture.state.job_by_number(first)),
                expected
            );
            fixture.fail(&grant, crate::Retry::After(0)).unwrap();
        }
    }
}
