//! The types that all rules share: names, time, commands and their replies, jobs and leases.

pub(crate) mod attributes;
pub(crate) mod backoff;
pub(crate) mod chain;
pub(crate) mod children;
pub(crate) mod command;
pub(crate) mod command_view;
pub(crate) mod conditions;
pub(crate) mod ids;
pub(crate) mod job;
pub(crate) mod lease;
pub(crate) mod limits;
pub(crate) mod omitted_result;
pub(crate) mod outcome;
pub(crate) mod packed_job;
pub(crate) mod path;
pub(crate) mod payload;
pub(crate) mod saved;
#[cfg(feature = "schemas")]
mod schemas;
pub(crate) mod tags;
pub(crate) mod time;
pub(crate) mod tombstone;
pub(crate) mod worker_id;
pub(crate) mod workflow;
