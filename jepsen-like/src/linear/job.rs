//! The model of a job as clients observe it: a small state, and the effect of each call on it.
//!
//! A lease may expire by itself, but not before its earliest time (see `crate::bounds`). No response announces this, so
//! a call may find the job leased or free. For a job without a holder this model doesn't distinguish ready, waiting and
//! failed: other promises cover that.

use std::hash::Hash;

/// The modelled state of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct JobState {
    phase: JobPhase,
    /// The greatest token so far.
    token: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum JobPhase {
    Absent,
    /// No worker holds it, and it is neither completed nor cancelled.
    Free,
    /// Held under the greatest token, and not run out before this time, ns.
    Leased {
        not_before: u64,
    },
    /// Completed under the greatest token.
    Completed,
    Cancelled,
}

/// One call and its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Call {
    pub(crate) effect: Effect,
    /// Its position in the history, and the position of its response (`None`: indeterminate).
    pub(crate) invoked: u64,
    pub(crate) answered: Option<u64>,
    /// When it was over at the latest, ns.
    pub(crate) until: u64,
}

/// The effect that a response shows, or the possible effect of an indeterminate call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Created the job.
    Create,
    /// Created the job, or found that it exists.
    CreateOrFind,
    /// Was granted the job, or got the same grant again. The lease can't expire before this time, ns.
    Claim {
        token: u64,
        not_before: u64,
    },
    /// Found that it holds the job, and until when at least, ns.
    Hold {
        token: u64,
        not_before: u64,
    },
    Complete {
        token: u64,
    },
    /// Completed it, or found that it had been.
    CompleteOrFind {
        token: u64,
    },
    /// Found that it had been completed.
    FindCompleted {
        token: u64,
    },
    /// Failed or released it.
    Free {
        token: u64,
    },
    /// Found it without a holder, neither completed nor cancelled.
    FindFree,
    Cancel,
    CancelOrFind,
    FindCancelled,
    Retry,
    /// A retry without `force`.
    RetryUnlessCompleted,
    /// Was refused: its token holds nothing.
    FindStale {
        token: u64,
    },
}

impl JobState {
    /// The state before the first call.
    pub(crate) const fn new() -> Self {
        Self { phase: JobPhase::Absent, token: 0 }
    }

    /// The job after a call, if its response is right here. An indeterminate call is always right: where it could do
    /// nothing, it did nothing.
    pub(crate) fn after(self, call: &Call) -> Option<Self> {
        let after = self.step(call.effect, call.until);
        if call.answered.is_none() { Some(after.unwrap_or(self)) } else { after }
    }

    fn step(self, effect: Effect, until: u64) -> Option<Self> {
        let is_free = self.is_free(until);
        let is_there = self.phase != JobPhase::Absent;
        let is_open = matches!(self.phase, JobPhase::Free | JobPhase::Leased { .. });
        let phase = match effect {
            Effect::Create => (!is_there).then_some(JobPhase::Free),
            Effect::CreateOrFind if !is_there => Some(JobPhase::Free),
            Effect::CreateOrFind => Some(self.phase),
            Effect::Claim { token, .. } if self.holds(token) => Some(self.phase),
            Effect::Claim { token, not_before } => {
                let is_new = token > self.token && is_free;
                return is_new.then_some(Self { phase: JobPhase::Leased { not_before }, token });
            }
            Effect::Hold { token, not_before } => self.extended(token, not_before),
            Effect::CompleteOrFind { token } if self.holds(token) => Some(JobPhase::Completed),
            Effect::Complete { token } => self.holds(token).then_some(JobPhase::Completed),
            Effect::CompleteOrFind { token } | Effect::FindCompleted { token } => {
                (self.phase == JobPhase::Completed && self.token == token).then_some(self.phase)
            }
            Effect::Free { token } => self.holds(token).then_some(JobPhase::Free),
            Effect::CancelOrFind if is_open => Some(JobPhase::Cancelled),
            Effect::Cancel => is_open.then_some(JobPhase::Cancelled),
            Effect::CancelOrFind | Effect::FindCancelled => {
                (self.phase == JobPhase::Cancelled).then_some(self.phase)
            }
            Effect::Retry if matches!(self.phase, JobPhase::Completed | JobPhase::Cancelled) => {
                Some(JobPhase::Free)
            }
            Effect::RetryUnlessCompleted if self.phase == JobPhase::Cancelled => {
                Some(JobPhase::Free)
            }
            Effect::FindStale { token } if !self.holds(token) => Some(self.phase),
            Effect::Retry
            | Effect::RetryUnlessCompleted
            | Effect::FindFree
            | Effect::FindStale { .. } => is_free.then_some(JobPhase::Free),
        };
        phase.map(|phase| Self { phase, ..self })
    }

    const fn holds(self, token: u64) -> bool {
        matches!(self.phase, JobPhase::Leased { .. }) && self.token == token
    }

