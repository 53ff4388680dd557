//! Delivers granted jobs to the callers of their claims, as many as fit into one response. Releases
//! the jobs that nobody takes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use state::{ClaimedJob, Command, CommandReply, Grant, LeaseRef, Outcome, ReleaseWithDetails};
use tokio::time::Instant;

use super::{PendingClaim, WaitingClaims};
use crate::node::{
    common::Lifecycle,
    local_state::{RESPONSE_BYTES, fitting, response_bytes},
    peers::AttemptError,
    request::{EncodedCommands, RequestExecutor},
    shared::Shared,
};

/// How long to try to release a job that nobody took.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// Delivers granted jobs, or releases them.
#[derive(Debug)]
pub(crate) struct GrantDispatcher {
    lifecycle: Lifecycle,
    requests: Arc<RequestExecutor>,
    waiting: Arc<WaitingClaims>,
}

impl GrantDispatcher {
    pub(super) fn new(
        shared: &Shared,
        requests: Arc<RequestExecutor>,
        waiting: Arc<WaitingClaims>,
    ) -> Self {
        Self { lifecycle: shared.lifecycle.clone(), requests, waiting }
    }

    /// The outcome of a claim's entry. Releases the jobs that don't fit into one response.
    pub(super) fn response_of(&self, outcomes: Vec<Outcome>) -> Outcome {
        let mut outcome =
            outcomes.into_iter().next().expect("an entry answers each of its commands");
        self.cut(&mut outcome);
        outcome
    }

    /// Releases the jobs that this response granted, because their worker doesn't get them. Earlier
    /// grants may be running.
    pub(super) fn refuse(&self, jobs: &[ClaimedJob]) {
        self.release_unwanted(granted(jobs).filter(|grant| is_fresh(grant)));
    }

    /// Cuts a claim's outcome to the size of one response, and releases the rest.
    pub(super) fn cut(&self, outcome: &mut Outcome) {
        if let Ok(CommandReply::Claimed(jobs)) = &mut outcome.result {
            let excess = split_excess(jobs);
            self.release_unwanted(granted(&excess));
        }
    }

    /// Makes a peer's outcomes fit into the response to everything that the peer sent at once. If
    /// they don't fit, the outcomes are unknown to the peer. It asks again with the same identity,
    /// and gets the same outcomes.
    pub(crate) fn fit(
        &self,
        mut outcomes: Vec<Outcome>,
        budget: &mut ResponseByteBudget,
    ) -> Result<Vec<Outcome>, AttemptError> {
        for outcome in &mut outcomes {
            self.cut(outcome);
        }
        if budget.take(&outcomes) { Ok(outcomes) } else { Err(AttemptError::Unknown) }
    }

    /// Sends a claim's outcome to the claim's caller.
    pub(super) fn deliver<E>(
        self: &Arc<Self>,
        claimant: PendingClaim<E>,
        result: Result<Outcome, E>,
        release_scope: ReleaseScope,
    ) {
        let release_scope =
            if claimant.client_may_retry { ReleaseScope::Nothing } else { release_scope };
        let is_superseded = claimant.is_superseded;
        let grants = Arc::clone(self);
        let delivery = result.map(|outcome| grants.delivery(outcome, release_scope, is_superseded));
        // If this fails, the delivery is dropped here, which releases its jobs.
        let _ = claimant.reply.send(delivery);
    }

    /// Wraps an outcome in a guard that releases its jobs unless the caller takes them.
    pub(super) fn delivery(
        self: &Arc<Self>,
        outcome: Outcome,
        release_scope: ReleaseScope,
        is_superseded: Arc<AtomicBool>,
    ) -> UndeliveredGrant {
        UndeliveredGrant {
            outcome: Some(outcome),
            release_scope,
            is_superseded,
            grants: Arc::clone(self),
        }
    }

