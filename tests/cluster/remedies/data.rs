//! The remedies for damaged data, and for too much of it. Only the words in capitals are replaced in a command.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use super::operator::{servers, start};
use crate::{
    closed::{ClosedCluster, FIRST, QUEUE, bearer, call, key},
    lost_data::{files, put_back, stop},
};

pub(super) fn a_fenced_server_is_saved_and_replaced() {
    let mut closed = start(3);
    closed.run(0, "queue transfer n1");
    (1..3).for_each(|server| stop(&mut closed.cluster, server));
    let copy = files(&closed.cluster.data_dir(1));
    closed.boot(1);
    closed.run(0, "queue add --id lost; queue get lost");
    closed.cluster.kill(1);
    stop(&mut closed.cluster, 0);
    put_back(&closed.cluster.data_dir(1), &copy);
    (1..3).for_each(|server| closed.boot(server));
    closed.run(1, "queue add --id later");
    closed.boot(0);

    let [backup, replace] = closed.remedy(1, "replicas_differ", "replace-voter");
    stop(&mut closed.cluster, 0);
    closed.run(0, &format!("{}; grep -q lost FILE", backup.replace("DIR", "n1")));
    closed.wipe(0);
    closed.boot(0);
    closed.run(1, &replace);
    closed.await_cleared("replicas_differ");
}

pub(super) fn a_second_cluster_is_saved_and_stopped() {
    let mut closed = start(3);
    closed.cluster.kill_all();
    closed.wipe(0);
    closed.cluster.voters[0].is_founder = true;
    closed.boot(0);
    closed.cluster.wait_ready(0);
    (1..3).for_each(|server| closed.boot(server));

    let [backup] = closed.remedy(1, "two_clusters", "stop all servers of the other");
    stop(&mut closed.cluster, 0);
    closed.run(0, &backup.replace("DIR", "n1"));
    (1..3).for_each(|server| closed.await_cleared_at(server, "two_clusters"));
}

/// Adds a job with a payload that is stored on disk.
fn add_large(closed: &ClosedCluster, id: &str) {
    closed.run(0, &format!("queue add --id={id} --payload '\"<{id}>{}\"'", "x".repeat(100_000)));
}

/// Damages the first server's copy of that payload, and lets the server find out.
fn damage(closed: &mut ClosedCluster, id: &str) {
    // Otherwise the server has good copies in its memory and in its log.
    let connection = ClosedCluster::connect(&closed.cluster.voters[0].http);
    let headers = bearer(Some(key(FIRST).operator_token())) + "Content-Length: 0\r\n";
    assert_eq!(call(connection, "POST /admin/snapshot", &headers).0, 200);
    closed.cluster.kill(0);
    let mark = format!("<{id}>");
    let (path, mut bytes, offset) = closed.cluster.eventually("the payload is in a file", || {
        files(&closed.cluster.data_dir(0).join("payloads")).into_iter().find_map(|(path, bytes)| {
            let offset = bytes.windows(mark.len()).position(|byte| byte == mark.as_bytes())?;
            Some((path, bytes, offset))
        })
    });
    bytes[offset + 100] ^= 1;
    fs::write(path, bytes).unwrap();
    closed.boot(0);
    assert!(!closed.try_queue(0, None, &["backup", "--stale", "-"]).status.success());
}

pub(super) fn damaged_payloads_are_replaced_or_discarded() {
    let mut closed = start(1);
    add_large(&closed, "-discarded");
    damage(&mut closed, "-discarded");
    let [_, discard, backup] = closed.remedy(0, "payload_damaged", "-discarded");
    closed.run(0, &backup);
    closed.cluster.eventually("the job has failed", || {
        closed
            .run(0, "queue claim --worker w || queue get -- -discarded")
            .ends_with("failed")
            .then_some(())
    });
    closed.run(0, &discard);
    closed.await_cleared("payload_damaged");

    add_large(&closed, "-changed");
    damage(&mut closed, "-changed");
    let [change, _, _] = closed.remedy(0, "payload_damaged", "-changed");
    closed.run(0, &format!("echo 1 > PAYLOAD; {change}"));
    closed.await_cleared("payload_damaged");
}

