//! Heartbeats that wait for news, and the jobs of a worker whose connection ends.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::{
    io::AsyncWriteExt as _,
    net::TcpStream,
    time::{sleep, timeout},
};

use crate::support::{Setup, TIMEOUT, TestNode, cluster, pause, read_reply, with_stall};

/// Longer than [`TIMEOUT`], so no answer that a test gets is due to the end of a wait.
const WAIT_MS: u64 = 60_000;

/// Sends a waiting heartbeat of `w1` for these jobs.
async fn attend(site: &TestNode, held: &[&Value]) -> TcpStream {
    attend_as(site, "w1", held).await
}

async fn attend_as(site: &TestNode, worker: &str, held: &[&Value]) -> TcpStream {
    let items: Vec<_> = held
        .iter()
        .map(|work| json!({"work_id": work["work_id"], "token": work["token"]}))
        .collect();
    let body = json!({"node_id": worker, "items": items, "wait_ms": WAIT_MS}).to_string();
    let request = "POST /work/heartbeat HTTP/1.1\r\nHost: localhost\r\nContent-Length:";
    let mut stream = site.connect().await;
    stream.write_all(format!("{request} {}\r\n\r\n{body}", body.len()).as_bytes()).await.unwrap();
    stream
}

/// Waits until the server has received this heartbeat and extended its leases.
async fn until_it_waits(site: &TestNode, stream: &mut TcpStream, work: &Value) {
    site.job_when(work["work_id"].as_str().unwrap(), "state", json!("running")).await;
    let early = timeout(Duration::from_millis(50), read_reply(stream)).await;
    assert!(early.is_err(), "it waits: {early:?}");
}

async fn news(stream: &mut TcpStream) -> Value {
    let reply = read_reply(stream).await.unwrap();
    assert_eq!(reply.status, 200, "{reply:?}");
    reply.json()
}

