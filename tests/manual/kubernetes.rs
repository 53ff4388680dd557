//! `docs/kubernetes.md` and the chart. The nightly run executes the page's commands, because they need a control plane.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::{
    harness::User,
    page::{Page, read},
};

/// These scripts take blocks with `block("WORDS")`.
const SCRIPTS: [&str; 2] =
    ["packaging/test/kubernetes/scenarios.py", "packaging/test/kubernetes/user.py"];
/// The settings that the chart sets itself, or that would break its cluster.
const RESERVED: [&str; 12] = [
    "auto_join",
    "bootstrap_expect",
    "cluster_key_file",
    "data_dir",
    "hold_upgrade",
    "host_names",
    "insecure",
    "join",
    "listen",
    "node_id",
    "peer_advertise",
    "peer_listen",
];

#[test]
fn every_block_about_kubernetes_runs_in_the_nightly_run_or_is_marked() {
    let page = Page::named("kubernetes");
    for script in SCRIPTS {
        for call in read(script).split("block(\"").skip(1) {
            page.leave_to(script, call.split_once("\")").unwrap().0);
        }
    }
    page.finish();
}

#[test]
fn the_chart_accepts_every_other_setting_of_the_server() {
    let schema = read("packaging/helm/quorate/values.schema.json");
    let schema: Value = serde_json::from_str(&schema).unwrap();
    let accepted = schema["properties"]["settings"]["propertyNames"]["enum"].as_array().unwrap();
    let known: BTreeSet<&str> =
        accepted.iter().map(|name| name.as_str().unwrap()).chain(RESERVED).collect();
    let printed = User::new().queue(&["serve", "--print-config"]).stdout;
    let settings = printed.lines().filter_map(|line| line.split(' ').next());
    assert_eq!(known, settings.collect());
}
