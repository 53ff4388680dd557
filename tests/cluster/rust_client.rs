//! The Rust client at a follower, which forwards its calls to the leader.

use std::time::Duration;

use quorate_client::{Client, Options, fresh_request_id};
use state::WorkerId;
use test_support::wait_for_async;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    task::JoinHandle,
    time::timeout,
};
use wire::{
    AddRequest, ClaimRequest, CompleteRequest, GrantedWork, HeartbeatItem, HeartbeatRequest,
    HeartbeatStatus, Work,
};

use crate::support::{CALL_TIMEOUT, Cluster};

/// Much shorter than the wait of a claim.
const PROMPTLY: Duration = Duration::from_secs(10);

/// A cluster, and a client that knows only a follower.
struct Follower {
    cluster: Cluster,
    leader: usize,
    client: Client,
}

impl Follower {
    fn start() -> Self {
        let cluster = Cluster::steady();
        let leader = cluster.leader();
        let address = format!("http://{}", cluster.voters[(leader + 1) % 3].http);
        let client = Client::new(Options {
            addresses: vec![address.parse().expect("a URL")],
            timeout: CALL_TIMEOUT,
            patience: Options::DEFAULT_PATIENCE,
            access_token: None,
        });
        Self { cluster, leader, client }
    }

    async fn until_claims_wait(&self, count: usize) {
        let line = format!("\nqueue_claims_parked {count}\n");
        wait_for_async(&line, PROMPTLY, || async {
            let mut leader = TcpStream::connect(&self.cluster.voters[self.leader].http)
                .await
                .expect("it listens");
            leader.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await.expect("it reads");
            let mut metrics = String::new();
            leader.read_to_string(&mut metrics).await.expect("it responds");
            metrics.contains(&line)
        })
        .await;
    }

    /// Starts a claim, and returns when it waits at the leader.
    async fn waiting(&self, request: ClaimRequest) -> JoinHandle<Option<GrantedWork>> {
        let request = ClaimRequest { wait_ms: Some(60_000), ..request };
        let client = self.client.clone();
        let waiting = tokio::spawn(async move { claim(&client, request).await });
        self.until_claims_wait(1).await;
        waiting
    }
}

fn request(worker: &str) -> ClaimRequest {
    let request_id = Some(fresh_request_id());
    ClaimRequest { request_id, ..ClaimRequest::new(WorkerId::parse(worker).expect("a valid name")) }
}

async fn claim(client: &Client, request: ClaimRequest) -> Option<GrantedWork> {
    let work = client.claim(request).await.expect("the claim succeeds").value.work?;
    let Work::Granted(work) = work else { panic!("the job was lost: {work:?}") };
    Some(*work)
}

#[tokio::test]
#[ignore = "slow"]
async fn a_waiting_claim_gets_a_job_that_is_extended_and_completed() {
    let follower = Follower::start();
    let (client, waiting) = (&follower.client, follower.waiting(request("w")).await);
    client.add(AddRequest::default()).await.unwrap();
    let GrantedWork { work_id, token, .. } =
        timeout(PROMPTLY, waiting).await.unwrap().unwrap().unwrap();
    let items =
        vec![HeartbeatItem { work_id: work_id.clone(), token, lease_ms: None, progress: None }];
    let beats = HeartbeatRequest { node_id: None, items, wait_ms: None };
    assert_eq!(
        client.heartbeat(&beats).await.unwrap().value.items[0].status,
        HeartbeatStatus::Extended
    );
    client.complete(&CompleteRequest::new(work_id, token)).await.unwrap();
    assert_eq!(
        client.heartbeat(&beats).await.unwrap().value.items[0].status,
        HeartbeatStatus::Lost
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn an_abandoned_claim_takes_no_job() {
    let follower = Follower::start();
    follower.waiting(request("gone")).await.abort();
    follower.until_claims_wait(0).await;
    follower.client.add(AddRequest::default()).await.unwrap();
    assert_eq!(claim(&follower.client, request("w")).await.unwrap().attempt, 1);
}

// The client polls again after a response without work, so the first call returns only when there is a job.
#[tokio::test]
#[ignore = "slow"]
async fn a_repeated_claim_does_not_leave_the_first_call_hanging() {
    let follower = Follower::start();
    let (client, repeated) = (&follower.client, request("w"));
    let first = follower.waiting(repeated.clone()).await;
    assert!(claim(client, repeated.clone()).await.is_none());
    for _ in 0..2 {
        client.add(AddRequest::default()).await.unwrap();
    }
    let first = timeout(PROMPTLY, first).await.expect("the first call returns").unwrap().unwrap();
    assert_eq!(claim(client, repeated).await.unwrap().token, first.token);
    let other = claim(client, request("other")).await.unwrap();
    assert_ne!(other.work_id, first.work_id);
    assert_eq!((first.attempt, other.attempt), (1, 1));
}
