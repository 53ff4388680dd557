//! Combines the calls of many tasks in one process into few requests.
//!
//! Calls that are made while requests are in flight are sent together in the next request, over the batch routes. A
//! single call is sent at once, and no call waits for others.

use std::sync::Arc;

use super::{
    Client, ClientError,
    batches::{Batcher, CompleteAndClaim},
    calls::fresh_job_id,
    shared_claims::SharedClaims,
    unique::ensure_payload,
};
use crate::wire::{AddRequest, AddedItem, ClaimRequest, CompleteRequest, SettleResponse, Work};

/// A [`Client`] for programs that make many calls at once. Clones share the requests in flight; cheap to clone.
///
/// Each call has the same outcome as if it were sent alone, with one exception: if a single job or completion is
/// refused, the error is returned at once, even if it is retryable (`queue_full`).
#[derive(Debug, Clone)]
pub struct Coalescing {
    client: Client,
    adds: Arc<Batcher<AddRequest>>,
    completions: Arc<Batcher<CompleteRequest>>,
    completions_and_claims: Arc<Batcher<CompleteAndClaim>>,
    claims: Arc<SharedClaims>,
}

impl Coalescing {
    /// Combines calls to this client's servers.
    pub fn new(client: Client) -> Self {
        let (adds, completions, completions_and_claims, claims) = Default::default();
        Self { client, adds, completions, completions_and_claims, claims }
    }

    /// The underlying client, for all other calls.
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// Adds a job. A job without `work_id` gets a new id. Dropping the future doesn't cancel the call.
    ///
    /// # Errors
    /// As [`Client::add`].
    pub async fn add(&self, mut job: AddRequest) -> Result<AddedItem, ClientError> {
        job.work_id.get_or_insert_with(fresh_job_id);
        ensure_payload(&mut job);
        let added = self.adds.send_request(&self.client, job).await?;
        // Another task has sent the batch, and doesn't know which job this task runs.
        crate::merges::warn(&added.work_id, added.duplicate, None);
        Ok(added)
    }

    /// Completes a job. Dropping the future doesn't cancel the call.
    ///
    /// # Errors
    /// As [`Client::complete`].
    pub async fn complete(
        &self,
        mut request: CompleteRequest,
    ) -> Result<SettleResponse, ClientError> {
        request.then.iter_mut().for_each(ensure_payload);
        self.completions.send_request(&self.client, request).await
    }

    /// Completes a job, and claims the next job like [`Client::complete_and_claim`]. Dropping the future doesn't cancel
    /// the call, but the next job is released.
    ///
    /// # Errors
    /// As [`Client::complete`].
    pub async fn complete_and_claim(
        &self,
        mut complete: CompleteRequest,
        claim: ClaimRequest,
    ) -> Result<(SettleResponse, Option<Work>), ClientError> {
        complete.then.iter_mut().for_each(ensure_payload);
        let both = CompleteAndClaim { complete, claim };
        let (ended, grant) = self.completions_and_claims.send_request(&self.client, both).await?;
        Ok((ended, grant.take()))
    }

    /// Claims a job, and waits for it like [`Client::claim`]; `None` if no job came. Claims are combined if they
    /// only differ in `wait_ms`. A claim with a `request_id` is sent alone. A job that was granted to a dropped
    /// future is released.
    ///
    /// # Errors
    /// As [`Client::claim`].
    pub async fn claim(&self, claim: ClaimRequest) -> Result<Option<Work>, ClientError> {
        if claim.request_id.is_some() {
            return Ok(self.client.claim(claim).await?.value.work);
        }
        self.claims.send_request(&self.client, claim).await
    }

    /// Ends all combined claims, also later ones. Jobs that were already granted still reach their callers.
    pub(super) fn withdraw_claims(&self) {
        self.claims.withdraw();
    }
}

#[cfg(test)]
mod tests;
