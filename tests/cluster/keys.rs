//! The secrets of a closed cluster change: its key, its tokens, the key of its gossip, and a certificate for browsers.

use std::{fs, path::Path, process::Command, sync::Arc};

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};
use serde_json::{Value, json};
use tokio_rustls::rustls::{ClientConnection, StreamOwned};

use crate::{
    closed::{ClosedCluster, FIRST, QUEUE, bearer, call, in_clear, key, trusting},
    command_workers::WorkerProcess,
    support::{Cluster, Timers},
};

/// Each byte of the key that replaces the first one.
const SECOND: u8 = 0x7a;

/// The text of a server's trouble with this code, if it has one.
fn problem(closed: &ClosedCluster, server: usize, code: &str) -> Option<String> {
    let status = closed.queue(server, None, &["status", "-o", "json"]);
    let status: Value = serde_json::from_str(&status).unwrap();
    let found =
        status["troubles"].as_array().unwrap().iter().find(|value| value["code"] == code)?;
    Some(found["text"].as_str().unwrap().to_owned())
}

#[test]
#[ignore = "slow"]
fn a_client_gets_the_new_pin_itself_and_status_says_who_has_not() {
    let closed = ClosedCluster::start();
    let reload = |keys: &[u8], with: &str| {
        closed.write_keys(keys);
        (0..3).for_each(|server| drop(closed.queue(server, Some(with), &["reload"])));
    };
    let old = closed.token("mailer", &["--scope", "add"]);
    let changing = |server| problem(&closed, server, "key_changing");
    assert_eq!(changing(0), None);
    reload(&[FIRST, SECOND], key(FIRST).operator_token());
    assert_eq!(closed.queue(0, Some(&old), &["token", "repin"]), old, "the first key is the same");
    reload(&[SECOND, FIRST], key(FIRST).operator_token());

    let new = closed.queue(0, Some(&old), &["token", "repin"]);
    assert_eq!(new, old.replace(key(FIRST).pin(), key(SECOND).pin()));
    closed.queue(0, Some(&new), &["add"]);
    closed.queue(1, Some(&old), &["add"]);
    assert!(changing(0).unwrap().contains("no token came"), "{:?}", changing(0));
    assert!(changing(1).unwrap().contains(": mailer ("), "{:?}", changing(1));
    let of_operator = closed.try_queue(0, None, &["token", "repin"]);
    assert_eq!((of_operator.status.code(), &*of_operator.stdout), (Some(2), &[][..]));

    reload(&[SECOND], key(SECOND).operator_token());
    closed.queue(1, Some(&new), &["add"]);
    assert!(!closed.try_queue(1, Some(&old), &["add"]).status.success());
    assert_eq!(changing(1), None);
}

// Situation: the key file changes, and nobody runs `queue reload`. Claims: each step of a rotation is loaded, a skipped step is reported
// instead, and the operator reaches the server all the time.
#[test]
#[ignore = "slow"]
fn a_changed_key_file_is_loaded_or_reported() {
    let mut cluster = Cluster::fresh(Path::new(QUEUE), &[], &[], &[&[]]);
    cluster.voters[0].is_founder = true;
    let closed = ClosedCluster::new(cluster);
    let loads = || closed.cluster.log(0).matches("loaded the changed cluster key file").count();
    let problem = || problem(&closed, 0, "settings_unusable");

    closed.write_keys(&[SECOND, FIRST]);
    let reported = closed.cluster.eventually("the skipped step is reported", problem);
    assert!(reported.contains("begins with a new key") && loads() == 0, "{reported}");

    for (count, keys) in (1..).zip([&[FIRST, SECOND][..], &[SECOND, FIRST], &[SECOND]]) {
        closed.write_keys(keys);
        closed.queue(0, None, &["add"]);
        closed.cluster.eventually("the step is loaded", || (loads() == count).then_some(()));
    }
    closed.cluster.eventually("the problem is gone", || problem().is_none().then_some(()));
    let old = closed.try_queue(0, Some(key(FIRST).operator_token()), &["count", "--timeout", "1s"]);
    assert!(!old.status.success());
}

