//! `queue dev`: a cluster of processes, with and without a terminal.

use std::{
    io::{BufRead as _, BufReader},
    process::{Child, Command},
};

use rustix::process::Signal;
use serde_json::Value;
use test_support::free_ports;

use crate::{
    harness::{TIMEOUT, User, finish, has_ended, signal, until},
    terminal::Terminal,
};

/// Reserves the ports of three nodes, which are ten apart and use two each.
fn port() -> String {
    free_ports(22).to_string()
}

/// Starts one without a terminal, and waits until it says where its nodes are.
fn start(user: &User, port: &str) -> (Child, Value) {
    let words = ["dev", "--nodes", "3", "--port", port, "-o", "json"];
    let mut dev = user.command(&words).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(dev.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    let response = serde_json::from_str(&line);
    assert!(response.is_ok(), "{line}{:?}", finish(dev));
    (dev, response.unwrap())
}

fn ids(response: &Value) -> Vec<String> {
    let nodes = response["nodes"].as_array().unwrap().iter();
    nodes.map(|node| node["process_id"].to_string()).collect()
}

/// Situation: a script starts a cluster, kills a node, and ends it. Claim: it serves jobs all along, and neither a
/// process nor a file is left.
#[test]
#[ignore = "slow"]
fn dev_runs_a_whole_cluster_and_leaves_nothing_behind() {
    let mut user = User::new();
    let (dev, response) = start(&user, &port());
    let addresses: Vec<&str> =
        response["addresses"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
    assert_eq!(addresses.len(), 3, "{response}");
    user.set("QUEUE_ADDR", &addresses.join(","));
    user.queue(&["add", "--id", "a"]).with_code(0);
    let ids = ids(&response);
    let killed = Command::new("kill").args(["-9", &ids[0]]).status().unwrap();
    assert!(killed.success());
    user.queue(&["add", "--id", "b"]).with_code(0);
    assert_eq!(user.queue(&["list"]).with_code(0).lines().count(), 2);
    signal(&dev, Signal::TERM);
    finish(dev).with_code(130);
    assert!(ids.iter().all(|id| has_ended(id)));
    let left: Vec<_> = std::fs::read_dir(user.home.path()).unwrap().flatten().collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
#[ignore = "slow"]
fn a_port_that_is_taken_is_named_before_anything_is_written() {
    let user = User::new();
    let port = port();
    let _taken = std::net::TcpListener::bind(format!("127.0.0.1:{port}")).unwrap();
    let message = user.queue(&["dev", "--port", &port]).stderr(2);
    assert!(
        message.contains(&format!("port {port} is taken")) && message.contains("--port"),
        "{message}"
    );
    assert_eq!(std::fs::read_dir(user.home.path()).unwrap().count(), 0);
}

/// Situation: `queue dev` is killed without warning. Claim: its nodes go with it.
#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow"]
fn no_node_outlives_a_dev_that_was_killed() {
    let user = User::new();
    let (mut dev, response) = start(&user, &port());
    dev.kill().unwrap();
    dev.wait().unwrap();
    assert!(until(TIMEOUT, || ids(&response).iter().all(|id| has_ended(id))));
}

/// Situation: somebody at a terminal gives three nodes work and kills the leader. Claim: another one leads, no call
/// failed, and the terminal is as it was.
#[test]
fn a_key_kills_the_leader_and_no_call_fails() {
    let user = User::new();
    let mut terminal = Terminal::run(&user, &format!("dev --port {}", port()));
    for (expected, key) in [
        ("work    off", "w"),
        ("0 of ", "l"),
        ("killed", ""),
        ("(cause: ", "w"),
        ("jobs done, 0 of ", "q"),
    ] {
        terminal.wait_for(expected);
        terminal.press(key);
    }
    terminal.wait_for("ended with 0");
    terminal.wait_for(" icanon");
}
