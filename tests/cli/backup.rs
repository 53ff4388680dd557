//! `queue backup`: a whole file or none, from a server or from what is left of its data directory.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
    sync::mpsc,
    thread,
};

use flate2::{Compression, write::GzEncoder};
use serde_json::{Value, json};

use rustix::process::Signal;

use crate::harness::{Server, TIMEOUT, User, finish, signal, two_ports, until};

/// A server with some jobs.
fn served(user: &User) -> Server {
    let server = Server::start(user, &user.path("data"));
    let jobs: Vec<String> = (0..200)
        .map(|number| json!({"work_id": format!("j{number}"), "payload": "x".repeat(4096)}))
        .map(|job| job.to_string())
        .collect();
    let file = user.write("jobs.ndjson", &jobs.join("\n"));
    user.queue(&["add", "--file", &file, "--addr", &server.address]).with_code(0);
    server
}

/// A server that answers one request with these bytes and closes.
fn canned(response: Vec<u8>) -> String {
    canned_in_two(response, mpsc::channel().1, vec![])
}

/// The same, in two pieces: the second when it is told to, or nobody is left to tell it.
fn canned_in_two(first: Vec<u8>, go_on: mpsc::Receiver<()>, second: Vec<u8>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte).unwrap();
            head.extend(byte);
        }
        stream.write_all(&first).unwrap();
        let _ = go_on.recv();
        stream.write_all(&second).unwrap();
    });
    address
}

/// How many backups that are not whole are there.
fn partials(user: &User) -> usize {
    let names = fs::read_dir(user.home.path()).unwrap().map(|entry| entry.unwrap().file_name());
    names.filter(|name| name.to_string_lossy().ends_with(".partial")).count()
}

/// A chunked answer with this body; `is_ended`: with its last chunk.
fn chunked(body: &[u8], is_ended: bool) -> Vec<u8> {
    let head = "HTTP/1.1 200 OK\r\ncontent-type: application/octet-stream\r\n\
                transfer-encoding: chunked\r\n\r\n";
    let size = format!("{:x}\r\n", body.len());
    let end: &[u8] = if is_ended { b"\r\n0\r\n\r\n" } else { b"\r\n" };
    [head.as_bytes(), size.as_bytes(), body, end].concat()
}

#[test]
fn a_backup_becomes_a_file_and_says_so() {
    let user = User::new();
    let server = served(&user);
    let file = user.path("whole.backup");
    let name = file.display().to_string();
    let message =
        user.queue(&["backup", &name, "-o", "json", "--addr", &server.address]).with_code(0);
    let response: Value = serde_json::from_str(&message).unwrap();
    let bytes = fs::read(&file).unwrap();
    let expected =
        json!({"status": "written", "file": name, "bytes": bytes.len(), "jobs": 200, "rev": 200});
    assert_eq!(response, expected);
    assert!(bytes.starts_with(b"QUEUEBAK") && bytes.ends_with(b"BAKENDOK"));
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o077, 0, "for its owner alone");
    assert_eq!(partials(&user), 0);
    // It replaces a former one.
    fs::write(&file, "old").unwrap();
    user.queue(&["backup", &name, "--addr", &server.address]).with_code(0);
    assert!(fs::read(&file).unwrap().starts_with(b"QUEUEBAK"));
}

#[test]
#[ignore = "slow"]
fn a_backup_goes_to_stdout_as_it_is() {
    let user = User::new();
    let server = served(&user);
    let output = user.command(&["backup", "-", "--addr", &server.address]).output().unwrap();
    assert_eq!(output.status.code(), Some(0));
    assert!(output.stdout.starts_with(b"QUEUEBAK") && output.stdout.ends_with(b"BAKENDOK"));
    assert_eq!(output.stderr, b"note: the backup has 200 jobs, at rev 200\n");
}

