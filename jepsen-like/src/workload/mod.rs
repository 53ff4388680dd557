//! The workloads of the clients, for real processes and for the simulation (`sim/`). Each file defines one workload as
//! a list of weighted actions.
//!
//! `mixed` takes all of them in turn. A workload that the user names gets four fifths of the operations, and `mixed`
//! the rest, so that every run tests every promise.

mod call;
mod choice;
mod client;
mod dedupe;
mod delays;
mod dependencies;
mod groups;
mod hot_job;
mod placement;
mod plain;
mod priorities;
mod producer;
mod profile;
mod resuming;
mod shared_jobs;
mod weighted;
mod worker;

pub use call::Call;
pub use choice::Workload;
pub use client::Client;
pub use producer::produce;
pub use profile::{ProducerAction, WorkerAction, WorkloadProfile};
pub use shared_jobs::SharedJobs;
pub use weighted::WeightedChoices;
pub use worker::{LeasedJob, claim, complete, work};
