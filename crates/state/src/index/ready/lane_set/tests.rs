//! Every entry is bounded: its operations on lanes stay below a constant plus one pass over the lanes and queues, and longer
//! work is spread over several entries.

use std::{cell::Cell, collections::BTreeSet, fmt::Debug, ops::Range, str::FromStr};

use crate::{state::tests::Fixture, *};

thread_local! {
static OPERATIONS: Cell<usize> = const { Cell::new(0) };
}

pub(super) fn count_operation() {
    OPERATIONS.set(OPERATIONS.get() + 1);
}

const CLAIMED: usize = CLAIM_MAX as usize;
/// The operations that a claim may take, whatever is beside its jobs.
const CONSTANT: usize = 20 * CLAIMED;
/// The operations that a pass takes for each lane or queue.
const PER_LANE: usize = 2;
const STEPS: u32 = 100;

fn named<Name: FromStr<Err: Debug>>(number: usize) -> Name {
    format!("n{number:05}").parse().unwrap()
}

fn default_queue() -> QueueName {
    NAME_DEFAULT.parse().unwrap()
}

fn fixture() -> Fixture {
    let mut fixture = Fixture::with_limits(Limits { steps_max: STEPS, ..Limits::default() });
    fixture.run(Command::SwitchVersion(Version(VERSION))).unwrap();
    fixture
}

/// Adds jobs, by default to one share.
fn add(
    fixture: &mut Fixture,
    numbers: Range<usize>,
    edit: impl Fn(usize, &mut NewJob, &mut Conditions),
) {
    let jobs = numbers.map(|number| {
        let mut job = NewJob::plain(named(number));
        let mut conditions = Conditions { share: Some(named(0)), ..Conditions::default() };
        edit(number, &mut job, &mut conditions);
        (job, conditions)
    });
    let (jobs, conditions) = jobs.unzip();
    fixture
        .run(Command::AddWithConditions(AddWithConditions {
            jobs,
            conditions,
            private_queues: BTreeSet::new(),
        }))
        .unwrap();
}

/// Claims as many jobs as possible, within this many operations. Returns the number of jobs.
fn claim_within(
    fixture: &mut Fixture,
    most: usize,
    edit: impl FnOnce(&mut ClaimWithCapacity),
) -> usize {
    let claim = Claim { max: CLAIM_MAX, ..fixture.fresh_claim() };
    let mut with = ClaimWithCapacity { claim, capacity: Capacity::new() };
    edit(&mut with);
    // Not through `apply`, whose check of the invariants may rebuild the indexes.
    OPERATIONS.set(0);
    let reply = fixture.state.claim(&with.claim, &with.capacity);
    let operations = OPERATIONS.get();
    fixture.state.effects.changes.clear();
    let Ok(CommandReply::Claimed(jobs)) = reply else { panic!("{reply:?}") };
    assert!((jobs.len()..=most).contains(&operations), "{operations} operations, {most} allowed");
    invariants::check(&fixture.state).unwrap();
    jobs.len()
}

/// Applies entries until no work is left. Returns their number.
fn catch_up(fixture: &mut Fixture) -> usize {
    let is_done = |_: &usize| {
        fixture.pass(0);
        !fixture.state.deadlines().is_behind
    };
    (1..1_000).find(is_done).expect("the work ends")
}

#[test]
fn a_claim_passes_once_over_the_types_of_a_share() {
    for types in [1_000, 10_000] {
        let mut fixture = fixture();
        add(&mut fixture, 0..CLAIMED + types, |n, job, _| job.work_type = named(n % types));
        assert_eq!(claim_within(&mut fixture, CONSTANT + PER_LANE * types, |_| ()), CLAIMED);
    }
}

#[test]
#[ignore = "slow"]
fn a_claim_that_names_types_passes_once_over_the_others() {
    for types in [1_000, 10_000] {
        let mut fixture = fixture();
        add(&mut fixture, 0..CLAIMED + types, |n, job, with| {
            job.work_type = named(if n < types { n } else { n % 3 });
            with.share = Some(named(n % 2));
        });
        let name_types =
            |claim: &mut ClaimWithCapacity| claim.claim.work_types = (0..3).map(named).collect();
        assert_eq!(claim_within(&mut fixture, CONSTANT + PER_LANE * types, name_types), CLAIMED);
    }
}

