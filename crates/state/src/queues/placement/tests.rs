use super::*;
use crate::{
    Action, LeaseRef, Need, Release, Resource, SetQueue, Token,
    model::conditions::tests::{add, claim_as, of},
    state::tests::Fixture,
};

/// A queue that reserves a worker after a second, with a worker that holds `small` and got `other` before `great`.
fn with_a_large_job() -> Fixture {
    let mut bench = Fixture::new();
    let set = SetQueue::unchanged(QueueName::parse("q").unwrap());
    let placement = SetPlacement { is_private: None, reserve_after_ms: Patch::Set(1_000) };
    bench.act(Action::PlaceQueue { set, placement }).unwrap();
    for (id, cores) in [("small", 1), ("large", 4), ("other", 1), ("third", 1), ("fourth", 1)] {
        add(&mut bench, id, of("cores", Need::Amount(cores))).unwrap();
    }
    assert_eq!(claim(&mut bench, "w", 2), ["small", "other"]);
    bench
}

fn claim(bench: &mut Fixture, worker: &str, max: u32) -> Vec<String> {
    claim_as(bench, worker, &[("cores", Resource::Amount(4))], max)
}

fn release(bench: &mut Fixture, id: &str) {
    let id = crate::JobId::parse(id).unwrap();
    let Some(crate::JobOrTombstone::Job(job)) = bench.state.job(&id) else {
        panic!("{id} is gone")
    };
    let token = job.lease.as_ref().map_or(Token(0), |lease| lease.token);
    let holding = LeaseRef { job: id, token };
    bench.run(crate::Command::Release(Release { holding, delay_ms: 60_000 })).unwrap();
}

// Situation: small jobs keep coming. Claim: a job that needs a whole worker still gets one.
#[test]
fn worker_is_reserved_for_a_large_job_that_has_waited_long() {
    let mut bench = with_a_large_job();
    bench.pass(999);
    assert_eq!(claim(&mut bench, "w", 1), ["third"]);
    bench.pass(1);
    assert_eq!(claim(&mut bench, "w", 1), [""; 0]);
    for id in ["small", "other"] {
        release(&mut bench, id);
        assert_eq!(claim(&mut bench, "w", 1), [""; 0]);
    }
    release(&mut bench, "third");
    assert_eq!(claim(&mut bench, "w", 9), ["large"]);
    assert_eq!(claim(&mut bench, "other", 1), ["fourth"]);
}

#[test]
fn reserved_worker_that_does_not_claim_the_job_gets_others_after_five_seconds() {
    let mut bench = with_a_large_job();
    bench.pass(1_000);
    assert_eq!(claim(&mut bench, "w", 1), [""; 0]);
    let too_little =
        |bench: &mut Fixture| claim_as(bench, "w", &[("cores", Resource::Amount(2))], 1);
    for id in ["small", "other"] {
        release(&mut bench, id);
    }
    bench.pass(4_999);
    assert_eq!(too_little(&mut bench), [""; 0]);
    let applied = bench.pass(1);
    let worker = WorkerId::parse("w").unwrap();
    assert_eq!(applied.changes, [crate::Change::Freed { worker }]);
    assert_eq!(too_little(&mut bench), ["third"]);
}

#[test]
fn paused_queue_reserves_no_worker() {
    let mut bench = with_a_large_job();
    bench.pass(1_000);
    assert_eq!(claim(&mut bench, "w", 1), [""; 0]);
    let queue = QueueName::parse("q").unwrap();
    for is_paused in [true, false] {
        bench.act(Action::PauseQueue { queue: queue.clone(), is_paused }).unwrap();
    }
    assert_eq!(
        claim(&mut bench, "other", 1),
        ["large"],
        "any worker with free capacity gets the job"
    );
    assert_eq!(claim(&mut bench, "w", 1), ["third"]);
}
