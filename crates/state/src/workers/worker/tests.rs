//! Tests of the remembered workers, and of draining.

use super::*;
use crate::{
    Action, Cancel, ClaimedJob, Command, Grant, HeartbeatItem, Limits, Token,
    state::tests::{Fixture, held, id_of, job},
};

fn worker(name: &str) -> WorkerId {
    WorkerId::parse(name).unwrap()
}

fn drain(bench: &mut Fixture, name: &str, is_draining: bool) -> Result<CommandReply, Rejection> {
    bench.act(Action::DrainWorker { worker: worker(name), is_draining })
}

/// A claim of one job by this worker.
fn claim_by(bench: &mut Fixture, name: &str) -> Claim {
    Claim { worker: worker(name), ..bench.fresh_claim() }
}

fn granted_to(bench: &mut Fixture, name: &str) -> Grant {
    let claim = claim_by(bench, name);
    match bench.claim_with(claim).remove(0) {
        ClaimedJob::Granted(grant) => grant,
        lost @ ClaimedJob::Lost { .. } => panic!("a new claim got {lost:?}"),
    }
}

/// Sends a heartbeat for these leases. Returns whether the worker is told to stop claiming.
fn beat(bench: &mut Fixture, named: Option<&str>, grants: &[&Grant]) -> bool {
    let item =
        |grant: &&Grant| HeartbeatItem { holding: held(grant), lease_ms: None, progress: None };
    let items = grants.iter().map(item).collect();
    match bench.run(Command::Heartbeat(Heartbeat { worker: named.map(worker), items })) {
        Ok(CommandReply::Heartbeat { drain, .. }) => drain,
        other => panic!("unexpected answer to a heartbeat: {other:?}"),
    }
}

fn seen_at(bench: &Fixture, name: &str) -> Option<u64> {
    bench.state.worker(&worker(name)).map(|view| view.seen_at.0)
}

#[test]
fn worker_is_listed_with_its_labels_from_its_first_grant() {
    let mut bench = Fixture::new();
    let labels = BTreeMap::from([("gpu".to_owned(), "no".to_owned())]);
    let claim = Claim { labels, session: Some(7), ..claim_by(&mut bench, "w1") };
    assert!(bench.claim_with(claim.clone()).is_empty());
    assert_eq!(bench.state.worker(&worker("w1")), None, "the worker got no jobs");

    for id in ["1", "2"] {
        bench.add(job(id)).unwrap();
    }
    assert_eq!(bench.claim_with(claim.clone()).len(), 1);
    let view = WorkerView {
        id: worker("w1"),
        labels: claim.labels,
        session: Some(7),
        is_down: false,
        is_draining: false,
        held: 1,
        seen_at: bench.stamp.wall,
        concurrency: None,
        is_stopped: false,
    };
    assert_eq!(bench.state.worker(&worker("w1")), Some(view));

    bench.pass(5);
    granted_to(&mut bench, "w1");
    let view = bench.state.worker(&worker("w1")).unwrap();
    assert_eq!((view.labels.len(), view.session, view.held), (0, Some(7), 2));
    assert_eq!(view.seen_at, bench.stamp.wall);
}

#[test]
fn repeated_claim_does_not_count_as_seen() {
    let mut bench = Fixture::new();
    bench.add(job("1")).unwrap();
    let claim = claim_by(&mut bench, "w1");
    bench.claim_with(claim.clone());
    let before = seen_at(&bench, "w1");
    bench.pass(20_000);
    assert_eq!(bench.claim_with(claim).len(), 1);
    assert_eq!(seen_at(&bench, "w1"), before);
}

#[test]
fn seeing_a_worker_does_not_raise_the_revision() {
    let mut bench = Fixture::new();
    bench.add(job("1")).unwrap();
    let grant = granted_to(&mut bench, "w1");
    assert_eq!(grant.token.0, bench.rev());
    beat(&mut bench, None, &[&grant]);
    let rev = bench.rev();
    bench.pass(SEEN_GRAIN_MS);
    beat(&mut bench, None, &[&grant]);
    assert_eq!(bench.rev(), rev);
}

