//! Erases one customer's jobs on three servers, and searches the servers' files for them.

use std::{
    collections::BTreeSet,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use serde_json::{Value, json};

use crate::support::{Caller, Cluster, Timers};

const ERASED: &str = "ann";
const KEPT: &str = "bob";
/// Each customer has these jobs.
const JOBS: [&str; 5] = ["old-short", "old-long", "new-short", "new-long", "new-failed"];
const PARTS: [&str; 5] = ["payload", "log", "checkpoint", "result", "error"];

/// What every text of a customer begins with. Ids and shares, which outlast a discard, don't contain it.
fn marker(customer: &str) -> String {
    format!("confidential-{customer}-")
}

fn caller(cluster: &Cluster, server: usize) -> Caller {
    Caller::to(&cluster.addresses()[server..=server])
}

fn get(cluster: &Cluster, server: usize, path: &str) -> Value {
    caller(cluster, server).insist("GET", path, None).1
}

fn post(cluster: &Cluster, server: usize, path: &str, body: &Value) -> Value {
    let (status, response) = caller(cluster, server).insist("POST", path, Some(body));
    assert!(status < 300, "{path} {body}: {response}");
    response
}

/// Adds and finishes a job, with the customer's marker in each part.
fn run_job(cluster: &Cluster, server: usize, customer: &str, job: &str) {
    let id = format!("{customer}-{job}");
    let text = |part: &str| format!("{}{part}", marker(customer));
    let padding = if job.ends_with("long") { 20 * state::STORED_MIN } else { 0 };
    let payload = text("payload") + &".".repeat(padding);
    let add = json!({"work_id": id, "share": customer, "payload": payload, "lease_ms": "10m"});
    post(cluster, server, "/work/add", &add);

    let claim = json!({"node_id": "w", "request_id": id});
    let token = post(cluster, server, "/work/claim", &claim)["work"]["token"].take();
    let log =
        json!({"work_id": id, "token": token, "offset": 0, "text": text("log"), "last": true});
    cluster.eventually("the log is stored", || {
        let response = post(cluster, server, "/work/logs", &json!({"items": [log]}));
        (response["items"][0]["status"] == "stored").then_some(())
    });
    let save = json!({"work_id": id, "token": token, "number": 1, "value": text("checkpoint")});
    post(cluster, server, "/work/save", &save);

    if job.ends_with("failed") {
        let fail = json!({"work_id": id, "token": token, "retry": false, "error": text("error")});
        post(cluster, server, "/work/fail", &fail);
    } else {
        let complete = json!({"work_id": id, "token": token, "result": text("result")});
        post(cluster, server, "/work/complete", &complete);
    }
}

/// Runs these jobs for both customers, through each server in turn, so that all servers have logs.
fn run_jobs(cluster: &Cluster, jobs: &[&str]) {
    for (job, server) in jobs.iter().zip((0..3).cycle()) {
        run_job(cluster, server, ERASED, job);
        run_job(cluster, server, KEPT, job);
    }
}

fn await_start(cluster: &Cluster, server: usize) {
    cluster.wait_ready(server);
    cluster.eventually("the archive is open, and the log has switched", || {
        let status = get(cluster, server, "/status");
        let has_switched = status["log_version"]["in_force"] == state::VERSION;
        (has_switched && status["archive"]["available"] == true).then_some(())
    });
}

/// Moves this many finished jobs to the archives, without waiting for their retention: a server that is short of memory has them
/// evicted everywhere.
fn archive_early(cluster: &mut Cluster, jobs: usize) {
    let follower = (cluster.leader() + 1) % 3;
    cluster.kill(follower);
    cluster.environment.push(("QUEUE_MEMORY_MAX_BYTES".to_owned(), (1 << 20).to_string()));
    cluster.start(follower);
    cluster.environment.pop();
    await_archives(cluster, jobs);

    // The other servers would remember the shortage for a while, and evict newer jobs too.
    restart_all(cluster);
    await_archives(cluster, jobs);
}

fn restart_all(cluster: &mut Cluster) {
    cluster.kill_all();
    cluster.start_all();
    (0..3).for_each(|server| await_start(cluster, server));
}

fn await_archives(cluster: &Cluster, jobs: usize) {
    for server in 0..3 {
        cluster.eventually("the jobs are archived", || {
            (get(cluster, server, "/status")["archive"]["jobs"] == jobs).then_some(())
        });
    }
}

/// Three servers with the jobs of both customers. The old jobs are archived, and each server has a snapshot with the new ones.
fn two_customers() -> Cluster {
    let mut cluster = Cluster::from_three_with(Timers::Wide, &[]);
    (0..3).for_each(|server| await_start(&cluster, server));
    let (old, new) = JOBS.split_at(2);
    run_jobs(&cluster, old);
    archive_early(&mut cluster, 2 * old.len());
    run_jobs(&cluster, new);

    for server in 0..3 {
        // This read waits until the server has applied all jobs.
        let counted = get(&cluster, server, &format!("/work/count?archived=true&share={ERASED}"));
        assert_eq!(counted["count"], JOBS.len());
        assert_eq!(caller(&cluster, server).insist("POST", "/admin/snapshot", None).0, 200);
    }
    cluster
}

/// Discards all jobs of the erased customer. Returns the servers whose archives weren't searched.
fn discard(cluster: &Cluster, server: usize) -> BTreeSet<String> {
    let filter = json!({"share": ERASED, "state": ["completed", "failed", "cancelled", "expired"]});
    let mut unsearched = BTreeSet::new();
    let mut count = 0;
    let mut after = Value::Null;
    for call in 0..20 {
        let request = json!({"do": "discard", "where": filter, "after": after, "request_id": format!("erase-{call}")});
        let mut response = post(cluster, server, "/work/bulk", &request);
        count += response["count"].as_u64().expect("a count");
        let servers = response["unsearched"].as_array().into_iter().flatten();
        unsearched.extend(servers.filter_map(Value::as_str).map(str::to_owned));

        after = response["next"].take();
        if after.is_null() {
            assert_eq!(count, JOBS.len() as u64);
            return unsearched;
        }
    }
    panic!("the discard has no last call");
}

/// What a server shows of a customer's jobs, without the revisions.
fn read_jobs(cluster: &Cluster, server: usize, customer: &str) -> Value {
    let read = |verb: &str, job: &str| {
        let path = format!("/work/{verb}/{customer}-{job}");
        let mut response = cluster.eventually("all servers respond", || {
            let response = get(cluster, server, &path);
            response["unreachable"].as_array().is_none_or(Vec::is_empty).then_some(response)
        });
        response["rev"] = Value::Null;
        response
    };
    let read_job = |job: &&str| {
        json!([read("get", job), read("saved", job)["checkpoint"], read("logs", job)["pieces"]])
    };
    JOBS.iter().map(read_job).collect()
}

/// Checks that every server shows nothing of the erased customer, and this of the other one.
fn assert_only_one_is_erased(cluster: &Cluster, kept: &Value) {
    for server in 0..3 {
        let erased = read_jobs(cluster, server, ERASED).to_string();
        assert!(!erased.contains(&marker(ERASED)), "n{}: {erased}", server + 1);
        assert_eq!(read_jobs(cluster, server, KEPT), *kept, "n{}", server + 1);
        assert_eq!(get(cluster, server, "/work/count?archived=true")["count"], JOBS.len());
    }
}

/// Reads the jobs of the customer that is kept, which must show every part.
fn read_kept_jobs(cluster: &Cluster) -> Value {
    let jobs = read_jobs(cluster, 0, KEPT);
    for part in PARTS {
        assert!(jobs.to_string().contains(&(marker(KEPT) + part)), "no {part} in {jobs}");
    }
    jobs
}

/// The files below a folder that contain this text. A running server may delete files meanwhile.
fn files_with(folder: &Path, text: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            found.extend(files_with(&path, text));
            continue;
        }
        match fs::read(&path) {
            Ok(bytes) if String::from_utf8_lossy(&bytes).contains(text) => found.push(path),
            Ok(_) => {}
            Err(error) => assert_eq!(error.kind(), ErrorKind::NotFound, "{}", path.display()),
        }
    }
    found
}

