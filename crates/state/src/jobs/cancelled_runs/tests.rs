//! Tests of what waits for a cancelled job's handler. The job is `a`, and those of parents are in `children/tests`.

use crate::{
    JobState::{Blocked, Cancelled},
    state::tests::{Fixture, id_of, job, job_in},
    *,
};

fn cleanup(id: &str) -> NewJob {
    let on_dependency_failure = OnDependencyFailure::Run;
    NewJob { depends_on: vec![id_of("a")], on_dependency_failure, ..job_in(id, "other", "t", 50) }
}

/// A state in which this worker holds `a`. The next job of its group and a cleanup wait in another queue.
fn running_on(worker: &str) -> (Fixture, Grant) {
    let mut bench = Fixture::new();
    bench.run(Command::Switch(Version::TENTH)).unwrap();
    let group = GroupName::parse("g").ok();
    bench.add(NewJob { group: group.clone(), ..job("a") }).unwrap();
    bench.add(NewJob { group, ..job_in("next", "other", "t", 50) }).unwrap();
    bench.add(cleanup("cleanup")).unwrap();

    let claim = Claim { worker: worker.parse().unwrap(), ..bench.fresh_claim() };
    let [ClaimedJob::Granted(grant)] = &bench.claim_with(claim)[..] else { panic!("no grant") };
    (bench, grant.clone())
}

fn cancel(bench: &mut Fixture) {
    bench.run(Command::Cancel(Cancel { job: id_of("a") })).unwrap();
}

fn purge(bench: &mut Fixture) {
    bench.act(Action::PurgeQueue("default".parse().unwrap())).unwrap();
}

fn assert_all_wait(bench: &mut Fixture) {
    assert_eq!(bench.state_of("a"), Cancelled);
    assert_eq!(bench.state_of("cleanup"), Blocked);
    assert!(bench.claim_ids(|_| ()).is_empty());
}

#[test]
fn followers_wait_until_the_worker_reports() {
    type Report = fn(&mut Fixture, &Grant) -> Result<CommandReply, Rejection>;
    let reports: [Report; 3] =
        [Fixture::complete, Fixture::release, |bench, grant| bench.fail(grant, Retry::Backoff)];
    for end in [cancel, purge] {
        for report in reports {
            let (mut bench, grant) = running_on("w1");
            end(&mut bench);
            bench.add(cleanup("late")).unwrap();
            assert_all_wait(&mut bench);

            assert!(matches!(report(&mut bench, &grant), Err(Rejection::StaleToken { .. })));
            assert_eq!(bench.claim_ids(|_| ()), ["next", "cleanup", "late"]);
            assert_eq!(bench.state_of("a"), Cancelled);
        }
    }
}

#[test]
fn followers_wait_until_the_renewed_lease_ends() {
    let (mut bench, grant) = running_on("w1");
    cancel(&mut bench);
    bench.pass(LEASE_MS_DEFAULT - 1);
    assert_eq!(bench.beat(&grant, None), HeartbeatItemStatus::CancelRequested);

    bench.pass(LEASE_MS_DEFAULT - 1);
    assert_all_wait(&mut bench);
    bench.pass(1);
    assert_eq!(bench.claim_ids(|_| ()), ["next", "cleanup"]);
}

#[test]
fn another_token_ends_no_wait() {
    let (mut bench, grant) = running_on("w1");
    cancel(&mut bench);
    bench.release(&Grant { token: Token(grant.token.0 + 1), ..grant }).unwrap_err();
    assert_all_wait(&mut bench);
}

#[test]
fn nothing_waits_for_an_sqs_consumer() {
    let (mut bench, _) = running_on("sqs");
    purge(&mut bench);
    assert_eq!(bench.claim_ids(|_| ()), ["next", "cleanup"]);
}
