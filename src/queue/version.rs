//! The version of the rules that a state follows. `DESIGN.md` says how to make the next version.

use std::slice::from_ref;

use serde::{Deserialize, Serialize};

use crate::{
    Action, BulkAction, CallEffect, Command, CommandReply, Fail, NewJob, NewJobs, Retry,
    SaveTarget, Scope, State, UNIQUE_BYTES_MAX, UNIQUE_TAG, is_simple_key,
};

/// The newest version of the rules that this build knows. Raise it whenever the rules reply to any command differently, keep
/// other data or know another command. A state follows the version that its log has switched to, so every build keeps all
/// earlier versions. `tests/queue_model/golden.rs` checks a long history against each version.
pub const VERSION: u32 = 9;
/// The released versions before the newest.
const RELEASED: [u32; 6] = [1, 4, 5, 6, 7, 8];

/// A version of the rules. A state starts with the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version(pub u32);

impl Version {
    /// Dead letters stay. Delays, backoffs and expiries count the time without a leader. A job that was put back waits for its
    /// failed dependencies. A finished job stays as long as an unfinished job depends on it.
    pub(crate) const FOURTH: Self = Self(4);
    /// Finished jobs may leave early. Memory limits the tombstones, instead of [`crate::Limits::tombstones_max`].
    /// There are access tokens, and an audit.
    pub(crate) const FIFTH: Self = Self(5);
    /// Commands may be limited to some queues. Tombstones know their queue. A schedule's job gets another id if a job of
    /// another queue has taken its own. There are unique jobs, limits and pauses for shares, and queues that give up on
    /// jobs by their age or move them as dead letters.
    pub const SIXTH: Self = Self(6);
    /// The replicas keep the terms of their logs, and compare them. A schedule whose job is refused keeps its time. Ages
    /// restart when jobs become due, moved dead letters have a mark, unstarted jobs use no rate, `replace` supersedes older
    /// jobs, failures take no space in a shortage, keys may be any text, repeats ignore trace tags, and jobs can resume.
    pub const SEVENTH: Self = Self(7);
    /// Queues can be provisional. A retry keeps a job's delay, a bulk retry can unblock retried jobs, a move can't deadlock a
    /// group, and a job records when it became pending. There are workflows, signals have their own limits, and saved
    /// progress restarts the age of a job that is interrupted. Workers announce themselves. Jobs can have children.
    /// Tokens can have the scope `backup`.
    pub const EIGHTH: Self = Self(8);
    /// A retry can repeat only some steps and children. Unsuccessful children stay as long as their set, and can be retried
    /// while their parent can. A set is cancelled at its deadline. A row notes a result that was stored as text.
    pub const NINTH: Self = Self(9);

    /// Checks that this build can follow this version.
    ///
    /// # Errors
    /// [`UnknownVersion`]: this build can't follow the version.
    pub fn check(self) -> Result<(), UnknownVersion> {
        match self.0 {
            found if found > VERSION => Err(UnknownVersion::Later { found }),
            VERSION => Ok(()),
            found if RELEASED.contains(&found) => Ok(()),
            found => Err(UnknownVersion::Unreleased { found }),
        }
    }
}

/// The reason why this build can't follow a version of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UnknownVersion {
    /// A later build wrote the log.
    #[error(
        "the cluster uses version {found} of the log, but this build only supports versions up to {VERSION}: start a later \
         release"
    )]
    Later {
        /// The version.
        found: u32,
    },
    /// A build between two releases wrote the log.
    #[error(
        "the log has version {found}, which no release used: only the build that wrote it can read it. Start that build, and add \
         the jobs that you need to a new cluster"
    )]
    Unreleased {
        /// The version.
        found: u32,
    },
}

impl Default for Version {
    fn default() -> Self {
        Self(1)
    }
}

impl State {
    /// The version of the rules that this state follows.
    pub fn version(&self) -> u32 {
        self.version.0
    }

    /// Follows a version from the next command on. Does nothing if the state already follows it or a later one.
    pub(crate) fn switch_to(&mut self, version: Version) -> CommandReply {
        let once = if version > self.version { CallEffect::First } else { CallEffect::Duplicate };
        if self.version < Version::SEVENTH && version >= Version::SEVENTH {
            self.indexes.dependents.version = version;
            self.keep_waiting_for_lost_dependencies();
            self.update_all_share_periods();
        }
        self.version = self.version.max(version);
        self.indexes.dependents.version = self.version;
        CommandReply::Switched(once)
    }
}

