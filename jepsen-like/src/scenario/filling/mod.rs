//! The second part of `run`: one client uses every kind of command, and fills the cluster until it refuses (S25).
//!
//! ```text
//!   rounds: what happens when ─▶ commands: the calls ─▶ filler: repeats a call until its response is clear
//!                                    └─▶ ledger: what each job may hold ◀── a read of all jobs at each node
//! ```
//! It comes after the final read, because a cluster that is short of space removes finished jobs early, and the other
//! checkers need the attempts of every job. The ledger lets a job be missing only if it may have ended.

mod all_commands;
mod commands;
mod every_command;
mod filler;
mod ledger;
mod rounds;

pub(super) use filler::FillingClient;
