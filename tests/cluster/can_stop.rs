//! `queue can-stop` during a rolling restart.

use std::{fs, path::Path, process::Command};

use crate::support::{Cluster, Timers};

/// Asks one server until it responds, and returns the exit code and the output.
fn can_stop(cluster: &Cluster, at: usize, name: &str, flags: &[&str]) -> (i32, String) {
    cluster.eventually("the server responds", || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_queue"));
        command.args(["can-stop", name, "--addr", &cluster.voters[at].http]).args(flags);
        let output = command.output().expect("it starts");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        output.status.code().filter(|code| *code != 5).map(|code| (code, text))
    })
}

#[test]
#[ignore = "slow"]
fn a_second_server_can_only_be_stopped_when_the_first_is_back() {
    let mut cluster = Cluster::steady();
    let leader = cluster.leader();
    let (follower, stopped) = ((leader + 1) % 3, (leader + 2) % 3);
    let [leader_name, stopped_name] = [leader, stopped].map(|at| cluster.voters[at].label.clone());
    let wait = ["--wait", "1m"];
    let (code, text) = can_stop(&cluster, follower, &stopped_name, &wait);
    assert!(code == 0 && text.starts_with("yes "), "{text}");
    let (code, text) = can_stop(&cluster, follower, "n9", &wait);
    assert!(code == 3 && text.contains("n1, n2, n3"), "{text}");

    cluster.kill(stopped);
    let (code, text) = can_stop(&cluster, follower, &leader_name, &[]);
    assert!(code == 4 && text.starts_with("no "), "{text}");
    assert_eq!(can_stop(&cluster, follower, &stopped_name, &wait).0, 0);

    cluster.start(stopped);
    assert_eq!(can_stop(&cluster, follower, &leader_name, &wait).0, 0);
}

// Situation: the settings file of all servers gets a typo. Only another server is in `--addr`.
#[test]
#[ignore = "slow"]
fn a_server_whose_next_start_would_fail_cannot_be_stopped() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("config.toml");
    fs::write(&file, "").expect("a file");
    let variables = [("QUEUE_CONFIG", file.display().to_string())];
    let binary = Path::new(env!("CARGO_BIN_EXE_queue"));
    let mut cluster = Cluster::stopped(binary, &variables, &[]).on(Timers::Steady);
    cluster.start_all();
    fs::write(&file, "lisen = 1\n").expect("a file");
    cluster.eventually("the typo is noticed", || {
        let (code, text) = can_stop(&cluster, 0, "n3", &[]);
        (code == 4 && text.contains("n3 wouldn't start again")).then_some(())
    });
}
