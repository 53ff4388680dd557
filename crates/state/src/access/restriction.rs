//! Commands of a token for some queues. Jobs of other queues don't exist for such a command (guarantees, S26).
//!
//! The rules decide this, not the node that took the call, because a job may be added or moved while the command is on its way.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize};

use crate::{
    Add, AddChildren, AddToExistingQueue, AddUnique, AddWithConditions, Announcement, AttemptMark,
    Cancel, CancelByToken, Change, Command, CommandReply, Complete, CompleteUnique,
    CompleteWithConditions, Fail, Heartbeat, JobId, LeaseRef, NewJob, Operation, PauseShare,
    Precondition, Proceed, QueueName, QueuePattern, Rejection, Release, ReleaseWithDetails,
    Restart, Save, SendMessage, SetLease, Signal, State, Wait, WorkerId, WorkflowWait,
    model::chain, state::FoundJobOrTombstone,
};

/// The queues that a token is limited to.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct QueueRestriction(pub Arc<BTreeSet<QueuePattern>>);

/// A command, and the queues whose jobs exist for it. The jobs that it adds are *local*, unless they are a schedule's: their
/// group and their tag `schedule` count only in their own queue.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RestrictedCommand {
    /// The queues.
    pub reach: QueueRestriction,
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
        name.apart(chain::hash_of(self))
    }

    /// Limits a command to these queues.
    pub fn limit(&self, command: Command) -> Command {
        Command::Within(Box::new(RestrictedCommand { reach: self.clone(), command }))
    }

    /// A tombstone from before version 6 doesn't know its queue, so it is out of reach.
    pub(crate) fn has_job(&self, kept: &FoundJobOrTombstone<'_>) -> bool {
        kept.queue().is_some_and(|queue| self.has(queue))
    }
}

impl Command {
    /// The command without its limit to some queues.
    pub fn inner(&self) -> &Self {
        match self {
            Self::Within(within) => &within.command,
            command => command,
        }
    }
}

impl State {
    pub(crate) fn within(
        &mut self,
        within: RestrictedCommand,
        changes: &mut Vec<Change>,
    ) -> Result<CommandReply, Rejection> {
        self.reach = Some(within.reach);
        let mut result = self.carry_out(within.command, changes);
        // The first `complete` with this fencing token may have come from a token for all queues.
        if let (Some(reach), Ok(CommandReply::Completed { then, .. })) =
            (self.reach.take(), &mut result)
        {
            then.retain(|job| reach.has(&job.queue));
        }
        result
    }

    /// A dead letter that has moved out of a token's reach. The token may repeat its calls, and sees the job as failed.
    pub(crate) fn find_moved(
        &self,
        reach: &QueueRestriction,
        id: &JobId,
    ) -> Option<FoundJobOrTombstone<'_>> {
        self.find_anywhere(id).filter(|kept| {
            let is_forgotten =
                matches!(kept, FoundJobOrTombstone::Job(job) if self.has_reusable_id(job));
            !is_forgotten && self.has_moved_from(kept, None, |queue| reach.has(queue))
        })
    }

    /// Like [`State::find`], but includes the dead letters that have moved out of the current command's reach.
    #[inline]
    pub(crate) fn find_or_moved(&self, id: &JobId) -> Option<FoundJobOrTombstone<'_>> {
        match &self.reach {
            None => self.find_anywhere(id),
            Some(reach) => self.find(id).or_else(|| self.find_moved(reach, id)),
        }
    }

    /// Checks that a new job is for a queue within reach, and that no job out of reach has its id.
    pub(crate) fn check_reach(&self, index: u32, job: &NewJob) -> Result<(), Rejection> {
        let Some(reach) = &self.reach else { return Ok(()) };
        if !reach.has(&job.queue) {
            let reason = "isn't a queue of the access token".into();
            return Err(Rejection::Invalid { index, field: "queue".into(), reason });
        }
        if self.find_anywhere(&job.id).is_some_and(|kept| !reach.has_job(&kept))
            && self.find_moved(reach, &job.id).is_none()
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
        Switch(ForbiddenCommand),
        TakeOver(ForbiddenCommand),
        AddWith(AddWithConditions),
        ClaimWith(ForbiddenCommand),
        CompleteWith(Box<CompleteWithConditions>),
        Fire(ForbiddenCommand),
        MakeRoom(ForbiddenCommand),
        Within(ForbiddenCommand),
        AddUnique(Box<AddUnique>),
        CompleteUnique(Box<CompleteUnique>),
        PauseShare(PauseShare),
        AddTo(Box<AddToExistingQueue>),
        SetLease(SetLease),
        CancelLate(CancelByToken),
        ReleaseWith(Box<ReleaseWithDetails>),
        SetShortage(ForbiddenCommand),
        Save(Box<Save>),
        Wait(Box<Wait>),
        Signal(Box<Signal>),
        SignalWith { signal: Box<Signal>, digest: u64 },
        WaitWith(Box<WorkflowWait>),
        Send(Box<SendMessage>),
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
        RestrictedCommandDef::Add(it) => Command::Add(it),
        RestrictedCommandDef::Start(it) => Command::Start(it),
        RestrictedCommandDef::Heartbeat(it) => Command::Heartbeat(it),
        RestrictedCommandDef::Complete(it) => Command::Complete(it),
        RestrictedCommandDef::Fail(it) => Command::Fail(it),
        RestrictedCommandDef::Release(it) => Command::Release(it),
        RestrictedCommandDef::Cancel(it) => Command::Cancel(it),
        RestrictedCommandDef::Operate(operation) => Command::Operate(operation),
        RestrictedCommandDef::AddWith(it) => Command::AddWith(it),
        RestrictedCommandDef::CompleteWith(it) => Command::CompleteWith(it),
        RestrictedCommandDef::AddUnique(it) => Command::AddUnique(it),
        RestrictedCommandDef::CompleteUnique(it) => Command::CompleteUnique(it),
        RestrictedCommandDef::PauseShare(it) => Command::PauseShare(it),
        RestrictedCommandDef::AddTo(it) => Command::AddTo(it),
        RestrictedCommandDef::SetLease(it) => Command::SetLease(it),
        RestrictedCommandDef::CancelLate(it) => Command::CancelLate(it),
        RestrictedCommandDef::ReleaseWith(it) => Command::ReleaseWith(it),
        RestrictedCommandDef::Save(it) => Command::Save(it),
        RestrictedCommandDef::Wait(it) => Command::Wait(it),
        RestrictedCommandDef::Signal(it) => Command::Signal(it),
        RestrictedCommandDef::SignalWith { signal, digest } => {
            Command::SignalWith { signal, digest }
        }
        RestrictedCommandDef::WaitWith(it) => Command::WaitWith(it),
        RestrictedCommandDef::Send(it) => Command::Send(it),
        RestrictedCommandDef::Restart(it) => Command::Restart(it),
        RestrictedCommandDef::MarkAttempt(holding, mark) => Command::MarkAttempt(holding, mark),
        RestrictedCommandDef::Announce(it) => Command::Announce(it),
        RestrictedCommandDef::AddChildren(it) => Command::AddChildren(it),
        RestrictedCommandDef::Proceed(it) => Command::Proceed(it),
        RestrictedCommandDef::OperateIf(operation, expected) => {
            Command::OperateIf(operation, expected)
        }
        RestrictedCommandDef::PauseQueue(it) => Command::PauseQueue(it),
    })
}
