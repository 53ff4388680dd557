//! Tests of changes of the voters.

use std::{path::Path, time::Duration};

use raft::{
    BootstrapMode, ChangeError, ChangeOutcome, ChangePhase, ChangeState, LagReason, Role, Timing,
    VoterChange,
};
use test_support::free_port;
use tokio::time::{Instant, timeout};

use crate::{
    cluster::{
        Node, STEADY, TIMEOUT, converged, eventually, leader, steady_three, three, three_with,
        write,
    },
    memory_cluster::MemoryCluster,
    switchboard::LinkState,
};

/// Starts a node that waits to be added to a cluster.
async fn waiting(label: &str) -> Node {
    let mut node = Node::new(label);
    node.options.bootstrap = BootstrapMode::Join { seeds: vec![] };
    node.start().await;
    node
}

pub(crate) fn add(node: &Node) -> VoterChange {
    let Node { options, .. } = node;
    VoterChange::Add { label: options.label.clone(), address: options.advertise.clone() }
}

fn remove(label: &str) -> VoterChange {
    VoterChange::Remove { label: label.to_owned() }
}

fn replace(label: &str, with: &Node) -> VoterChange {
    VoterChange::Replace { label: label.to_owned(), address: Some(with.options.advertise.clone()) }
}

/// Requests a change from one node and waits for its result.
async fn change_at(node: &Node, change: &VoterChange) -> Result<ChangeOutcome, ChangeError> {
    let mut state = node.replica().change_voters(change.clone())?;
    let is_over = |state: &ChangeState| matches!(state, ChangeState::Ended(_));
    let ended = timeout(TIMEOUT * 2, state.wait_for(is_over)).await.expect("not in time: a change");
    match ended.expect("it ends before it is dropped").clone() {
        ChangeState::Ended(ended) => ended,
        ChangeState::Underway(_) => unreachable!("waited for"),
    }
}

/// Requests a change from the current leader, and again from the next one if the leader changes.
pub(crate) async fn change(
    nodes: &[Node],
    change: &VoterChange,
) -> Result<ChangeOutcome, ChangeError> {
    loop {
        let at = leader(nodes).await;
        match change_at(&nodes[at], change).await {
            Err(ChangeError::NotLeader { .. }) => {}
            ended => return ended,
        }
    }
}

fn voters(node: &Node) -> Vec<String> {
    let mut labels: Vec<String> =
        node.status().voters.into_iter().map(|voter| voter.label).collect();
    labels.sort();
    labels
}

async fn all_have(nodes: &[Node], expected: &[&str]) {
    eventually("everybody knows the voters", || {
        let running = nodes.iter().filter(|node| node.is_running());
        running
            .into_iter()
            .all(|node| voters(node) == expected && node.status().learners.is_empty())
    })
    .await;
}

const MADE: Result<ChangeOutcome, ChangeError> = Ok(ChangeOutcome { is_duplicate: false });
const MADE_BEFORE: Result<ChangeOutcome, ChangeError> = Ok(ChangeOutcome { is_duplicate: true });

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_node_becomes_a_voter_that_has_everything() {
    let mut nodes = steady_three().await;
    write(&nodes, "before").await;
    let newcomer = waiting("n3").await;
    assert_eq!(newcomer.status().role, Role::Fresh);
    let added = add(&newcomer);
    nodes.push(newcomer);
    assert_eq!(change(&nodes[..3], &added).await, MADE);
    all_have(&nodes, &["n0", "n1", "n2", "n3"]).await;
    let written = write(&nodes, "after").await;
    converged(&nodes, written.index).await;
    assert_eq!(nodes[3].register().writes, 2);
    assert_eq!(change(&nodes, &added).await, MADE_BEFORE);
}

