//! Tests gossip between members on sockets of this machine: which news each member receives about the others.

use std::{
    collections::BTreeMap,
    future::Future,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
    time::Duration,
};

use membership::{Keyring, TimingProfile};
use test_support::wait_for_async;
use tokio::{sync::broadcast, time::timeout};

use super::{
    Gossip, Member, MemberEnvironment, MemberMetadata, MemberOptions, MemberRole, MemberState,
    WorkerSessionEvent,
};
use crate::node::{
    common::RaftRuntimeChoice,
    members::delegate::{GossipDelegate, WorkerDelegate},
};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A node that records the news it receives.
#[derive(Debug)]
struct RecordingDelegate {
    metadata: Mutex<MemberMetadata>,
    suspects: Mutex<Vec<String>>,
    nodes: Mutex<Vec<Vec<String>>>,
    addresses: Vec<String>,
    /// The kinds of members that the node knows, by name.
    known: BTreeMap<&'static str, MemberRole>,
}

impl RecordingDelegate {
    fn new(kind: MemberRole, raft_address: &str) -> Arc<Self> {
        let metadata =
            MemberMetadata { kind, raft_address: raft_address.to_owned(), ..node_metadata() };
        Arc::new(Self {
            metadata: Mutex::new(metadata),
            suspects: Mutex::default(),
            nodes: Mutex::default(),
            addresses: vec![],
            known: BTreeMap::new(),
        })
    }
}

impl GossipDelegate for RecordingDelegate {
    fn metadata(&self) -> MemberMetadata {
        self.metadata.lock().unwrap().clone()
    }

    fn kind_of(&self, name: &str, _said: Option<&MemberMetadata>) -> Option<MemberRole> {
        self.known.get(name).copied()
    }

    fn addresses(&self) -> Vec<String> {
        self.addresses.clone()
    }

    fn on_suspect(&self, name: &str) {
        self.suspects.lock().unwrap().push(name.to_owned());
    }

    fn on_nodes(&self, addresses: Vec<String>) {
        self.nodes.lock().unwrap().push(addresses);
    }
}

fn node_metadata() -> MemberMetadata {
    MemberMetadata {
        http_address: "127.0.0.1:1".to_owned(),
        ..MemberMetadata::for_worker(0, [].into())
    }
}

fn worker(session: u64) -> Arc<WorkerDelegate> {
    Arc::new(WorkerDelegate {
        metadata: MemberMetadata::for_worker(session, [].into()),
        session: tokio::sync::watch::channel(session).1,
    })
}

/// A member that joins `others`.
async fn member(name: &str, delegate: Arc<dyn GossipDelegate>, others: &[&Gossip]) -> Gossip {
    sealed_member(name, delegate, others, None).await
}

/// A member that joins `others` and encrypts its datagrams with `keyring`.
async fn sealed_member(
    name: &str,
    delegate: Arc<dyn GossipDelegate>,
    others: &[&Gossip],
    keyring: Option<Keyring>,
) -> Gossip {
    let address = |gossip: &&Gossip| {
        let me = gossip.members().into_iter().find(|member| member.is_self);
        me.expect("it has begun").address.to_string()
    };
    let options = MemberOptions {
        name: name.to_owned(),
        cluster: "test".to_owned(),
        listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
        advertise: "127.0.0.1:0".to_owned(),
        profile: TimingProfile::Lan,
        keyring,
        seeds: others.iter().map(address).collect(),
    };
    let seed = name.bytes().map(u64::from).sum();
    let runtime = RaftRuntimeChoice::Current;
    let environment = MemberEnvironment { seed, runtime, ..MemberEnvironment::system() };
    Gossip::open(options, delegate, environment).await.unwrap()
}

async fn eventually<F: Future<Output = bool>>(what: &str, condition: impl Fn() -> F) {
    wait_for_async(what, TIMEOUT, condition).await;
}

fn find(gossip: &Gossip, name: &str) -> Option<Member> {
    gossip.members().into_iter().find(|member| member.name == name)
}

async fn knows(gossip: &Gossip, name: &str, kind: MemberRole, state: MemberState) {
    eventually(&format!("{name} is a {kind} and {state:?}"), async || {
        find(gossip, name).is_some_and(|member| {
            member.state == state && member.metadata.is_some_and(|metadata| metadata.kind == kind)
        })
    })
    .await;
}

