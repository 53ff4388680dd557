//! The output of jobs: its three routes, and what happens to it.

use std::{fs, path::PathBuf, process::Command, sync::Arc};

use quorate::node::Archive as _;
use serde_json::{Value, json};

use crate::{
    closed::{as_operator, closed, create, send},
    disks::{FakeDiskSpace, FakeMemory, RESERVE, ROOMY, SmallDisk},
    history::archive_in,
    support::{Setup, SkippingClock, TestNode, cluster, eventually},
};

/// Adds and claims a job.
async fn held(site: &TestNode, id: &str) -> Value {
    site.until_upgraded().await;
    site.add(json!({"work_id": id, "lease_ms": "10m"})).await;
    site.claim().await
}

fn item(work: &Value, offset: usize, text: &str) -> Value {
    json!({"work_id": work["work_id"], "token": work["token"], "offset": offset, "text": text})
}

/// Sends one piece. Returns its status, or the code of its error.
async fn write(site: &TestNode, work: &Value, offset: usize, text: &str) -> String {
    outcome(&site.call("/work/logs", json!({"items": [item(work, offset, text)]})).await)
}

fn outcome(response: &Value) -> String {
    let item = &response["items"][0];
    item["code"].as_str().or(item["status"].as_str()).unwrap().to_owned()
}

/// Sends a piece until it is stored. On a busy machine, a disk may miss its deadline.
pub(crate) async fn store(site: &TestNode, work: &Value, offset: usize, text: &str) {
    eventually("a piece is stored", async || write(site, work, offset, text).await == "stored")
        .await;
}

/// Reads until all servers have responded.
async fn read(site: &TestNode, path: &str) -> Value {
    let read = async || Some(site.get(&format!("/work/logs/{path}")).await.json());
    eventually("all servers respond", async || {
        read().await.filter(|value| value["unreachable"] == json!([]))
    })
    .await
}

fn texts(page: &Value) -> Vec<&str> {
    page["pieces"].as_array().unwrap().iter().map(|piece| piece["text"].as_str().unwrap()).collect()
}

fn files(site: &TestNode) -> Vec<PathBuf> {
    let inside =
        |folder| fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    inside(site.directory.path().join("node/logs")).flat_map(inside).collect()
}

/// Replaces a file with a pipe. Opening a pipe without a reader blocks the store's thread. Returns the pipe's path.
async fn hang_next_append(site: &TestNode) -> PathBuf {
    let file = eventually("the file exists", async || files(site).pop()).await;
    fs::remove_file(&file).unwrap();
    assert!(Command::new("mkfifo").arg(&file).status().unwrap().success());
    file
}

