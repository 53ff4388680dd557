//! The data of every release opens in this build, and the programs of the last release keep working.
//!
//! Each folder here except `scripts` is a release: what it left on disk, and what it answered about that. The last release's
//! folder also has its answers to calls and commands. The tests ask today's build the same and compare. A release is recorded
//! once, and then the earlier one's `calls.jsonl`, `commands.jsonl`, `access.jsonl` and `jobs.ndjson` are deleted:
//!
//! ```sh
//! RELEASE=log-version-9 cargo test --test released -- --ignored record
//! ```
//!
//! `QUEUE` names its binary and `COMMIT` its commit, if they are not this build's own.
//! A deliberate difference goes into the folder's `changed.txt`, and into `upgrade_steps.rs` if later calls depend on it.
//! When you add a route, a verb or something that is stored, add a line to `scripts`: the next release is asked it.
//! The cluster key, access tokens and AWS keys in `closed.*` were made for these tests, and protect nothing.

// These tests need the tools of GNU, and their recordings are of Linux.
#![cfg(target_os = "linux")]

mod clocks;
mod compare;
mod data;
#[expect(dead_code, reason = "the tests of the command line use all of it")]
#[path = "../cli/harness.rs"]
mod harness;
mod outdated;
mod programs;
mod readings;
mod record;
mod release;
mod transcript;
mod upgrade_steps;
mod workflows;