/// Waits for the next event that reports a worker as down.
async fn down(events: &mut broadcast::Receiver<WorkerSessionEvent>) -> (String, u64) {
    loop {
        let event = timeout(TIMEOUT, events.recv()).await.expect("an event in time").unwrap();
        if let WorkerSessionEvent::Down { name, session } = event {
            return (name, session);
        }
    }
}

#[tokio::test]
async fn a_worker_is_listed_and_its_end_is_told() {
    let node = member("n1", RecordingDelegate::new(MemberRole::Voter, "n1:1"), &[]).await;
    let mut events = node.worker_events();
    let killed = member("w1", worker(71), &[&node]).await;
    let leaving = member("w2", worker(72), &[&node]).await;
    for name in ["w1", "w2"] {
        knows(&node, name, MemberRole::Worker, MemberState::Alive).await;
    }
    let workers: Vec<_> =
        node.workers().into_iter().map(|worker| (worker.name, worker.session)).collect();
    assert_eq!(workers, [("w1".to_owned(), 71), ("w2".to_owned(), 72)], "and no node");
    killed.stop().await;
    assert_eq!(down(&mut events).await, ("w1".to_owned(), 71));
    leaving.leave().await;
    assert_eq!(down(&mut events).await, ("w2".to_owned(), 72));
    assert!(node.workers().iter().all(|worker| worker.state == MemberState::Down));
}

#[tokio::test]
async fn a_workers_new_session_replaces_the_old_one() {
    let node = member("n1", RecordingDelegate::new(MemberRole::Voter, "n1:1"), &[]).await;
    let first = member("w", worker(1), &[&node]).await;
    knows(&node, "w", MemberRole::Worker, MemberState::Alive).await;
    first.stop().await;
    let _second = member("w", worker(2), &[&node]).await;
    eventually("the later session is shown", async || {
        let workers = node.workers();
        workers.len() == 1 && (workers[0].session, workers[0].state) == (2, MemberState::Alive)
    })
    .await;
}

#[tokio::test]
async fn a_failed_probe_is_told_before_the_member_is_down() {
    let noting = RecordingDelegate::new(MemberRole::Voter, "n1:1");
    let node = member("n1", noting.clone(), &[]).await;
    let mut changes = node.changes();
    let killed = member("n2", RecordingDelegate::new(MemberRole::Voter, "n2:1"), &[&node]).await;
    knows(&node, "n2", MemberRole::Voter, MemberState::Alive).await;
    killed.stop().await;
    // There is no other member that could report n2, so the node's own probe must have failed.
    knows(&node, "n2", MemberRole::Voter, MemberState::Down).await;
    eventually("it was told", async || {
        noting.suspects.lock().unwrap().last().is_some_and(|name| name == "n2")
    })
    .await;
    let mut states = Vec::new();
    while let Ok(changed) = changes.try_recv() {
        states.extend((changed.name == "n2").then_some(changed.state));
    }
    let end = [MemberState::Suspect, MemberState::Down];
    assert!(states.first() == Some(&MemberState::Alive) && states.ends_with(&end), "{states:?}");
}

#[tokio::test]
async fn only_a_fresh_node_is_told_where_nodes_are() {
    let (fresh, voter) = (
        RecordingDelegate::new(MemberRole::Fresh, "n1:1"),
        RecordingDelegate::new(MemberRole::Voter, "n2:1"),
    );
    let one = member("n1", fresh.clone(), &[]).await;
    let other = member("n2", voter.clone(), &[&one]).await;
    let _worker = member("w", worker(1), &[&other]).await;
    knows(&one, "w", MemberRole::Worker, MemberState::Alive).await;
    eventually("it is told of the other node alone", async || {
        fresh.nodes.lock().unwrap().last() == Some(&vec!["n2:1".to_owned()])
    })
    .await;
    assert!(voter.nodes.lock().unwrap().is_empty());
    other.leave().await;
    eventually("it is told that nobody is there", async || {
        fresh.nodes.lock().unwrap().last() == Some(&vec![])
    })
    .await;
}

#[tokio::test]
async fn metadata_is_published_again_when_it_changes() {
    let noting = RecordingDelegate::new(MemberRole::Fresh, "n1:1");
    let one = member("n1", noting.clone(), &[]).await;
    let other = member("n2", RecordingDelegate::new(MemberRole::Voter, "n2:1"), &[&one]).await;
    knows(&other, "n1", MemberRole::Fresh, MemberState::Alive).await;
    noting.metadata.lock().unwrap().kind = MemberRole::Learner;
    knows(&other, "n1", MemberRole::Learner, MemberState::Alive).await;
    assert_eq!(other.metrics().alive_peers(), 2);
}

