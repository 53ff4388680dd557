//! Monitors a cluster, independently of its clients' requests.
//!
//! ```text
//!   GET /status of every node ─▶ sampler ─┬─▶ the history (S16, S17, A1)
//!   GET /peers, where it matters ─────────┴─▶ elections, members, and whether the nodes responded (coverage)
//!   a schedule beside the clients ─▶ the history (S21)
//!   a worker that is never empty ─▶ the history (S22)
//!   access tokens that are revoked ─▶ the history (S23)
//!   the audit of the harness's own calls ─▶ the history (S24)
//!   pressure on unique keys and on the limits of shares ─▶ the history (S27, S28)
//!   clients of the SQS API ─▶ the history (S31)
//!   jobs that resume ─▶ the history (S32)
//!   processes and logs ─▶ the history (S18, A1)      metrics, memory: single measurements of a node
//! ```

pub(crate) mod audit;
mod coverage;
mod drain_progress;
mod elections;
mod failover_client;
mod members;
pub(crate) mod metrics;
mod pressure;
mod processes;
mod resuming;
pub(crate) mod revocation;
mod sampler;
mod schedule;
mod sqs;
mod time_limits;

pub(crate) use pressure::{KeyAndShareTraffic, TrafficConfig};
pub(crate) use processes::ExitAndLogMonitor;
pub(crate) use resuming::ResumingTraffic;
pub(crate) use sampler::{Observations, StatusSampler, alarms_of, record_last_samples};
pub(crate) use schedule::JobScheduleMonitor;
pub(crate) use sqs::SqsTraffic;
pub(crate) use time_limits::TimeLimitMonitor;

/// Queues that no client of a run uses. The history doesn't have their jobs.
pub(crate) const QUEUES: [&str; 10] = [
    crate::nemesis::scripted::QUEUE,
    crate::nemesis::wrong_clock::AGED_QUEUE,
    time_limits::QUEUE,
    schedule::QUEUE,
    pressure::KEYS,
    pressure::SHARES,
    sqs::STANDARD,
    sqs::FIFO,
    sqs::DEAD,
    resuming::QUEUE,
];
