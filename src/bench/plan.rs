//! The plan of a measurement.

use std::time::Duration;

use hyper::Uri;
use quorate_client::{Dialer, Options, Trust};
use state::QueueName;
use wire::AccessToken;

use super::connection::LIMIT;

/// The work of the callers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkloadKind {
    /// Add, claim and complete jobs at the same time.
    Cycle,
    /// Only add jobs.
    Add,
    /// Only claim and complete jobs that already wait.
    Drain,
}

/// One measurement.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The servers' base URLs, at least one.
    pub servers: Vec<Uri>,
    /// Whether all callers connect to the leader. Otherwise, they are spread over the servers.
    pub at_leader: bool,
    /// The access token, if the servers require a token.
    pub access_token: Option<AccessToken>,
    /// The servers to trust if they speak HTTPS.
    pub trust: Trust,
    /// The work of the callers.
    pub work: WorkloadKind,
    /// The queue of the jobs. Nothing else should use it during the measurement.
    pub queue: QueueName,
    /// The number of callers that add jobs.
    pub producers: usize,
    /// The number of callers that claim and complete jobs.
    pub consumers: usize,
    /// The length of a job's payload, bytes of JSON; at least [`Plan::PAYLOAD_MIN`].
    pub payload_bytes: usize,
    /// The number of jobs in a request, 1 to 1000.
    pub batch: usize,
    /// Whether the callers are tasks that share one typed client, which gathers their requests into
    /// batches.
    pub coalesces: bool,
    /// Whether consumers claim each job by itself. Otherwise, they claim the next job when they complete a job.
    pub claims_apart: bool,
    /// How long to add jobs. The added jobs are then finished, unless the plan only adds jobs.
    pub duration: Duration,
    /// The most jobs to add; `None`: no limit.
    pub jobs: Option<u64>,
    /// The number of jobs that all producers together add each second; `None`: as fast as responses come.
    pub rate: Option<u32>,
}

impl Plan {
    /// The shortest payload, bytes. It contains the time at which its job was due, as 16 digits in quotes.
    pub const PAYLOAD_MIN: usize = 18;

    /// The options of a client for these servers.
    pub(super) fn options(&self) -> Options {
        Options {
            addresses: self.servers.clone(),
            timeout: LIMIT,
            patience: Options::DEFAULT_PATIENCE,
            access_token: self.access_token.clone(),
        }
    }

    pub(super) fn dialer(&self) -> Dialer {
        Dialer::new(&self.options(), &self.trust)
    }
}
