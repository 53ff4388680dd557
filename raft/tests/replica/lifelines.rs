//! Tests of which leaders are replaced because a quorum doesn't hear them, and which aren't.
//!
//! Most of these tests run in one thread, with an in-memory network and disks, and in virtual time that
//! advances only when there is nothing to do. So the measured times are the same on every machine.

use std::time::Duration;

use raft::{LifelineTiming, Options, Role, SuspicionReason, Timing};
use tokio::time::{sleep, timeout};

use crate::{
    cluster::{Node, TIMEOUT, converged, eventually, leader, three_with, write},
    memory_cluster::MemoryCluster,
    switchboard::LinkState,
};

/// The election timers for comparison with the lifeline.
const LAN: Timing = Timing::lan();
/// Timers so slow that they never cause an election during a test.
const SLOW: Timing =
    Timing { heartbeat_ms: 50, election_min_ms: 600_000, election_max_ms: 900_000 };

fn with_lifeline(timing: Timing) -> impl Fn(&mut Options) {
    move |options| {
        options.timing = timing;
        options.lifeline = Some(LifelineTiming::lan());
    }
}

/// Returns the other two of three nodes.
fn others(at: usize) -> [usize; 2] {
    [(at + 1) % 3, (at + 2) % 3]
}

// Simulates a killed leader in one process: its port refuses connections.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_port_refuses_is_replaced_at_once() {
    let mut wired = MemoryCluster::start(3, with_lifeline(LAN)).await;
    let at = wired.leader().await;
    wired.nodes[at].stop().await;
    let (_, took, suspicion) = wired.successor(&others(at)).await;
    assert_eq!(suspicion, Some(SuspicionReason::Refused));
    assert!(took < Duration::from_millis(20), "{took:?}");
    write(&wired.nodes, "after").await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_hangs_is_replaced_after_the_silence() {
    let wired = MemoryCluster::start(3, with_lifeline(LAN)).await;
    let at = wired.leader().await;
    wired.set_all(at, LinkState::Held);
    let (new, took, suspicion) = wired.successor(&others(at)).await;
    assert_eq!(suspicion, Some(SuspicionReason::Silent { takes_connections: true }));
    let bounds = Duration::from_millis(100)..Duration::from_millis(150);
    assert!(bounds.contains(&took), "{took:?}");
    // The old leader continues and follows the new one.
    wired.set_all(at, LinkState::Up);
    assert_eq!(wired.leader().await, new);
    let written = write(&wired.nodes, "after").await;
    converged(&wired.nodes, written.index).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_is_told_from_one_that_hangs() {
    let wired = MemoryCluster::start(3, with_lifeline(LAN)).await;
    let at = wired.leader().await;
    wired.set_all(at, LinkState::Cut);
    let (_, took, suspicion) = wired.successor(&others(at)).await;
    assert_eq!(suspicion, Some(SuspicionReason::Silent { takes_connections: false }));
    assert!(took < Duration::from_millis(150), "{took:?}");
    // Without the others it confirms no reads and accepts no writes.
    let old = wired.nodes[at].replica();
    assert!(timeout(TIMEOUT, old.read_index()).await.unwrap().is_err());
    eventually("it names no leader", || wired.nodes[at].status().leader.is_none()).await;
    wired.set_all(at, LinkState::Up);
    let written = write(&wired.nodes, "after").await;
    converged(&wired.nodes, written.index).await;
}

// Situation: either the leader's messages don't arrive, or the messages to it don't. Claim: each is enough
// for the others to give it up.
#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_one_way_is_replaced() {
    for is_mute in [true, false] {
        let wired = MemoryCluster::start(3, with_lifeline(LAN)).await;
        let at = wired.leader().await;
        for other in others(at) {
            let (from, to) = if is_mute { (at, other) } else { (other, at) };
            wired.set(from, to, LinkState::Cut);
        }
        let (_, took, suspicion) = wired.successor(&others(at)).await;
        assert_eq!(suspicion, Some(SuspicionReason::Silent { takes_connections: false }));
        assert!(took < Duration::from_millis(300), "mute {is_mute}: {took:?}");
    }
}