#[test]
fn heartbeat_is_recorded_at_most_every_ten_seconds() {
    let mut bench = Fixture::new();
    bench.add(job("1")).unwrap();
    let grant = granted_to(&mut bench, "w1");
    let first = seen_at(&bench, "w1");
    bench.pass(SEEN_GRAIN_MS - 1);
    beat(&mut bench, Some("w1"), &[&grant]);
    assert_eq!(seen_at(&bench, "w1"), first);
    bench.pass(1);
    beat(&mut bench, Some("w1"), &[]);
    assert_eq!(seen_at(&bench, "w1"), Some(bench.stamp.wall.0));
}

#[test]
fn unnamed_heartbeat_counts_for_the_holder_of_the_first_lease_it_extended() {
    let mut bench = Fixture::new();
    for id in ["1", "2", "3"] {
        bench.add(job(id)).unwrap();
    }
    let [gone, second, third] = ["w1", "w2", "w3"].map(|name| granted_to(&mut bench, name));
    bench.complete(&gone).unwrap();
    drain(&mut bench, "w2", true).unwrap();
    bench.pass(SEEN_GRAIN_MS);
    let now = Some(bench.stamp.wall.0);
    assert!(beat(&mut bench, None, &[&gone, &second, &third]), "w2 drains");
    assert_eq!(["w1", "w2", "w3"].map(|name| seen_at(&bench, name) == now), [false, true, false]);
    assert!(!beat(&mut bench, None, &[&gone]), "no lease was extended");
    assert!(!beat(&mut bench, Some("w3"), &[&second]), "the named worker counts");
    assert!(!beat(&mut bench, Some("w9"), &[&third]));
    assert_eq!(seen_at(&bench, "w9"), None, "a heartbeat doesn't add a worker");
}

#[test]
fn draining_worker_gets_no_new_jobs_and_is_told_by_its_heartbeat() {
    let mut bench = Fixture::new();
    for id in ["1", "2"] {
        bench.add(job(id)).unwrap();
    }
    let earlier = claim_by(&mut bench, "w1");
    let ClaimedJob::Granted(grant) = bench.claim_with(earlier.clone()).remove(0) else {
        panic!("a job is ready")
    };
    assert!(!beat(&mut bench, None, &[&grant]));
    assert_eq!(drain(&mut bench, "w1", true), Ok(CommandReply::DrainSet(CallEffect::First)));

    let later = claim_by(&mut bench, "w1");
    assert!(!bench.state.would_grant(&later));
    assert!(bench.claim_with(later.clone()).is_empty());
    assert!(bench.state.would_grant(&earlier));
    assert_eq!(bench.claim_with(earlier).len(), 1, "the repeated claim gets the same answer");
    assert!(beat(&mut bench, None, &[&grant]), "the worker is told to drain");
    bench.complete(&grant).unwrap();

    drain(&mut bench, "w1", false).unwrap();
    assert!(bench.state.would_grant(&later));
    assert_eq!(bench.claim_with(later).len(), 1);
}

#[test]
fn draining_raises_the_revision_only_when_it_changes_something() {
    let mut bench = Fixture::new();
    let mut raised = |name: &str, is_draining: bool| {
        let rev = bench.rev();
        assert_eq!(
            drain(&mut bench, name, is_draining),
            Ok(CommandReply::DrainSet(CallEffect::First))
        );
        bench.rev() - rev
    };
    let calls = [("w1", true), ("w1", true), ("w1", false), ("w1", false), ("w2", false)];
    assert_eq!(calls.map(|(name, is_draining)| raised(name, is_draining)), [1, 0, 1, 0, 0]);
    assert!(bench.state.worker(&worker("w1")).is_some());
    assert_eq!(bench.state.worker(&worker("w2")), None, "resuming adds no worker");
}

#[test]
fn drain_counts_as_seen_even_if_it_changes_nothing() {
    let mut bench = Fixture::new();
    drain(&mut bench, "w1", true).unwrap();
    bench.pass(1);
    drain(&mut bench, "w1", true).unwrap();
    assert_eq!(seen_at(&bench, "w1"), Some(bench.stamp.wall.0));
}

