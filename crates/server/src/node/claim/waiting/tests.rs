use std::time::Duration;

use state::{Claim, ClaimWithCapacity, Need, Resource};

use super::*;
use crate::node::samples::{self, queue, work_type};

fn ready(queue_name: &str, kind: &str) -> ReadyJob {
    let (queue, work_type) = (queue(queue_name), work_type(kind));
    ReadyJob { queue, work_type, needs: Arc::default(), is_private: false }
}

/// Adds a waiting claim for these queues and types; empty: any.
fn in_line(line: &Arc<WaitingClaims>, queues: &[&str], kinds: &[&str]) -> WaiterHandle {
    let claim = Claim {
        queues: queues.iter().copied().map(queue).collect(),
        work_types: kinds.iter().copied().map(work_type).collect(),
        ..samples::claim("w", "r")
    };
    let mut waiter = line.join(&claim.into()).unwrap();
    waiter.start_waiting();
    waiter
}

async fn is_woken(waiter: &WaiterHandle) -> bool {
    tokio::time::timeout(Duration::ZERO, waiter.woken()).await.is_ok()
}

#[tokio::test]
async fn one_job_wakes_the_oldest_claim_that_it_fits() {
    let waiting = Arc::new(WaitingClaims::default());
    let other_queue = in_line(&waiting, &["b"], &[]);
    let other_kind = in_line(&waiting, &["a"], &["y"]);
    let oldest = in_line(&waiting, &[], &["x"]);
    let younger = in_line(&waiting, &["a", "b"], &["x", "y"]);
    waiting.lock().wake(&ready("a", "x"));
    assert!(is_woken(&oldest).await);
    for waiter in [&other_queue, &other_kind, &younger] {
        assert!(!is_woken(waiter).await);
    }
    waiting.lock().wake(&ready("a", "x"));
    assert!(is_woken(&younger).await);
}

#[tokio::test]
async fn a_claim_is_found_however_it_names_its_queue() {
    for (queues, kinds) in [(&[][..], &[][..]), (&["a"], &[]), (&[], &["x"]), (&["a"], &["x"])] {
        let waiting = Arc::new(WaitingClaims::default());
        let waiter = in_line(&waiting, queues, kinds);
        waiting.lock().wake(&ready("a", "x"));
        assert!(is_woken(&waiter).await, "{queues:?} {kinds:?}");
    }
}

#[tokio::test]
async fn a_claim_that_was_beaten_keeps_its_place() {
    let waiting = Arc::new(WaitingClaims::default());
    let mut first = in_line(&waiting, &[], &[]);
    let second = in_line(&waiting, &[], &[]);
    waiting.lock().wake(&ready("a", "x"));
    assert!(is_woken(&first).await);
    first.start_waiting();
    first.keep_waiting(false);
    waiting.lock().wake(&ready("a", "x"));
    assert!(is_woken(&first).await);
    assert!(!is_woken(&second).await);
}

#[tokio::test]
async fn a_worker_keeps_its_place_until_it_gets_a_job() {
    let waiting = Arc::new(WaitingClaims::default());
    let claim_of = |worker| {
        let mut waiter = waiting.join(&samples::claim(worker, "r").into()).unwrap();
        waiter.start_waiting();
        waiter
    };
    let timed_out = claim_of("first");
    let second = claim_of("second");
    drop(timed_out);

    let renewed = claim_of("first");
    assert!(renewed.turn < second.turn);

    renewed.leave_with([(&queue("a"), &work_type("x"))].into_iter());
    assert!(claim_of("first").turn > second.turn);
}

#[tokio::test]
async fn a_dropped_place_passes_an_unused_wake_up_on() {
    let waiting = Arc::new(WaitingClaims::default());
    let first = in_line(&waiting, &["a"], &[]);
    let second = in_line(&waiting, &[], &[]);
    waiting.lock().wake(&ready("a", "x"));
    drop(first);
    assert!(is_woken(&second).await);
}

#[tokio::test]
async fn a_place_dropped_unwoken_wakes_nobody() {
    let waiting = Arc::new(WaitingClaims::default());
    let first = in_line(&waiting, &[], &[]);
    let second = in_line(&waiting, &[], &[]);
    drop(first);
    assert!(!is_woken(&second).await);
    assert_eq!(waiting.lock().waiting.len(), 1);
}

