//! The cases that random histories seldom meet. `crates/state/tests/queue_model` has all others.

use super::*;
use crate::{
    Action, AddWithConditions, Command, Conditions, ConfigureQueue, Need, Needs, NewJob, Resource,
    SetPlacement, SetQueue,
    model::conditions::tests::{claim_as, of},
    state::tests::{Fixture, held, job_in},
};

fn configured(shares: SetShareLimits, reserve_after_ms: Patch<u64>) -> Fixture {
    let mut bench = Fixture::new();
    let set = SetQueue::unchanged("q".parse().unwrap());
    let placement = SetPlacement { is_private: None, reserve_after_ms };
    bench
        .act(Action::ConfigureQueue(Box::new(ConfigureQueue { placement, shares, ..set.into() })))
        .unwrap();
    bench
}

fn add(bench: &mut Fixture, job: NewJob, share: &str, needs: Needs) {
    let conditions = vec![Conditions { share: share.parse().ok(), needs, ..Conditions::default() }];
    let add = AddWithConditions { jobs: vec![job], conditions, private: BTreeSet::new() };
    bench.run(Command::AddWith(add)).unwrap();
}

fn pause(bench: &mut Fixture, share: &str, ms: u64) {
    let (queue, share) = ("q".parse().unwrap(), share.parse().unwrap());
    bench.act(Action::PauseShare { queue, share, ms }).unwrap();
}

#[test]
fn a_reserved_worker_is_released_when_the_share_of_its_job_closes_and_only_then() {
    let mut bench = configured(SetShareLimits::default(), Patch::Set(0));
    for (id, share, cores) in [("small", "a", 1), ("large", "b", 4), ("other", "c", 1)] {
        add(&mut bench, job_in(id, "q", "t", 50), share, of("cores", Need::Amount(cores)));
    }
    let claim = |bench: &mut Fixture| claim_as(bench, "w", &[("cores", Resource::Amount(4))], 3);
    let is_reserved = |bench: &Fixture| bench.state.is_kept_free(&"w".parse().unwrap());
    assert_eq!(claim(&mut bench), ["small"]);
    pause(&mut bench, "a", 1_000);
    assert!(is_reserved(&bench));
    pause(&mut bench, "b", 1_000);
    assert!(!is_reserved(&bench));
    assert_eq!(claim(&mut bench), ["other"]);
}

#[test]
fn a_freed_slot_wakes_a_claim_for_each_type_or_all_claims_for_very_many_types() {
    for (types, changes) in [(KINDS_REPORTED_MAX, KINDS_REPORTED_MAX), (KINDS_REPORTED_MAX + 1, 1)]
    {
        let limits = SetShareLimits { max_leased: Patch::Set(1), ..SetShareLimits::default() };
        let mut bench = configured(limits, Patch::Keep);
        for number in 0..=types {
            let name = format!("n{number}");
            add(&mut bench, job_in(&name, "q", &name, 50), "a", Needs::new());
        }
        let holding = held(&bench.claim());
        assert_eq!(bench.claim_ids(|_| ()), [""; 0]);
        let applied = bench.apply(Command::Release(crate::Release { holding, delay_ms: 1_000 }));
        assert_eq!(applied.changes.len(), changes, "{:?}", applied.changes);
    }
}

#[test]
fn a_queue_whose_shares_are_all_closed_is_explained_by_a_job_that_waits() {
    let limits = SetShareLimits { max_leased: Patch::Set(1), ..SetShareLimits::default() };
    let mut bench = configured(limits, Patch::Keep);
    for id in ["runs", "waits"] {
        add(&mut bench, job_in(id, "q", "t", 50), "a", Needs::new());
    }
    assert_eq!(bench.claim_ids(|_| ()), ["runs"]);
    let next = bench.state.next_of(&"q".parse().unwrap()).unwrap();
    let reason = WaitReason::ShareLeases { share: "a".parse().unwrap(), limit: 1 };
    assert_eq!(bench.state.why(&next).unwrap().obstacles, [reason]);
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
        let mut bench = configured(limits, Patch::Keep);
        let set = SetQueue { rate_per_second, ..SetQueue::unchanged("q".parse().unwrap()) };
        bench.act(Action::ConfigureQueue(Box::new(set.into()))).unwrap();
        add(&mut bench, job_in("rejected", "q", "t", 90), "a", Needs::new());
        add(&mut bench, job_in("good", "q", work_type, 10), share, Needs::new());
        let first = bench.state.numbers(&crate::Filter::default(), None, 1).0[0];
        for expected in by_attempt {
            let grant = bench.claim();
            assert_eq!(bench.state.backlog_interval_ms(&bench.state.job_numbered(first)), expected);
            bench.fail(&grant, crate::Retry::After(0)).unwrap();
        }
    }
}
