//! The log of a server whose stderr takes nothing.

use std::{
    fs::OpenOptions,
    io::{ErrorKind, PipeWriter, Write as _, pipe},
    os::{fd::AsRawFd as _, unix::fs::OpenOptionsExt as _},
};

use rustix::fs::OFlags;

use crate::harness::{Server, TIMEOUT, User, two_ports, until};

/// Starts a server that has much to log, with its log there.
fn serve(user: &User, stderr: PipeWriter) -> Server {
    let port = two_ports();
    let (listen, data) = (port.to_string(), user.path("data").display().to_string());
    let words =
        ["serve", "--listen", &listen, "--data-dir", &data, "--node-id", "n1", "--log", "trace"];
    let server = Server::spawn_into(user, port, &words, stderr);
    let requested = || user.queue(&["leader", "--addr", &server.address]).code == Some(0);
    assert!(until(TIMEOUT, requested), "it leads");
    server
}

// Situation: the journal or the terminal that read the log is gone.
#[test]
#[ignore = "slow"]
fn a_server_whose_log_nobody_reads_any_more_serves_on() {
    let user = User::new();
    let (reader, writer) = pipe().unwrap();
    let server = serve(&user, writer);
    drop(reader);
    for id in ["a", "b", "c"] {
        user.queue(&["add", "--id", id, "--addr", &server.address]).with_code(0);
    }
    assert_eq!(server.terminate(), Some(0));
}

// Situation: whoever has the log's other end reads nothing any more, and the pipe is full.
#[test]
#[ignore = "slow"]
fn a_server_whose_log_is_not_read_serves_on() {
    let user = User::new();
    let (_reader, writer) = pipe().unwrap();
    // Opened anew, so that only this end does not block.
    let flags = i32::try_from(OFlags::NONBLOCK.bits()).unwrap();
    let path = format!("/proc/self/fd/{}", writer.as_raw_fd());
    let mut filler = OpenOptions::new().write(true).custom_flags(flags).open(path).unwrap();
    let server = serve(&user, writer);
    let full = loop {
        if let Err(error) = filler.write(&[b'x'; 512]) {
            break error;
        }
    };
    assert_eq!(full.kind(), ErrorKind::WouldBlock);
    for id in ["a", "b", "c"] {
        user.queue(&["add", "--id", id, "--addr", &server.address]).with_code(0);
    }
    assert_eq!(server.terminate(), Some(0));
}