#[test]
#[ignore = "slow"]
fn a_backup_that_is_cut_or_damaged_leaves_no_file() {
    let user = User::new();
    let server = served(&user);
    let whole = user.path("whole.backup");
    let name = whole.display().to_string();
    user.queue(&["backup", &name, "--addr", &server.address]).with_code(0);
    let whole = fs::read(whole).unwrap();
    let half = &whole[..whole.len() / 2];
    let mut damaged = whole.clone();
    damaged[half.len()] ^= 1;
    let file = user.path("torn.backup");
    let name = file.display().to_string();
    for (case, response, reason) in [
        ("the connection is cut", chunked(half, false), "broke off"),
        ("the answer ends early", chunked(half, true), "its end is missing"),
        ("a byte has changed", chunked(&damaged, true), "checksum"),
        ("it is something else", chunked(b"<html>hello</html>", true), "isn't a backup"),
    ] {
        let stderr = user.queue(&["backup", &name, "--addr", &canned(response)]).stderr(5);
        assert!(stderr.contains(reason) && !stderr.contains("no server"), "{case}: {stderr}");
        assert!(!file.exists() && partials(&user) == 0, "{case}");
    }
    // What was there before stays.
    fs::write(&file, "the former one").unwrap();
    user.queue(&["backup", &name, "--addr", &canned(chunked(half, true))]).stderr(5);
    assert_eq!(fs::read_to_string(&file).unwrap(), "the former one");
}

#[test]
#[ignore = "slow"]
fn two_backups_to_the_same_file_at_once_do_not_mix() {
    let user = User::new();
    let server = served(&user);
    let file = user.path("same.backup");
    let name = file.display().to_string();
    let other = chunked(&[b'x'; 4096], true);
    let (go_on, is_to_go_on) = mpsc::channel();
    let address = canned_in_two(other[..2048].to_vec(), is_to_go_on, other[2048..].to_vec());
    let slow = user.command(&["backup", &name, "--addr", &address]).spawn().unwrap();
    assert!(until(TIMEOUT, || partials(&user) == 1));
    user.queue(&["backup", &name, "--addr", &server.address]).with_code(0);
    let whole = fs::read(&file).unwrap();
    go_on.send(()).unwrap();
    finish(slow).stderr(5);
    assert!(fs::read(&file).unwrap() == whole, "the slow one has written into it");
    assert_eq!(partials(&user), 0);
}

#[test]
#[ignore = "slow"]
fn a_backup_that_is_told_to_end_leaves_nothing() {
    let user = User::new();
    let name = user.path("x.backup").display().to_string();
    let (_go_on, is_to_go_on) = mpsc::channel();
    let address = canned_in_two(chunked(b"QUEUEBAK", false), is_to_go_on, vec![]);
    let running = user.command(&["backup", &name, "--addr", &address]).spawn().unwrap();
    assert!(until(TIMEOUT, || partials(&user) == 1));
    signal(&running, Signal::TERM);
    finish(running).stderr(130);
    assert_eq!(partials(&user), 0);
}

#[test]
#[ignore = "slow"]
fn a_file_that_cannot_be_written_and_a_server_that_is_not_there_are_told_apart() {
    let user = User::new();
    let server = served(&user);
    let nowhere = user.path("no/such/folder/x.backup").display().to_string();
    let stderr = user.queue(&["backup", &nowhere, "--addr", &server.address]).stderr(1);
    assert!(stderr.contains("cannot write") && stderr.contains(&nowhere), "{stderr}");
    assert_eq!(server.terminate(), Some(0));
    let file = user.path("x.backup").display().to_string();
    user.queue(&["backup", &file, "--addr", "http://127.0.0.1:1"]).stderr(5);
    assert!(!user.path("x.backup").exists() && partials(&user) == 0);
}

/// The value of the metric for the time of the last backup.
fn last_backup(server: &Server) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", server.port)).unwrap();
    stream
        .write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .unwrap();
    let mut metrics = String::new();
    stream.read_to_string(&mut metrics).unwrap();
    let mut lines = metrics.lines();
    lines
        .find_map(|line| line.strip_prefix("queue_last_backup_timestamp_seconds "))
        .unwrap()
        .to_owned()
}

