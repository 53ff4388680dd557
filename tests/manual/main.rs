//! Runs the manual as it is written.
//!
//! Each page for operators has one test, which takes the page's blocks (`page.rs`), runs them on a closed cluster of machines that
//! are folders with loopback addresses (`site.rs`), and checks their effect. It fails while a block of the page is left over.
//! `packaging/test/install.sh` runs the blocks with `sudo` once more, on machines with the package and systemd.
//! `packaging/test/kubernetes/run` runs the blocks that need Kubernetes.
//!
//! A block that can't run has the line `<!-- not run: REASON -->` before it. Each test prints those blocks, and how many ran.

// These tests need many loopback addresses and the tools of GNU.
#![cfg(target_os = "linux")]

mod api;
mod cluster;
mod foreign;
#[expect(dead_code, reason = "the tests of the command line need more of it")]
#[path = "../cli/harness.rs"]
mod harness;
mod inline;
mod kubernetes;
mod links;
mod metrics;
mod packaging;
mod page;
mod proxies;
mod recover;
mod secrets;
mod site;
mod troubleshooting;
mod upgrade;
