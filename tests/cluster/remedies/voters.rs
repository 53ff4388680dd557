//! The remedies that change the voters.

use std::{
    io,
    net::{Shutdown, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use test_support::free_port;

use super::operator::start;
use crate::closed::{ClosedCluster, call, in_clear};

const LAGGING: &str = "voter_lagging";

fn new_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

/// Replaces the third server's machine with an empty one.
fn new_machine(closed: &mut ClosedCluster, label: &str, address: &str) {
    closed.wipe(2);
    let server = &mut closed.cluster.voters[2];
    (server.label, server.peer) = (label.to_owned(), address.to_owned());
    closed.boot(2);
}

/// Runs the commands on the first server. Then the three servers must be the voters, and keep up.
fn apply(closed: &ClosedCluster, commands: &[String]) {
    closed.run(0, &commands.join("\n"));
    closed.await_cleared(LAGGING);
    let voters = closed.run(0, "queue status -o json | jq -r '.voters | sort | join(\",\")'");
    assert_eq!(voters, format!("n1,n2,{}", closed.cluster.voters[2].label));
}

pub(super) fn a_lost_voter_is_replaced_as_advised_while_it_was_down() {
    let mut closed = start(3);
    closed.wipe(2);
    let commands = closed.remedy::<1>(0, LAGGING, "replace-voter");
    closed.boot(2);
    apply(&closed, &commands);
}

pub(super) fn a_lost_voter_is_replaced_at_another_address_or_under_another_name() {
    let mut closed = start(3);
    let address = new_address();
    new_machine(&mut closed, "n3", &address);
    apply(&closed, &closed.remedy::<1>(0, LAGGING, &address));
    let address = new_address();
    new_machine(&mut closed, "n4", &address);
    apply(&closed, &closed.remedy::<2>(1, LAGGING, &address));
}

pub(super) fn a_lost_voter_is_replaced_at_its_address() {
    let mut closed = start(3);
    let address = closed.cluster.voters[2].peer.clone();
    new_machine(&mut closed, "n3", &address);
    apply(&closed, &closed.remedy::<1>(0, LAGGING, "old data directory or"));
    new_machine(&mut closed, "n4", &address);
    apply(&closed, &closed.remedy::<2>(0, LAGGING, "n4"));
}

pub(super) fn a_fresh_server_prints_how_to_add_it_or_to_replace_a_voter() {
    let mut closed = start(3);
    // First with `bootstrap_expect`, then with only `join`.
    for (waiting_from, label, new_label) in [(3, "n3", "n4"), (2, "n4", "n5")] {
        closed.cluster.waiting_from = waiting_from;
        new_machine(&mut closed, label, &new_address());
        let [_, replace] = closed.remedy(2, "no_cluster", "replace-voter");
        apply(&closed, &[replace]);
        new_machine(&mut closed, new_label, &new_address());
        let [add, _] = closed.remedy(2, "no_cluster", "add-voter");
        closed.run(0, &add);
        apply(&closed, &closed.remedy::<1>(0, LAGGING, "has replaced it"));
    }
}

pub(super) fn a_voter_that_moved_gets_its_new_address() {
    let mut closed = start(3);
    closed.cluster.kill(2);
    closed.run(0, "queue add");
    closed.cluster.voters[2].peer = new_address();
    closed.boot(2);
    apply(&closed, &closed.remedy::<1>(2, LAGGING, "add-voter"));
}

pub(super) fn a_removed_voter_is_added_again() {
    let closed = start(3);
    closed.run(0, "queue remove-voter n3");
    apply(&closed, &closed.remedy::<2>(2, "no_vote", "add-voter"));
}

pub(super) fn a_server_that_is_alone_adds_the_others() {
    let mut closed = start(3);
    closed.run(0, "queue remove-voter n2; queue remove-voter n3");
    (1..3).for_each(|server| closed.wipe(server));
    (1..3).for_each(|server| closed.boot(server));
    apply(&closed, &closed.remedy::<2>(0, "alone_by_mistake", "` and `"));
    closed.await_cleared("alone_by_mistake");
}

pub(super) fn an_interrupted_addition_is_undone_or_finished() {
    let mut closed = start(3);
    let allowed = Arc::new(AtomicUsize::new(0));
    let proxy = proxy_to(closed.cluster.voters[2].peer.clone(), Arc::clone(&allowed));
    closed.run(0, "queue remove-voter n3");
    for is_finished in [false, true] {
        // The leader can ask n3 who it is, but can't send it the log until the change is interrupted.
        allowed.store(1, Ordering::Relaxed);
        let add = format!(
            "queue add-voter n3 --peer-addr {proxy} --wait 100ms || queue status -o json | jq -c .learners"
        );
        closed
            .cluster
            .eventually("n3 is a learner", || (closed.run(0, &add) == r#"["n3"]"#).then_some(()));
        closed.run(0, "queue add");
        closed.cluster.kill_all();
        allowed.store(usize::MAX, Ordering::Relaxed);
        (0..3).for_each(|server| closed.boot(server));
        let [add, remove] = closed.remedy(0, LAGGING, "add-voter");
        closed.cluster.eventually("the learner hears the leader, and isn't ready", || {
            let (status, body) = call(in_clear(&closed.cluster.voters[2].http), "GET /ready", "");
            (status == 503 && body.contains("but this node isn't a voter")).then_some(())
        });
        if is_finished {
            apply(&closed, &[add]);
        } else {
            closed.run(0, &remove);
            (0..2).for_each(|server| closed.await_cleared_at(server, LAGGING));
        }
    }
}

/// Passes as many connections on to `target` as are `allowed`, and closes the others. Returns its own address.
fn proxy_to(target: String, allowed: Arc<AtomicUsize>) -> String {
    let address = new_address();
    let listener = TcpListener::bind(&address).unwrap();
    thread::spawn(move || {
        let take =
            || allowed.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
        for caller in listener.incoming().flatten().filter(|_| take().is_ok()) {
            let Ok(server) = TcpStream::connect(&target) else { continue };
            for ends in [[&caller, &server], [&server, &caller]] {
                let [mut from, mut to] = ends.map(|end| end.try_clone().unwrap());
                thread::spawn(move || {
                    (
                        to.set_nodelay(true),
                        io::copy(&mut from, &mut to),
                        to.shutdown(Shutdown::Both),
                    )
                });
            }
        }
    });
    address
}
