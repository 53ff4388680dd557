//! Tests of the remembered workers, and of draining.

use super::*;
use crate::{
    Action, Cancel, ClaimedJob, Command, Grant, HeartbeatItem, Limits, Token,
    state::tests::{Fixture, held, id_of, job},
};

fn worker(name: &str) -> WorkerId {
    WorkerId::parse(name).unwrap()
}

fn drain(fixture: &mut Fixture, name: &str, is_draining: bool) -> Result<CommandReply, Rejection> {
    fixture.act(Action::DrainWorker { worker: worker(name), is_draining })
}

/// A claim of one job by this worker.
fn claim_by(fixture: &mut Fixture, name: &str) -> Claim {
    Claim { worker: worker(name), ..fixture.fresh_claim() }
}

fn granted_to(fixture: &mut Fixture, name: &str) -> Grant {
    let claim = claim_by(fixture, name);
    match fixture.claim_with(claim).remove(0) {
        ClaimedJob::Granted(grant) => grant,
        lost @ ClaimedJob::Lost { .. } => panic!("a new claim got {lost:?}"),
    }
}

/// Sends a heartbeat for these leases. Returns whether the worker is told to stop claiming.
fn beat(fixture: &mut Fixture, named: Option<&str>, grants: &[&Grant]) -> bool {
    let item =
        |grant: &&Grant| HeartbeatItem { lease: held(grant), lease_ms: None, progress: None };
    let items = grants.iter().map(item).collect();
    match fixture.run(Command::Heartbeat(Heartbeat { worker: named.map(worker), items })) {
        Ok(CommandReply::Heartbeat { drain, .. }) => drain,
        other => panic!("unexpected answer to a heartbeat: {other:?}"),
    }
}

fn seen_at(fixture: &Fixture, name: &str) -> Option<u64> {
    fixture.state.worker(&worker(name)).map(|view| view.seen_at.0)
}

#[test]
fn worker_is_listed_with_its_labels_from_its_first_grant() {
    let mut fixture = Fixture::new();
    let labels = BTreeMap::from([("gpu".to_owned(), "no".to_owned())]);
    let claim = Claim { labels, session: Some(7), ..claim_by(&mut fixture, "w1") };
    assert!(fixture.claim_with(claim.clone()).is_empty());
    assert_eq!(fixture.state.worker(&worker("w1")), None, "the worker got no jobs");

    for id in ["1", "2"] {
        fixture.add(job(id)).unwrap();
    }
    assert_eq!(fixture.claim_with(claim.clone()).len(), 1);
    let view = WorkerView {
        id: worker("w1"),
        labels: claim.labels,
        session: Some(7),
        is_down: false,
        is_draining: false,
        held: 1,
        seen_at: fixture.stamp.wall,
        concurrency: None,
        is_stopped: false,
    };
    assert_eq!(fixture.state.worker(&worker("w1")), Some(view));

    fixture.pass(5);
    granted_to(&mut fixture, "w1");
    let view = fixture.state.worker(&worker("w1")).unwrap();
    assert_eq!((view.labels.len(), view.session, view.held), (0, Some(7), 2));
    assert_eq!(view.seen_at, fixture.stamp.wall);
}

#[test]
fn repeated_claim_does_not_count_as_seen() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let claim = claim_by(&mut fixture, "w1");
    fixture.claim_with(claim.clone());
    let before = seen_at(&fixture, "w1");
    fixture.pass(20_000);
    assert_eq!(fixture.claim_with(claim).len(), 1);
    assert_eq!(seen_at(&fixture, "w1"), before);
}

#[test]
fn seeing_a_worker_does_not_raise_the_revision() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let grant = granted_to(&mut fixture, "w1");
    assert_eq!(grant.token.0, fixture.rev());
    beat(&mut fixture, None, &[&grant]);
    let rev = fixture.rev();
    fixture.pass(SEEN_GRAIN_MS);
    beat(&mut fixture, None, &[&grant]);
    assert_eq!(fixture.rev(), rev);
}

