//! The interface between the workloads and the client that sends their calls.

use std::{future::ready, sync::Arc, time::Duration};

use serde_json::Value;

use super::{Call, SharedJobs};
use crate::random::SeededRng;

/// A client that sends the calls of a workload.
pub trait Client {
    /// The source of its random choices.
    fn random(&mut self) -> &mut SeededRng;
    /// The shared knowledge of all clients.
    fn shared_jobs(&self) -> Arc<SharedJobs>;
    /// A name that is unique among the clients.
    fn name(&self) -> &str;
    /// Returns a new unique name.
    fn fresh(&mut self) -> String;
    /// The prefix of every queue, type and group of the run.
    fn prefix(&self) -> &str;
    /// Whether only this run uses the cluster.
    fn is_alone(&self) -> bool;
    /// The wall clock, ms since the Unix epoch.
    fn now_ms(&self) -> u64;
    /// Makes a call, and repeats it under the same identity while its outcome is unknown. Returns the response of a
    /// success.
    fn execute(&mut self, call: &Call) -> impl Future<Output = Option<Value>>;
    /// Whether the servers may refuse `unstarted` and `reason` in a release.
    fn has_old_release(&self) -> bool {
        false
    }
    /// Whether every server refuses to retry a completed job without `force`. Earlier releases refuse the field instead.
    fn repeats_require_force(&self) -> bool {
        false
    }
    /// Whether to claim the next job with the completion of this one.
    fn claims_next(&mut self) -> bool {
        false
    }
    /// Makes a call that ends a job, together with a claim. Returns the response to the claim.
    fn execute_with_claim(
        &mut self,
        _end: &Call,
        _claim: &Call,
    ) -> impl Future<Output = Option<Value>> {
        ready(None)
    }
    /// Sleeps.
    fn sleep(&self, time: Duration) -> impl Future<Output = ()>;
    /// Is about to complete a job, under this token, that it was granted for this request.
    fn on_result(&self, _job: &str, _token: u64, _request: &str) {}
}