#[tokio::test]
async fn members_are_found_where_the_subject_knows_nodes_to_be() {
    let one = member("n1", RecordingDelegate::new(MemberRole::Voter, "n1:1"), &[]).await;
    let address = find(&one, "n1").unwrap().address.to_string();
    let delegate = RecordingDelegate {
        metadata: Mutex::new(MemberMetadata { kind: MemberRole::Voter, ..node_metadata() }),
        suspects: Mutex::default(),
        nodes: Mutex::default(),
        addresses: vec![address],
        known: BTreeMap::new(),
    };
    let _other = member("n2", Arc::new(delegate), &[]).await;
    knows(&one, "n2", MemberRole::Voter, MemberState::Alive).await;
}

#[tokio::test]
async fn only_members_with_the_key_are_heard() {
    let keyring = |byte| Keyring::parse(&Keyring::generate([byte; 32])).unwrap();
    let voter = |address| RecordingDelegate::new(MemberRole::Voter, address);
    let one = sealed_member("n1", voter("n1:1"), &[], Some(keyring(1))).await;
    let other = sealed_member("n2", voter("n2:1"), &[&one], Some(keyring(1))).await;
    knows(&one, "n2", MemberRole::Voter, MemberState::Alive).await;
    let wrong = sealed_member("n3", voter("n3:1"), &[&one], Some(keyring(2))).await;
    let open = member("n4", voter("n4:1"), &[&one]).await;
    let dropped = |gossip: &Gossip, fates: [&str; 2]| {
        let datagrams = gossip.metrics().datagrams().into_iter();
        datagrams.filter(|(fate, count)| fates.contains(fate) && *count > 0).count()
    };
    eventually("both were dropped and counted", async || {
        dropped(&one, ["unopened", "malformed"]) > 0
            && wrong.metrics().datagrams()[0].1 > 0
            && open.metrics().datagrams()[0].1 > 0
    })
    .await;
    for (gossip, count) in [(&one, 2), (&other, 2), (&wrong, 1), (&open, 1)] {
        assert_eq!(gossip.members().len(), count, "{:?}", gossip.members());
    }
}

#[tokio::test]
async fn a_node_starts_although_its_name_leads_nowhere() {
    let options = MemberOptions {
        name: "n1".to_owned(),
        cluster: "test".to_owned(),
        listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
        advertise: "nowhere.invalid:1".to_owned(),
        profile: TimingProfile::Lan,
        keyring: None,
        seeds: vec![],
    };
    let environment = MemberEnvironment::system();
    let opened = Gossip::open(options, worker(1), environment).await.unwrap();
    assert_eq!(opened.members(), []);
    opened.leave().await;
    opened.stop().await;
}

// Situation: the node knows that n2 is a voter, but n2's metadata still says that it is a learner. It knows n3 only
// from its metadata. Claim: the node's own knowledge of n2 comes before the metadata, also in the event that n2 is down.
#[tokio::test]
async fn the_nodes_own_knowledge_of_a_member_comes_first() {
    let mut knowing = RecordingDelegate::new(MemberRole::Voter, "n1:1");
    Arc::get_mut(&mut knowing).unwrap().known = [("n2", MemberRole::Voter)].into();
    let node = member("n1", knowing, &[]).await;
    let mut changes = node.changes();
    let stale = member("n2", RecordingDelegate::new(MemberRole::Learner, "n2:1"), &[&node]).await;
    let learner = member("n3", RecordingDelegate::new(MemberRole::Learner, "n3:1"), &[&node]).await;
    for name in ["n2", "n3"] {
        knows(&node, name, MemberRole::Learner, MemberState::Alive).await;
    }
    let kind = |name| find(&node, name).and_then(|member| member.kind);
    assert_eq!((kind("n2"), kind("n3")), (Some(MemberRole::Voter), Some(MemberRole::Learner)));
    let metrics = node.metrics();
    assert_eq!(metrics.count(|_, kind| kind == Some(MemberRole::Learner)), 1);
    stale.leave().await;
    let down = async {
        loop {
            let member = changes.recv().await.unwrap();
            if member.name == "n2" && member.state == MemberState::Down {
                return member;
            }
        }
    };
    assert_eq!(timeout(TIMEOUT, down).await.unwrap().kind, Some(MemberRole::Voter));
    learner.stop().await;
}
