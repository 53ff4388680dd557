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
    let mut fixture = Fixture::new();
    fixture.run(Command::SwitchVersion(Version::TENTH)).unwrap();
    let group = GroupName::parse("g").ok();
    fixture.add(NewJob { group: group.clone(), ..job("a") }).unwrap();
    fixture.add(NewJob { group, ..job_in("next", "other", "t", 50) }).unwrap();
    fixture.add(cleanup("cleanup")).unwrap();

    let claim = Claim { worker: worker.parse().unwrap(), ..fixture.fresh_claim() };
    let [ClaimedJob::Granted(grant)] = &fixture.claim_with(claim)[..] else { panic!("no grant") };
    (fixture, grant.clone())
}

fn cancel(fixture: &mut Fixture) {
    fixture.run(Command::Cancel(Cancel { job: id_of("a") })).unwrap();
}

fn purge(fixture: &mut Fixture) {
    fixture.act(Action::PurgeQueue("default".parse().unwrap())).unwrap();
}

fn assert_all_wait(fixture: &mut Fixture) {
    assert_eq!(fixture.state_of("a"), Cancelled);
    assert_eq!(fixture.state_of("cleanup"), Blocked);
    assert!(fixture.claim_ids(|_| ()).is_empty());
}

#[test]
fn followers_wait_until_the_worker_reports() {
    type Report = fn(&mut Fixture, &Grant) -> Result<CommandReply, Rejection>;
    let reports: [Report; 3] =
        [Fixture::complete, Fixture::release, |fixture, grant| fixture.fail(grant, Retry::Backoff)];
    for end in [cancel, purge] {
        for report in reports {
            let (mut fixture, grant) = running_on("w1");
            end(&mut fixture);
            fixture.add(cleanup("late")).unwrap();
            assert_all_wait(&mut fixture);

            assert!(matches!(report(&mut fixture, &grant), Err(Rejection::StaleToken { .. })));
            assert_eq!(fixture.claim_ids(|_| ()), ["next", "cleanup", "late"]);
            assert_eq!(fixture.state_of("a"), Cancelled);
        }
    }
}

#[test]
fn followers_wait_until_the_renewed_lease_ends() {
    let (mut fixture, grant) = running_on("w1");
    cancel(&mut fixture);
    fixture.pass(LEASE_MS_DEFAULT - 1);
    assert_eq!(fixture.beat(&grant, None), HeartbeatItemStatus::CancelRequested);

    fixture.pass(LEASE_MS_DEFAULT - 1);
    assert_all_wait(&mut fixture);
    fixture.pass(1);
    assert_eq!(fixture.claim_ids(|_| ()), ["next", "cleanup"]);
}

#[test]
fn another_token_ends_no_wait() {
    let (mut fixture, grant) = running_on("w1");
    cancel(&mut fixture);
    fixture.release(&Grant { token: Token(grant.token.0 + 1), ..grant }).unwrap_err();
    assert_all_wait(&mut fixture);
}

#[test]
fn nothing_waits_for_an_sqs_consumer() {
    let (mut fixture, _) = running_on("sqs");
    purge(&mut fixture);
    assert_eq!(fixture.claim_ids(|_| ()), ["next", "cleanup"]);
}
