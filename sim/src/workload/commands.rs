//! Submits the commands of all clients. Counts their kinds and their refusals, and checks that a full cluster never refuses
//! what frees it, unless others have filled a disk.

use std::sync::Arc;

use quorate::node::{NotAppliedReason, Unavailable};
use state::{
    Action, BulkAction, Command, Complete, NewJob, Outcome, QueuePattern, QueueRestriction,
    SaveTarget, SetOwner,
};
use tokio::time::{self, error::Elapsed};

use super::{Client, HOLD, TIMEOUT};
use crate::conditions::{DISK_FULL, MEMORY_FULL};

/// The longest result that a full cluster must take, bytes.
pub(super) const SHORT_RESULT_BYTES: usize = 256;

/// The kinds of commands that clients submit, as [`kind`] names them. Claims go another way, and have their own checkers.
pub const COMMANDS: [&str; 68] = [
    "`add`",
    "`add` with conditions",
    "`start`",
    "`heartbeat`",
    "`complete`",
    "`complete` with `then`",
    "`complete` with conditions",
    "`fail`",
    "`release`",
    "`cancel`",
    "`retry`",
    "`retry` of a queue",
    "`set-queue`",
    "`set-queue` with placement",
    "`pause`",
    "`purge`",
    "`delete-queue`",
    "`drain`",
    "`discard`",
    "`discard` of a queue",
    "`dead-letters`",
    "`retention`",
    "`change`",
    "`retry` in bulk",
    "`cancel` in bulk",
    "`discard` in bulk",
    "`change` in bulk",
    "`schedule set`",
    "`schedule pause`",
    "`schedule delete`",
    "`schedule run`",
    "`token create`",
    "`token revoke`",
    "`close`",
    "audit records",
    "a command for some queues",
    "`add` with `unique`",
    "`complete` with `unique`",
    "a worker's pause of a share",
    "`set-queue` with limits of shares",
    "`pause` of a share",
    "an add to a queue that must exist",
    "a new end of a lease",
    "a late cancel",
    "`release` with details",
    "`retry` without dependencies",
    "`retry` without dependencies in bulk",
    "`move --back`",
    "`move --back` in bulk",
    "`save`",
    "`wait`",
    "`wake`",
    "`retry --from`",
    "`retry --only`",
    "a provisional queue",
    "a step's error",
    "a workflow's wait",
    "a signal of release 0.7",
    "`send`",
    "`restart`",
    "a mark of an attempt",
    "a parent's children",
    "a batch's children",
    "`proceed`",
    "a worker's pause of a queue",
    "`set-queue` with a period",
    "`pause` for a time",
    "`discard` in the archive",
];

/// The response to one attempt.
pub(super) type SubmitResult = Result<Result<Outcome, Unavailable>, Elapsed>;

impl Client {
    /// Returns a future that submits a command once.
    pub(super) fn submit(&self, command: Command) -> impl Future<Output = SubmitResult> + use<> {
        let (handle, recorder) = (self.handle.clone(), self.recorder.clone());
        let rounds = Arc::clone(&self.rounds);
        let is_limited = self.made.is_multiple_of(4) && may_be_limited(&command);
        let command = if is_limited { restriction().limit(command) } else { command };
        async move {
            let (kind, must_pass) = (kind(&command), must_pass(command.inner()));
            let response = time::timeout(TIMEOUT, handle.submit(vec![command], HOLD)).await?;
            let response = response.map(|mut all| all.pop().expect("one command has one outcome"));
            match &response {
                Ok(Outcome { result: Ok(_), .. }) => recorder.count(kind),
                Err(Unavailable::NotApplied(
                    reason @ (NotAppliedReason::DiskFull | NotAppliedReason::MemoryFull),
                )) => {
                    recorder.count(if *reason == NotAppliedReason::DiskFull {
                        DISK_FULL
                    } else {
                        MEMORY_FULL
                    });
                    if must_pass && !(*reason == NotAppliedReason::DiskFull && rounds.is_crowded())
                    {
                        recorder.violate(format!("{kind} must always pass, but {reason}"));
                    }
                }
                Ok(_) | Err(_) => {}
            }
            Ok(response)
        }
    }
}