#[tokio::test]
async fn only_a_job_of_its_kind_spends_a_wake_up() {
    for (taken, goes_on) in [("a", false), ("b", true)] {
        let waiting = Arc::new(WaitingClaims::default());
        let first = in_line(&waiting, &[], &[]);
        let second = in_line(&waiting, &["a"], &[]);
        waiting.lock().wake(&ready("a", "x"));
        first.leave_with([(&queue(taken), &work_type("x"))].into_iter());
        assert_eq!(is_woken(&second).await, goes_on, "took one of queue {taken}");
    }
}

#[tokio::test]
async fn a_claim_that_tries_its_luck_is_not_woken() {
    let waiting = Arc::new(WaitingClaims::default());
    let trying = in_line(&waiting, &[], &[]);
    let other = in_line(&waiting, &[], &[]);
    trying.leave_while_proposing();
    waiting.lock().wake(&ready("a", "x"));
    assert!(!is_woken(&trying).await);
    assert!(is_woken(&other).await);
}

#[test]
fn a_line_that_is_left_holds_nothing() {
    let waiting = Arc::new(WaitingClaims::default());
    let waiter = in_line(&waiting, &["a", "b"], &["x", "y"]);
    assert_eq!(waiting.lock().keys, 4);
    waiting.lock().wake(&ready("a", "x"));
    drop(waiter);
    let line = waiting.lock();
    assert!(line.waiting.is_empty() && line.by_key.is_empty() && line.woken.is_empty());
    assert!(line.with_capacity_by_key.is_empty() && line.by_worker.is_empty());
    assert_eq!(line.keys, 0);
}

#[test]
fn a_claim_for_too_many_pairs_is_refused() {
    let names: Vec<String> = (0..101).map(|number| format!("n{number}")).collect();
    let claim = Claim {
        queues: names.iter().map(|name| queue(name)).collect(),
        work_types: names.iter().map(|name| work_type(name)).collect(),
        ..samples::claim("w", "r")
    };
    let waiting = Arc::new(WaitingClaims::default());
    assert!(matches!(waiting.join(&claim.into()), Err(NotAppliedReason::TooManyWaiters { .. })));
}

#[tokio::test]
async fn a_claim_that_stands_aside_passes_its_wake_ups_on() {
    let waiting = Arc::new(WaitingClaims::default());
    let mut first = in_line(&waiting, &[], &[]);
    let mut second = in_line(&waiting, &[], &[]);
    waiting.lock().wake(&ready("a", "x"));
    assert!(is_woken(&first).await);
    first.start_waiting();
    first.leave_and_pass_wake_ups();
    assert!(is_woken(&second).await, "the wake-up of before");
    second.start_waiting();
    second.keep_waiting(false);
    first.start_waiting();
    waiting.lock().wake(&ready("a", "x"));
    first.leave_and_pass_wake_ups();
    assert!(is_woken(&second).await, "a wake-up that came meanwhile");
    second.start_waiting();
    second.keep_waiting(false);
    waiting.lock().wake(&ready("a", "x"));
    assert!(is_woken(&second).await, "the first stands in line no more");
}

#[tokio::test]
async fn a_claim_that_leaves_without_that_job_wakes_another() {
    for took_another in [true, false] {
        let waiting = Arc::new(WaitingClaims::default());
        let mut first = in_line(&waiting, &["b", "a"], &[]);
        let second = in_line(&waiting, &["a"], &[]);
        waiting.lock().wake(&ready("a", "x"));
        first.start_waiting();
        first.leave_while_proposing();
        if took_another {
            first.leave_with([(&queue("b"), &work_type("x"))].into_iter());
        } else {
            drop(first);
        }
        assert!(is_woken(&second).await, "took another: {took_another}");
    }
}

#[tokio::test]
async fn one_job_spends_one_of_two_wake_ups() {
    let waiting = Arc::new(WaitingClaims::default());
    let mut first = in_line(&waiting, &[], &[]);
    waiting.lock().wake(&ready("a", "x"));
    first.start_waiting();
    waiting.lock().wake(&ready("a", "x"));
    let second = in_line(&waiting, &[], &[]);
    let third = in_line(&waiting, &[], &[]);
    first.leave_with([(&queue("a"), &work_type("x"))].into_iter());
    assert!(is_woken(&second).await);
    assert!(!is_woken(&third).await);
}

#[tokio::test]
async fn a_queue_that_opens_wakes_all_who_take_its_jobs() {
    let waiting = Arc::new(WaitingClaims::default());
    let fitting = [(&["b"][..], &[][..]), (&["c", "b"], &["x", "y"]), (&[], &[]), (&[], &["z"])]
        .map(|(queues, kinds)| in_line(&waiting, queues, kinds));
    let others = [&["a"], &["c"], &["bb"]].map(|queues| in_line(&waiting, queues, &[]));
    waiting.wake_all_of(&queue("b"));
    for waiter in &fitting {
        assert!(is_woken(waiter).await);
    }
    for waiter in &others {
        assert!(!is_woken(waiter).await);
    }
    assert_eq!(waiting.count(), others.len());
}

