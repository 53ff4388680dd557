//! Servers with HTTPS that clients trust by `ca_file`, or because the operating system does.

use rustix::process::Signal;

use crate::harness::{Server, TIMEOUT, User, finish, signal, until};

/// A server with a cluster key, its HTTPS address, the file with the certificate of its CA, and a token, which the user
/// has without its pin.
fn closed(user: &mut User) -> (Server, String, String, String) {
    let key = user.path("cluster.key").display().to_string();
    user.queue(&["keygen", "--cluster", &key]).with_code(0);
    let ca = user.queue(&["ca", "--cluster-key-file", &key]).with_code(0);
    user.set("QUEUE_CLUSTER_KEY_FILE", &key);
    let server = Server::start(user, &user.path("data"));
    let https = server.address.replace("http:", "https:");
    let create = ["token", "create", "w", "--scope", "work,manage", "--addr", &server.address];
    let token = user.queue(&create);
    let token = token.with_code(0).trim().to_owned();
    user.set("QUEUE_CLUSTER_KEY_FILE", "");
    user.set("QUEUE_ACCESS_TOKEN", &format!("q0_{}", &token[56..]));
    (server, https, user.write("ca.pem", &ca), token)
}

// Claim: every command trusts the CA in `ca_file`, with and without a token that names another CA. A worker's command does,
// too.
#[test]
#[ignore = "slow"]
fn a_server_is_trusted_by_the_file_of_its_ca() {
    let mut user = User::new();
    let (server, https, ca, token) = closed(&mut user);
    let elsewhere = format!("q1_{}_{}", "a".repeat(52), &token[56..]);
    user.set("QUEUE_ADDR", &https);
    let refused = user.queue(&["add"]).stderr(5);
    assert!(refused.contains("Set ca_file (QUEUE_CA_FILE)"), "{refused}");
    user.queue(&["add", "--id", "j", "--ca-file", &ca]).with_code(0);

    user.set("QUEUE_CA_FILE", "ca.pem");
    let worker = ["worker", "--", "sh", "-c", "cd / && \"$0\" get \"$QUEUE_WORK_ID\""];
    let worker = [&worker[..], &[env!("CARGO_BIN_EXE_queue")]].concat();
    let worker = user.command(&worker).spawn().unwrap();
    let is_done = || user.queue(&["get", "j"]).with_code(0).contains("completed");
    assert!(until(TIMEOUT, is_done), "{:?}", user.queue(&["get", "j", "-o", "json"]));
    signal(&worker, Signal::TERM);
    // The worker reports the start while the command already runs.
    let seen = finish(worker).with_code(0);
    assert!(seen.contains("running") || seen.contains("claimed"), "it saw its own job: {seen}");
    let bench = ["bench", "--duration", "100ms", "--producers", "1", "--consumers", "1"];
    user.queue(&bench).with_code(0);

    // The file replaces the CA that a token names.
    user.set("QUEUE_ACCESS_TOKEN", &elsewhere);
    user.queue(&["add"]).with_code(0);
    let refused = user.queue(&["add", "--ca-file", ""]).stderr(5);
    assert!(refused.contains("the cluster that the access token belongs to"), "{refused}");
    user.set("QUEUE_ACCESS_TOKEN", &token);
    user.queue(&["add", "--addr", &server.address]).with_code(0);
}

#[test]
#[ignore = "slow"]
fn the_cas_of_the_system_count_by_default_and_by_name() {
    let mut user = User::new();
    let (_server, https, ca, _) = closed(&mut user);
    user.set("QUEUE_ADDR", &https);
    user.queue(&["add", "--ca-file", "system"]).stderr(5);
    user.set("SSL_CERT_FILE", &ca);
    user.queue(&["add"]).with_code(0);
    user.queue(&["add", "--ca-file", "system"]).with_code(0);
}

#[test]
fn a_wrong_ca_file_is_named() {
    let mut user = User::new();
    user.set("QUEUE_ADDR", "https://127.0.0.1:9");
    let broken = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    for (text, fault) in [
        ("", "has no certificate"),
        ("queue", "has no certificate"),
        (broken, "has an invalid certificate"),
    ] {
        let file = user.write("ca.pem", text);
        let stderr = user.queue(&["add", "--ca-file", &file]).stderr(2);
        assert!(stderr.contains(&format!("ca_file: {file} {fault}")), "{stderr}");
    }
    let stderr = user.queue(&["add", "--ca-file", "missing.pem"]).stderr(2);
    assert!(stderr.contains("ca_file: cannot read missing.pem: No such file"), "{stderr}");
}
