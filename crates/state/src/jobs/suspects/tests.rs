//! Tests of jobs that are lost repeatedly.

use crate::{
    JobState::{Completed, Failed, Pending, Scheduled},
    state::tests::{Fixture, grant_in, id_of, job},
    *,
};

/// A state with jobs of three attempts.
fn with_jobs(ids: &[&str]) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.run(Command::SwitchVersion(Version::TENTH)).unwrap();
    for id in ids {
        fixture.add(NewJob { max_attempts: Some(3), ..job(id) }).unwrap();
    }
    fixture
}

fn claim_all(fixture: &mut Fixture, worker: &str) -> Vec<Grant> {
    let claim = Claim { worker: worker.parse().unwrap(), max: 100, ..fixture.fresh_claim() };
    fixture.claim_with(claim).iter().map(|claimed| grant_in(claimed).clone()).collect()
}

/// Lets a worker claim all jobs and die.
fn crash(fixture: &mut Fixture) -> usize {
    let grants = claim_all(fixture, "w1");
    for grant in &grants {
        fixture.fail(grant, Retry::WorkerGone).unwrap();
    }
    grants.len()
}

/// A state in which these jobs are suspects, and ready.
fn with_suspects(ids: &[&str]) -> Fixture {
    let mut fixture = with_jobs(ids);
    crash(&mut fixture);
    crash(&mut fixture);
    fixture.pass(2_000);
    fixture
}

fn view(fixture: &Fixture, id: &str) -> JobView {
    let Some(JobOrTombstone::Job(view)) = fixture.state.job(&id_of(id)) else { panic!("no {id}") };
    JobView::clone(&view)
}

#[test]
fn a_job_is_requeued_at_once_after_one_loss_and_backs_off_after_two() {
    let losses: [fn(&mut Fixture); 3] = [
        |fixture| _ = crash(fixture),
        |fixture| {
            let grant = fixture.claim();
            fixture.fail(&grant, Retry::Interrupted).unwrap();
        },
        |fixture| {
            fixture.claim();
            fixture.pass(LEASE_MS_DEFAULT);
        },
    ];
    for lose in losses {
        let mut fixture = with_jobs(&["a"]);
        lose(&mut fixture);
        assert_eq!(fixture.state_of("a"), Pending);
        lose(&mut fixture);
        fixture.pass(1_999);
        assert_eq!(fixture.state_of("a"), Scheduled);
        fixture.pass(1);
        assert_eq!(fixture.state_of("a"), Pending);
    }
}

#[test]
fn only_the_job_that_crashes_its_worker_fails() {
    let mut fixture = with_suspects(&["poison", "b", "c"]);
    assert_eq!(crash(&mut fixture), 1);
    for _ in 0..2 {
        let [grant] = &claim_all(&mut fixture, "w1")[..] else { panic!("two suspects at once") };
        fixture.complete(grant).unwrap();
    }

    assert_eq!(["poison", "b", "c"].map(|id| fixture.state_of(id)), [Failed, Completed, Completed]);
    let poison = view(&fixture, "poison");
    assert!(poison.error.unwrap().contains("the only suspect"));
    assert_eq!(poison.conditions, Conditions::default());
}

#[test]
fn a_worker_with_a_suspect_gets_ordinary_jobs_and_other_workers_get_suspects() {
    let mut fixture = with_suspects(&["a", "b"]);
    fixture.add(job("c")).unwrap();
    assert_eq!(fixture.claim_ids(|_| ()), ["a", "c"]);
    assert_eq!(claim_all(&mut fixture, "w2")[0].job, id_of("b"));
}

#[test]
fn an_attempt_that_reports_clears_the_suspicion() {
    let mut fixture = with_suspects(&["a", "b"]);
    let grant = fixture.claim();
    fixture.release(&grant).unwrap();
    assert_eq!(fixture.claim_ids(|_| ()), ["a", "b"]);
}

#[test]
fn a_retry_clears_the_suspicion() {
    let mut fixture = with_suspects(&["a", "b"]);
    crash(&mut fixture);
    fixture.act(Action::RetryJob(id_of("a"))).unwrap();
    assert_eq!(fixture.claim_ids(|_| ()), ["a", "b"]);
}

#[test]
fn messages_that_sqs_consumers_leave_come_back_at_once() {
    let mut fixture = with_jobs(&["a", "b"]);
    for _ in 0..3 {
        assert_eq!(claim_all(&mut fixture, "sqs:consumers").len(), 2);
        fixture.pass(LEASE_MS_DEFAULT);
    }
}
