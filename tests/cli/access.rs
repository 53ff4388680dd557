//! Access tokens, as the command line and a worker have them.

use rustix::process::Signal;

use crate::harness::{Server, TIMEOUT, User, finish, signal, two_ports, until};

#[test]
#[ignore = "slow"]
fn a_server_that_wants_access_tokens_is_used_with_one() {
    let mut user = User::new();
    let access =
        user.write("access", "# two\nwork work-0123456789abcdef\nadmin admin-0123456789abcdef\n");
    let token = user.write("token", "work-0123456789abcdef\n");
    let (port, data) = (two_ports(), user.path("data").display().to_string());
    let listen = port.to_string();
    let words = ["serve", "--data-dir", &data, "--listen", &listen, "--access-file", &access];
    let server = Server::spawn(&user, port, &words);
    user.set("QUEUE_ADDR", &server.address);
    assert!(until(TIMEOUT, || user.queue(&["leader"]).code == Some(6)), "it asks for a token");
    assert!(user.queue(&["add"]).stderr(6).contains("access token"));

    user.set("QUEUE_ACCESS_TOKEN_FILE", &token);
    assert!(until(TIMEOUT, || user.queue(&["leader"]).code == Some(0)));
    user.queue(&["add", "--id", "j"]).with_code(0);
    assert!(user.queue(&["purge", "default"]).stderr(6).contains("for `admin`"));
    // The command of a worker finds the same variable. It may be faster than the worker's report that the job runs.
    let command = "while \"$0\" get \"$QUEUE_WORK_ID\" | grep -q claimed; do sleep 0.02; done; \
                   \"$0\" get \"$QUEUE_WORK_ID\" -o json";
    let program = env!("CARGO_BIN_EXE_queue");
    let worker = ["worker", "--", "sh", "-c", command, program];
    let worker = user.command(&worker).spawn().unwrap();
    let is_done = || user.queue(&["get", "j"]).with_code(0).contains("completed");
    assert!(until(TIMEOUT, is_done), "{:?}", user.queue(&["get", "j", "-o", "json"]));
    signal(&worker, Signal::TERM);
    assert!(finish(worker).with_code(0).contains("running"), "it saw its own job");

    let short = user.write("short", "secret");
    let stderr = user.queue(&["leader", "--access-token-file", &short]).stderr(2);
    assert!(stderr.contains("access_token_file: ") && !stderr.contains("secret"));
    let words = ["serve", "--data-dir", &data, "--access-file", &short];
    assert!(user.queue(&words).stderr(2).contains("access_file: "));
}

#[test]
fn a_token_is_made_used_and_revoked() {
    let mut user = User::new();
    // The log has everything that a server can say.
    user.set("QUEUE_LOG", "trace");
    let data = user.path("data");
    let server = Server::start(&user, &data);
    user.set("QUEUE_ADDR", &server.address);
    let create = ["token", "create", "mailer", "--scope", "work", "--expires", "90d"];
    let secret = user.queue(&create).with_code(0);
    assert!(secret.starts_with("q0_") && secret.lines().count() == 1, "{secret}");
    let message = user.queue(&create).stderr(4);
    assert!(message.contains("already an access token mailer"), "{message}");
    assert_eq!(user.queue(&["token", "list"]).with_code(0), "mailer");
    let table = user.queue(&["token", "list", "-o", "table"]).with_code(0);
    assert!(table.contains("work") && table.contains("(in 89 d 23 h)"), "{table}");

    let file = user.write("token", &format!("{secret}\n"));
    let with_token =
        |words: &[&str]| user.queue(&[words, &["--access-token-file", &file]].concat());
    with_token(&["add", "--id", "j"]).with_code(0);
    assert!(with_token(&["purge", "default"]).stderr(6).contains("for `admin` or `manage`"));
    with_token(&["token", "list"]).stderr(6);
    let backup = user.path("backup").display().to_string();
    user.queue(&["backup", &backup]).with_code(0);
    assert_eq!(user.queue(&["token", "revoke", "mailer"]).with_code(0), "deleted");
    assert!(with_token(&["add"]).stderr(6).contains("revoked"));
    user.queue(&["token", "revoke", "mailer"]).stderr(3);
    let message = user.queue(&["token", "crate", "x"]).stderr(2);
    assert!(message.contains("create"), "{message}");
    user.queue(&["add"]).with_code(0);

    // Neither the log nor any file of the server has the secret.
    std::fs::remove_file(&file).unwrap();
    let has_secret = std::process::Command::new("grep")
        .args(["--recursive", "--text", "--files-with-matches", &secret])
        .arg(user.home.path())
        .output()
        .unwrap();
    assert_eq!(String::from_utf8(has_secret.stdout).unwrap(), "");
}

// A worker needs a token for `claim` and nothing else.
#[test]
#[ignore = "slow"]
fn a_worker_works_with_a_token_for_claims() {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    user.queue(&["add", "--id", "j"]).with_code(0);
    let secret = user.queue(&["token", "create", "w", "--scope", "claim"]).with_code(0);
    let file = user.write("token", &secret);
    let worker = ["worker", "--access-token-file", &file, "--", "true"];
    let worker = user.command(&worker).spawn().unwrap();
    let is_done = || user.queue(&["get", "j"]).with_code(0).contains("completed");
    assert!(until(TIMEOUT, is_done), "{:?}", user.queue(&["get", "j", "-o", "json"]));
    signal(&worker, Signal::TERM);
    finish(worker).with_code(0);
}
