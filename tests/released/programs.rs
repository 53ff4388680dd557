//! Programs: what the last release answered to calls and commands, today's build answers to the same, in the same order.

use std::{fs, path::Path};

use crate::{
    compare::BETWEEN_SERVERS,
    data::{is_open, with_settings},
    harness::{Server, TIMEOUT, User, until},
    release::Release,
    transcript::{Step, compare},
};

/// The parts of the script, each for a server of its own. That of `access` wants tokens.
pub(crate) const PARTS: [&str; 3] = ["calls", "access", "commands"];

const ACCESS: &str = "read of-one-who-reads\nwork of-one-who-works\nadmin of-the-one-operator\n";

#[test]
fn calls_are_answered_as_in_the_last_release() {
    assert_kept(&["calls", "access"]);
}

#[test]
#[ignore = "slow"]
fn commands_behave_as_in_the_last_release() {
    assert_kept(&["commands"]);
}

fn assert_kept(parts: &[&str]) {
    let release = Release::last();
    for part in parts {
        release.assert_kept(part, &differences(&release, part, built()));
    }
}

/// What this build answers differently from the release.
pub(crate) fn differences(release: &Release, part: &str, queue: &Path) -> Vec<String> {
    let steps: Vec<Step> = release.lines(&format!("{part}.jsonl"));
    with_server(release, part, queue, |user, port| compare(user, port, &steps, BETWEEN_SERVERS))
}

/// Has a fresh server asked by a user who has the files of the release.
pub(crate) fn with_server<T>(
    release: &Release,
    part: &str,
    queue: &Path,
    ask: impl FnOnce(&User, u16) -> T,
) -> T {
    let mut user = with_settings(release, queue);
    fs::copy(release.path("jobs.ndjson"), user.path("jobs.ndjson")).unwrap();
    if part == "access" {
        let (access, token) =
            (user.write("access", ACCESS), user.write("token", "of-the-one-operator"));
        user.set("QUEUE_ACCESS_FILE", &access);
        user.set("QUEUE_ACCESS_TOKEN_FILE", &token);
    }
    let server = Server::start(&user, Path::new("data"));
    assert!(until(TIMEOUT, || is_open(&user, &server)), "{}", server.log(&user));
    user.set("QUEUE_ADDR", &server.address);
    ask(&user, server.port)
}

/// The binary of this build.
pub(crate) fn built() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_queue"))
}
