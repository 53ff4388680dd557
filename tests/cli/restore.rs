//! `queue restore`: a backup becomes a cluster.

use std::fs;

use serde_json::{Value, json};

use crate::harness::{Server, User};

/// The token that a claim prints.
fn claim(user: &User, server: &Server) -> u64 {
    let message = user.queue(&["claim", "--worker", "w", "--addr", &server.address]).with_code(0);
    message.split(' ').nth(1).unwrap().parse().unwrap()
}

#[test]
fn a_backup_becomes_a_cluster_with_its_jobs_and_higher_tokens() {
    let user = User::new();
    let old = Server::start(&user, &user.path("old"));
    for job in ["held", "open"] {
        user.queue(&["add", "--id", job, "--addr", &old.address]).with_code(0);
    }
    let held = claim(&user, &old);
    let file = user.path("x.backup").display().to_string();
    user.queue(&["backup", &file, "--addr", &old.address]).with_code(0);
    // The backup does not know of this grant: no other may get its token.
    let lost = claim(&user, &old);
    assert_eq!(old.terminate(), Some(0));

    let data = user.path("new").display().to_string();
    let words = ["restore", &file, "--data-dir", &data, "--node-id", "n1", "-o", "json"];
    let response: Value = serde_json::from_str(&user.queue(&words).with_code(0)).unwrap();
    let rev = response["rev"].as_u64().unwrap();
    let peer = "127.0.0.1:8771";
    let expected =
        json!({"status": "restored", "data_dir": data, "peer_addr": peer, "rev": rev, "jobs": 2});
    assert_eq!(response, expected);
    assert!(rev > 1 << 42);

    let new = Server::start(&user, &user.path("new"));
    let token = held.to_string();
    let complete = ["complete", "held", "--token", &token, "--addr", &new.address];
    user.queue(&complete).with_code(0);
    let granted = claim(&user, &new);
    assert!(granted > lost && granted > rev, "{granted}");
}

#[test]
#[ignore = "slow"]
fn what_is_no_backup_or_no_empty_directory_is_refused_and_nothing_is_touched() {
    let user = User::new();
    let server = Server::start(&user, &user.path("data"));
    let file = user.path("x.backup").display().to_string();
    user.queue(&["backup", &file, "--addr", &server.address]).with_code(0);
    let whole = fs::read(&file).unwrap();
    let mut damaged = whole.clone();
    damaged[whole.len() / 2] ^= 1;
    let bad = user.path("bad.backup");
    let (name, data) = (bad.display().to_string(), user.path("new").display().to_string());
    for (bytes, reason) in [
        (&whole[..whole.len() - 1], "its end is missing"),
        (&damaged, "checksum"),
        (b"<html>", "isn't a backup"),
    ] {
        fs::write(&bad, bytes).unwrap();
        let stderr = user.queue(&["restore", &name, "--data-dir", &data]).stderr(1);
        assert!(stderr.contains(&name) && stderr.contains(reason), "{stderr}");
    }
    let missing = user.queue(&["restore", "no.backup", "--data-dir", &data]).stderr(1);
    assert!(missing.contains("no.backup"), "{missing}");
    assert!(!user.path("new").exists());

    let taken = user.path("data").display().to_string();
    let words = ["restore", &file, "--data-dir", &taken, "--node-id", "n1"];
    let stderr = user.queue(&words).stderr(2);
    assert!(stderr.contains("in use"), "{stderr}");
    assert_eq!(server.terminate(), Some(0));
    let stderr = user.queue(&words).stderr(2);
    assert!(stderr.contains("isn't empty"), "{stderr}");
}
