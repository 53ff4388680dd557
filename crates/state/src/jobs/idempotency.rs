//! Repeated calls: a repeat gets the same reply and changes nothing.
//!
//! A worker's call is identified by its token, and a claim by the worker and the request id. Both are stored with the
//! attempts of the jobs, so they take a limited amount of memory for each job.

use crate::{
    AddedJob, AttemptEnd, CallEffect, Claim, ClaimedJob, CommandReply, Job, JobNumber, LeaseRef,
    Rejection, State, Token, Tombstone, WallMs,
    jobs::dispatch,
    model::{
        chain,
        job::{Attempt, AttemptFlags},
    },
    state::FoundJobOrTombstone,
};

/// A call of the worker that holds a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseHolderCall {
    Start,
    /// With the number of follow-up jobs in the call.
    Complete(usize),
    Fail,
    Release,
    /// A call that is never treated as a repeat.
    Other,
}

/// How to handle a call of a worker that holds or held the job.
pub(crate) enum NewOrRepeatedCall {
    /// The token is valid: execute the call.
    New(JobNumber),
    /// The call was executed before: return this reply.
    Repeated(CommandReply),
}

/// An ended attempt, from a job or a tombstone.
struct EndedAttempt {
    ended_as: AttemptEnd,
    has_started: bool,
    run_at: Option<WallMs>,
}

impl State {
    /// Decides whether a call is new or a repeat. Rejects it if the token is stale.
    pub(crate) fn check_lease_call(
        &self,
        lease: &LeaseRef,
        call: LeaseHolderCall,
    ) -> Result<NewOrRepeatedCall, Rejection> {
        let LeaseRef { job: id, token } = lease;
        match self.find(id) {
            None => self
                .repeat_after_move(lease, call)
                .map(NewOrRepeatedCall::Repeated)
                .ok_or_else(|| Rejection::JobNotFound { job: id.clone() }),
            Some(FoundJobOrTombstone::Job(job)) if job.lease_under(*token).is_some() => {
                Ok(NewOrRepeatedCall::New(job.number))
            }
            Some(FoundJobOrTombstone::Job(job)) => {
                let attempt = job.attempt_under(*token).and_then(EndedAttempt::from_attempt);
                let follow_ups = || job.output()?.follow_ups.get(token).map(Vec::as_slice);
                let repeated = attempt.as_ref().and_then(|attempt| {
                    attempt.original_reply(call, || follow_ups().unwrap_or_default())
                });
                repeated.map(NewOrRepeatedCall::Repeated).ok_or_else(|| stale(&job, attempt))
            }
            Some(FoundJobOrTombstone::Tombstone(number, tombstone)) => {
                let attempt = EndedAttempt::from_tombstone(&tombstone, *token);
                let follow_ups = || {
                    self.retained_results
                        .get(&number)
                        .map_or(&[][..], |retained_result| &retained_result.follow_ups)
                };
                let repeated =
                    attempt.as_ref().and_then(|attempt| attempt.original_reply(call, follow_ups));
                repeated
                    .map(NewOrRepeatedCall::Repeated)
                    .ok_or_else(|| stale_tombstone(&tombstone, attempt))
            }
        }
    }

    /// The job that this token holds, for a call that doesn't end the attempt.
    pub(crate) fn leased_job(&self, lease: &LeaseRef) -> Result<JobNumber, Rejection> {
        match self.check_lease_call(lease, LeaseHolderCall::Other)? {
            NewOrRepeatedCall::New(number) => Ok(number),
            NewOrRepeatedCall::Repeated(_) => unreachable!("such calls have no stored reply"),
        }
    }

    /// The reply to a repeated call about a job that has since moved out of the caller's queues as a dead letter.
    #[cold]
    fn repeat_after_move(
        &self,
        LeaseRef { job, token }: &LeaseRef,
        call: LeaseHolderCall,
    ) -> Option<CommandReply> {
        let restriction = self.restriction.as_ref()?;
        let attempt = match self.find_anywhere(job).filter(|found| {
            self.has_moved_from(found, Some(*token), |queue| restriction.has(queue))
        })? {
            FoundJobOrTombstone::Job(job) => EndedAttempt::from_attempt(job.attempt_under(*token)?),
            // The attempt that moved the job has a next run.
            FoundJobOrTombstone::Tombstone(_, tombstone) => {
                EndedAttempt::from_tombstone(&tombstone, *token)
                    .filter(|attempt| attempt.run_at.is_some())
            }
        };
        attempt?.original_reply(call, || &[])
    }

