//! Commands of a token for some queues. Jobs of other queues don't exist for such a command (guarantees, S26).
//!
//! The rules decide this, not the node that took the call, because a job may be added or moved while the command is on its way.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize};

use crate::{
    Add, AddChildren, AddToExistingQueue, AddUnique, AddWithConditions, Announcement, AttemptMark,
    Cancel, CancelByToken, Command, CommandReply, Complete, CompleteUnique, CompleteWithConditions,
    Fail, Heartbeat, JobId, LeaseRef, NewJob, Operation, PauseShare, Precondition, Proceed,
    QueueName, QueuePattern, Rejection, Release, ReleaseWithDetails, Restart, Save, SendMessage,
    SetLease, Signal, State, Wait, WorkerId, WorkflowWait, model::chain,
    state::FoundJobOrTombstone,
};

/// The queues that a token is limited to.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct QueueRestriction(pub Arc<BTreeSet<QueuePattern>>);

/// A command, and the queues whose jobs exist for it. The jobs that it adds are *local*, unless they are a schedule's: their
/// group and their tag `schedule` count only in their own queue.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RestrictedCommand {
    /// The queues.
    pub restriction: QueueRestriction,
    /// An add, a cancel, a signal, a message, an announcement, a call of a job's holder, or since log version 10 an
    /// operation. Other commands can't be decoded.
    #[serde(deserialize_with = "restrictable_command")]
    pub command: Command,
}

impl QueueRestriction {
    /// Whether the jobs of this queue are within reach.
    pub fn has(&self, queue: &QueueName) -> bool {
        self.0.iter().any(|pattern| pattern.matches(queue))
    }

    /// The worker that calls under this name. Tokens with the same queues have the same workers, so a token can be replaced.
    pub fn worker(&self, name: &WorkerId) -> WorkerId {
        name.with_queue_hash(chain::hash_of(self))
    }

    /// Limits a command to these queues.
    pub fn limit(&self, command: Command) -> Command {
        Command::Restricted(Box::new(RestrictedCommand { restriction: self.clone(), command }))
    }

    /// A tombstone from before version 6 doesn't know its queue, so it is out of reach.
    pub(crate) fn has_job(&self, found: &FoundJobOrTombstone<'_>) -> bool {
        found.queue().is_some_and(|queue| self.has(queue))
    }
}

impl Command {
    /// The command without its limit to some queues.
    pub fn inner(&self) -> &Self {
        match self {
            Self::Restricted(within) => &within.command,
            command => command,
        }
    }
}

impl State {
    pub(crate) fn apply_restricted(
        &mut self,
        within: RestrictedCommand,
    ) -> Result<CommandReply, Rejection> {
        self.restriction = Some(within.restriction);
        let mut result = self.apply_command(within.command);
        // The first `complete` with this fencing token may have come from a token for all queues.
        if let (Some(restriction), Ok(CommandReply::Completed { follow_ups, .. })) =
            (self.restriction.take(), &mut result)
        {
            follow_ups.retain(|job| restriction.has(&job.queue));
        }
        result
    }

    /// A dead letter that has moved out of a token's reach. The token may repeat its calls, and sees the job as failed.
    pub(crate) fn find_moved(
        &self,
        restriction: &QueueRestriction,
        id: &JobId,
    ) -> Option<FoundJobOrTombstone<'_>> {
        self.find_anywhere(id).filter(|found| {
            let is_forgotten =
                matches!(found, FoundJobOrTombstone::Job(job) if self.has_reusable_id(job));
            !is_forgotten && self.has_moved_from(found, None, |queue| restriction.has(queue))
        })
    }

    /// Like [`State::find`], but includes the dead letters that have moved out of the current command's reach.
    #[inline]
    pub(crate) fn find_or_moved(&self, id: &JobId) -> Option<FoundJobOrTombstone<'_>> {
        match &self.restriction {
            None => self.find_anywhere(id),
            Some(restriction) => self.find(id).or_else(|| self.find_moved(restriction, id)),
        }
    }

    /// Checks that a new job is for a queue within reach, and that no job out of reach has its id.
    pub(crate) fn check_job_restriction(&self, index: u32, job: &NewJob) -> Result<(), Rejection> {
        let Some(restriction) = &self.restriction else { return Ok(()) };
        if !restriction.has(&job.queue) {
            let reason = "isn't a queue of the access token".into();
            return Err(Rejection::Invalid { index, field: "queue".into(), reason });
        }
        if self.find_anywhere(&job.id).is_some_and(|found| !restriction.has_job(&found))
            && self.find_moved(restriction, &job.id).is_none()
        {
            return Err(Rejection::JobIdConflict { job: job.id.clone(), index });
        }
        Ok(())
    }
}

