//! A cluster whose own jobs fill its disks.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use quorate::node::DiskMeter as _;
use serde_json::{Value, json};

use crate::{
    disks::{FakeDiskSpace, RESERVE, ROOMY, SmallDisk},
    every_command::EveryCommand,
    support::{Setup, TestNode, cluster, eventually},
};

const MB: u64 = 1 << 20;
const PAYLOAD_BYTES: usize = 200_000;

/// Three voters with a reserve of 8 MB, and disks of 40, 48 and 96 MB.
async fn small_cluster() -> (Vec<TestNode>, [Arc<SmallDisk>; 3]) {
    let (mut setups, disks) =
        (Setup::three(), [40, 48, 96].map(|mb| Arc::new(SmallDisk::from_bytes(mb * MB))));
    for (setup, disk) in setups.iter_mut().zip(&disks) {
        (setup.space, setup.disk_reserve_bytes) = (disk.clone(), 8 * MB);
    }
    let sites = cluster(setups).await;
    for site in &sites {
        eventually("it knows all disks", async || {
            (site.handle.free_bytes().len() == 3).then_some(())
        })
        .await;
    }
    (sites, disks)
}

/// Adds jobs until they are refused, and returns their number.
async fn fill(site: &TestNode) -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    for added in 0..1000 {
        let id = format!("fill-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let job = json!({"work_id": id, "payload": "x".repeat(PAYLOAD_BYTES)}).to_string();
        let mut response = site.post("/work/add", &job).await;
        // The leader may change while an add is under way. Like a client, ask again with the same id.
        if response.json()["code"] == "outcome_unknown" {
            response = site.post("/work/add", &job).await;
        }
        if response.status >= 300 {
            assert_eq!(response.json()["code"], "disk_full", "{response:?}");
            return added;
        }
    }
    panic!("nothing was refused");
}

fn lease_of(job: &Value, more: Value) -> String {
    let Value::Object(mut fields) = more else { panic!("{more}") };
    fields.extend(["work_id", "token"].map(|name| (name.to_owned(), job[name].clone())));
    Value::Object(fields).to_string()
}

// Situation: producers fill the cluster and workers drain it, three times. Claim: the smallest disk limits the backlog, no disk
// overflows, and the room comes back.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_smallest_disk_limits_the_backlog_and_its_room_comes_back() {
    let (sites, disks) = small_cluster().await;
    let mut rounds = Vec::new();
    for site in &sites {
        let added = fill(site).await;
        rounds.push(added);
        for _ in 0..added {
            let job = site.claim().await;
            assert_eq!(job["payload"].as_str().map(str::len), Some(PAYLOAD_BYTES));
            site.done("/work/complete", &lease_of(&job, json!({"result": "ok"}))).await;
        }
        // Finished jobs stay for a second at least.
        eventually("no disk is short", async || site.handle.shortage().is_none().then_some(()))
            .await;
    }
    // (40 MB - 8 MB - 2.5 MB) / 2 have room for 77 jobs, and the next disk for 97. A file that is deleted while the disk is measured
    // counts twice until the next measurement, so a few more may get in.
    assert!(rounds.iter().all(|added| (70..=87).contains(added)), "{rounds:?}");
    assert!(!disks.iter().any(|disk| disk.has_overflowed()), "{disks:?}");
}

// Situation: adds are refused, and a worker goes on bringing bytes. Claim: its long results are refused in time, it keeps its lease,
// and its other texts are shortened. A producer that repeats an add still gets its answer.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn workers_can_end_their_jobs_but_not_fill_the_disk() {
    let (sites, disks) = small_cluster().await;
    let site = &sites[2];
    let jobs = vec![json!({"priority": 90, "lease_ms": "10m"}); 300];
    site.done("/work/add_batch", &json!({"items": jobs}).to_string()).await;
    let first = json!({"work_id": "first", "delay_ms": "1h"}).to_string();
    site.done("/work/add", &first).await;
    fill(site).await;
    assert_eq!(site.done("/work/add", &first).await["duplicate"], true);
    site.post("/work/add", r#"{"work_id": "first"}"#).await.failed(503, "disk_full");
    let change =
        json!({"do": "change", "where": {"queue": "default"}, "change": {"tags": {"k": "v"}}});
    site.post("/work/bulk", &change.to_string()).await.failed(503, "disk_full");
    let then = json!({"then": [{"payload": "x".repeat(PAYLOAD_BYTES)}]});
    let job = loop {
        let job = site.claim().await;
        let response = site.post("/work/complete", &lease_of(&job, then.clone())).await;
        if response.status != 200 {
            response.failed(503, "disk_full");
            break job;
        }
    };
    let long = json!({"result": "x".repeat(300)});
    site.post("/work/complete", &lease_of(&job, long)).await.failed(503, "disk_full");
    let beat = site.done("/work/heartbeat", &lease_of(&job, json!({"progress": "half"}))).await;
    assert_eq!(beat["items"][0]["status"], "extended", "{beat}");
    site.done("/work/fail", &lease_of(&job, json!({"error": "e".repeat(4000), "retry": false})))
        .await;
    let failed = site.job(job["work_id"].as_str().unwrap()).await;
    assert_eq!((&failed["progress"], &failed["error"]), (&Value::Null, &json!("e".repeat(64))));
    site.done("/work/complete", &lease_of(&site.claim().await, json!({"result": "ok"}))).await;
    site.done("/queues/default/purge", "{}").await;
    eventually("adds are taken again", async || {
        (site.post("/work/add", "{}").await.status < 300).then_some(())
    })
    .await;
    assert!(!disks.iter().any(|disk| disk.has_overflowed()), "{disks:?}");
}