// Situation: the log is purged, and the new node's link takes 13 s per MiB of the snapshot. The whole snapshot
// takes longer than the limit for a node that makes no progress. Claim: the node still becomes a voter.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_newcomer_has_as_long_as_it_goes_on_taking_its_snapshot() {
    let mut wired = MemoryCluster::start(3, |options| options.kept_entries = 0).await;
    let large = write(&wired.nodes, &"x".repeat(8 << 20)).await;
    converged(&wired.nodes, large.index).await;
    for node in &wired.nodes {
        node.replica().snapshot().await.unwrap();
    }
    let newcomer = wired.waiting("n3").await;
    wired.set_all(newcomer, LinkState::Slow);
    let began = Instant::now();
    let added = add(&wired.nodes[newcomer]);
    assert_eq!(change(&wired.nodes[..newcomer], &added).await, MADE);
    assert!(began.elapsed() > Duration::from_secs(90), "{:?}", began.elapsed());
    assert!(wired.nodes[newcomer].status().snapshot_index >= large.index);
}

// Situation: the log is purged, and the leader's disk has changed a byte of the snapshot. Claims: a new node
// still gets a snapshot, because the leader writes another one, and a restart uses the new one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_the_disk_damaged_is_written_anew_for_a_newcomer() {
    let mut alone = Node::new("alone");
    alone.options.kept_entries = 0;
    alone.start().await;
    let mut nodes = vec![alone];
    let written = write(&nodes, "x").await;
    nodes[0].replica().snapshot().await.unwrap();
    let snapshots = std::fs::read_dir(nodes[0].options.data_dir.join("snapshots")).unwrap();
    for path in snapshots.map(|file| file.unwrap().path()) {
        let mut bytes = std::fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(&path, bytes).unwrap();
    }
    let newcomer = waiting("newcomer").await;
    assert_eq!(change(&nodes, &add(&newcomer)).await, MADE);
    nodes.push(newcomer);
    converged(&nodes, written.index).await;
    nodes[0].stop().await;
    nodes[0].start().await;
    write(&nodes, "y").await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_follower_learns_it_and_stands_in_no_election() {
    let mut nodes = MemoryCluster::start(3, |_| {}).await.nodes;
    let out = (leader(&nodes).await + 1) % 3;
    let label = nodes[out].options.label.clone();
    assert_eq!(change(&nodes, &remove(&label)).await, MADE);
    assert_eq!(change(&nodes, &remove(&label)).await, MADE_BEFORE);
    let mut removed = nodes.remove(out);
    let labels: Vec<String> = nodes.iter().map(|node| node.options.label.clone()).collect();
    all_have(&nodes, &labels.iter().map(String::as_str).collect::<Vec<_>>()).await;
    eventually("it knows", || removed.status().role == Role::Learner).await;
    let term = nodes[0].status().term;
    removed.stop().await;
    removed.start().await;
    let written = write(&nodes, "without it").await;
    converged(&nodes, written.index).await;
    assert_eq!(removed.status().role, Role::Learner);
    assert_eq!(nodes[0].status().term, term);
}