pub(super) fn the_last_server_is_restored_despite_a_damaged_payload() {
    let mut closed = start(3);
    closed.run(0, "queue add --id sound");
    add_large(&closed, "damaged");
    closed.run(0, "queue get damaged");
    (1..3).for_each(|server| closed.wipe(server));
    let [backup, _] = closed.remedy(0, "no_leader", "restore");
    closed.run(0, &backup);
    damage(&mut closed, "damaged");

    let [backup, restore] = closed.remedy(0, "no_leader", "--skip-damaged");
    assert_eq!(closed.remedy(0, "payload_damaged", "save"), [backup.as_str()]);
    let problems = format!("{:?}", closed.problems(0).unwrap());
    assert!(!problems.contains("-voter"), "that needs a leader: {problems}");
    closed.run(0, &backup);
    closed.wipe(0);
    let settings = format!("QUEUE_NODE_ID=n1 QUEUE_PEER_LISTEN={}", closed.cluster.voters[0].peer);
    closed.run(0, &format!("{settings} {}", restore.replace("DIR", "n1")));
    closed.boot(0);
    closed.await_cleared_at(0, "no_leader");
    assert_eq!(
        closed.run(0, "queue get sound; queue get damaged"),
        "sound pending\ndamaged failed"
    );
}

/// Adds jobs to the queue `bulk` until a server reports this problem.
fn fill(closed: &ClosedCluster, code: &str, (jobs, payload_bytes): (usize, usize)) {
    let line = format!("{{\"queue\": \"bulk\", \"payload\": \"{}\"}}\n", "x".repeat(payload_bytes));
    fs::write(closed.cluster.directory.path().join("bulk.ndjson"), line.repeat(jobs)).unwrap();
    closed.cluster.eventually(code, || {
        closed.shell(0, "queue add --file - --timeout 2s < bulk.ndjson").output().unwrap();
        closed.problems(0)?.into_iter().find(|problem| problem["code"] == code)
    });
}

pub(super) fn a_voter_without_memory_is_purged_or_removed() {
    let mut closed = start(3);
    closed.cluster.kill(2);
    closed.cluster.environment.push(("QUEUE_MEMORY_MAX_BYTES".into(), (16 << 20).to_string()));
    closed.boot(2);
    for choice in [0, 1] {
        fill(&closed, "memory_short", (1_000, 200));
        closed
            .run(0, &closed.remedy::<2>(0, "memory_short", "n3")[choice].replace("QUEUE", "bulk"));
        closed.await_cleared_at(0, "memory_short");
    }
}

pub(super) fn a_rate_beyond_the_memory_gets_a_shorter_retention() {
    let mut closed = start(1);
    closed.cluster.kill(0);
    closed.cluster.environment.push(("QUEUE_MEMORY_MAX_BYTES".into(), (256 << 20).to_string()));
    closed.boot(0);
    closed.run(0, "queue retention 90d");
    closed.run(0, "queue bench drain --jobs 3000 --batch 100 --consumers 2");
    let [shorten] = closed.remedy(0, "memory_filling", "n1");
    assert_eq!(shorten, "queue retention 1h");
    closed.run(0, &shorten);
    assert!(closed.problems(0).unwrap().iter().all(|problem| problem["code"] != "memory_filling"));
}

// Also: `add-voter` names a disk that is too small for the queue, and succeeds after a purge.
pub(super) fn a_full_disk_is_purged() {
    if !Command::new("unshare").args(["-rm", "true"]).status().is_ok_and(|status| status.success())
    {
        return eprintln!(
            "SKIPPED: a small disk needs `unshare`, and the right to make namespaces"
        );
    }
    let mut cluster = servers(3);
    cluster.environment.push(("QUEUE_DISK_RESERVE_BYTES".into(), (8 << 20).to_string()));
    let mut closed = ClosedCluster::new(cluster);
    closed.run(0, "queue remove-voter n3");
    closed.wipe(2);
    let on_small_disk = closed.cluster.directory.path().join("on-small-disk");
    let script = r#"mkdir "$5" && mount -t tmpfs -o size=20m,mode=700 none "$5" && exec "$0" "$@""#;
    fs::write(
        &on_small_disk,
        format!("#!/bin/sh\nexec unshare -rm sh -c '{script}' '{QUEUE}' \"$@\""),
    )
    .unwrap();
    fs::set_permissions(&on_small_disk, fs::Permissions::from_mode(0o700)).unwrap();
    closed.cluster.replace_binary(&on_small_disk);
    closed.boot(2);
    let [add, _] = closed.remedy(2, "no_cluster", "add-voter");
    closed.run(0, &add);
    // A request above a 16th of the reserve would be refused before the disk counts as short.
    fill(&closed, "disk_short", (4, 100_000));
    let [purge] = closed.remedy(0, "disk_short", "purge");
    closed.run(0, &purge.replace("QUEUE", "bulk"));
    closed.await_cleared("disk_short");

    closed.run(0, "queue remove-voter n3");
    closed.wipe(2);
    closed.run(0, r#"printf '"%0900000d"' 0 > large; for _ in $(seq 23); do queue add --payload @large; done"#);
    closed.boot(2);
    closed.cluster.eventually("add-voter names the disk", || {
        closed.run(0, &format!("! {add} --wait 2s 2>&1")).contains("The disk of n3").then_some(())
    });
    closed.run(0, &format!("queue purge default; {add} --wait 60s"));
}