/// A limit that excludes no queue, so that the checkers' promises hold as they are.
fn restriction() -> QueueRestriction {
    QueueRestriction(Arc::new([QueuePattern::parse("*").expect("a star is a pattern")].into()))
}

/// Whether a limit to some queues changes nothing about this command. It would make groups local.
fn may_be_limited(command: &Command) -> bool {
    let have_no_group = |jobs: &[NewJob]| jobs.iter().all(|job| job.group.is_none());
    match command {
        Command::Add(add) => have_no_group(&add.jobs),
        Command::AddUnique(unique) => have_no_group(&unique.add.jobs),
        Command::CompleteUnique(unique) => have_no_group(&unique.with.complete.follow_ups),
        Command::Complete(complete) => have_no_group(&complete.follow_ups),
        Command::Heartbeat(_)
        | Command::Fail(_)
        | Command::Release(_)
        | Command::ReleaseWithDetails(_)
        | Command::PauseShare(_)
        | Command::PauseQueue(_)
        | Command::SetLease(_)
        | Command::CancelByToken(_)
        | Command::Save(_)
        | Command::Wait(_)
        | Command::Signal(_)
        | Command::SignalWithDigest { .. }
        | Command::WorkflowWait(_)
        | Command::SendMessage(_)
        | Command::Restart(_)
        | Command::AddChildren(_)
        | Command::MarkAttempt(..)
        | Command::Proceed(_)
        | Command::Cancel(_) => true,
        _ => false,
    }
}

/// Whether a cluster that is short of disk space or memory must still take this command.
fn must_pass(command: &Command) -> bool {
    match command {
        Command::Complete(Complete { result, follow_ups, .. }) => {
            follow_ups.is_empty() && result.as_ref().is_none_or(|it| it.len() <= SHORT_RESULT_BYTES)
        }
        Command::Restart(restart) => restart.value.len() <= SHORT_RESULT_BYTES,
        Command::Heartbeat(_)
        | Command::MarkAttempt(..)
        | Command::Proceed(_)
        | Command::Fail(_)
        | Command::Release(_)
        | Command::ReleaseWithDetails(_)
        | Command::PauseShare(_)
        | Command::PauseQueue(_)
        | Command::SetLease(_)
        | Command::CancelByToken(_)
        | Command::Cancel(_) => true,
        Command::Operate(operation) => match &operation.action {
            Action::PurgeQueue(_)
            | Action::DiscardJob(_)
            | Action::DiscardJobs(_)
            | Action::EraseArchived(_)
            | Action::DeleteSchedule(_) => true,
            Action::Bulk(on) => matches!(on.action, BulkAction::Cancel | BulkAction::Discard),
            _ => false,
        },
        _ => false,
    }
}