    /// Whether the job may have no holder by this time.
    const fn is_free(self, until: u64) -> bool {
        match self.phase {
            JobPhase::Free => true,
            JobPhase::Leased { not_before } => not_before <= until,
            JobPhase::Absent | JobPhase::Completed | JobPhase::Cancelled => false,
        }
    }

    /// A lease never shortens.
    fn extended(self, token: u64, until: u64) -> Option<JobPhase> {
        let JobPhase::Leased { not_before } = self.phase else { return None };
        self.holds(token).then_some(JobPhase::Leased { not_before: not_before.max(until) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn call(effect: Effect, until: u64) -> Call {
        Call { effect, invoked: 1, answered: Some(2), until }
    }

    fn after(calls: &[Effect]) -> Option<JobState> {
        calls.iter().try_fold(JobState::new(), |job, effect| job.after(&call(*effect, 50)))
    }

    const CLAIM: Effect = Effect::Claim { token: 5, not_before: 100 };
    const LATER: Effect = Effect::Claim { token: 8, not_before: 200 };

    #[test]
    fn a_job_is_made_once_and_held_by_one() {
        assert!(after(&[Effect::Create, CLAIM, Effect::Complete { token: 5 }]).is_some());
        assert!(after(&[Effect::Create, Effect::Create]).is_none());
        assert!(after(&[Effect::FindFree]).is_none());
        assert!(after(&[Effect::CreateOrFind, Effect::CreateOrFind, CLAIM]).is_some());
        assert!(after(&[CLAIM]).is_none(), "there is none");
        assert!(after(&[Effect::Create, CLAIM, LATER]).is_none(), "it is held until 100");
        assert!(after(&[Effect::Create, CLAIM, Effect::Free { token: 5 }, LATER]).is_some());
        assert!(
            after(&[Effect::Create, LATER, Effect::Free { token: 8 }, CLAIM]).is_none(),
            "an old token"
        );
    }

    #[test]
    fn a_lease_may_run_out_in_its_time_and_not_sooner() {
        let held = after(&[Effect::Create, CLAIM]).unwrap();
        assert!(held.after(&call(LATER, 99)).is_none());
        assert!(held.after(&call(LATER, 100)).is_some());
        let extended = held.after(&call(Effect::Hold { token: 5, not_before: 150 }, 60)).unwrap();
        assert!(extended.after(&call(LATER, 149)).is_none());
        let stale = Effect::FindStale { token: 5 };
        assert!(held.after(&call(stale, 99)).is_none(), "it holds it");
        let lost = held.after(&call(stale, 100)).unwrap();
        assert!(lost.after(&call(Effect::Complete { token: 5 }, 100)).is_none(), "it was told so");
        assert!(held.after(&call(CLAIM, 60)).is_some(), "told again");
    }

    #[test]
    fn what_has_ended_stays_so_until_a_retry() {
        let completed = [Effect::Create, CLAIM, Effect::Complete { token: 5 }];
        let then = |more: &[Effect]| after(&[&completed[..], more].concat());
        assert!(then(&[LATER]).is_none());
        assert!(then(&[Effect::Cancel]).is_none());
        assert!(then(&[Effect::FindCompleted { token: 5 }]).is_some());
        assert!(then(&[Effect::FindCompleted { token: 4 }]).is_none());
        assert!(then(&[Effect::CompleteOrFind { token: 5 }]).is_some());
        assert!(then(&[Effect::CompleteOrFind { token: 4 }]).is_none());
        assert!(after(&[Effect::Create, CLAIM, Effect::CompleteOrFind { token: 5 }]).is_some());
        assert!(then(&[Effect::Retry, LATER]).is_some());
        assert!(after(&[Effect::Create, Effect::CancelOrFind, Effect::CancelOrFind]).is_some());
        assert!(after(&[Effect::Create, Effect::Cancel, Effect::FindCancelled]).is_some());
        assert!(after(&[Effect::Create, Effect::Cancel, CLAIM]).is_none());
    }

    #[test]
    fn a_retry_without_force_repeats_no_completed_job() {
        let retry = Effect::RetryUnlessCompleted;
        assert!(after(&[Effect::Create, CLAIM, Effect::Complete { token: 5 }, retry]).is_none());
        assert!(after(&[Effect::Create, Effect::Cancel, retry, CLAIM]).is_some());
    }

    #[test]
    fn an_indeterminate_call_did_what_it_could() {
        let unknown = |effect| Call { answered: None, ..call(effect, u64::MAX) };
        let job = after(&[Effect::Create, CLAIM]).unwrap();
        let completed = job.after(&unknown(Effect::Complete { token: 5 })).unwrap();
        assert!(completed.after(&call(Effect::FindCompleted { token: 5 }, 50)).is_some());
        assert_eq!(job.after(&unknown(Effect::Complete { token: 4 })), Some(job));
    }
}
