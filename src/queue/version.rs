//! The version of the rules that a state follows. `DESIGN.md` says how to make the next version.

use serde::{Deserialize, Serialize};

use crate::{Action, CallEffect, Command, CommandReply, State};

/// The newest version of the rules that this build knows. Raise it whenever the rules reply to any command differently, keep
/// other data or know another command. A state follows the version that its log has switched to, so every build keeps all
/// earlier versions. `tests/queue_model/golden.rs` checks a long history against each version.
pub const VERSION: u32 = 7;
/// The released versions before the newest.
const RELEASED: [u32; 4] = [1, 4, 5, 6];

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
    /// The replicas keep the terms of their logs, and compare them. A schedule whose job is refused keeps its time.
    pub const SEVENTH: Self = Self(7);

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
        self.version = self.version.max(version);
        CommandReply::Switched(once)
    }
}

impl Command {
    /// The first version of the rules that knows this command. The command must not enter the log of a state that follows an
    /// earlier version, because replicas may be unable to read it.
    pub fn since(&self) -> u32 {
        match self {
            Self::Add(_)
            | Self::Claim(_)
            | Self::Start(_)
            | Self::Heartbeat(_)
            | Self::Complete(_)
            | Self::Fail(_)
            | Self::Release(_)
            | Self::Cancel(_)
            | Self::WorkerDown(_)
            // The proposer has already asked every replica.
            | Self::Switch(_) => 1,
            Self::Operate(operation) => operation.action.since(),
            Self::TakeOver(_)
            | Self::AddWith(_)
            | Self::ClaimWith(_)
            | Self::CompleteWith(_)
            | Self::Fire(_) => 4,
            Self::MakeRoom(_) => 5,
            Self::Within(_) | Self::AddUnique(_) | Self::CompleteUnique(_) | Self::PauseShare(_)
| Self::AddTo(_) | Self::SetLease(_) | Self::CancelLate(_) => 6,
        }
    }
}

impl Action {
    fn since(&self) -> u32 {
        match self {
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