// Situation: other programs fill the disk until claims are refused. Claim: `why` names the disk, not the workers.
#[tokio::test(flavor = "multi_thread")]
async fn why_names_the_disk_that_refuses_claims() {
    let disk = Arc::new(FakeDiskSpace::with(ROOMY));
    let site = Setup { space: disk.clone(), disk_reserve_bytes: RESERVE, ..Setup::default() }
        .start()
        .await;
    site.until_ready().await;
    site.done("/work/add", r#"{"work_id": "j"}"#).await;
    disk.set(RESERVE / 8);
    let reason = eventually("claims are refused", async || {
        let reason = site.get("/work/why/j").await.json()["reasons"][0].clone();
        (reason["code"] == "other").then_some(reason)
    });
    let reason = reason.await;
    let text = reason["text"].as_str().unwrap();
    assert!(text.starts_with("all claims are refused, because the disk of "), "{text}");
}

// Situation: a follower's log holds megabytes of replaced checkpoints, and less is free than snapshots must leave to the log.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_follower_frees_its_log_with_its_last_free_space() {
    let mut setups = Setup::three();
    let disks = [(); 3].map(|()| Arc::new(SmallDisk::from_bytes(ROOMY)));
    for (setup, disk) in setups.iter_mut().zip(&disks) {
        (setup.space, setup.disk_reserve_bytes) = (disk.clone(), 8 * MB);
    }
    let sites = cluster(setups).await;
    let position = usize::from(sites[0].handle.leader().as_deref() == Some("n1"));
    let (follower, disk) = (&sites[position], &disks[position]);
    follower.add(json!({"lease_ms": "10m"})).await;
    let job = follower.claim().await;
    for number in 1..=20 {
        follower
            .settle("save", &job, json!({"number": number, "value": "x".repeat(PAYLOAD_BYTES)}))
            .await;
    }
    follower.settle("complete", &job, json!({})).await;
    let directory = follower.directory.path();
    disk.leave_free(directory, MB / 2);
    eventually("the log is freed", async || disk.free_bytes(directory).unwrap() > 2 * MB).await;
    assert!(!disk.has_overflowed(), "{disk:?}");
}

/// Invariant 10. `backpressure.rs` tests it with saved values.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_full_cluster_whose_jobs_keep_failing_drains_when_they_succeed() {
    let (sites, disks) = small_cluster().await;
    let site = &sites[2];
    let jobs = vec![json!({"queue": "q", "max_attempts": 1000}); 100];
    site.call("/work/add_batch", json!({"items": jobs})).await;
    let every = EveryCommand::prepare(site, "every").await;
    let large = fill(site).await;
    every.send(site, Some("disk_full")).await;
    let claim = async || {
        let mut claimed = site
            .call(
                "/work/claim_batch",
                json!({"node_id": "w", "queues": ["q"], "max": 100, "lease_ms": "10m"}),
            )
            .await;
        assert_eq!(claimed["count"], 100);
        serde_json::from_value::<Vec<Value>>(claimed["items"].take()).unwrap()
    };
    // Two snapshots with all of these errors wouldn't fit on the smallest disk.
    for _ in 0..10 {
        for job in claim().await {
            site.settle("fail", &job, json!({"error": "e".repeat(16_000), "retry_in_ms": 0})).await;
        }
    }
    let mut kept = 0;
    for job in claim().await {
        kept +=
            site.job(job["work_id"].as_str().unwrap()).await["attempts"].as_array().unwrap().len();
        site.settle("complete", &job, json!({})).await;
    }
    assert!(kept < 500, "{kept} of 1100 attempts were kept");
    for _ in 0..large {
        site.settle("complete", &site.claim().await, json!({})).await;
    }
    eventually("adds succeed", async || site.post("/work/add", "{}").await.status == 201).await;
    assert!(!disks.iter().any(|disk| disk.has_overflowed()), "{disks:?}");
}
