//! `queue backup`: a whole file or none.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpListener,
    os::unix::fs::PermissionsExt as _,
    sync::mpsc,
    thread,
};

use serde_json::{Value, json};

use rustix::process::Signal;

use crate::harness::{Server, TIMEOUT, User, finish, signal, until};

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

/// api 4.backup
#[test]
fn a_backup_becomes_a_file_and_says_so() {
    let user = User::new();
    let server = served(&user);
    let file = user.path("whole.backup");
    let name = file.display().to_string();
    let said = user.queue(&["backup", &name, "-o", "json", "--addr", &server.address]).with_code(0);
    let said: Value = serde_json::from_str(&said).unwrap();
    let bytes = fs::read(&file).unwrap();
    assert_eq!(said, json!({"status": "written", "file": name, "bytes": bytes.len()}));
    assert!(bytes.starts_with(b"QUEUEBAK") && bytes.ends_with(b"BAKENDOK"));
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o077, 0, "for its owner alone");
    assert_eq!(partials(&user), 0);
    // It replaces a former one.
    fs::write(&file, "old").unwrap();
    user.queue(&["backup", &name, "--addr", &server.address]).with_code(0);
    assert!(fs::read(&file).unwrap().starts_with(b"QUEUEBAK"));
}

#[test]
fn a_backup_goes_to_stdout_as_it_is() {
    let user = User::new();
    let server = served(&user);
    let output = user.command(&["backup", "-", "--addr", &server.address]).output().unwrap();
    assert_eq!(output.status.code(), Some(0));
    assert!(output.stdout.starts_with(b"QUEUEBAK") && output.stdout.ends_with(b"BAKENDOK"));
}

#[test]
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
        let complaint = user.queue(&["backup", &name, "--addr", &canned(response)]).complaint(5);
        assert!(complaint.contains(reason), "{case}: {complaint}");
        assert!(!file.exists() && partials(&user) == 0, "{case}");
    }
    // What was there before stays.
    fs::write(&file, "the former one").unwrap();
    user.queue(&["backup", &name, "--addr", &canned(chunked(half, true))]).complaint(5);
    assert_eq!(fs::read_to_string(&file).unwrap(), "the former one");
}

#[test]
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
    finish(slow).complaint(5);
    assert!(fs::read(&file).unwrap() == whole, "the slow one has written into it");
    assert_eq!(partials(&user), 0);
}

#[test]
fn a_backup_that_is_told_to_end_leaves_nothing() {
    let user = User::new();
    let name = user.path("x.backup").display().to_string();
    let (_go_on, is_to_go_on) = mpsc::channel();
    let address = canned_in_two(chunked(b"QUEUEBAK", false), is_to_go_on, vec![]);
    let running = user.command(&["backup", &name, "--addr", &address]).spawn().unwrap();
    assert!(until(TIMEOUT, || partials(&user) == 1));
    signal(&running, Signal::TERM);
    finish(running).complaint(130);
    assert_eq!(partials(&user), 0);
}

#[test]
fn a_file_that_cannot_be_written_and_a_server_that_is_not_there_are_told_apart() {
    let user = User::new();
    let server = served(&user);
    let nowhere = user.path("no/such/folder/x.backup").display().to_string();
    let complaint = user.queue(&["backup", &nowhere, "--addr", &server.address]).complaint(1);
    assert!(complaint.contains("cannot write") && complaint.contains(&nowhere), "{complaint}");
    assert_eq!(server.terminate(), Some(0));
    let file = user.path("x.backup").display().to_string();
    user.queue(&["backup", &file, "--addr", "http://127.0.0.1:1"]).complaint(5);
    assert!(!user.path("x.backup").exists() && partials(&user) == 0);
}
