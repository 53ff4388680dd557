//! The tests poll the rounds and the waiters themselves, on a paused clock.

use std::{
    cell::Cell,
    pin::Pin,
    task::{Context, Waker},
};

use tokio::{task::coop::unconstrained, time::advance};

use super::*;

type Waiter<'a, T = ()> = Pin<Box<dyn Future<Output = T> + 'a>>;

fn address(last: u8) -> IpAddr {
    [127, 0, 0, last].into()
}

fn poll<T>(waiter: &mut Waiter<'_, T>) -> Option<T> {
    let polled = Pin::new(&mut unconstrained(waiter)).poll(&mut Context::from_waker(Waker::noop()));
    if let std::task::Poll::Ready(done) = polled { Some(done) } else { None }
}

/// The names of the waiters that may start now. They are removed.
fn started<Name: Copy, T>(waiters: &mut Vec<(Name, Waiter<'_, T>)>) -> Vec<Name> {
    waiters.extract_if(.., |(_, waiters)| poll(waiters).is_some()).map(|(name, _)| name).collect()
}

/// Each poll is one round, once anybody waits.
fn rounds<'a>(turns: &'a Turns, long_waits: &'a Cell<u32>) -> Waiter<'a> {
    let mut rounds: Waiter<'_> = Box::pin(turns.run(|| long_waits.set(long_waits.get() + 1)));
    poll(&mut rounds);
    rounds
}

fn adds(turns: &Turns, caller: u64, count: usize, bytes: u64) -> Vec<(usize, Waiter<'_, bool>)> {
    let add = async move || turns.add(address(1), CallerId(caller), bytes).await.is_ok();
    (0..count).map(|n| (n, Box::pin(async move { add().await }) as Waiter<'_, bool>)).collect()
}

fn handshake(turns: &Turns, from: u8, is_own_client: bool) -> Waiter<'_> {
    Box::pin(turns.handshake(address(from), is_own_client))
}

#[tokio::test(start_paused = true)]
async fn a_round_starts_sixteen_adds_in_order_or_one_large_batch() {
    for (threads, bytes, per_round) in [(2, 100, 16), (2, 7 << 10, 4), (1, 1 << 20, 1), (4, 0, 32)]
    {
        let (turns, long_waits) = (Turns::new(threads, &HttpMetrics::new()), Cell::new(0));
        let mut waiters = adds(&turns, 2, 100, bytes);
        assert_eq!(started(&mut waiters), (0..per_round).collect::<Vec<_>>());
        let mut rounds = rounds(&turns, &long_waits);
        poll(&mut rounds);
        assert_eq!(started(&mut waiters), (per_round..2 * per_round).collect::<Vec<_>>());
        assert_eq!(long_waits.get(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn more_adds_start_while_workers_find_no_job() {
    let (turns, long_waits) = (Turns::new(2, &HttpMetrics::new()), Cell::new(0));
    let mut waiters = adds(&turns, 2, 2_000, 0);
    started(&mut waiters);
    let mut rounds = rounds(&turns, &long_waits);
    let mut next_round = || {
        poll(&mut rounds);
        started(&mut waiters).len()
    };

    turns.record_idle_worker();
    assert_eq!((next_round(), next_round()), (17, 16));

    (0..1_000).for_each(|_| turns.record_idle_worker());
    let sizes: Vec<usize> = (0..32).map(|_| next_round()).collect();
    assert_eq!((sizes[0], sizes[31]), (64, 16));
}

#[tokio::test(start_paused = true)]
async fn an_add_does_not_wait_behind_the_burst_of_another_token() {
    let (turns, long_waits) = (Turns::new(2, &HttpMetrics::new()), Cell::new(0));
    let (mut burst, mut other) = (adds(&turns, 2, 100, 0), adds(&turns, 3, 1, 0));
    assert_eq!((started(&mut burst).len(), started(&mut other).len()), (16, 0));
    poll(&mut rounds(&turns, &long_waits));
    assert_eq!((started(&mut burst).len(), started(&mut other).len()), (15, 1));
}

#[tokio::test(start_paused = true)]
async fn sources_of_handshakes_take_turns_and_the_newest_goes_first() {
    let (turns, long_waits) = (Turns::new(2, &HttpMetrics::new()), Cell::new(0));
    let arrivals = [("free", 1), ("old", 1), ("new", 1), ("other", 2)];
    let mut waiters = arrivals.map(|(name, from)| (name, handshake(&turns, from, false))).into();
    assert_eq!(started(&mut waiters), ["free"]);
    waiters.insert(0, ("own", handshake(&turns, 1, true)));
    assert!(started(&mut waiters).is_empty());
    let mut rounds = rounds(&turns, &long_waits);
    for expected in ["new", "own", "other", "old"] {
        poll(&mut rounds);
        assert_eq!(started(&mut waiters), [expected]);
    }
    poll(&mut rounds);
    assert!(poll(&mut handshake(&turns, 1, false)).is_some());
}

#[tokio::test(start_paused = true)]
async fn handshakes_of_one_source_slow_down_while_adds_wait_long() {
    let (turns, long_waits) = (Turns::new(2, &HttpMetrics::new()), Cell::new(0));
    let mut burst = adds(&turns, 2, 1000, 0);
    let mut waiters = (0..9).map(|_| ((), handshake(&turns, 1, false))).collect();
    started(&mut burst);
    started(&mut waiters);
    let mut rounds = rounds(&turns, &long_waits);
    for (ms, expected) in [(150, 1), (0, 0), (49, 0), (1, 1)] {
        advance(Duration::from_millis(ms)).await;
        poll(&mut rounds);
        assert_eq!(started(&mut waiters).len(), expected);
    }
    assert_eq!(long_waits.get(), 4);
    burst.clear();
    poll(&mut rounds);
    assert_eq!(started(&mut waiters).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn waiting_adds_are_bounded_and_leave_nothing_behind() {
    let turns = Turns::new(2, &HttpMetrics::new());
    let mut burst = adds(&turns, 2, 16 + ADDS_MAX / 16 * 15, 0);
    assert_eq!(started(&mut burst).len(), 16);
    assert_eq!(poll(&mut adds(&turns, 2, 1, 0)[0].1), Some(false));
    assert_eq!(poll(&mut adds(&turns, 3, 1, 0)[0].1), None);
    advance(ADD_TIMEOUT).await;
    assert_eq!(poll(&mut burst[0].1), Some(false));
    burst.clear();
    let line = lock(&turns.adds);
    assert!(line.waiting.is_empty() && line.arrivals.is_empty());
}
