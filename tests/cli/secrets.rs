//! A closed server and its secrets: keys that are missing or misplaced, files that others could read, and ends that come near.

use std::{
    fs,
    io::Write as _,
    os::unix::{
        fs::{MetadataExt as _, PermissionsExt as _, chown},
        process::CommandExt as _,
    },
    path::Path,
    process::{Command, Stdio},
};

use flate2::{Compression, write::GzEncoder};
use rcgen::{CertificateParams, KeyPair};
use serde_json::Value;

use crate::harness::{CommandOutput, Server, TIMEOUT, User, finish, two_ports, until};

/// A user who is the operator of a closed server. The server's settings are in `config.toml`, and its data in `data`.
fn closed(settings: &str, user: &mut User) -> Server {
    let key = user.write("cluster.key", &"5e".repeat(32));
    let config = user.write("config.toml", &format!("cluster_key_file = {key:?}\n{settings}"));
    user.set("QUEUE_CONFIG", &config);
    let server = Server::start(user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    server
}

/// Runs `queue` with these bytes in a pipe.
pub(crate) fn piped(user: &User, words: &[&str], input: &[u8]) -> CommandOutput {
    let mut child = user.command(words).stdin(Stdio::piped()).spawn().unwrap();
    // The command may end before it has read everything.
    drop(child.stdin.take().unwrap().write_all(input));
    finish(child)
}

/// Checks that only the owner can read a directory and its folders.
fn assert_private(directory: &Path) {
    assert_eq!(directory.metadata().unwrap().mode() & 0o777, 0o700, "{}", directory.display());
    for folder in ["log", "snapshots", "payloads", "archive"].map(|name| directory.join(name)) {
        assert!(
            !folder.metadata().is_ok_and(|metadata| metadata.mode() & 0o077 != 0),
            "{}",
            folder.display()
        );
    }
}

#[test]
#[ignore = "slow"]
fn a_secret_in_place_of_its_file_is_refused_and_not_printed() {
    let key = "5e".repeat(32);
    let pem = KeyPair::generate().unwrap().serialize_pem();
    for (variable, words) in [
        ("QUEUE_CLUSTER_KEY_FILE", &["serve"][..]),
        ("QUEUE_CLUSTER_KEY_FILE", &["serve", "--print-config"]),
        ("QUEUE_CLUSTER_KEY_FILE", &["ca"]),
        ("QUEUE_GOSSIP_KEY_FILE", &["serve"]),
        ("QUEUE_ACCESS_FILE", &["restore", "backup"]),
        ("QUEUE_TLS_KEY_FILE", &["serve"]),
    ] {
        for secret in [format!("{key}\n"), format!("# The cluster key.\n{key}\n"), pem.clone()] {
            let mut user = User::new();
            user.set(variable, &secret);
            let message = user.queue(words).stderr(2);
            assert!(message.contains("must be the name of a file"), "{variable}: {message}");
            assert!(!secret.lines().any(|line| message.contains(line)), "{variable}: {message}");
        }
    }
    let mut user = User::new();
    user.set("QUEUE_GOSSIP_KEY_FILE", &key);
    assert!(!user.queue(&["worker", "--help"]).with_code(0).contains(&key));
    // Container engines name their folders so.
    fs::create_dir(user.path(&key)).unwrap();
    user.set("QUEUE_CLUSTER_KEY_FILE", &(user.write(&format!("{key}/key"), &key) + "\n"));
    user.queue(&["ca"]).with_code(0);
}

#[test]
#[ignore = "slow"]
fn status_and_metrics_warn_before_an_outage() {
    let mut user = User::new();
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(["queue.test".to_owned()]).unwrap();
    let chain = user.write("chain.pem", &params.self_signed(&key).unwrap().pem());
    let key = user.write("key.pem", &key.serialize_pem());
    let server = closed(&format!("tls_cert_file = {chain:?}\ntls_key_file = {key:?}\n"), &mut user);
    let create = |name, end| {
        let token = user.queue(&["token", "create", name, "--scope", "read", "--expires", end]);
        user.write(name, &token.with_code(0))
    };
    let [reader, mailer, _] = [("reader", "90d"), ("mailer", "50m"), ("unused", "50m")]
        .map(|(name, end)| create(name, end));
    let problems = || {
        let words =
            ["status", "-o", "json", "--config", "/dev/null", "--access-token-file", &reader];
        let status: Value = serde_json::from_str(&user.queue(&words).with_code(0)).unwrap();
        let all = status["troubles"].as_array().unwrap().iter();
        all.map(|value| format!("{} {}", value["code"], value["text"]))
            .collect::<Vec<_>>()
            .join("\n")
    };
    let await_trouble = |code: &str, part: &str| {
        let is_there = || problems().lines().any(|line| line.contains(code) && line.contains(part));
        assert!(until(TIMEOUT, is_there), "{code}, {part}: {}", problems());
    };
    assert_eq!(problems(), "");
    user.queue(&["status", "--access-token-file", &mailer]).with_code(0);
    await_trouble("token_expiring", "soon: mailer in ");

    let ca = user.write("ca.pem", &user.queue(&["ca"]).with_code(0));
    let bearer = format!("Authorization: Bearer {}", fs::read_to_string(&reader).unwrap());
    let url = server.address.replace("http:", "https:") + "/metrics";
    let curl = Command::new("curl")
        .args(["-sm30", "--noproxy", "*", "--cacert", &ca, "-H", &bearer, &url])
        .output();
    let metrics = String::from_utf8(curl.unwrap().stdout).unwrap();
    let value = |series: &str| -> Option<f64> {
        metrics.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
    };
    let left = |token| value(&format!("queue_token_expires_in_seconds{{token=\"{token}\"}}"));
    assert!(left("mailer").is_some_and(|left| (2_000.0..3_100.0).contains(&left)), "{metrics}");
    assert!(left("unused").is_none() && value("queue_certificate_expires_in_seconds") > Some(1e9));

    for (file, wrong, code, part) in [
        (
            "key.pem",
            KeyPair::generate().unwrap().serialize_pem(),
            "certificate_unusable",
            "another certificate",
        ),
        ("cluster.key", "7a".repeat(32), "settings_unusable", "none of the keys"),
        ("config.toml", String::new(), "settings_unusable", "a closed cluster"),
    ] {
        let right = fs::read_to_string(user.path(file)).unwrap();
        user.write(file, &wrong);
        await_trouble(code, part);
        if file == "key.pem" {
            assert!(user.queue(&["reload"]).stderr(2).contains(part));
        }
        user.write(file, &right);
    }
    user.queue(&["token", "revoke", "mailer"]).with_code(0);
    assert!(until(TIMEOUT, || problems().is_empty()), "{}", problems());
}

// Situation: all that is left of a closed cluster is a compressed backup. Claim: it is restored from a pipe, doesn't start without a
// key, and the way out that the restore names brings a client back under a new key.
#[test]
#[ignore = "slow"]
fn a_closed_backup_needs_a_key_and_says_what_a_new_one_means() {
    let mut user = User::new();
    let old = closed("", &mut user);
    user.queue(&["add", "--id", "kept", "--payload", &format!("{:?}", "x".repeat(999))])
        .with_code(0);
    let token = user.queue(&["token", "create", "app", "--scope", "work"]).with_code(0);
    // `/dev/fd/1` is a pipe here, as with `>(gzip)`. The report follows the backup.
    let backup = user.command(&["backup", "/dev/fd/1"]).output().unwrap().stdout;
    let backup = backup.strip_suffix(b"/dev/fd/1\n").unwrap();
    assert_eq!(old.terminate(), Some(0));
    assert_private(&user.path("data"));
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(backup).unwrap();
    let packed = gzip.finish().unwrap();

    let mut user = User::new();
    fs::write(user.path("backup.gz"), &packed).unwrap();
    let restore = |user: &User, file, directory, input: &[u8]| {
        piped(user, &["restore", file, "--node-id", "n1", "--data-dir", directory], input)
    };
    for (input, fault) in [
        (&packed[..packed.len() / 2], "its end is missing"),
        (&backup[..backup.len() / 2], "its end is missing"),
        (b"\x28\xb5\x2f\xfd", "zstd -dc"),
        (b"", "isn't a backup"),
    ] {
        let message = restore(&user, "-", "new", input).stderr(1);
        assert!(message.contains(fault), "{message}");
    }
    assert_eq!(fs::read_dir(user.home.path()).unwrap().count(), 1, "nothing is left behind");
    restore(&user, "/dev/stdin", "plain", backup).with_code(0);
    let output = restore(&user, "-", "new", &packed);
    assert!(
        output.code == Some(0) && output.stderr.contains("without `cluster_key_file`"),
        "{output:?}"
    );
    assert_private(&user.path("new"));
    let listen = two_ports().to_string();
    let message = user.queue(&["serve", "--data-dir", "new", "--listen", &listen]).stderr(2);
    assert!(message.contains("error: cluster_key_file: is required"), "{message}");

    user.set("QUEUE_CLUSTER_KEY_FILE", &user.write("new.key", &"7a".repeat(32)));
    let message = restore(&user, "backup.gz", "unpacked", b"").stderr;
    assert!(
        message.contains("`queue token repin --ca-file new.pem`")
            && !message.contains(&token[..11]),
        "{message}"
    );
    let new = Server::start(&user, &user.path("new"));
    user.write("new.pem", &user.queue(&["ca"]).with_code(0));
    user.set("QUEUE_ADDR", &new.address);
    user.set("QUEUE_ACCESS_TOKEN", &token);
    let token = user.queue(&["token", "repin", "--ca-file", "new.pem"]).with_code(0);
    assert!(message.contains(&token[..11]), "{message}");
    user.set("QUEUE_ACCESS_TOKEN", &token);
    user.queue(&["get", "kept"]).with_code(0);
}

#[test]
#[ignore = "slow"]
fn close_is_refused_while_a_restart_may_hide_callers() {
    let mut user = User::new();
    let open = Server::start(&user, &user.path("data"));
    user.queue(&["add", "--addr", &open.address]).with_code(0);
    assert_eq!(open.terminate(), Some(0));
    let _server = closed("", &mut user);
    let message = user.queue(&["close"]).stderr(4);
    assert!(
        message.contains("since their last restart: n1 for ") && message.contains("--force"),
        "{message}"
    );
    user.queue(&["close", "--force"]).with_code(0);
}

#[test]
#[expect(clippy::print_stderr, reason = "a skipped test says why")]
#[ignore = "slow"]
fn root_restores_for_the_owner_and_a_start_names_another() {
    const NOBODY: u32 = 65_534;
    let user = User::new();
    fs::create_dir(user.path("lib")).unwrap();
    if chown(user.path("lib"), Some(NOBODY), Some(NOBODY)).is_err() {
        eprintln!("skipped: only root can act for another user");
        return;
    }
    let server = Server::start(&user, &user.path("data"));
    user.queue(&["backup", "backup", "--addr", &server.address]).with_code(0);
    user.queue(&["restore", "backup", "--data-dir", "lib/new/node"]).with_code(0);
    let others = Command::new("find").arg(user.path("lib")).args(["!", "-uid", "65534"]).output();
    assert_eq!(String::from_utf8(others.unwrap().stdout).unwrap(), "");

    // The build's folder may be closed to other users. Another process makes the copy: a child that another test starts
    // meanwhile would inherit the open file for a moment, and a file that is open for writing can't be executed.
    let copy = Command::new("cp").arg(env!("CARGO_BIN_EXE_queue")).arg(user.path("queue")).status();
    assert!(copy.unwrap().success());
    fs::set_permissions(user.path("queue"), fs::Permissions::from_mode(0o755)).unwrap();
    fs::set_permissions(user.home.path(), fs::Permissions::from_mode(0o755)).unwrap();
    for (of_root, directory) in [("lib/new/node/identity", "lib/new/node"), ("data", "data")] {
        chown(user.path(of_root), Some(0), Some(0)).unwrap();
        let mut serve = Command::new("env");
        serve.args([
            "./queue",
            "serve",
            "--data-dir",
            directory,
            "--listen",
            &two_ports().to_string(),
        ]);
        serve.env_clear().current_dir(user.home.path()).uid(NOBODY).gid(NOBODY);
        let message = finish(serve.stderr(Stdio::piped()).spawn().unwrap()).stderr(2);
        assert!(message.contains(&format!("{of_root} belongs to the user root")), "{message}");
        assert!(message.contains("chown -R") && !message.contains("--data-dir"), "{message}");
    }
}

#[test]
#[ignore = "slow"]
fn what_a_script_reports_about_its_job_is_stored_without_secrets() {
    let mut user = User::new();
    let server = Server::start(&user, &user.path("data"));
    user.set("QUEUE_ADDR", &server.address);
    user.set("API_KEY", "made-up-key");
    user.queue(&["add", "--id", "a"]).with_code(0);
    for (command, flag, text, stored) in [
        ("heartbeat", "--progress", r#"{"at":"sent made-up-key"}"#, "sent ***"),
        ("release", "--reason", "busy made-up-key", "busy ***"),
        ("fail", "--error", "wrong made-up-key", "wrong ***"),
    ] {
        let job = user.queue(&["claim"]).with_code(0);
        user.queue(&[command, &job, flag, text]).with_code(0);
        let text = user.queue(&["get", "a", "-o", "json"]).with_code(0);
        assert!(text.contains(stored) && !text.contains("made-up-key"), "{text}");
        if command == "heartbeat" {
            user.queue(&["release", &job]).with_code(0);
        }
    }
}
