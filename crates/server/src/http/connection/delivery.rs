//! Granted jobs on their way to a worker. If their response can't be delivered, they are released at
//! once and the attempt doesn't count. So a worker that vanishes during a long poll doesn't block a
//! job until its lease ends.
//!
//! "Delivered" means that the kernel has the response. The jobs are released if the request is dropped
//! before hyper takes its response, if the stream is reset, or if the connection fails before hyper's
//! buffer is flushed. The server can't see whether the client reads the bytes that the kernel took, or
//! the bytes that an HTTP/2 stream holds back for its client's window. If the client never reads them,
//! the lease ends the grant.
//!
//! Only claims whose request id this server made are released. A client that named its request repeats
//! the claim, and may already have a response when the release arrives. Taking the job away then would
//! end a lease that its holder relies on (S8).

use std::time::Duration;

use state::{LeaseRef, ReleaseWithDetails};
use tokio::runtime::Handle as Runtime;

use crate::node::Handle;

/// How long a release waits for a leader; after that the lease ends the grant.
const HOLD: Duration = Duration::from_secs(5);

/// Granted jobs that are released when this is dropped, unless they were delivered.
#[derive(Debug)]
pub(crate) struct UndeliveredJobs {
    handle: Handle,
    runtime: Runtime,
    leases: Vec<LeaseRef>,
}

impl UndeliveredJobs {
    /// Must be called on the server's runtime, because the release runs there.
    pub(crate) fn new(handle: Handle, leases: Vec<LeaseRef>) -> Self {
        Self { handle, runtime: Runtime::current(), leases }
    }

    /// Keeps the jobs granted, because the kernel has the response.
    pub(crate) fn delivered(mut self) {
        self.leases.clear();
    }
}

impl Drop for UndeliveredJobs {
    fn drop(&mut self) {
        let leases = std::mem::take(&mut self.leases);
        if leases.is_empty() {
            return;
        }
        tracing::info!(jobs = leases.len(), "released jobs whose response could not be delivered");
        let handle = self.handle.clone();
        self.runtime.spawn(async move {
            let release = |lease| ReleaseWithDetails::undelivered(lease, 0).command();
            let commands = leases.into_iter().map(release).collect();
            if let Err(unavailable) = handle.submit(commands, HOLD).await {
                tracing::warn!(%unavailable, "could not release an undelivered job; its lease will expire");
            }
        });
    }
}
