use super::*;
use crate::{
    AddWithConditions, Claim, ClaimWithCapacity, ClaimedJob, Command, CommandReply, Rejection,
    state::tests::{Fixture, job_in},
};

pub(crate) fn of(name: &str, need: Need) -> Needs {
    [(Arc::from(name), need)].into()
}

pub(crate) fn add(
    fixture: &mut Fixture,
    id: &str,
    needs: Needs,
) -> Result<CommandReply, Rejection> {
    let conditions = vec![Conditions { needs, ..Conditions::default() }];
    let jobs = vec![job_in(id, "q", "t", 50)];
    fixture.run(Command::AddWithConditions(AddWithConditions {
        jobs,
        conditions,
        private_queues: BTreeSet::new(),
    }))
}

/// Claims jobs for a worker with this many cores. Returns their ids.
fn claim(fixture: &mut Fixture, cores: u64, max: u32) -> Vec<String> {
    claim_as(fixture, "w1", &[("cores", Resource::Amount(cores))], max)
}

pub(crate) fn claim_as(
    fixture: &mut Fixture,
    worker: &str,
    capacity: &[(&str, Resource)],
    max: u32,
) -> Vec<String> {
    let worker = WorkerId::parse(worker).unwrap();
    let claim = Claim { worker, max, ..fixture.fresh_claim() };
    let capacity = capacity.iter().map(|(name, has)| ((*name).into(), has.clone())).collect();
    let claimed =
        fixture.run(Command::ClaimWithCapacity(Box::new(ClaimWithCapacity { claim, capacity })));
    let Ok(CommandReply::Claimed(jobs)) = claimed else { panic!("{claimed:?}") };
    let id = |claimed: ClaimedJob| match claimed {
        ClaimedJob::Granted(grant) => grant.job.to_string(),
        lost @ ClaimedJob::Lost { .. } => panic!("{lost:?}"),
    };
    jobs.into_iter().map(id).collect()
}

#[test]
fn a_claim_gets_no_more_jobs_than_fit_the_capacity() {
    let mut fixture = Fixture::new();
    for (id, cores) in [("a", 4), ("b", 4), ("c", 1), ("d", 1)] {
        add(&mut fixture, id, of("cores", Need::Amount(cores))).unwrap();
    }
    assert_eq!(claim(&mut fixture, 5, 10), ["a", "c"]);
    assert_eq!(claim(&mut fixture, 5, 10), [""; 0]);
    assert_eq!(claim(&mut fixture, 6, 10), ["d"], "the worker has one more core");
}

// Each claim checks every different `needs` once, so their number is limited.
#[test]
fn a_queue_limits_the_number_of_different_needs() {
    let mut fixture = Fixture::new();
    let most = NEEDS_A_QUEUE_MAX as u64;
    for cores in 1..=most {
        add(&mut fixture, &format!("j{cores}"), of("cores", Need::Amount(cores))).unwrap();
    }
    let refused = add(&mut fixture, "other", of("cores", Need::Amount(most + 1))).unwrap_err();
    assert!(matches!(&refused, Rejection::Full { reason, .. } if reason.contains("1000")));
    add(&mut fixture, "same", of("cores", Need::Amount(7))).unwrap();
    assert_eq!(claim(&mut fixture, 1, 10), ["j1"]);
    add(&mut fixture, "plain", Needs::new()).unwrap();
    let count = fixture.state.indexes.distinct_needs.get(&QueueName::parse("q").unwrap());
    assert_eq!(count, NEEDS_A_QUEUE_MAX, "leased jobs count, because they may become ready again");
}