    /// Releases granted jobs that nobody holds. Their attempts don't count.
    pub(super) fn release_unwanted<'a>(&self, grants: impl Iterator<Item = &'a Grant>) {
        let leases: Vec<_> =
            grants.map(|grant| LeaseRef { job: grant.job.clone(), token: grant.token }).collect();
        if leases.is_empty() {
            return;
        }

        let requests = Arc::clone(&self.requests);
        self.lifecycle.spawn(async move {
            let release = |lease| ReleaseWithDetails::undelivered(lease, 0).command();
            let releases: Vec<Command> = leases.into_iter().map(release).collect();
            let deadline = Instant::now() + RELEASE_TIMEOUT;
            for work in EncodedCommands::cut(&releases) {
                if let Err(reason) = requests.execute(work, deadline).await {
                    tracing::warn!(%reason, "granted jobs that no worker took stay leased until their leases end");
                }
            }
        });
    }
}

/// An outcome on its way to its caller. Its jobs are released unless the caller takes them.
pub(crate) struct UndeliveredGrant {
    outcome: Option<Outcome>,
    release_scope: ReleaseScope,
    is_superseded: Arc<AtomicBool>,
    grants: Arc<GrantDispatcher>,
}

impl UndeliveredGrant {
    /// The outcome, without taking it.
    pub(crate) fn outcome(&self) -> &Outcome {
        self.outcome.as_ref().expect("an outcome is taken once, by value")
    }

    /// Takes the outcome, which from now on belongs to the caller.
    pub(crate) fn take(mut self) -> Outcome {
        self.outcome.take().expect("an outcome is taken once, by value")
    }
}

impl Drop for UndeliveredGrant {
    fn drop(&mut self) {
        // If the claim was sent again, its sender gets the same jobs, and may have responded to its
        // client already.
        if self.is_superseded.load(Ordering::Acquire) {
            self.release_scope = ReleaseScope::Nothing;
        }

        if let Some(CommandReply::Claimed(jobs)) =
            self.outcome.take().and_then(|outcome| outcome.result.ok())
        {
            if self.release_scope == ReleaseScope::Nothing {
                // The repeated claim may be waiting. Its job was already granted, so no change of
                // the job would wake it.
                for grant in granted(&jobs) {
                    self.grants.waiting.wake_all_of(&grant.queue);
                }
            }
            self.grants.release_unwanted(
                granted(&jobs).filter(|grant| self.release_scope.includes(grant)),
            );
        }
    }
}

/// The granted jobs to release if nobody takes them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReleaseScope {
    /// No jobs: the client named the claim, may send it again, and may have its response from
    /// another node. Ending the lease could take the job from a worker that runs it (S8).
    Nothing,
    /// The jobs that this response granted.
    Fresh,
    /// All jobs: the response repeats an earlier attempt of this node, whose response was lost.
    All,
}

impl ReleaseScope {
    fn includes(self, grant: &Grant) -> bool {
        match self {
            Self::Nothing => false,
            Self::Fresh => is_fresh(grant),
            Self::All => true,
        }
    }
}

/// Whether this response granted the job. If not, it repeats an earlier grant, and the worker may
/// already run the job.
fn is_fresh(grant: &Grant) -> bool {
    grant.lease_expires_in_ms >= grant.lease_ms
}

/// Whether a claim got no job at all.
pub(super) fn has_no_jobs(outcome: &Outcome) -> bool {
    matches!(&outcome.result, Ok(CommandReply::Claimed(jobs)) if jobs.is_empty())
}

/// The granted jobs in a response, without the lost jobs.
pub(super) fn granted(jobs: &[ClaimedJob]) -> impl Iterator<Item = &Grant> {
    jobs.iter().filter_map(|job| match job {
        ClaimedJob::Granted(grant) => Some(grant),
        ClaimedJob::Lost { .. } => None,
    })
}

/// The space left in one response to a peer: enough for the payloads of one claim, or of several
/// small claims.
#[derive(Debug, Default)]
pub(crate) struct ResponseByteBudget {
    taken: usize,
}