/// Adds a job and claims it for `w1`.
async fn claimed(site: &TestNode, work_id: &str) -> Value {
    site.add(
        json!({"work_id": work_id, "lease_ms": 3_600_000, "backoff": {"initial_ms": 3_600_000}}),
    )
    .await;
    site.claim_soon().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_heartbeat_tells_of_a_cancelled_job_at_once_at_any_node() {
    let sites = cluster(Setup::three()).await;
    for (number, site) in sites.iter().enumerate() {
        let [first, later] = [format!("a{number}"), format!("b{number}")];
        let held = claimed(site, &first).await;
        let mut waiting = attend(site, &[&held]).await;
        until_it_waits(site, &mut waiting, &held).await;
        let after = claimed(site, &later).await;
        site.call("/work/cancel", json!({"work_id": later})).await;
        let reported = news(&mut waiting).await;
        let lost =
            json!([{"work_id": later, "token": after["token"], "status": "cancel_requested"}]);
        assert_eq!(
            (&reported["lost"], &reported["items"][0]["status"]),
            (&lost, &json!("extended")),
            "{reported}"
        );
        assert!(reported["rev"].as_u64() > after["token"].as_u64(), "{reported}");
        site.settle("complete", &held, json!({})).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_that_the_worker_ends_itself_are_no_news_and_lost_ones_are_answered_at_once() {
    let site = TestNode::start().await;
    let [kept, ended] = [claimed(&site, "kept").await, claimed(&site, "ended").await];
    let mut waiting = attend(&site, &[&kept, &ended]).await;
    until_it_waits(&site, &mut waiting, &ended).await;
    site.settle("complete", &ended, json!({})).await;
    until_it_waits(&site, &mut waiting, &kept).await;
    let at_once = news(&mut attend(&site, &[&kept, &ended]).await).await;
    assert_eq!(at_once["items"][1]["status"], "lost", "{at_once}");
    assert_eq!(at_once["lost"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_heartbeat_tells_once_that_the_worker_is_to_drain() {
    let site = TestNode::start().await;
    let held = claimed(&site, "a").await;
    let mut waiting = attend(&site, &[&held]).await;
    until_it_waits(&site, &mut waiting, &held).await;
    site.done("/workers/w1/drain", "{}").await;
    assert_eq!(news(&mut waiting).await["drain"], true);
    let mut again = attend(&site, &[&held]).await;
    until_it_waits(&site, &mut again, &held).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_heartbeat_waits_as_long_as_it_says_and_names_its_worker() {
    let mut site = TestNode::start().await;
    let begun = Instant::now();
    let body = json!({"node_id": "w1", "items": [], "wait_ms": 200});
    let response = site.call("/work/heartbeat", body).await;
    assert_eq!((&response["lost"], &response["drain"]), (&json!([]), &json!(false)));
    assert!(begun.elapsed() >= Duration::from_millis(200));
    let plain = site.call("/work/heartbeat", json!({"node_id": "w1", "items": []})).await;
    assert_eq!(plain.get("lost"), None, "{plain}");
    site.refuses("/work/heartbeat", json!({"items": [], "wait_ms": 1}), "node_id").await;
    let too_long = json!({"node_id": "w1", "items": [], "wait_ms": 60_001});
    site.refuses("/work/heartbeat", too_long, "wait_ms").await;
    let held = claimed(&site, "a").await;
    let mut waiting = attend(&site, &[&held]).await;
    until_it_waits(&site, &mut waiting, &held).await;
    site.begin_to_stop();
    assert_eq!(news(&mut waiting).await["items"][0]["status"], "extended", "the server stops");
}

// Situation: a worker's process dies while its lease would last for an hour. Claim: other workers get its jobs within
// a second or two. The attempt counts and has the reason, and there is no backoff.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_workers_jobs_are_handed_on_soon_after_its_connection_ended() {
    let sites = cluster(Setup::three()).await;
    for (number, site) in sites.iter().enumerate() {
        let work_id = format!("a{number}");
        let held = claimed(site, &work_id).await;
        let mut waiting = attend(site, &[&held]).await;
        until_it_waits(site, &mut waiting, &held).await;
        drop(waiting);
        let next = site.call("/work/claim", json!({"node_id": "w2", "wait_ms": WAIT_MS})).await;
        let next = &next["work"];
        assert_eq!((&next["work_id"], &next["attempt"]), (&json!(work_id), &json!(2)), "{next}");
        let job = site.job(&work_id).await;
        let error = job["attempts"][0]["error"].as_str().unwrap();
        assert!(error.contains("connection of its worker ended"), "{job}");
        site.settle("complete", next, json!({})).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_silent_workers_job_moves_only_when_every_server_is_calm() {
    let sites = cluster(Setup::three()).await;
    let held = claimed(&sites[0], "a").await;
    let mut waiting = attend(&sites[0], &[&held]).await;
    until_it_waits(&sites[0], &mut waiting, &held).await;
    let busy_at = Instant::now();
    sites[1].handle.record_busy();
    drop(waiting);
    let next = sites[0].call("/work/claim", json!({"node_id": "w2", "wait_ms": WAIT_MS})).await;
    assert_eq!(next["work"]["attempt"], 2, "{next}");
    assert!(busy_at.elapsed() >= Duration::from_secs(3));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn deaths_that_are_far_apart_in_a_long_burst_are_no_storm() {
    let site = TestNode::start().await;
    for (worker, busy_seconds) in [("w1", 0), ("w2", 6), ("w3", 0)] {
        site.add(json!({"work_id": worker, "lease_ms": 3_600_000})).await;
        let held = site.call("/work/claim", json!({"node_id": worker})).await["work"].take();
        let mut waiting = attend_as(&site, worker, &[&held]).await;
        until_it_waits(&site, &mut waiting, &held).await;
        site.handle.record_busy();
        drop(waiting);
        for _ in 0..busy_seconds {
            sleep(Duration::from_secs(1)).await;
            site.handle.record_busy();
        }
    }
    for job in ["w1", "w2", "w3"] {
        site.job_when(job, "state", json!("pending")).await;
    }
}

// Situation: the connection of a waiting heartbeat ends, and the worker calls another node. Claim: it keeps its job,
// even if that call only ends another job.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_worker_that_is_heard_at_any_node_keeps_its_jobs() {
    /// A worker that stays silent for that long is rightly missed.
    const SILENCE: Duration = Duration::from_millis(450);
    for _ in 0..5 {
        let sites = cluster(Setup::three()).await;
        let [held, other] = [claimed(&sites[0], "held").await, claimed(&sites[0], "other").await];
        let mut waiting = attend(&sites[0], &[&held]).await;
        until_it_waits(&sites[0], &mut waiting, &held).await;
        // A node answers the worker's waiting calls when it begins to listen for the worker.
        let mut elsewhere = attend(&sites[1], &[&other]).await;
        until_it_waits(&sites[1], &mut elsewhere, &other).await;
        let complete = json!({"work_id": "other", "token": other["token"]}).to_string();
        let ended_at = Instant::now();
        drop(waiting);
        let (completed, has_stalled) = with_stall(async {
            news(&mut elsewhere).await;
            sites[1].post("/work/complete", &complete).await
        })
        .await;
        let silent = ended_at.elapsed();
        let mut waiting = attend(&sites[2], &[&held]).await;
        drop(read_reply_within(&mut waiting, Duration::from_secs(2)).await);
        let job = sites[0].job("held").await;
        if completed.status == 200 && job["attempt"] == 1 && job["state"] == "running" {
            return;
        }
        assert!(
            has_stalled && silent >= SILENCE,
            "it called after {silent:?}: {completed:?} {job}"
        );
        for site in &sites {
            site.handle.stop().await;
        }
    }
    panic!("the worker never called in time, or never kept its job");
}

async fn read_reply_within(stream: &mut TcpStream, wait: Duration) -> Option<Value> {
    timeout(wait, read_reply(stream)).await.ok()?.map(|reply| reply.json())
}

// Situation: ten of twelve workers disappear at once, and later one more. Claim: the jobs of the ten stay until their
// leases expire, and the job of the single worker moves at once.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn workers_that_go_together_keep_their_leases() {
    const APART: Duration = Duration::from_secs(6);
    let site = TestNode::start().await;
    let mut connections = Vec::new();
    for number in 0..12 {
        let worker = format!("s{number}");
        site.add(json!({"work_id": worker, "queue": worker, "lease_ms": 3_600_000})).await;
        let claim = json!({"node_id": worker, "queues": [worker]});
        let work = site.call("/work/claim", claim).await["work"].clone();
        let mut stream = attend_as(&site, &worker, &[&work]).await;
        until_it_waits(&site, &mut stream, &work).await;
        connections.push(stream);
    }
    connections.truncate(2);
    sleep(APART).await;
    connections.truncate(1);
    let claim = json!({"node_id": "next", "queues": ["s1"], "wait_ms": WAIT_MS});
    let next = site.call("/work/claim", claim).await;
    assert_eq!(next["work"]["attempt"], 2, "{next}");
    for number in 2..12 {
        let job = site.job(&format!("s{number}")).await;
        assert_eq!((&job["state"], &job["attempt"]), (&json!("running"), &json!(1)), "{job}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_that_one_job_crashes_in_turn_are_no_storm() {
    let site = TestNode::start().await;
    let backoff = json!({"initial_ms": 1});
    site.add(json!({"work_id": "a", "lease_ms": 3_600_000, "max_attempts": 4, "backoff": backoff}))
        .await;
    for worker in ["w1", "w2", "w3", "w4"] {
        let _idle = attend_as(&site, worker, &[]).await;
        site.call("/work/claim", json!({"node_id": worker, "wait_ms": WAIT_MS})).await;
    }
    site.job_when("a", "state", json!("failed")).await;
}

// Situation: a worker waits. Claim: the kernel checks its machine. It doesn't do that for clients that only read.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn the_machine_of_a_waiting_worker_is_probed() {
    let site = TestNode::start().await;
    let held = claimed(&site, "a").await;
    let reader = site.connect().await;
    let mut waiting = attend(&site, &[&held]).await;
    until_it_waits(&site, &mut waiting, &held).await;
    let probed = |client: &TcpStream| {
        let hex = |address: std::net::SocketAddr| format!(":{:04X}", address.port());
        let (server, client) = (hex(site.address), hex(client.local_addr().unwrap()));
        let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
        let mut sockets = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let socket = sockets
            .find(|socket| socket[1].ends_with(&server) && socket[2].ends_with(&client))
            .unwrap();
        // proc(5): the socket's active timer; 2 means keepalive.
        socket[5].starts_with("02:")
    };
    crate::support::eventually("it is probed", async || probed(&waiting)).await;
    assert!(!probed(&reader));
}

// Situation: a follower cuts a worker's waiting heartbeat and claim, because their token is revoked. Then another worker dies.
// Claim: when that death has been noticed, the first worker still has its job.
#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_is_cut_for_its_token_is_no_death() {
    let sites = cluster(Setup::three()).await;
    let site = sites.iter().find(|site| !site.handle.contact().is_leader).unwrap();
    let token = site.call("/tokens", json!({"name": "old", "scopes": ["work"]})).await;
    let token = format!("Bearer {}", token["secret"].as_str().unwrap());
    let held = claimed(site, "kept").await;
    site.add(json!({"work_id": "lost", "lease_ms": 3_600_000})).await;
    let of_other = site.call("/work/claim", json!({"node_id": "w2"})).await["work"].clone();
    let mut dying = attend_as(site, "w2", &[&of_other]).await;
    until_it_waits(site, &mut dying, &of_other).await;

    let items = json!([{"work_id": "kept", "token": held["token"]}]);
    let wait = async |path, body: Value| {
        site.try_send("POST", path, &[("Authorization", &token)], body.to_string().as_bytes()).await
    };
    let revoke = async {
        site.job_when("kept", "state", json!("running")).await;
        while !site.handle.pollers_here().iter().any(|poller| poller.is_waiting) {
            pause().await;
        }
        assert_eq!(site.send("DELETE", "/tokens/old", &[], b"").await.status, 200);
    };
    let beat =
        wait("/work/heartbeat", json!({"node_id": "w1", "items": items, "wait_ms": WAIT_MS}));
    let claim = wait("/work/claim", json!({"node_id": "w1", "wait_ms": WAIT_MS}));
    let all = Box::pin(async { tokio::join!(beat, claim, revoke) });
    let (beat, claim, ()) = timeout(TIMEOUT, all).await.expect("both are cut");
    assert!(beat.is_none() && claim.is_none(), "{beat:?} {claim:?}");
    drop(dying);
    let next = site.call("/work/claim", json!({"node_id": "w3", "wait_ms": WAIT_MS})).await;
    assert_eq!(next["work"]["work_id"], "lost", "{next}");
    let kept = site.job("kept").await;
    assert_eq!((&kept["state"], &kept["token"]), (&json!("running"), &held["token"]), "{kept}");
}