#[test]
#[ignore = "slow"]
fn only_a_stored_backup_counts_in_the_metric_which_survives_a_restart() {
    let mut user = User::new();
    let server = start(&mut user, "data");
    let none = last_backup(&server);
    // The server sends all of this small backup.
    user.queue(&["backup", "no/such/folder/x.backup"]).stderr(1);
    assert_eq!(last_backup(&server), none);
    let written = user.queue(&["backup", "x.backup", "--timeout", "10m"]);
    assert_eq!((written.code, written.stderr.as_str()), (Some(0), ""));
    let time = last_backup(&server);
    assert_ne!(time, none);
    assert_eq!(server.terminate(), Some(0));
    assert_eq!(last_backup(&start(&mut user, "data")), time);
}

/// Runs a command line that must succeed, and returns its JSON output.
#[track_caller]
fn json_of(user: &User, line: &str) -> Value {
    let words: Vec<&str> = line.split(' ').chain(["-o", "json"]).collect();
    serde_json::from_str(&user.queue(&words).with_code(0)).unwrap()
}

/// Starts a server in the folder `name`, which the user's commands then call.
fn start(user: &mut User, name: &str) -> Server {
    let server = Server::start(user, &user.path(name));
    user.set("QUEUE_ADDR", &server.address);
    server
}

/// A payload that is long enough to be stored in a file, and that [`locate`] finds as `<id>`.
fn payload_of(id: &str) -> String {
    format!("<{id}>{}", "x".repeat(3000))
}

fn add(user: &User, ids: &[&str]) {
    for id in ids {
        json_of(user, &format!("add --id {id} --payload {:?}", payload_of(id)));
    }
}