#[test]
fn heartbeat_is_recorded_at_most_every_ten_seconds() {
    let mut fixture = Fixture::new();
    fixture.add(job("1")).unwrap();
    let grant = granted_to(&mut fixture, "w1");
    let first = seen_at(&fixture, "w1");
    fixture.pass(SEEN_GRAIN_MS - 1);
    beat(&mut fixture, Some("w1"), &[&grant]);
    assert_eq!(seen_at(&fixture, "w1"), first);
    fixture.pass(1);
    beat(&mut fixture, Some("w1"), &[]);
    assert_eq!(seen_at(&fixture, "w1"), Some(fixture.stamp.wall.0));
}

#[test]
fn unnamed_heartbeat_counts_for_the_holder_of_the_first_lease_it_extended() {
    let mut fixture = Fixture::new();
    for id in ["1", "2", "3"] {
        fixture.add(job(id)).unwrap();
    }
    let [gone, second, third] = ["w1", "w2", "w3"].map(|name| granted_to(&mut fixture, name));
    fixture.complete(&gone).unwrap();
    drain(&mut fixture, "w2", true).unwrap();
    fixture.pass(SEEN_GRAIN_MS);
    let now = Some(fixture.stamp.wall.0);
    assert!(beat(&mut fixture, None, &[&gone, &second, &third]), "w2 drains");
    assert_eq!(["w1", "w2", "w3"].map(|name| seen_at(&fixture, name) == now), [false, true, false]);
    assert!(!beat(&mut fixture, None, &[&gone]), "no lease was extended");
    assert!(!beat(&mut fixture, Some("w3"), &[&second]), "the named worker counts");
    assert!(!beat(&mut fixture, Some("w9"), &[&third]));
    assert_eq!(seen_at(&fixture, "w9"), None, "a heartbeat doesn't add a worker");
}

#[test]
fn draining_worker_gets_no_new_jobs_and_is_told_by_its_heartbeat() {
    let mut fixture = Fixture::new();
    for id in ["1", "2"] {
        fixture.add(job(id)).unwrap();
    }
    let earlier = claim_by(&mut fixture, "w1");
    let ClaimedJob::Granted(grant) = fixture.claim_with(earlier.clone()).remove(0) else {
        panic!("a job is ready")
    };
    assert!(!beat(&mut fixture, None, &[&grant]));
    assert_eq!(drain(&mut fixture, "w1", true), Ok(CommandReply::DrainSet(CallEffect::First)));

    let later = claim_by(&mut fixture, "w1");
    assert!(!fixture.state.would_grant(&later));
    assert!(fixture.claim_with(later.clone()).is_empty());
    assert!(fixture.state.would_grant(&earlier));
    assert_eq!(fixture.claim_with(earlier).len(), 1, "the repeated claim gets the same answer");
    assert!(beat(&mut fixture, None, &[&grant]), "the worker is told to drain");
    fixture.complete(&grant).unwrap();

    drain(&mut fixture, "w1", false).unwrap();
    assert!(fixture.state.would_grant(&later));
    assert_eq!(fixture.claim_with(later).len(), 1);
}

#[test]
fn draining_raises_the_revision_only_when_it_changes_something() {
    let mut fixture = Fixture::new();
    let mut raised = |name: &str, is_draining: bool| {
        let rev = fixture.rev();
        assert_eq!(
            drain(&mut fixture, name, is_draining),
            Ok(CommandReply::DrainSet(CallEffect::First))
        );
        fixture.rev() - rev
    };
    let calls = [("w1", true), ("w1", true), ("w1", false), ("w1", false), ("w2", false)];
    assert_eq!(calls.map(|(name, is_draining)| raised(name, is_draining)), [1, 0, 1, 0, 0]);
    assert!(fixture.state.worker(&worker("w1")).is_some());
    assert_eq!(fixture.state.worker(&worker("w2")), None, "resuming adds no worker");
}

#[test]
fn drain_counts_as_seen_even_if_it_changes_nothing() {
    let mut fixture = Fixture::new();
    drain(&mut fixture, "w1", true).unwrap();
    fixture.pass(1);
    drain(&mut fixture, "w1", true).unwrap();
    assert_eq!(seen_at(&fixture, "w1"), Some(fixture.stamp.wall.0));
}

