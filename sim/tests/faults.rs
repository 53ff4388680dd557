//! Runs the scripted scenarios of `src/scenario.rs`. Each one checks its own outcome.

use std::process::Command;

/// Runs the simulation, requires that it succeeds, and returns its output.
fn sim(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_sim")).args(arguments).output().unwrap();
    let [report, errors] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    assert!(output.status.success(), "{report}{errors}");
    report.into_owned()
}

macro_rules! scenarios {
    ($($test:ident: $name:literal,)*) => {
        $(#[test]
        fn $test() {
            sim(&["--fault", $name]);
        })*

        #[test]
        fn every_scenario_has_a_test() {
            assert_eq!(sim(&["--faults"]).lines().collect::<Vec<_>>(), [$($name),*]);
        }
    };
}

#[test]
fn a_new_voter_that_leads_at_once_removes_the_voter_that_it_replaced() {
    sim(&["--fault", "auto-join", "--seed", "46"]);
}

scenarios! {
    a_voter_that_lost_its_log_tail_refuses_to_start: "lose-tail",
    a_single_server_that_lost_its_log_tail_refuses_to_start: "lose-tail-alone",
    a_voter_without_its_newest_segment_refuses_to_start: "delete-segment",
    a_voter_without_its_log_refuses_to_start: "delete-log",
    a_single_server_without_its_log_refuses_to_start: "delete-log-alone",
    a_voter_without_its_snapshot_refuses_to_start: "delete-snapshot",
    a_rollback_is_detected_in_a_newer_term: "rollback",
    a_rollback_is_detected_in_a_reused_term: "rollback-reused-term",
    a_rollback_is_detected_after_a_purge: "rollback-after-purge",
    a_live_leader_refills_a_rolled_back_follower: "rollback-follower",
    a_leader_whose_hash_differs_is_fenced: "leader-hash-differs",
    a_follower_whose_hash_differs_is_fenced: "follower-hash-differs",
    a_leader_whose_fsync_hangs_is_replaced: "hang-sync",
    a_follower_whose_fsync_hangs_is_reported: "hang-sync-follower",
    a_single_server_whose_fsync_hangs_is_not_ready: "hang-sync-alone",
    a_leader_whose_large_packets_are_lost_is_replaced: "drop-large",
    a_slow_disk_is_no_stall: "slow-sync",
    three_voters_with_slow_disks_go_on: "slow-disks",
    five_voters_with_slow_disks_go_on: "slow-disks-five",
    wiped_servers_of_three_join_by_themselves: "auto-join",
    wiped_servers_of_five_join_by_themselves: "auto-join-five",
    nothing_joins_while_replicas_differ: "auto-join-fenced",
}
