//! Servers with `auto_join`, which need no remedy or print one. `sim/src/scenario/auto_join.rs` has the faults.

use super::operator::servers;
use crate::closed::ClosedCluster;

fn start() -> ClosedCluster {
    let mut cluster = servers(3);
    cluster.environment.push(("QUEUE_AUTO_JOIN".into(), "true".into()));
    ClosedCluster::new(cluster)
}

#[test]
#[ignore = "slow"]
fn a_wiped_server_replaces_its_voter() {
    let mut closed = start();
    closed.run(0, "queue add --id kept");
    closed.wipe(2);
    closed.boot(2);
    closed.remedy::<0>(2, "no_cluster", "Wait.");
    closed.await_cleared("voter_lagging");
    let joins = r#"queue audit -o jsonl | jq -r 'select(.path == "/cluster/auto_join") | .details.node_id'"#;
    closed.cluster.eventually("it is audited", || (closed.run(0, joins) == "n3").then_some(()));
    closed.cluster.kill(0);
    assert_eq!(closed.run(2, "queue get kept -o json | jq -r .state"), "pending");
}

#[test]
#[ignore = "slow"]
fn wiped_servers_without_a_leader_name_the_recovery() {
    let mut closed = start();
    closed.run(0, "queue add --id kept");
    (1..3).for_each(|server| closed.wipe(server));
    (1..3).for_each(|server| closed.boot(server));
    let [_, backup] = closed.remedy(1, "no_cluster", "restore");
    let empty = closed.shell(1, &format!("QUEUE_TIMEOUT=1s {backup}")).output().unwrap();
    assert!(!empty.status.success() && !closed.cluster.directory.path().join("FILE").exists());
    closed.run(0, &backup);
    assert_eq!(closed.run(0, "queue backup --verify FILE -o json | jq .jobs"), "1");
}

#[test]
#[ignore = "slow"]
fn a_server_with_another_cluster_name_says_so() {
    let mut closed = start();
    closed.wipe(2);
    closed.cluster.environment.push(("QUEUE_CLUSTER".into(), "prod".into()));
    closed.boot(2);
    closed.remedy::<0>(2, "no_cluster", "Correct `cluster`");
}

#[test]
#[ignore = "slow"]
fn a_server_that_join_does_not_list_waits_for_a_command() {
    let mut closed = start();
    closed.wipe(2);
    let server = &mut closed.cluster.voters[2];
    server.join.retain(|seed| *seed != server.peer);
    closed.boot(2);
    closed.cluster.eventually("it says why it doesn't join", || {
        let text = closed.problems(2)?.first()?["text"].to_string();
        text.contains("doesn't list its own `peer_advertise`").then_some(())
    });
    let [_, replace] = closed.remedy(2, "no_cluster", "replace-voter");
    closed.run(0, &replace);
    closed.await_cleared("voter_lagging");
}
