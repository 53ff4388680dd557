//! Tests of voters that are far apart, with the timers for a LAN and in virtual time.

use std::{
    cell::Cell,
    io,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::future::join_all;
use raft::{Connection, LifelineTiming, Listener, Net, Options, Timing, net::BoxFuture};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::mpsc,
    time::{Instant, sleep, sleep_until},
};

use crate::{
    cluster::{TIMEOUT, write},
    memory_cluster::MemoryCluster,
    switchboard::LinkState,
    voters::{add, change},
};

/// A network on which everything takes half of this round trip. A new connection takes two, as it does with TLS.
/// If it has an address, only connections to that are slow.
#[derive(Debug)]
struct HighLatencyNet(Arc<dyn Net>, Duration, Option<String>);

impl Net for HighLatencyNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        if self.2.as_ref().is_some_and(|far| far != address) {
            return self.0.connect(address);
        }
        Box::pin(async move {
            sleep(self.1).await;
            let (from_peer, to_peer) = tokio::io::split(self.0.connect(address).await?);
            let (ours, relay) = tokio::io::duplex(64 << 10);
            let (from_us, to_us) = tokio::io::split(relay);
            tokio::spawn(delay(from_us, to_peer, self.1 / 2, Instant::now() + self.1));
            tokio::spawn(delay(from_peer, to_us, self.1 / 2, Instant::now()));
            Ok(Box::new(ours) as Box<dyn Connection>)
        })
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        self.0.listen(address)
    }
}

/// From `opens` on, passes each piece and the end `by` later.
async fn delay(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    by: Duration,
    opens: Instant,
) {
    sleep_until(opens).await;
    let (sender, mut pieces) = mpsc::unbounded_channel();
    let read = async move {
        let mut buffer = vec![0; 4096];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            let _ = sender.send((Instant::now() + by, buffer[..length].to_vec()));
        }
        sleep(by).await;
    };
    let pass = async move {
        while let Some((due, piece)) = pieces.recv().await {
            sleep_until(due).await;
            let _ = to.write_all(&piece).await;
        }
        let _ = to.shutdown().await;
    };
    tokio::join!(read, pass);
}

fn lan(options: &mut Options) {
    options.timing = Timing::lan_beside_lifeline();
    options.lifeline = Some(LifelineTiming::lan());
}

async fn apart(voters: usize, round_trip: Duration) -> MemoryCluster {
    let wired = MemoryCluster::start_over(voters, lan, |net| {
        Arc::new(HighLatencyNet(net, round_trip, None))
    })
    .await;
    // Every voter has measured its round trips by then.
    sleep(Duration::from_secs(5)).await;
    wired
}

const ROUND_TRIPS: [Duration; 2] = [ms(80), ms(300)];

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_far_leader_stays_known_and_answers_every_read_and_write() {
    for round_trip in ROUND_TRIPS {
        let wired = apart(3, round_trip).await;
        let (leader, terms) = (wired.nodes[wired.leader().await].replica(), wired.terms());
        for round in 0..30 {
            sleep(ms(round * 37)).await;
            assert!(
                wired.nodes.iter().all(|node| node.status().leader.is_some()),
                "{round_trip:?}"
            );
            match round % 2 {
                0 => assert_eq!(leader.read_index().await.err(), None, "{round_trip:?}"),
                _ => assert_eq!(leader.propose("x".into()).await.err(), None, "{round_trip:?}"),
            }
        }
        assert_eq!(wired.terms(), terms, "{round_trip:?}");
    }
}

