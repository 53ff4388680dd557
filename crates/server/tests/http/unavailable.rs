//! The errors of a node that can't process a request: certainly not applied, or unknown if the request was already
//! proposed.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate::node;
use raft::{BootstrapMode, Role, disk::HangingDisk};
use serde_json::{Value, json};
use tokio::{io::AsyncWriteExt as _, net::TcpStream, time::timeout};

use crate::{
    disks::{CROWDED, FakeDiskSpace, FakeMemory, RESERVE, ROOMY},
    support::{Reply, Setup, TIMEOUT, TestNode, cluster, eventually, read_reply},
};

/// Checks that the error says that nothing happened and when to retry.
fn assert_refused(reply: &Reply, status: u16, code: &str) -> Value {
    let details = reply.failed(status, code);
    let json = reply.json();
    assert_eq!((&json["retryable"], &json["applied"]), (&json!(true), &json!("no")), "{json}");
    let retry_after_ms = details["retry_after_ms"].as_u64().expect("it says when to try again");
    let seconds: u64 = reply.headers["retry-after"].parse().unwrap();
    assert_eq!(seconds, retry_after_ms.div_ceil(1000));
    details
}

async fn add_held(site: &TestNode, work_id: &str, hold_ms: &str) -> Reply {
    let body = format!(r#"{{"work_id":"{work_id}"}}"#);
    site.send("POST", "/work/add", &[("X-Queue-Hold-Ms", hold_ms)], body.as_bytes()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_in_no_cluster_is_not_ready() {
    // No node listens on port 1, so the other voters are never found.
    let seeds = vec!["127.0.0.1:1".to_owned()];
    let bootstrap = BootstrapMode::Expect { voters: 3, seeds, only: None };
    let site = Setup { bootstrap, ..Setup::default() }.start().await;
    let checks = assert_refused(&site.get("/ready").await, 503, "not_ready")["checks"].clone();
    assert_eq!((&checks[0]["name"], &checks[0]["ok"]), (&json!("bootstrapped"), &json!(false)));
    assert_refused(&add_held(&site, "j", "0").await, 503, "not_ready");
    let read = site.send("GET", "/work/get/j", &[("X-Queue-Hold-Ms", "0")], b"").await;
    assert_refused(&read, 503, "not_ready");
    assert_eq!(site.get("/health").await.status, 200);
}

/// A long poll that is still waiting.
// A client behind a load balancer would otherwise send every retry to the same server.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_cannot_serve_closes_the_connection() {
    let bootstrap = BootstrapMode::Join { seeds: vec![] };
    let site = Setup { bootstrap, ..Setup::default() }.start().await;
    let mut kept = site.connect().await;
    let request = "GET /work/get/j HTTP/1.1\r\nHost: localhost\r\nX-Queue-Hold-Ms: 0\r\n\r\n";
    kept.write_all(request.as_bytes()).await.unwrap();
    assert_eq!(read_reply(&mut kept).await.unwrap().headers["connection"], "close");

    let stream = TokioIo::new(site.connect().await);
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    let connection = tokio::spawn(connection);
    let request = hyper::Request::get("http://localhost/work/get/j").header("X-Queue-Hold-Ms", 0);
    let response = sender.send_request(request.body(String::new()).unwrap()).await.unwrap();
    assert_eq!(response.status(), 503);
    drop(response);
    // Sooner than an idle connection is closed.
    _ = timeout(TIMEOUT, connection).await.expect("the server closes it");
}

async fn poll(site: &TestNode) -> TcpStream {
    let body = r#"{"node_id":"w","wait_ms":60000}"#;
    let bytes = body.len();
    let head =
        format!("POST /work/claim HTTP/1.1\r\nHost: localhost\r\nContent-Length: {bytes}\r\n\r\n");
    let mut stream = site.connect().await;
    stream.write_all(format!("{head}{body}").as_bytes()).await.unwrap();
    stream
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_too_many_is_told_so_and_the_waiting_one_stays() {
    let limits = node::Limits { claims: 1, ..node::Limits::default() };
    let site = Setup { node: limits, ..Setup::default() }.start().await;
    site.until_ready().await;
    let (one, other) = (poll(&site).await, poll(&site).await);
    // Either call may be the one that waits. The other one fails at once.
    let answered = async {
        tokio::select! {
            _ = one.readable() => true,
            _ = other.readable() => false,
        }
    };
    let is_one = timeout(TIMEOUT, answered).await.expect("one of them is answered");
    let (mut answered, mut waiting) = if is_one { (one, other) } else { (other, one) };
    let refused = read_reply(&mut answered).await;
    assert_refused(&refused.unwrap(), 429, "too_many_waiters");
    site.done("/work/add", r#"{"work_id":"j"}"#).await;
    let claimed = read_reply(&mut waiting).await.unwrap().json();
    assert_eq!(claimed["work"]["work_id"], "j", "{claimed}");
}

// Situation: the log's disk doesn't respond, so proposed commands are neither durable nor rejected. Claim: their
// callers learn that the outcome is unknown, and callers that find the lane full learn that nothing happened. When the
// disk responds again, the command was applied once.
#[tokio::test(flavor = "multi_thread")]
async fn an_add_whose_disk_hangs_has_an_unknown_outcome_and_may_be_repeated() {
    let disk = HangingDisk::default();
    // Allows one command at a time, because an empty lane always accepts one.
    let limits = node::Limits { lane_commands: 0, ..node::Limits::default() };
    let site =
        Setup { node: limits, disk: Arc::new(disk.clone()), ..Setup::default() }.start().await;
    site.until_ready().await;
    disk.set_hanging(true);
    let (one, other) = tokio::join!(add_held(&site, "j", "1000"), add_held(&site, "j", "1000"));
    let (unknown, refused) = if one.status == 504 { (one, other) } else { (other, one) };
    assert_refused(&refused, 429, "rate_limited");
    unknown.failed(504, "outcome_unknown");
    let json = unknown.json();
    assert_eq!((&json["retryable"], &json["applied"]), (&json!(true), &json!("unknown")));
    disk.set_hanging(false);
    let again = eventually("the lane is empty again", async || {
        let reply = add_held(&site, "j", "20000").await;
        (reply.status != 429).then_some(reply)
    })
    .await;
    assert_eq!((again.status, &again.json()["duplicate"]), (200, &json!(true)), "{again:?}");
    assert_eq!(site.get("/work/status").await.json()["total_items"], 1);
}

// Situation: a single server's disk hangs while nobody writes. Claim: it notices, isn't ready, stays alive, and recovers.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_single_server_whose_disk_hangs_is_stalled() {
    let disk = HangingDisk::default();
    let site = Setup { disk: Arc::new(disk.clone()), ..Setup::default() }.start().await;
    site.until_ready().await;
    disk.set_hanging(true);
    let is_stalled = async || site.get("/status").await.json()["troubles"][0]["code"] == "stalled";
    // The probe comes within ten seconds, and must hang for ten more.
    test_support::wait_for_async("it is stalled", Duration::from_secs(55), is_stalled).await;
    assert_eq!((site.get("/ready").await.status, site.get("/health").await.status), (503, 200));
    disk.set_hanging(false);
    site.until_ready().await;
    assert!(!is_stalled().await);
}

// Situation: each fsync takes three seconds, and writes wait all the time. Claim: that is no stall.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_slow_disk_is_no_stall() {
    let disk = HangingDisk::default();
    let site = Setup { disk: Arc::new(disk.clone()), ..Setup::default() }.start().await;
    site.until_ready().await;
    disk.slow_down(3_000);
    for number in 0..30 {
        add_held(&site, &format!("j{number}"), "500").await;
        assert_eq!(site.get("/ready").await.status, 200);
    }
    disk.slow_down(0);
}

async fn leader_of(sites: &[TestNode]) -> usize {
    let leads = |site: &TestNode| site.handle.status().raft.role == Role::Leader;
    eventually("there is a leader", async || sites.iter().position(leads)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_is_held_without_a_leader_and_then_certainly_not_applied() {
    let mut sites = cluster(Setup::three()).await;
    let leader = leader_of(&sites).await;
    let leader = sites.remove(leader);
    let [survivor, other] = &sites[..] else { panic!("two followers") };
    other.handle.stop().await;
    drop(leader);
    eventually("the leader is gone", async || {
        (add_held(survivor, "early", "0").await.status == 503).then_some(())
    })
    .await;
    // Requests that were open when the leader's connections closed have an unknown outcome.
    let (refused, took) = eventually("nothing is on its way to it", async || {
        let asked_at = Instant::now();
        let reply = add_held(survivor, "j", "400").await;
        (reply.status == 503).then_some((reply, asked_at.elapsed()))
    })
    .await;
    assert_refused(&refused, 503, "no_leader");
    assert!(took >= Duration::from_millis(400), "it was held: {took:?}");
    let headers = [("X-Queue-Hold-Ms", "0")];
    let read = survivor.send("GET", "/work/get/j", &headers, b"").await;
    assert_refused(&read, 503, "no_leader");
    survivor.get("/work/get/j?consistency=stale").await.failed(404, "not_found");
}

/// The check `disk` in `/ready`.
async fn disk_check(site: &TestNode) -> Value {
    let ready = site.get("/ready").await;
    assert_eq!(ready.status, 200, "little room is no reason to go elsewhere: {ready:?}");
    let checks = ready.json()["checks"].as_array().unwrap().clone();
    checks.into_iter().find(|check| check["name"] == "disk").unwrap()
}

/// Waits until a node has noticed the free space of its disk.
async fn until_it_has_room(site: &TestNode, has_room: bool) {
    eventually("the node looks at its disk", async || {
        (disk_check(site).await["ok"] == has_room).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nearly_full_disk_refuses_adds_and_nothing_else() {
    let gauge = Arc::new(FakeDiskSpace::with(ROOMY));
    let setup = Setup { space: gauge.clone(), disk_reserve_bytes: RESERVE, ..Setup::default() };
    let site = setup.start().await;
    site.until_ready().await;
    site.done("/work/add_batch", r#"{"items":[{"work_id":"a"},{"work_id":"b"}]}"#).await;
    gauge.set(CROWDED);
    until_it_has_room(&site, false).await;
    let detail = disk_check(&site).await["detail"].clone();
    assert!(
        detail.as_str().unwrap().starts_with("the disk of n1 has 80 MB free and needs 10"),
        "{detail}"
    );
    assert_refused(&site.post("/work/add", "{}").await, 503, "disk_full");
    assert_refused(&site.post("/work/add_batch", r#"{"items":[{}]}"#).await, 503, "disk_full");
    let claim = site.done("/work/claim", r#"{"node_id":"w"}"#).await["work"].clone();
    let held =
        format!(r#"{{"node_id":"w","work_id":{},"token":{}}}"#, claim["work_id"], claim["token"]);
    site.done("/work/heartbeat", &held).await;
    let done = format!(
        r#"{{"work_id":{},"token":{},"then":[{{"work_id":"c"}}]}}"#,
        claim["work_id"], claim["token"]
    );
    site.done("/work/complete", &done).await;
    site.done("/work/cancel", r#"{"work_id":"b"}"#).await;
    assert_eq!(site.state_of("c").await, "pending");
    gauge.set(ROOMY);
    until_it_has_room(&site, true).await;
    site.done("/work/add", "{}").await;
}

// Situation: one of three voters, a follower, runs out of memory, first a little and then badly. Claim: all nodes refuse adds,
// and in the second case long results, too. Everything else works, and adds do again once the voter has memory.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_voter_short_of_memory_refuses_adds_everywhere_and_nothing_else() {
    let mut setups = Setup::three();
    let gauges: Vec<_> = setups.iter().map(|_| Arc::new(FakeMemory::with(4000))).collect();
    for (setup, gauge) in setups.iter_mut().zip(&gauges) {
        setup.memory = gauge.clone();
    }
    let sites = cluster(setups).await;
    let short = (leader_of(&sites).await + 1) % sites.len();
    let label = sites[short].handle.status().raft.me.label;
    let unique = r#"{"payload":1,"unique":"k"}"#;
    sites[0].done("/work/add_batch", &format!(r#"{{"items":[{{}},{{}},{unique}]}}"#)).await;
    gauges[short].set(250);
    for site in &sites {
        eventually("it refuses adds", async || {
            (site.post("/work/add", "{}").await.json()["code"] == "memory_full").then_some(())
        })
        .await;
        assert_refused(&site.post("/work/add", unique).await, 503, "memory_full");
        let refusal = site.post("/work/add", "{}").await;
        assert_eq!(assert_refused(&refusal, 503, "memory_full")["node_id"], *label);
        let error = refusal.json()["error"].as_str().unwrap().to_owned();
        for part in
            ["has only 250 MB of memory left", "queue purge", &format!("remove-voter {label}")]
        {
            assert!(error.contains(part), "{error}");
        }
        let problems = site.get("/status").await.json()["troubles"].clone();
        let named = json!([problems[0]["code"], problems[0]["subject"]]);
        assert_eq!(named, json!(["memory_short", label]));
    }
    let ready = sites[short].get("/ready").await.json()["checks"].clone();
    let check = ready.as_array().unwrap().iter().find(|check| check["name"] == "memory").unwrap();
    assert_eq!(check["ok"], false, "{check}");

    let mut results = Vec::new();
    for site in &sites {
        let work = site.done("/work/claim", r#"{"node_id":"w"}"#).await["work"].clone();
        let body = |bytes: usize| {
            let result = "x".repeat(bytes);
            json!({"work_id": work["work_id"], "token": work["token"], "result": result})
                .to_string()
        };
        results.push((site, body(100), body(100_000)));
    }
    let (site, _, long) = &results[0];
    site.done("/work/complete", long).await;
    // Finished jobs leave early. What came out stays for a while.
    let path = format!(
        "/work/get/{}",
        serde_json::from_str::<Value>(long).unwrap()["work_id"].as_str().unwrap()
    );
    eventually("the finished job leaves", async || {
        (site.get(&path).await.json()["tombstone"] == true).then_some(())
    })
    .await;
    gauges[short].set(50);
    for (site, small, long) in &results[1..] {
        eventually("it refuses long results", async || {
            let added = site.post("/work/add", "{}").await.json();
            added["error"].as_str().unwrap().contains("only 50 MB").then_some(())
        })
        .await;
        assert_refused(&site.post("/work/complete", long).await, 503, "memory_full");
        site.done("/work/complete", small).await;
    }
    gauges[short].set(4000);
    for site in &sites {
        eventually("it takes adds", async || {
            (site.post("/work/add", "{}").await.status < 300).then_some(())
        })
        .await;
    }
}

// Situation: others fill the disks of three voters, one after the other. Claim: adds fail at all nodes only once no majority has
// room, and claims go on.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_disk_that_others_filled_holds_up_nobody_while_a_majority_has_room() {
    let mut setups = Setup::three();
    let gauges: Vec<_> = setups.iter().map(|_| Arc::new(FakeDiskSpace::with(ROOMY))).collect();
    for (setup, gauge) in setups.iter_mut().zip(&gauges) {
        (setup.space, setup.disk_reserve_bytes) = (gauge.clone(), RESERVE);
    }
    let sites = cluster(setups).await;
    let leader = leader_of(&sites).await;
    let [first, second] = [1, 2].map(|next| (leader + next) % sites.len());
    gauges[first].set(0);
    let knows_it = async || {
        let problems = sites[leader].get("/status").await.json()["troubles"].clone();
        problems.as_array().unwrap().iter().any(|value| value["code"] == "disk_short").then_some(())
    };
    eventually("the leader knows the full disk", knows_it).await;
    for site in &sites {
        site.done("/work/add", &json!({"payload": "x".repeat(1000)}).to_string()).await;
    }
    gauges[second].set(CROWDED);
    eventually("adds are refused", async || {
        (sites[leader].post("/work/add", "{}").await.json()["code"] == "disk_full").then_some(())
    })
    .await;
    for site in &sites {
        assert_refused(&site.post("/work/add", "{}").await, 503, "disk_full");
    }
    assert_eq!(sites[second].done("/work/claim", r#"{"node_id":"w"}"#).await["status"], "claimed");
    gauges[first].set(ROOMY);
    eventually("the voter with the full disk catches up", async || {
        let counted = sites[first].get("/work/count?state=claimed&consistency=stale").await;
        (counted.json()["count"] == 1).then_some(())
    })
    .await;
}

// Situation: a voter was removed, but its process still runs. Claim: it refuses requests at once instead of waiting for a
// leader, so that clients use another node.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_removed_voter_refuses_requests_at_once() {
    let sites = cluster(Setup::three()).await;
    let leader = leader_of(&sites).await;
    let removed = &sites[(leader + 1) % sites.len()];
    let change = node::VoterChange::Remove { label: removed.handle.status().raft.me.label };
    let ended = sites[leader].handle.change_voters(change, TIMEOUT, TIMEOUT).await.unwrap();
    assert!(matches!(ended, node::ChangeState::Ended(Ok(_))), "{ended:?}");
    eventually("it notices", async || {
        (add_held(removed, "j", "0").await.json()["code"] == "not_ready").then_some(())
    })
    .await;
    // A node that held the request would outlast the test's patience.
    assert_refused(&add_held(removed, "j", "60000").await, 503, "not_ready");
}