#[test]
fn unlisted_worker_gets_jobs_but_cannot_be_drained() {
    let limits = Limits { workers_max: 1, worker_ms: 500, ..Limits::default() };
    let mut bench = Fixture::with_limits(limits);
    for id in ["1", "2"] {
        bench.add(job(id)).unwrap();
    }
    granted_to(&mut bench, "w1");
    bench.pass(100);
    granted_to(&mut bench, "w2");
    assert_eq!(bench.state.worker(&worker("w2")), None);
    let refused = drain(&mut bench, "w2", true);
    assert!(matches!(refused, Err(Rejection::Full { retry_after_ms: 400, .. })), "{refused:?}");
    assert_eq!(drain(&mut bench, "w2", false), Ok(CommandReply::DrainSet(CallEffect::First)));
    assert_eq!(drain(&mut bench, "w1", true), Ok(CommandReply::DrainSet(CallEffect::First)));
}

#[test]
fn worker_without_jobs_is_forgotten_with_its_drain() {
    let mut bench = Fixture::with_limits(Limits { worker_ms: 500, ..Limits::default() });
    drain(&mut bench, "w1", true).unwrap();
    bench.pass(499);
    assert!(bench.state.worker(&worker("w1")).is_some());
    assert_eq!(bench.state.deadlines().clock, Some(bench.stamp.clock.after(1)));
    bench.pass(1);
    assert_eq!(bench.state.worker(&worker("w1")), None);
    bench.add(job("1")).unwrap();
    granted_to(&mut bench, "w1");
}

#[test]
fn worker_that_holds_a_job_is_kept_for_another_period() {
    let mut bench = Fixture::with_limits(Limits { worker_ms: 500, ..Limits::default() });
    bench.add(job("1")).unwrap();
    let grant = granted_to(&mut bench, "w1");
    let first = seen_at(&bench, "w1");
    bench.pass(500);
    assert_eq!(seen_at(&bench, "w1"), first, "the worker is kept, but wasn't seen");
    bench.run(Command::Cancel(Cancel { job: id_of("1") })).unwrap();
    bench.pass(499);
    assert_eq!(seen_at(&bench, "w1"), first);
    bench.pass(1);
    assert_eq!(seen_at(&bench, "w1"), None);
    assert!(grant.token > Token(0));
}

#[test]
fn workers_are_forgotten_in_the_order_in_which_they_were_seen_one_per_step() {
    let limits = Limits { worker_ms: 500, steps_max: 1, ..Limits::default() };
    let mut bench = Fixture::with_limits(limits);
    drain(&mut bench, "w2", true).unwrap();
    bench.pass(1);
    for name in ["w3", "w1"] {
        drain(&mut bench, name, true).unwrap();
    }
    let names = |bench: &Fixture| {
        bench.state.workers(None, 9).iter().map(|view| view.id.to_string()).collect::<Vec<_>>()
    };
    for (left, is_behind) in [(vec!["w1", "w3"], true), (vec!["w3"], true), (vec![], false)] {
        bench.pass(500);
        assert_eq!((names(&bench), bench.state.deadlines().is_behind), {
            (left.iter().map(ToString::to_string).collect(), is_behind)
        });
    }
}

#[test]
fn worker_that_holds_a_job_is_kept_even_with_a_retention_of_zero() {
    let mut bench = Fixture::with_limits(Limits { worker_ms: 0, ..Limits::default() });
    bench.add(job("1")).unwrap();
    granted_to(&mut bench, "w1");
    bench.pass(1);
    assert!(bench.state.worker(&worker("w1")).is_some());
    assert!(!bench.state.deadlines().is_behind);
}

#[test]
fn workers_are_listed_by_name_a_page_at_a_time() {
    let mut bench = Fixture::new();
    for name in ["w3", "w1", "w2"] {
        drain(&mut bench, name, true).unwrap();
    }
    let page = |after: Option<&str>, limit| {
        let views = bench.state.workers(after.map(worker).as_ref(), limit);
        views.iter().map(|view| view.id.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(page(None, 2), ["w1", "w2"]);
    assert_eq!(page(Some("w2"), 2), ["w3"]);
    assert_eq!(page(Some("w3"), 2), [""; 0]);
}
