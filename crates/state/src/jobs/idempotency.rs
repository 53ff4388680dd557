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
    Due(JobNumber),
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
    pub(crate) fn judge(
        &self,
        holding: &LeaseRef,
        verb: LeaseHolderCall,
    ) -> Result<NewOrRepeatedCall, Rejection> {
        let LeaseRef { job: id, token } = holding;
        match self.find(id) {
            None => self
                .repeat_after_move(holding, verb)
                .map(NewOrRepeatedCall::Repeated)
                .ok_or_else(|| Rejection::JobNotFound { job: id.clone() }),
            Some(FoundJobOrTombstone::Job(job)) if job.lease_under(*token).is_some() => {
                Ok(NewOrRepeatedCall::Due(job.number))
            }
            Some(FoundJobOrTombstone::Job(job)) => {
                let attempt = job.attempt_under(*token).and_then(EndedAttempt::of_attempt);
                let then = || job.report()?.then.get(token).map(Vec::as_slice);
                let repeated =
                    attempt.as_ref().and_then(|it| it.answer(verb, || then().unwrap_or_default()));
                repeated.map(NewOrRepeatedCall::Repeated).ok_or_else(|| stale(&job, attempt))
            }
            Some(FoundJobOrTombstone::Tombstone(number, tombstone)) => {
                let attempt = EndedAttempt::of_tombstone(&tombstone, *token);
                let then = || self.remains.get(&number).map_or(&[][..], |remains| &remains.then);
                let repeated = attempt.as_ref().and_then(|it| it.answer(verb, then));
                repeated
                    .map(NewOrRepeatedCall::Repeated)
                    .ok_or_else(|| stale_tombstone(&tombstone, attempt))
            }
        }
    }

    /// The job that this token holds, for a call that doesn't end the attempt.
    pub(crate) fn leased_job(&self, holding: &LeaseRef) -> Result<JobNumber, Rejection> {
        match self.judge(holding, LeaseHolderCall::Other)? {
            NewOrRepeatedCall::Due(number) => Ok(number),
            NewOrRepeatedCall::Repeated(_) => unreachable!("such calls have no stored reply"),
        }
    }

    /// The reply to a repeated call about a job that has since moved out of the caller's reach as a dead letter.
    #[cold]
    fn repeat_after_move(
        &self,
        LeaseRef { job, token }: &LeaseRef,
        verb: LeaseHolderCall,
    ) -> Option<CommandReply> {
        let reach = self.reach.as_ref()?;
        let attempt = match self
            .find_anywhere(job)
            .filter(|kept| self.has_moved_from(kept, Some(*token), |queue| reach.has(queue)))?
        {
            FoundJobOrTombstone::Job(job) => EndedAttempt::of_attempt(job.attempt_under(*token)?),
            // The attempt that moved the job has a next run.
            FoundJobOrTombstone::Tombstone(_, it) => {
                EndedAttempt::of_tombstone(&it, *token).filter(|it| it.run_at.is_some())
            }
        };
        attempt?.answer(verb, || &[])
    }

    /// Returns how the attempt with this token ended, if the state still knows that.
    pub(crate) fn ended_as(&self, holding: &LeaseRef) -> Option<AttemptEnd> {
        let attempt = match self.find(&holding.job)? {
            FoundJobOrTombstone::Job(job) => {
                job.attempt_under(holding.token).and_then(EndedAttempt::of_attempt)
            }
            FoundJobOrTombstone::Tombstone(_, tombstone) => {
                EndedAttempt::of_tombstone(&tombstone, holding.token)
            }
        };
        attempt.map(|it| it.ended_as)
    }

    /// Returns the jobs that an earlier claim with the same request id got; `None` if the claim is new.
    pub(crate) fn repeat_of(&self, claim: &Claim) -> Result<Option<Vec<ClaimedJob>>, Rejection> {
        let mut repeated = Vec::new();
        let mut arguments = None; // only calculated if there is an earlier grant to compare with
        for (token, number) in self.indexes.grants_to(claim) {
            let job = self.current(self.job_numbered(number));
            let Some(attempt) = job.attempt_under(token).filter(|it| it.answered(claim)) else {
                continue;
            };
            if attempt.arguments != *arguments.get_or_insert_with(|| chain::claim_hash(claim)) {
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
                grant.attempt = job.attempts.last().map_or(grant.attempt, |it| it.number);
                ClaimedJob::Granted(grant)
            }
            None => ClaimedJob::Lost { job: job.id.clone(), token, state: job.state() },
        }
    }
}

impl Attempt {
    /// Whether this claim was granted this attempt.
    fn answered(&self, claim: &Claim) -> bool {
        self.worker == claim.worker && self.request_id == claim.request_id
    }
}

impl EndedAttempt {
    fn of_attempt(attempt: &Attempt) -> Option<Self> {
        let ended = attempt.ended.as_ref()?;
        Some(Self {
            ended_as: ended.how,
            has_started: attempt.has(AttemptFlags::STARTED),
            run_at: ended.run_at,
        })
    }

    fn of_tombstone(tombstone: &Tombstone, token: Token) -> Option<Self> {
        let last = tombstone.attempt_under(token)?;
        Some(Self { ended_as: last.ended_as, has_started: last.has_started, run_at: last.run_at })
    }

    /// Returns the reply that the call got with this token; `None` if it never succeeded.
    fn answer<'then>(
        &self,
        verb: LeaseHolderCall,
        then: impl FnOnce() -> &'then [AddedJob],
    ) -> Option<CommandReply> {
        let once = CallEffect::Duplicate;
        match (verb, self.ended_as) {
            (LeaseHolderCall::Start, _) if self.has_started => Some(CommandReply::Started(once)),
            // Returns at most as many follow-up jobs as the call contains. Otherwise a thousand short calls in one
            // entry could each get a reply with a thousand jobs.
            (LeaseHolderCall::Complete(named), AttemptEnd::Completed) => {
                let then = then().iter().take(named).cloned().collect();
                Some(CommandReply::Completed { once, then })
            }
            (LeaseHolderCall::Fail, AttemptEnd::Failed) => Some(match self.run_at {
                Some(run_at) => CommandReply::Retrying { once, run_at },
                None => CommandReply::Failed(once),
            }),
            (LeaseHolderCall::Release, AttemptEnd::Released) => Some(CommandReply::Released(once)),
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
        ended_as: attempt.map(|it| it.ended_as),
    }
}

fn stale_tombstone(tombstone: &Tombstone, attempt: Option<EndedAttempt>) -> Rejection {
    Rejection::StaleToken {
        job: tombstone.id.clone(),
        current_token: None,
        holder: None,
        state: tombstone.state(),
        ended_as: attempt.map(|it| it.ended_as),
    }
}