impl Command {
    /// The first version of the rules that knows this command. The command must not enter the log of a state that follows an
    /// earlier version, because replicas may be unable to read it.
    pub fn since(&self) -> u32 {
        match self {
            Self::SignalWith { .. }
            | Self::WaitWith(_)
            | Self::Send(_)
            | Self::Restart(_)
            | Self::MarkAttempt(..)
            | Self::Announce(_)
            | Self::AddChildren(_)
            | Self::EvictRows(_)
            | Self::Fail(Fail { retry: Retry::Interrupted, .. }) => 8,
            Self::Save(save) => match save.target {
                SaveTarget::Step(_) | SaveTarget::Checkpoint(_) => 7,
                SaveTarget::WorkflowStep(_) | SaveTarget::StepError(_) => 8,
            },
            Self::ReleaseWith(_)
            | Self::SetShortage(_)
            | Self::Wait(_)
            | Self::Signal(_)
            | Self::Fail(Fail { retry: Retry::NeverInPlace | Retry::WorkerGone, .. }) => 7,
            _ if self.has_text_key() => 7,
            Self::Within(within) => within.command.since().max(6),
            // Before a switch, the proposer has asked every replica.
            Self::Add(_)
            | Self::Claim(_)
            | Self::Start(_)
            | Self::Heartbeat(_)
            | Self::Complete(_)
            | Self::Fail(_)
            | Self::Release(_)
            | Self::Cancel(_)
            | Self::WorkerDown(_)
            | Self::Switch(_) => 1,
            Self::Operate(operation) => operation.action.since(),
            Self::TakeOver(_)
            | Self::AddWith(_)
            | Self::ClaimWith(_)
            | Self::CompleteWith(_)
            | Self::Fire(_) => 4,
            Self::MakeRoom(_) => 5,
            Self::AddUnique(_)
            | Self::CompleteUnique(_)
            | Self::PauseShare(_)
            | Self::AddTo(_)
            | Self::SetLease(_)
            | Self::CancelLate(_) => 6,
        }
    }

    /// Whether the command has a unique key, group or share that versions before 7 don't accept.
    fn has_text_key(&self) -> bool {
        let has_long_key =
            |job: &NewJob| job.tags.get(UNIQUE_TAG).is_some_and(|key| key.len() > UNIQUE_BYTES_MAX);
        let NewJobs { jobs, conditions, modes } = match self {
            Self::Operate(operation) => match &operation.action {
                Action::SetSchedule(set) => {
                    NewJobs::of(from_ref(&set.job), from_ref(&set.conditions))
                }
                Action::PauseShare { share, .. } => return !is_simple_key(share.as_str()),
                _ => return false,
            },
            Self::Within(_) => return false,
            _ => self.new_jobs(),
        };
        let groups = jobs.iter().filter_map(|job| Some(job.group.as_ref()?.as_str()));
        let shares = conditions.iter().filter_map(|it| Some(it.share.as_ref()?.as_str()));
        !groups.chain(shares).all(is_simple_key) || modes.is_some() && jobs.iter().any(has_long_key)
    }
}

impl Action {
    fn since(&self) -> u32 {
        match self {
            Self::RetryOnly { .. } => 9,
            Self::CreateProvisionalQueue(_) | Self::SetRetention(_) => 8,
            Self::CreateToken(it) if it.permission.scopes.contains(&Scope::Backup) => 8,
            Self::RetryIgnoringDependencies(_) | Self::MoveBack { .. } | Self::RetryFrom { .. } => {
                7
            }
            Self::OnJobs(on)
                if matches!(
                    on.action,
                    BulkAction::RetryIgnoringDependencies | BulkAction::MoveBack
                ) =>
            {
                7
            }
            Self::RetryJob(_)
            | Self::RetryJobs(_)
            | Self::SetQueue(_)
            | Self::PauseQueue { .. }
            | Self::PurgeQueue(_)
            | Self::DeleteQueue(_)
            | Self::DrainWorker { .. } => 1,
            Self::DiscardJob(_)
            | Self::DiscardJobs(_)
            | Self::BoundDeadLetters(_)
            | Self::PlaceQueue { .. }
            | Self::ChangeJob(_)
            | Self::OnJobs(_)
            | Self::SetSchedule(_)
            | Self::PauseSchedule { .. }
            | Self::DeleteSchedule(_)
            | Self::RunSchedule { .. } => 4,
            Self::CreateToken(_)
            | Self::RevokeToken(_)
            | Self::CloseCluster { .. }
            | Self::Audit(_)
            | Self::NoteTokenUse { .. } => 5,
            Self::ConfigureQueue(_) | Self::PauseShare { .. } => 6,
        }
    }
}
