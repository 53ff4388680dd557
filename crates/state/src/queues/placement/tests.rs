use super::*;
use crate::{
    Action, LeaseRef, Need, Release, Resource, SetQueue, Token,
    model::conditions::tests::{add, claim_as, of},
    state::tests::Fixture,
};

/// A queue that reserves a worker after a second, with a worker that holds `small` and got `other` before `great`.
fn with_a_large_job() -> Fixture {
    let mut fixture = Fixture::new();
    let set = SetQueue::unchanged(QueueName::parse("q").unwrap());
    let placement = SetPlacement { is_private: None, reserve_after_ms: Patch::Set(1_000) };
    fixture.act(Action::PlaceQueue { set, placement }).unwrap();
    for (id, cores) in [("small", 1), ("large", 4), ("other", 1), ("third", 1), ("fourth", 1)] {
        add(&mut fixture, id, of("cores", Need::Amount(cores))).unwrap();
    }
    assert_eq!(claim(&mut fixture, "w", 2), ["small", "other"]);
    fixture
}

fn claim(fixture: &mut Fixture, worker: &str, max: u32) -> Vec<String> {
    claim_as(fixture, worker, &[("cores", Resource::Amount(4))], max)
}

fn release(fixture: &mut Fixture, id: &str) {
    let id = crate::JobId::parse(id).unwrap();
    let Some(crate::JobOrTombstone::Job(job)) = fixture.state.job(&id) else {
        panic!("{id} is gone")
    };
    let token = job.lease.as_ref().map_or(Token(0), |lease| lease.token);
    let lease = LeaseRef { job: id, token };
    fixture.run(crate::Command::Release(Release { lease, delay_ms: 60_000 })).unwrap();
}

// Situation: small jobs keep coming. Claim: a job that needs a whole worker still gets one.
#[test]
fn worker_is_reserved_for_a_large_job_that_has_waited_long() {
    let mut fixture = with_a_large_job();
    fixture.pass(999);
    assert_eq!(claim(&mut fixture, "w", 1), ["third"]);
    fixture.pass(1);
    assert_eq!(claim(&mut fixture, "w", 1), [""; 0]);
    for id in ["small", "other"] {
        release(&mut fixture, id);
        assert_eq!(claim(&mut fixture, "w", 1), [""; 0]);
    }
    release(&mut fixture, "third");
    assert_eq!(claim(&mut fixture, "w", 9), ["large"]);
    assert_eq!(claim(&mut fixture, "other", 1), ["fourth"]);
}

#[test]
fn reserved_worker_that_does_not_claim_the_job_gets_others_after_five_seconds() {
    let mut fixture = with_a_large_job();
    fixture.pass(1_000);
    assert_eq!(claim(&mut fixture, "w", 1), [""; 0]);
    let too_little =
        |fixture: &mut Fixture| claim_as(fixture, "w", &[("cores", Resource::Amount(2))], 1);
    for id in ["small", "other"] {
        release(&mut fixture, id);
    }
    fixture.pass(4_999);
    assert_eq!(too_little(&mut fixture), [""; 0]);
    let applied = fixture.pass(1);
    let worker = WorkerId::parse("w").unwrap();
    assert_eq!(applied.changes, [crate::Change::Freed { worker }]);
    assert_eq!(too_little(&mut fixture), ["third"]);
}

#[test]
fn paused_queue_reserves_no_worker() {
    let mut fixture = with_a_large_job();
    fixture.pass(1_000);
    assert_eq!(claim(&mut fixture, "w", 1), [""; 0]);
    let queue = QueueName::parse("q").unwrap();
    for is_paused in [true, false] {
        fixture.act(Action::PauseQueue { queue: queue.clone(), is_paused }).unwrap();
    }
    assert_eq!(
        claim(&mut fixture, "other", 1),
        ["large"],
        "any worker with free capacity gets the job"
    );
    assert_eq!(claim(&mut fixture, "w", 1), ["third"]);
}