// Claim: besides the silence and the way of the last pong, a failover takes the round trips of the question, the vote,
// the first entry and the write, and less than one more for the new leader's connections. That holds with a long log,
// too, and with a voter that lacks its end.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_far_leader_that_fails_is_replaced_in_a_few_round_trips() {
    for round_trip in ROUND_TRIPS {
        for (voters, fault) in [(3, LinkState::Held), (3, LinkState::Refused), (5, LinkState::Cut)]
        {
            let mut wired = apart(voters, round_trip).await;
            let at = wired.leader().await;
            if fault == LinkState::Held {
                let leader = wired.nodes[at].replica();
                for (count, link) in [(5000, LinkState::Up), (100, LinkState::Held)] {
                    wired.set(at, (at + 1) % voters, link);
                    let written = (0..count).map(|_| leader.propose("before".into()));
                    assert!(join_all(written).await.iter().all(Result::is_ok));
                }
            }
            let (term, began) = (wired.nodes[at].status().term, Instant::now());
            wired.set_all(at, fault);
            let others: Vec<usize> = (0..voters).filter(|node| *node != at).collect();
            let (successor, ..) = wired.successor(&others).await;
            let leader = wired.nodes[successor].replica();
            // A leader takes entries once a quorum has answered its first.
            while leader.propose("after".into()).await.is_err() {
                assert!(began.elapsed() < TIMEOUT, "{round_trip:?}, {fault:?}");
                sleep(ms(1)).await;
            }
            let (took, case) = (began.elapsed(), (round_trip, fault));
            assert!(took < ms(160) + round_trip * 13 / 2, "{case:?}: {took:?}");
            assert_eq!(wired.nodes[successor].status().term, term + 1, "{case:?}");
            wired.nodes.remove(at);
            write(&wired.nodes, "later").await;
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_far_leader_hands_over_in_one_term() {
    for round_trip in ROUND_TRIPS {
        let wired = apart(3, round_trip).await;
        let at = wired.leader().await;
        let (to, term) = ((at + 1) % 3, wired.nodes[at].status().term);
        let label = &wired.nodes[to].options.label;
        assert_eq!(wired.nodes[at].replica().transfer_leadership_to(label, ms(700)).await, Ok(()));
        assert_eq!((wired.leader().await, wired.terms()), (to, vec![term + 1; 3]));
    }
}

// Situation: two near voters commit all the time, so the far one never has all that is committed.
#[tokio::test(start_paused = true)]
async fn a_busy_leader_hands_over_to_the_one_far_voter() {
    // The first node is the far one.
    let (far, started) = (OnceLock::new(), Cell::new(0));
    let change = |options: &mut Options| {
        lan(options);
        far.get_or_init(|| options.advertise.clone());
    };
    let over = |net| {
        let only_to = far.get().cloned().filter(|_| started.replace(started.get() + 1) > 0);
        Arc::new(HighLatencyNet(net, ms(300), only_to)) as Arc<dyn Net>
    };
    let wired = MemoryCluster::start_over(3, change, over).await;
    sleep(Duration::from_secs(5)).await;
    let label = |at: usize| wired.nodes[at].options.label.as_str();
    wired.nodes[wired.leader().await]
        .replica()
        .transfer_leadership_to(label(1), TIMEOUT)
        .await
        .unwrap();
    assert_eq!(wired.leader().await, 1);
    let (leader, term) = (wired.nodes[1].replica(), wired.nodes[1].status().term);
    let writing = async {
        loop {
            drop(leader.propose("x".into()).await);
            sleep(ms(20)).await;
        }
    };
    let handing = async {
        sleep(ms(1000)).await;
        leader.transfer_leadership_to(label(0), ms(700)).await
    };
    assert_eq!(
        tokio::select! { handed = handing => handed, () = writing => unreachable!() },
        Ok(())
    );
    sleep(Duration::from_secs(5)).await;
    assert_eq!((wired.leader().await, wired.terms()), (0, vec![term + 1; 3]));
}

// Situation: the first voter knows no distance yet, and needs the second for its majority.
#[tokio::test(start_paused = true)]
async fn a_single_voter_takes_in_a_far_one() {
    let mut wired = apart(1, ms(160)).await;
    let new = wired.waiting("far").await;
    let added = change(&wired.nodes[..1], &add(&wired.nodes[new])).await;
    assert!(added.is_ok(), "{added:?}");
    write(&wired.nodes, "with both").await;
}