/// Reads a command that [`RestrictedCommand`] may contain. With any command, nested limits could overflow the stack.
fn restrictable_command<'de, D: Deserializer<'de>>(source: D) -> Result<Command, D::Error> {
    #[derive(Deserialize)]
    enum ForbiddenCommand {}

    /// The variants of [`Command`], in their order.
    #[derive(Deserialize)]
    enum RestrictedCommandDef {
        Add(Add),
        Claim(ForbiddenCommand),
        Start(LeaseRef),
        Heartbeat(Heartbeat),
        Complete(Complete),
        Fail(Fail),
        Release(Release),
        Cancel(Cancel),
        Operate(Operation),
        WorkerDown(ForbiddenCommand),
        SwitchVersion(ForbiddenCommand),
        BeginTerm(ForbiddenCommand),
        AddWithConditions(AddWithConditions),
        ClaimWithCapacity(ForbiddenCommand),
        CompleteWithConditions(Box<CompleteWithConditions>),
        FireSchedule(ForbiddenCommand),
        EvictFinishedJobs(ForbiddenCommand),
        Restricted(ForbiddenCommand),
        AddUnique(Box<AddUnique>),
        CompleteUnique(Box<CompleteUnique>),
        PauseShare(PauseShare),
        AddToExistingQueue(Box<AddToExistingQueue>),
        SetLease(SetLease),
        CancelByToken(CancelByToken),
        ReleaseWithDetails(Box<ReleaseWithDetails>),
        SetShortage(ForbiddenCommand),
        Save(Box<Save>),
        Wait(Box<Wait>),
        Signal(Box<Signal>),
        SignalWithDigest { signal: Box<Signal>, digest: u64 },
        WorkflowWait(Box<WorkflowWait>),
        SendMessage(Box<SendMessage>),
        Restart(Box<Restart>),
        MarkAttempt(LeaseRef, AttemptMark),
        Announce(Announcement),
        AddChildren(Box<AddChildren>),
        EvictRows(ForbiddenCommand),
        Proceed(Box<Proceed>),
        OperateIf(Box<Operation>, Precondition),
        PauseQueue(PauseShare),
    }

    Ok(match RestrictedCommandDef::deserialize(source)? {
        RestrictedCommandDef::Add(add) => Command::Add(add),
        RestrictedCommandDef::Start(lease) => Command::Start(lease),
        RestrictedCommandDef::Heartbeat(heartbeat) => Command::Heartbeat(heartbeat),
        RestrictedCommandDef::Complete(complete) => Command::Complete(complete),
        RestrictedCommandDef::Fail(fail) => Command::Fail(fail),
        RestrictedCommandDef::Release(release) => Command::Release(release),
        RestrictedCommandDef::Cancel(cancel) => Command::Cancel(cancel),
        RestrictedCommandDef::Operate(operation) => Command::Operate(operation),
        RestrictedCommandDef::AddWithConditions(add) => Command::AddWithConditions(add),
        RestrictedCommandDef::CompleteWithConditions(complete) => {
            Command::CompleteWithConditions(complete)
        }
        RestrictedCommandDef::AddUnique(add) => Command::AddUnique(add),
        RestrictedCommandDef::CompleteUnique(complete) => Command::CompleteUnique(complete),
        RestrictedCommandDef::PauseShare(pause) => Command::PauseShare(pause),
        RestrictedCommandDef::AddToExistingQueue(add) => Command::AddToExistingQueue(add),
        RestrictedCommandDef::SetLease(set_lease) => Command::SetLease(set_lease),
        RestrictedCommandDef::CancelByToken(cancel) => Command::CancelByToken(cancel),
        RestrictedCommandDef::ReleaseWithDetails(release) => Command::ReleaseWithDetails(release),
        RestrictedCommandDef::Save(save) => Command::Save(save),
        RestrictedCommandDef::Wait(wait) => Command::Wait(wait),
        RestrictedCommandDef::Signal(signal) => Command::Signal(signal),
        RestrictedCommandDef::SignalWithDigest { signal, digest } => {
            Command::SignalWithDigest { signal, digest }
        }
        RestrictedCommandDef::WorkflowWait(wait) => Command::WorkflowWait(wait),
        RestrictedCommandDef::SendMessage(message) => Command::SendMessage(message),
        RestrictedCommandDef::Restart(restart) => Command::Restart(restart),
        RestrictedCommandDef::MarkAttempt(lease, mark) => Command::MarkAttempt(lease, mark),
        RestrictedCommandDef::Announce(announcement) => Command::Announce(announcement),
        RestrictedCommandDef::AddChildren(page) => Command::AddChildren(page),
        RestrictedCommandDef::Proceed(proceed) => Command::Proceed(proceed),
        RestrictedCommandDef::OperateIf(operation, expected) => {
            Command::OperateIf(operation, expected)
        }
        RestrictedCommandDef::PauseQueue(pause) => Command::PauseQueue(pause),
    })
}
