//! A node that is asked how it is.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use serde_json::json;

use crate::support::{Caller, Cluster, Reply, SetOnFailure};

const WRITERS: usize = 4;
const ASKERS: usize = 4;
/// How often there must be an answer to so many more questions, and as many more jobs.
const ROUNDS: usize = 4;
const JOBS: usize = 150;

// Situation: a leader is asked for its status without pause while its own changes all the time, for it works.
// (Once each waited for what the other held, and the node stood still for ever.) Claim: every question and
// every job is answered.
#[test]
#[ignore = "slow"]
fn a_node_that_is_asked_for_its_figures_without_pause_works_on() {
    let cluster = Cluster::steady();
    let at = [cluster.voters[cluster.leader()].http.clone()];
    let (added, requested, is_over) =
        (AtomicUsize::new(0), AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let (at, added, requested, is_over) = (&at, &added, &requested, &is_over);
        let _failure = SetOnFailure(is_over);
        for writer in 0..WRITERS {
            scope.spawn(move || {
                let mut caller = Caller::to(at);
                for number in 0.. {
                    if is_over.load(Ordering::Relaxed) {
                        return;
                    }
                    caller.add_new(&json!({"work_id": format!("{writer}-{number}")}));
                    added.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        for _ in 0..ASKERS {
            scope.spawn(move || {
                let mut caller = Caller::to(at);
                while !is_over.load(Ordering::Relaxed) {
                    let reply = caller.call("GET", "/status", None);
                    assert!(matches!(reply, Reply::Answer { status: 200, .. }), "{reply:?}");
                    requested.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        for round in 1..=ROUNDS {
            cluster.eventually("jobs are added while the node is asked", || {
                let least = added.load(Ordering::Relaxed).min(requested.load(Ordering::Relaxed));
                (least >= round * JOBS).then_some(())
            });
        }
        is_over.store(true, Ordering::Relaxed);
    });
}