#[test]
#[ignore = "slow"]
fn a_claim_passes_once_over_the_queues_with_shares() {
    for queues in [500, 5_000] {
        for capacity in [Capacity::new(), [("cpu".into(), Resource::Amount(1))].into()] {
            let mut fixture = fixture();
            add(&mut fixture, 0..CLAIMED + queues, |n, job, _| job.queue = named(n % queues));
            let most = CONSTANT + PER_LANE * queues;
            assert_eq!(
                claim_within(&mut fixture, most, |claim| claim.capacity = capacity),
                CLAIMED
            );
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_claim_among_many_different_needs_ends_early() {
    for (share, queues) in
        [(None, vec![]), (Some(named(0)), vec![]), (Some(named(0)), vec![default_queue()])]
    {
        let mut fixture = fixture();
        add(&mut fixture, 0..2 * CLAIMED, |n, _, with| {
            with.needs = [("cpu".into(), Need::Amount(1 + n as u64 % 1_000))].into();
            with.share.clone_from(&share);
        });
        // Each of the 100,000 comparisons searches the shares and the lanes, and moves the share.
        let granted = claim_within(&mut fixture, CONSTANT + 3 * 100_000, |claim| {
            claim.capacity = [("cpu".into(), Resource::Amount(1 << 40))].into();
            claim.claim.queues = queues;
        });
        assert_eq!(granted, 100);
    }
}

/// Twenty jobs that expire after a second, each with enough dependencies for half of an entry's steps.
fn with_many_dependencies() -> Fixture {
    let (mut fixture, parents) = (fixture(), STEPS as usize / 2);
    add(&mut fixture, 0..parents, |_, job, _| job.queue = named(0));
    add(&mut fixture, parents..parents + 20, |_, job, _| {
        (job.depends_on, job.expires_in_ms) = ((0..parents).map(named).collect(), Some(1_000));
    });
    fixture
}

#[test]
fn a_purge_counts_each_dependency_as_a_step() {
    let mut fixture = with_many_dependencies();
    fixture.act(Action::PurgeQueue(default_queue())).unwrap();
    assert_eq!(fixture.state.totals().by_status[&JobState::Cancelled], 20);
    assert_eq!(catch_up(&mut fixture), 9);
}

#[test]
fn a_mass_expiry_counts_each_dependency_as_a_step() {
    let mut fixture = with_many_dependencies();
    fixture.pass(1_000);
    assert_eq!(fixture.state.totals().by_status[&JobState::Expired], 2);
    assert_eq!(catch_up(&mut fixture), 9);
    assert_eq!(fixture.state.totals().by_status[&JobState::Expired], 20);
}

#[test]
fn a_rate_change_takes_several_entries_and_claims_respect_it_at_once() {
    let set_rate = |fixture: &mut Fixture, rate| {
        let shares =
            SetShareLimits { max_leased: Patch::Keep, rate, period_ms: Patch::Set(60_000) };
        let configure = ConfigureQueue { shares, ..SetQueue::unchanged(default_queue()).into() };
        fixture.act(Action::ConfigureQueue(Box::new(configure))).unwrap();
    };
    let limited = |fixture: &Fixture| fixture.state.limited_shares(&default_queue(), None).count();
    let (mut fixture, steps) = (fixture(), STEPS as usize);
    set_rate(&mut fixture, Patch::Set(2));
    add(&mut fixture, 0..2 * CLAIMED, |n, _, with| with.share = Some(named(n % CLAIMED)));
    assert_eq!(fixture.claim_ids(|_| ()).len(), CLAIMED);

    set_rate(&mut fixture, Patch::Set(1));
    assert_eq!(limited(&fixture), steps);
    assert_eq!(claim_within(&mut fixture, CONSTANT, |_| ()), 0);
    assert_eq!(limited(&fixture), 2 * steps);
    assert_eq!(catch_up(&mut fixture), CLAIMED / steps);
    assert_eq!(limited(&fixture), CLAIMED);

    set_rate(&mut fixture, Patch::Clear);
    assert_eq!(limited(&fixture), CLAIMED - steps);
    catch_up(&mut fixture);
    assert_eq!(fixture.claim_ids(|_| ()).len(), CLAIMED);
}