// Situation: n3 is stolen with the key, and the thief makes a token for himself. The operator goes the steps of the manual. Claim:
// neither the old secrets under the new pin nor the stolen server get in, and no job is lost.
#[test]
#[ignore = "slow"]
fn after_a_theft_no_old_secret_works() {
    let mut closed =
        ClosedCluster::new(Cluster::stopped(Path::new(QUEUE), &[], &[]).on(Timers::Wide));
    let tokens = ["mailer", "thief"].map(|name| closed.token(name, &["--scope", "admin"]));
    closed.queue(0, Some(&tokens[0]), &["add", "--id", "kept"]);

    (0..2).for_each(|server| closed.cluster.kill(server));
    closed.write_keys(&[SECOND]);
    (0..2).for_each(|server| closed.cluster.start(server));
    (0..2).for_each(|server| closed.cluster.wait_ready(server));
    let is_refused = || {
        (0..2).any(|server| {
            closed.cluster.log(server).contains("no certificate from this cluster's CA")
        })
    };
    closed.cluster.eventually("the stolen server is refused", || is_refused().then_some(()));
    closed.queue(0, None, &["remove-voter", "n3"]);
    for name in closed.queue(0, None, &["token", "list"]).lines() {
        closed.queue(0, None, &["token", "revoke", name]);
    }

    let new = closed.token("mailer", &["--scope", "work"]);
    for server in 0..2 {
        // This also makes the server apply all revocations.
        closed.queue(server, Some(&new), &["get", "kept"]);
        for old in tokens.iter().map(String::as_str).chain([key(FIRST).operator_token()]) {
            let forged = old.replace(key(FIRST).pin(), key(SECOND).pin());
            let refused = closed.try_queue(server, Some(&forged), &["get", "kept"]);
            let reason = String::from_utf8_lossy(&refused.stderr);
            assert!(reason.contains("Unknown access token"), "{reason}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn the_list_says_which_tokens_are_used_and_which_are_exposed() {
    let closed = ClosedCluster::start();
    let [exposed, _, used] =
        ["exposed", "unused", "used"].map(|name| closed.token(name, &["--scope", "read"]));
    let (status, message) =
        call(in_clear(&closed.cluster.voters[1].http), "GET /status", &bearer(Some(&exposed)));
    assert!(status == 403 && message.contains("replace it"), "{message}");
    closed.get(1, "/work/status", &used);
    // The server may not have known the token yet.
    call(in_clear(&closed.cluster.voters[1].http), "GET /health", &bearer(Some(&exposed)));
    let listed = || closed.get(2, "/tokens", key(FIRST).operator_token())["tokens"].clone();
    let noted = closed.cluster.eventually("another server knows of both", || {
        Some(listed()).filter(|all| all[0]["exposed"] == true && all[2]["last_used_at_ms"].is_u64())
    });
    assert_eq!(
        json!([noted[1]["last_used_at_ms"], noted[1]["exposed"], noted[2]["exposed"]]),
        json!([null, null, null])
    );
    let table = closed.queue(2, None, &["token", "list", "-o", "table"]);
    assert!(table.contains("; exposed"), "{table}");
    for server in 0..3 {
        closed.get(server, "/work/status", key(FIRST).operator_token());
        closed.get(server, "/work/status", &used);
    }
    closed.queue(2, None, &["add"]);
    assert_eq!(listed(), noted, "further uses cost no write");
}

// Situation: a worker holds a job, and another token for claims is revoked. A second worker has kept the gossip's key in a file.
// Claim: the old key opens nothing after a minute, and the worker with a valid token keeps its job all the time.
#[test]
#[ignore = "slow"]
fn a_revoked_worker_loses_the_gossip_key_and_the_others_keep_their_jobs() {
    // With the default profile, a worker that a busy machine holds up for half a second is down. A wrong key lasts longer.
    let mut cluster =
        Cluster::stopped(Path::new(QUEUE), &[], &["--gossip-profile", "wan"]).on(Timers::Steady);
    // This is loopback, too, but servers take it for an address that others reach, and seal their gossip.
    cluster.set_peer_host("[::ffff:127.0.0.1]");
    let closed = ClosedCluster::new(cluster);
    let (cluster, operator) = (&closed.cluster, key(FIRST).operator_token().to_owned());
    let file = |name: &str, text: &str| {
        let path = cluster.directory.path().join(name);
        fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let [valid, revoked] =
        ["valid", "revoked"].map(|name| closed.token(name, &["--scope", "claim"]));
    let keys = || closed.get(0, "/gossip/keys", &valid)["keys"].clone();
    let old = keys()[0].clone();
    let is_seen = |worker: &str, state: &str| {
        let is_so = |server| {
            let peers = closed.get(server, "/peers", &operator);
            peers["peers"]
                .as_array()
                .unwrap()
                .iter()
                .any(|peer| peer["node_id"] == worker && peer["state"] == state)
        };
        cluster.eventually(&format!("{worker} is {state}"), || (0..3).all(is_so).then_some(()));
    };
    let token_file = file("valid.token", &valid);
    closed.queue(0, None, &["add", "--id", "held"]);
    let _honest = WorkerProcess::with(
        cluster,
        "honest",
        &["--access-token-file", &token_file],
        "while kill -0 $PPID; do sleep 1; done",
    );
    let job = || closed.get(0, "/work/get/held", &operator);
    cluster.eventually("the job runs", || (job()["state"] == "running").then_some(()));
    let kept = file("kept.key", old.as_str().unwrap());
    let _thief = WorkerProcess::with(
        cluster,
        "thief",
        &["--access-token-file", &token_file, "--gossip-key-file", &kept],
        "true",
    );
    is_seen("honest", "alive");
    is_seen("thief", "alive");

    closed.queue(0, None, &["token", "revoke", "revoked"]);
    let new = cluster.eventually("a new key opens", || keys().get(1).cloned());
    // Now the server has applied the revocation. Before, it may accept the call and then close the connection.
    assert_eq!(closed.get(0, "/gossip/keys", &revoked)["code"], "unauthorized");
    assert_eq!(keys(), json!([old, new]));
    for expected in [json!([new, old]), json!([new])] {
        cluster.eventually("the next step", || {
            // Each look is a TLS handshake.
            std::thread::park_timeout(std::time::Duration::from_millis(500));
            (keys() == expected).then_some(())
        });
    }
    is_seen("thief", "down");
    is_seen("honest", "alive");
    let job = job();
    assert_eq!(
        (&job["state"], job["attempts"].as_array().unwrap().len()),
        (&json!("running"), 1),
        "{job}\n{}",
        fs::read_to_string(cluster.directory.path().join("honest.log")).unwrap()
    );
}

// Situation: the servers have a certificate for `queue.test` that has expired; it is renewed, the certificate before its key.
// Claim: only clients that dial this name get it, and the new one is served without a restart.
#[test]
#[ignore = "slow"]
fn a_certificate_from_elsewhere_is_served_for_its_names_and_renewed() {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = KeyPair::generate().unwrap();
    let browser = Arc::new(trusting(&params.self_signed(&authority).unwrap().pem()));
    let issuer = Issuer::new(params, authority);
    let issue = |until| {
        let mut params = CertificateParams::new(["queue.test".to_owned()]).unwrap();
        params.not_after = date_time_ymd(until, 1, 1);
        let own = KeyPair::generate().unwrap();
        (params.signed_by(&own, &issuer).unwrap().pem(), own.serialize_pem())
    };
    let directory = tempfile::tempdir().unwrap();
    let [chain, own] =
        ["chain.pem", "key.pem"].map(|name| directory.path().join(name).display().to_string());
    let (expired, renewed) = (issue(2000), issue(2200));
    fs::write(&chain, &expired.0).unwrap();
    fs::write(&own, &renewed.1).unwrap();
    let flags = ["--tls-cert-file", &chain, "--tls-key-file", &own];

    let refusal = |flags: &[&str]| {
        let mut serve = Command::new(QUEUE);
        let output = serve
            .args(["serve", "--data-dir"])
            .arg(directory.path().join("unused"))
            .args(flags)
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(2));
        String::from_utf8(output.stderr).unwrap()
    };
    let message = refusal(&flags[..2]);
    assert!(
        message.contains("requires `tls_key_file`")
            && message.contains("requires `cluster_key_file`"),
        "{message}"
    );
    let key_file = directory.path().join("cluster.key").display().to_string();
    fs::write(&key_file, "11".repeat(32)).unwrap();
    let message = refusal(&[&flags[..], &["--cluster-key-file", &key_file]].concat());
    assert!(
        message.contains("tls_key_file: ") && message.contains("the certificate's private key"),
        "{message}"
    );

    fs::write(&own, &expired.1).unwrap();
    let closed =
        ClosedCluster::new(Cluster::stopped(Path::new(QUEUE), &[], &flags).on(Timers::Steady));
    let dial = |config, name: &'static str| {
        let session = ClientConnection::new(config, name.try_into().unwrap()).unwrap();
        let mut stream = StreamOwned::new(session, in_clear(&closed.cluster.voters[0].http));
        let shaken = stream.conn.complete_io(&mut stream.sock);
        shaken.map(|_| call(stream, "GET /", "").0).map_err(|error| error.to_string())
    };
    let in_browser = || dial(browser.clone(), "queue.test");
    let expiring = || problem(&closed, 0, "certificate_expiring");
    assert!(expiring().unwrap().contains("has expired"));
    fs::write(&chain, &renewed.0).unwrap();
    let is_kept = || closed.cluster.log(0).contains("keeps its last certificate").then_some(());
    closed.cluster.eventually("the server notices that the key doesn't fit", is_kept);
    assert!(in_browser().unwrap_err().contains("expired"));
    fs::write(&own, &renewed.1).unwrap();
    assert_eq!(
        closed.cluster.eventually("the new certificate is served", || in_browser().ok()),
        200
    );
    assert_eq!(expiring(), None);
    closed.queue(0, None, &["reload"]);
    assert_eq!(in_browser(), Ok(200));
    for name in ["localhost", "127.0.0.1"] {
        assert_eq!(dial(Arc::new(trusting(&key(FIRST).authority_pem())), name), Ok(200), "{name}");
    }
}

// Situation: mistakes of an operator, one after the other, in one cluster. Claim: each is either harmless or named with its remedy.
#[test]
#[ignore = "slow"]
fn a_copy_stays_apart_and_another_key_is_named() {
    let mut closed =
        ClosedCluster::new(Cluster::stopped(Path::new(QUEUE), &[], &[]).on(Timers::Wide));
    let path = |name: &str| closed.cluster.directory.path().join(name).display().to_string();
    let (backup, other_key, all) = (path("backup"), path("other.key"), closed.cluster.urls());

    // A reload reaches every server that is named.
    closed.write_keys(&[FIRST, 1]);
    let reloaded = closed.queue(0, None, &["reload", "--addr", &all, "-o", "table"]);
    assert!(closed.cluster.voters.iter().all(|voter| reloaded.contains(&voter.http)), "{reloaded}");
    assert!((0..3).all(|server| problem(&closed, server, "key_changing").is_some()));

    // A backup is tried out with the settings of n1, at other addresses. The copy also adds a server, which is told to join both.
    closed.queue(0, None, &["backup", &backup]);
    let mut copy = Cluster::fresh(Path::new(QUEUE), &[], &[], &[&[], &[0]]).on(Timers::Wide);
    copy.environment.clone_from(&closed.cluster.environment);
    copy.waiting_from = 1;
    "spare".clone_into(&mut copy.voters[1].label);
    copy.voters
        .iter_mut()
        .for_each(|voter| voter.join.extend(closed.cluster.voters[0].join.clone()));
    let serve = copy.command(0);
    let mut restore = Command::new(QUEUE);
    assert!(
        restore
            .args(["restore", &backup])
            .args(serve.get_args().skip(1))
            .output()
            .unwrap()
            .status
            .success()
    );
    (0..2).for_each(|server| copy.start(server));
    copy.wait_ready(0);
    let at_copy = copy.voters[0].http.clone();
    let add = ["add-voter", "spare", "--peer-addr", &copy.voters[1].peer, "--addr", &at_copy];
    let members =
        |address: &str| closed.queue(0, None, &["members", "--addr", address, "-o", "table"]);
    copy.eventually("the spare server is added", || {
        closed.try_queue(0, None, &add).status.success().then_some(())
    });
    copy.eventually("the copy's servers gossip", || {
        members(&copy.voters[1].http).contains(&copy.voters[0].peer).then_some(())
    });
    for voter in &closed.cluster.voters {
        assert!(!members(&voter.http).contains(&copy.voters[0].peer), "{}", members(&voter.http));
        assert!(!members(&at_copy).contains(&voter.peer), "{}", members(&at_copy));
    }
    copy.kill_all();

    // n3 is down, and a reload says so. Then it comes back with another key, and so does a new server.
    closed.cluster.kill(2);
    let failed = closed.try_queue(0, None, &["reload", "--addr", &all, "--timeout", "2s"]);
    let message = String::from_utf8_lossy(&failed.stderr);
    assert!(
        !failed.status.success()
            && message.contains(&format!("{}: ", closed.cluster.voters[2].http)),
        "{message}"
    );
    fs::write(&other_key, format!("{SECOND:02x}").repeat(32)).unwrap();
    let with_other_key = ("QUEUE_CLUSTER_KEY_FILE".to_owned(), other_key);
    closed.cluster.environment.push(with_other_key.clone());
    closed.cluster.start(2);
    copy.environment.push(with_other_key);
    fs::remove_dir_all(copy.data_dir(1)).unwrap();
    copy.start(1);
    let voters = &closed.cluster.voters;
    for (server, byte, code) in [
        (&voters[0], FIRST, "voter_lagging"),
        (&voters[2], SECOND, "no_leader"),
        (&copy.voters[1], SECOND, "no_cluster"),
    ] {
        let (key, words) = (key(byte), ["status", "-o", "json", "--addr", &server.http]);
        let remedy = closed.cluster.eventually(&format!("{code} names the key"), || {
            let status = closed.try_queue(0, Some(key.operator_token()), &words).stdout;
            let status: Value = serde_json::from_slice(&status).ok()?;
            let is_it = |value: &&Value| {
                value["code"] == code && value["text"].to_string().contains("cluster key")
            };
            Some(status["troubles"].as_array()?.iter().find(is_it)?["mend"].to_string())
        });
        assert!(remedy.contains("the same keys in `cluster_key_file`"), "{remedy}");
        assert!(
            !["replace-voter", "restore", "empty"].iter().any(|text| remedy.contains(text)),
            "{remedy}"
        );
    }
}
