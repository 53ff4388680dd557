//! Data: today's build goes on with what a release left on disk, and answers what the release itself answered when it
//! went on with the same.

use std::{fs, path::Path, process::Command, thread};

use crate::{
    clocks::set_wall_clock,
    compare::{AFTER_A_RESTART, BETWEEN_SERVERS, CLUSTER_ID},
    harness::{Server, TIMEOUT, User, two_ports, until},
    programs::built,
    release::Release,
    transcript::{Named, Step, ask, compare},
};

/// What a node leaves: its directory after `kill -9`, the same after a snapshot and a clean stop, and a backup. From 0.3
/// on also the directory of a closed cluster after `kill -9`, with long payloads in files and in the log.
const STORED: [&str; 4] = ["killed", "stopped", "backup", "closed"];

/// The file with the key of the closed cluster.
pub(crate) const KEY: &str = "cluster.key";

const DAY_MS: u64 = 24 * 3_600_000;

#[test]
fn data_of_the_last_release_opens_whole() {
    let release = Release::last();
    release.assert_kept("data", &differences(&release, built()));
}

#[test]
#[ignore = "slow"]
fn data_of_older_releases_opens_whole() {
    for release in Release::older() {
        release.assert_kept("data", &differences(&release, built()));
    }
}

#[test]
#[ignore = "slow"]
fn settings_of_every_release_keep_their_values() {
    for release in Release::all() {
        let steps: Vec<Step> = release.lines("settings.jsonl");
        release.assert_kept(
            "settings",
            &compare(&with_settings(&release, built()), 0, &steps, BETWEEN_SERVERS),
        );
    }
}

/// A user who has the release's files of settings.
pub(crate) fn with_settings(release: &Release, queue: &Path) -> User {
    let user = User::from_queue(queue);
    for file in ["config.toml", "cluster.yaml"] {
        fs::copy(release.path(file), user.path(file)).unwrap();
    }
    user
}

/// What this build makes of the release's data that the release did not.
pub(crate) fn differences(release: &Release, queue: &Path) -> Vec<String> {
    thread::scope(|scope| {
        let is_since_0_3 = release.log_version() >= 5;
        let stored = STORED.into_iter().filter(|stored| *stored != "closed" || is_since_0_3);
        let mut nodes: Vec<_> =
            stored.map(|stored| scope.spawn(move || opened(release, stored, queue))).collect();
        nodes.extend(is_since_0_3.then(|| scope.spawn(|| usage(release, queue))));
        nodes.into_iter().flat_map(|found| found.join().unwrap()).collect()
    })
}

/// Asks for the usage on the day after the recording, because servers forget it after 400 days.
fn usage(release: &Release, queue: &Path) -> Vec<String> {
    let steps: Vec<Step> = release.lines("usage.jsonl");
    let mut user = User::from_queue(queue);
    set_wall_clock(&mut user, steps[0].answer["since_ms"].as_u64().unwrap() + DAY_MS);
    match open(&mut user, release, "stopped") {
        Ok(server) => compare(&user, server.port, &steps, &["rev", "from_ms", "periods", "gaps"]),
        Err(why) => vec![format!("usage: this build does not open it: {why}")],
    }
}

fn opened(release: &Release, stored: &str, queue: &Path) -> Vec<String> {
    let mut user = User::from_queue(queue);
    let server = match open(&mut user, release, stored) {
        Ok(server) => server,
        Err(why) => return vec![format!("{stored}: this build does not open it: {why}")],
    };
    let log = server.log(&user);
    if let Some(warning) =
        log.lines().find(|line| line.contains(" WARN ") || line.contains("ERROR"))
    {
        return vec![format!("{stored}: this build warns when it opens it: {warning}")];
    }
    let steps: Vec<Step> = release.lines(&format!("{stored}.jsonl"));
    // First come reads. What is done after them has times and tokens of its own.
    let reads = steps.iter().take_while(|step| step.is_read()).count();
    let (reads, further) = steps.split_at(reads);
    let varying = [AFTER_A_RESTART, (stored == "backup").then_some(CLUSTER_ID).as_slice()].concat();
    let mut found = compare(&user, server.port, reads, &varying);
    found.extend(compare(&user, server.port, further, BETWEEN_SERVERS));
    found
}

/// Starts a node on a copy of the data; else says why there is none.
pub(crate) fn open(user: &mut User, release: &Release, stored: &str) -> Result<Server, String> {
    unpack(user, release, stored)?;
    start(user)
}

/// Puts a copy of the data into the user's folder `data`; else says why not.
pub(crate) fn unpack(user: &mut User, release: &Release, stored: &str) -> Result<(), String> {
    let data = user.path("data").display().to_string();
    if stored == "backup" {
        let from = release.path("queue.backup").display().to_string();
        let output = user.queue(&["restore", &from, "--data-dir", &data, "--node-id", "n1"]);
        if output.code != Some(0) {
            return Err(output.stderr);
        }
    } else {
        let mut tar = Command::new("tar");
        tar.arg("-xzf").arg(release.path(&format!("{stored}.tar.gz")));
        assert!(tar.arg("-C").arg(user.home.path()).status().unwrap().success());
    }
    if stored == "closed" {
        user.set("QUEUE_CLUSTER_KEY_FILE", KEY);
    }
    Ok(())
}

/// Starts a node on the user's folder `data`, which the user's commands then ask; else returns its log.
pub(crate) fn start(user: &mut User) -> Result<Server, String> {
    let server = spawn(user);
    if until(TIMEOUT, || is_open(user, &server)) { Ok(server) } else { Err(server.log(user)) }
}

/// Like [`start`], without waiting for the node.
pub(crate) fn spawn(user: &mut User) -> Server {
    let (port, data) = (two_ports(), user.path("data").display().to_string());
    let listen = format!("127.0.0.1:{port}");
    let words = ["serve", "--node-id", "n1", "--data-dir", &data, "--listen", &listen];
    let server = Server::spawn(user, port, &words);
    user.set("QUEUE_ADDR", &server.address);
    server
}

/// Whether the node leads, uses its newest log version, and has its archive, which it opens beside all else.
pub(crate) fn is_open(user: &User, server: &Server) -> bool {
    let line = format!("status -o json --addr {}", server.address);
    let status = ask(user, server.port, [line.as_str()], &mut Named::new()).remove(0).answer;
    let version = &status["log_version"];
    status["role"] == "leader"
        && version["in_force"] == version["known"]
        && status["archive"]["available"] == true
}
