//! Calls under `/admin/`.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use quorate::{
    http::ProcessControl,
    node::{BackupError, BackupVerifier},
};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use wire::{ApiError, ReloadResponse, Setting};

use crate::support::{Setup, TIMEOUT, TestNode, eventually};

/// A process that records its orders.
#[derive(Debug, Default)]
struct RecordingControl {
    received: Mutex<Vec<String>>,
}

impl ProcessControl for RecordingControl {
    fn shut_down(&self) {
        self.received.lock().unwrap().push("shut down".to_owned());
    }

    fn settings(&self) -> Vec<Setting> {
        vec![Setting {
            key: "hold_ms".to_owned(),
            value: "5000".to_owned(),
            origin: "default".to_owned(),
            changeable: true,
        }]
    }

    fn change(&self, values: &BTreeMap<String, String>) -> Result<(), ApiError> {
        if values.contains_key("listen") {
            return Err(ApiError::invalid("listen", "cannot change while the node runs"));
        }
        self.received.lock().unwrap().push(format!("{values:?}"));
        Ok(())
    }

    fn reload(&self) -> Result<ReloadResponse, ApiError> {
        Ok(ReloadResponse { applied: vec!["log".to_owned()], restart: vec!["listen".to_owned()] })
    }
}

async fn operated() -> (TestNode, Arc<RecordingControl>) {
    let notes = Arc::new(RecordingControl::default());
    let operator = Some(Arc::clone(&notes) as Arc<dyn ProcessControl>);
    let site = Setup { operator, ..Setup::default() }.start().await;
    site.until_ready().await;
    (site, notes)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_is_answered_and_then_told_to_the_process() {
    let (site, notes) = operated().await;
    let reply = site.post("/admin/shutdown", "").await;
    assert_eq!(reply.status, 202);
    assert_eq!(reply.json(), json!({"status": "shutting_down", "node_id": "n1"}));
    assert_eq!(*notes.received.lock().unwrap(), ["shut down"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_are_shown_and_changes_go_to_the_process_as_text() {
    let (site, notes) = operated().await;
    let setting =
        json!({"key": "hold_ms", "value": "5000", "origin": "default", "changeable": true});
    assert_eq!(site.get("/admin/config").await.json(), json!({"settings": [setting]}));
    let change = r#"{"hold_ms": 3000, "log": "debug", "listen": null}"#;
    assert_eq!(site.done("/admin/config", change).await, json!({"settings": [setting]}));
    assert_eq!(*notes.received.lock().unwrap(), [r#"{"hold_ms": "3000", "log": "debug"}"#]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_cannot_be_made_names_its_setting() {
    let (site, notes) = operated().await;
    for (body, field) in [
        (r#"{"listen": "127.0.0.1:1", "log": "debug"}"#, "listen"),
        (r#"{"log": ["debug"]}"#, "log"),
        (r#"{"log": "a", "log": "b"}"#, "log"),
    ] {
        let details = site.post("/admin/config", body).await.failed(400, "invalid_argument");
        assert_eq!(details["field"], field, "{body}");
    }
    site.post("/admin/config", "3000").await.failed(400, "invalid_argument");
    assert!(notes.received.lock().unwrap().is_empty(), "nothing was told to the process");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_within_another_program_takes_no_orders_to_the_process() {
    let site = TestNode::start().await;
    site.post("/admin/shutdown", "").await.failed(403, "forbidden");
    site.get("/admin/config").await.failed(403, "forbidden");
    site.post("/admin/config", "{}").await.failed(403, "forbidden");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_written_when_asked_for() {
    let site = TestNode::start().await;
    site.done("/work/add", r#"{"payload": 1}"#).await;
    let written = site.done("/admin/snapshot", "").await;
    let log_index = written["log_index"].as_u64().unwrap();
    assert_eq!(written, json!({"status": "written", "node_id": "n1", "log_index": log_index}));
    assert!(log_index > 0);
    // The node's figures are updated shortly after the change.
    let line = format!("\nqueue_raft_snapshot_index {log_index}\n");
    let metrics = async || String::from_utf8(site.get("/metrics").await.body).unwrap();
    eventually("the metrics name the snapshot", async || metrics().await.contains(&line)).await;
}

/// Requests a backup, and reads the head of the answer.
async fn begin_backup(site: &TestNode) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(site.address).await.unwrap();
    let request = "GET /admin/backup HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    (stream, String::from_utf8(head).unwrap())
}

/// The data of a chunked body, and whether the body is complete.
fn unchunked(mut body: &[u8]) -> (Vec<u8>, bool) {
    let mut data = Vec::new();
    while let Some(end) = body.windows(2).position(|window| window == b"\r\n") {
        let size = std::str::from_utf8(&body[..end]).unwrap();
        let size = usize::from_str_radix(size, 16).unwrap();
        let rest = &body[end + 2..];
        if size == 0 {
            return (data, true);
        }
        data.extend(&rest[..size.min(rest.len())]);
        body = rest.get(size + 2..).unwrap_or_default();
    }
    (data, false)
}

fn judged(backup: &[u8]) -> Result<u64, BackupError> {
    let mut check = BackupVerifier::default();
    check.take(backup);
    check.finish()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_has_every_acknowledged_job_and_is_whole() {
    let site = TestNode::start().await;
    for number in 0..20 {
        let payload = "p".repeat(50_000);
        let job = json!({"work_id": format!("job-{number}"), "payload": payload});
        site.done("/work/add", &job.to_string()).await;
    }
    let (mut stream, head) = begin_backup(&site).await;
    assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
    assert!(head.contains("content-type: application/octet-stream\r\n"), "{head}");
    let name = "content-disposition: attachment; filename=\"queue-20.backup\"\r\n";
    assert!(head.contains(name) && head.contains("x-queue-rev: 20\r\n"), "{head}");
    let mut body = Vec::new();
    timeout(TIMEOUT, stream.read_to_end(&mut body)).await.expect("it ends").unwrap();
    let (backup, is_whole) = unchunked(&body);
    assert!(is_whole);
    assert_eq!(judged(&backup), Ok(backup.len() as u64));
    for number in 0..20 {
        let id = format!("job-{number}");
        let is_there = backup.windows(id.len()).any(|window| window == id.as_bytes());
        assert!(is_there, "{id}");
    }
    assert!(judged(&backup[..backup.len() / 2]).is_err(), "a half is none");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_any_node_has_what_another_has_acknowledged() {
    let mut starting = Setup::three().into_iter().map(Setup::start);
    let [one, other, third] = [(); 3].map(|()| starting.next().unwrap());
    let sites: [TestNode; 3] = tokio::join!(one, other, third).into();
    for site in &sites {
        site.until_ready().await;
    }
    for (number, site) in sites.iter().enumerate() {
        let id = format!("through-{number}");
        let job = json!({"work_id": id, "payload": 1}).to_string();
        sites[(number + 1) % 3].done("/work/add", &job).await;
        let (mut stream, head) = begin_backup(site).await;
        assert!(head.starts_with("HTTP/1.1 200"), "{head}");
        let mut body = Vec::new();
        timeout(TIMEOUT, stream.read_to_end(&mut body)).await.expect("it ends").unwrap();
        let (backup, is_whole) = unchunked(&body);
        assert!(is_whole && judged(&backup).is_ok());
        assert!(backup.windows(id.len()).any(|window| window == id.as_bytes()), "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn one_backup_at_a_time_and_one_that_nobody_takes_any_more_gives_its_place_up() {
    let site = TestNode::start().await;
    // More than all buffers between the client and the server hold.
    for number in 0..24 {
        let job = json!({"payload": format!("{number}{}", "x".repeat(1_000_000))});
        site.done("/work/add", &job.to_string()).await;
    }
    let (stream, head) = begin_backup(&site).await;
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    let refusal = site.get("/admin/backup").await;
    assert!(refusal.json()["error"].to_string().contains("another backup"), "{refusal:?}");
    let details = refusal.failed(429, "rate_limited");
    assert!(details["retry_after_ms"].as_u64().unwrap() > 0);
    site.done("/work/add", r#"{"work_id": "meanwhile", "payload": 1}"#).await;
    assert!(!has_backup(&site).await);
    drop(stream);
    let again = async {
        loop {
            let (mut stream, head) = begin_backup(&site).await;
            if head.starts_with("HTTP/1.1 200") {
                let mut body = Vec::new();
                stream.read_to_end(&mut body).await.unwrap();
                return unchunked(&body);
            }
        }
    };
    let (backup, is_whole) = timeout(TIMEOUT, again).await.expect("the place is free again");
    assert!(is_whole && judged(&backup).is_ok());
    assert!(has_backup(&site).await);
}

/// Whether the metrics report a complete backup.
async fn has_backup(site: &TestNode) -> bool {
    let metrics = String::from_utf8(site.get("/metrics").await.body).unwrap();
    let mut lines = metrics.lines();
    let value = lines.find_map(|line| line.strip_prefix("queue_last_backup_timestamp_seconds "));
    value.unwrap().parse::<f64>().unwrap() > 0.0
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_is_to_be_confirmed_counts_only_then() {
    let site = TestNode::start().await;
    let mut stream = site.connect().await;
    let request =
        "GET /admin/backup?confirm=true HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    timeout(TIMEOUT, stream.read_to_end(&mut response)).await.expect("it ends").unwrap();
    assert!(response.ends_with(b"BAKENDOK\r\n0\r\n\r\n") && !has_backup(&site).await);
    let confirmed = site.done("/admin/backup/confirm", "").await;
    assert_eq!(confirmed, json!({"status": "confirmed", "node_id": "n1", "unreachable": []}));
    assert!(has_backup(&site).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_node_gives_no_backup() {
    let site = TestNode::start().await;
    site.handle.stop().await;
    site.get("/admin/backup").await.failed(503, "shutting_down");
}
