//! Responds to the callers of an applied entry. Workers get the payloads of their jobs, which may
//! be on the disk or damaged.

use std::{sync::Arc, time::Duration};

use state::{
    ClaimedJob, Command, CommandReply, Fail, LeaseRef, Outcome, PayloadBytes, ReleaseWithDetails,
    Retry, Rev,
};
use tokio::time::Instant;

use super::{
    batcher::{Batcher, Submission, with_outcomes},
    work::EncodedCommands,
};
use crate::node::{
    health::{FetchError, PayloadRepair},
    local_state::{fitting, granted},
    peers::AttemptError,
};

/// How long a job waits while a voter that may have its payload doesn't respond, ms.
const UNKNOWN_DELAY_MS: u64 = 60_000;
/// The timeout for ending the leases of jobs whose payloads are missing.
const END_LEASES_TIMEOUT: Duration = Duration::from_secs(5);
/// The error of a job whose payload is lost.
const PAYLOAD_LOST_ERROR: &str = "the payload is damaged on every server: give the job a new one with `queue change --payload`, and retry it";

/// Responds to callers, while this node leads.
#[derive(Debug, Clone)]
pub(super) struct Responder {
    pub(super) payloads: Arc<PayloadRepair>,
    /// The commands for this node's own log.
    pub(super) proposal_batcher: Arc<Batcher>,
}

impl Responder {
    /// Gives each submission its own outcomes. Neither other callers nor the next entries wait for
    /// the disk.
    pub(super) fn respond(&self, batch: Vec<Submission>, outcomes: Vec<Outcome>) {
        let mut store = None;
        for (submission, mut outcomes) in with_outcomes(batch, outcomes) {
            let is_stored = |payload: &mut PayloadBytes| payload.stored().is_some();
            let needs_payloads = outcomes.iter_mut().flat_map(granted).any(is_stored);
            if !needs_payloads
                || store
                    .get_or_insert_with(|| self.payloads.store())
                    .fill_recent(outcomes.iter_mut().flat_map(granted))
            {
                submission.respond(Ok(outcomes));
                continue;
            }

            // The remaining payloads must be read from a disk, so a separate task responds.
            let responder = self.clone();
            tokio::spawn(async move {
                let filled = responder.attach_payloads(&mut outcomes).await;
                submission.respond(filled.map(|()| outcomes));
            });
        }
    }

    /// Loads the payloads of the granted jobs. After an error the worker repeats its claim, and
    /// gets the same jobs.
    async fn attach_payloads(&self, outcomes: &mut [Outcome]) -> Result<(), AttemptError> {
        for outcome in outcomes {
            let filled = self.payloads.fill(granted(outcome)).await;
            let missing = filled.map_err(|_| AttemptError::Unknown)?;
            if granted(outcome).any(|payload| payload.stored().is_some()) {
                self.release_grants(outcome, &missing).await?;
            }
        }
        Ok(())
    }

    /// Takes the jobs without a payload out of a claim's outcome, and ends their leases.
    async fn release_grants(
        &self,
        outcome: &mut Outcome,
        missing: &[(Rev, FetchError)],
    ) -> Result<(), AttemptError> {
        let Ok(CommandReply::Claimed(jobs)) = &mut outcome.result else { return Ok(()) };
        let release = |lease, delay_ms| ReleaseWithDetails::undelivered(lease, delay_ms).command();
        let mut ends = Vec::new();
        // Cut the response first. Removing jobs would make space for others, whose payloads weren't
        // read.
        let excess = jobs.split_off(fitting(jobs));

        // Returns whether the job must leave the response. If it was granted, also ends its lease.
        let mut withdraw = |job: &ClaimedJob, is_excess: bool| {
            let ClaimedJob::Granted(grant) = job else { return is_excess };
            let rev = grant.payload.bytes.stored().map(|payload| payload.rev);
            let lease = LeaseRef { job: grant.job.clone(), token: grant.token };
            let reason = missing
                .iter()
                .find(|(missing_rev, _)| Some(*missing_rev) == rev)
                .map(|(_, reason)| reason);
            ends.push(match reason {
                None if rev.is_none() && !is_excess => return false,
                None => release(lease, 0),
                Some(FetchError::Unknown) => release(lease, UNKNOWN_DELAY_MS),
                Some(FetchError::Lost) => Command::Fail(Fail {
                    lease,
                    error: Some(PAYLOAD_LOST_ERROR.into()),
                    retry: Retry::NeverInPlace,
                }),
            });
            true
        };
        jobs.retain(|job| !withdraw(job, false));
        for job in &excess {
            withdraw(job, true);
        }

        for work in EncodedCommands::cut(&ends) {
            let ended =
                self.proposal_batcher.submit(work, Instant::now() + END_LEASES_TIMEOUT).await;
            ended.map_err(|_| AttemptError::Unknown)?;
        }
        Ok(())
    }
}
