//! Servers and workers whose files hang, as on a dead network mount. A named pipe without a writer plays such a file.

use std::{
    fs,
    io::Write as _,
    net::TcpStream,
    os::unix::{fs::PermissionsExt as _, net::UnixDatagram},
    path::Path,
    process::Command,
};

use crate::harness::{Server, TIMEOUT, User, two_ports};

const TOKEN: &str = "0123456789abcdef";

fn hang(file: &Path) {
    let pipe = file.with_extension("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    fs::rename(pipe, file).unwrap();
}

/// Starts a server with a single thread for requests, so that any blocking call stops it. Returns it with a client.
fn serve(owner: &mut User) -> (Server, User) {
    owner.set("TOKIO_WORKER_THREADS", "1");
    let (port, access) = (two_ports(), owner.write("access", &format!("admin {TOKEN}")));
    let words =
        ["serve", "--listen", &port.to_string(), "--access-file", &access, "--data-dir", "data"];
    let (server, mut client) = (Server::spawn(owner, port, &words), User::new());
    client.set("QUEUE_ADDR", &server.address);
    client.set("QUEUE_ACCESS_TOKEN", TOKEN);
    server.await_leader(&client);
    (server, client)
}

#[test]
#[ignore = "slow"]
fn a_reload_that_hangs_stops_no_other_request() {
    let mut owner = User::new();
    let (_server, client) = serve(&mut owner);
    hang(&owner.path("access"));
    client.queue(&["reload", "--timeout", "500ms"]).with_code(5);
    client.queue(&["add"]).with_code(0);
}

#[test]
#[ignore = "slow"]
fn a_time_zone_file_that_hangs_stops_no_other_request() {
    let mut owner = User::new();
    fs::create_dir_all(owner.path("zones/Europe")).unwrap();
    hang(&owner.path("zones/Europe/Berlin"));
    owner.set("TZDIR", &owner.path("zones").display().to_string());
    let (_server, client) = serve(&mut owner);
    let set = ["schedule", "set", "s", "--cron", "0 3 * * *", "--time-zone", "Europe/Berlin"];
    client.queue(&[&set[..], &["--timeout", "500ms"]].concat()).with_code(5);
    client.queue(&["add"]).with_code(0);
}

// Situation: the container's `/proc/stat` comes from a FUSE daemon that hangs.
#[test]
#[expect(clippy::print_stderr, reason = "a skipped test says so")]
#[ignore = "slow"]
fn the_metrics_do_not_read_proc_stat() {
    let folder = User::new();
    hang(&folder.path("stat"));
    let script = format!(
        "#!/bin/sh\nexec unshare -rm sh -c 'mount --bind {} /proc/stat && exec \"$@\"' sh '{}' \"$@\"",
        folder.path("stat").display(),
        env!("CARGO_BIN_EXE_queue")
    );
    let queue = folder.write("queue", &script);
    fs::set_permissions(&queue, fs::Permissions::from_mode(0o755)).unwrap();
    let mut owner = User::from_queue(Path::new(&queue));
    if owner.queue(&["--version"]).code != Some(0) {
        eprintln!("skipped: `unshare -rm` can't mount a file here");
        return;
    }
    let (server, _client) = serve(&mut owner);
    let mut stream = TcpStream::connect(("127.0.0.1", server.port)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let headers = format!("Host: localhost\r\nAuthorization: Bearer {TOKEN}\r\nConnection: close");
    write!(stream, "GET /metrics HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
    assert!(std::io::read_to_string(stream).unwrap().contains("process_start_time_seconds"));
}

#[test]
#[ignore = "slow"]
fn a_server_stops_although_systemd_accepts_no_notification() {
    let mut owner = User::new();
    let socket = owner.path("notify");
    let _unread = UnixDatagram::bind(&socket).unwrap();
    // A sender's own buffer may be full before the receiver's queue is, so fill until a new sender is refused.
    let send = || {
        let sender = UnixDatagram::unbound().unwrap();
        sender.set_nonblocking(true).unwrap();
        sender.send_to(b"x", &socket)
    };
    while send().is_ok() {}
    owner.set("NOTIFY_SOCKET", &socket.display().to_string());
    let (server, _client) = serve(&mut owner);
    assert_eq!(server.terminate(), Some(0));
}

#[test]
#[ignore = "slow"]
fn a_worker_whose_token_file_hangs_goes_on() {
    let (mut owner, mut user) = (User::new(), User::new());
    let (server, client) = serve(&mut owner);
    let file = user.write("token", TOKEN);
    user.set("QUEUE_ADDR", &server.address);
    user.set("QUEUE_ACCESS_TOKEN_FILE", &file);
    let mut worker = user.command(&["worker", "--no-gossip", "--", "echo", "1"]).spawn().unwrap();
    let run_job = || client.queue(&["add", "--wait=20s"]).code;
    let before = run_job();
    hang(Path::new(&file));
    let after = run_job();
    worker.kill().unwrap();
    worker.wait().unwrap();
    assert_eq!([before, after], [Some(0); 2]);
}
