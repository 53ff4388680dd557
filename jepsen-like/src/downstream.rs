//! The writes of workers to a store outside the cluster, made while they held a job or believed so.
//!
//! ```text
//! {"type":"write","t":990,"job":"j-1","tok":17,"by":"w3","req":"w3-9","taken":true}
//! ```
//! There are two stores, each with one register per job. The fenced store rejects a write whose token is older than one
//! that it has seen. The other accepts every write, so these lines, in their order, are its content.

use serde::{Deserialize, Serialize};

/// One write to both stores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreWrite {
    /// When, ns, on the clock of the events.
    pub t: u64,
    /// The job, whose register it is.
    pub job: String,
    /// The fencing token that came with it.
    pub tok: u64,
    /// The worker.
    pub by: String,
    /// The request id of the claim that had granted it the job.
    pub req: String,
    /// Whether the store that checks the token took it.
    pub taken: bool,
}