/// Waits until a server has the erased customer's text in each kind of file, so that a search can find it there.
fn await_files(cluster: &Cluster, server: usize) {
    let directory = cluster.data_dir(server);
    for folder in ["log", "snapshots", "payloads", "archive", "logs"] {
        cluster.eventually(&format!("n{}/{folder} has the customer's text", server + 1), || {
            files_with(&directory.join(folder), &marker(ERASED)).pop()
        });
    }
    for part in PARTS {
        assert!(!files_with(&directory, &(marker(ERASED) + part)).is_empty(), "{part}");
    }
}

#[test]
#[ignore = "slow"]
fn after_a_discard_and_a_compaction_no_file_has_the_customers_data() {
    let mut cluster = two_customers();
    let kept = read_kept_jobs(&cluster);
    (0..3).for_each(|server| await_files(&cluster, server));

    let leader = cluster.leader();
    let stopped = (leader + 1) % 3;
    cluster.kill(stopped);
    let unsearched = discard(&cluster, leader);
    assert_eq!(unsearched, BTreeSet::from([cluster.voters[stopped].label.clone()]));

    cluster.start(stopped);
    await_start(&cluster, stopped);
    assert_only_one_is_erased(&cluster, &kept);

    for server in 0..3 {
        let (status, response) = caller(&cluster, server).insist("POST", "/admin/compact", None);
        let label = &cluster.voters[server].label;
        assert_eq!(
            json!([status, response["status"], response["node_id"]]),
            json!([200, "compacted", label])
        );
    }
    // This folder has the data directories, and what the servers have printed.
    let found = files_with(cluster.directory.path(), &marker(ERASED));
    assert!(found.is_empty(), "{found:#?}");
    assert_only_one_is_erased(&cluster, &kept);

    // The rewritten files are enough to start from.
    restart_all(&mut cluster);
    assert_only_one_is_erased(&cluster, &kept);
}

// Situation: the servers start from snapshots and archives that still have the jobs.
#[test]
#[ignore = "slow"]
fn erased_jobs_stay_erased_after_a_restart_without_a_compaction() {
    let mut cluster = two_customers();
    let kept = read_kept_jobs(&cluster);
    (0..3).for_each(|server| await_files(&cluster, server));
    assert_eq!(discard(&cluster, 0), BTreeSet::new());

    restart_all(&mut cluster);
    assert_only_one_is_erased(&cluster, &kept);
}
