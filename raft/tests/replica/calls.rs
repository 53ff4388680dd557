//! Tests of requests between replicas.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use raft::{CallError, Peer};
use test_support::free_port;
use tokio::time::{Instant, timeout};

use crate::cluster::{TIMEOUT, eventually, steady_three};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_is_answered_and_names_its_caller() {
    let nodes = steady_three().await;
    let (caller, peer) = (nodes[0].replica(), nodes[1].peer());
    for size in [0, 1, 100_000, 4 << 20] {
        let request = Bytes::from(vec![7; size]);
        assert_eq!(caller.call(&peer, request.clone(), TIMEOUT).await, Ok(request));
    }
    let who = caller.call(&peer, Bytes::from_static(b"who am I"), TIMEOUT).await.unwrap();
    assert_eq!(who, nodes[0].peer().id.to_le_bytes().as_slice());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn many_calls_share_a_connection_and_none_waits_for_a_slow_one() {
    let nodes = steady_three().await;
    let peer = nodes[1].peer();
    let never = |timeout| {
        let (replica, peer) = (nodes[0].replica().clone(), peer.clone());
        tokio::spawn(
            async move { replica.call(&peer, Bytes::from_static(b"never"), timeout).await },
        )
    };
    // This call outlasts the timeout of the quick calls.
    let slowest = never(2 * TIMEOUT);
    eventually("it is in hand", || nodes[1].calls.load(Ordering::SeqCst) == 1).await;
    let slow = never(Duration::from_secs(3));
    let quick = (0..200_u64).map(|number| {
        let request = Bytes::copy_from_slice(&number.to_le_bytes());
        nodes[0].replica().call(&peer, request, TIMEOUT)
    });
    for (number, response) in (0_u64..).zip(futures_util::future::join_all(quick).await) {
        assert_eq!(response.unwrap(), number.to_le_bytes().as_slice());
    }
    assert!(!slowest.is_finished());
    assert_eq!(slow.await.unwrap(), Err(CallError::Lost));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_handlers_future_is_dropped_when_its_deadline_passes() {
    let nodes = steady_three().await;
    let began = Instant::now();
    // Long enough for the request to be sent in spite of a stall.
    let timeout = Duration::from_millis(1_500);
    let never = Bytes::from_static(b"never");
    let response = nodes[0].replica().call(&nodes[1].peer(), never, timeout).await;
    assert_eq!(response, Err(CallError::Lost));
    assert!(began.elapsed() >= timeout);
    eventually("no handler is alive", || nodes[1].calls.load(Ordering::SeqCst) == 0).await;
}

// When a peer reconnects, its earlier request is dropped. Otherwise a claim that the network has delayed could be
// granted a job after its caller was told that there was none.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reconnecting_cancels_the_requests_of_the_previous_connection() {
    let nodes = steady_three().await;
    let (caller, peer) = (nodes[0].replica().clone(), nodes[1].peer());
    let time_limit = Duration::from_mins(1);
    let before = {
        let (caller, peer) = (caller.clone(), peer.clone());
        tokio::spawn(
            async move { caller.call(&peer, Bytes::from_static(b"never"), time_limit).await },
        )
    };
    eventually("it is in hand", || nodes[1].calls.load(Ordering::SeqCst) == 1).await;
    // If a caller identifies a peer only by its label, it uses a separate connection.
    let by_label = Peer { id: 0, ..peer };
    let x = Bytes::from_static(b"x");
    assert_eq!(caller.call(&by_label, x.clone(), time_limit).await, Ok(x));
    let lost = timeout(time_limit / 2, before).await.expect("long before its time is up");
    assert_eq!(lost.unwrap(), Err(CallError::Lost));
    eventually("no handler is alive", || nodes[1].calls.load(Ordering::SeqCst) == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_was_certainly_not_delivered_is_unreachable() {
    let mut nodes = steady_three().await;
    let timeout = Duration::from_secs(5);
    let x = Bytes::from_static(b"x");
    let nobody =
        Peer { id: 1, label: "nobody".to_owned(), address: format!("127.0.0.1:{}", free_port()) };
    let caller = nodes[0].replica().clone();
    assert_eq!(caller.call(&nobody, x.clone(), timeout).await, Err(CallError::Unreachable));
    // A node responds at that address, but it isn't the requested one.
    let wrong_id = Peer { id: 1, ..nodes[1].peer() };
    assert_eq!(caller.call(&wrong_id, x.clone(), timeout).await, Err(CallError::Unreachable));
    let wrong_label = Peer { id: 0, label: "nobody".to_owned(), ..nodes[1].peer() };
    assert_eq!(caller.call(&wrong_label, x.clone(), timeout).await, Err(CallError::Unreachable));
    let by_label = Peer { id: 0, ..nodes[1].peer() };
    assert_eq!(caller.call(&by_label, x.clone(), timeout).await, Ok(x.clone()));
    // A peer can be reached again after a restart.
    let peer = nodes[1].peer();
    nodes[1].stop().await;
    assert!(caller.call(&peer, x.clone(), timeout).await.is_err());
    nodes[1].start().await;
    assert_eq!(caller.call(&peer, x.clone(), timeout).await, Ok(x));
}