/// Adds a waiting claim for any job, of this rank, for a worker with this many cores.
fn able(line: &Arc<WaitingClaims>, worker: &str, cores: u64, rank: u8) -> WaiterHandle {
    let capacity = [("cores".into(), Resource::Amount(cores))].into();
    let with = ClaimWithCapacity { claim: samples::claim(worker, "r"), capacity };
    let mut waiter = line.join(&RankedClaim { with, rank }).unwrap();
    waiter.start_waiting();
    waiter
}

fn with_cores(cores: u64) -> ReadyJob {
    ReadyJob { needs: Arc::new([("cores".into(), Need::Amount(cores))].into()), ..ready("a", "x") }
}

#[tokio::test]
async fn a_job_that_needs_something_wakes_the_first_worker_that_has_it() {
    let waiting = Arc::new(WaitingClaims::default());
    let says_nothing = in_line(&waiting, &[], &[]);
    let small = able(&waiting, "small", 1, 0);
    let mut large = able(&waiting, "large", 8, 0);
    let larger = able(&waiting, "larger", 9, 0);
    waiting.lock().wake(&with_cores(4));
    assert!(is_woken(&large).await);
    // The worker finds nothing, because its other jobs use the cores. The next worker may have free
    // cores.
    large.start_waiting();
    assert!(!is_woken(&larger).await);
    large.keep_waiting(false);
    assert!(is_woken(&larger).await);
    for waiter in [&says_nothing, &small, &large] {
        assert!(!is_woken(waiter).await);
    }
    waiting.lock().wake_claims_of(&samples::worker("large"));
    assert!(is_woken(&large).await, "it has let go of a job");
}

#[tokio::test]
async fn the_highest_rank_is_woken_first_and_then_the_oldest() {
    let waiting = Arc::new(WaitingClaims::default());
    let low = able(&waiting, "low", 1, 10);
    let high = able(&waiting, "high", 1, 90);
    let younger = able(&waiting, "younger", 1, 90);
    for waiter in [&high, &younger, &low] {
        waiting.lock().wake(&ready("a", "x"));
        assert!(is_woken(waiter).await);
    }
}

#[tokio::test]
async fn a_job_of_a_private_queue_wakes_those_alone_who_name_it() {
    let waiting = Arc::new(WaitingClaims::default());
    let any = in_line(&waiting, &[], &["x"]);
    let named = in_line(&waiting, &["a"], &[]);
    waiting.lock().wake(&ReadyJob { is_private: true, ..ready("a", "x") });
    assert!(is_woken(&named).await);
    assert!(!is_woken(&any).await);
}

#[test]
fn a_claim_that_enters_twice_leaves_no_keys_behind() {
    let waiting = Arc::new(WaitingClaims::default());
    in_line(&waiting, &["a"], &[]).start_waiting();
    assert_eq!(waiting.lock().keys, 0);
    assert!(waiting.lock().away.is_empty());
}

#[tokio::test]
async fn no_claim_on_standby_overtakes_one_of_a_higher_rank() {
    let waiting = Arc::new(WaitingClaims::default());
    let take = |is_private| waiting.take(&(queue("a"), work_type("x")), is_private).is_some();
    let low = in_line(&waiting, &[], &[]);
    let work = crate::node::request::EncodedCommands::tick();
    let (standby, _receiver) = StandbyClaim::new(work, 1, tokio::time::Instant::now());
    low.set_standby(Some((standby, Caller::Client(crate::node::CallerId::ANONYMOUS))));
    let claim = RankedClaim { rank: RANK_MAX, ..samples::claim("fast", "r").into() };
    let mut high = waiting.join(&claim).unwrap();
    high.start_waiting();
    assert!(!take(false), "the other claim is searching");
    high.leave_while_proposing();
    assert!(!take(false), "it may still get nothing");
    drop(high);
    let mut elsewhere = claim;
    elsewhere.with.claim.queues = vec![queue("b")];
    let mut high = waiting.join(&elsewhere).unwrap();
    high.start_waiting();
    assert!(!take(false), "both claims take jobs of the other queue");
    drop(high);
    assert!(!take(true), "the claim doesn't name the private queue");
    assert!(take(false));
    assert!(!take(false));
}
