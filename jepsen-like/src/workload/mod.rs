//! The workloads of the clients, for real processes and for the simulation (`sim/`). Each file defines one workload as
//! a list of weighted actions.
//!
//! `mixed` takes all of them in turn. A workload that the user names gets four fifths of the operations, and `mixed`
//! the rest, so that every run tests every promise.

mod board;
mod call;
mod choice;
mod client;
mod dedupe;
mod delays;
mod dependencies;
mod groups;
mod habits;
mod hot_job;
mod placement;
mod plain;
mod priorities;
mod producer;
mod shares;
mod worker;

pub use board::Board;
pub use call::Call;
pub use choice::Workload;
pub use client::Client;
pub use habits::{Deed, Habits, Step};
pub use producer::produce;
pub use shares::Shares;
pub use worker::{Held, claim, complete, work};
