//! Borrowed views of commands. Log versions have given an add, a claim or a completion several variants, which most code need
//! not tell apart.

use std::slice::from_ref;

use crate::{
    AddWithConditions, Claim, Command, Complete, Conditions, JobId, LeaseRef, NewJob, OnDuplicate,
    Operation,
};

/// The jobs that a command adds.
#[derive(Debug, Clone, Copy, Default)]
pub struct NewJobs<'a> {
    /// The jobs, in order.
    pub jobs: &'a [NewJob],
    /// Their conditions. If the list is shorter, the remaining jobs have none.
    pub conditions: &'a [Conditions],
    /// As in [`crate::AddUnique`]; `None` unless the command may have unique jobs.
    pub modes: Option<&'a [Option<OnDuplicate>]>,
}

impl<'a> NewJobs<'a> {
    pub(crate) fn of(jobs: &'a [NewJob], conditions: &'a [Conditions]) -> Self {
        Self { jobs, conditions, modes: None }
    }

    fn of_add(add: &'a AddWithConditions) -> Self {
        Self::of(&add.jobs, &add.conditions)
    }
}

impl Command {
    /// The jobs of an add.
    #[inline]
    pub fn added(&self) -> Option<NewJobs<'_>> {
        Some(match self.inner() {
            Self::Add(add) => NewJobs::of(&add.jobs, &[]),
            Self::AddWith(add) => NewJobs::of_add(add),
            Self::AddUnique(it) => NewJobs { modes: Some(&it.modes), ..NewJobs::of_add(&it.add) },
            Self::AddTo(it) => NewJobs::of(from_ref(&it.job), from_ref(&it.conditions)),
            _ => return None,
        })
    }

    /// The jobs of an add, the follow-up jobs of a completion, or a page of children.
    #[inline]
    pub fn new_jobs(&self) -> NewJobs<'_> {
        match self.inner() {
            Self::Complete(it) => NewJobs::of(&it.then, &[]),
            Self::CompleteWith(it) => NewJobs::of(&it.complete.then, &it.conditions),
            Self::CompleteUnique(it) => NewJobs {
                modes: Some(&it.modes),
                ..NewJobs::of(&it.with.complete.then, &it.with.conditions)
            },
            Self::AddChildren(page) => NewJobs::of_add(&page.add),
            _ => self.added().unwrap_or_default(),
        }
    }

    /// The request of a claim.
    #[inline]
    pub fn claim(&self) -> Option<&Claim> {
        match self.inner() {
            Self::Claim(claim) => Some(claim),
            Self::ClaimWith(with) => Some(&with.claim),
            _ => None,
        }
    }

    /// The finished job of a completion.
    pub fn completion(&self) -> Option<&Complete> {
        match self.inner() {
            Self::Complete(complete) => Some(complete),
            Self::CompleteWith(with) => Some(&with.complete),
            Self::CompleteUnique(unique) => Some(&unique.with.complete),
            _ => None,
        }
    }

    /// The operation, with or without a precondition.
    pub fn operation(&self) -> Option<&Operation> {
        match self.inner() {
            Self::Operate(operation) => Some(operation),
            Self::OperateIf(operation, _) => Some(operation),
            _ => None,
        }
    }

    /// The one job that the command names and may end.
    pub fn job_to_end(&self) -> Option<&JobId> {
        match self.inner() {
            Self::Cancel(cancel) => Some(&cancel.job),
            Self::CancelLate(cancel) => Some(&cancel.holding.job),
            Self::Proceed(proceed) => Some(&proceed.holding.job),
            Self::Fail(fail) => Some(&fail.holding.job),
            Self::Release(release) => Some(&release.holding.job),
            Self::ReleaseWith(with) => Some(&with.release.holding.job),
            _ => self.completion().map(|complete| &complete.holding.job),
        }
    }

    /// The leases that the caller claims to hold. Some of a heartbeat's may already be lost.
    pub fn holdings(&self) -> impl Iterator<Item = &LeaseRef> {
        let beats = if let Self::Heartbeat(it) = self.inner() { &it.items[..] } else { &[] };
        let one = match self.inner() {
            Self::Start(holding) | Self::MarkAttempt(holding, _) => Some(holding),
            Self::PauseShare(it) | Self::PauseQueue(it) => Some(&it.holding),
            Self::SetLease(it) => Some(&it.holding),
            Self::Save(it) => Some(&it.holding),
            Self::Wait(it) => Some(&it.holding),
            Self::WaitWith(it) => Some(&it.wait.holding),
            Self::Proceed(it) => Some(&it.holding),
            Self::Restart(it) => Some(&it.holding),
            Self::Fail(it) => Some(&it.holding),
            Self::Release(it) => Some(&it.holding),
            Self::ReleaseWith(it) => Some(&it.release.holding),
            _ => self.completion().map(|it| &it.holding),
        };
        one.into_iter().chain(beats.iter().map(|beat| &beat.holding))
    }
}