/// Names the kind of a command. A new command doesn't compile until it has a name here, and then needs a client.
fn kind(command: &Command) -> &'static str {
    match command {
        Command::Add(_) => "`add`",
        Command::AddWithConditions(_) => "`add` with conditions",
        Command::Start(_) => "`start`",
        Command::Heartbeat(_) => "`heartbeat`",
        Command::Complete(complete) if complete.follow_ups.is_empty() => "`complete`",
        Command::Complete(_) => "`complete` with `then`",
        Command::CompleteWithConditions(_) => "`complete` with conditions",
        Command::AddUnique(_) => "`add` with `unique`",
        Command::CompleteUnique(_) => "`complete` with `unique`",
        Command::PauseShare(_) => "a worker's pause of a share",
        Command::PauseQueue(_) => "a worker's pause of a queue",
        Command::AddToExistingQueue(_) => "an add to a queue that must exist",
        Command::SetLease(_) => "a new end of a lease",
        Command::CancelByToken(_) => "a late cancel",
        Command::Fail(_) => "`fail`",
        Command::Release(_) => "`release`",
        Command::ReleaseWithDetails(_) => "`release` with details",
        Command::Cancel(_) => "`cancel`",
        Command::Save(save) if matches!(save.target, SaveTarget::StepError(_)) => "a step's error",
        Command::Save(_) => "`save`",
        Command::Wait(_) => "`wait`",
        Command::Signal(_) => "`wake`",
        Command::SignalWithDigest { .. } => "a signal of release 0.7",
        Command::WorkflowWait(_) => "a workflow's wait",
        Command::SendMessage(_) => "`send`",
        Command::Restart(_) => "`restart`",
        Command::MarkAttempt(..) => "a mark of an attempt",
        Command::Proceed(_) => "`proceed`",
        Command::AddChildren(page) => match page.owner {
            SetOwner::Lease(_) => "a parent's children",
            SetOwner::Batch(_) => "a batch's children",
        },
        Command::Announce(_) => "`announce`",
        Command::Operate(operation) => kind_of_action(&operation.action),
        Command::OperateIf(operation, _) => kind_of_action(&operation.action),
        Command::Restricted(_) => "a command for some queues",
        Command::Claim(_) | Command::ClaimWithCapacity(_) => unreachable!("claims go another way"),
        Command::WorkerDown(_)
        | Command::SwitchVersion(_)
        | Command::BeginTerm(_)
        | Command::FireSchedule(_)
        | Command::SetShortage(_)
        | Command::EvictRows(_)
        | Command::EvictFinishedJobs(_) => unreachable!("only leaders propose it"),
    }
}

fn kind_of_action(action: &Action) -> &'static str {
    match action {
        Action::RetryJob(_) => "`retry`",
        Action::RetryFrom { .. } => "`retry --from`",
        Action::RetryOnly { .. } => "`retry --only`",
        Action::RetryIgnoringDependencies(_) => "`retry` without dependencies",
        Action::MoveBack { .. } => "`move --back`",
        Action::RetryJobs(_) => "`retry` of a queue",
        Action::SetQueue(_) => "`set-queue`",
        Action::PlaceQueue { .. } => "`set-queue` with placement",
        Action::PauseQueue { .. } => "`pause`",
        Action::CreateProvisionalQueue(_) => "a provisional queue",
        Action::ConfigureQueue(_) => "`set-queue` with limits of shares",
        Action::ConfigureQueueWithPeriod(..) => "`set-queue` with a period",
        Action::PauseQueueFor { .. } => "`pause` for a time",
        Action::PauseShare { .. } => "`pause` of a share",
        Action::PurgeQueue(_) => "`purge`",
        Action::DeleteQueue(_) => "`delete-queue`",
        Action::DrainWorker { .. } => "`drain`",
        Action::DiscardJob(_) => "`discard`",
        Action::DiscardJobs(_) => "`discard` of a queue",
        Action::EraseArchived(_) => "`discard` in the archive",
        Action::SetDeadLetterLimits(_) => "`dead-letters`",
        Action::SetRetention(_) => "`retention`",
        Action::ChangeJob(_) => "`change`",
        Action::Bulk(on) => match on.action {
            BulkAction::Retry => "`retry` in bulk",
            BulkAction::RetryIgnoringDependencies => "`retry` without dependencies in bulk",
            BulkAction::MoveBack => "`move --back` in bulk",
            BulkAction::Cancel => "`cancel` in bulk",
            BulkAction::Discard => "`discard` in bulk",
            BulkAction::Change(_) => "`change` in bulk",
        },
        Action::SetSchedule(_) => "`schedule set`",
        Action::PauseSchedule { .. } => "`schedule pause`",
        Action::DeleteSchedule(_) => "`schedule delete`",
        Action::RunSchedule { .. } => "`schedule run`",
        Action::CreateToken(_) => "`token create`",
        Action::RevokeToken(_) => "`token revoke`",
        Action::CloseCluster { .. } => "`close`",
        Action::Audit(_) | Action::RecordTokenUse { .. } => "audit records",
    }
}