impl ResponseByteBudget {
    /// Reserves the space for these outcomes, if there is enough. The first payloads always fit,
    /// and so do outcomes without payloads.
    fn take(&mut self, outcomes: &[Outcome]) -> bool {
        let claimed = outcomes.iter().filter_map(|outcome| match &outcome.result {
            Ok(CommandReply::Claimed(jobs)) => Some(jobs),
            _ => None,
        });
        let bytes: usize = claimed.flat_map(|jobs| granted(jobs)).map(response_bytes).sum();

        let fits = self.taken == 0 || bytes == 0 || self.taken + bytes <= RESPONSE_BYTES;
        if fits {
            self.taken += bytes;
        }
        fits
    }
}

/// Cuts off the jobs that don't fit into one response, and returns them.
fn split_excess(jobs: &mut Vec<ClaimedJob>) -> Vec<ClaimedJob> {
    jobs.split_off(fitting(jobs))
}

#[cfg(test)]
mod tests {
    use state::{Add, Claim, Command, Entry, NewJob, Payload, Stamp, State};

    use super::*;
    use crate::node::samples::{claim, new_job};

    /// The jobs that a claim is granted if there are jobs with payloads of these sizes.
    fn granted_payloads(bytes: &[usize]) -> Vec<ClaimedJob> {
        let jobs = bytes.iter().enumerate().map(|(number, bytes)| NewJob {
            payload: Payload { bytes: vec![b'x'; *bytes].into(), content_type: "a/b".into() },
            ..new_job(&format!("j{number}"))
        });
        let add = Command::Add(Add { jobs: jobs.collect() });
        let claim = Command::Claim(Claim { max: 100, ..claim("w", "r") });
        let entry = Entry { stamp: Stamp::default(), commands: vec![add, claim] };
        let mut outcomes = State::default().apply(entry).outcomes;
        match outcomes.pop().unwrap().result {
            Ok(CommandReply::Claimed(jobs)) => jobs,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn an_answer_is_cut_at_its_end() {
        const MIB: usize = 1 << 20;
        for (payloads, fitting) in [
            (&[MIB; 8][..], 8),
            (&[MIB; 9], 8),
            (&[9 * MIB, 1], 1),
            (&[0, 0, 9 * MIB], 2),
            (&[7 * MIB, 2 * MIB, 1], 1),
        ] {
            let mut jobs = granted_payloads(payloads);
            let excess = split_excess(&mut jobs);
            assert_eq!((jobs.len(), excess.len()), (fitting, payloads.len() - fitting));
        }
    }

    #[test]
    fn one_answer_holds_one_claim_or_several_small_ones() {
        let claimed = |bytes| {
            let result = Ok(CommandReply::Claimed(granted_payloads(&[bytes])));
            [Outcome { rev: state::Rev(1), result }]
        };
        let mut budget = ResponseByteBudget::default();
        assert!(budget.take(&claimed(RESPONSE_BYTES + 1)), "the first has it, however large");
        assert!(!budget.take(&claimed(1)));
        assert!(budget.take(&claimed(0)), "what has no payload takes none");
        let mut budget = ResponseByteBudget::default();
        assert!(budget.take(&claimed(RESPONSE_BYTES / 2)));
        assert!(!budget.take(&claimed(RESPONSE_BYTES)));
        assert!(budget.take(&claimed(RESPONSE_BYTES / 2)));
    }

    #[test]
    fn tags_count_among_the_bytes_of_an_answer() {
        let mut jobs = granted_payloads(&[0, 0]);
        for job in &mut jobs {
            let ClaimedJob::Granted(grant) = job else { panic!("{job:?}") };
            grant.tags =
                state::Tags::packed(&[("k".to_owned(), "v".repeat(RESPONSE_BYTES / 2))].into());
        }
        assert_eq!(split_excess(&mut jobs).len(), 1);
    }

    #[test]
    fn only_a_grant_made_by_this_very_answer_is_fresh() {
        let mut jobs = granted_payloads(&[1]);
        assert!(granted(&jobs).all(is_fresh));
        let ClaimedJob::Granted(grant) = &mut jobs[0] else { panic!("{jobs:?}") };
        grant.lease_expires_in_ms -= 1;
        assert!(!granted(&jobs).any(is_fresh));
    }
}
