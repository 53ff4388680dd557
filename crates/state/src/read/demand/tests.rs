//! The cases of an autoscaler. `crates/state/tests/queue_model` compares the demand after every entry.

use std::collections::BTreeSet;

use super::TURNS_MAX;
use crate::{
    Action, AddWithConditions, Command, Conditions, ConfigureQueue, NewJob, Patch, SetQueue,
    SetShareLimits,
    state::tests::{Fixture, job_in},
};

const JOBS: usize = 400;

/// A queue with 400 jobs, of which `share` names the shares.
fn filled(
    edit: impl FnOnce(&mut SetQueue, &mut SetShareLimits),
    share: impl Fn(usize) -> Option<String>,
    change: impl Fn(NewJob) -> NewJob,
) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.run(Command::SwitchVersion(crate::Version::EIGHTH)).unwrap();
    let mut configure: ConfigureQueue = SetQueue::unchanged("q".parse().unwrap()).into();
    edit(&mut configure.set, &mut configure.shares);
    fixture.act(Action::ConfigureQueue(Box::new(configure))).unwrap();
    let jobs = (0..JOBS).map(|n| change(job_in(&format!("j{n}"), "q", "t", 50))).collect();
    let conditions = (0..JOBS)
        .map(|n| Conditions {
            share: share(n).map(|share| share.parse().unwrap()),
            ..Default::default()
        })
        .collect();
    let add = AddWithConditions { jobs, conditions, private_queues: BTreeSet::new() };
    fixture.run(Command::AddWithConditions(add)).unwrap();
    fixture
}

fn demand(fixture: &Fixture) -> u64 {
    fixture.state.queue(&"q".parse().unwrap()).unwrap().totals.demand
}

const ONE_SHARE: fn(usize) -> Option<String> = |_| Some("a".to_owned());

fn pause_share(fixture: &mut Fixture, ms: u64) {
    let (queue, share) = ("q".parse().unwrap(), "a".parse().unwrap());
    fixture.act(Action::PauseShare { queue, share, ms }).unwrap();
}

#[test]
fn a_paused_queue_demands_workers_only_for_its_running_jobs() {
    let mut fixture = filled(|_, _| (), |_| None, |job| job);
    fixture.claim();
    assert_eq!(demand(&fixture), 400);
    fixture.act(Action::PauseQueue { queue: "q".parse().unwrap(), is_paused: true }).unwrap();
    assert_eq!(demand(&fixture), 1);
}

#[test]
fn a_paused_share_has_no_demand() {
    for rate in [Patch::Keep, Patch::Set(1_000)] {
        let mut fixture = filled(|_, shares| shares.rate = rate, ONE_SHARE, |job| job);
        pause_share(&mut fixture, 1_000);
        assert_eq!(demand(&fixture), 0);
        fixture.pass(1_000);
        assert_eq!(demand(&fixture), 400);
    }
}

#[test]
fn a_group_demands_one_worker() {
    let mut fixture = filled(|_, _| (), |_| None, |job| NewJob { group: "g".parse().ok(), ..job });
    assert_eq!(demand(&fixture), 1);
    fixture.claim();
    assert_eq!(demand(&fixture), 1);
}

#[test]
fn demand_stays_within_the_limits_of_the_queue_and_its_shares() {
    let two = Patch::Set(2);
    for mut fixture in [
        filled(|queue, _| queue.max_leased = two, |_| None, |job| job),
        filled(|_, shares| shares.max_leased = two, ONE_SHARE, |job| job),
    ] {
        for _ in 0..2 {
            assert_eq!(demand(&fixture), 2);
            fixture.claim();
        }
        assert_eq!(demand(&fixture), 2);
    }
}

#[test]
fn a_spent_rate_keeps_one_worker() {
    let hourly = |_: &mut SetQueue, shares: &mut SetShareLimits| {
        (shares.rate, shares.period_ms) = (Patch::Set(1), Patch::Set(3_600_000));
    };
    for mut fixture in [
        filled(hourly, ONE_SHARE, |job| job),
        filled(|queue, _| queue.rate_per_second = Patch::Set(1), |_| None, |job| job),
    ] {
        assert_eq!(demand(&fixture), 1);
        let grant = fixture.claim();
        fixture.complete(&grant).unwrap();
        assert_eq!((fixture.claim_ids(|_| ()).len(), demand(&fixture)), (0, 1));
    }
}

#[test]
fn the_demand_of_many_limited_shares_is_an_upper_bound() {
    let limited = |_: &mut SetQueue, shares: &mut SetShareLimits| shares.max_leased = Patch::Set(2);
    // The last share has most of the jobs, and each other share has one.
    let of = |shares: usize| {
        demand(&filled(limited, |n| Some(format!("s{}", n.min(shares - 1))), |job| job))
    };
    assert_eq!([of(TURNS_MAX), of(TURNS_MAX + 1), of(JOBS)], [65, 130, 400]);
}
