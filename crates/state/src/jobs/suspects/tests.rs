//! Tests of jobs that are lost repeatedly.

use crate::{
    JobState::{Completed, Failed, Pending, Scheduled},
    state::tests::{Fixture, grant_in, id_of, job},
    *,
};

/// A state with jobs of three attempts.
fn with_jobs(ids: &[&str]) -> Fixture {
    let mut bench = Fixture::new();
    bench.run(Command::Switch(Version::TENTH)).unwrap();
    for id in ids {
        bench.add(NewJob { max_attempts: Some(3), ..job(id) }).unwrap();
    }
    bench
}

fn claim_all(bench: &mut Fixture, worker: &str) -> Vec<Grant> {
    let claim = Claim { worker: worker.parse().unwrap(), max: 100, ..bench.fresh_claim() };
    bench.claim_with(claim).iter().map(|claimed| grant_in(claimed).clone()).collect()
}

/// Lets a worker claim all jobs and die.
fn crash(bench: &mut Fixture) -> usize {
    let grants = claim_all(bench, "w1");
    for grant in &grants {
        bench.fail(grant, Retry::WorkerGone).unwrap();
    }
    grants.len()
}

/// A state in which these jobs are suspects, and ready.
fn with_suspects(ids: &[&str]) -> Fixture {
    let mut bench = with_jobs(ids);
    crash(&mut bench);
    crash(&mut bench);
    bench.pass(2_000);
    bench
}

fn view(bench: &Fixture, id: &str) -> JobView {
    let Some(JobOrTombstone::Job(view)) = bench.state.job(&id_of(id)) else { panic!("no {id}") };
    JobView::clone(&view)
}

#[test]
fn a_job_is_requeued_at_once_after_one_loss_and_backs_off_after_two() {
    let losses: [fn(&mut Fixture); 3] = [
        |bench| _ = crash(bench),
        |bench| {
            let grant = bench.claim();
            bench.fail(&grant, Retry::Interrupted).unwrap();
        },
        |bench| {
            bench.claim();
            bench.pass(LEASE_MS_DEFAULT);
        },
    ];
    for lose in losses {
        let mut bench = with_jobs(&["a"]);
        lose(&mut bench);
        assert_eq!(bench.state_of("a"), Pending);
        lose(&mut bench);
        bench.pass(1_999);
        assert_eq!(bench.state_of("a"), Scheduled);
        bench.pass(1);
        assert_eq!(bench.state_of("a"), Pending);
    }
}

#[test]
fn only_the_job_that_crashes_its_worker_fails() {
    let mut bench = with_suspects(&["poison", "b", "c"]);
    assert_eq!(crash(&mut bench), 1);
    for _ in 0..2 {
        let [grant] = &claim_all(&mut bench, "w1")[..] else { panic!("two suspects at once") };
        bench.complete(grant).unwrap();
    }

    assert_eq!(["poison", "b", "c"].map(|id| bench.state_of(id)), [Failed, Completed, Completed]);
    let poison = view(&bench, "poison");
    assert!(poison.error.unwrap().contains("the only suspect"));
    assert_eq!(poison.conditions, Conditions::default());
}

#[test]
fn a_worker_with_a_suspect_gets_ordinary_jobs_and_other_workers_get_suspects() {
    let mut bench = with_suspects(&["a", "b"]);
    bench.add(job("c")).unwrap();
    assert_eq!(bench.claim_ids(|_| ()), ["a", "c"]);
    assert_eq!(claim_all(&mut bench, "w2")[0].job, id_of("b"));
}

#[test]
fn an_attempt_that_reports_clears_the_suspicion() {
    let mut bench = with_suspects(&["a", "b"]);
    let grant = bench.claim();
    bench.release(&grant).unwrap();
    assert_eq!(bench.claim_ids(|_| ()), ["a", "b"]);
}

#[test]
fn a_retry_clears_the_suspicion() {
    let mut bench = with_suspects(&["a", "b"]);
    crash(&mut bench);
    bench.act(Action::RetryJob(id_of("a"))).unwrap();
    assert_eq!(bench.claim_ids(|_| ()), ["a", "b"]);
}

#[test]
fn messages_that_sqs_consumers_leave_come_back_at_once() {
    let mut bench = with_jobs(&["a", "b"]);
    for _ in 0..3 {
        assert_eq!(claim_all(&mut bench, "sqs:consumers").len(), 2);
        bench.pass(LEASE_MS_DEFAULT);
    }
}
