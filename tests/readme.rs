//! Runs README's first command and the failover walk-through as they are written.

// These tests need the `timeout` of GNU.
#![cfg(target_os = "linux")]

use std::{fs, path::Path, process::Command};

use test_support::lock_default_ports;

/// What the first command begins with. The tests put the binary that they were built with in its place, because Cargo
/// might replace that binary while other tests use it.
const CARGO_RUN: &str = "cargo run -- ";
const WALK_THROUGH: &str = "docs/failover.md";

// Situation: a person copies the first command. Claim: it ends by itself, with 0, and the job's output is on
// the screen.
#[test]
fn the_main_job_runs_as_written() {
    // It would use any server that it finds on port 8770.
    let _ports = lock_default_ports();
    assert!(include_str!("../Cargo.toml").contains("default-run = \"queue\""));
    let script = block("README.md", "main job");
    let arguments = script.strip_prefix(CARGO_RUN).expect("it begins as it always has");
    let home = tempfile::tempdir().expect("a temporary directory");
    let output = Command::new("bash")
        .args(["-euo", "pipefail", "-c"])
        .arg(format!("{} {arguments}", env!("CARGO_BIN_EXE_queue")))
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .env("XDG_DATA_HOME", home.path())
        .env_remove("QUEUE_ADDR")
        .output()
        .expect("bash runs");
    let (out, err) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{out}\n{err}");
    assert!(out.contains("hello from job "), "{out}\n{err}");
}

// Situation: a person pastes the walk-through's three blocks into one shell. Claim: the killed leader costs no
// job: all 22 are completed.
#[test]
fn the_walk_through_loses_no_job_when_the_leader_is_killed() {
    let _ports = lock_default_ports();
    let script = format!(
        "trap 'kill -9 $(cat \"$DIR\"/n*.pid) 2>/dev/null || true' EXIT\n{}\n{}\nqueue status -o json >\"$DIR/after.json\"\n{}\ncat \"$DIR/after.json\"",
        block(WALK_THROUGH, "walk-through: start"),
        block(WALK_THROUGH, "walk-through: kill"),
        block(WALK_THROUGH, "walk-through: heal").replace("; wait", ""),
    );
    let built = Path::new(env!("CARGO_BIN_EXE_queue")).parent().expect("a folder").to_owned();
    let script = script.replace("$PWD/target/debug", &built.to_string_lossy());
    let output = Command::new("timeout")
        .args(["-k", "5", "120", "bash", "-euo", "pipefail", "-c", &script])
        .output()
        .expect("bash runs");
    let (out, err) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{out}\n{err}");
    let status: serde_json::Value =
        serde_json::from_str(out.lines().last().unwrap_or_default()).expect("JSON on one line");
    assert_eq!(status["work"]["by_status"]["completed"], 22, "{out}\n{err}");
}

/// The shell block that follows a `<!-- name -->` mark in a page.
fn block(page: &str, name: &str) -> String {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(page)).expect(page);
    let mark = format!("<!-- {name} -->\n```sh\n");
    let (_, rest) = text.split_once(&mark).unwrap_or_else(|| panic!("{page} has a block {name:?}"));
    rest.split_once("```").expect("the block ends").0.to_owned()
}