#[test]
fn unlisted_worker_gets_jobs_but_cannot_be_drained() {
    let limits = Limits { workers_max: 1, worker_retention_ms: 500, ..Limits::default() };
    let mut fixture = Fixture::with_limits(limits);
    for id in ["1", "2"] {
        fixture.add(job(id)).unwrap();
    }
    granted_to(&mut fixture, "w1");
    fixture.pass(100);
    granted_to(&mut fixture, "w2");
    assert_eq!(fixture.state.worker(&worker("w2")), None);
    let refused = drain(&mut fixture, "w2", true);
    assert!(matches!(refused, Err(Rejection::Full { retry_after_ms: 400, .. })), "{refused:?}");
    assert_eq!(drain(&mut fixture, "w2", false), Ok(CommandReply::DrainSet(CallEffect::First)));
    assert_eq!(drain(&mut fixture, "w1", true), Ok(CommandReply::DrainSet(CallEffect::First)));
}

#[test]
fn worker_without_jobs_is_forgotten_with_its_drain() {
    let mut fixture =
        Fixture::with_limits(Limits { worker_retention_ms: 500, ..Limits::default() });
    drain(&mut fixture, "w1", true).unwrap();
    fixture.pass(499);
    assert!(fixture.state.worker(&worker("w1")).is_some());
    assert_eq!(fixture.state.deadlines().clock, Some(fixture.stamp.clock.after(1)));
    fixture.pass(1);
    assert_eq!(fixture.state.worker(&worker("w1")), None);
    fixture.add(job("1")).unwrap();
    granted_to(&mut fixture, "w1");
}

#[test]
fn worker_that_holds_a_job_is_kept_for_another_period() {
    let mut fixture =
        Fixture::with_limits(Limits { worker_retention_ms: 500, ..Limits::default() });
    fixture.add(job("1")).unwrap();
    let grant = granted_to(&mut fixture, "w1");
    let first = seen_at(&fixture, "w1");
    fixture.pass(500);
    assert_eq!(seen_at(&fixture, "w1"), first, "the worker is kept, but wasn't seen");
    fixture.run(Command::Cancel(Cancel { job: id_of("1") })).unwrap();
    fixture.pass(499);
    assert_eq!(seen_at(&fixture, "w1"), first);
    fixture.pass(1);
    assert_eq!(seen_at(&fixture, "w1"), None);
    assert!(grant.token > Token(0));
}

#[test]
fn workers_are_forgotten_in_the_order_in_which_they_were_seen_one_per_step() {
    let limits = Limits { worker_retention_ms: 500, steps_max: 1, ..Limits::default() };
    let mut fixture = Fixture::with_limits(limits);
    drain(&mut fixture, "w2", true).unwrap();
    fixture.pass(1);
    for name in ["w3", "w1"] {
        drain(&mut fixture, name, true).unwrap();
    }
    let names = |fixture: &Fixture| {
        fixture.state.workers(None, 9).iter().map(|view| view.id.to_string()).collect::<Vec<_>>()
    };
    for (left, is_behind) in [(vec!["w1", "w3"], true), (vec!["w3"], true), (vec![], false)] {
        fixture.pass(500);
        assert_eq!((names(&fixture), fixture.state.deadlines().is_behind), {
            (left.iter().map(ToString::to_string).collect(), is_behind)
        });
    }
}

#[test]
fn worker_that_holds_a_job_is_kept_even_with_a_retention_of_zero() {
    let mut fixture = Fixture::with_limits(Limits { worker_retention_ms: 0, ..Limits::default() });
    fixture.add(job("1")).unwrap();
    granted_to(&mut fixture, "w1");
    fixture.pass(1);
    assert!(fixture.state.worker(&worker("w1")).is_some());
    assert!(!fixture.state.deadlines().is_behind);
}

#[test]
fn workers_are_listed_by_name_a_page_at_a_time() {
    let mut fixture = Fixture::new();
    for name in ["w3", "w1", "w2"] {
        drain(&mut fixture, name, true).unwrap();
    }
    let page = |after: Option<&str>, limit| {
        let views = fixture.state.workers(after.map(worker).as_ref(), limit);
        views.iter().map(|view| view.id.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(page(None, 2), ["w1", "w2"]);
    assert_eq!(page(Some("w2"), 2), ["w3"]);
    assert_eq!(page(Some("w3"), 2), [""; 0]);
}