fn snapshot(server: &Server) {
    let mut stream = TcpStream::connect(("127.0.0.1", server.port)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let request = "POST /admin/snapshot HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

/// All files below a folder with their bytes, sorted by path.
fn files(folder: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let read = |path: PathBuf| match fs::read(&path) {
        Ok(bytes) => vec![(path, bytes)],
        Err(_) => files(&path),
    };
    let mut files: Vec<_> = paths.flat_map(read).collect();
    files.sort();
    files
}

/// The file in a folder that has a job's payload, the file's bytes, and the payload's offset.
fn locate(folder: &Path, id: &str) -> (PathBuf, Vec<u8>, usize) {
    let mark = format!("<{id}>");
    let found = files(folder).into_iter().find_map(|(path, bytes)| {
        let offset = bytes.windows(mark.len()).position(|window| window == mark.as_bytes())?;
        Some((path, bytes, offset))
    });
    found.unwrap()
}

fn damage(folder: &Path, id: &str) {
    let (path, mut bytes, offset) = locate(folder, id);
    bytes[offset + 100] ^= 1;
    fs::write(path, bytes).unwrap();
}

fn run(user: &User, program: &str, words: &[&str]) {
    let status = Command::new(program).args(words).current_dir(user.home.path()).status();
    assert!(status.unwrap().success());
}

#[test]
#[ignore = "slow"]
fn a_single_server_with_a_lost_tail_refuses_to_start_and_the_offline_backup_restores_the_rest() {
    let mut user = User::new();
    let server = start(&mut user, "data");
    add(&user, &["in-snapshot"]);
    snapshot(&server);
    add(&user, &["in-log", "lost"]);
    let claim = |user: &User| {
        let granted = user.queue(&["claim", "--worker", "w"]).with_code(0);
        granted.split(' ').nth(1).unwrap().parse::<u64>().unwrap()
    };
    let lost_token = claim(&user);
    let offline = ["backup", "--data-dir", "data", "x.backup"];
    assert!(user.queue(&offline).stderr(2).contains("in use"));
    // Only the flag selects the offline mode.
    user.set("QUEUE_DATA_DIR", "data");
    assert_eq!(json_of(&user, "backup online.backup")["jobs"], 3);
    assert_eq!(server.terminate(), Some(0));

    let (segment, bytes, offset) = locate(&user.path("data/log"), "lost");
    fs::write(segment, &bytes[..offset]).unwrap();
    let listen = two_ports().to_string();
    let refusal = user.queue(&["serve", "--node-id", "n1", "--listen", &listen]).stderr(1);
    assert!(refusal.contains("queue backup --data-dir"), "{refusal}");

    let inside = user.queue(&["backup", "--data-dir", "data", "data/x.backup"]).stderr(2);
    assert!(inside.contains("outside the data directory"), "{inside}");
    let before = files(&user.path("data"));
    run(&user, "chmod", &["-R", "a-w", "data"]);
    let mut without_key = user.command(&offline);
    let rescued = finish(without_key.env("QUEUE_CLUSTER_KEY_FILE", "missing").spawn().unwrap());
    run(&user, "chmod", &["-R", "u+w", "data"]);
    assert!(rescued.stderr.contains("the latest changes are lost"), "{rescued:?}");
    assert_eq!(rescued.with_code(0), "x.backup");
    assert!(files(&user.path("data")) == before && partials(&user) == 0);

    assert_eq!(json_of(&user, "restore x.backup --data-dir new --node-id n1")["jobs"], 2);
    let _server = start(&mut user, "new");
    for id in ["in-snapshot", "in-log"] {
        assert_eq!(json_of(&user, &format!("get {id}"))["payload"], payload_of(id));
    }
    assert!(claim(&user) > lost_token);
}

#[test]
#[ignore = "slow"]
fn an_offline_backup_rescues_what_is_left_and_says_where_it_stopped() {
    let mut user = User::new();
    user.set("QUEUE_SEGMENT_BYTES", "1048576");
    let server = start(&mut user, "whole");
    add(&user, &["a", "b"]);
    snapshot(&server);
    add(&user, &["c", "d"]);
    for id in ["e", "f", "g", "h", "i"] {
        let file = user.write("payload.json", &format!("\"<{id}>{}\"", "x".repeat(600_000)));
        json_of(&user, &format!("add --id {id} --payload @{file}"));
    }
    assert_eq!(server.terminate(), Some(0));
    let (log, snapshots) = (user.path("data/log"), user.path("data/snapshots"));
    let reset = || {
        drop(fs::remove_dir_all(user.path("data")));
        run(&user, "cp", &["-r", "whole", "data"]);
    };
    let rescue = |jobs: u64, warning: &str| {
        let report = json_of(&user, "backup --data-dir data x.backup");
        assert_eq!(report["jobs"], jobs, "{report}");
        assert!(report["warnings"].to_string().contains(warning), "{report}");
        let again = user.queue(&["backup", "--data-dir", "data", "x.backup"]);
        assert_eq!(again.code == Some(0), warning == "[]", "a partial rescue replaces no file");
        fs::remove_file(user.path("x.backup")).unwrap();
        reset();
    };
    reset();
    rescue(9, "[]");
    damage(&log, "a");
    rescue(9, "0000000001.log is damaged");
    damage(&log, "d");
    rescue(3, "is missing or unusable, so the changes in entries");
    let segments = files(&log);
    let first = String::from_utf8_lossy(&segments[0].1);
    let in_first = ["<e>", "<f>"].iter().filter(|mark| first.contains(**mark)).count();
    fs::remove_file(&segments[1].0).unwrap();
    rescue(4 + in_first as u64, "0000000002.log is missing");
    fs::remove_dir_all(&log).unwrap();
    rescue(2, "has no log segments");
    fs::write(&files(&snapshots)[0].0, "RAFTSNAP").unwrap();
    rescue(9, ".snapshot is unusable");

    fs::remove_dir_all(&snapshots).unwrap();
    fs::remove_file(&segments[0].0).unwrap();
    let stderr = user.queue(&["backup", "--data-dir", "data", "none.backup"]).stderr(1);
    assert!(stderr.contains("nothing in data can be rescued"), "{stderr}");
    user.queue(&["backup", "--data-dir", "whole/log", "none.backup"]).stderr(2);
    assert!(!user.path("none.backup").exists() && partials(&user) == 0);
}

#[test]
#[ignore = "slow"]
fn an_offline_backup_reads_the_directories_of_all_releases() {
    for (version, stored) in [
        (1, "killed"),
        (1, "stopped"),
        (4, "killed"),
        (5, "closed"),
        (6, "killed"),
        (6, "closed"),
        (7, "killed"),
        (7, "closed"),
    ] {
        let user = User::new();
        let release =
            format!("{}/tests/released/log-version-{version}", env!("CARGO_MANIFEST_DIR"));
        run(&user, "tar", &["-xzf", &format!("{release}/{stored}.tar.gz")]);
        let report = json_of(&user, "backup --data-dir data x.backup");
        assert!(report["jobs"].as_u64() > Some(0) && report["warnings"] == json!([]), "{report}");
        assert_eq!(json_of(&user, "backup --verify x.backup")["jobs"], report["jobs"]);
    }
}

#[test]
#[ignore = "slow"]
fn a_job_whose_damaged_payload_was_skipped_runs_only_with_a_new_payload() {
    let mut user = User::new();
    let server = start(&mut user, "data");
    add(&user, &["victim", "sound"]);
    snapshot(&server);
    assert_eq!(server.terminate(), Some(0));
    damage(&user.path("data/payloads"), "victim");
    let refuses_unless_skipped = |user: &User, line: &str| {
        let refusal = user.queue(&line.split(' ').collect::<Vec<_>>()).stderr(4);
        assert!(refusal.contains("victim") && refusal.contains("--skip-damaged"), "{refusal}");
        let report = json_of(user, &format!("{line} --skip-damaged"));
        assert_eq!((&report["jobs"], &report["without_payload"]), (&json!(2), &json!(["victim"])));
    };
    refuses_unless_skipped(&user, "backup --data-dir data offline.backup");
    let server = start(&mut user, "data");
    refuses_unless_skipped(&user, "backup online.backup");
    assert_eq!(json_of(&user, "get victim")["state"], "pending", "the live job is unchanged");
    drop(server);

    json_of(&user, "restore online.backup --data-dir new --node-id n1");
    let server = start(&mut user, "new");
    let victim = json_of(&user, "get victim");
    assert!(victim["state"] == "failed" && victim.get("payload").is_none(), "{victim}");
    assert!(victim["error"].as_str().unwrap().contains("queue change --payload"), "{victim}");
    let claimed = |user: &User| json_of(user, "claim --worker w --max 2").to_string();
    json_of(&user, "retry victim");
    let granted = claimed(&user);
    assert!(granted.contains("<sound>") && !granted.contains("victim"), "{granted}");
    assert_eq!(json_of(&user, "get victim")["state"], "failed");
    // The restored cluster has no damage, so its snapshots and backups work.
    snapshot(&server);
    assert_eq!(json_of(&user, "backup again.backup")["without_payload"], json!(["victim"]));
    json_of(&user, &format!("change victim --payload {:?}", payload_of("victim")));
    json_of(&user, "retry victim");
    assert!(claimed(&user).contains("<victim>"));
}

#[test]
#[ignore = "slow"]
fn a_backup_is_verified_without_a_server_and_without_writing() {
    let user = User::new();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/log-version-6/queue.backup");
    let whole = fs::read(path).unwrap();
    let verify = |bytes: &[u8], file: &str| {
        fs::write(user.path("x"), bytes).unwrap();
        let mut command = user.command(&["backup", "--verify", file]);
        finish(command.stdin(fs::File::open(user.path("x")).unwrap()).spawn().unwrap())
    };
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(&whole).unwrap();
    let packed = gzip.finish().unwrap();
    let plain = verify(&whole, "x").with_code(0);
    let report = json_of(&user, "backup --verify x");
    assert_eq!(plain, format!("{} {}", report["jobs"], report["rev"]));
    assert_eq!(verify(&packed, "-").with_code(0), plain);

    // The snapshot's version, in its first record.
    let mut newer = whole.clone();
    newer[24] = 99;
    let damaged = newer.clone();
    let end = newer.len() - 20;
    let checksum = crc32fast::hash(&newer[..end]).to_le_bytes();
    newer[end + 8..end + 12].copy_from_slice(&checksum);
    for (bytes, reason) in [
        (&whole[..whole.len() - 1], "its end is missing"),
        (&packed[..packed.len() / 2], "its end is missing"),
        (&damaged, "checksum"),
        (&newer, "cannot be restored: the snapshot has version 99"),
        (b"<html>", "isn't a backup"),
    ] {
        let stderr = verify(bytes, "x").stderr(1);
        assert!(stderr.contains(reason), "{stderr}");
    }
    assert_eq!(files(user.home.path()).len(), 1);
    assert_eq!(json_of(&user, &format!("restore {path} --data-dir new"))["jobs"], report["jobs"]);
}