// Situation: a leader's process dies and is back before any connection could be refused. Claim: the others notice
// that it no longer leads, although it responds.
#[tokio::test(start_paused = true)]
async fn a_leader_that_was_started_anew_is_replaced_without_its_timers() {
    let mut wired = MemoryCluster::start(3, with_lifeline(SLOW)).await;
    let at = wired.leader().await;
    for other in others(at) {
        // This keeps the others from noticing that its port is closed.
        wired.set(other, at, LinkState::Cut);
    }
    wired.nodes[at].stop().await;
    wired.nodes[at].start().await;
    for other in others(at) {
        wired.set(other, at, LinkState::Up);
    }
    let (_, took, suspicion) = wired.successor(&others(at)).await;
    assert_eq!(suspicion, Some(SuspicionReason::Restarted));
    assert!(took < Duration::from_millis(700), "{took:?}");
    write(&wired.nodes, "after").await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_refused_link_causes_no_election_in_a_minute() {
    refuse_one_link(1).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "nightly"]
async fn a_refused_link_causes_no_election_in_ten_minutes() {
    refuse_one_link(10).await;
}

/// Refuses TCP connections between the leader and one follower, in both directions. The leader must stay, because the other
/// follower still reaches it.
async fn refuse_one_link(minutes: u32) {
    let wired = MemoryCluster::start(3, with_lifeline(LAN)).await;
    let at = wired.leader().await;
    let [deaf, other] = others(at);
    let terms = wired.terms();
    wired.set(at, deaf, LinkState::Refused);
    wired.set(deaf, at, LinkState::Refused);
    for _ in 0..6 * minutes {
        sleep(Duration::from_secs(10)).await;
        wired.nodes[at].replica().propose("during".into()).await.unwrap();
    }
    assert_eq!(wired.terms(), terms);
    assert_eq!(wired.nodes[deaf].status().early_election, None);
    // When the leader does fail, the two others agree at once, although one of them has suspected it for a long time.
    wired.set(at, other, LinkState::Refused);
    wired.set(other, at, LinkState::Refused);
    let (_, took, suspicion) = wired.successor(&[deaf, other]).await;
    assert_eq!(suspicion, Some(SuspicionReason::Refused));
    assert!(took < Duration::from_millis(50), "{took:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_follower_that_is_cut_off_elects_nobody() {
    for link in [LinkState::Held, LinkState::Cut, LinkState::Refused] {
        let wired = MemoryCluster::start(3, with_lifeline(LAN)).await;
        let at = wired.leader().await;
        let term = wired.nodes[at].status().term;
        wired.set_all((at + 1) % 3, link);
        sleep(Duration::from_secs(5)).await;
        wired.set_all((at + 1) % 3, LinkState::Up);
        let written = write(&wired.nodes, "after").await;
        converged(&wired.nodes, written.index).await;
        assert_eq!(wired.nodes[at].status().term, term, "{link:?}");
    }
}

// Situation: two of five voters don't hear the leader, but hear each other. Their logs are equal, so each of
// their questions alerts the other. Claim: they ask at a limited rate and elect no new leader. When the
// leader is really gone, they agree with the others at once.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn voters_that_a_quorum_does_not_agree_with_do_not_summon_each_other_without_pause() {
    let wired = MemoryCluster::start(5, with_lifeline(SLOW)).await;
    let at = wired.leader().await;
    let rest: Vec<usize> = (0..5).filter(|other| *other != at).collect();
    let terms = wired.terms();
    for deaf in &rest[..2] {
        wired.set(at, *deaf, LinkState::Refused);
        wired.set(*deaf, at, LinkState::Refused);
    }
    // Twenty pairs send 67 pings per second each. Each of the two voters adds ten questions per second.
    wired.let_pass(Duration::from_secs(10), 20_000).await;
    assert_eq!(wired.terms(), terms);
    wired.set_all(at, LinkState::Refused);
    let (_, took, suspicion) = wired.successor(&rest).await;
    assert_eq!(suspicion, Some(SuspicionReason::Refused));
    // The two voters that had suspected the leader still ask at their limited rate. A candidate may wait 25 ms for
    // each of them.
    assert!(took < Duration::from_millis(100), "{took:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_false_witness_changes_nothing() {
    let wired = MemoryCluster::start(3, with_lifeline(LAN)).await;
    let at = wired.leader().await;
    let (terms, label) = (wired.terms(), wired.nodes[at].options.label.clone());
    for _ in 0..2_000 {
        for node in &wired.nodes {
            node.replica().report_suspicion(&label);
            node.replica().report_suspicion("nobody");
        }
        sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(wired.terms(), terms);
}

#[tokio::test(start_paused = true)]
async fn a_witness_shortens_the_silence_of_a_leader_that_hangs() {
    let patient = |options: &mut Options| {
        options.timing = SLOW;
        options.lifeline = Some(LifelineTiming { ping_ms: 15, silence_ms: 60_000 });
    };
    let wired = MemoryCluster::start(3, patient).await;
    let at = wired.leader().await;
    wired.set_all(at, LinkState::Held);
    sleep(Duration::from_secs(10)).await;
    assert_eq!(wired.nodes[at].status().role, Role::Leader);
    let label = wired.nodes[at].options.label.clone();
    wired.nodes[others(at)[0]].replica().report_suspicion(&label);
    sleep(Duration::from_secs(5)).await;
    assert!(
        others(at).iter().all(|other| wired.nodes[*other].status().early_election.is_none()),
        "one alone"
    );
    wired.nodes[others(at)[1]].replica().report_suspicion(&label);
    let (_, took, suspicion) = wired.successor(&others(at)).await;
    assert!(matches!(suspicion, Some(SuspicionReason::Silent { .. })), "{suspicion:?}");
    assert!(took < Duration::from_millis(300), "{took:?}");
}

// Situation: again and again, the leader is silent for a little longer than the silence limit and then
// continues. Claim: from the second time on, suspicions wait until the silence is over, and no new leader is
// elected.
#[tokio::test(start_paused = true)]
async fn voters_that_have_suspected_wrongly_back_off() {
    let wired = MemoryCluster::start(3, with_lifeline(SLOW)).await;
    let mut elections = Vec::new();
    for _ in 0..12 {
        let at = wired.leader().await;
        let term = wired.nodes[at].status().term;
        wired.set_all(at, LinkState::Held);
        sleep(Duration::from_millis(180)).await;
        wired.set_all(at, LinkState::Up);
        sleep(Duration::from_millis(300)).await;
        let new = wired.leader().await;
        elections.push(wired.nodes[new].status().term - term);
    }
    assert_eq!(elections[0], 1, "{elections:?}");
    // Each of the three voters may have suspected wrongly once.
    assert_eq!(elections[3..], [0; 9], "{elections:?}");
}

// Situation: in a cluster of five, the leader and one follower die, and the logs of the other three differ.
// Claim: there is one election, in the next term, and the voter with the longest log wins it.
#[tokio::test(start_paused = true)]
async fn the_longest_log_stands_first_and_alone() {
    let wired = MemoryCluster::start(5, with_lifeline(SLOW)).await;
    let at = wired.leader().await;
    let term = wired.nodes[at].status().term;
    let rest: Vec<usize> = (0..5).filter(|other| *other != at).collect();
    let [dies, behind, ahead, last] = rest[..] else { unreachable!() };
    // Two of the remaining voters lack an entry that the third has.
    for late in [behind, last] {
        wired.set(at, late, LinkState::Held);
    }
    let written = wired.nodes[at].replica().propose("second".into()).await.unwrap();
    let has_it = || wired.nodes[ahead].status().last_log_index >= written.index;
    eventually("it has what the others miss", has_it).await;
    for dead in [at, dies] {
        wired.set_all(dead, LinkState::Refused);
    }
    let (new, took, _) = wired.successor(&[behind, ahead, last]).await;
    assert_eq!((new, wired.nodes[new].status().term), (ahead, term + 1));
    assert!(took < Duration::from_millis(20), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn switched_off_the_timers_decide() {
    let mut wired = MemoryCluster::start(3, |options| {
        options.timing = LAN;
        options.lifeline = None;
    })
    .await;
    let at = wired.leader().await;
    wired.nodes[at].replica().report_suspicion("nobody");
    wired.nodes[at].stop().await;
    let (_, took, suspicion) = wired.successor(&others(at)).await;
    assert_eq!(suspicion, None);
    assert!(took > Duration::from_millis(150), "{took:?}");
}

// Situation: one of three voters has no lifelines. Claim: the others draw no conclusion from that, and there
// is no election.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_voter_without_lifelines_is_left_to_the_timers() {
    let mut wired = MemoryCluster::start(3, with_lifeline(LAN)).await;
    let at = wired.leader().await;
    wired.nodes[at].stop().await;
    wired.nodes[at].options.lifeline = None;
    wired.nodes[at].start().await;
    let terms = wired.leader().await;
    let term = wired.nodes[terms].status().term;
    sleep(Duration::from_secs(20)).await;
    assert_eq!(wired.nodes[wired.leader().await].status().term, term);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_tcp_a_leader_whose_process_is_gone_is_replaced_without_its_timers() {
    // A stall of the machine must not count as silence.
    let mut nodes = three_with(|options| {
        options.timing = SLOW;
        options.lifeline = Some(LifelineTiming { silence_ms: 60_000, ..LifelineTiming::lan() });
    })
    .await;
    write(&nodes, "before").await;
    let at = leader(&nodes).await;
    // If a leader has never answered a ping, only the timers can replace it, and here they would take
    // minutes.
    let all_are_heard =
        |node: &Node| node.replica().lifelines().is_some_and(|received| received.len() == 2);
    eventually("each hears both others", || nodes.iter().all(all_are_heard)).await;
    nodes[at].stop().await;
    let new = leader(&nodes).await;
    let status = nodes[new].status();
    let early_election =
        status.early_election.filter(|early_election| early_election.term == status.term);
    assert_eq!(
        early_election.map(|early_election| early_election.suspicion),
        Some(SuspicionReason::Refused)
    );
    write(&nodes, "after").await;
}
