//! Monitors a cluster, independently of its clients' requests.
//!
//! ```text
//!   GET /status of every node ─▶ sampler ─┬─▶ the history (S16, S17)
//!   GET /peers, where it matters ─────────┴─▶ elections, members, and whether the nodes responded (presence)
//!   a schedule beside the clients ─▶ the history (S21)
//!   a worker that is never empty ─▶ the history (S22)
//!   access tokens that are revoked ─▶ the history (S23)
//!   the audit of the harness's own calls ─▶ the history (S24)
//!   pressure on unique keys and on the limits of shares ─▶ the history (S27, S28)
//!   clients of the SQS API ─▶ the history (S31)
//!   processes and logs ─▶ the history (S18)          metrics, memory: single measurements of a node
//! ```

mod asker;
pub(crate) mod audited;
mod door;
mod elections;
mod leftovers;
mod members;
pub(crate) mod metrics;
mod presence;
mod pressure;
mod processes;
pub(crate) mod revoked;
mod room;
mod sampler;
mod times;

pub(crate) use door::Door;
pub(crate) use pressure::{Orders, Pressure};
pub(crate) use processes::Processes;
pub(crate) use room::Tenant;
pub(crate) use sampler::{Sampler, Seen, record_last_samples};
pub(crate) use times::Timetable;

/// Queues that no client of a run uses. The history doesn't have their jobs.
pub(crate) const QUEUES: [&str; 7] = [
    room::QUEUE,
    times::QUEUE,
    pressure::KEYS,
    pressure::SHARES,
    door::STANDARD,
    door::FIFO,
    door::DEAD,
];
