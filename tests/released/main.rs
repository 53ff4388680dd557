//! What worked with a release works with every later build: its programs, and its data.
//!
//! Each folder here except `scripts` is a release: what it left on disk, and what it answered to calls and commands. The
//! tests ask today's build the same and compare. A release is recorded once and never changed:
//!
//! ```sh
//! RELEASE=log-version-2 cargo test --test released -- --ignored record
//! ```
//!
//! `QUEUE` names its binary and `COMMIT` its commit, if they are not this build's own.
//! When you add a route, a verb or something that is stored, add a line to `scripts`: the next release is asked it.
//! The cluster key, access tokens and AWS keys in `closed.*` were made for these tests, and protect nothing.
//! `client_still_compiles.rs` is a program that uses the crate.

// These tests need the tools of GNU, and their recordings are of Linux.
#![cfg(target_os = "linux")]
#![expect(clippy::unwrap_used, reason = "whatever a test's own code cannot do fails the test")]

mod client_still_compiles;
mod clocks;
mod compare;
mod data;
#[expect(dead_code, reason = "the tests of the command line use all of it")]
#[path = "../cli/harness.rs"]
mod harness;
mod programs;
mod readings;
mod record;
mod release;
mod transcript;
