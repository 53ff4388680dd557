//! Measures how fast a cluster is for its clients, and the resources that its nodes use for that. `queue bench`
//! prints the result.
//!
//! ```text
//!   Plan ─▶ run ─▶ producers: add ──────────▶ keep-alive HTTP, one connection per caller, spread over all servers
//!            │     consumers: claim, complete ─▶            │
//!            │                                              └─▶ Measurements: rates, latencies from when a call was due
//!            └── each server's `GET /metrics`, before and after ─▶ ResourceUsage: CPU, fsyncs, bytes, entries
//! ```
//! The callers don't use the project's client, because its retries, waits and changes of server would hide what is
//! measured. Only if the plan says so, they are tasks that share one such client, which gathers their requests into
//! batches. Everything runs on one thread, which leaves the rest of the machine to the servers under test.

mod callers;
mod connection;
mod measurements;
mod plan;
mod resource_usage;
mod run;
mod tasks;
mod throttle;

pub use measurements::Latencies;
pub use plan::{Plan, WorkloadKind};
pub use resource_usage::ClusterResourceUsage;
pub use run::{BenchError, Progress, RunResults, check_clean_up, clean_up, run};