async fn single(setup: Setup) -> TestNode {
    cluster(vec![setup]).await.remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn pieces_from_all_servers_merge_by_offset_and_gaps_have_their_size() {
    let sites = cluster(Setup::three()).await;
    let work = held(&sites[0], "j").await;
    for (site, (offset, text)) in
        sites.iter().cycle().zip([(0, "größe\n"), (8, "b\n"), (8, "b\n"), (15, "d\n")])
    {
        store(site, &work, offset, text).await;
    }
    let token = &work["token"];
    for site in &sites {
        let page = read(site, "j").await;
        assert_eq!(texts(&page), ["größe\nb\n", "d\n"]);
        assert_eq!(page["gaps"], json!([{"token": token, "offset": 10, "bytes": 5}]));
        let attempt = &page["attempts"][0];
        assert_eq!(
            json!([attempt["node_id"], attempt["bytes"], attempt["live"]]),
            json!(["w1", 17, true])
        );
    }
    assert_eq!(
        texts(&read(&sites[1], &format!("j?token={token}&offset=3")).await),
        ["ße\nb\n", "d\n"]
    );
    assert_eq!(texts(&read(&sites[1], "j?tail_bytes=4").await), ["b\n", "d\n"]);

    let is_deleted = async || {
        sites[2].send("DELETE", "/work/logs/j", &[], b"").await.json()["unreachable"] == json!([])
    };
    eventually("all servers delete", is_deleted).await;
    assert!(texts(&read(&sites[0], "j").await).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_requests_name_their_field_and_a_bad_item_fails_alone() {
    let site = TestNode::start().await;
    let work = held(&site, "j").await;
    let others =
        [json!({"work_id": "none", "token": 1}), json!({"work_id": "j", "token": 1 << 30})];
    let items = [item(&others[0], 0, "x"), item(&others[1], 0, "x"), item(&work, 0, "x")];
    let items = site.call("/work/logs", json!({"items": items})).await["items"].take();
    assert_eq!(
        json!([items[0]["code"], items[1]["code"], items[2]["status"]]),
        json!(["not_found", "stale_token", "stored"])
    );
    let large = json!({"items": [item(&work, 0, &"x".repeat(256 << 10)), item(&work, 0, "x")]});
    site.post("/work/logs", &large.to_string()).await.failed(413, "payload_too_large");
    site.refuses(
        "/work/logs",
        json!({"items": [{"work_id": "j", "token": 1, "text": ""}]}),
        "items[0].offset",
    )
    .await;
    for (query, field) in
        [("offset=1", "token"), ("token=1&offset=1&tail_bytes=1", "tail_bytes"), ("tail=1", "tail")]
    {
        assert_eq!(
            site.get(&format!("/work/logs/j?{query}")).await.failed(400, "invalid_argument")["field"],
            field
        );
    }
    site.get("/work/logs/none").await.failed(404, "not_found");
    site.send("DELETE", "/work/logs/none", &[], b"").await.failed(404, "not_found");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_has_at_most_1_mib_and_says_where_it_continues() {
    let site = TestNode::start().await;
    let (work, text) = (held(&site, "j").await, "x".repeat(250_000));
    for offset in (0..1_250_000).step_by(text.len()) {
        store(&site, &work, offset, &text).await;
    }
    let first = read(&site, "j").await;
    assert_eq!(
        (texts(&first)[0].len(), &first["next"]),
        (1 << 20, &json!({"token": work["token"], "offset": 1 << 20}))
    );
    let rest = read(&site, &format!("j?token={}&offset=1048576", work["token"])).await;
    assert_eq!((texts(&rest)[0].len(), rest.get("next")), (201_424, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_attempt_has_its_own_stream_and_a_former_holder_still_writes() {
    let site = TestNode::start().await;
    let first = held(&site, "j").await;
    site.settle("fail", &first, json!({"retry": false})).await;
    site.call("/work/retry", json!({"work_id": "j"})).await;
    let second = site.claim().await;
    site.call("/work/cancel", json!({"work_id": "j"})).await;
    store(&site, &first, 0, "zombie").await;
    let mut last = item(&second, 0, "cancelled");
    last["last"] = true.into();
    assert_eq!(outcome(&site.call("/work/logs", json!({"items": [last]})).await), "stored");
    let page = read(&site, "j").await;
    assert_eq!(texts(&page), ["zombie", "cancelled"]);
    assert_eq!(
        json!([page["attempts"][0]["end"], page["attempts"][1]["live"]]),
        json!(["failed", false])
    );
    let page = read(&site, &format!("j?token={}", first["token"])).await;
    assert_eq!((texts(&page), &page["next"]["token"]), (vec!["zombie"], &second["token"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn output_outlasts_its_job_until_the_id_is_used_again() {
    let clock = SkippingClock::start();
    let site = single(Setup { clock: clock.clone(), ..Setup::default() }).await;
    let old = held(&site, "j").await;
    store(&site, &old, 0, "old").await;
    site.settle("complete", &old, json!({})).await;
    clock.skip(3_601_000);
    site.add(json!({"queue": "tick", "delay_ms": "300d"})).await;
    site.job_when("j", "tombstone", json!(true)).await;
    assert_eq!(texts(&read(&site, "j").await), ["old"]);
    let is_forgotten = async || {
        clock.skip(86_400_000);
        site.add(json!({"queue": "tick", "delay_ms": "300d"})).await;
        site.get("/work/get/j").await.status == 404
    };
    eventually("the job leaves the state", is_forgotten).await;
    let page = read(&site, "j").await;
    assert_eq!(
        (texts(&page), page.get("state"), &page["attempts"][0]["node_id"]),
        (vec!["old"], None, &json!("w1"))
    );

    let new = held(&site, "j").await;
    assert!(texts(&read(&site, "j").await).is_empty());
    assert_eq!(write(&site, &old, 3, "zombie").await, "stale_token");
    store(&site, &new, 0, "new").await;
    assert_eq!((texts(&read(&site, "j").await), files(&site).len()), (vec!["new"], 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_other_copy_responds_and_no_call_needs_a_leader() {
    let sites = cluster(Setup::three()).await;
    let work = held(&sites[0], "j").await;
    store(&sites[0], &work, 0, "a").await;
    let holder =
        eventually("a copy is made", async || (1..3).find(|at| !files(&sites[*at]).is_empty()))
            .await;
    let site = &sites[holder];
    site.job("j").await;
    for stopped in [0, 3 - holder] {
        sites[stopped].handle.stop().await;
    }
    store(site, &work, 1, "b").await;
    let page =
        async || Some(site.get("/work/logs/j").await.json()).filter(|page| texts(page) == ["ab"]);
    let down = json!(["n1", format!("n{}", 4 - holder)]);
    assert_eq!(eventually("the copy is read", page).await["unreachable"], down);
    assert_eq!(site.send("DELETE", "/work/logs/j", &[], b"").await.json()["unreachable"], down);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_store_holds_up_no_job_and_its_server_uses_another() {
    let sites = cluster(Setup::three()).await;
    let (site, work) = (&sites[0], held(&sites[0], "j").await);
    store(site, &work, 0, "a").await;
    hang_next_append(site).await;
    store(site, &work, 1, "b").await;
    site.settle("complete", &work, json!({})).await;
    site.end("other", "completed").await;
    let is_read = async || {
        let page = site.get("/work/logs/j").await.json();
        texts(&page) == ["ab"] && page["unreachable"] == json!(["n1"])
    };
    eventually("the copies are read", is_read).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_a_store_passes_output_to_two_others() {
    let mut setups = Setup::three();
    setups[0].logs_max_bytes = 0;
    let sites = cluster(setups).await;
    let work = held(&sites[0], "j").await;
    store(&sites[0], &work, 0, "a").await;
    let has_copies = async || sites[1..].iter().all(|site| files(site).len() == 1);
    eventually("both others have a copy", has_copies).await;
    assert_eq!(texts(&read(&sites[0], "j").await), ["a"]);
    assert!(files(&sites[0]).is_empty());
}

// Situation: a server misses the listing before a delete, so nobody has checked whose output it has. Claim: a token for some queues
// deletes nothing there, and is told to repeat the call.
#[tokio::test(flavor = "multi_thread")]
async fn a_token_for_some_queues_deletes_only_output_that_was_listed() {
    let sites = cluster(Setup::three()).await;
    let site = &sites[0];
    let token = json!({"name": "t", "scopes": ["manage"], "queues": ["default"]});
    let token = format!("Bearer {}", site.call("/tokens", token).await["secret"].as_str().unwrap());
    let delete = async || send(site, "DELETE /work/logs/j", &token, json!({})).await.json();
    let (other, work) = (held(site, "other").await, held(site, "j").await);
    store(site, &other, 0, "x").await;
    // The store handles requests in order, so it has then closed the file.
    read(site, "other").await;
    let pipe = hang_next_append(site).await;
    store(site, &work, 0, "a").await;
    store(site, &other, 1, "x").await;
    let response = delete().await;
    assert_eq!(response["unreachable"][0], "n1", "{response}");
    let _reader = fs::File::options().read(true).write(true).open(pipe).unwrap();
    assert_eq!(texts(&read(site, "j").await), ["a"]);
    eventually("all servers delete", async || delete().await["unreachable"] == json!([])).await;
    assert!(texts(&read(site, "j").await).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_or_disabled_store_drops_pieces() {
    for logs_max_bytes in [0, 1 << 30] {
        let site = single(Setup { logs_max_bytes, ..Setup::default() }).await;
        fs::write(site.directory.path().join("node/logs"), "no folder").unwrap();
        let work = held(&site, "j").await;
        assert_eq!(write(&site, &work, 0, "abc").await, "dropped");
        site.settle("complete", &work, json!({})).await;
        assert!(
            String::from_utf8_lossy(&site.get("/metrics").await.body)
                .contains("queue_job_logs_dropped_bytes_total 3\n")
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_store_deletes_the_output_of_failed_and_unfinished_jobs_last() {
    let site = single(Setup { logs_max_bytes: 400_000, ..Setup::default() }).await;
    for (id, end) in
        [("running", "heartbeat"), ("failed", "fail"), ("done", "complete"), ("new", "heartbeat")]
    {
        let work = held(&site, id).await;
        site.settle(end, &work, if end == "fail" { json!({"retry": false}) } else { json!({}) })
            .await;
        store(&site, &work, 0, &"x".repeat(100_000)).await;
    }
    for (id, pieces) in [("done", 0), ("running", 1), ("failed", 1), ("new", 1)] {
        assert_eq!(texts(&read(&site, id).await).len(), pieces, "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn output_takes_only_spare_space_and_yields_it_to_jobs() {
    let disk = Arc::new(SmallDisk::from_bytes(24 << 20));
    let site =
        single(Setup { space: disk.clone(), disk_reserve_bytes: 8 << 20, ..Setup::default() })
            .await;
    let text = "x".repeat(250_000);
    for job in 0..12 {
        let work = held(&site, &format!("j{job}")).await;
        for offset in (0..1_000_000).step_by(text.len()) {
            store(&site, &work, offset, &text).await;
        }
        assert!(site.handle.shortage().is_none());
    }
    let kept = files(&site).len();
    assert!((4..=8).contains(&kept), "{kept} MB");
    let job = json!({"queue": "large", "payload": text}).to_string();
    let mut added = 0;
    while site.post("/work/add", &job).await.status == 201 {
        added += 1;
    }
    assert!(added >= 24, "only {added} jobs fit beside the output");
    eventually("the output is deleted", async || files(&site).is_empty()).await;
    assert!(!disk.has_overflowed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shortage_of_disk_or_memory_drops_pieces() {
    let (disk, memory) = (Arc::new(FakeDiskSpace::with(ROOMY)), Arc::new(FakeMemory::with(4000)));
    let setup = Setup {
        space: disk.clone(),
        memory: memory.clone(),
        disk_reserve_bytes: RESERVE,
        ..Setup::default()
    };
    let site = single(setup).await;
    let work = held(&site, "j").await;
    let is_dropped = async || write(&site, &work, 0, "x").await == "dropped";
    disk.set(RESERVE - (1 << 20));
    eventually("a short disk drops", is_dropped).await;
    disk.set(ROOMY);
    store(&site, &work, 0, "x").await;
    memory.set(10);
    eventually("short memory drops", is_dropped).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_for_some_queues_has_only_their_output_and_a_separate_allowance() {
    let site = closed().await;
    site.until_upgraded().await;
    let scopes = json!(["work", "manage"]);
    let ours = create(
        &site,
        json!({"name": "a", "scopes": scopes, "queues": ["a"], "bytes_per_second": 10_000}),
    )
    .await;
    let theirs = create(&site, json!({"name": "b", "scopes": scopes, "queues": ["b"]})).await;
    as_operator(&site, "PUT /queues/a", json!({"dead_letters_to": "b", "dead_letters_after": 1}))
        .await;
    as_operator(&site, "POST /work/add", json!({"work_id": "j", "queue": "a"})).await;
    let claim = async |token, queue| {
        let claim = json!({"node_id": "w", "queues": [queue], "wait_ms": "20s"});
        send(&site, "POST /work/claim", token, claim).await.json()["work"].take()
    };
    let write = async |token, work: &Value, text: &str| {
        outcome(
            &send(&site, "POST /work/logs", token, json!({"items": [item(work, 0, text)]}))
                .await
                .json(),
        )
    };
    let first = claim(&ours, "a").await;
    assert_eq!(write(&theirs, &first, "x").await, "not_found");
    for call in ["GET /work/logs/j", "DELETE /work/logs/j"] {
        send(&site, call, &theirs, json!({})).await.failed(404, "not_found");
    }
    // The cause of a failure arrives after the job has moved to the other queue.
    send(&site, "POST /work/fail", &ours, json!({"work_id": "j", "token": first["token"]})).await;
    let second = claim(&theirs, "b").await;
    assert_eq!(
        [write(&ours, &second, "x").await, write(&theirs, &first, "x").await],
        ["not_found"; 2]
    );
    assert_eq!(write(&ours, &first, "cause").await, "stored");
    send(&site, "DELETE /work/logs/j", &ours, json!({})).await.failed(403, "forbidden");
    assert_eq!(write(&theirs, &second, "later").await, "stored");
    assert_eq!(texts(&send(&site, "GET /work/logs/j", &ours, json!({})).await.json()), ["cause"]);
    assert_eq!(
        texts(&send(&site, "GET /work/logs/j", &theirs, json!({})).await.json()),
        ["cause", "later"]
    );
    send(&site, "DELETE /work/logs/j", &ours, json!({})).await.failed(403, "forbidden");

    let large = "x".repeat(250_000);
    assert_eq!(
        [
            write(&ours, &first, &large).await,
            write(&ours, &first, &large).await,
            write(&ours, &first, "x").await
        ],
        ["stored", "dropped", "stored"]
    );
    let padded = json!({"items": [item(&first, 0, "")]}).to_string() + &" ".repeat(900_000);
    let is_refused = async || {
        site.send("POST", "/work/logs", &[("Authorization", &ours)], padded.as_bytes()).await.status
            == 429
    };
    eventually("large bodies use up their allowance", is_refused).await;
    assert_eq!(send(&site, "POST /work/add", &ours, json!({"queue": "a"})).await.status, 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archived_job_has_its_own_output_and_not_that_of_an_earlier_job_with_its_id() {
    let (clock, directory) = (SkippingClock::start(), tempfile::tempdir().unwrap());
    let archive = archive_in(&directory).await;
    let site =
        single(Setup { clock: clock.clone(), archive: archive.clone(), ..Setup::default() }).await;
    let forget = async |work: Value, written| {
        site.settle("complete", &work, json!({})).await;
        // Once for the job, and once for its tombstone.
        for _ in 0..2 {
            clock.skip(86_400_000);
            site.add(json!({"queue": "tick", "delay_ms": "300d"})).await;
        }
        eventually("the job is archived", async || archive.status().written == written).await;
    };
    let old = held(&site, "j").await;
    store(&site, &old, 0, "old").await;
    forget(old, 1).await;
    assert_eq!(texts(&read(&site, "j").await), ["old"]);
    forget(held(&site, "j").await, 2).await;
    site.get("/work/logs/j").await.failed(404, "not_found");
}

#[tokio::test(flavor = "multi_thread")]
async fn reusing_an_id_does_not_let_a_token_delete_the_output_of_another_queue() {
    let clock = SkippingClock::start();
    let site = Setup { key: Some(1), clock: clock.clone(), ..Setup::default() }.start().await;
    site.until_ready().await;
    site.until_upgraded().await;
    as_operator(&site, "POST /work/add", json!({"work_id": "j", "queue": "a"})).await;
    let claim = json!({"node_id": "w", "queues": ["a"]});
    let work = as_operator(&site, "POST /work/claim", claim).await.json()["work"].take();
    as_operator(&site, "POST /work/logs", json!({"items": [item(&work, 0, "x")]})).await;
    eventually("the piece is stored", async || files(&site).len() == 1).await;
    as_operator(&site, "POST /work/cancel", json!({"work_id": "j"})).await;
    let is_reused = async || {
        clock.skip(86_400_000);
        as_operator(&site, "POST /work/add", json!({"work_id": "j", "queue": "b"})).await.status
            == 201
    };
    eventually("the id is free", is_reused).await;
    let token = create(&site, json!({"name": "b", "scopes": ["manage"], "queues": ["b"]})).await;
    assert_eq!(send(&site, "DELETE /work/logs/j", &token, json!({})).await.status, 200);
    assert_eq!(files(&site).len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_store_is_not_reported_as_an_unknown_job() {
    let site = TestNode::start().await;
    let work = held(&site, "j").await;
    store(&site, &work, 0, "a").await;
    hang_next_append(&site).await;
    assert_eq!(write(&site, &work, 1, "b").await, "dropped");
    site.get("/work/logs/forgotten").await.failed(503, "not_ready");
}