// Situation: the leader itself is to be removed. No timer would cause an election for ten minutes, and there are
// no lifelines. Claim: it hands leadership to a successor before anything changes. The successor accepts writes
// and removes the old leader at once.
#[tokio::test(start_paused = true)]
async fn a_leader_that_is_removed_hands_over_first() {
    let least = Duration::from_mins(10);
    let mut wired = MemoryCluster::start(3, |options| {
        options.timing =
            Timing { heartbeat_ms: 50, election_min_ms: 600_000, election_max_ms: 900_000 };
    })
    .await;
    let old = wired.leader().await;
    let label = wired.nodes[old].options.label.clone();
    let written = write(&wired.nodes, "x").await;
    converged(&wired.nodes, written.index).await;
    let (term, began) = (wired.nodes[old].status().term, Instant::now());
    let successor = match change_at(&wired.nodes[old], &remove(&label)).await {
        Err(ChangeError::NotLeader { leader: Some(leader) }) => leader.label,
        ended => panic!("{ended:?}"),
    };
    assert_ne!(successor, label);
    all_have(&wired.nodes, &["n0", "n1", "n2"]).await;
    let new = wired.leader().await;
    assert_eq!(wired.nodes[new].options.label, successor);
    assert_eq!(wired.nodes[new].status().term, term + 1, "one transfer, and no election besides");
    let meanwhile = write(&wired.nodes, "y").await;
    assert_eq!(change_at(&wired.nodes[new], &remove(&label)).await, MADE);
    let removed = wired.nodes.remove(old);
    let after = write(&wired.nodes, "z").await;
    assert_eq!((meanwhile.writes, after.writes), (written.writes + 1, written.writes + 2));
    assert!(wired.nodes.iter().all(|node| node.status().term == term + 1));
    assert!(began.elapsed() < least, "no timer elected it: {:?}", began.elapsed());
    let is_removed = || !voters(&wired.nodes[0]).contains(&removed.options.label);
    eventually("a follower's status shows the removal", is_removed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_dead_voter_is_replaced_by_a_fresh_directory_and_a_live_one_is_not() {
    let mut nodes = steady_three().await;
    let dead = (leader(&nodes).await + 1) % 3;
    let label = nodes[dead].options.label.clone();
    let fresh = waiting(&label).await;
    let as_if_new = add(&fresh);
    let refused = change(&nodes, &as_if_new).await;
    assert!(matches!(refused, Err(ChangeError::LabelTaken { .. })), "{refused:?}");
    let refused = change(&nodes, &replace(&label, &fresh)).await;
    assert_eq!(refused, Err(ChangeError::StillHeard { label: label.clone() }));
    let old = nodes[dead].peer();
    nodes[dead].stop().await;
    assert_eq!(change(&nodes, &replace(&label, &fresh)).await, MADE);
    nodes[dead] = fresh;
    let written = write(&nodes, "x").await;
    converged(&nodes, written.index).await;
    all_have(&nodes, &["n0", "n1", "n2"]).await;
    assert_ne!(nodes[dead].peer().id, old.id);
    assert_eq!(change(&nodes, &replace(&label, &nodes[dead])).await, MADE_BEFORE);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_voter_stays() {
    let mut node = Node::new("alone");
    node.start().await;
    let nodes = [node];
    let refused = change(&nodes, &remove("alone")).await;
    assert_eq!(refused, Err(ChangeError::LastVoter { label: "alone".to_owned() }));
    write(&nodes, "x").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_newcomer_that_nobody_finds_changes_nothing() {
    let nodes = three().await;
    let nowhere = format!("127.0.0.1:{}", free_port());
    let missing = VoterChange::Add { label: "n9".to_owned(), address: nowhere };
    let refused = change(&nodes, &missing).await;
    assert!(matches!(refused, Err(ChangeError::Unreachable { .. })), "{refused:?}");
    let other = waiting("other").await;
    let misnamed =
        VoterChange::Add { label: "n9".to_owned(), address: other.options.advertise.clone() };
    let refused = change(&nodes, &misnamed).await;
    assert!(matches!(refused, Err(ChangeError::Unreachable { .. })), "{refused:?}");
    let mut stranger = Node::new("stranger");
    stranger.start().await;
    eventually("it is in a cluster", || stranger.status().cluster_id != 0).await;
    let refused = change(&nodes, &add(&stranger)).await;
    assert!(matches!(refused, Err(ChangeError::OtherCluster { .. })), "{refused:?}");
    all_have(&nodes, &["n0", "n1", "n2"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_removal_that_would_leave_no_quorum_is_refused() {
    let mut nodes = steady_three().await;
    let at = leader(&nodes).await;
    let (dead, alive) = ((at + 1) % 3, (at + 2) % 3);
    nodes[dead].stop().await;
    let label = nodes[alive].options.label.clone();
    let refused = change(&nodes, &remove(&label)).await;
    assert_eq!(refused, Err(ChangeError::NoQuorum { responsive: 1, voters: 2 }));
    let label = nodes[dead].options.label.clone();
    assert_eq!(change(&nodes, &remove(&label)).await, MADE);
    write(&nodes, "x").await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_voter_that_was_not_told_disturbs_nobody_when_it_returns() {
    let mut nodes = MemoryCluster::start(3, |_| {}).await.nodes;
    let out = (leader(&nodes).await + 1) % 3;
    let label = nodes[out].options.label.clone();
    nodes[out].stop().await;
    assert_eq!(change(&nodes, &remove(&label)).await, MADE);
    let mut removed = nodes.remove(out);
    let (at, term) = (leader(&nodes).await, nodes[0].status().term);
    removed.start().await;
    // This lasts much longer than the removed voter's election timeout.
    for value in 0..20 {
        write(&nodes, &value.to_string()).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!((leader(&nodes).await, nodes[0].status().term), (at, term));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_handed_to_the_voter_that_is_named() {
    let nodes = steady_three().await;
    write(&nodes, "x").await;
    let old = leader(&nodes).await;
    let expected = (old + 1) % 3;
    let label = nodes[expected].options.label.clone();
    let replica = nodes[old].replica();
    eventually("it has all that is committed", || {
        nodes[expected].status().applied_index >= nodes[old].status().commit_index
    })
    .await;
    replica.transfer_leadership_to(&label, TIMEOUT).await.unwrap();
    assert_eq!(leader(&nodes).await, expected);
    let refused = nodes[expected].replica().transfer_leadership_to("nobody", Duration::ZERO).await;
    assert_eq!(refused, Err(ChangeError::NoSuchVoter { label: "nobody".to_owned() }));
}

#[tokio::test(start_paused = true)]
async fn a_transfer_on_slow_disks_takes_one_term() {
    for (ms, is_only_successor) in [(400, false), (2_000, false), (700, true)] {
        let wired = MemoryCluster::start(3, |_| {}).await;
        let at = wired.leader().await;
        let (leader, to) = (wired.nodes[at].replica(), (at + 1) % 3);
        for node in (0..3).filter(|node| *node == to || !is_only_successor) {
            wired.disks[node].set_delay(Duration::from_millis(ms));
        }
        let term = wired.nodes[at].status().term;
        let label = &wired.nodes[to].options.label;
        let (handed, _) =
            tokio::join!(leader.transfer_leadership_to(label, Duration::from_millis(700)), async {
                // Unless this commits first, the transfer begins before the successor has fsynced it.
                is_only_successor || leader.propose("unsynced".into()).await.is_ok()
            });
        assert_eq!(handed, Ok(()), "{ms} ms");
        assert_eq!(
            (wired.leader().await, wired.nodes[to].status().term),
            (to, term + 1),
            "{ms} ms"
        );
    }
}

// One voter is added without a joint configuration, so the leader lists it before that is committed.
#[tokio::test(start_paused = true)]
async fn an_uncommitted_promotion_is_not_reported_as_done() {
    let mut wired = MemoryCluster::start(3, |_| {}).await;
    let (at, fresh) = (wired.leader().await, wired.waiting("n3").await);
    let (leader, add) = (&wired.nodes[at], add(&wired.nodes[fresh]));
    for (node, disk) in wired.nodes.iter().zip(&wired.disks) {
        disk.set_delay(Duration::from_millis(10));
        node.replica().pause_candidacy(node.status().role != Role::Leader);
    }
    let mut state = leader.replica().change_voters(add.clone()).unwrap();
    let is_committing = |state: &ChangeState| matches!(state, ChangeState::Underway(change_progress) if change_progress.phase == ChangePhase::Committing);
    state.wait_for(is_committing).await.unwrap();
    wired.set_all(at, LinkState::Held);
    state.wait_for(|state| matches!(state, ChangeState::Ended(_))).await.unwrap();
    assert_eq!(voters(leader).len(), 4);
    assert!(change_at(leader, &add).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_voter_whose_disk_hangs_can_be_replaced() {
    let mut wired = MemoryCluster::start(3, |_| {}).await;
    let at = wired.leader().await;
    let label = wired.nodes[(at + 1) % 3].options.label.clone();
    wired.disks[(at + 1) % 3].set_delay(Duration::from_hours(1));
    write(&wired.nodes, "hangs").await;
    tokio::time::sleep(Duration::from_secs(11)).await;
    let fresh = wired.waiting(&label).await;
    change_at(&wired.nodes[at], &replace(&label, &wired.nodes[fresh])).await.unwrap();
}

// Situation: a leader appends the joint configuration of a replacement, and is cut off before it learns that the
// others have it. The next leader finishes the configuration, but doesn't know that the dead voter should be
// removed. Claim: requesting the replacement again removes it, and a third request finds nothing left to do.
#[tokio::test(start_paused = true)]
async fn a_replacement_that_a_leader_left_is_finished_when_it_is_asked_for_again() {
    let mut wired = MemoryCluster::start(5, |_| {}).await;
    let at = wired.leader().await;
    let followers: Vec<usize> = (0..5).filter(|node| *node != at).collect();
    let dead = followers[3];
    let label = wired.nodes[dead].options.label.clone();
    let last = |wired: &MemoryCluster, node: usize| wired.nodes[node].status().last_log_index;
    converged(&wired.nodes, last(&wired, at)).await;
    wired.set_all(dead, LinkState::Refused);
    let fresh = wired.waiting(&label).await;
    let replace = replace(&label, &wired.nodes[fresh]);
    let mut change_there = wired.nodes[at].replica().change_voters(replace.clone()).unwrap();
    let is_committing = |state: &ChangeState| match state {
        ChangeState::Underway(progress) => progress.phase == ChangePhase::Committing,
        ChangeState::Ended(ended) => panic!("{ended:?}"),
    };
    change_there.wait_for(is_committing).await.unwrap();
    let alive = [followers[0], followers[1], followers[2], fresh];
    for other in alive {
        wired.set(other, at, LinkState::Held);
    }
    let newcomer = wired.nodes[fresh].peer();
    let has_it = |node: &usize| wired.nodes[*node].status().voters.contains(&newcomer);
    eventually("all have it", || alive.iter().all(has_it)).await;
    wired.set_all(at, LinkState::Refused);
    let learners = |node: usize| wired.nodes[node].status().learners;
    eventually("the change of the voters is finished", || {
        followers[..3].iter().all(|node| learners(*node).len() == 1)
    })
    .await;
    // The replaced directory is lost permanently.
    let old = wired.nodes[dead].peer();
    assert_eq!(learners(followers[0]), [old]);
    wired.set_all(at, LinkState::Up);
    wired.set_all(dead, LinkState::Refused);
    let staying: Vec<_> = (0..6).filter(|node| *node != dead).collect();
    let made = async {
        loop {
            let leads = |node: &&usize| wired.nodes[**node].status().role == Role::Leader;
            let Some(leader) = staying.iter().find(leads) else {
                // The pause between two checks.
                tokio::time::sleep(Duration::from_millis(10)).await;
                continue;
            };
            match change_at(&wired.nodes[*leader], &replace).await {
                Err(ChangeError::NotLeader { .. }) => {}
                ended => break (ended, change_at(&wired.nodes[*leader], &replace).await),
            }
        }
    };
    assert_eq!(timeout(TIMEOUT, made).await.expect("one leads"), (MADE, MADE_BEFORE));
    eventually("nobody replicates to the dead one any more", || {
        staying.iter().all(|node| learners(*node).is_empty())
    })
    .await;
}

// Situation: a voter that is being replaced comes back while the new node catches up. Claim: the voter stays, and
// the new node is removed.
#[tokio::test(start_paused = true)]
async fn a_voter_that_comes_back_while_it_is_being_replaced_stays() {
    let mut wired = MemoryCluster::start(3, |_| {}).await;
    let at = wired.leader().await;
    let away = (at + 1) % 3;
    let label = wired.nodes[away].options.label.clone();
    wired.set_all(away, LinkState::Cut);
    let fresh = wired.waiting(&label).await;
    let replace = replace(&label, &wired.nodes[fresh]);
    let mut state = wired.nodes[at].replica().change_voters(replace).unwrap();
    let catches_up = |state: &ChangeState| match state {
        ChangeState::Underway(progress) => progress.phase == ChangePhase::CatchingUp,
        ChangeState::Ended(ended) => panic!("{ended:?}"),
    };
    state.wait_for(catches_up).await.unwrap();
    wired.set_all(fresh, LinkState::Held);
    wired.set_all(away, LinkState::Up);
    let index = write(&wired.nodes[..3], "it is back").await.index;
    converged(&wired.nodes[..3], index).await;
    wired.set_all(fresh, LinkState::Up);
    let is_over = |state: &ChangeState| matches!(state, ChangeState::Ended(_));
    let ended = timeout(TIMEOUT, state.wait_for(is_over)).await.unwrap().unwrap().clone();
    assert_eq!(ended, ChangeState::Ended(Err(ChangeError::StillHeard { label })));
    all_have(&wired.nodes[..3], &["n0", "n1", "n2"]).await;
}

// Situation: no log reaches back to the beginning. Claim: a new node catches up through a snapshot, and becomes a
// voter with the complete state.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_newcomer_behind_every_log_becomes_a_voter_by_a_snapshot() {
    let mut nodes = three_with(|options| {
        options.timing = STEADY;
        options.kept_entries = 10;
    })
    .await;
    for number in 0..100 {
        write(&nodes, &format!("{number}")).await;
    }
    // A write needs only two of the voters, so the third may be far behind.
    converged(&nodes, 100).await;
    for node in &nodes {
        assert!(node.replica().snapshot().await.unwrap() >= 90);
    }
    let newcomer = waiting("n3").await;
    let added = add(&newcomer);
    nodes.push(newcomer);
    assert_eq!(change(&nodes[..3], &added).await, MADE);
    assert!(nodes[3].status().snapshot_index >= 90);
    let written = write(&nodes, "after").await;
    converged(&nodes, written.index).await;
    assert_eq!(nodes[3].register().writes, 101);
}

/// Copies a node's directory, like an operator who backs up the whole disk.
fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (path, to) = (entry.path(), to.join(entry.file_name()));
        if path.is_dir() {
            copy(&path, &to);
        } else {
            std::fs::copy(&path, &to).unwrap();
        }
    }
}

// Situation: a follower's disk is set back to an older copy, and there are no writes afterwards. Claims: the same
// leader sends the lost entries again, and the follower counts towards the quorum again and isn't replaced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_whose_disk_was_set_back_gets_again_what_it_forgot() {
    let mut nodes = three().await;
    let first = write(&nodes, "first").await;
    converged(&nodes, first.index).await;
    let at = leader(&nodes).await;
    let back = (at + 1) % 3;
    let older = tempfile::tempdir().unwrap();
    nodes[back].stop().await;
    copy(&nodes[back].options.data_dir, older.path());
    nodes[back].start().await;
    let mut forgotten = write(&nodes, "forgotten").await;
    for number in 0..20 {
        forgotten = write(&nodes, &number.to_string()).await;
    }
    converged(&nodes, forgotten.index).await;
    nodes[back].stop().await;
    std::fs::remove_dir_all(&nodes[back].options.data_dir).unwrap();
    copy(older.path(), &nodes[back].options.data_dir);
    nodes[back].start().await;
    converged(&nodes, forgotten.index).await;
    let label = nodes[back].options.label.clone();
    assert_eq!(change(&nodes, &replace(&label, &nodes[back])).await, MADE_BEFORE);
    let third = 3 - at - back;
    nodes[third].stop().await;
    let written = write(&nodes, "by the other two").await;
    converged(&nodes, written.index).await;
}

/// Returns the problem that a node reports about a voter, if any.
fn lag(at: &Node, label: &str) -> Option<LagReason> {
    let lagging = at.replica().lagging().borrow().clone();
    lagging.into_iter().find(|lag| lag.voter.label == label).map(|lag| lag.lag)
}

// Situation: a follower comes back at another address. Claims: every node reports that. A change that names the
// new address makes the follower follow again, and repeating the change finds nothing to do.
#[tokio::test(start_paused = true)]
async fn a_voter_at_another_address_is_reported_and_follows_once_it_is_added_there() {
    let mut wired = MemoryCluster::start(3, |_| {}).await;
    let moved = (wired.leader().await + 1) % 3;
    wired.move_away(moved).await;
    let nodes = wired.nodes;
    let label = nodes[moved].options.label.clone();
    eventually("the others look for it in vain, and it knows", || {
        nodes.iter().enumerate().all(|(at, node)| match lag(node, &label) {
            Some(LagReason::Moved { address }) => at == moved && address == node.options.advertise,
            Some(LagReason::Unreached { .. }) => at != moved,
            _ => false,
        })
    })
    .await;
    let add = add(&nodes[moved]);
    let there = [(moved + 1) % 3, (moved + 2) % 3];
    let made = loop {
        let leads = |at: &&usize| nodes[**at].status().role == Role::Leader;
        let Some(at) = there.iter().find(leads) else {
            // The pause between two checks.
            tokio::time::sleep(Duration::from_millis(10)).await;
            continue;
        };
        match change_at(&nodes[*at], &add).await {
            Err(ChangeError::NotLeader { .. }) => {}
            ended => break ended,
        }
    };
    assert_eq!(made, MADE);
    let written = write(&nodes, "x").await;
    converged(&nodes, written.index).await;
    all_have(&nodes, &["n0", "n1", "n2"]).await;
    assert_eq!(change(&nodes, &add).await, MADE_BEFORE);
    assert_eq!(change(&nodes, &replace(&label, &nodes[moved])).await, MADE_BEFORE);
    eventually("nobody has anything to say of it", || {
        nodes.iter().all(|node| lag(node, &label).is_none())
    })
    .await;
}

// Situation: the only voter is restarted at another address. Claim: the configuration gets the new address, so
// that a later voter can find the first one.
#[tokio::test(start_paused = true)]
async fn a_leader_at_another_address_has_the_configuration_say_so() {
    let mut wired = MemoryCluster::start(1, |_| {}).await;
    wired.move_away(0).await;
    let nodes = wired.nodes;
    let address = nodes[0].options.advertise.clone();
    eventually("the configuration has its address", || {
        nodes[0].status().voters.iter().all(|voter| voter.address == address)
    })
    .await;
}

// Situation: a voter is dead. Claim: handing leadership to it is refused at once, and writes continue.
#[tokio::test(start_paused = true)]
async fn leadership_is_not_handed_to_a_voter_that_does_not_answer() {
    let mut nodes = MemoryCluster::start(3, |_| {}).await.nodes;
    let at = leader(&nodes).await;
    let dead = (at + 1) % 3;
    nodes[dead].stop().await;
    let (term, label) = (nodes[at].status().term, nodes[dead].options.label.clone());
    let refused = nodes[at].replica().transfer_leadership_to(&label, TIMEOUT).await;
    assert!(matches!(refused, Err(ChangeError::Unreachable { .. })), "{refused:?}");
    write(&nodes, "x").await;
    assert_eq!((leader(&nodes).await, nodes[at].status().term), (at, term));
    eventually("the others say that it is away", || {
        let running = nodes.iter().filter(|node| node.is_running());
        running
            .into_iter()
            .all(|node| matches!(lag(node, &label), Some(LagReason::Unreached { .. })))
    })
    .await;
}

// Situation: one of two voters is dead. Claim: its removal is refused before it starts, because both voters would
// have to commit it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_removal_that_the_present_voters_cannot_commit_is_refused() {
    let mut nodes = vec![Node::new("first")];
    nodes[0].start().await;
    let second = waiting("second").await;
    assert_eq!(change(&nodes, &add(&second)).await, MADE);
    nodes.push(second);
    let at = leader(&nodes).await;
    nodes[1 - at].stop().await;
    let gone = remove(&nodes[1 - at].options.label);
    let refused = change_at(&nodes[at], &gone).await;
    let is_refused = matches!(
        refused,
        Err(ChangeError::NoQuorum { responsive: 1, voters: 2 } | ChangeError::NotLeader { .. })
    );
    assert!(is_refused, "{refused:?}");
    nodes[1 - at].start().await;
    write(&nodes, "x").await;
}

// Situation: one of three voters is far behind, but answers every heartbeat. Claim: the other follower can't be
// removed, because every write would then wait for the one that is behind.
#[tokio::test(start_paused = true)]
async fn the_only_follower_that_has_caught_up_is_not_removed() {
    let wired = MemoryCluster::start(3, |_| {}).await;
    let at = wired.leader().await;
    let (behind, good) = ((at + 1) % 3, (at + 2) % 3);
    wired.set_all(behind, LinkState::Slow);
    write(&wired.nodes, &"x".repeat(8 << 20)).await;
    let label = wired.nodes[good].options.label.clone();
    let refused = change_at(&wired.nodes[at], &remove(&label)).await;
    assert_eq!(refused, Err(ChangeError::NoQuorum { responsive: 1, voters: 2 }));
}