    /// Returns how the attempt with this token ended, if the state still knows that.
    pub(crate) fn ended_as(&self, lease: &LeaseRef) -> Option<AttemptEnd> {
        let attempt = match self.find(&lease.job)? {
            FoundJobOrTombstone::Job(job) => {
                job.attempt_under(lease.token).and_then(EndedAttempt::from_attempt)
            }
            FoundJobOrTombstone::Tombstone(_, tombstone) => {
                EndedAttempt::from_tombstone(&tombstone, lease.token)
            }
        };
        attempt.map(|attempt| attempt.ended_as)
    }

    /// Returns the jobs that an earlier claim with the same request id got; `None` if the claim is new.
    pub(crate) fn repeat_of(&self, claim: &Claim) -> Result<Option<Vec<ClaimedJob>>, Rejection> {
        let mut repeated = Vec::new();
        let mut claim_hash = None; // only calculated if there is an earlier grant to compare with
        for (token, number) in self.indexes.grants_to(claim) {
            let job = self.current(self.job_by_number(number));
            let Some(attempt) =
                job.attempt_under(token).filter(|attempt| attempt.was_granted_to(claim))
            else {
                continue;
            };
            if attempt.claim_hash != *claim_hash.get_or_insert_with(|| chain::claim_hash(claim)) {
                return Err(Rejection::RequestIdConflict);
            }
            repeated.push(self.claimed_now(&job, token));
        }
        Ok((!repeated.is_empty()).then_some(repeated))
    }

    fn claimed_now(&self, job: &Job, token: Token) -> ClaimedJob {
        match job.lease_under(token) {
            Some(lease) => {
                let mut grant = dispatch::grant_of(job, lease, self.clock, self.version);
                self.complete_grant(&mut grant, job);
                // A workflow's outcome may have reset the count since.
                grant.attempt = job.attempts.last().map_or(grant.attempt, |attempt| attempt.number);
                ClaimedJob::Granted(grant)
            }
            None => ClaimedJob::Lost { job: job.id.clone(), token, state: job.state() },
        }
    }
}

impl Attempt {
    /// Whether this claim was granted this attempt.
    fn was_granted_to(&self, claim: &Claim) -> bool {
        self.worker == claim.worker && self.request_id == claim.request_id
    }
}

impl EndedAttempt {
    fn from_attempt(attempt: &Attempt) -> Option<Self> {
        let ended = attempt.ended.as_ref()?;
        Some(Self {
            ended_as: ended.end,
            has_started: attempt.has(AttemptFlags::STARTED),
            run_at: ended.run_at,
        })
    }

    fn from_tombstone(tombstone: &Tombstone, token: Token) -> Option<Self> {
        let last = tombstone.attempt_under(token)?;
        Some(Self { ended_as: last.ended_as, has_started: last.has_started, run_at: last.run_at })
    }

    /// Returns the reply that the call got with this token; `None` if it never succeeded.
    fn original_reply<'jobs>(
        &self,
        call: LeaseHolderCall,
        follow_ups: impl FnOnce() -> &'jobs [AddedJob],
    ) -> Option<CommandReply> {
        let effect = CallEffect::Duplicate;
        match (call, self.ended_as) {
            (LeaseHolderCall::Start, _) if self.has_started => Some(CommandReply::Started(effect)),
            // Returns at most as many follow-up jobs as the call contains. Otherwise a thousand short calls in one
            // entry could each get a reply with a thousand jobs.
            (LeaseHolderCall::Complete(count), AttemptEnd::Completed) => {
                let follow_ups = follow_ups().iter().take(count).cloned().collect();
                Some(CommandReply::Completed { effect, follow_ups })
            }
            (LeaseHolderCall::Fail, AttemptEnd::Failed) => Some(match self.run_at {
                Some(run_at) => CommandReply::Retrying { effect, run_at },
                None => CommandReply::Failed(effect),
            }),
            (LeaseHolderCall::Release, AttemptEnd::Released) => {
                Some(CommandReply::Released(effect))
            }
            _ => None,
        }
    }
}

fn stale(job: &Job, attempt: Option<EndedAttempt>) -> Rejection {
    Rejection::StaleToken {
        job: job.id.clone(),
        current_token: job.lease().map(|lease| lease.token),
        holder: job.holder().cloned(),
        state: job.state(),
        ended_as: attempt.map(|attempt| attempt.ended_as),
    }
}

fn stale_tombstone(tombstone: &Tombstone, attempt: Option<EndedAttempt>) -> Rejection {
    Rejection::StaleToken {
        job: tombstone.id.clone(),
        current_token: None,
        holder: None,
        state: tombstone.state(),
        ended_as: attempt.map(|attempt| attempt.ended_as),
    }
}
