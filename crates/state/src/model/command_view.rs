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
    pub(crate) fn new(jobs: &'a [NewJob], conditions: &'a [Conditions]) -> Self {
        Self { jobs, conditions, modes: None }
    }

    fn from_add(add: &'a AddWithConditions) -> Self {
        Self::new(&add.jobs, &add.conditions)
    }
}

impl Command {
    /// The jobs of an add.
    #[inline]
    pub fn added(&self) -> Option<NewJobs<'_>> {
        Some(match self.inner() {
            Self::Add(add) => NewJobs::new(&add.jobs, &[]),
            Self::AddWithConditions(add) => NewJobs::from_add(add),
            Self::AddUnique(add) => {
                NewJobs { modes: Some(&add.modes), ..NewJobs::from_add(&add.add) }
            }
            Self::AddToExistingQueue(add) => {
                NewJobs::new(from_ref(&add.job), from_ref(&add.conditions))
            }
            _ => return None,
        })
    }

    /// The jobs of an add, the follow-up jobs of a completion, or a page of children.
    #[inline]
    pub fn new_jobs(&self) -> NewJobs<'_> {
        match self.inner() {
            Self::Complete(complete) => NewJobs::new(&complete.follow_ups, &[]),
            Self::CompleteWithConditions(complete) => {
                NewJobs::new(&complete.complete.follow_ups, &complete.conditions)
            }
            Self::CompleteUnique(complete) => NewJobs {
                modes: Some(&complete.modes),
                ..NewJobs::new(&complete.with.complete.follow_ups, &complete.with.conditions)
            },
            Self::AddChildren(page) => NewJobs::from_add(&page.add),
            _ => self.added().unwrap_or_default(),
        }
    }

    /// The request of a claim.
    #[inline]
    pub fn claim(&self) -> Option<&Claim> {
        match self.inner() {
            Self::Claim(claim) => Some(claim),
            Self::ClaimWithCapacity(with) => Some(&with.claim),
            _ => None,
        }
    }

    /// The finished job of a completion.
    pub fn completion(&self) -> Option<&Complete> {
        match self.inner() {
            Self::Complete(complete) => Some(complete),
            Self::CompleteWithConditions(with) => Some(&with.complete),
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
            Self::CancelByToken(cancel) => Some(&cancel.lease.job),
            Self::Proceed(proceed) => Some(&proceed.lease.job),
            Self::Fail(fail) => Some(&fail.lease.job),
            Self::Release(release) => Some(&release.lease.job),
            Self::ReleaseWithDetails(with) => Some(&with.release.lease.job),
            _ => self.completion().map(|complete| &complete.lease.job),
        }
    }

    /// The leases that the caller claims to hold. Some of a heartbeat's may already be lost.
    pub fn leases(&self) -> impl Iterator<Item = &LeaseRef> {
        let beats =
            if let Self::Heartbeat(heartbeat) = self.inner() { &heartbeat.items[..] } else { &[] };
        let one = match self.inner() {
            Self::Start(lease) | Self::MarkAttempt(lease, _) => Some(lease),
            Self::PauseShare(pause) | Self::PauseQueue(pause) => Some(&pause.lease),
            Self::SetLease(set_lease) => Some(&set_lease.lease),
            Self::Save(save) => Some(&save.lease),
            Self::Wait(wait) => Some(&wait.lease),
            Self::WorkflowWait(wait) => Some(&wait.wait.lease),
            Self::Proceed(proceed) => Some(&proceed.lease),
            Self::Restart(restart) => Some(&restart.lease),
            Self::Fail(fail) => Some(&fail.lease),
            Self::Release(release) => Some(&release.lease),
            Self::ReleaseWithDetails(release) => Some(&release.release.lease),
            _ => self.completion().map(|complete| &complete.lease),
        };
        one.into_iter().chain(beats.iter().map(|item| &item.lease))
    }
}
